use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Supervisor, TaskKind, time_of_day};
use engine::{Engine, ReadError};
use engine_tikv::{Collecting, ConfigError, ConnectError, OnStandstill, TikvEngine, Tls};
use server::while_waiting;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::app::World;
use crate::config::{Config, TikvConfig};
use crate::listen::{Listening, open_to_clients};

/// The pause between two tries to reach PD, each of which takes some seconds when nothing answers.
const PAUSE: Duration = Duration::from_secs(1);

/// The pause before a leader's first collection, or nobody does one where they change often; and after one that has failed.
const COLLECTION_OVERDUE_MAX: Duration = Duration::from_secs(60);

/// A machine whose time is off by less than this is as good as any.
const OFF_BY: Duration = Duration::from_secs(10);

/// Connects to the cluster, and waits for it if it is not there. Meanwhile whoever asks on `listeners` is told.
pub(super) async fn open(
    config: &Config,
    world: &World,
    known: &engine_tikv::PdMembers,
    listeners: &[Listening],
) -> Result<Arc<dyn Engine>, ConfigError> {
    let settings = engine_tikv::Config { pd_members: known.clone(), ..settings(config, world) };
    let doors = open_to_clients(listeners);
    let connecting = connect(settings, &*world.clock);
    let engine = while_waiting(&doors, "TiKV's PD does not answer", connecting).await?;
    let remedy = if config.tikv.advances_clock { OnStandstill::Advance } else { OnStandstill::Wait };
    Ok(Arc::new(engine.watch_clock(remedy).keep_up()))
}

/// Tells the cluster regularly what it can forget, from when this process leads the store: one process does.
pub(super) fn keep_forgetting(
    config: &Config,
    engine: Arc<dyn Engine>,
    clock: Arc<dyn Clock>,
    (supervisor, leading): (&Supervisor, watch::Receiver<bool>),
) {
    let interval = TikvEngine::reclaim_interval(config.tikv.gc_lifetime);
    let shutdown = supervisor.shutdown().clone();
    let reclaim = move || {
        let engine = engine.clone();
        async move { engine.reclaim().await }
    };
    supervisor.spawn("tikv-gc", TaskKind::Essential, async move {
        let _stops = shutdown.or(forget_old_versions(reclaim, leading, interval, &*clock)).await;
    });
}

fn settings(config: &Config, world: &World) -> engine_tikv::Config {
    let TikvConfig { pd_endpoints, ca_file, cert_file, key_file, gc_lifetime, advances_gc, .. } =
        &config.tikv;
    let tls = match (ca_file, cert_file, key_file) {
        (Some(ca), Some(cert), Some(key)) => {
            Some(Tls { ca_file: ca.clone(), cert_file: cert.clone(), key_file: key.clone() })
        }
        _ => None,
    };
    engine_tikv::Config {
        tls,
        gc_lifetime: *gc_lifetime,
        collecting: if *advances_gc { Collecting::Here } else { Collecting::Elsewhere },
        service: Some(engine_tikv::service_of(config.key_space.prefix())),
        records: Some(config.key_space.all_records().into()),
        clock: world.clock.clone(),
        ..engine_tikv::Config::new(pd_endpoints.clone())
    }
}

async fn connect(settings: engine_tikv::Config, clock: &dyn Clock) -> Result<TikvEngine, ConfigError> {
    let mut waited = false;
    loop {
        match TikvEngine::connect(settings.clone()).await {
            Ok(engine) => {
                if waited {
                    info!("TiKV answers");
                }
                compare_clocks(&engine).await;
                return Ok(engine);
            }
            Err(ConnectError::Config(error)) => return Err(error),
            Err(error @ ConnectError::Unreachable { .. }) => {
                warn!(%error, "waiting for TiKV");
                waited = true;
            }
        }
        clock.sleep(PAUSE).await;
    }
}

/// Tells people when this machine's time is not that of the cluster. Nothing is decided by it.
async fn compare_clocks(engine: &TikvEngine) {
    // Whoever cannot be asked now is asked by all that follows.
    let Ok(of_cluster) = engine.time().await else { return };
    let off_by = time_of_day().abs_diff(of_cluster);
    if off_by >= OFF_BY {
        warn!(
            off_by_secs = off_by.as_secs(),
            "this machine's time is not that of the TiKV cluster: nothing that is stored or answered depends on it, but \
             certificates can be refused, and logs do not fit together; set the clock"
        );
    }
}

/// A time without it costs the cluster space, and nothing else: so it is tried again later.
async fn forget_old_versions<Reclaimed: Future<Output = Result<(), ReadError>>>(
    reclaim: impl Fn() -> Reclaimed,
    mut leading: watch::Receiver<bool>,
    interval: Duration,
    clock: &dyn Clock,
) {
    if leading.wait_for(|leads| *leads).await.is_err() {
        // The store is gone.
        return;
    }
    let soon = interval.min(COLLECTION_OVERDUE_MAX);
    let mut pause = soon;
    loop {
        clock.sleep(pause).await;
        pause = interval;
        if let Err(error) = reclaim().await {
            warn!(%error, "old versions were not given up");
            pause = soon;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use base::ManualClock;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_who_leads_collects_and_soon_after_it_begins_or_has_failed() {
        const INTERVAL: Duration = Duration::from_secs(3_600);
        let (clock, (leads, leading), tries) = (ManualClock::default(), watch::channel(false), Cell::new(0));
        let reclaim = async || match tries.replace(tries.get() + 1) {
            0 => Err(ReadError::Unavailable("PD is away".to_owned())),
            _ => Ok(()),
        };
        let mut forgetting = pin!(forget_old_versions(reclaim, leading, INTERVAL, &clock));
        let mut tries_after = |time| {
            assert!(forgetting.as_mut().now_or_never().is_none());
            clock.advance(time);
            assert!(forgetting.as_mut().now_or_never().is_none());
            tries.get()
        };
        assert_eq!(tries_after(INTERVAL * 2), 0, "it follows");
        leads.send_replace(true);
        assert_eq!([COLLECTION_OVERDUE_MAX; 3].map(&mut tries_after), [1, 2, 2]);
        assert_eq!(tries_after(INTERVAL), 3);
    }
}
