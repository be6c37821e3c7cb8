use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Shutdown, before};
use partition::LAGGING_TIME_MIN;
use tokio::sync::watch;
use tracing::{info, warn};

use super::{Connection, Link};

/// How long to wait before a leader that did not answer a question is asked again: it may be about to lead, or about to stop.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Who asked to be told hears that nobody leads once that has lasted for so many leases: an ordinary change of leaders takes
/// one and a moment.
const LEADERLESS_LEASES: u32 = 5;

/// A process that does not reach TiKV says so only after this time, if that is longer. For up to half a minute nobody does when TiKV or
/// PD elects (`docs/tikv.md`), and then no other server has more to tell: watches that ended would be made anew without a pause.
const BLIND_TIME_MIN: Duration = Duration::from_secs(40);

/// A process that lags says that nobody leads when that has lasted so long. A kube-apiserver lists anew for each watch that ends, so a burst
/// that is soon over had better be waited for.
const LAG_BORNE_TIME_MAX: Duration = Duration::from_secs(20);

/// For so long one that says that it does not lead may be about to: its takeover can meet such an election.
const REFUSED_TIME_MAX: Duration = Duration::from_secs(30);

/// Who carries out what changes something.
#[derive(Clone)]
pub(crate) struct Standing {
    /// Whether this process leads, and knows all that it has to.
    here: watch::Receiver<bool>,
    stopping: Shutdown,
    /// Given when a process that stops waits for nobody any more.
    given_up: Shutdown,
    clock: Arc<dyn Clock>,
    pub(crate) link: Link,
    refusals: watch::Sender<Option<Refusals>>,
}

/// When heartbeats were refused, since the last one that was not. The log names a leader until another one has taken over, and a later
/// process of that name may answer at its address.
#[derive(Clone, Copy)]
struct Refusals {
    first: Duration,
    last: Duration,
}

/// Why a process takes it that nobody leads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leaderless {
    /// It has not led, nor heard from one that does, for long.
    is_silent: bool,
    /// It has not seen for long who leads: whoever did then, be it this process, may have been replaced.
    is_blind: bool,
    /// It has lagged for long: its watchers hear of a past that they take for the present.
    is_stale: bool,
}

impl Leaderless {
    /// Whether it does.
    pub(crate) fn is_so(&self) -> bool {
        self.is_silent || self.is_blind || self.is_stale
    }

    /// Whether it does because it is far behind.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }
}

/// Where a call goes.
pub(crate) enum Route {
    /// It is carried out here.
    Here,
    /// It is sent to the leader.
    There(Connection),
    /// Nowhere: this process stops, and has found nobody who leads.
    Nowhere,
}

impl Standing {
    pub(crate) fn new(
        here: watch::Receiver<bool>,
        (stopping, given_up): (Shutdown, Shutdown),
        clock: Arc<dyn Clock>,
        link: Link,
    ) -> Standing {
        Standing { here, stopping, given_up, clock, link, refusals: watch::Sender::default() }
    }

    /// Whether this process carries out what clients ask of it.
    pub(crate) fn leads_here(&self) -> bool {
        *self.here.borrow()
    }

    /// Whether there is a connection with the one that the log names, unless that has said for long that it does not lead.
    pub(crate) fn reaches_leader(&self) -> bool {
        self.link.connection().is_some() && !self.is_refused()
    }

    fn is_refused(&self) -> bool {
        self.refusals.borrow().is_some_and(|Refusals { first, last }| last > first + REFUSED_TIME_MAX)
    }

    /// A heartbeat was answered: by one that `leads`, or not.
    pub(super) fn note_answer(&self, leads: bool) {
        let last = self.clock.now();
        let first = self.refusals.borrow().map_or(last, |before| before.first);
        self.refusals.send_replace((!leads).then_some(Refusals { first, last }));
    }

    /// Whether this process leads, as it changes.
    pub(super) fn leading(&self) -> watch::Receiver<bool> {
        self.here.clone()
    }

