//! Copies and follows.

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, SystemClock, SystemRandom};
use engine::Engine;
use layout::KeySpace;
use layout::map::PartitionMap;
use model::Revision;
use partition::{Arrival, Migration, Page};
use tokio::time::MissedTickBehavior;

use super::failure::MigrateFailure;
use super::source::{Head, Source, soon};
use super::watch::{Told, Watch};
use super::{SourceArguments, stop::Stop};
use crate::commands::bar::Bar;
use crate::commands::store::{Founding, RevisionLimit};

/// A source or an engine that does not answer is asked so often, a second apart, before this ends; what got on starts the count anew.
const TRIES_MAX: usize = 60;
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// So many answers of a watch are carried over together, so that a writer is not faster; and between two pages no more.
const TOLD_AT_ONCE_MAX: usize = 1024;
/// And no further one when they have so many bytes.
const TOLD_BYTES_MAX: usize = 4 << 20;
/// For so long changes are gathered while it only follows. Each batch leaves a deleted record, which on TiKV the next run has to pass over.
const GATHER_FOR: Duration = Duration::from_secs(1);
/// How often everything is copied anew because the source has compacted what was still to come.
const COPIES_MAX: usize = 10;
/// How often the source is asked where it stands.
const LAG_EVERY: Duration = Duration::from_secs(1);

/// How long to go on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    /// Everything is copied, and every change has come through the newest revision, or a later one than this.
    CaughtUp,
    /// Somebody asks to stop.
    Stopped,
}

/// Why it ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    CaughtUp,
    Stopped,
}

/// What is copied, from where and whereto.
pub(super) struct Mover<'a> {
    pub(super) migration: Migration,
    pub(super) source: Source,
    pub(super) place: &'a str,
    pub(super) bar: Bar,
    pub(super) stop: Stop,
    pub(super) revision_limit: RevisionLimit,
    pub(super) partitions: PartitionMap,
    arguments: &'a SourceArguments,
    engine: Arc<dyn Engine>,
    space: KeySpace,
    copies: usize,
    /// Where the source stood when it was asked last.
    newest: Head,
    /// How many keys it had.
    keys_there: u64,
    /// How many were copied in this round.
    keys: u64,
}

/// What a watch has told, to be carried over together.
#[derive(Default)]
struct Gathered {
    changes: Vec<Arrival>,
    /// All changes through this one are known then; none when it has told nothing.
    through: Option<Revision>,
    told: usize,
    bytes: usize,
    is_compacted: bool,
}

impl Gathered {
    /// What is there within `time`, behind what came first.
    async fn of(watch: &mut Watch, first: Option<Told>, time: Duration) -> Result<Gathered, MigrateFailure> {
        let (mut gathered, late) = (Gathered::default(), SystemClock.now() + time);
        let mut next = first;
        while !gathered.is_compacted && !gathered.is_full() {
            let told = match next.take() {
                Some(told) => told,
                None => match watch.within(late.saturating_sub(SystemClock.now())).await? {
                    Some(told) => told,
                    None => break,
                },
            };
            gathered.add(told);
        }
        Ok(gathered)
    }

    fn is_full(&self) -> bool {
        self.told >= TOLD_AT_ONCE_MAX || self.bytes >= TOLD_BYTES_MAX
    }

    fn add(&mut self, told: Told) {
        self.told += 1;
        match told {
            Told::Nothing => {}
            Told::Compacted => self.is_compacted = true,
            Told::Changes(known, through) => {
                let changes: Vec<Arrival> = known.into_iter().map(|known| known.arrival).collect();
                self.bytes += changes.iter().map(Arrival::bytes).sum::<usize>();
                self.changes.extend(changes);
                self.through = Some(through);
            }
        }
    }
}

