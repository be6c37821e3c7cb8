//! Which logs a sequencer writes, and how it gets hold of them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::{PlantedBug, Supervisor, TaskKind, is_planted};
use layout::map::PartitionMap;

use super::{Command, Sequencer};
use crate::by_place::ByPlace;
use crate::commands::Commands;
use crate::error::TxnFailure;
use crate::events::LOGS_AT_ONCE_MAX;
use crate::route::{only_touched, touched};
use crate::shared_log::{HeldLog, STRANDED, SharedLog, WantedFor};
use crate::source::Source;

/// How often it is looked whether logs that are waited for will come.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// See the module.
pub(crate) enum Reach {
    /// The log of the partition at this place, for what touches no other.
    One(usize, SharedLog),
    /// Those of all partitions, for what touches several.
    All(Arc<ByPlace<SharedLog>>),
}

/// Where to send what came to a partition that was split meanwhile. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SendAgain {
    pub(crate) commands: Weak<Commands>,
    pub(crate) supervisor: Supervisor,
}

impl Sequencer {
    /// Holds all logs that the commands need, and answers them with the commands: without those that are another one's by
    /// now, for which that is found. `None` when the only partition is away: its owner carries the commands out.
    ///
    /// Of several, those that are away are fetched, and what needs one that is stranded fails. While a log is held its partition is not split.
    pub(super) async fn hold_for(&self, mut commands: Vec<Command>) -> Option<(Vec<HeldLog>, Vec<Command>)> {
        let logs = match &self.reach {
            Reach::All(logs) => logs,
            Reach::One(place, log) => match log.hold_unless_away().await {
                Some(held) => return Some((vec![held], self.sort_out(*place, commands))),
                None => {
                    commands.into_iter().for_each(|command| command.fail(TxnFailure::Elsewhere));
                    return None;
                }
            },
        };
        if matches!(&self.source, Source::Here { leadership, .. } if leadership.is_engine_full()) {
            let reason = "TiKV is full, and no partition can be fetched from its owner: give it space";
            self.refuse(&mut commands, (logs, SharedLog::is_away), &TxnFailure::NoSpace(reason.to_owned()));
        }
        loop {
            let (places, count) = self.shared.look_up(|map| (touched_by(&commands, map), map.count()));
            let (wanted, in_hand) = (places.iter().filter_map(|&place| logs.at(place)), AtomicUsize::new(0));
            let held = tokio::select! {
                biased;
                held = hold_all(wanted.collect(), &in_hand) => held,
                () = self.waits_in_vain(&commands, &places, &in_hand) => {
                    self.sift(&mut commands, &mut Vec::new());
                    continue;
                }
            };
            match held {
                Some(held) if self.shared.look_up(PartitionMap::count) == count => {
                    return Some((held, commands));
                }
                // One of them was split before it was held.
                Some(_) => {}
                None => {
                    let stranded = TxnFailure::Unavailable(STRANDED.to_owned());
                    self.refuse(&mut commands, (logs, SharedLog::is_stranded), &stranded);
                }
            }
        }
    }

    /// Completes when a command was given up, or one of these logs behind those `in_hand` is out of reach. A batch that is stuck holds its
    /// log for as long as a region is down, and nobody writes to those that are held while that one is waited for.
    async fn waits_in_vain(&self, commands: &[Command], places: &[usize], in_hand: &AtomicUsize) {
        loop {
            self.shared.clock.sleep(LOOK_AGAIN_AFTER).await;
            let mut wanted = places.iter().skip(in_hand.load(Ordering::Relaxed));
            if commands.iter().any(Command::is_abandoned) || wanted.any(|&at| self.cannot_be_held(at)) {
                return;
            }
        }
    }

