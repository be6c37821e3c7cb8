use std::fs;
use std::io::{self, IoSliceMut};
use std::num::NonZero;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Advice, FallocateFlags, OFlags, fadvise, fallocate, fcntl_setfl};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::{File, Fs, LockError};

pub(crate) const LOCK_NAME: &str = "LOCK";

/// A directory of the machine's file system.
pub(crate) struct RealFs {
    dir: PathBuf,
    /// Stays open: an fsync of it that fails closes the engine, and so must not fail because connections have all descriptors.
    handle: fs::File,
}

impl RealFs {
    /// The directory `dir`, created if it is missing.
    pub(crate) fn new(dir: &Path) -> io::Result<RealFs> {
        crate::create_data_dir(dir)?;
        Ok(RealFs { dir: dir.to_owned(), handle: fs::File::open(dir)? })
    }

    fn open_with(&self, name: &str, options: &mut fs::OpenOptions) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile::new(options.read(true).write(true).mode(0o600).open(self.dir.join(name))?)))
    }
}

impl Fs for RealFs {
    fn list(&self) -> io::Result<Vec<String>> {
        names(&self.dir)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.open_with(name, fs::OpenOptions::new().create(true).truncate(true))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.open_with(name, &mut fs::OpenOptions::new())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.dir.join(from), self.dir.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.dir.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn lock(&self) -> Result<Box<dyn Send + Sync>, LockError> {
        let path = self.dir.join(LOCK_NAME);
        let file = fs::OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(&path)
            .map_err(LockError::Io)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => {
                return Err(LockError::Held(holder(&path)));
            }
            Err(fs::TryLockError::Error(error)) => return Err(LockError::Io(error)),
        }
        // The id is only for the message of whoever comes second, so a full disk must not keep us out.
        let _ = file.set_len(0);
        let _ = file.write_all_at(format!("{}\n", std::process::id()).as_bytes(), 0);
        Ok(Box::new(file))
    }
}

/// The names of all files in `dir`.
pub(super) fn names(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        // A name that is not UTF-8 is none of ours.
        if let Ok(name) = entry?.file_name().into_string() {
            names.push(name);
        }
    }
    Ok(names)
}

/// The process that says in the lock file that it has the directory.
pub(super) fn holder(lock: &Path) -> Option<u32> {
    fs::read_to_string(lock).ok().and_then(|text| text.trim().parse().ok())
}

pub(super) struct RealFile {
    file: fs::File,
    /// Whether its file system says when a read would wait. Not all do.
    tells_of_waiting: AtomicBool,
}

/// What the system counts the space of a file in.
const BLOCK_BYTES: u64 = 512;

/// On a file system that discards what is freed, an fsync of another file waits for that: 15 to 160 ms for a segment at once, and
/// 2 ms for so much (`docs/performance.md`). RocksDB deletes in steps for the same reason.
const GIVE_BACK_STEP_BYTES: u64 = 1 << 20;

impl RealFile {
    pub(super) fn new(file: fs::File) -> RealFile {
        // Else each read looks whether the time of access is due, and the first behind each write changes the inode. Only its owner may.
        let _ = fcntl_setfl(&file, OFlags::NOATIME);
        RealFile { file, tells_of_waiting: AtomicBool::new(true) }
    }

    /// Takes space up to `len` on a file system that cannot be asked for it: what was never written has none.
    fn fill_with_zeros(&self, len: u64) -> io::Result<()> {
        crate::zeros::write(self, self.file.metadata()?.len()..len)
    }
}

