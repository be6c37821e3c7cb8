//! `orlop check` and the scrubber, on whatever the engine holds between two steps. They may never find anything: an operator who is
//! told of damage restores a backup.
//!
//! They take no step of the world and draw no chance, so a seed is the same with and without them.

use std::sync::Arc;

use check::{CheckFailure, Finding, Observer, Scrub};
use futures_util::FutureExt;
use layout::KeySpace;

use crate::engine::Disk;
use crate::world::World;

/// Steps from one whole check to the next.
const CHECK_EVERY: u64 = 2000;
/// And from one part of the scrubber's to the next, so that much happens within a pass.
const SCRUB_EVERY: u64 = 200;
/// The sizes of its parts, in turn: from a single record to a whole log.
const PART_BYTES: [u64; 3] = [1, 300, 1 << 20];

/// See the module.
pub(crate) struct Audit {
    disk: Arc<Disk>,
    space: KeySpace,
    scrub: Scrub,
    part_bytes: [u64; 3],
    alarm: Alarm,
}

struct Alarm(World);

impl Observer for Alarm {
    fn found(&mut self, finding: &Finding) {
        self.0.violated(format!("the store is called damaged: {finding:?}"));
    }
}

impl Audit {
    pub(crate) fn new(world: World, disk: Arc<Disk>, space: KeySpace) -> Audit {
        Audit { disk, space, scrub: Scrub::default(), part_bytes: PART_BYTES, alarm: Alarm(world) }
    }

    pub(crate) fn before_step(&mut self, step: u64) {
        if !step.is_multiple_of(SCRUB_EVERY) {
            return;
        }
        // The engine's memory keeps nobody waiting.
        match self.look(step).now_or_never() {
            Some(Ok(()) | Err(CheckFailure::Absent { .. })) => {}
            ended => self.alarm.0.violated(format!("a check ends with {ended:?}")),
        }
    }

    async fn look(&mut self, step: u64) -> Result<(), CheckFailure> {
        let snapshot = self.disk.look().await?;
        self.part_bytes.rotate_left(1);
        self.scrub.part(snapshot.as_ref(), &self.space, &mut self.alarm, self.part_bytes[0]).await?;
        if step.is_multiple_of(CHECK_EVERY) {
            check::check(snapshot.as_ref(), &self.space, &mut self.alarm).await?;
        }
        Ok(())
    }
}
