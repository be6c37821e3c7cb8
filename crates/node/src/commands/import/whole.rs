use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use snapshot::{Snapshot, log_files};

use super::failure::ImportCommandFailure;

/// Opens what is to be imported. What has no checksum is etcd's own file, and has to be all that etcd has acknowledged,
/// unless it is taken `as_it_is`.
pub(super) fn open(file: &Path, as_it_is: bool) -> Result<Snapshot, ImportCommandFailure> {
    let of_file = |source| ImportCommandFailure::Snapshot { file: file.to_owned(), source };
    let opened = File::open(file).map_err(|error| of_file(error.into()))?;
    // An etcd locks its file as long as it runs, and none starts on it as long as this is open. Some file systems have no locks.
    if let Err(TryLockError::WouldBlock) = opened.try_lock_shared() {
        return Err(ImportCommandFailure::InUse { file: file.to_owned() });
    }
    let snapshot = Snapshot::open(opened).map_err(of_file)?;
    if snapshot.is_checked() || as_it_is {
        return Ok(snapshot);
    }
    let Some(log) = log_of(file) else {
        return Err(ImportCommandFailure::NoLog { file: file.to_owned() });
    };
    match snapshot.is_behind(&log).map_err(of_file)? {
        true => Err(ImportCommandFailure::Behind { file: file.to_owned(), log }),
        false => Ok(snapshot),
    }
}

/// The log of the etcd that a file is of: `member/wal` of `member/snap/db`.
fn log_of(file: &Path) -> Option<PathBuf> {
    let log = file.canonicalize().ok()?.parent()?.parent()?.join("wal");
    // An empty one is where the log's own disk is not mounted. One that cannot be read is complained of when it is read.
    let is_there = log_files(&log).map_or(log.is_dir(), |files| !files.is_empty());
    is_there.then_some(log)
}