impl File for RealFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        if self.tells_of_waiting() {
            match preadv2(&self.file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) {
                Ok(read) => return read == buffer.len(),
                Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM) => {
                    self.tells_of_waiting.store(false, Ordering::Relaxed);
                }
                Err(_) => return false,
            }
        }
        self.read_exact_at(buffer, offset).is_ok()
    }

    fn tells_of_waiting(&self) -> bool {
        self.tells_of_waiting.load(Ordering::Relaxed)
    }

    fn will_read(&self, bytes: Range<u64>) {
        // Only advice: the read tells what is wrong.
        let _ = fadvise(&self.file, bytes.start, NonZero::new(bytes.end - bytes.start), Advice::WillNeed);
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn give_back(&mut self) -> io::Result<()> {
        let metadata = self.file.metadata()?;
        let steps = if metadata.nlink() == 0 { metadata.len().div_ceil(GIVE_BACK_STEP_BYTES) } else { 0 };
        (0..steps).rev().try_for_each(|step| self.file.set_len(step * GIVE_BACK_STEP_BYTES))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    /// What the file has is not asked for: some file systems want as much free space once more.
    fn allocate(&self, len: u64) -> io::Result<()> {
        let metadata = self.file.metadata()?;
        let has_holes = metadata.blocks() * BLOCK_BYTES < metadata.len();
        let had = if has_holes { 0 } else { metadata.len() };
        if had >= len {
            return Ok(());
        }
        match fallocate(&self.file, FallocateFlags::empty(), had, len - had) {
            Ok(()) => Ok(()),
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => self.fill_with_zeros(len),
            Err(error) => Err(error.into()),
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It cannot be opened here either, if for another reason than in a process that has all the files that it may.
    #[test]
    fn a_directory_is_not_opened_to_be_synced() {
        let parent = tempfile::tempdir().unwrap();
        let real = RealFs::new(&parent.path().join("data")).unwrap();
        fs::rename(parent.path().join("data"), parent.path().join("elsewhere")).unwrap();
        real.sync_dir().unwrap();
    }

    #[test]
    fn a_file_is_given_back_only_when_it_has_no_name_left() {
        const LEN: u64 = 2 * GIVE_BACK_STEP_BYTES + 1;
        let dir = tempfile::tempdir().unwrap();
        let real = RealFs::new(dir.path()).unwrap();
        let mut file = real.create("segment").unwrap();
        file.set_len(LEN).unwrap();
        fs::hard_link(real.path("segment"), real.path("copy")).unwrap();
        for (name, left) in [("segment", LEN), ("copy", 0)] {
            real.remove(name).unwrap();
            Arc::get_mut(&mut file).unwrap().give_back().unwrap();
            assert_eq!(file.len().unwrap(), left, "without {name}");
        }
    }

    #[test]
    fn a_read_leaves_the_time_of_access_as_it_is() {
        let file = RealFile::new(tempfile::tempfile().unwrap());
        file.write_all_at(b"value", 0).unwrap();
        file.file.set_times(fs::FileTimes::new().set_accessed(std::time::UNIX_EPOCH)).unwrap();
        assert_eq!(file.read_at(5, 0).unwrap(), b"value");
        assert_eq!(file.file.metadata().unwrap().atime(), 0);
    }

    #[test]
    fn where_space_cannot_be_asked_for_it_is_written() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"begun", 0).unwrap();
        let file = RealFile::new(file);
        file.fill_with_zeros(200_000).unwrap();
        assert_eq!(file.read_at(7, 0).unwrap(), b"begun\0\0");
        let metadata = file.file.metadata().unwrap();
        assert!(metadata.len() == 200_000 && metadata.blocks() * BLOCK_BYTES >= 200_000);
    }

    #[test]
    fn what_is_in_memory_is_read_at_once_and_never_a_part_of_it() {
        // The second one is of a file system in memory.
        let in_memory = rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        for file in [tempfile::tempfile().unwrap(), in_memory.into()].map(RealFile::new) {
            file.write_all_at(b"value", 0).unwrap();
            let mut read = [0; 4];
            assert!(file.read_cached_at(&mut read, 1) && &read == b"alue");
            assert!(!file.read_cached_at(&mut read, 2));
        }
    }

    /// Some file systems want free space even for what a file has.
    #[test]
    fn space_that_a_file_has_is_not_asked_for_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        RealFile::new(fs::File::create(&path).unwrap()).allocate(1 << 20).unwrap();
        // Nothing can be asked for through a handle like this.
        let read_only = RealFile::new(fs::File::open(&path).unwrap());
        read_only.allocate(1 << 20).unwrap();
        read_only.allocate(2 << 20).unwrap_err();
    }
}
