use std::time::Duration;

use base::Clock;
use tonic::Status;

use crate::error::EtcdError;
use crate::peer::Standing;
use crate::peer::owners::{Owners, Table};

/// How long a call waits that nobody has taken, before it is sent again: whoever is asked may be about to lead, or to own its keys.
/// It doubles with each time, up to the longest: thousands of calls may wait, and each costs the one that is about to lead.
const AGAIN_AFTER: Duration = Duration::from_millis(20);
const AGAIN_AFTER_LONGEST: Duration = Duration::from_millis(200);

/// The tries of one call to find who takes it.
pub(super) struct Tries<'a> {
    standing: &'a Standing,
    owners: &'a Owners,
    clock: &'a dyn Clock,
    /// Who owned what when the call was sent last, as far as this process knew.
    known: Table,
    pause: Duration,
}

impl<'a> Tries<'a> {
    pub(super) fn new(standing: &'a Standing, owners: &'a Owners, clock: &'a dyn Clock) -> Tries<'a> {
        Tries { standing, owners, clock, known: owners.table(), pause: AGAIN_AFTER }
    }

    /// Waits after a call was not taken, `leader` being the connection to the one that led, if that is not this process. It goes on
    /// at once when another one leads, or partitions have other owners. An error when this process stops, and waits no longer.
    pub(super) async fn again(&mut self, leader: Option<u64>) -> Result<(), Status> {
        let clock = self.clock;
        self.pause = tokio::select! {
            biased;
            () = self.standing.another_than(leader) => AGAIN_AFTER,
            () = self.owners.other_than(&self.known) => AGAIN_AFTER,
            () = self.standing.gives_up() => return Err(EtcdError::Unhealthy.into()),
            () = clock.sleep(self.pause) => (self.pause * 2).min(AGAIN_AFTER_LONGEST),
        };
        self.known = self.owners.table();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::{ManualClock, Shutdown, Supervisor};
    use fleet::LinkSettings;
    use futures_util::FutureExt;
    use tokio::sync::watch;

    use super::*;

    const MOMENT: Duration = Duration::from_millis(1);

    /// A server that follows, and stops when it is told to.
    struct Follower {
        clock: ManualClock,
        standing: Standing,
        owners: Owners,
        leads: watch::Sender<bool>,
        stops: Shutdown,
    }

    impl Follower {
        fn new() -> Follower {
            let (clock, stops) = (ManualClock::default(), Shutdown::new());
            let settings = LinkSettings::new(
                7,
                Arc::new(clock.clone()),
                Supervisor::new(stops.clone()),
                Duration::from_secs(60),
            );
            let (leads, here) = watch::channel(false);
            let link = fleet::link(settings.clone()).0;
            let shared_clock = Arc::new(clock.clone());
            let standing = Standing::new(here, (stops.clone(), stops.clone()), shared_clock, link);
            Follower { clock, standing, owners: Owners::new(1, settings, stops.clone()), leads, stops }
        }

        fn tries(&self) -> Tries<'_> {
            Tries::new(&self.standing, &self.owners, &self.clock)
        }

        /// How many milliseconds a call waits that its leader has not taken, while nothing else happens.
        fn wait(&self, tries: &mut Tries<'_>) -> u32 {
            let mut again = std::pin::pin!(tries.again(Some(1)));
            let mut waited = 0;
            while again.as_mut().now_or_never().is_none() {
                self.clock.advance(MOMENT);
                waited += 1;
            }
            waited
        }
    }

    #[test]
    fn a_call_that_nobody_takes_is_sent_again_more_and_more_seldom() {
        let follower = Follower::new();
        let mut tries = follower.tries();
        let waits = [(); 7].map(|()| follower.wait(&mut tries));
        assert_eq!(waits, [20, 40, 80, 160, 200, 200, 200]);
    }

    #[test]
    fn it_is_sent_again_at_once_when_another_one_may_take_it() {
        let follower = Follower::new();
        let mut tries = follower.tries();
        while follower.wait(&mut tries) < 200 {}
        {
            let mut again = std::pin::pin!(tries.again(Some(1)));
            assert!(again.as_mut().now_or_never().is_none());
            // As when the next leader says who owns what, even if that has not changed.
            follower.owners.set([None].into());
            assert!(again.now_or_never().is_some());
        }
        assert_eq!(follower.wait(&mut tries), 20, "from then on as in the beginning");
        follower.leads.send_replace(true);
        assert_eq!(follower.wait(&mut tries), 0);
    }

    #[test]
    fn nobody_waits_for_long_once_the_server_stops() {
        let follower = Follower::new();
        follower.stops.begin();
        assert!(follower.tries().again(Some(1)).now_or_never().unwrap().is_err());
    }
}
