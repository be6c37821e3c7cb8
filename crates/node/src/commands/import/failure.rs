use std::path::{Path, PathBuf};

use partition::ImportFailure;
use snapshot::ReadError;
use thiserror::Error;

use crate::commands::store::StoreFailure;

/// Why nothing was imported that could be served.
#[derive(Debug, Error)]
pub(crate) enum ImportCommandFailure {
    /// The file is no good.
    #[error("{} cannot be imported: {source}", .file.display())]
    Snapshot {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        source: snapshot::OpenError,
    },
    /// The newest revision has changed so many keys, which are too many for the engine.
    #[error(
        "the snapshot's newest revision has changed {0} keys, more than TiKV takes in one record. Nothing was written: import \
         with --bump-revision 1"
    )]
    LargeRevision(usize),
    /// An etcd runs on the file.
    #[error(
        "{} is in use: an etcd runs on it. Import what `etcdctl snapshot save` saves from that etcd, or stop it with SIGTERM \
         first", .file.display()
    )]
    InUse {
        /// The file.
        file: PathBuf,
    },
    /// Writes are missing in it.
    #[error(
        "{} lacks writes that are in etcd's log, {}: that etcd was not stopped cleanly. Start it once more, with enough \
         members for a quorum, and stop it with SIGTERM, or import what `etcdctl snapshot save` saves from it. --skip-hash-check imports the file without these writes",
        .file.display(), .log.display()
    )]
    Behind {
        /// The file.
        file: PathBuf,
        /// The directory of the log.
        log: PathBuf,
    },
    /// Nothing says whether writes are missing in it.
    #[error(
        "{} has no checksum, and etcd's log does not lie beside it, as member/wal does beside member/snap: writes may be missing \
         that etcd has acknowledged. Import the file from where etcd has it, or what `etcdctl snapshot save` saves. \
         --skip-hash-check imports it as it is", .file.display()
    )]
    NoLog {
        /// The file.
        file: PathBuf,
    },
    /// There is what Orlop does not have.
    #[error(
        "{} has users or roles of etcd, or authentication is enabled in it. Orlop has none of them, and would let \
         everybody in: disable authentication, delete users and roles (`etcdctl auth disable`, `user delete`, \
         `role delete`), and take another snapshot",
        .file.display()
    )]
    Auth {
        /// The file.
        file: PathBuf,
    },
    /// The revision would be too near to the last one.
    #[error("--bump-revision {0} leaves too few revisions to go on with: take a smaller one")]
    Revision(i64),
    /// The place cannot be used.
    #[error(transparent)]
    Store(#[from] StoreFailure),
    /// There is a store, or what is left of one.
    #[error("{place}: {source}")]
    Occupied {
        /// What to call the place.
        place: String,
        /// What is there.
        source: ImportFailure,
    },
    /// The place could not be looked at or claimed: a server would found an empty store there.
    #[error("{source}; nothing was imported to {place}: {}", run_again(source))]
    NotBegun {
        /// What to call the place.
        place: String,
        /// Why not.
        source: ImportFailure,
    },
    /// What was written cannot be served.
    #[error(
        "{source}; what is in {place} is not finished, and no server starts on it: delete it, or on TiKV take another \
         --key-prefix"
    )]
    Write {
        /// What to call the place.
        place: String,
        /// Why it was broken off.
        source: ImportFailure,
    },
    /// What was written may be a store.
    #[error("{source}; {place} may be a store by now: {MAY_BE_STORE}")]
    Unclear {
        /// What to call the place.
        place: String,
        /// Why that is not known.
        source: ImportFailure,
    },
}

/// What to do about a place that could not be claimed for this reason.
pub(in crate::commands) fn run_again(failure: &ImportFailure) -> &'static str {
    match failure {
        // The engine may have taken the claim.
        ImportFailure::Write(engine::CommitError::Undetermined(_)) => {
            "run this again, and start no server there before. If the place is then found to be begun, delete it, or on TiKV take \
             another --key-prefix"
        }
        _ => "run this again, and start no server there before",
    }
}

/// What to do about a place that may have become a store.
pub(in crate::commands) const MAY_BE_STORE: &str = "`orlop check` says whether it is one. If it is not finished, delete it, or on TiKV take another --key-prefix";

/// Why a snapshot cannot be loaded.
#[derive(Debug)]
pub(super) enum LoadFailure {
    Read(ReadError),
    NotBegun(ImportFailure),
    Import(ImportFailure),
}

impl From<ReadError> for LoadFailure {
    fn from(error: ReadError) -> LoadFailure {
        LoadFailure::Read(error)
    }
}

impl From<ImportFailure> for LoadFailure {
    fn from(failure: ImportFailure) -> LoadFailure {
        LoadFailure::Import(failure)
    }
}

impl LoadFailure {
    /// With the file and the directory that it is about.
    pub(super) fn of(self, file: &Path, place: &str) -> ImportCommandFailure {
        match self {
            LoadFailure::Read(error) => {
                ImportCommandFailure::Snapshot { file: file.to_owned(), source: error.into() }
            }
            LoadFailure::NotBegun(source @ (ImportFailure::NotEmpty | ImportFailure::Unfinished))
            | LoadFailure::Import(source @ (ImportFailure::NotEmpty | ImportFailure::Unfinished)) => {
                ImportCommandFailure::Occupied { place: place.to_owned(), source }
            }
            LoadFailure::NotBegun(source) => {
                ImportCommandFailure::NotBegun { place: place.to_owned(), source }
            }
            LoadFailure::Import(source @ ImportFailure::Unclear(_)) => {
                ImportCommandFailure::Unclear { place: place.to_owned(), source }
            }
            LoadFailure::Import(source) => ImportCommandFailure::Write { place: place.to_owned(), source },
        }
    }
}