    /// Notes whether nobody has led for long, as far as this process knows, or whether it is `held_up` and cannot show what a leader
    /// says. Ends with the store.
    pub(super) async fn look_for_silence(
        self,
        lease: Duration,
        mut held_up: watch::Receiver<bool>,
        leaderless: watch::Sender<Leaderless>,
    ) {
        let (mut here, mut link) = (self.here.clone(), self.link.clone());
        let mut answers = self.refusals.subscribe();
        let mut silent_since: Option<Duration> = None;
        loop {
            let is_shown = !*held_up.borrow_and_update();
            let is_led = *here.borrow_and_update() || self.reaches_leader() && is_shown;
            // From the loss on: a process leads for days, and nothing wakes this meanwhile.
            let since = silent_since.filter(|_| !is_led).unwrap_or_else(|| self.clock.now());
            silent_since = (!is_led).then_some(since);
            if is_led {
                leaderless.send_if_modified(|why| std::mem::take(&mut why.is_silent));
            }
            let is_said = leaderless.borrow().is_silent;
            tokio::select! {
                biased;
                changed = here.changed() => if changed.is_err() { return },
                () = link.changed() => {}
                Ok(()) = answers.changed() => {}
                Ok(()) = held_up.changed() => {}
                () = self.clock.sleep_until(since + lease * LEADERLESS_LEASES), if !is_led && !is_said => {
                    leaderless.send_modify(|why| why.is_silent = true);
                }
            }
        }
    }

    /// Notes whether this process has not `reached` the log that says who leads for long. Ends with the store.
    pub(super) async fn look_for_blindness(
        self,
        lease: Duration,
        mut reached: watch::Receiver<()>,
        leaderless: watch::Sender<Leaderless>,
    ) {
        // Counted in steps: a process that has slept through all of them has not tried.
        let step = lease.max(BLIND_TIME_MIN / LEADERLESS_LEASES);
        let mut steps = 0;
        while let Ok(has_reached) = reached.has_changed() {
            reached.mark_unchanged();
            steps = if has_reached { 0 } else { steps + 1 };
            if steps >= LEADERLESS_LEASES {
                warn!(
                    "this server does not reach TiKV, and cannot tell who leads: calls that ask for a leader fail"
                );
                leaderless.send_modify(|why| why.is_blind = true);
                let Ok(()) = reached.changed().await else { return };
                leaderless.send_modify(|why| why.is_blind = false);
                steps = 0;
            }
            self.clock.sleep(step).await;
        }
    }

    /// Notes whether this process has been far behind the leader for long. Ends with the store.
    pub(super) async fn look_for_lag(
        self,
        mut lag: watch::Receiver<Duration>,
        leaderless: watch::Sender<Leaderless>,
    ) {
        while lag.wait_for(|lag| *lag >= LAGGING_TIME_MIN).await.is_ok() {
            warn!(
                "this server is {LAGGING_TIME_MIN:?} behind the leader: it gives its partitions back, and reads of the newest fail here. Look at its network and processors"
            );
            // Not until reads are answered again: else it would take watches, and soon end them.
            let mut caught_up =
                std::pin::pin!(async { drop(lag.wait_for(|lag| *lag < LAGGING_TIME_MIN / 2).await) });
            if before(self.clock.as_ref(), self.clock.now() + LAG_BORNE_TIME_MAX, &mut caught_up)
                .await
                .is_none()
            {
                warn!("this server stays behind the leader: watches that ask for a leader end");
                leaderless.send_modify(|why| why.is_stale = true);
                caught_up.await;
                leaderless.send_modify(|why| why.is_stale = false);
            }
            info!("this server catches up with the leader");
        }
    }

    /// Whether this process takes what others forward: not when it is about to stop, because then another one leads soon.
    pub(crate) fn takes_forwarded(&self) -> bool {
        self.leads_here() && !self.stopping.has_begun()
    }

    /// Completes when another one leads than the one at the other end of the connection `tried`. Never where none is given: then
    /// it is this process that leads, until it ends. Cancel-safe.
    pub(crate) async fn another_than(&self, tried: Option<u64>) {
        let Some(tried) = tried else { return std::future::pending().await };
        let (mut here, mut link) = (self.here.clone(), self.link.clone());
        while !*here.borrow_and_update() && link.connection().is_none_or(|now| now.id == tried) {
            tokio::select! {
                biased;
                changed = here.changed() => if changed.is_err() { std::future::pending().await },
                () = link.changed() => {}
            }
        }
    }

    /// Completes when this process stops, and waits for nobody any more. Cancel-safe.
    pub(crate) async fn gives_up(&self) {
        self.given_up.begun().await;
    }

