//! Where the store is that a command is about, and how it is looked at.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::SystemRandom;
use check::Pieces;
use clap::{Args, ValueEnum};
use engine::{CommitError, Engine, FilePlace, ReadError, Snapshot, Verified};
use engine_embedded::{EmbeddedEngine, OpenError, ReadOnlyEngine, create_data_dir};
#[cfg(feature = "tikv")]
use engine_tikv::Collecting;
use layout::KeySpace;
use layout::map::PartitionMap;
use model::Key;
use partition::{Import, ImportFailure};
use thiserror::Error;

use super::splits::SplitArguments;
use crate::config::{Problems, TIKV_GC_LIFETIME_MIN, duration_at_least, refuse_tikv_flags, tikv_addresses};
use crate::data_dir;
use crate::engines::embedded_config;

/// As long as a server keeps old versions unless it is told otherwise.
#[cfg(feature = "tikv")]
const GC_LIFETIME: Duration = Duration::from_secs(600);
/// What the changes of one revision may take on TiKV, which has 8 MiB for a record and what goes with it.
const TIKV_REVISION_BYTES_MAX: usize = 6 << 20;
/// One read of the engine's files takes so many bytes.
const FILE_BYTES_PER_READ: usize = 1 << 20;
/// What a new file system has in it.
const LOST_AND_FOUND: &str = "lost+found";

/// What holds the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum StoreEngine {
    /// Files in the data directory
    #[default]
    Embedded,
    /// A TiKV cluster
    Tikv,
}

/// Where a store is.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreArguments {
    /// The data directory [default: ./orlop-data; variable: ORLOP_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// What every record in the engine begins with [default: nothing; variable: ORLOP_KEY_PREFIX]
    #[arg(long, value_name = "TEXT", value_parser = super::key_space)]
    key_prefix: Option<KeySpace>,
    /// What holds the store [default: embedded; variable: ORLOP_ENGINE, which does not count beside --data-dir]
    #[arg(long, value_name = "NAME")]
    engine: Option<StoreEngine>,
    /// With --engine tikv: the members of PD, as host:port [variable: ORLOP_PD_ENDPOINTS]
    #[arg(long, value_name = "ADDRESSES")]
    pd_endpoints: Option<String>,
    /// With --engine tikv: who signs the certificates of PD and TiKV, PEM [variable: ORLOP_TIKV_CA_FILE]
    #[arg(long, value_name = "FILE")]
    tikv_ca_file: Option<PathBuf>,
    /// With --engine tikv: the certificate to show, PEM [variable: ORLOP_TIKV_CERT_FILE]
    #[arg(long, value_name = "FILE")]
    tikv_cert_file: Option<PathBuf>,
    /// With --engine tikv: its private key, PEM [variable: ORLOP_TIKV_KEY_FILE]
    #[arg(long, value_name = "FILE")]
    tikv_key_file: Option<PathBuf>,
    /// With --engine tikv: as the servers have it. Only a migration goes by it, when it has old versions collected
    /// [default: 10m; variable: ORLOP_TIKV_GC_LIFETIME]
    #[arg(long, value_name = "DURATION", value_parser = gc_lifetime)]
    tikv_gc_lifetime: Option<Duration>,
}

fn gc_lifetime(value: &str) -> Result<Duration, String> {
    duration_at_least(value, TIKV_GC_LIFETIME_MIN)
}

