//! Reads after a restart: while the operating system still has the files in memory, and after it was told to forget them. It
//! does not forget what a server has mapped, as etcd has all of its file.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};

use super::Stage;
use super::objects::{MANY, Reads, fill, reading};
use super::pods::{LONG_PAGES, Listing, beside_updates, listing};
use crate::connection::Error;
use crate::drive::Pace;
use crate::requests::PODS;

const IN_MEMORY: &str = "get-cold/300c";
const STREAM: &str = "disk/stream";
pub(super) const ROWS: [&str; 3] = [IN_MEMORY, "disk/get-300c", STREAM];
pub(super) const REBOOT_ROWS: [&str; 3] = ["reboot/get-300c", "reboot/range", "reboot/stream"];

/// Time to begin one list, and no second one of that size.
const ONE_LIST: Duration = Duration::from_millis(100);

/// Each row reads every object once.
pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.can_restart_for(&ROWS) {
        return Ok(());
    }
    let keys = stage.scale.cold_keys;
    let objects = fill(stage, PODS, keys, value_bytes).await?;
    for row in ROWS {
        if !stage.wants(row) {
            continue;
        }
        stage.restart(false).await?;
        if row != IN_MEMORY {
            evict(stage.running.dir())?;
        }
        let pace = Pace::full(MANY, stage.scale.scenario_time_max);
        match row {
            STREAM => {
                stage.measure(row, listing(&stage.link.clone(), ONE_LIST, Listing::Stream, keys)).await?
            }
            _ => stage.measure(row, reading(stage, &objects, pace, Reads::Once)).await?,
        };
    }
    Ok(())
}

/// Each row reads every pod once after a [`reboot`], the lists beside updates.
pub(super) async fn after_reboot(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.can_restart_for(&REBOOT_ROWS) {
        return Ok(());
    }
    let objects = fill(stage, PODS, stage.scale.pods, value_bytes).await?;
    for (row, how) in REBOOT_ROWS.into_iter().zip([None, Some(LONG_PAGES), Some(Listing::Stream)]) {
        if !stage.wants(row) {
            continue;
        }
        let took = reboot(stage).await?;
        if let Some(how) = how {
            beside_updates(stage, row, how, &objects, ONE_LIST).await?;
        } else {
            let pace = Pace::full(MANY, stage.scale.scenario_time_max);
            stage.measure(row, reading(stage, &objects, pace, Reads::Once)).await?;
        }
        stage.extra(row, "start s", took.as_secs_f64());
    }
    Ok(())
}

/// A restart with no file in memory, as on a machine that was booted, or that the volume has moved to. Returns the time to the first
/// answer.
pub(super) async fn reboot(stage: &mut Stage<'_>) -> Result<Duration, Error> {
    stage.running.end_servers(false).await?;
    evict(stage.running.dir())?;
    stage.start().await
}

/// Has the system forget a file, or all below a directory.
fn evict(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return path.read_dir()?.try_for_each(|entry| evict(&entry?.path()));
    }
    match File::open(path) {
        // It keeps what is not written yet.
        Ok(file) => file.sync_data().and_then(|()| Ok(fadvise(file, 0, None, Advice::DontNeed)?)),
        // The server is at work.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
