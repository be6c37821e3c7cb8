use std::sync::atomic::{AtomicUsize, Ordering};

use base::{ManualClock, SeededRandom, Supervisor, TaskKind};
use engine::MemoryEngine;
use engine::fault::{CommitFault, FaultEngine};
use futures_util::FutureExt;
use layout::KeySpace;
use layout::system::Alarm;
use model::{Key, KeyRange, Op, PutLease, PutOp, PutValue, Txn};
use partition::{LeaderLease, Settings, World};
use prometheus_client::registry::Registry;

use super::*;

const LEADER_LEASE: Duration = Duration::from_secs(2);

/// It has the time of `clock`, and counts in `asked` how often it tells it.
fn engine(clock: &Arc<ManualClock>, asked: Arc<AtomicUsize>) -> Arc<FaultEngine> {
    let clock = clock.clone();
    let time = move || {
        asked.fetch_add(1, Ordering::Relaxed);
        clock.now()
    };
    Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new().with_time(time))))
}

/// A leader among several.
async fn leader(clock: &Arc<ManualClock>, engine: Arc<FaultEngine>) -> (Store, Leases, Supervisor) {
    let supervisor = Supervisor::new(Shutdown::new());
    let world = World {
        engine,
        clock: clock.clone(),
        random: Arc::new(SeededRandom::new(1)),
        supervisor: supervisor.clone(),
    };
    let leader_lease = Some(LeaderLease { length: LEADER_LEASE });
    let store = Store::open(world, Settings { leader_lease, ..Settings::new(KeySpace::default()) });
    let store = store.await.unwrap();
    let metrics = Metrics::new(&mut Registry::default());
    let (leases, driver) = Leases::start(&store, clock.clone(), metrics, supervisor.shutdown().clone());
    supervisor.spawn("leases", TaskKind::Essential, driver);
    (store, leases, supervisor)
}

async fn attach_key(store: &Store, lease: LeaseId) {
    attach(store, lease, "k".to_owned()).await;
}

async fn attach(store: &Store, lease: LeaseId, key: String) {
    let (key, value) = (Key::new(key).unwrap(), PutValue::Set("".into()));
    let put = PutOp { key, value, lease: PutLease::Set(lease), return_previous: false };
    store.keys.txn(Txn::only(Op::Put(put))).await.unwrap();
}

/// How many keys go at each revision when a lease of so many expires, and each commit takes this time.
async fn steps_of_expiry(keys: usize, commit: Duration) -> Vec<usize> {
    let (clock, lease) = (Arc::new(ManualClock::default()), LeaseId(1));
    let passing = clock.clone();
    let delay = move |time| {
        passing.advance(time);
        std::future::ready(()).boxed()
    };
    let engine = Arc::new(FaultEngine::with_delay(engine(&clock, Arc::default()), Arc::new(delay)));
    let (store, leases, _tasks) = leader(&clock, engine.clone()).await;
    store.system.grant(lease, LeaseTtl::clamped(1, 1).unwrap()).await.unwrap();
    for number in 0..keys {
        attach(&store, lease, number.to_string()).await;
    }
    let first = store.keys.published().next();
    engine.script_commits(vec![CommitFault::Delay(commit); keys]);
    clock.advance(Duration::from_secs(1));
    assert_eq!(leases.renew(&[lease], Duration::from_secs(60)).await.unwrap(), [None]);
    let events = store.keys.events(first, &KeyRange::all()).await.unwrap().events;
    assert_eq!(events.len(), keys);
    events.chunk_by(|one, next| one.change.revision == next.change.revision).map(<[_]>::len).collect()
}

#[tokio::test]
async fn a_lease_of_128_keys_expires_at_one_revision_and_a_larger_one_in_small_steps() {
    assert_eq!(steps_of_expiry(128, Duration::ZERO).await, [128]);
    assert_eq!(steps_of_expiry(144, Duration::ZERO).await, [16; 9]);
}

