use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};

/// What is written without an fsync, but for the last write: 8 ms of a disk with 125 MiB a second.
const UNSYNCED_BYTES_MAX: usize = 1 << 20;

/// A file that goes to the disk in steps, as with RocksDB's `bytes_per_sync`. The disk may be the store's, whose commits would wait
/// behind all of it.
pub(super) struct Paced {
    pub(super) file: File,
    unsynced: usize,
}

impl Paced {
    pub(super) fn new(file: File) -> Paced {
        Paced { file, unsynced: 0 }
    }
}

impl Write for Paced {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        self.file.write(bytes).inspect(|written| self.unsynced += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Read for Paced {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

impl Seek for Paced {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The system tells of a failed fsync once: the last one would succeed.
    #[test]
    fn a_full_step_is_synced_and_a_failure_of_that_is_told() {
        let mut paced = Paced::new(tempfile::tempfile().unwrap());
        paced.write_all(&vec![0; UNSYNCED_BYTES_MAX]).unwrap();
        paced.write_all(&[0]).unwrap();
        // It takes every write, and no fsync.
        paced.file = File::options().write(true).open("/dev/null").unwrap();
        paced.write_all(&vec![0; UNSYNCED_BYTES_MAX - 1]).unwrap();
        assert_eq!(paced.write_all(&[0]).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
