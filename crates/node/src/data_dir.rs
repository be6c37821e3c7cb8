use std::fs::File;
use std::io;
use std::path::Path;

/// The name of a mark: a store is to be made here of what is elsewhere, and has no record yet that says so. Without it a server
/// would take what is left when that breaks off, say on a full disk, for an empty store.
const FOUNDING: &str = "FOUNDING";

/// Marks a directory without a store.
pub(crate) fn mark(dir: &Path) -> io::Result<()> {
    File::create(dir.join(FOUNDING))?;
    File::open(dir)?.sync_all()
}

/// Takes the mark away.
pub(crate) fn unmark(dir: &Path) -> io::Result<()> {
    std::fs::remove_file(dir.join(FOUNDING))?;
    File::open(dir)?.sync_all()
}

/// Whether a directory is marked.
pub(crate) fn is_marked(dir: &Path) -> io::Result<bool> {
    dir.join(FOUNDING).try_exists()
}
