use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use backup::ReadError;
use thiserror::Error;
use tonic::{Code, Status};

use super::file::Target;
use crate::commands::ask::{NoAnswer, is_compacted};
use crate::commands::client::{ClientFailure, told};
use crate::commands::new_file::NewFileFailure;

/// Why there is no backup.
#[derive(Debug, Error)]
pub(crate) enum BackupFailure {
    #[error("{0}")]
    SetUp(String),
    #[error(transparent)]
    Client(#[from] ClientFailure),
    #[error("the server refused: {}", told(.0))]
    Server(#[source] Status),
    #[error(
        "the server has compacted revision {revision} while it was backed up: delete {} and back up again. If that comes \
         again, compact less often: kube-apiserver's --etcd-compaction-interval",
        .partial.display()
    )]
    Compacted { revision: i64, partial: PathBuf },
    #[error("{failure}; what was written is in {}, and --resume goes on with it", .partial.display())]
    BrokeOff { failure: Box<BackupFailure>, partial: PathBuf },
    #[error("the server sent nothing for {0} s")]
    Silent(u64),
    #[error("the server ended the list of keys early")]
    Early,
    #[error(
        "the server has sent {sent} keys of the {counted} that it had counted: `orlop check` tells whether records are lost"
    )]
    Incomplete { sent: u64, counted: u64 },
    #[error("{} exists already, and a backup overwrites nothing: choose another name", .0.display())]
    Exists(PathBuf),
    #[error(
        "{} is what a backup that broke off has left: go on with it with --resume, or delete it", .0.display()
    )]
    Partial(PathBuf),
    #[error(transparent)]
    Taken(NewFileFailure),
    #[error("{} cannot be gone on with: {reason}; delete it and back up again", .partial.display())]
    Resume { partial: PathBuf, reason: String },
    #[error("--resume needs the name of the file that was to be written, not of a directory")]
    ResumeOfDir,
    #[error(
        "the backup was begun from another store, cluster {begun:x}, and this is {found:x}: give the endpoints of that one"
    )]
    OtherCluster { begun: u64, found: u64 },
    #[error("{} cannot be gone on from: {reason}; leave out --since to make a full backup", .file.display())]
    Since { file: PathBuf, reason: String },
    #[error("{} was begun {begun}: go on with it in the same way, or delete it", .partial.display())]
    BegunOtherwise { partial: PathBuf, begun: String },
    #[error("{}: {source}", .file.display())]
    File { file: PathBuf, source: io::Error },
    #[error("the server sent what cannot be backed up: {0}")]
    Refused(&'static str),
}

impl From<NewFileFailure> for BackupFailure {
    fn from(failure: NewFileFailure) -> BackupFailure {
        match failure {
            NewFileFailure::Exists(file) => BackupFailure::Exists(file),
            NewFileFailure::Partial(partial) => BackupFailure::Partial(partial),
            NewFileFailure::File { file, source } => BackupFailure::File { file, source },
            failure @ (NewFileFailure::Busy(_) | NewFileFailure::Replaced(_)) => {
                BackupFailure::Taken(failure)
            }
        }
    }
}

impl From<NoAnswer> for BackupFailure {
    fn from(why: NoAnswer) -> BackupFailure {
        match why {
            NoAnswer::Refused(status) => BackupFailure::Server(status),
            NoAnswer::Silent(secs) => BackupFailure::Silent(secs),
            NoAnswer::Failed(reason) => BackupFailure::SetUp(reason),
        }
    }
}

impl BackupFailure {
    /// Why a backup cannot be the one before.
    pub(super) fn since(file: &Path, reason: &impl Display) -> BackupFailure {
        BackupFailure::Since { file: file.to_owned(), reason: reason.to_string() }
    }

    /// Why the rest of the one before cannot be read. Unlike damage, an error of the disk may pass.
    pub(super) fn of_previous(file: &Path, error: ReadError) -> BackupFailure {
        match error {
            ReadError::Io(source) => BackupFailure::File { file: file.to_owned(), source },
            error => BackupFailure::since(file, &error),
        }
    }

    /// A failure before anything was added to what a backup has left.
    pub(super) fn of_resumed(self, target: &Target) -> BackupFailure {
        match self {
            BackupFailure::Since { reason, .. } => {
                BackupFailure::Resume { partial: target.partial(), reason }
            }
            BackupFailure::Server(status) if status.code() == Code::OutOfRange && !is_compacted(&status) => {
                let reason = "the server is not at its revision yet: the store was put back since".to_owned();
                BackupFailure::Resume { partial: target.partial(), reason }
            }
            failure => failure.left(target),
        }
    }

    /// A failure in the middle, with what is to be done about what is left.
    pub(super) fn left(self, target: &Target) -> BackupFailure {
        let partial = target.partial();
        match self {
            BackupFailure::Server(status) if is_compacted(&status) => {
                BackupFailure::Compacted { revision: target.revision(), partial }
            }
            failure @ (BackupFailure::Server(_)
            | BackupFailure::Silent(_)
            | BackupFailure::Early
            | BackupFailure::File { .. })
                if target.may_have_keys() =>
            {
                BackupFailure::BrokeOff { failure: Box::new(failure), partial }
            }
            failure @ (BackupFailure::Server(_)
            | BackupFailure::Silent(_)
            | BackupFailure::Early
            | BackupFailure::File { .. }
            | BackupFailure::Refused(_)
            | BackupFailure::Incomplete { .. }
            | BackupFailure::Since { .. }) => {
                // There is nothing to go on with, or it would come to the same end.
                target.discard();
                failure
            }
            failure => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_was_put_back_below_the_revision_is_not_called_compacted() {
        let temp = tempfile::tempdir().unwrap();
        let target = Target::of(&temp.path().join("a.backup")).unwrap();
        let resumed = |text: &str| BackupFailure::Server(Status::out_of_range(text)).of_resumed(&target);
        let failure = resumed("etcdserver: mvcc: required revision is a future revision");
        assert!(matches!(failure, BackupFailure::Resume { .. }), "{failure}");
        let failure = resumed("etcdserver: mvcc: required revision has been compacted");
        assert!(matches!(failure, BackupFailure::Compacted { .. }), "{failure}");
    }

    #[test]
    fn while_neither_file_can_be_read_what_was_written_is_kept() {
        let temp = tempfile::tempdir().unwrap();
        let target = Target::of(&temp.path().join("a.backup")).unwrap();
        // It can be opened and deleted, but not read.
        std::os::unix::fs::symlink(temp.path(), target.partial()).unwrap();
        let unread =
            BackupFailure::of_previous(Path::new("before"), ReadError::Io(io::ErrorKind::TimedOut.into()));
        for failure in [unread, BackupFailure::Server(Status::out_of_range("message too large"))] {
            let failure = failure.left(&target);
            assert!(
                matches!(failure, BackupFailure::BrokeOff { .. }) && target.partial().exists(),
                "{failure}"
            );
        }
    }

    #[test]
    fn a_backup_that_fails_deletes_its_own_file_and_not_the_one_that_has_its_name_now() {
        let temp = tempfile::tempdir().unwrap();
        let begin = || {
            let target = Target::of(&temp.path().join("a.backup")).unwrap();
            target
                .begin(backup::Head { cluster_id: 1, revision: 1, keys: 0, since: None }, &[].into())
                .unwrap();
            target
        };
        let first = begin();
        std::fs::remove_file(first.partial()).unwrap();
        let second = begin();
        BackupFailure::Early.left(&first);
        assert!(second.partial().exists());
        BackupFailure::Early.left(&second);
        assert!(!second.partial().exists());
    }
}
