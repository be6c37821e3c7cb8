//! The few file operations that the engine needs, behind a trait, so that tests can fill the disk, fail an
//! fsync or cut the power.

mod frozen;
mod real;
#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(test), expect(dead_code, reason = "fuzzing needs the files, tests the faults too"))]
pub(crate) mod sim;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::io::Errno;

pub(crate) use frozen::FrozenFs;
pub(crate) use real::{LOCK_NAME, RealFs};

/// One data directory. Names are plain file names in it.
pub(crate) trait Fs: Send + Sync + 'static {
    /// The names of all files.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates an empty file for reading and writing; one of that name is emptied.
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Renames a file over another or none.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a name. Handles that are open stay readable.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// Where a name is, for messages.
    fn path(&self, name: &str) -> PathBuf;

    /// Takes the directory for this process until the answer is dropped.
    fn lock(&self) -> Result<Box<dyn Send + Sync>, LockError>;
}

/// Why the directory could not be taken.
#[derive(Debug)]
pub(crate) enum LockError {
    /// Another process has it: its id, when it could be read.
    Held(Option<u32>),
    /// The lock file could not be opened, locked or written.
    Io(io::Error),
}

/// An open file, read and written by position.
pub(crate) trait File: Send + Sync + 'static {
    /// Fills `buffer` from `offset` on, or fails.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// The `len` bytes from `offset` on, or fails.
    fn read_at(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    /// As [`File::read_exact_at`] where the system has all of it in memory, or cannot tell. `false` where that would wait for the
    /// disk, or fail.
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        self.read_exact_at(buffer, offset).is_ok()
    }

    /// Whether [`File::read_cached_at`] can tell, as far as is known.
    fn tells_of_waiting(&self) -> bool {
        false
    }

    /// Has the disk begin to read these bytes, as far as the file has them.
    fn will_read(&self, _bytes: Range<u64>) {}

    /// Writes all of `bytes` at `offset`, or fails with any part of it written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes what was written durable, with what is needed to read it back.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes everything about the file durable.
    fn sync_all(&self) -> io::Result<()>;

    /// Gives back the space of a file that was removed, in steps that hold nobody's fsync up for long. Leaves one that still has a
    /// name alone, also a hard link that somebody has made.
    fn give_back(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Cuts the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Takes disk space for the first `len` bytes and extends the file to them, as zeros. Where the file system
    /// cannot be asked for it, the zeros are written.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// The length of the file.
    fn len(&self) -> io::Result<u64>;
}

/// Whether an error means that there is no space.
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether an error means that the disk cannot read what is there: it will not be able to the next time either.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::IO.raw_os_error())
}

/// Reads a whole small file.
pub(crate) fn read_all(file: &dyn File) -> io::Result<Vec<u8>> {
    file.read_at(usize::try_from(file.len()?).map_err(io::Error::other)?, 0)
}
