//! What this process keeps for each partition, by its place, and how there comes to be more of it when one is split.

use std::sync::{Arc, Weak};

use base::{Supervisor, TaskKind};
use layout::map::PartitionMap;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use crate::assignments::Assignments;
use crate::by_place::ByPlace;
use crate::commands::Commands;
use crate::desk::{self, Shifts};
use crate::error::ReadFailure;
use crate::reclaim::Done;
use crate::records::partition_map;
use crate::sequencer::{Command, QUEUE_TXNS_MAX};
use crate::state::Shared;

/// What is kept for a partition, whoever owns it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Room {
    /// How sequencers come to attend to it.
    pub(crate) shifts: Shifts,
    /// Where its transactions arrive. Weak, because the tasks end when nobody else can ask any more.
    pub(crate) commands: mpsc::WeakSender<Command>,
    /// How far it is reclaimed.
    pub(crate) reclaimed: Arc<Done>,
}

/// See the module. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Rooms {
    shared: Arc<Shared>,
    supervisor: Supervisor,
    commands: Weak<Commands>,
    assignments: Assignments,
    rooms: Arc<ByPlace<Room>>,
    /// Held while there comes to be more.
    growing: Arc<Mutex<()>>,
}

impl Rooms {
    /// For the partitions that are known, and for what comes.
    pub(crate) fn new(
        shared: Arc<Shared>,
        supervisor: Supervisor,
        commands: &Arc<Commands>,
        assignments: Assignments,
    ) -> Rooms {
        let commands = Arc::downgrade(commands);
        let (rooms, growing) = (Arc::default(), Arc::default());
        let rooms = Rooms { shared, supervisor, commands, assignments, rooms, growing };
        rooms.make(rooms.shared.look_up(PartitionMap::count));
        rooms
    }

    /// Of the partition at this place.
    pub(crate) fn at(&self, place: usize) -> Option<Room> {
        self.rooms.at(place)
    }

    /// Of all partitions.
    pub(crate) fn all(&self) -> Vec<Room> {
        self.rooms.all()
    }

    /// Makes room for this many partitions in all, which nobody looks for until they are known.
    pub(crate) fn make(&self, count: usize) {
        let _growing = self.growing.lock();
        // Nobody can ask any more.
        let Some(commands) = self.commands.upgrade() else { return };
        let there = self.rooms.count();
        for _ in there..count {
            let (sender, shifts) = desk(&self.supervisor, "sequencer");
            let room =
                Room { shifts, commands: sender.downgrade(), reclaimed: Arc::new(watch::Sender::new(None)) };
            self.rooms.add(room);
            commands.of_one.add(sender);
            self.assignments.add_place();
        }
    }

    /// Knows these partitions from now on, unless those that are known are newer.
    pub(crate) fn know(&self, map: PartitionMap) {
        self.make(map.count());
        self.shared.now_split(map);
    }

    /// Looks up in the engine what the partitions are now.
    pub(crate) async fn look(&self) -> Result<(), ReadFailure> {
        let snapshot = self.shared.engine.snapshot().await?;
        let map = partition_map(snapshot.as_ref(), &self.shared.space).await?;
        self.know(map);
        Ok(())
    }
}

/// Where commands arrive, and how sequencers come to attend to them.
pub(crate) fn desk(supervisor: &Supervisor, task: &'static str) -> (mpsc::Sender<Command>, Shifts) {
    let (commands, arriving) = mpsc::channel(QUEUE_TXNS_MAX);
    let (shifts, desk) = desk::desk(arriving);
    supervisor.spawn(task, TaskKind::Essential, desk.run());
    (commands, shifts)
}
