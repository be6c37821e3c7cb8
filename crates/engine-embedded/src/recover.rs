//! Opening a data directory: which files belong to it, what each holds, and the index from all of them.

mod merge;
mod reader;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use tracing::warn;

use crate::config::Config;
use crate::error::OpenError;
use crate::format::{FORMAT_VERSION, SegmentHeader, parse_name, segment_name};
use crate::fs::{Fs, LOCK_NAME, LockError, read_all};
use crate::hint::HINT_PREFIX;
use crate::index::Index;
use crate::log::{Active, Failure, SPARE_PREFIX, Spare, TEMPORARY_SUFFIX, allocate_spare, begin_segment};
use crate::reserve::{RESERVE_NAME, set_aside};
use crate::state::Segment;
use merge::{Run, RunSource};
use reader::{Reader, Sealed};

pub(crate) const FORMAT_NAME: &str = "FORMAT";
const FORMAT_TEXT: &str = "orlop embedded engine, format version ";

/// What was found in a directory.
pub(crate) struct Recovered {
    pub(crate) index: Index,
    pub(crate) segments: BTreeMap<u32, Segment>,
    pub(crate) active: Active,
    pub(crate) next_seq: u64,
    /// The bytes of the reserve.
    pub(crate) reserve: u64,
}

/// Whether `dir` is empty, or not there, or has in it only what a process leaves that dies while it makes a data directory of
/// it: opening it makes one. What holds a store, or a file of somebody else, is none of these.
pub fn is_unmade(dir: &Path) -> io::Result<bool> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        let is_own = name.to_str().is_some_and(|name| {
            [LOCK_NAME, RESERVE_NAME].contains(&name)
                || is_temporary(name)
                || name.starts_with(SPARE_PREFIX)
                || parse_name(name, "seg") == Some(1)
        });
        if !is_own {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Takes the directory for this process.
pub(crate) fn lock(fs: &dyn Fs, config: &Config) -> Result<Box<dyn Send + Sync>, OpenError> {
    fs.lock().map_err(|error| match error {
        LockError::Held(pid) => OpenError::Locked { dir: config.dir.clone(), pid },
        LockError::Io(source) => OpenError::Io { operation: "lock", path: fs.path("LOCK"), source },
    })
}

/// Reads a locked directory, or makes it one of ours if it is empty.
pub(crate) fn recover(fs: &dyn Fs, config: &Config) -> Result<Recovered, OpenError> {
    let formatted = check_format(fs, config)?;
    let names =
        fs.list().map_err(|source| OpenError::Io { operation: "list", path: config.dir.clone(), source })?;
    for name in &names {
        if is_temporary(name) {
            at(fs, "remove", name, fs.remove(name))?;
        }
    }
    let found: BTreeSet<u32> = names.iter().filter_map(|name| parse_name(name, "seg")).collect();
    let Some(&last) = found.last() else {
        if formatted {
            return Err(corrupt(fs, &segment_name(1), 0, "all segment files are missing"));
        }
        return create(fs, config);
    };
    let reader = Reader { fs };
    let (active, scanned) = reader.last_segment(last, config)?;
    if !formatted {
        // The first segment is made before the format file: only then may that be missing.
        if last != 1 || !scanned.items.is_empty() {
            return Err(corrupt(
                fs,
                FORMAT_NAME,
                0,
                "the file is missing, although the directory holds data",
            ));
        }
        write_format(fs)?;
    }
    // Before anything is removed on the word of the last segment: it may be a stray one.
    let others = reader.needed_beside(last, &scanned, &found)?;
    reader.remove_retired(&found, &names, |id| *id == last || others.contains(id))?;
    // Before hints are made again: on a full disk they would take its space.
    let reserve = reserve(fs, config);
    let mut segments = BTreeMap::new();
    let mut runs = Vec::new();
    // Whether these are the segments of one log: a file that was put back from elsewhere need not fit.
    let mut last_seq = 0;
    let follows = |id, first_seq, last_seq| match first_seq > last_seq {
        true => Ok(()),
        false => Err(corrupt(fs, &segment_name(id), 0, "it does not follow the segment before it")),
    };
    for id in others {
        let Sealed { segment, run, header, last_seq: its_last } = reader.sealed_segment(id)?;
        follows(id, header.first_seq, last_seq)?;
        last_seq = its_last;
        segments.insert(id, segment);
        runs.push(run);
    }
    follows(last, active.header.first_seq, last_seq)?;
    let mut segment = Segment::new(active.file.clone());
    (segment.len, segment.sealed) = (active.end, active.sealed);
    segments.insert(last, segment);
    runs.push(Run { segment: last, source: RunSource::Items(scanned.items) });
    let index = reader.index(runs, &mut segments, &config.siblings)?;
    Ok(Recovered { index, segments, active, next_seq: scanned.next_seq, reserve })
}

/// Whether a file is one of those that do not matter after a stop.
fn is_temporary(name: &str) -> bool {
    let ours = [SPARE_PREFIX, FORMAT_NAME, HINT_PREFIX];
    name.ends_with(TEMPORARY_SUFFIX) && ours.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether the directory is one of ours, as far as its names say; an error where that cannot be told.
pub(crate) fn is_ours(fs: &dyn Fs) -> io::Result<bool> {
    match fs.open(FORMAT_NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        opened => opened.map(|_| true),
    }
}

/// Whether the directory has our format; an error if it has one that we cannot read.
fn check_format(fs: &dyn Fs, config: &Config) -> Result<bool, OpenError> {
    let file = match fs.open(FORMAT_NAME) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(source) => {
            return Err(OpenError::Io { operation: "open", path: fs.path(FORMAT_NAME), source });
        }
    };
    let text = at(fs, "read", FORMAT_NAME, read_all(file.as_ref()))?;
    let version = std::str::from_utf8(&text)
        .ok()
        .and_then(|text| text.strip_prefix(FORMAT_TEXT))
        .and_then(|version| version.trim_end().parse::<u32>().ok());
    match version {
        Some(FORMAT_VERSION) => Ok(true),
        Some(found) if found > FORMAT_VERSION => {
            Err(OpenError::NewerFormat { dir: config.dir.clone(), found, supported: FORMAT_VERSION })
        }
        _ => Err(corrupt(fs, FORMAT_NAME, 0, "it does not name a format version")),
    }
}

fn write_format(fs: &dyn Fs) -> Result<(), OpenError> {
    let name = format!("{FORMAT_NAME}{TEMPORARY_SUFFIX}");
    let write = || {
        let file = fs.create(&name)?;
        file.write_all_at(format!("{FORMAT_TEXT}{FORMAT_VERSION}\n").as_bytes(), 0)?;
        file.sync_all()?;
        fs.rename(&name, FORMAT_NAME)?;
        fs.sync_dir()
    };
    at(fs, "write", FORMAT_NAME, write())
}

/// Makes an empty directory one of ours.
fn create(fs: &dyn Fs, config: &Config) -> Result<Recovered, OpenError> {
    let reserve = reserve(fs, config);
    let name = segment_name(1);
    let len_min = crate::config::SEGMENT_BYTES_MIN;
    let spare: Spare = at(fs, "allocate", &name, allocate_spare(fs, config.segment_bytes, len_min))?;
    let header = SegmentHeader { segment: 1, salt: config.random.next_u64() as u32, first_seq: 1 };
    let active = begin_segment(fs, spare, header, &[]).map_err(|failure| {
        let text = match failure {
            Failure::Refused(refusal) => refusal.to_string(),
            Failure::Broken(reason) => reason,
        };
        OpenError::Io { operation: "create", path: fs.path(&name), source: io::Error::other(text) }
    })?;
    write_format(fs)?;
    let mut segment = Segment::new(active.file.clone());
    segment.len = active.end;
    let segments = BTreeMap::from([(1, segment)]);
    Ok(Recovered { index: Index::new(config.siblings.clone()), segments, active, next_seq: 2, reserve })
}

/// The bytes that are set aside for emptying a full disk.
fn reserve(fs: &dyn Fs, config: &Config) -> u64 {
    set_aside(fs, config).unwrap_or_else(|error| {
        warn!(%error, bytes = config.reserve_bytes, "could not set aside the reserve for a full disk");
        0
    })
}

/// An answer of the operating system, with what was tried.
fn at<T>(fs: &dyn Fs, operation: &'static str, name: &str, result: io::Result<T>) -> Result<T, OpenError> {
    result.map_err(|source| OpenError::Io { operation, path: fs.path(name), source })
}

fn corrupt(fs: &dyn Fs, name: &str, offset: u64, reason: &str) -> OpenError {
    OpenError::Corrupt { file: fs.path(name), offset, reason: reason.to_owned() }
}