#[tokio::test]
async fn the_steps_of_an_expiry_grow_where_commits_are_slow() {
    let steps = steps_of_expiry(6000, Duration::from_millis(20)).await;
    assert_eq!((steps.first(), steps.iter().max()), (Some(&16), Some(&128)), "{steps:?}");
}

#[tokio::test]
async fn leases_are_renewed_with_one_proof_of_the_lead_and_none_waits_for_one_that_ends() {
    let (clock, asked) = (Arc::new(ManualClock::default()), Arc::new(AtomicUsize::new(0)));
    let (store, leases, _tasks) = leader(&clock, engine(&clock, asked.clone())).await;
    let ([long, short, unknown], ttl) = ([1, 2, 3].map(LeaseId), LeaseTtl::clamped(10, 1));
    store.system.grant(long, ttl.unwrap()).await.unwrap();
    store.system.grant(short, LeaseTtl::clamped(1, 1).unwrap()).await.unwrap();
    let renew = async |which: &[LeaseId]| leases.renew(which, Duration::from_secs(60)).await.unwrap();
    asked.store(0, Ordering::Relaxed);
    assert_eq!(renew(&[long, unknown, long]).await, [ttl, None, ttl]);
    assert_eq!(asked.load(Ordering::Relaxed), 1);
    clock.advance(Duration::from_secs(1));
    let (before, behind) = ([long, short, long], [short, long]);
    assert_eq!(tokio::join!(renew(&before), renew(&behind)), (vec![ttl], vec![None]));
    assert!(!leases.exists(short));
}

#[tokio::test]
async fn a_lease_has_after_an_outage_what_it_had_when_the_leaders_own_ran_out() {
    let (clock, secs) = (Arc::new(ManualClock::default()), Duration::from_secs);
    let (store, leases, _tasks) = leader(&clock, engine(&clock, Arc::default())).await;
    let lease = LeaseId(1);
    store.system.grant(lease, LeaseTtl::clamped(10, 1).unwrap()).await.unwrap();
    let left_after = async |time: Duration| {
        clock.advance(time);
        // Its record comes behind the heartbeat that is due.
        store.system.raise(Alarm::NoSpace).await.unwrap();
        leases.remaining(lease).await.unwrap().map(|time| time.left)
    };
    assert_eq!(left_after(secs(60)).await, Some(secs(8)));
    assert_eq!(left_after(secs(1)).await, Some(secs(7)));
    for _ in 0..7 {
        left_after(secs(1)).await;
    }
    assert_eq!(leases.renew(&[lease], secs(60)).await.unwrap(), [None], "and it ends when that is over");
}

#[tokio::test]
async fn a_renewal_waits_for_the_engines_clock_only_until_another_one_may_lead() {
    let clock = Arc::new(ManualClock::default());
    let engine = engine(&clock, Arc::default());
    let (store, leases, _tasks) = leader(&clock, engine.clone()).await;
    store.system.grant(LeaseId(1), LeaseTtl::clamped(10, 1).unwrap()).await.unwrap();
    engine.silence_clock();
    let mut renewal = std::pin::pin!(leases.renew(&[LeaseId(1)], Duration::from_secs(60)));
    for _ in 0..2 {
        assert!(renewal.as_mut().now_or_never().is_none());
        clock.advance(LEADER_LEASE / 2);
    }
    assert_eq!(renewal.now_or_never().unwrap().unwrap_err().message(), "etcdserver: request timed out");
}

#[tokio::test]
async fn no_key_goes_with_its_lease_while_the_store_is_said_to_be_corrupt() {
    let (clock, lease) = (Arc::new(ManualClock::default()), LeaseId(1));
    let (store, leases, _tasks) = leader(&clock, engine(&clock, Arc::default())).await;
    store.system.grant(lease, LeaseTtl::clamped(1, 1).unwrap()).await.unwrap();
    attach_key(&store, lease).await;
    let keys_a_minute_later = async || {
        for _ in 0..6_000 {
            clock.advance(Duration::from_millis(10));
            tokio::task::yield_now().await;
        }
        store.keys.key_count()
    };
    store.system.raise(Alarm::Corrupt).await.unwrap();
    assert_eq!(keys_a_minute_later().await, 1);
    // As one that was let in before the alarm.
    leases.revoke(lease).await.unwrap_err();
    assert_eq!(keys_a_minute_later().await, 1);
    store.system.clear(Alarm::Corrupt).await.unwrap();
    assert_eq!(keys_a_minute_later().await, 0);
}

