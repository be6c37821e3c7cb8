//! A file that a command writes: under another name until it is whole, and never over one that exists. It is locked meanwhile, so
//! that what a command has left can be told from what one writes.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use thiserror::Error;

/// Only the owner: what a store holds has Secrets in it.
const MODE: u32 = 0o600;

/// Why there is no file.
#[derive(Debug, Error)]
pub(crate) enum NewFileFailure {
    #[error("{} exists already, and nothing is overwritten: choose another name", .0.display())]
    Exists(PathBuf),
    #[error("{} is what a command has left that was killed: delete it", .0.display())]
    Partial(PathBuf),
    #[error("another command is writing {}: wait for it, or choose another name", .0.display())]
    Busy(PathBuf),
    #[error("{} was deleted or replaced while it was written: nothing was kept", .0.display())]
    Replaced(PathBuf),
    #[error("{}: {source}", .file.display())]
    File { file: PathBuf, source: io::Error },
}

/// A file that is to be.
pub(super) struct NewFile {
    file: PathBuf,
}

impl NewFile {
    /// One that must not exist yet, in a directory that does.
    pub(super) fn new(file: PathBuf) -> Result<NewFile, NewFileFailure> {
        let new = NewFile { file };
        // One that cannot be opened cannot be synced in the end.
        match File::open(new.dir()).and_then(|_| new.file.try_exists()) {
            Ok(false) => Ok(new),
            Ok(true) => Err(NewFileFailure::Exists(new.file)),
            Err(source) => Err(NewFileFailure::File { file: new.file, source }),
        }
    }

    fn dir(&self) -> &Path {
        let dir = self.file.parent().filter(|dir| !dir.as_os_str().is_empty());
        dir.unwrap_or(Path::new("."))
    }

    /// Its name.
    pub(super) fn path(&self) -> &Path {
        &self.file
    }

    /// Its name until it is whole.
    pub(super) fn partial(&self) -> PathBuf {
        let mut name = self.file.clone().into_os_string();
        name.push(".partial");
        name.into()
    }

    /// Creates it under its first name.
    pub(super) fn create(&self) -> Result<File, NewFileFailure> {
        match OpenOptions::new().write(true).create_new(true).mode(MODE).open(self.partial()) {
            Ok(created) => Ok(locked_first(created)),
            Err(source) if source.kind() == io::ErrorKind::AlreadyExists => {
                self.reopen()?;
                Err(NewFileFailure::Partial(self.partial()))
            }
            Err(source) => Err(self.failure(source)),
        }
    }

    /// Opens what a command has left under the first name.
    pub(super) fn reopen(&self) -> Result<File, NewFileFailure> {
        let opened = OpenOptions::new().read(true).write(true).open(self.partial());
        self.locked(opened.map_err(|source| self.failure(source))?)
    }

    /// The lock ends with the file.
    fn locked(&self, file: File) -> Result<File, NewFileFailure> {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => Err(NewFileFailure::Busy(self.partial())),
            // Some file systems have no locks.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
        }
    }

    /// Something went wrong in it.
    pub(super) fn failure(&self, source: io::Error) -> NewFileFailure {
        NewFileFailure::File { file: self.partial(), source }
    }

    /// Makes what is in `file` durable, and gives it its name, which must still be free.
    pub(super) fn keep(&self, file: &File) -> Result<(), NewFileFailure> {
        file.sync_all().map_err(|source| self.failure(source))?;
        if !self.is_partial(file) {
            return Err(NewFileFailure::Replaced(self.partial()));
        }
        let named = || {
            self.give_name(|from, to| std::fs::hard_link(from, to))?;
            File::open(self.dir())?.sync_all()
        };
        named().map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => NewFileFailure::Exists(self.file.clone()),
            _ => NewFileFailure::File { file: self.file.clone(), source },
        })
    }

    /// Whether `file` is what has the first name: another command can have one there, if somebody deleted this one.
    fn is_partial(&self, file: &File) -> bool {
        let which = |metadata: io::Result<std::fs::Metadata>| metadata.map(|of| (of.dev(), of.ino())).ok();
        which(file.metadata()) == which(self.partial().metadata())
    }

    fn give_name(&self, link: impl Fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
        // Unlike a rename this overwrites nothing.
        match link(&self.partial(), &self.file) {
            Ok(()) => std::fs::remove_file(self.partial()),
            Err(source) if source.kind() == io::ErrorKind::AlreadyExists => Err(source),
            // Some file systems have no links.
            Err(_) if self.file.try_exists()? => Err(io::ErrorKind::AlreadyExists.into()),
            Err(_) => std::fs::rename(self.partial(), &self.file),
        }
    }

    /// Deletes what was written of it, in `file`.
    pub(super) fn discard(&self, file: &File) {
        if self.is_partial(file) {
            // It can be deleted by hand as well; why it is of no use is said.
            let _ = std::fs::remove_file(self.partial());
        }
    }
}