    /// Takes out the commands that need a partition which is out of reach, and fails them.
    fn refuse(
        &self,
        commands: &mut Vec<Command>,
        (logs, is_out_of_reach): (&ByPlace<SharedLog>, fn(&SharedLog) -> bool),
        failure: &TxnFailure,
    ) {
        let map = self.shared.map();
        let needs_one = |command: &mut Command| {
            let places = touched_by(std::slice::from_ref(command), &map);
            places.into_iter().filter_map(|place| logs.at(place)).any(|log| is_out_of_reach(&log))
        };
        commands.extract_if(.., needs_one).for_each(|command| command.fail(failure.clone()));
    }

    /// The commands that touch no partition but this one, which is held.
    fn sort_out(&self, place: usize, mut commands: Vec<Command>) -> Vec<Command> {
        let is_own = |command: &Command, map: &PartitionMap| match command {
            // As when it was sent here.
            Command::Txn(_, reply) if reply.partitions == map.count() => true,
            Command::Txn(..) if is_planted(PlantedBug::SplitUnsorted) => true,
            Command::Txn(txn, _) => only_touched(txn, map) == Some(place),
            Command::DeleteAttached(..) => true,
        };
        let others: Vec<_> =
            self.shared.look_up(|map| commands.extract_if(.., |command| !is_own(command, map)).collect());
        if !others.is_empty() {
            self.send_again(others);
        }
        commands
    }

    fn send_again(&self, others: Vec<Command>) {
        let Some(SendAgain { commands, supervisor }) = self.source.send_again() else {
            return others.into_iter().for_each(|command| command.fail(TxnFailure::Elsewhere));
        };
        let shared = self.shared.clone();
        // Not waited for: the other queue may be full of what waits for this sequencer.
        supervisor.spawn("sent again", TaskKind::Request, async move {
            for mut command in others {
                let stopping = TxnFailure::Unavailable("the store is stopping".to_owned());
                let (Some(all), Command::Txn(txn, reply)) = (commands.upgrade(), &mut command) else {
                    command.fail(stopping);
                    continue;
                };
                let queue = shared.look_up(|map| {
                    reply.partitions = map.count();
                    all.for_txn(txn, map)
                });
                drop(all);
                if let Err(unsent) = queue.send(command).await {
                    unsent.0.fail(stopping);
                }
            }
        });
    }

    /// The place of its partition; the first one's for what touches several.
    pub(super) fn place(&self) -> usize {
        match self.reach {
            Reach::One(place, _) => place,
            Reach::All(_) => 0,
        }
    }

    /// Whether it is that of one partition, whose commands have to go to another owner.
    pub(super) fn sends_elsewhere(&self) -> bool {
        matches!(&self.reach, Reach::One(_, log) if log.is_out_of_hand())
    }

    /// Whether it carries out what touches several partitions.
    pub(super) fn reaches_all(&self) -> bool {
        matches!(self.reach, Reach::All(_))
    }
}

/// Holds all of these logs, and counts those that are `in_hand`; none when the partition of one is stranded.
async fn hold_all(logs: Vec<SharedLog>, in_hand: &AtomicUsize) -> Option<Vec<HeldLog>> {
    // Before any other one is fetched from its owner in vain.
    if logs.iter().any(SharedLog::is_stranded) {
        return None;
    }
    let mut held = Vec::with_capacity(logs.len());
    for together in logs.chunks(LOGS_AT_ONCE_MAX) {
        // Nobody writes to those that are held while the others are fetched.
        together.iter().for_each(SharedLog::fetch_ahead);
        // In their order, so that two who hold several never wait for each other.
        for log in together {
            held.push(log.hold(WantedFor::Several).await?);
            in_hand.store(held.len(), Ordering::Relaxed);
        }
    }
    Some(held)
}

/// The places of the partitions that some command reads or writes, in order.
pub(super) fn touched_by(commands: &[Command], map: &PartitionMap) -> Vec<usize> {
    let txns = commands.iter().map(|command| match command {
        Command::Txn(txn, _) => Some(txn),
        Command::DeleteAttached(..) => None,
    });
    match txns.collect::<Option<Vec<_>>>() {
        Some(txns) => touched(txns, map),
        None => (0..map.count()).collect(),
    }
}
