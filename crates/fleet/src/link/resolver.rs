//! From names to addresses. The machine that has taken the leader along may have run a name server too (ADR 0049).

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, before};
use futures_util::future::{BoxFuture, FutureExt, select_all};
use parking_lot::Mutex;
use tokio::net::lookup_host;

use super::PeerUrl;
use crate::members::MEMBERS_MAX;

/// So many addresses of a name are tried.
const ADDRESSES_MAX: usize = 8;
/// How long finding the addresses of a name may take: glibc asks the next name server after 5 s, and there may be three.
const LOOK_UP_TIME_MAX: Duration = Duration::from_secs(15);
/// After so long without an answer a name is looked up once more: behind the address of a name server there are mostly several.
pub(super) const LOOK_UP_PATIENCE: Duration = Duration::from_millis(200);
/// So often at a time. Each takes a thread until the system gives it up.
pub(super) const LOOK_UPS_MAX: u32 = 4;

type Addresses = Vec<SocketAddr>;
type LookUp = dyn Fn(PeerUrl) -> BoxFuture<'static, io::Result<Addresses>> + Send + Sync;

/// Finds the addresses of other servers, and remembers them for when name servers fail. Clones share what they know.
#[derive(Clone)]
pub struct Resolver {
    look_up: Arc<LookUp>,
    /// Of at most [`MEMBERS_MAX`] URLs, the latest first.
    known: Arc<Mutex<VecDeque<(PeerUrl, Addresses)>>>,
}

impl Default for Resolver {
    /// The system's.
    fn default() -> Resolver {
        Resolver::new(async |url: PeerUrl| {
            Ok(lookup_host((url.host(), url.port())).await?.take(ADDRESSES_MAX).collect())
        })
    }
}

impl Resolver {
    pub(super) fn new<F>(look_up: impl Fn(PeerUrl) -> F + Send + Sync + 'static) -> Resolver
    where
        F: Future<Output = io::Result<Addresses>> + Send + 'static,
    {
        Resolver { look_up: Arc::new(move |url| look_up(url).boxed()), known: Arc::default() }
    }

    /// The first answer of a name server. Cancel-safe.
    pub(super) async fn look_up(&self, url: &PeerUrl, clock: &dyn Clock) -> Result<Addresses, String> {
        let ask = |earlier| async move {
            if earlier > 0 {
                clock.sleep(LOOK_UP_PATIENCE * earlier).await;
            }
            (self.look_up)(url.clone()).await
        };
        let first = select_all((0..LOOK_UPS_MAX).map(|earlier| ask(earlier).boxed()));
        let (found, ..) =
            before(clock, clock.now() + LOOK_UP_TIME_MAX, first).await.ok_or("no name server answers")?;
        let found = found.map_err(|error| error.to_string())?;
        let mut known = self.known.lock();
        known.retain(|(of, _)| of != url);
        known.push_front((url.clone(), found.clone()));
        known.truncate(MEMBERS_MAX);
        Ok(found)
    }

    /// What was found last, however long ago: somebody else may be there now.
    pub(super) fn last_known(&self, url: &PeerUrl) -> Option<Addresses> {
        self.known.lock().iter().find(|(of, _)| of == url).map(|(_, addresses)| addresses.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;
    use std::sync::atomic::{AtomicU32, Ordering};

    use base::ManualClock;

    use super::*;

    #[test]
    fn a_question_that_is_lost_is_soon_asked_again_but_not_for_ever() {
        let ends_after = |lost| {
            let (asked, clock, url) =
                (AtomicU32::new(0), ManualClock::default(), "http://a:1".parse().unwrap());
            let resolver = Resolver::new(move |_| {
                let is_lost = asked.fetch_add(1, Ordering::Relaxed) < lost;
                async move { if is_lost { pending().await } else { Ok(Vec::new()) } }
            });
            let (begun, mut found) = (clock.now(), pin!(resolver.look_up(&url, &clock)));
            while found.as_mut().now_or_never().is_none() {
                clock.advance(LOOK_UP_PATIENCE);
            }
            clock.now().saturating_sub(begun)
        };
        assert_eq!([0, 3, 4].map(ends_after), [Duration::ZERO, LOOK_UP_PATIENCE * 3, LOOK_UP_TIME_MAX]);
    }
}