    /// Waits for somebody who leads. `tried` is the connection that a question was sent over in vain: it is tried again
    /// after a short pause, unless there is another one before. Cancel-safe.
    pub(crate) async fn route(&self, tried: Option<u64>) -> Route {
        let (mut here, mut link) = (self.here.clone(), self.link.clone());
        let again_at = self.clock.now() + RETRY_AFTER;
        // Begun when it is waited for: mostly somebody leads.
        let mut retry = std::pin::pin!(async { self.clock.sleep_until(again_at).await });
        let mut passed_over = tried;
        loop {
            if *here.borrow_and_update() {
                return Route::Here;
            }
            if let Some(connection) = link.connection()
                && Some(connection.id) != passed_over
            {
                return Route::There(connection);
            }
            tokio::select! {
                biased;
                () = self.given_up.begun() => return Route::Nowhere,
                changed = here.changed() => if changed.is_err() { std::future::pending().await },
                () = link.changed() => {}
                () = &mut retry, if passed_over.is_some() => passed_over = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use base::{ManualClock, Supervisor};
    use fleet::LinkSettings;
    use futures_util::FutureExt;

    use super::*;

    const LEASE: Duration = Duration::from_secs(2);

    fn standing(time: &ManualClock, here: watch::Receiver<bool>) -> Standing {
        let (clock, shutdown) = (Arc::new(time.clone()), Shutdown::new());
        let supervisor = Supervisor::new(shutdown.clone());
        let settings = LinkSettings::new(7, clock.clone(), supervisor, LEASE);
        Standing::new(here, (shutdown.clone(), shutdown), clock, fleet::link(settings).0)
    }

    #[tokio::test]
    async fn who_does_not_reach_the_log_for_long_knows_of_no_leader_unless_it_has_slept() {
        let time = ManualClock::default();
        let ((reaches, reached), (sender, leaderless)) =
            (watch::channel(()), watch::channel(Leaderless::default()));
        let standing = standing(&time, watch::channel(true).1);
        let mut looking = std::pin::pin!(standing.look_for_blindness(LEASE, reached, sender));
        let mut is_said_after = |steps: u32| {
            time.advance(steps * BLIND_TIME_MIN / LEADERLESS_LEASES);
            assert!(looking.as_mut().now_or_never().is_none(), "it goes on");
            leaderless.borrow().is_so()
        };
        assert!(!is_said_after(0) && !is_said_after(100), "it has slept");
        reaches.send_replace(());
        assert!((0..LEADERLESS_LEASES).all(|_| !is_said_after(1)));
        assert!(is_said_after(1));
        reaches.send_replace(());
        assert!(!is_said_after(0));
    }

    #[tokio::test]
    async fn one_that_does_not_lead_yet_has_the_time_of_a_slow_takeover() {
        let time = ManualClock::default();
        let standing = standing(&time, watch::channel(false).1);
        let is_refused = [false, false, false, false, true, false].map(|leads| {
            time.advance(REFUSED_TIME_MAX / 2);
            standing.note_answer(leads);
            standing.is_refused()
        });
        assert_eq!(is_refused, [false, false, false, true, false, false]);
    }

    /// Each watch that wants a leader ends when it is said that there is none, and has to be made anew.
    #[tokio::test]
    async fn the_time_without_a_leader_is_counted_from_its_loss_on() {
        const MOMENT: Duration = Duration::from_millis(1);
        let time = ManualClock::default();
        let (leads, here) = watch::channel(true);
        let standing = standing(&time, here);
        let (sender, leaderless) = watch::channel(Leaderless::default());
        let (_held_up, shows) = watch::channel(false);
        let mut looking = std::pin::pin!(standing.look_for_silence(LEASE, shows, sender));
        let mut is_said = || {
            assert!(looking.as_mut().now_or_never().is_none(), "it goes on");
            leaderless.borrow().is_so()
        };
        assert!(!is_said());
        // One that leads does so for days, and nothing wakes this meanwhile.
        time.advance(100 * LEASE);
        leads.send_replace(false);
        assert!(!is_said(), "it was there until now");
        time.advance(LEADERLESS_LEASES * LEASE - MOMENT);
        assert!(!is_said(), "a change of leaders may take so long");
        time.advance(MOMENT);
        assert!(is_said());
        leads.send_replace(true);
        assert!(!is_said(), "there is one again");
    }

    #[tokio::test]
    async fn who_stays_far_behind_knows_of_no_leader_until_it_answers_reads_again() {
        let time = ManualClock::default();
        let ((lags, lag), (sender, leaderless)) =
            (watch::channel(Duration::ZERO), watch::channel(Leaderless::default()));
        let mut looking = std::pin::pin!(standing(&time, watch::channel(false).1).look_for_lag(lag, sender));
        for (lag, lasts, is_said) in
            [(9, 99, false), (10, 19, false), (0, 1, false), (10, 19, false), (7, 1, true), (4, 0, false)]
        {
            lags.send_replace(Duration::from_secs(lag));
            for seconds in [0, lasts] {
                time.advance(Duration::from_secs(seconds));
                assert!(looking.as_mut().now_or_never().is_none(), "it goes on");
            }
            assert_eq!(leaderless.borrow().is_so(), is_said, "{lag} s behind for {lasts} s");
        }
    }
}