/// Locks a file that was just created. Somebody else may have found it and looks whether it is locked: that takes a moment, and
/// both would give up.
fn locked_first(created: File) -> File {
    // Some file systems have no locks.
    let _ = created.lock();
    created
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    fn new_in(dir: &tempfile::TempDir) -> NewFile {
        NewFile::new(dir.path().join("file")).unwrap()
    }

    #[test]
    fn two_that_write_one_name_are_kept_apart() {
        let dir = tempfile::tempdir().unwrap();
        let (first, second) = (new_in(&dir), new_in(&dir));
        let mut written = first.create().unwrap();
        written.write_all(b"first").unwrap();
        assert!(matches!(second.create(), Err(NewFileFailure::Busy(_))));
        assert!(matches!(second.reopen(), Err(NewFileFailure::Busy(_))));
        std::fs::remove_file(first.partial()).unwrap();
        let other = second.create().unwrap();
        assert!(matches!(first.keep(&written), Err(NewFileFailure::Replaced(_))));
        assert!(!first.path().exists());
        second.keep(&other).unwrap();
        assert!(matches!(NewFile::new(first.file), Err(NewFileFailure::Exists(_))));
    }

    /// Whoever comes second may look at the file before the first has locked it.
    #[test]
    fn of_two_that_begin_at_once_the_first_writes() {
        for _ in 0..100 {
            let dir = tempfile::tempdir().unwrap();
            let (first, second) = (new_in(&dir), new_in(&dir));
            let created = File::create(first.partial()).unwrap();
            let looking = second.reopen().unwrap();
            let (begins, begun) = mpsc::channel();
            let first = thread::Builder::new().name("first".to_owned()).spawn(move || {
                begins.send(()).unwrap();
                locked_first(created)
            });
            begun.recv().unwrap();
            drop(looking);
            let _written = first.unwrap().join().unwrap();
            assert!(matches!(second.reopen(), Err(NewFileFailure::Busy(_))));
        }
    }

    #[test]
    fn what_was_left_is_not_taken_for_what_is_written() {
        let dir = tempfile::tempdir().unwrap();
        drop(new_in(&dir).create().unwrap());
        assert!(matches!(new_in(&dir).create(), Err(NewFileFailure::Partial(_))));
        new_in(&dir).reopen().unwrap();
    }

    #[test]
    fn where_there_are_no_links_it_is_renamed_and_overwrites_nothing_either() {
        let dir = tempfile::tempdir().unwrap();
        let new = new_in(&dir);
        let no_links = |_: &Path, _: &Path| Err(io::ErrorKind::PermissionDenied.into());
        drop(new.create().unwrap());
        new.give_name(no_links).unwrap();
        assert!(new.path().exists() && !new.partial().exists());
        drop(new.create().unwrap());
        assert_eq!(new.give_name(no_links).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    }
}