/// Why a store cannot be looked at.
#[derive(Debug, Error)]
pub(crate) enum StoreFailure {
    /// A server uses the directory, or it cannot be used.
    #[error("{}", of_open(.0))]
    Open(#[from] OpenError),
    /// There is something where the data directory is to be.
    #[error(
        "the data directory {} is not empty, and a store is never changed: choose another one with --data-dir, or delete \
         it if it is what an import or a restore has left that broke off",
        .dir.display()
    )]
    NotEmpty { dir: PathBuf },
    /// There is no data directory and none can be made.
    #[error("the data directory {} cannot be used: {source}; choose another one with --data-dir", .dir.display())]
    DataDir { dir: PathBuf, source: std::io::Error },
    /// No engine can be made in a data directory for a new store.
    #[error("{source}; what is in {} is no store, and no server starts on it: delete it", .dir.display())]
    Unmade { dir: PathBuf, source: OpenError },
    /// TiKV is not there, or cannot be used as asked for.
    #[cfg(feature = "tikv")]
    #[error(transparent)]
    Tikv(#[from] engine_tikv::ConnectError),
    /// This program was built without it.
    #[cfg(not(feature = "tikv"))]
    #[error("this orlop was built without TiKV")]
    NotBuilt,
    /// The engine does not answer.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// A store that is looked at: nothing in it changes, neither by this process nor, as it is seen here, by others.
pub(super) struct StoreView {
    pub(super) snapshot: Box<dyn Snapshot>,
    pub(super) space: KeySpace,
    /// Bytes of all records and of the files that they are in, where that is known.
    pub(super) bytes: Option<u64>,
    engine: Opened,
}

impl StoreView {
    /// What is worth checking side by side. A directory is read in the order of its keys.
    pub(super) async fn pieces(&self) -> Result<Pieces, StoreFailure> {
        match &self.engine {
            Opened::Embedded { .. } => Ok(Pieces::default()),
            #[cfg(feature = "tikv")]
            Opened::Tikv { engine } => Ok(Pieces::of(engine.as_ref(), &self.space).await?),
        }
    }

    /// Reads a part of the engine's files over again, where it has some here.
    pub(super) fn verify(&self, place: FilePlace) -> Result<Verified, ReadError> {
        match &self.engine {
            Opened::Embedded { engine } => engine.verify(place, FILE_BYTES_PER_READ),
            #[cfg(feature = "tikv")]
            Opened::Tikv { .. } => Ok(Verified::default()),
        }
    }
}

/// Where a store is to be founded.
pub(super) struct Founding {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) space: KeySpace,
    pub(super) revision_limit: RevisionLimit,
    pub(super) partitions: PartitionMap,
    /// The data directory, where it is marked.
    marked: Option<PathBuf>,
}

/// How large the newest revision of a store that is founded may be: its changes are one record of the log. None in a directory.
#[derive(Clone, Copy)]
pub(super) struct RevisionLimit(Option<usize>);

impl RevisionLimit {
    /// Whether it may have changed these keys.
    pub(super) fn admits<'a>(self, keys: impl Iterator<Item = &'a Key>) -> bool {
        /// Beside its key, at most: four revisions and counts, a lease and two lengths.
        const CHANGE_BYTES: usize = 64;
        self.0.is_none_or(|bytes_max| {
            keys.map(|key| key.as_slice().len() + CHANGE_BYTES).sum::<usize>() <= bytes_max
        })
    }
}

impl Founding {
    /// Begins a store of what was written elsewhere.
    pub(super) async fn import(&self) -> Result<Import, ImportFailure> {
        let import = Import::begin(self.engine.clone(), &SystemRandom, self.space.clone()).await?;
        match self.begun() {
            Ok(()) => Ok(import.with_partitions(self.partitions.clone())),
            Err(failure) => Err(ImportFailure::Write(CommitError::Unavailable(failure.to_string()))),
        }
    }

    /// Whether servers were kept out before anything was written.
    pub(super) fn was_marked(&self) -> bool {
        self.marked.is_some()
    }

    /// Takes the mark away, when there is a record that says that the store is not finished.
    pub(super) fn begun(&self) -> Result<(), StoreFailure> {
        let Some(dir) = &self.marked else { return Ok(()) };
        data_dir::unmark(dir).map_err(|source| StoreFailure::DataDir { dir: dir.clone(), source })
    }
}

/// What has to live as long as its snapshot.
enum Opened {
    Embedded {
        engine: Box<ReadOnlyEngine>,
    },
    #[cfg(feature = "tikv")]
    Tikv {
        engine: Box<engine_tikv::TikvEngine>,
    },
}

