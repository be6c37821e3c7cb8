//! From following to leading: the same state, once the partitions are taken over.

use std::sync::Arc;
use std::time::Duration;

use base::{PlantedBug, Shutdown, TaskKind, is_planted};
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use layout::log::{Epoch, PartitionId, Slot};
use layout::map::PartitionMap;
use layout::meta::{Identity, Leader, LeaderTimes};
use model::{KeyRange, Revision};
use tokio::sync::mpsc;
use tracing::info;

use super::loading::{Inherited, Loaded};
use super::settling::OBJECTS_TIME_MAX;
use super::takeover::{Lead, Taken};
use super::vacancy::Silence;
use super::{OpenFailure, Opening, Settings, Store};
use crate::assignments::Assignments;
use crate::commands::Commands;
use crate::complaints::Complaints;
use crate::desk::Shifts;
use crate::events::ReadAhead;
use crate::history::History;
use crate::leadership::LeaderLease;
use crate::log_writer::{LogWriter, Pen};
use crate::numbering::Numbering;
use crate::office::Office;
use crate::ownership::{Owned, Ownership};
use crate::replica::Replica;
use crate::rooms::{self, Rooms};
use crate::sequencer::{QueueRoom, SendAgain};
use crate::shared_log::SharedLog;
use crate::state::{Parts, Shared, State};
use crate::system::{self, Heartbeat, QUEUE_CHANGES_MAX, System, SystemSequencer, SystemState};
use crate::user_keys::UserKeys;
use crate::values::Values;

/// The pause before a process that failed to lead looks again.
const PAUSE: Duration = Duration::from_millis(100);
/// Ten times what it takes to read what a leader begins with.
const SUSPECTS_LOCK_AFTER: Duration = Duration::from_millis(50);

/// A process that will lead the store when nobody else does.
pub struct Candidate {
    opening: Arc<Opening>,
    shared: Arc<Shared>,
    replica: Replica,
    system: Arc<SystemState>,
    rooms: Rooms,
    /// Where what touches several partitions arrives.
    across: Shifts,
    again: SendAgain,
    owned: Arc<Owned>,
    assignments: Assignments,
    changes: mpsc::Receiver<system::Command>,
    /// Transactions that are under way take some of it.
    room: Arc<QueueRoom>,
    /// For how long it lets others lead first.
    stands_off: Duration,
}

/// What a process has when it has taken everything over.
struct Promoted {
    /// In the order of the partitions' places.
    users: Vec<(PartitionId, Taken)>,
    inherited: Inherited,
}

impl Opening {
    /// The store around what was loaded.
    pub(super) fn assemble(self, identity: Identity, loaded: Loaded) -> (Store, Candidate) {
        let Settings { space, history_bytes_max, cache_bytes_max, batch, .. } = self.settings.clone();
        let Loaded { map, positions, index, attachments, revision, tables, compacted } = loaded;
        let cluster_id = format!("{:x}", identity.cluster_id);
        info!(
            keys = index.len(),
            revision = revision.get(),
            partitions = map.count(),
            cluster_id,
            "store loaded"
        );
        let system_state = Arc::new(SystemState::new(tables, compacted));
        let state = State { index, attachments, history: History::new(revision, history_bytes_max) };
        let engine = self.world.engine.clone();
        let complaints = Complaints::new(engine.clone(), space.clone());
        let shared = Arc::new(Shared::new(Parts {
            map,
            clock: self.world.clock.clone(),
            owner: self.owner,
            supervisor: self.world.supervisor.clone(),
            engine: engine.clone(),
            space: space.clone(),
            values: Values::new(engine, space, cache_bytes_max),
            state,
            published: revision,
            compacted: system_state.compacted.clone(),
            batch,
        }));
        let supervisor = self.world.supervisor.clone();
        let (of_several, across) = rooms::desk(&supervisor, "sequencer of several partitions");
        let commands = Arc::new(Commands::new(of_several, batch.spans_partitions));
        let again = SendAgain { commands: Arc::downgrade(&commands), supervisor: supervisor.clone() };
        let (to_system, changes) = mpsc::channel(QUEUE_CHANGES_MAX);
        let (leadership, role) = (self.leadership.clone(), self.role.clone());
        let standing = (leadership.clone(), role.clone(), self.world.clock.clone());
        let replica = Replica::new(shared.clone(), &positions);
        let owned = Arc::<Owned>::default();
        let assignments = Assignments::new(shared.clone());
        let rooms = Rooms::new(shared.clone(), supervisor, &commands, assignments.clone());
        let hands = (owned.clone(), assignments.clone());
        let keys = UserKeys::new(shared.clone(), (commands, rooms.clone()), hands, standing);
        let (opening, room) = (Arc::new(self), keys.room());
        let ownership = Ownership {
            opening: opening.clone(),
            shared: shared.clone(),
            replica: replica.clone(),
            rooms: rooms.clone(),
            room: room.clone(),
            owned: owned.clone(),
        };
        let store = Store {
            keys: keys.clone(),
            system: System {
                state: system_state.clone(),
                commands: to_system,
                leadership,
                role: role.clone(),
                keys,
                complaints,
            },
            cluster_id: identity.cluster_id,
            incarnation: opening.owner,
            started_at: opening.started_at,
            role,
            replica: replica.clone(),
            ownership,
        };
        let candidate = Candidate {
            opening,
            shared,
            replica,
            system: system_state,
            rooms,
            across,
            again,
            owned,
            assignments,
            changes,
            room,
            stands_off: Duration::ZERO,
        };
        (store, candidate)
    }

