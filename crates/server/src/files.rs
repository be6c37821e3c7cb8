//! Files that are read again when they change.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Supervisor, TaskKind};
use parking_lot::Mutex;

/// How often files are looked at.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Files that could not be used are read again at every so-manieth look: it may have been the disk, or the process's last descriptor.
const LOOKS_PER_TRY: u32 = 60;

/// How files were when they were read last.
#[derive(Debug)]
pub(crate) struct Seen {
    /// What tells whether they have changed, without reading them: for each, which one it is, its size and its times;
    /// none for one that is not there.
    stamps: Vec<Option<[i64; 7]>>,
    /// How often they were looked at since, if they could not be used.
    looks_since_failure: Option<u32>,
}

impl Seen {
    /// To be taken before they are read: what changes in between is then seen as a change.
    pub(crate) fn of(files: &[PathBuf]) -> Seen {
        Seen { stamps: files.iter().map(|file| stamp(file)).collect(), looks_since_failure: None }
    }
}

/// What is made of files, and is made anew when they change.
pub(crate) trait Followed: Send + Sync + 'static {
    /// The files.
    fn files(&self) -> Vec<PathBuf>;

    /// How they were.
    fn seen(&self) -> &Mutex<Seen>;

    /// Reads the files and uses what they hold; or uses what it had, says why, and answers `false`. Waits for the disk.
    fn read_again(&self) -> bool;
}

fn stamp(file: &Path) -> Option<[i64; 7]> {
    // Through links: Kubernetes changes a mounted secret by changing a link. Opened, because one that cannot be, for want of
    // file descriptors, is not read either: it counts as gone, and is read when it is there again.
    let meta = File::open(file).and_then(|file| file.metadata()).ok()?;
    Some([
        meta.dev().cast_signed(),
        meta.ino().cast_signed(),
        meta.size().cast_signed(),
        meta.mtime(),
        meta.mtime_nsec(),
        meta.ctime(),
        meta.ctime_nsec(),
    ])
}

/// The content of a file, or an error for one that has more than `bytes_max`.
pub(crate) fn read(file: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(file)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    match bytes.len() as u64 > bytes_max {
        true => {
            Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it is larger than {bytes_max} bytes")))
        }
        false => Ok(bytes),
    }
}

/// Runs `work`, which waits for a disk, where nobody is held up.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(failed) => match failed.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is going away, and this with it.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Has a task look once a second whether the files have changed, until the shutdown.
pub(crate) fn follow(followed: Arc<impl Followed>, clock: Arc<dyn Clock>, supervisor: &Supervisor) {
    let shutdown = supervisor.shutdown().clone();
    supervisor.spawn("files", TaskKind::Essential, async move {
        let following = async {
            loop {
                clock.sleep(LOOK_INTERVAL).await;
                look(&followed).await;
            }
        };
        let _: Result<(), _> = shutdown.or(following).await;
    });
}

/// Has the files read again if they have changed since they were looked at last, or it is time for another try.
pub(crate) async fn look(followed: &Arc<impl Followed>) {
    let followed = followed.clone();
    blocking(move || {
        let mut seen = followed.seen().lock();
        let now = Seen::of(&followed.files());
        seen.looks_since_failure = seen.looks_since_failure.map(|looks| looks + 1);
        if now.stamps != seen.stamps || seen.looks_since_failure == Some(LOOKS_PER_TRY) {
            *seen = Seen { looks_since_failure: (!followed.read_again()).then_some(0), ..now };
        }
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::net::UnixListener;

    use super::*;

    /// A file, and what became of each reading, and its stamps.
    struct Read(PathBuf, Mutex<Vec<io::Result<Vec<u8>>>>, Mutex<Seen>);

    impl Followed for Read {
        fn files(&self) -> Vec<PathBuf> {
            vec![self.0.clone()]
        }

        fn seen(&self) -> &Mutex<Seen> {
            &self.2
        }

        fn read_again(&self) -> bool {
            self.1.lock().push(read(&self.0, 100));
            self.1.lock().last().is_some_and(Result::is_ok)
        }
    }

    #[tokio::test]
    async fn a_file_that_could_not_be_used_is_tried_once_a_minute_and_one_that_could_is_not() {
        for (bytes, readings) in [(101, 3), (100, 1)] {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, vec![0; bytes]).unwrap();
            let followed = Arc::new(Read(file.path().to_owned(), Mutex::default(), Seen::of(&[]).into()));
            for _ in 0..=2 * LOOKS_PER_TRY {
                look(&followed).await;
            }
            assert_eq!(followed.1.lock().len(), readings);
        }
    }

    #[tokio::test]
    async fn a_file_that_could_not_be_opened_is_read_when_it_can_be() {
        let dir = tempfile::tempdir().unwrap();
        let [file, other] = ["file", "other"].map(|name| dir.path().join(name));
        fs::write(&file, "old").unwrap();
        let followed =
            Arc::new(Read(file.clone(), Mutex::default(), Seen::of(std::slice::from_ref(&file)).into()));
        // It is there, and cannot be opened.
        let _socket = UnixListener::bind(&other).unwrap();
        fs::rename(&other, &file).unwrap();
        look(&followed).await;
        assert!(followed.1.lock().iter().all(Result::is_err));
        assert_eq!(followed.2.lock().stamps, [None]);
        look(&followed).await;
        assert_eq!(followed.1.lock().len(), 1, "nobody is told again and again");
        fs::write(&other, "new").unwrap();
        fs::rename(&other, &file).unwrap();
        look(&followed).await;
        assert_eq!(followed.1.lock().last().unwrap().as_deref().unwrap(), b"new");
    }
}