impl StoreArguments {
    /// Takes what was left out from the environment, where it is set.
    pub(super) fn complete(&mut self, variables: &[(OsString, OsString)], problems: &mut Problems) {
        // Who names a directory on the command line means the store in it, also where the variables are for one on TiKV: then the
        // prefix is that one's, too.
        if self.engine.is_none() && self.data_dir.is_some() {
            self.engine = Some(StoreEngine::Embedded);
            let names_tikv = |value: &OsString| value.to_string_lossy().trim().eq_ignore_ascii_case("tikv");
            if variables.iter().any(|(name, value)| name == "ORLOP_ENGINE" && names_tikv(value)) {
                self.key_prefix.get_or_insert_default();
            }
        }
        super::complete((&mut self.data_dir, &mut self.key_prefix), variables, problems);
        // Who names another engine on the command line means a store beside the one that the variables are for.
        if self.engine != Some(StoreEngine::Embedded) {
            self.complete_tikv(variables, problems);
        }
        self.check(problems);
    }

    fn complete_tikv(&mut self, variables: &[(OsString, OsString)], problems: &mut Problems) {
        let set = |name| super::variable(variables, name);
        if let (None, Some(value)) = (self.engine, set("ORLOP_ENGINE")) {
            match StoreEngine::from_str(value.to_string_lossy().trim(), true) {
                Ok(engine) => self.engine = Some(engine),
                Err(_) => problems.add("ORLOP_ENGINE: expected embedded or tikv"),
            }
        }
        if self.pd_endpoints.is_none() {
            self.pd_endpoints = set("ORLOP_PD_ENDPOINTS").map(|value| value.to_string_lossy().into_owned());
        }
        for (file, name) in [
            (&mut self.tikv_ca_file, "ORLOP_TIKV_CA_FILE"),
            (&mut self.tikv_cert_file, "ORLOP_TIKV_CERT_FILE"),
            (&mut self.tikv_key_file, "ORLOP_TIKV_KEY_FILE"),
        ] {
            if file.is_none() {
                *file = set(name).map(PathBuf::from);
            }
        }
        if let (None, Some(value)) = (self.tikv_gc_lifetime, set("ORLOP_TIKV_GC_LIFETIME")) {
            match gc_lifetime(&value.to_string_lossy()) {
                Ok(lifetime) => self.tikv_gc_lifetime = Some(lifetime),
                Err(reason) => problems.add(format_args!("ORLOP_TIKV_GC_LIFETIME: {reason}")),
            }
        }
    }

    /// Says what does not fit together.
    fn check(&self, problems: &mut Problems) {
        let files = [&self.tikv_ca_file, &self.tikv_cert_file, &self.tikv_key_file];
        let endpoints = tikv_addresses(self.pd_endpoints.as_deref().unwrap_or_default());
        match endpoints {
            Err(reason) => problems.add(format_args!("--pd-endpoints: {reason}")),
            Ok(endpoints) if endpoints.is_empty() && self.engine() == StoreEngine::Tikv => {
                problems.add("--pd-endpoints: --engine tikv needs to know where PD is");
            }
            Ok(endpoints) if self.engine() != StoreEngine::Tikv => {
                return refuse_tikv_flags(!endpoints.is_empty(), files, problems);
            }
            Ok(_) => {}
        }
        let given = files.iter().filter(|file| file.is_some()).count();
        if given != 0 && given != files.len() {
            problems.add(
                "--tikv-ca-file, --tikv-cert-file, --tikv-key-file: all three have to be given, or none",
            );
        }
    }

    fn engine(&self) -> StoreEngine {
        self.engine.unwrap_or_default()
    }

    /// What to call the store.
    pub(super) fn place(&self) -> String {
        match self.engine() {
            StoreEngine::Embedded => self.data_dir().display().to_string(),
            StoreEngine::Tikv => {
                // The cluster may hold much else.
                let prefix = self.key_prefix.as_ref().map_or("", KeySpace::prefix);
                format!(
                    "TiKV at {} under the prefix {prefix:?}",
                    self.pd_endpoints.as_deref().unwrap_or_default()
                )
            }
        }
    }

    fn data_dir(&self) -> &Path {
        self.data_dir.as_deref().unwrap_or(Path::new(""))
    }

