use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::Supervisor;
use engine::{Engine, MemoryEngine};
use engine_embedded::{EmbeddedEngine, OpenError, Siblings, create_data_dir};
use layout::KeySpace;
use server::{Metrics, while_waiting};
use thiserror::Error;
use tokio::sync::watch;

use crate::app::{Past, World};
use crate::config::{Config, EngineKind};
use crate::data_dir;
use crate::listen::{Listening, open_to_clients};
use crate::metrics::EngineObserver;

#[cfg(feature = "tikv")]
mod tikv;

/// Why a server is not ready yet that reads its data.
pub(crate) const BEING_LOADED: &str = "the store is being loaded";

/// Why an engine could not be opened.
#[derive(Debug, Error)]
pub enum EngineError {
    /// There is no data directory and none can be made.
    #[error("the data directory {} cannot be created: {source}; choose another one with --data-dir", .dir.display())]
    DataDir {
        /// The directory.
        dir: PathBuf,
        /// What the operating system answered.
        source: io::Error,
    },
    /// There is what an import, a restore or a migration has left that broke off before there was a store.
    #[error(
        "an import was begun in {} and not finished: delete the directory, and import again. What `orlop migrate` has begun it \
         goes on with", .dir.display()
    )]
    Unfinished {
        /// The directory.
        dir: PathBuf,
    },
    /// An etcd keeps its data there. An empty store beside it would look like all of it were lost.
    #[error(
        "the data directory {} is etcd's, and Orlop does not read it: choose another one with --data-dir, and move the data there \
         with `orlop migrate` from a running etcd, or with `orlop import`", .dir.display()
    )]
    Etcd {
        /// The directory.
        dir: PathBuf,
    },
    /// A certain store is asked for, and there is none.
    #[error("--cluster-id names a store, and there is none in the data directory {}: is its disk mounted?", .dir.display())]
    Absent {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The faults that a suite asks for cannot be read.
    #[cfg(feature = "planted")]
    #[error("{0}")]
    Faults(String),
    /// TiKV cannot be used as it was asked for.
    #[cfg(feature = "tikv")]
    #[error(transparent)]
    Tikv(#[from] engine_tikv::ConfigError),
    /// This program was built without it.
    #[cfg(not(feature = "tikv"))]
    #[error("this orlop was built without TiKV")]
    NotBuilt,
    /// Opening broke off.
    #[error("opening the data directory {} broke off: {reason}", .dir.display())]
    BrokenOff {
        /// The directory.
        dir: PathBuf,
        /// What the thread left behind.
        reason: String,
    },
}

/// Opens the engine that the configuration names.
pub(crate) async fn open_engine(
    config: &Config,
    (world, past): (&World, &Past),
    metrics: &Metrics,
    listeners: &[Listening],
) -> Result<Arc<dyn Engine>, EngineError> {
    match config.engine {
        #[cfg(feature = "tikv")]
        EngineKind::Tikv => Ok(tikv::open(config, world, &past.pd_members, listeners).await?),
        #[cfg(not(feature = "tikv"))]
        EngineKind::Tikv => {
            let _ = past;
            Err(EngineError::NotBuilt)
        }
        EngineKind::Memory => Ok(Arc::new(MemoryEngine::new())),
        // Before any file is made: they would be in the way of a mount, or of a restore.
        EngineKind::Embedded
            if config.cluster_id.is_some() && matches!(has_engine(&config.data_dir), Ok(false)) =>
        {
            Err(EngineError::Absent { dir: config.data_dir.clone() })
        }
        EngineKind::Embedded => {
            let settings = engine_embedded::Config {
                quota_bytes: Some(config.quota_backend_bytes).filter(|quota| *quota > 0),
                clock: world.clock.clone(),
                random: world.random.clone(),
                observer: Some(Arc::new(EngineObserver::new(metrics.clone()))),
                ..embedded_config(&config.data_dir, &config.key_space)
            };
            let doors = open_to_clients(listeners);
            let engine = while_waiting(&doors, BEING_LOADED, open_embedded(settings)).await?;
            #[cfg(feature = "planted")]
            let engine =
                crate::engine_faults::wrap(engine, world.clock.clone()).map_err(EngineError::Faults)?;
            Ok(engine)
        }
    }
}

/// Begins what the engine needs done regularly by the process that leads the store, from when `leading` says so.
pub(crate) fn tend(
    config: &Config,
    world: &World,
    engine: &Arc<dyn Engine>,
    (supervisor, leading): (&Supervisor, watch::Receiver<bool>),
) {
    #[cfg(feature = "tikv")]
    if config.engine == EngineKind::Tikv {
        tikv::keep_forgetting(config, engine.clone(), world.clock.clone(), (supervisor, leading));
    }
    #[cfg(not(feature = "tikv"))]
    let _ = (config, world, engine, supervisor, leading);
}

/// The default settings of an embedded engine for the records of `space`.
pub(crate) fn embedded_config(dir: &Path, space: &KeySpace) -> engine_embedded::Config {
    let [of_index, of_objects] = space.sibling_prefixes();
    let siblings = Siblings::new(of_index, of_objects).expect("index records lie below objects");
    engine_embedded::Config { siblings, ..engine_embedded::Config::new(dir) }
}

async fn open_embedded(settings: engine_embedded::Config) -> Result<Arc<dyn Engine>, EngineError> {
    let dir = settings.dir.clone();
    let unreadable = |source| OpenError::Unreadable { dir: dir.clone(), source };
    // There may be one that this user does not see: another one would begin empty.
    if let Err(source) = dir.try_exists()
        && source.kind() == io::ErrorKind::PermissionDenied
    {
        return Err(unreadable(source).into());
    }
    create_data_dir(&dir).map_err(|source| EngineError::DataDir { dir: dir.clone(), source })?;
    if data_dir::is_marked(&dir).map_err(unreadable)? {
        return Err(EngineError::Unfinished { dir });
    }
    if is_of_etcd(&dir).map_err(unreadable)? {
        return Err(EngineError::Etcd { dir });
    }
    // Opening reads files: not on a thread that serves.
    match tokio::task::spawn_blocking(move || EmbeddedEngine::open(settings)).await {
        Ok(opened) => Ok(Arc::new(opened?)),
        Err(error) => Err(EngineError::BrokenOff { dir, reason: error.to_string() }),
    }
}

/// Whether an etcd keeps its data in a directory, and no Orlop does.
fn is_of_etcd(dir: &Path) -> io::Result<bool> {
    Ok(dir.join("member").try_exists()? && !has_engine(dir)?)
}

fn has_engine(dir: &Path) -> io::Result<bool> {
    dir.join("FORMAT").try_exists()
}
