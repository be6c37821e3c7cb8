//! The file that keeps space for emptying a full disk.

use std::io;

use crate::config::Config;
use crate::fs::{File, Fs};

pub(crate) const RESERVE_NAME: &str = "RESERVE";

/// What an earlier version has set aside is smaller, down to this part of what is wanted, and does until it was used where there
/// is no space for more. What is smaller still was left by a process that died while it made it.
const RESERVE_DIVISOR_MAX: u64 = 4;

/// Sets the reserve aside if it is not. Answers its bytes: 0 where none is wanted.
pub(crate) fn set_aside(fs: &dyn Fs, config: &Config) -> io::Result<u64> {
    let wanted = config.reserve_bytes;
    if wanted == 0 {
        return Ok(0);
    }
    let existing = match fs.open(RESERVE_NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        // Without a descriptor to look at it, it may well be whole.
        opened => Some(opened?),
    };
    let set_aside = || {
        if let Some(file) = existing
            && file.len().is_ok_and(|len| len >= wanted / RESERVE_DIVISOR_MAX)
        {
            return extend(file.as_ref(), wanted);
        }
        let file = fs.create(RESERVE_NAME)?;
        file.allocate(wanted)?;
        file.sync_all()?;
        fs.sync_dir()?;
        Ok(wanted)
    };
    let reserve = set_aside();
    if reserve.is_err() {
        // A part of it would only take space from those who free some.
        let _ = fs.remove(RESERVE_NAME);
    }
    reserve
}

/// Makes a reserve that exists as long as is wanted, or leaves it as long as it is.
fn extend(file: &dyn File, wanted: u64) -> io::Result<u64> {
    let had = file.len()?;
    let whole = had.max(wanted);
    if file.allocate(whole).is_ok() {
        return Ok(whole);
    }
    // What it got of the rest is of use elsewhere.
    file.set_len(had)?;
    // In a copied directory it may be as long and have no space.
    file.allocate(had)?;
    Ok(had)
}