    pub(crate) fn pen(&self, partition: PartitionId, taken: &Taken) -> LogWriter {
        let pen = Pen {
            partition,
            epoch: taken.record.epoch,
            owner: taken.record.owner,
            last: taken.slot,
            revision: taken.record.revision,
        };
        LogWriter::new(&self.world, self.groups.clone(), self.settings.space.clone(), pen)
    }
}

impl Candidate {
    /// Lets others lead for so long, by the engine's clock, even if nobody does.
    pub fn stand_after(mut self, pause: Duration) -> Candidate {
        self.stands_off = pause;
        self
    }

    /// Waits until nobody leads, then leads: returns when the store takes changes.
    ///
    /// Until then the newest leader that the log names is told to whoever follows [`Store::leader`].
    pub async fn lead(self) -> Result<(), OpenFailure> {
        self.lead_unless(Shutdown::new()).await
    }

    /// As [`Candidate::lead`], but returns without leading on `stop`. A takeover that has begun is given up in so many words: the
    /// others would wait a lease for one that is only dropped.
    pub async fn lead_unless(self, stop: Shutdown) -> Result<(), OpenFailure> {
        let opening = &self.opening;
        let not_before = match self.stands_off {
            Duration::ZERO => Duration::ZERO,
            pause => {
                let Ok(now) = stop.or(opening.time_patiently()).await else { return Ok(()) };
                now? + pause
            }
        };
        let mut seen = None;
        loop {
            match self.try_to_lead(not_before, &mut seen, &stop).await {
                Ok(None) => return Ok(()),
                Ok(Some((system, promoted, beats))) => {
                    self.start(system, promoted, &beats).await;
                    return Ok(());
                }
                // Somebody else leads after all, or the engine did not answer: this process goes on following.
                Err(failure)
                    if (failure.may_pass() || matches!(failure, OpenFailure::Contended(_)))
                        && opening.leadership.lease().is_some() =>
                {
                    info!(error = %failure, "this server does not lead after all");
                    opening.leadership.release();
                    self.owned.reopen();
                    let clock = &opening.world.clock;
                    clock.sleep(PAUSE).await;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// `None` on `stop`.
    async fn try_to_lead(
        &self,
        not_before: Duration,
        seen: &mut Option<Silence>,
        stop: &Shutdown,
    ) -> Result<Option<((Taken, LogWriter), Promoted, Vec<Slot>)>, OpenFailure> {
        let opening = &self.opening;
        let Some(lead) = opening.lead(&self.replica, not_before, seen, stop).await? else { return Ok(None) };
        let mut log = opening.pen(PartitionId::SYSTEM, &lead.system);
        // Boxed: each future that is handed one has room for it twice, and this one is large and goes through several.
        let promoting = stop.or(Box::pin(self.promote(&lead))).map(|promoted| promoted.ok().transpose());
        // Loading may take longer than a lease: others must see meanwhile that somebody is there.
        match opening.beat_during(promoting, &mut log, lead.system.record.epoch).await {
            Ok((Some(promoted), beats)) if !stop.has_begun() => {
                Ok(Some(((lead.system, log), promoted, beats)))
            }
            Ok(_) => {
                self.give_up(&lead, &mut log).await;
                Ok(None)
            }
            Err(failure) => {
                // Without a lease nobody waits for it, and the locks may be the next leader's.
                if opening.leadership.seems_to_last(log.now()) {
                    // What is in its way may be in nobody else's.
                    opening.role.stand_last(log.now());
                    self.give_up(&lead, &mut log).await;
                }
                Err(failure)
            }
        }
    }

    /// Lets the next one take over at once, after a takeover that was not brought to its end.
    async fn give_up(&self, lead: &Lead, log: &mut LogWriter) {
        if !lead.was_released {
            // The next one will not know that a leader has died, and not search the objects.
            self.opening.settle_keys(&KeyRange::all(), OBJECTS_TIME_MAX).await;
        }
        system::give_up(&self.opening.leadership, log, lead.system.record.revision).await;
    }

    /// Takes the user keys over at the leader's term, and makes sure that all that was done to them is known here.
    async fn promote(&self, Lead { system, was_released }: &Lead) -> Result<Promoted, OpenFailure> {
        let opening = &self.opening;
        // What this process owns for another one is given back before it is taken over.
        self.owned.close().await;
        let Promoted { users, inherited } = match opening.leadership.lease() {
            Some(lease) if *was_released => self.succeed_one_that_gave_up(system, lease).await?,
            lease => self.succeed_one_that_fell_silent(system, lease).await?,
        };
        let newest = users.iter().map(|(partition, taken)| (taken.record.revision, partition.0)).max();
        let (newest, partition) = newest.ok_or(OpenFailure::Contended(PartitionId::SYSTEM.0))?;
        users.iter().for_each(|(partition, taken)| self.shared.log_ends.note(*partition, taken.slot));
        let ends = || users.iter().map(|(partition, taken)| (*partition, taken.record.revision)).collect();
        // No further: what a later leader has begun above may still be on its way in one partition and be there in another, and
        // this process would never look for it again.
        let revision =
            opening.patiently(|| self.replica.catch_up_by(newest, ReadAhead::ending_at(ends()))).await?;
        match revision == newest {
            true => Ok(Promoted { users, inherited }),
            false => Err(OpenFailure::Contended(partition)),
        }
    }

    /// As a rule it has left nothing: the logs are searched for locks again only if one seems to be in the way, and the objects never.
    /// In TiKV each search passes over all locks that were lately removed in a region, and the objects are nearly all regions.
    async fn succeed_one_that_gave_up(
        &self,
        system: &Taken,
        lease: LeaderLease,
    ) -> Result<Promoted, OpenFailure> {
        let (opening, all) = (&self.opening, KeyRange::all());
        let promote = async {
            let users = self.take_over_all(system.record.epoch).await?;
            let inherit = opening.patiently(|| opening.inherit(system, &users));
            let inherited = opening.read_past_locks(SUSPECTS_LOCK_AFTER, inherit).await?;
            Ok(Promoted { users, inherited })
        };
        let settle_index = opening.settle_index(&all, lease.length).map(Ok);
        tokio::try_join!(promote, settle_index).map(|(promoted, ())| promoted)
    }

    async fn succeed_one_that_fell_silent(
        &self,
        system: &Taken,
        lease: Option<LeaderLease>,
    ) -> Result<Promoted, OpenFailure> {
        let (opening, all) = (&self.opening, KeyRange::all());
        let users = self.take_over_all(system.record.epoch).await?;
        // Nothing that was begun below the takeovers can be committed any more. What is left of it is in the way.
        let inherit = async {
            opening.settle_inheritance().await?;
            opening.patiently(|| opening.inherit(system, &users)).await
        };
        let settle_keys = OptionFuture::from(lease.map(|lease| opening.settle_keys(&all, lease.length)));
        let inherited = tokio::join!(inherit, settle_keys).0?;
        Ok(Promoted { users, inherited })
    }

    /// Takes all partitions over, by their places: also those that a leader before has split off meanwhile. What is taken
    /// over is split by nobody else, so that this ends when nothing new is found.
    async fn take_over_all(&self, term: Epoch) -> Result<Vec<(PartitionId, Taken)>, OpenFailure> {
        let epoch = Epoch::in_term(term, 0).ok_or(OpenFailure::Contended(PartitionId::SYSTEM.0))?;
        let mut users = Vec::new();
        loop {
            let rest = self.shared.look_up(|map| map.ids().skip(users.len()).collect());
            let known = (&self.replica.take_ends(), self.shared.compacted().unwrap_or(Revision::NONE));
            users.extend(self.opening.take_over_together(rest, epoch, known).await?);
            if !is_planted(PlantedBug::SplitOverlooked) {
                self.opening.patiently(|| self.rooms.look()).await?;
            }
            if users.len() == self.shared.look_up(PartitionMap::count) {
                return Ok(users);
            }
        }
    }

    async fn start(self, (taken, system_log): (Taken, LogWriter), promoted: Promoted, beats: &[Slot]) {
        let Candidate { opening, shared, replica, system, changes, rooms, across, again, .. } = self;
        let Promoted { users, inherited } = promoted;
        let Inherited { tables, compacted, reclaimed: positions, mut trail } = inherited;
        beats.iter().for_each(|&slot| trail.push_new(slot));
        let term = taken.record.epoch;
        let (keys, leases) = (shared.state.read().index.len(), tables.leases.len());
        let revision = shared.published().get();
        info!(keys, leases, revision, term = term.0, "this server leads the store");
        replica.close();
        system.inherit(tables, compacted);
        // After the compacted revision is known.
        shared.pins.start_counting();
        let numbering = Arc::new(Numbering::new(shared.clone()));
        let logs = users.iter().map(|(partition, taken)| SharedLog::new(opening.pen(*partition, taken)));
        let logs = Arc::new(logs.collect());
        let office = Office {
            opening: opening.clone(),
            term,
            term_ended: Shutdown::new(),
            numbering,
            leadership: opening.leadership.clone(),
            leases: system.clone(),
            again,
            logs,
            compactions: system.compactions.subscribe(),
            splitting: tokio::sync::Mutex::default(),
        };
        office.start_sequencers(&shared, &rooms, &across).await;
        let map = shared.map();
        for ((partition, _), reclaimed) in users.iter().zip(positions) {
            office.reclaim(&shared, (*partition, reclaimed), (&rooms, &map));
        }
        let ends_term = office.term_ended.clone().begin_on_drop();
        self.assignments.lead(office);
        let spawn = &opening.world.supervisor;
        let leadership = opening.leadership.clone();
        let clock = opening.world.clock.clone();
        // The takeover is its first record: leases get their time now, and an outage may begin before the next one.
        leadership.note_durable(clock.now());
        let heartbeat =
            leadership.lease().map(|lease| Heartbeat::new(lease, clock, spawn.shutdown().clone(), self.room));
        let system_sequencer = SystemSequencer {
            state: system.clone(),
            space: opening.settings.space.clone(),
            log: system_log,
            trail,
            trim_from: Duration::ZERO,
            leadership,
            heartbeat,
            commands: changes,
            published: shared.subscribe(),
        };
        spawn.spawn(
            "system sequencer",
            TaskKind::Essential,
            system_sequencer.run().inspect(|_| drop(ends_term)),
        );
        opening.role.saw(opening.as_leader(term));
        opening.role.now_leads();
    }
}

impl Opening {
    /// This process as the leader of a term.
    pub(super) fn as_leader(&self, term: layout::log::Epoch) -> Leader {
        let super::Presence { name, peer_url, .. } = self.presence.clone();
        let lease = self.leadership.lease().map_or(Duration::ZERO, |lease| lease.length);
        let times = LeaderTimes { lease, started_at: self.started_at };
        Leader { epoch: term, incarnation: self.owner, name, peer_url, times }
    }
}