    fn space(&self) -> KeySpace {
        self.key_prefix.clone().unwrap_or_default()
    }

    /// Looks at the store as it is now. A data directory must have no server; nothing in it is changed.
    pub(super) async fn view(&self) -> Result<StoreView, StoreFailure> {
        let space = self.space();
        match self.engine() {
            StoreEngine::Embedded => {
                let engine = ReadOnlyEngine::open(embedded_config(self.data_dir(), &space))?;
                Ok(StoreView {
                    snapshot: engine.snapshot()?,
                    space,
                    bytes: engine.usage().bytes_to_check(),
                    engine: Opened::Embedded { engine: Box::new(engine) },
                })
            }
            #[cfg(feature = "tikv")]
            StoreEngine::Tikv => {
                let engine = self.connect(Collecting::Elsewhere).await?;
                let snapshot = engine.snapshot().await?;
                let engine = Opened::Tikv { engine: Box::new(engine) };
                Ok(StoreView { snapshot, space, bytes: None, engine })
            }
            #[cfg(not(feature = "tikv"))]
            StoreEngine::Tikv => Err(StoreFailure::NotBuilt),
        }
    }

    /// Whether the store is a data directory.
    pub(super) fn is_directory(&self) -> bool {
        self.engine() == StoreEngine::Embedded
    }

    pub(super) fn revision_limit(&self) -> RevisionLimit {
        RevisionLimit((!self.is_directory()).then_some(TIKV_REVISION_BYTES_MAX))
    }

    /// Whether a data directory is empty or not there; before long work, so that it is not for nothing.
    pub(super) fn check_free(&self) -> Result<(), StoreFailure> {
        let dir = self.data_dir().to_owned();
        if self.engine() != StoreEngine::Embedded {
            return Ok(());
        }
        match is_empty(&dir) {
            Ok(true) => Ok(()),
            Ok(false) => Err(StoreFailure::NotEmpty { dir }),
            Err(source) => Err(StoreFailure::DataDir { dir, source }),
        }
    }

    /// The engine for a new store. A data directory must be empty or not there; what is on TiKV is for the caller to see.
    pub(super) async fn found(&self, splits: &SplitArguments) -> Result<Founding, StoreFailure> {
        self.check_free()?;
        self.mark()?;
        self.write(splits).await.map_err(|failure| match failure {
            // Somebody else founds a store there.
            failure @ StoreFailure::Open(OpenError::Locked { .. }) => failure,
            StoreFailure::Open(source) => StoreFailure::Unmade { dir: self.data_dir().to_owned(), source },
            failure => failure,
        })
    }

    /// Marks a data directory without a store, so that no server founds one of what is left if this breaks off.
    pub(super) fn mark(&self) -> Result<(), StoreFailure> {
        if !self.is_directory() {
            return Ok(());
        }
        let dir = self.data_dir();
        let marked = create_data_dir(dir).and_then(|()| data_dir::mark(dir));
        marked.map_err(|source| StoreFailure::DataDir { dir: dir.to_owned(), source })
    }

    /// Whether a data directory is marked.
    pub(super) fn is_marked(&self) -> bool {
        self.is_directory() && data_dir::is_marked(self.data_dir()).unwrap_or(false)
    }

    /// The engine, for who knows what is there.
    pub(super) async fn write(&self, splits: &SplitArguments) -> Result<Founding, StoreFailure> {
        let space = self.space();
        let engine: Arc<dyn Engine> = match self.engine() {
            StoreEngine::Embedded => {
                let dir = self.data_dir();
                create_data_dir(dir)
                    .map_err(|source| StoreFailure::DataDir { dir: dir.to_owned(), source })?;
                Arc::new(EmbeddedEngine::open(embedded_config(dir, &space))?)
            }
            #[cfg(feature = "tikv")]
            StoreEngine::Tikv => Arc::new(self.connect(Collecting::Elsewhere).await?),
            #[cfg(not(feature = "tikv"))]
            StoreEngine::Tikv => return Err(StoreFailure::NotBuilt),
        };
        let marked = self.is_marked().then(|| self.data_dir().to_owned());
        let partitions = splits.partitions(!self.is_directory());
        Ok(Founding { engine, space, revision_limit: self.revision_limit(), partitions, marked })
    }

