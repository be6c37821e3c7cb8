use base::{ManualClock, SeededRandom, Supervisor, TaskKind};
use engine::MemoryEngine;
use layout::KeySpace;
use partition::{LeaderLease, Settings, World};
use prometheus_client::registry::Registry;

use super::*;

#[tokio::test]
async fn a_lease_has_after_an_outage_what_it_had_when_the_leaders_own_ran_out() {
    let (clock, secs) = (Arc::new(ManualClock::default()), Duration::from_secs);
    let supervisor = Supervisor::new(Shutdown::new());
    let of_engine = clock.clone();
    let world = World {
        engine: Arc::new(MemoryEngine::new().with_time(move || of_engine.now())),
        clock: clock.clone(),
        random: Arc::new(SeededRandom::new(1)),
        supervisor: supervisor.clone(),
    };
    let leader_lease = Some(LeaderLease { length: secs(2) });
    let store = Store::open(world, Settings { leader_lease, ..Settings::new(KeySpace::default()) });
    let store = store.await.unwrap();
    let metrics = Metrics::new(&mut Registry::default());
    let (leases, driver) = Leases::start(&store, clock.clone(), metrics, supervisor.shutdown().clone());
    supervisor.spawn("leases", TaskKind::Essential, driver);
    let lease = LeaseId(1);
    store.system.grant(lease, LeaseTtl::clamped(10, 1).unwrap()).await.unwrap();
    let left_after = async |time: Duration| {
        clock.advance(time);
        // Its record comes behind the heartbeat that is due.
        store.system.raise(layout::system::Alarm::NoSpace).await.unwrap();
        leases.remaining(lease).await.unwrap().map(|time| time.left)
    };
    assert_eq!(left_after(secs(60)).await, Some(secs(8)));
    assert_eq!(left_after(secs(1)).await, Some(secs(7)));
    for _ in 0..7 {
        left_after(secs(1)).await;
    }
    assert_eq!(leases.renew(lease, secs(60)).await.unwrap(), None, "and it ends when that is over");
}
