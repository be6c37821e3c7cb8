//! The file of a backup: begun under another name, gone on with, and named when it is durable.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use backup::{Head, ReadError, Reader, Since, Totals, WriteError, Writer};
use proto::mvccpb::KeyValue;

use super::failure::BackupFailure;
use super::paced::Paced;
use super::written_again::WrittenAgain;
use crate::commands::new_file::NewFile;

/// Where a backup goes.
pub(super) struct Target {
    file: NewFile,
    /// Once it is open: another command may have a file under its name later.
    opened: OnceCell<File>,
    revision: Cell<i64>,
}

/// A backup that is under way.
pub(super) struct Begun {
    pub(super) head: Head,
    pub(super) writer: Writer<Paced>,
    pub(super) keys: u64,
}

/// What a backup that broke off has left.
pub(super) enum Resumed {
    /// It lacks its name alone.
    Whole(File, Head, Totals),
    Part(Begun),
}

impl Begun {
    /// Adds a key as it was sent.
    pub(super) fn key(&mut self, key_value: &KeyValue, target: &Target) -> Result<(), BackupFailure> {
        self.writer.key(key_value).map_err(|error| target.write_failure(error))
    }
}

impl Target {
    /// A file that must not exist; in a directory it is named after cluster and revision.
    pub(super) fn new(to: &Path, head: &Head) -> Result<Target, BackupFailure> {
        let file = match to.is_dir() {
            true => to.join(format!("orlop-{:016x}-{}.backup", head.cluster_id, head.revision)),
            false => to.to_owned(),
        };
        Target::named(file)
    }

    /// As [`Target::new`], for one whose name is known.
    pub(super) fn of(to: &Path) -> Result<Target, BackupFailure> {
        if to.is_dir() { Err(BackupFailure::ResumeOfDir) } else { Target::named(to.to_owned()) }
    }

    fn named(file: PathBuf) -> Result<Target, BackupFailure> {
        Ok(Target { file: NewFile::new(file)?, opened: OnceCell::new(), revision: Cell::new(0) })
    }

    pub(super) fn file(&self) -> &Path {
        self.file.path()
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision.get()
    }

    pub(super) fn partial(&self) -> PathBuf {
        self.file.partial()
    }

    fn failure(&self, source: io::Error) -> BackupFailure {
        self.file.failure(source).into()
    }

    pub(super) fn write_failure(&self, error: WriteError) -> BackupFailure {
        match error {
            WriteError::Io(source) => self.failure(source),
            WriteError::Refused(reason) => BackupFailure::Refused(reason),
        }
    }

    /// Keeps the file, and answers another handle of it.
    fn hold(&self, file: File) -> Result<File, BackupFailure> {
        self.opened.get_or_init(|| file).try_clone().map_err(|source| self.failure(source))
    }

    /// Deletes what was written.
    pub(super) fn discard(&self) {
        if let Some(opened) = self.opened.get() {
            self.file.discard(opened);
        }
    }

    /// Begins the file with the leases.
    pub(super) fn begin(&self, head: Head, leases: &BTreeMap<i64, i64>) -> Result<Begun, BackupFailure> {
        self.revision.set(head.revision);
        let file = self.hold(self.file.create()?)?;
        let write = || {
            let mut writer = Writer::begin(Paced::new(file), &head)?;
            for (lease, ttl_secs) in leases {
                writer.lease(*lease, *ttl_secs)?;
            }
            writer.end_leases()?;
            Ok(writer)
        };
        let writer = write().map_err(|error| self.write_failure(error).left(self))?;
        Ok(Begun { head, writer, keys: 0 })
    }

    /// Goes on with what is there, if it was begun in the same way: its whole blocks are checked, and what is behind them is cut
    /// off.
    pub(super) fn resume(&self, since: Option<Since>) -> Result<Resumed, BackupFailure> {
        let mut paced = Paced::new(self.hold(self.file.reopen()?)?);
        // What is there is durable in the end, also where an fsync has failed before.
        let mut reader = Reader::open(BufReader::new(WrittenAgain(&mut paced)))
            .map_err(|error| self.not_resumed(error))?;
        let begun = reader.head().since.as_ref();
        if begun.map(|begun| begun.revision) != since.map(|since| since.revision) {
            let begun = begun.map(|begun| format!("with --since {}", begun.file));
            let begun = begun.unwrap_or_else(|| "without --since".to_owned());
            return Err(BackupFailure::BegunOtherwise { partial: self.partial(), begun });
        }
        let is_whole = loop {
            match reader.next_entry() {
                Ok(Some(_)) => {}
                Ok(None) => break true,
                // The last block may be torn. One that is damaged further up ends what is believed, too.
                Err(ReadError::CutOff { .. } | ReadError::Damaged { .. }) => break false,
                Err(error) => return Err(self.not_resumed(error)),
            }
        };
        let (head, left) = (reader.head().clone(), reader.left().clone());
        self.revision.set(head.revision);
        drop(reader);
        if is_whole {
            return Ok(Resumed::Whole(paced.file, head, left.totals));
        }
        if left.last_key.is_empty() {
            let reason = "it broke off before the first keys".to_owned();
            return Err(BackupFailure::Resume { partial: self.partial(), reason });
        }
        paced
            .file
            .set_len(left.len)
            .and_then(|()| paced.seek(SeekFrom::Start(left.len)))
            .map_err(|e| self.failure(e))?;
        let writer = Writer::resume(paced, &head, &left);
        Ok(Resumed::Part(Begun { head, writer, keys: left.totals.keys }))
    }

    fn not_resumed(&self, error: ReadError) -> BackupFailure {
        match error {
            // That may pass, and then it can be gone on with.
            ReadError::Io(source) => self.failure(source),
            error => BackupFailure::Resume { partial: self.partial(), reason: error.to_string() },
        }
    }

    /// Whether [`Target::resume`] may have something to go on with: a whole block with keys, or what cannot be read just now.
    pub(super) fn may_have_keys(&self) -> bool {
        let has_keys = || {
            let mut reader =
                Reader::open(BufReader::new(File::open(self.partial()).map_err(ReadError::Io)?))?;
            while reader.left().last_key.is_empty() && reader.next_entry()?.is_some() {}
            Ok(!reader.left().last_key.is_empty())
        };
        has_keys().unwrap_or_else(
            |error| matches!(error, ReadError::Io(error) if error.kind() != io::ErrorKind::NotFound),
        )
    }

    /// Makes the whole file durable, and gives it its name, which must still be free.
    pub(super) fn keep(&self, file: File) -> Result<(), BackupFailure> {
        self.file.keep(&file).map_err(|failure| BackupFailure::from(failure).left(self))
    }
}
