use std::io::{self, Read, Seek, SeekFrom, Write};

/// A file of which everything that is read is written again, as it is.
///
/// After an fsync that failed the system takes what it could not write for written: it is still read, and the next fsync
/// succeeds without it.
pub(super) struct WrittenAgain<F>(pub(super) F);

impl<F: Read + Write + Seek> Read for WrittenAgain<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let at = self.0.stream_position()?;
        let read = self.0.read(buffer)?;
        self.0.seek(SeekFrom::Start(at))?;
        // From here and not from the file once more: that may have lost it since.
        self.0.write_all(&buffer[..read])?;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::{BufReader, Cursor};

    use backup::{Head, ReadError, Reader, Writer};

    use super::*;

    /// A file after an fsync that failed: all of it is read, and the next fsync makes durable what is written from now on.
    struct Forgotten {
        read: Cursor<Vec<u8>>,
        durable: Vec<u8>,
    }

    impl Read for Forgotten {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.read.read(buffer)
        }
    }

    impl Write for Forgotten {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let at = self.read.position() as usize;
            let written = self.read.write(bytes)?;
            self.durable[at..at + written].copy_from_slice(&bytes[..written]);
            Ok(written)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Seek for Forgotten {
        fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
            self.read.seek(to)
        }
    }

    #[test]
    fn what_is_left_of_a_backup_is_durable_though_an_fsync_has_failed() {
        let head = Head { cluster_id: 1, revision: 2, keys: 3, since: None };
        let mut writer = Writer::begin(Vec::new(), &head).unwrap();
        for lease in 1..100_000 {
            writer.lease(lease, lease * 1_000_003).unwrap();
        }
        let (mut content, _) = writer.finish().unwrap();
        assert!(content.len() > 100_000, "{} bytes are more than one read", content.len());
        content.truncate(content.len() - 1);

        let mut file = Forgotten { durable: vec![0; content.len()], read: Cursor::new(content.clone()) };
        let mut reader = Reader::open(BufReader::new(WrittenAgain(&mut file))).unwrap();
        let end = loop {
            match reader.next_entry() {
                Ok(Some(_)) => {}
                end => break end,
            }
        };
        assert_matches!(end, Err(ReadError::CutOff { .. }));
        let len = reader.left().len as usize;
        drop(reader);
        assert!(len > 100_000 && file.durable[..len] == content[..len]);
        assert!(file.read.into_inner() == content, "it is what it was");
    }
}