impl<'a> Mover<'a> {
    /// Goes on with what is there, or begins.
    pub(super) async fn open(
        (arguments, place): (&'a SourceArguments, &'a str),
        mut source: Source,
        founding: &Founding,
        mut stop: Stop,
    ) -> Result<Mover<'a>, MigrateFailure> {
        let (engine, space) = (founding.engine.clone(), founding.space.clone());
        let (newest, keys_there) =
            stop.or(async { Ok((source.head().await?, source.count().await?)) }).await?;
        let opened = Migration::open(engine.clone(), &SystemRandom, space.clone(), newest.cluster_id).await;
        let migration = opened.map_err(MigrateFailure::of_target(place))?;
        founding.begun()?;
        let bar = Bar::of_words();
        Ok(Mover {
            migration,
            source,
            place,
            bar,
            stop,
            revision_limit: founding.revision_limit,
            partitions: founding.partitions.clone(),
            arguments,
            engine,
            space,
            copies: 0,
            newest,
            keys_there,
            keys: 0,
        })
    }

    /// Takes back what was written to make a store of the copy.
    pub(super) async fn reopened(&self) -> Result<Migration, MigrateFailure> {
        let (engine, space) = (self.engine.clone(), self.space.clone());
        let opened = Migration::open(engine, &SystemRandom, space, self.newest.cluster_id).await;
        opened.map_err(MigrateFailure::of_target(self.place))
    }

    /// The newest revision of the source when it was asked last.
    pub(super) fn newest(&self) -> Revision {
        self.newest.revision
    }

    /// How many keys the source had when this began.
    pub(super) fn keys_there(&self) -> u64 {
        self.keys_there
    }

    /// Copies what is not copied, and follows. A source or an engine that does not answer for a while is waited for.
    pub(super) async fn run(&mut self, until: Until) -> Result<Ended, MigrateFailure> {
        let mut tries = 0;
        loop {
            let before = self.migration.state().clone();
            let failure = match self.run_connected(until).await {
                Err(failure) if failure.may_pass() || failure.is_engine_away() => failure,
                Err(MigrateFailure::Stopped) => return Ok(Ended::Stopped),
                ended => return ended,
            };
            tries = if *self.migration.state() == before { tries + 1 } else { 1 };
            match self.wait_after(failure, tries).await {
                Err(MigrateFailure::Stopped) => return Ok(Ended::Stopped),
                waited => waited?,
            }
        }
    }

    /// The first keys from `start` on as they were at a revision. A source that does not answer for a while is waited for.
    pub(super) async fn page_at(&mut self, start: &[u8], at: Revision) -> Result<Page, MigrateFailure> {
        self.patiently(async |mover| mover.stop.or(mover.source.page(start, Some(at))).await).await
    }

    /// Asks the source or the engine for what can be asked twice, until it answers or has not for long.
    pub(super) async fn patiently<T>(
        &mut self,
        ask: impl AsyncFn(&mut Self) -> Result<T, MigrateFailure>,
    ) -> Result<T, MigrateFailure> {
        let mut tries = 0;
        loop {
            tries += 1;
            match ask(self).await {
                Err(failure) if failure.may_pass() || failure.is_engine_away() => {
                    self.wait_after(failure, tries).await?
                }
                answered => return answered,
            }
        }
    }

    /// Pauses and connects anew, after so many tries in a row have failed; gives the failure back when they are too many.
    async fn wait_after(&mut self, failure: MigrateFailure, tries: usize) -> Result<(), MigrateFailure> {
        if tries > TRIES_MAX {
            return Err(failure);
        }
        if failure.is_engine_away() {
            self.bar.say(format!("waiting: {failure}"));
            // No orderly stop: how far the copy has got is not known.
            return if self.stop.asked_within(TRY_AGAIN_AFTER).await { Err(failure) } else { Ok(()) };
        }
        self.bar.say(format!("waiting for the source: {failure}"));
        if self.stop.asked_within(TRY_AGAIN_AFTER).await {
            return Err(MigrateFailure::Stopped);
        }
        match self.stop.or(Source::connect(self.arguments)).await {
            Ok(source) => self.source = source,
            // The old connection fails too, and counts.
            Err(failure) if failure.may_pass() => {}
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    async fn run_connected(&mut self, until: Until) -> Result<Ended, MigrateFailure> {
        self.migration.recover().await.map_err(MigrateFailure::of_target(self.place))?;
        let mut goal = self.ask().await?.revision;
        let mut watch = self.watch().await?;
        let mut ticks = tokio::time::interval(LAG_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut first = None;
        loop {
            if self.stop.is_asked().await {
                return Ok(Ended::Stopped);
            }
            if tokio::time::timeout(Duration::ZERO, ticks.tick()).await.is_ok() {
                self.ask().await?;
                self.show_lag();
            }
            let time = if until == Until::Stopped && first.is_some() { GATHER_FOR } else { Duration::ZERO };
            let gathered = Gathered::of(&mut watch, first.take(), time).await?;
            let is_all = !gathered.is_full();
            // Of the last revision there may be a part only: the copy is of one revision when the rest has come.
            goal = gathered.changes.last().map_or(goal, |last| goal.max(last.revision()));
            if !self.take(gathered).await? {
                watch = self.watch().await?;
            }
            if let Some(start) = self.migration.rest().cloned() {
                self.copy_page(&start).await?;
                continue;
            }
            if !is_all {
                continue;
            }
            let is_there = self.migration.is_of_one_revision() && self.watched() >= goal;
            if is_there && until == Until::CaughtUp {
                return Ok(Ended::CaughtUp);
            }
            // In this order nothing waits for a source that changes all the time; the next round looks at the lag.
            first = tokio::select! {
                biased;
                () = self.stop.asked() => return Ok(Ended::Stopped),
                told = tokio::time::timeout(LAG_EVERY, watch.next()) => told.ok().transpose()?,
            };
        }
    }

    /// Asks where the source stands, which must be the one that was there before.
    pub(super) async fn ask(&mut self) -> Result<Head, MigrateFailure> {
        let head = self.stop.or(self.source.head()).await?;
        head.check_goes_on(self.migration.state(), self.place)?;
        self.newest = head;
        Ok(head)
    }

    /// Where the source stands, through another member if this one does not answer. One round of them, each with its time-out.
    pub(super) async fn head_of_any_member(&mut self) -> Result<Head, MigrateFailure> {
        match soon(self.source.head()).await {
            Ok(head) => Ok(head),
            Err(_) => soon(Source::connect(self.arguments).await?.head()).await,
        }
    }

    /// Clears the source's alarm, through another member if this one does not answer; false when it is still raised.
    pub(super) async fn unfence(&mut self) -> bool {
        let anew = async { soon(Source::connect(self.arguments).await?.unfence()).await };
        self.bar.say("clearing the source's alarm".to_owned());
        match soon(self.source.unfence()).await {
            Ok(is_cleared) => is_cleared,
            Err(_) => anew.await.unwrap_or(false),
        }
    }

    /// A watch of what comes behind what was carried over; from the newest revision on where nothing was.
    async fn watch(&mut self) -> Result<Watch, MigrateFailure> {
        if self.migration.state().watched.is_none() {
            let now = self.ask().await?.revision;
            self.migration.start(now).await.map_err(MigrateFailure::of_target(self.place))?;
        }
        self.stop.or(self.source.watch_behind(self.migration.state().watched, false)).await
    }

    async fn copy_page(&mut self, start: &[u8]) -> Result<(), MigrateFailure> {
        if start.is_empty() {
            self.keys = 0;
        }
        let page = tokio::select! {
            biased;
            // The caller looks.
            () = self.stop.asked() => return Ok(()),
            page = self.source.page(start, None) => page?,
        };
        if page.at < self.migration.state().watched {
            return Err(MigrateFailure::Sent("a state that is older than changes that it has told"));
        }
        self.keys += page.versions.len() as u64;
        self.migration.page(page).await.map_err(MigrateFailure::of_target(self.place))?;
        self.bar.say(format!("copying: {} of about {} keys", self.keys, self.keys_there));
        Ok(())
    }

    /// Carries over what a watch told; false when everything has to be copied anew, and a new watch is needed.
    async fn take(&mut self, gathered: Gathered) -> Result<bool, MigrateFailure> {
        if let Some(through) = gathered.through {
            let carried_over = self.migration.changes(gathered.changes, through).await;
            carried_over.map_err(MigrateFailure::of_target(self.place))?;
        }
        if !gathered.is_compacted {
            return Ok(true);
        }
        self.copies += 1;
        if self.copies > COPIES_MAX {
            return Err(MigrateFailure::Compacted(self.copies));
        }
        let now = self.ask().await?.revision;
        self.migration.start(now).await.map_err(MigrateFailure::of_target(self.place))?;
        Ok(false)
    }

    fn show_lag(&self) {
        if self.migration.rest().is_some() {
            return;
        }
        let (watched, newest) = (self.migration.state().watched, self.newest.revision);
        let lag = (newest.get() - watched.get()).max(0);
        self.bar.say(format!("following: at revision {watched}, {lag} behind; Ctrl-C stops"));
    }

    /// The revision through which changes were carried over.
    pub(super) fn watched(&self) -> Revision {
        self.migration.state().watched
    }
}
