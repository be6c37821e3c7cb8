//! Where to send what is asked of the owner of keys.

use layout::map::PartitionMap;
use model::Txn;
use tokio::sync::mpsc;

use crate::by_place::ByPlace;
use crate::route::only_touched;
use crate::sequencer::Command;

/// The queues of the partitions' desks.
pub(crate) struct Commands {
    /// For what touches one.
    pub(crate) of_one: ByPlace<mpsc::Sender<Command>>,
    /// For what touches several.
    of_several: mpsc::Sender<Command>,
    /// See [`crate::BatchLimits::spans_partitions`].
    spans_partitions: bool,
}

impl Commands {
    /// Of no partition yet.
    pub(crate) fn new(of_several: mpsc::Sender<Command>, spans_partitions: bool) -> Commands {
        Commands { of_one: ByPlace::default(), of_several, spans_partitions }
    }

    /// Whoever carries `txn` out, where the partitions are as `map` says.
    pub(crate) fn for_txn(&self, txn: &Txn, map: &PartitionMap) -> mpsc::Sender<Command> {
        let place = if self.spans_partitions && map.count() > 1 { None } else { only_touched(txn, map) };
        place.and_then(|place| self.of_one.at(place)).unwrap_or_else(|| self.of_several.clone())
    }

    /// How many commands wait in all queues.
    pub(crate) fn waiting(&self) -> usize {
        let queues = self.of_one.all().into_iter().chain([self.of_several.clone()]);
        queues.map(|queue| queue.max_capacity().saturating_sub(queue.capacity())).sum()
    }
}
