//! Giving space back, in a task of its own: etcdctl waits 5 s unless it is told otherwise, and the work goes on behind that, as in etcd.

use std::sync::Arc;

use base::TaskKind;
use engine::Engine;
use partition::{ReadFailure, Store};
use tokio::sync::{Mutex, Semaphore, oneshot};
use tonic::Status;
use tracing::{info, warn};

use crate::backend::Backend;
use crate::error::EtcdError;
use crate::failure;

/// One is carried out, and one waits for that. Who comes third waits with its call: the second has not begun, and will do its work too.
const DEFRAGMENTATIONS_MAX: usize = 2;

/// Those that are not over.
pub(crate) struct Defragmentations {
    places: Arc<Semaphore>,
    turn: Mutex<()>,
}

impl Default for Defragmentations {
    fn default() -> Defragmentations {
        Defragmentations { places: Arc::new(Semaphore::new(DEFRAGMENTATIONS_MAX)), turn: Mutex::default() }
    }
}

/// Waits for the defragmentation that is under way, if there is one, and then for one of its own.
pub(super) async fn run(backend: &Arc<Backend>) -> Result<(), Status> {
    let place = backend.defragmentations.places.clone().acquire_owned().await;
    let (answer, answered) = oneshot::channel();
    let own = backend.clone();
    backend.supervisor.spawn("defragmentation", TaskKind::Request, async move {
        let Backend { store, engine, clock, metrics, stopping, defragmentations, .. } = own.as_ref();
        let turn = defragmentations.turn.lock().await;
        info!("giving space back");
        let (metrics, begun) = (&metrics.maintenance, clock.now());
        metrics.defragmenting.inc();
        let given = stopping.or(give_space_back(store, engine.as_ref())).await;
        metrics.defragmenting.dec();
        match &given {
            Ok(Ok(())) => metrics.defragment_secs.observe(clock.now().saturating_sub(begun)),
            Ok(Err(error)) => warn!(%error, "not all space was given back"),
            Err(_) => {}
        }
        drop((turn, place));
        if let Ok(given) = given {
            // Its client may have gone.
            let _ = answer.send(given);
        }
    });
    answered.await.map_err(|_| EtcdError::Stopped)?.map_err(failure::read)
}

/// Deletes what only watchers before the compacted revision need, and has the engine give back what deleted records took.
async fn give_space_back(store: &Store, engine: &dyn Engine) -> Result<(), ReadFailure> {
    let leads = *store.leading().borrow();
    let freed = if leads { store.keys.free_replaced().await } else { Ok(()) };
    let mut reclaimed = engine.reclaim().await;
    if freed.is_err() {
        // A full disk may have had no room even for deletions, and have some now, also when a part of it cannot be read.
        store.keys.free_replaced().await?;
        reclaimed = engine.reclaim().await;
    }
    Ok(reclaimed?)
}
