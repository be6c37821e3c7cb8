use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use crate::recover::FORMAT_NAME;

/// Only the owner: the directory holds Secrets.
const MODE: u32 = 0o700;

/// Creates the data directory, if it is missing, for its owner only. One that exists stays as it is.
///
/// Until there is a store in it, the names on the way to it are made durable, whoever has made them: a power cut must not take one
/// away, and all that was acknowledged with it.
///
/// Opening an engine does that too: this is for who puts something there before.
pub fn create_data_dir(dir: &Path) -> io::Result<()> {
    if dir.join(FORMAT_NAME).exists() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(MODE).create(dir)?;
    sync_parents(&dir.canonicalize()?)
}

/// As far as they are on its file system, and this user may read them.
fn sync_parents(dir: &Path) -> io::Result<()> {
    let device = dir.metadata()?.dev();
    for parent in dir.ancestors().skip(1) {
        match File::open(parent) {
            Ok(parent) if parent.metadata()?.dev() == device => parent.sync_all()?,
            Ok(_) => break,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_new_directory_is_for_its_owner_only_and_an_old_one_stays_as_it_is() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("a/b");
        create_data_dir(&dir).unwrap();
        let mode = |dir: &Path| dir.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&temp.path().join("a"))), (0o700, 0o700));
        std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o750)).unwrap();
        create_data_dir(&dir).unwrap();
        assert_eq!(mode(&dir), 0o750);
    }
}
