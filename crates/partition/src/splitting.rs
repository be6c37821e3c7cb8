//! Splitting a partition: the keys from a split key on get a log of their own. No data moves.
//!
//! The leader holds the partition, fetched back if another process owns it: so nothing of it is on its way, and whatever
//! changed its keys up to here is in its log. One engine batch puts the new map, the first slot of the new log, and the next
//! slot of the old one, which is the fence: a leader that was deposed meanwhile finds it taken, because the next one takes
//! all partitions over before it looks once more what there are.

use std::sync::Arc;

use base::{Failure, TaskKind};
use engine::{Batch, BatchClass, Write};
use layout::log::{Body, Epoch, LogRecord, PartitionId, Slot};
use layout::map::{BadSplits, PartitionMap};
use layout::meta::Reclaimed;
use model::Key;
use thiserror::Error;
use tokio::sync::oneshot;
use tracing::info;

use crate::assignments::Assignments;
use crate::log_writer::{AppendError, LogWriter, append_to_all};
use crate::office::Office;
use crate::open::Taken;
use crate::rooms::Rooms;
use crate::sequencer::{Reach, Sequencer, UNAVAILABLE};
use crate::shared_log::{HeldLog, STRANDED, SharedLog, WantedFor};
use crate::state::Shared;

/// Why a partition is not split. Unless it says otherwise, nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SplitFailure {
    /// Another process leads, or none.
    #[error("this server does not lead the store")]
    NotLeading,
    /// Keys cannot be split like this.
    #[error(transparent)]
    Bad(#[from] BadSplits),
    /// The engine did not take it.
    #[error("the partition was not split: {0}")]
    Unavailable(String),
    /// The engine has no space for it: to ask again is of no use until it has.
    #[error("the partition was not split: {0}")]
    NoSpace(String),
    /// It may have been done, or not.
    #[error("it is not known whether the partition was split: {0}")]
    Undetermined(String),
}

/// How a split that the process cannot go on after has failed.
enum Broken {
    Split(SplitFailure),
    /// What is to be told, and why the process has to end.
    Process(SplitFailure, String),
}

/// What a split needs.
pub(crate) struct Splitting {
    pub(crate) shared: Arc<Shared>,
    pub(crate) assignments: Assignments,
    pub(crate) rooms: Rooms,
}

impl Splitting {
    /// Splits the partition that `key` belongs to before it. Answers the new one, which begins with `key`.
    ///
    /// Cancel-safety: a split whose future is dropped goes on.
    pub(crate) async fn split(self, key: Key) -> Result<PartitionId, SplitFailure> {
        let Some(office) = self.assignments.office() else { return Err(SplitFailure::NotLeading) };
        let (told, outcome) = oneshot::channel();
        let supervisor = office.opening.world.supervisor.clone();
        supervisor.spawn("split", TaskKind::Essential, async move {
            let (outcome, end) = match self.carry_out(&key).await {
                Ok(id) => (Ok(id), Ok(())),
                Err(Broken::Split(failure)) => (Err(failure), Ok(())),
                Err(Broken::Process(failure, reason)) => {
                    (Err(failure), Err(Failure { task: "split", reason }))
                }
            };
            // Whoever asked may have gone.
            let _ = told.send(outcome);
            end
        });
        let stopped = || SplitFailure::Undetermined("the store stopped before it answered".to_owned());
        outcome.await.unwrap_or_else(|_| Err(stopped()))
    }

    async fn carry_out(&self, key: &Key) -> Result<PartitionId, Broken> {
        let not_leading = || Broken::Split(SplitFailure::NotLeading);
        let office = self.assignments.office().ok_or_else(not_leading)?;
        let _one_at_a_time = office.splitting.lock().await;
        // Only splits change the map, and only one runs.
        let place = self.shared.look_up(|map| map.place_of(key.as_slice()));
        let log = office.logs.at(place).ok_or_else(not_leading)?;
        // What can be refused is, before the partition is fetched from its owner.
        let split_at =
            |revision| self.shared.map().split(key, revision).map_err(|bad| Broken::Split(bad.into()));
        split_at(self.shared.published())?;
        if office.leadership.is_engine_full() {
            return Err(Broken::Split(SplitFailure::NoSpace("TiKV is full: give it space".to_owned())));
        }
        if log.is_away() && self.shared.is_log_unavailable(place) {
            return Err(Broken::Split(SplitFailure::Unavailable(UNAVAILABLE.to_owned())));
        }
        let shutdown = office.opening.world.supervisor.shutdown().clone();
        let stopping = |_| Broken::Split(SplitFailure::Unavailable("the store is stopping".to_owned()));
        let parent = shutdown.or(log.hold(WantedFor::Split)).await.map_err(stopping)?;
        let mut parent =
            parent.ok_or_else(|| Broken::Split(SplitFailure::Unavailable(STRANDED.to_owned())))?;
        let (_, newest) = parent.end();
        let map = split_at(newest)?;
        let id = PartitionId::at(map.count() - 1);
        let epoch = Epoch::in_term(office.term, 0).ok_or_else(not_leading)?;
        let (owner, body) = (office.opening.owner(), Body::Takeover);
        let record = LogRecord { epoch, owner, batch: 0, revision: newest, body };
        let mut child = office.opening.pen(id, &Taken { slot: Slot(0), record });
        self.write(&mut parent, &mut child, &map).await?;
        info!(parent = parent.partition().0, partition = id.0, %key, "a partition is split");
        self.begin(office, child, map).await;
        Ok(id)
    }

    async fn write(
        &self,
        parent: &mut HeldLog,
        child: &mut LogWriter,
        map: &PartitionMap,
    ) -> Result<(), Broken> {
        let (space, (_, newest)) = (&self.shared.space, parent.end());
        let writes = vec![Write::Put(space.partitions_key(), space.encode_partitions(map))];
        // Impatient: the parent's writes wait for it, and need nothing of the region that would have the child's log.
        let records = Batch { writes, class: BatchClass::Reclaim, is_impatient: true, time_max: None };
        let logs = &mut [&mut **parent, child];
        let bodies = vec![Body::Filler, Body::Takeover];
        match append_to_all(logs, bodies, newest, || records.clone()).await {
            Ok(()) => Ok(()),
            Err(AppendError::Refused(reason)) => Err(Broken::Split(SplitFailure::Unavailable(reason))),
            Err(AppendError::NoSpace(reason)) => Err(Broken::Split(SplitFailure::NoSpace(reason))),
            Err(AppendError::Deposed(reason) | AppendError::Closed(reason)) => {
                Err(Broken::Process(SplitFailure::Unavailable(reason.clone()), reason))
            }
            Err(AppendError::Unknown(reason)) => {
                Err(Broken::Process(SplitFailure::Undetermined(reason.clone()), reason))
            }
        }
    }

    /// The new partition is there: it gets whom it needs, and then it is known.
    async fn begin(&self, office: &Office, log: LogWriter, map: PartitionMap) {
        let (place, partition, newest) = (map.count() - 1, log.partition(), log.end().1);
        let log = SharedLog::new(log);
        office.logs.add(log.clone());
        self.rooms.make(map.count());
        if let Some(room) = self.rooms.at(place) {
            let source = office.source();
            let shared = self.shared.clone();
            room.shifts.lead(Sequencer { shared, source, reach: Reach::One(place, log), newest }).await;
            let begun = (partition, Reclaimed::default());
            office.reclaim(&self.shared, begun, (&self.rooms, &map));
        }
        self.shared.now_split(map);
    }
}
