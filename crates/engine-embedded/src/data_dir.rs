use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Only the owner: the directory holds Secrets.
const MODE: u32 = 0o700;

/// Creates the data directory, if it is missing, for its owner only. One that exists stays as it is.
///
/// Opening an engine does that too: this is for who puts something there before.
pub fn create_data_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let changed = changed_by_creating(dir);
    DirBuilder::new().recursive(true).mode(MODE).create(dir)?;
    // A power cut must not take a name on the way to the directory away, and everything in it with it.
    changed.into_iter().try_for_each(|parent| File::open(parent)?.sync_all())
}

/// The directories that get a new entry.
fn changed_by_creating(dir: &Path) -> Vec<&Path> {
    let missing = dir.ancestors().take_while(|dir| !dir.is_dir());
    let parents = missing.filter_map(Path::parent);
    parents.map(|parent| if parent.as_os_str().is_empty() { Path::new(".") } else { parent }).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_new_directory_is_for_its_owner_only_and_an_old_one_stays_as_it_is() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("a/b");
        assert_eq!(changed_by_creating(&dir), [&temp.path().join("a"), temp.path()]);
        assert_eq!(changed_by_creating(Path::new("no/such")), [Path::new("no"), Path::new(".")]);
        create_data_dir(&dir).unwrap();
        let mode = |dir: &Path| dir.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&temp.path().join("a"))), (0o700, 0o700));
        std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o750)).unwrap();
        create_data_dir(&dir).unwrap();
        assert_eq!(mode(&dir), 0o750);
    }
}
