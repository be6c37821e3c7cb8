//! The backup that an incremental one goes on from.

use std::ffi::OsStr;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use backup::{Entry, Head, Lookup, ReadError, Reader, Record, Since};
use model::Key;
use proto::mvccpb::KeyValue;

use super::failure::BackupFailure;

/// It is read once, front to back, beside the list of the server's keys.
pub(super) struct Previous {
    file: PathBuf,
    keys: Lookup<BufReader<File>>,
}

impl Previous {
    pub(super) fn open(file: &Path) -> Result<Previous, BackupFailure> {
        let opened = File::open(file).map_err(ReadError::Io);
        let reader = opened.and_then(|opened| Reader::open(BufReader::new(opened)));
        let reader = reader.map_err(|error| BackupFailure::since(file, &error))?;
        Ok(Previous { file: file.to_owned(), keys: Lookup::new(reader) })
    }

    /// What the new one says of it.
    pub(super) fn since(&self) -> Since {
        let file = self.file.file_name().unwrap_or(OsStr::new("")).to_string_lossy().into_owned();
        Since { revision: self.head().revision, file }
    }

    fn head(&self) -> &Head {
        self.keys.reader().head()
    }

    /// Whether a store that is here now can have been there then.
    pub(super) fn is_before(&self, now: &Head) -> Result<(), BackupFailure> {
        let then = self.head();
        if then.cluster_id != now.cluster_id {
            let (then, now) = (then.cluster_id, now.cluster_id);
            let reason = format!("it is of another store, cluster {then:x}, and this is cluster {now:x}");
            return Err(BackupFailure::since(&self.file, &reason));
        }
        if then.revision > now.revision {
            let (then, now) = (then.revision, now.revision);
            let reason =
                format!("it is of revision {then}, and the store is at {now}: it was put back since");
            return Err(BackupFailure::since(&self.file, &reason));
        }
        Ok(())
    }

    /// Whether a key that did not change is in it as the server has it. Without that its value would be nowhere, or another
    /// one: the store may have been put back to an earlier state and have gone on otherwise, under the same revisions.
    pub(super) fn has(&mut self, unchanged: &KeyValue) -> Result<(), BackupFailure> {
        let key = Key::new(unchanged.key.clone());
        let key = key.map_err(|_| BackupFailure::Refused("a key without a byte"))?;
        let found = self.keys.find(&key).map_err(|error| BackupFailure::of_previous(&self.file, error))?;
        let written = match found {
            Some(Entry::Whole(Record::Key(_, meta, _))) => Some(meta.mod_revision),
            Some(Entry::Kept(_, revision)) => Some(revision),
            _ => None,
        };
        if written.is_some_and(|written| written.get() == unchanged.mod_revision) {
            return Ok(());
        }
        let (key, revision) = (key.as_slice().escape_ascii(), unchanged.mod_revision);
        let reason = format!(
            "it does not have the key {key} of revision {revision}, which the server has: the store was put back since"
        );
        Err(BackupFailure::since(&self.file, &reason))
    }

    /// Reads the rest: what goes on from a damaged backup is worth nothing.
    pub(super) fn finish(&mut self) -> Result<(), BackupFailure> {
        self.keys.finish().map_err(|error| BackupFailure::of_previous(&self.file, error))
    }
}
