//! What a process has for as long as it leads, and the tasks that it starts with that for each partition.

use std::sync::Arc;
use std::time::Duration;

use base::{Shutdown, TaskKind};
use layout::log::{Epoch, PartitionId};
use layout::map::PartitionMap;
use layout::meta::Reclaimed;
use model::Revision;
use tokio::sync::watch;

use crate::by_place::ByPlace;
use crate::desk::Shifts;
use crate::evaluate::Leases;
use crate::leadership::Leadership;
use crate::numbering::Numbering;
use crate::open::{Opening, World};
use crate::reclaim::{Lineage, Reclaimer};
use crate::rooms::Rooms;
use crate::sequencer::{Reach, SendAgain, Sequencer};
use crate::shared_log::SharedLog;
use crate::source::Source;
use crate::state::Shared;

/// What a leader has.
pub(crate) struct Office {
    pub(crate) opening: Arc<Opening>,
    pub(crate) term: Epoch,
    /// Given when the lead is given up, or lost.
    pub(crate) term_ended: Shutdown,
    pub(crate) numbering: Arc<Numbering>,
    pub(crate) leadership: Leadership,
    pub(crate) leases: Arc<dyn Leases>,
    /// For what came to a partition that was split meanwhile.
    pub(crate) again: SendAgain,
    pub(crate) logs: Arc<ByPlace<SharedLog>>,
    /// What the system partition's owner compacts at.
    pub(crate) compactions: watch::Receiver<Option<Revision>>,
    /// Held while a partition is split.
    pub(crate) splitting: tokio::sync::Mutex<()>,
}

impl Office {
    pub(crate) fn now(&self) -> Duration {
        self.opening.world.clock.now()
    }

    /// One for each partition, and one for what touches several.
    pub(crate) async fn start_sequencers(&self, shared: &Arc<Shared>, rooms: &Rooms, across: &Shifts) {
        let newest = shared.published();
        let sequencer = |reach| Sequencer { shared: shared.clone(), source: self.source(), reach, newest };
        for (place, room) in rooms.all().iter().enumerate() {
            if let Some(log) = self.logs.at(place) {
                room.shifts.lead(sequencer(Reach::One(place, log))).await;
            }
        }
        across.lead(sequencer(Reach::All(self.logs.clone()))).await;
    }

    /// Where sequencers of this process have their revisions from.
    pub(crate) fn source(&self) -> Source {
        Source::Here {
            numbering: self.numbering.clone(),
            leadership: self.leadership.clone(),
            leases: self.leases.clone(),
            again: self.again.clone(),
        }
    }

    /// Has somebody give back what compaction frees in a partition.
    pub(crate) fn reclaim(
        &self,
        shared: &Arc<Shared>,
        (partition, reclaimed): (PartitionId, Reclaimed),
        (rooms, map): (&Rooms, &PartitionMap),
    ) {
        let Some(room) = rooms.at(partition.place()) else { return };
        let World { clock, supervisor, .. } = &self.opening.world;
        let lineage = lineage_of(partition.place(), rooms, map);
        let (clock, of_partition) = (clock.clone(), (partition, reclaimed));
        let reclaimer = Reclaimer::new(shared.clone(), clock, of_partition, lineage, room.reclaimed);
        let (compactions, shutdown) = (self.compactions.clone(), supervisor.shutdown().clone());
        supervisor.spawn("reclaim", TaskKind::Essential, async move {
            shutdown.or(reclaimer.run(compactions)).await.unwrap_or(Ok(()))
        });
    }
}

/// Where the keys of the partition at `place` come from.
fn lineage_of(place: usize, rooms: &Rooms, map: &PartitionMap) -> Lineage {
    let parents = std::iter::successors(map.parent(place), |(parent, _)| map.parent(*parent));
    let ancestors = parents.map(|(parent, through)| (PartitionId::at(parent), through)).collect();
    let parent = map.parent(place).and_then(|(parent, _)| rooms.at(parent));
    Lineage { ancestors, parent: parent.map(|room| room.reclaimed.subscribe()) }
}