#[tokio::test]
async fn a_renewal_does_not_wait_for_an_end_that_an_alarm_forbids() {
    let (clock, lease) = (Arc::new(ManualClock::default()), LeaseId(1));
    let (store, leases, _tasks) = leader(&clock, engine(&clock, Arc::default())).await;
    store.system.grant(lease, LeaseTtl::clamped(1, 1).unwrap()).await.unwrap();
    store.system.raise(Alarm::Corrupt).await.unwrap();
    for _ in 0..500 {
        clock.advance(Duration::from_millis(10));
        tokio::task::yield_now().await;
    }
    let refused = leases.renew(&[lease], Duration::ZERO).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: corrupt cluster");
}

#[tokio::test]
async fn nor_for_one_that_has_failed_before_and_the_next_lease_of_that_id_is_waited_for_again() {
    let (clock, lease) = (Arc::new(ManualClock::default()), LeaseId(1));
    let engine = engine(&clock, Arc::default());
    let (store, leases, _tasks) = leader(&clock, engine.clone()).await;
    store.system.grant(lease, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    attach_key(&store, lease).await;
    engine.take_down([KeySpace::default().object_span(&KeyRange::all()).into()]);
    leases.revoke(lease).await.unwrap_err();
    let (asked, patience) = ([lease], Duration::from_secs(60));
    let refused = leases.renew(&asked, patience).now_or_never().unwrap().unwrap_err();
    assert_eq!(refused.message(), "etcdserver: request timed out");
    engine.heal();
    leases.revoke(lease).await.unwrap();
    store.system.grant(lease, LeaseTtl::clamped(1, 1).unwrap()).await.unwrap();
    clock.advance(Duration::from_secs(1));
    assert_eq!(leases.renew(&asked, patience).await.unwrap(), [None]);
}

#[tokio::test]
async fn a_lease_is_kept_alive_also_behind_one_that_cannot_be_revoked() {
    let (clock, [stuck, behind]) = (Arc::new(ManualClock::default()), [1, 2].map(LeaseId));
    let engine = engine(&clock, Arc::default());
    let (store, leases, _tasks) = leader(&clock, engine.clone()).await;
    for lease in [stuck, behind] {
        store.system.grant(lease, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    }
    attach_key(&store, stuck).await;
    engine.take_down([KeySpace::default().object_span(&KeyRange::all()).into()]);
    leases.revoke(stuck).await.unwrap_err();
    let full = leases.remaining(behind).await.unwrap();
    clock.advance(Duration::from_secs(1));
    assert_ne!(leases.remaining(behind).await.unwrap(), full);
    leases.renew(&[stuck, behind], Duration::from_secs(60)).await.unwrap_err();
    assert_eq!(leases.remaining(behind).await.unwrap(), full);
}

#[tokio::test]
async fn a_revocation_that_was_not_even_begun_does_not_count_when_the_lease_ends() {
    let (clock, lease) = (Arc::new(ManualClock::default()), LeaseId(1));
    let engine = engine(&clock, Arc::default());
    let (store, leases, _tasks) = leader(&clock, engine.clone()).await;
    store.system.grant(lease, LeaseTtl::clamped(1, 1).unwrap()).await.unwrap();
    engine.script_commits([CommitFault::NoSpace]);
    leases.revoke(lease).await.unwrap_err();
    clock.advance(Duration::from_secs(1));
    assert_eq!(leases.renew(&[lease], Duration::from_secs(60)).await.unwrap(), [None]);
}