    /// Has TiKV forget old versions, as a leader does, until this is dropped. A directory needs nobody for that.
    pub(super) async fn keep_forgetting(&self) -> Infallible {
        #[cfg(feature = "tikv")]
        if !self.is_directory() {
            let lifetime = self.tikv_gc_lifetime.unwrap_or(GC_LIFETIME);
            let collect = async || -> Result<(), StoreFailure> {
                Ok(self.connect(Collecting::Here).await?.reclaim().await?)
            };
            loop {
                tokio::time::sleep(engine_tikv::TikvEngine::reclaim_interval(lifetime)).await;
                if let Err(failure) = collect().await {
                    crate::console::say(format_args!("old versions were not given up this time: {failure}"));
                }
            }
        }
        std::future::pending().await
    }

    #[cfg(feature = "tikv")]
    async fn connect(
        &self,
        collecting: Collecting,
    ) -> Result<engine_tikv::TikvEngine, engine_tikv::ConnectError> {
        let tls = match (&self.tikv_ca_file, &self.tikv_cert_file, &self.tikv_key_file) {
            (Some(ca), Some(cert), Some(key)) => {
                Some(engine_tikv::Tls { ca_file: ca.clone(), cert_file: cert.clone(), key_file: key.clone() })
            }
            _ => None,
        };
        // They were found right with the other arguments.
        let endpoints = tikv_addresses(self.pd_endpoints.as_deref().unwrap_or_default()).unwrap_or_default();
        let config = engine_tikv::Config {
            tls,
            gc_lifetime: self.tikv_gc_lifetime.unwrap_or(GC_LIFETIME),
            collecting,
            service: None,
            ..engine_tikv::Config::new(endpoints)
        };
        engine_tikv::TikvEngine::connect(config).await
    }
}

/// Whether there is nothing of anybody's at `dir`. What has anything in it may be a store, or what is left of one.
fn is_empty(dir: &Path) -> std::io::Result<bool> {
    match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
        Ok(mut entries) => {
            Ok(entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND)))
        }
    }
}

fn of_open(error: &OpenError) -> String {
    match error {
        OpenError::Locked { dir, pid } => {
            let holder = pid.map_or_else(String::new, |pid| format!(" (process id {pid})"));
            format!(
                "the data directory {} is in use by another process{holder}, and this command needs it to stay as it is: stop \
                 the server first, or look at a snapshot of the file system",
                dir.display()
            )
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With the environment of a server on TiKV.
    fn completed(mut arguments: StoreArguments) -> (StoreArguments, Problems) {
        let variables =
            [("ORLOP_ENGINE", "TiKV\n"), ("ORLOP_PD_ENDPOINTS", "pd-0:2379"), ("ORLOP_KEY_PREFIX", "blue/")];
        let mut problems = Problems::default();
        arguments.complete(&variables.map(|(name, value)| (name.into(), value.into())), &mut problems);
        (arguments, problems)
    }

    #[test]
    fn who_names_a_directory_means_the_store_in_it_whatever_the_variables_are_for() {
        let copy = StoreArguments { data_dir: Some("/copy".into()), ..StoreArguments::default() };
        let (store, problems) = completed(copy.clone());
        assert_eq!((store.place(), problems), ("/copy".to_owned(), Problems::default()));
        assert_eq!(store.key_prefix.as_ref().map(KeySpace::prefix), Some(""), "that is the other store's");
        let (_, problems) = completed(StoreArguments { pd_endpoints: Some("pd-1:2379".into()), ..copy });
        assert!(problems.to_string().starts_with("--pd-endpoints: is for a store on TiKV"), "{problems}");
    }

    #[test]
    fn a_store_on_tikv_is_called_by_its_prefix_because_others_may_be_beside_it() {
        let (store, problems) = completed(StoreArguments::default());
        let expected = "TiKV at pd-0:2379 under the prefix \"blue/\"".to_owned();
        assert_eq!((store.place(), problems), (expected, Problems::default()));
    }
}
