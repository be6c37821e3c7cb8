//! While PD's clock stands still.

use std::time::Duration;

use base::{Clock, SystemClock};
use engine::Engine;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use crate::OnStandstill;

#[tokio::test(flavor = "multi_thread")]
async fn however_many_advance_it_it_is_slower_than_time_so_that_pds_machine_catches_up() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    cluster.admin("/stand?ms=3600000").await;
    let mut watching = Vec::new();
    for _ in 0..5 {
        watching.push(cluster.connect().await.watch_clock(OnStandstill::Advance));
        // Out of step with one another.
        sleep(Duration::from_millis(100)).await;
    }
    let stood_at = watching[0].time().await.unwrap();
    // The last moment at which it is known to have stood there.
    let mut since = SystemClock.now();
    let advancing = async {
        loop {
            let asked_at = SystemClock.now();
            match watching[0].time().await.unwrap() - stood_at {
                Duration::ZERO => since = asked_at,
                moved if moved >= Duration::from_secs(1) => return moved,
                _ => {}
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let moved = timeout(Duration::from_secs(300), advancing).await.unwrap();
    let took = SystemClock.now() - since;
    assert!(moved < took, "by {moved:?} in {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_to_advance_it_is_quoted() {
    let cluster = Cluster::with_faults();
    let engine = cluster.connect().await;
    cluster.admin("/inject?method=ResetTS&kind=refuse").await;
    let refused = engine.shared().pd.advance_clock(1).await.unwrap_err();
    assert_eq!(refused.to_string(), "PD: /pd/api/v1/admin/reset-ts: 403 Forbidden: injected: not executed");
    engine.shared().pd.advance_clock(1).await.unwrap();
}
