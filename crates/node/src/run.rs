mod comeback;

use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::Duration;

use base::Failure;
use partition::OpenFailure;
use server::while_waiting;
use thiserror::Error;
use tracing::{info, warn};

use crate::app::{App, StartError, World};
use crate::config::Config;
use crate::console;
use crate::limits::decline_huge_pages;
use crate::listen::{Sockets, open_to_clients};
use crate::name::with_name;
use crate::signals::{Signal, Signals};
use crate::traces::{FLUSH_TIME_MAX, Traces, TracesError};
use crate::{STOP_TIME_MAX, log, raise_open_files};
use comeback::Comeback;

/// The pause before a server that comes back looks again for its files, or its store.
const READ_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How long the runtime waits for blocking work that nobody waits for any more.
const LEFTOVERS_TIME_MAX: Duration = Duration::from_millis(100);

/// Why a process ended with a failure.
#[derive(Debug, Error)]
pub enum RunError {
    /// The runtime or the signals are not to be had.
    #[error("the process cannot be set up: {0}")]
    SetUp(#[from] io::Error),
    /// Traces cannot be made.
    #[error(transparent)]
    Traces(#[from] TracesError),
    /// It could not start.
    #[error(transparent)]
    Start(#[from] Box<StartError>),
    /// It had to stop.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// Starts logging, and serves until a signal or a failure, then drains; a second signal ends that.
///
/// A server that is one of several, and can no longer lead or follow, comes back as one that follows, on the same
/// addresses: nobody has to start it again.
pub fn run(config: &Config) -> Result<(), RunError> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = config.worker_threads {
        runtime.worker_threads(threads.get());
    }
    let runtime = runtime.enable_all().build()?;
    let done = runtime.block_on(serve(config));
    runtime.shutdown_timeout(LEFTOVERS_TIME_MAX);
    done
}

async fn serve(config: &Config) -> Result<(), RunError> {
    let traces = config.tracing.is_on.then(|| Traces::open(&config.tracing)).transpose()?;
    log::start(config.log, traces.as_ref());
    raise_open_files();
    decline_huge_pages();
    let world = World { tracing: traces.as_ref().map(Traces::tracing), ..World::default() };
    #[cfg(feature = "planted")]
    let world = World { clock: crate::clock_faults::wrap(world.clock)?, ..world };
    let mut asked_at = None;
    let served = serve_in(&world, config, &mut asked_at).await;
    if let Some(traces) = traces {
        let taken = asked_at.map_or(Duration::ZERO, |asked_at| world.clock.now().saturating_sub(asked_at));
        let left = STOP_TIME_MAX.saturating_sub(LEFTOVERS_TIME_MAX).saturating_sub(taken);
        // Other threads send: this one has nothing else to do any more.
        traces.flush(left.min(FLUSH_TIME_MAX));
    }
    served
}

/// Notes in `asked_at` when it was asked to stop.
async fn serve_in(world: &World, config: &Config, asked_at: &mut Option<Duration>) -> Result<(), RunError> {
    let mut signals = Signals::listen()?;
    let mut config = with_name(config, world.random.as_ref());
    let sockets = Sockets::bind(&config).await.map_err(|error| Box::new(error.into()))?;
    let mut comeback = Comeback::new(&config);
    loop {
        let begun = world.clock.now();
        let app = tokio::select! {
            app = build(&sockets, &config, world, &comeback) => app.map_err(Box::new)?,
            signal = signals.next() => return stop_early(signal),
        };
        if comeback.is_first() {
            console::greet(&config, &app);
            // Its clients are those of this store: it never comes back to another one.
            config.cluster_id = Some(app.cluster_id());
        }
        comeback.remember(&app);
        let running = app.start();
        tokio::select! {
            () = running.failed() => {}
            signal = signals.next() => {
                info!(signal = signal.name(), "asked to stop");
                *asked_at = Some(world.clock.now());
                // Whoever connects from now on is told at once that nobody is there.
                drop(sockets);
                let Err(failure) = drain(running.drain(), &mut signals).await else { return Ok(()) };
                // What it would have come back from is no failure of one that stops: another server may take over meanwhile.
                return if comeback.can_follow(&failure) { Ok(()) } else { Err(failure.into()) };
            }
        }
        let departure = running.departure();
        let mut draining = pin!(running.drain());
        let drained = tokio::select! {
            drained = &mut draining => drained,
            signal = signals.next() => {
                info!(signal = signal.name(), "asked to stop");
                *asked_at = Some(world.clock.now());
                drop(sockets);
                // Why it had to stop is in the log, and nothing is left to come back from.
                let _ = drain(draining, &mut signals).await;
                return Ok(());
            }
        };
        let Err(failure) = drained else { return Ok(()) };
        let lasted = world.clock.now() - begun;
        let Some(pause) = comeback.decide(&failure, departure, lasted) else {
            return Err(failure.into());
        };
        warn!(error = %failure, ?pause, "this server comes back as one that does not lead");
        tokio::select! {
            () = alive_for(pause, "it is about to come back", &sockets, &comeback, world) => {}
            signal = signals.next() => return stop_early(signal),
        }
    }
}

/// Builds a server. One that comes back waits for files of the engine that it cannot use at the moment: they were right before. And
/// for its store: were it to end, it would be started again without knowing which one that is, and found an empty one for its clients.
async fn build(
    sockets: &Sockets,
    config: &Config,
    world: &World,
    comeback: &Comeback,
) -> Result<App, StartError> {
    loop {
        let error = match App::build_on(sockets, config, world.clone(), comeback.past()).await {
            Err(error) if !comeback.is_first() => error,
            built => return built,
        };
        let why = match error {
            StartError::Engine(_) => "its files cannot be used",
            StartError::Store {
                source: OpenFailure::OtherStore { .. } | OpenFailure::Unfinished, ..
            } => "its store is not there",
            _ => return Err(error),
        };
        warn!(%error, "this server cannot come back yet");
        alive_for(READ_AGAIN_AFTER, why, sockets, comeback, world).await;
    }
}

/// Waits. Meanwhile probes are answered, so that nobody restarts the server.
async fn alive_for(
    pause: Duration,
    why: &'static str,
    sockets: &Sockets,
    comeback: &Comeback,
    world: &World,
) {
    let (tls, peer_tls) = comeback.past().credentials.map_or((None, None), |last| (last.tls, last.peer_tls));
    let listeners = sockets.listeners(tls.as_ref(), peer_tls.as_ref());
    let pause = world.clock.sleep(pause);
    while_waiting(&open_to_clients(&listeners), why, pause).await;
}

fn stop_early(signal: Signal) -> Result<(), RunError> {
    info!(signal = signal.name(), "asked to stop before it served");
    Ok(())
}

/// Drains a server that was asked to stop, unless it is asked a second time.
async fn drain(
    draining: impl Future<Output = Result<(), Failure>>,
    signals: &mut Signals,
) -> Result<(), Failure> {
    tokio::select! {
        drained = draining => drained,
        // Nothing may hold this up, not even what the end of the process would still wait for.
        signal = signals.next() => std::process::exit(signal.exit_code()),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::fs;
    use std::future::pending;
    use std::net::SocketAddr;
    use std::path::{Path, PathBuf};
    use std::pin::Pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use base::Clock;
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio_rustls::TlsConnector;
    use tokio_rustls::rustls::crypto::aws_lc_rs;
    use tokio_rustls::rustls::{ClientConfig, RootCertStore};

    use super::*;
    use crate::config::{Command, EngineKind, Source, read};

    /// A server in memory on a free port.
    struct InMemory;

    impl Source for InMemory {
        fn arguments(&self) -> Vec<OsString> {
            ["--engine=memory", "--listen-client-urls=http://127.0.0.1:0"].map(OsString::from).into()
        }

        fn variables(&self) -> Vec<(OsString, OsString)> {
            Vec::new()
        }

        fn read_file(&self, _: &Path) -> io::Result<String> {
            Err(io::ErrorKind::NotFound.into())
        }
    }

    async fn assert_lives(mut probe: impl AsyncRead + AsyncWrite + Unpin) {
        probe.write_all(b"GET /livez HTTP/1.1\r\n\r\n").await.unwrap();
        let mut answer = [0; 15];
        probe.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"HTTP/1.1 200 OK");
    }

    /// Who sleeps first wakes up when a probe has been answered, and somebody has removed the file.
    struct Removing {
        probed: SocketAddr,
        file: PathBuf,
        is_removed: AtomicBool,
    }

    impl Clock for Removing {
        fn now(&self) -> Duration {
            Duration::ZERO
        }

        fn sleep_until(&self, _: Duration) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
            if self.is_removed.swap(true, Ordering::Relaxed) {
                return Box::pin(pending());
            }
            Box::pin(async {
                assert_lives(TcpStream::connect(self.probed).await.unwrap()).await;
                fs::remove_file(&self.file).unwrap();
            })
        }
    }

    #[tokio::test]
    async fn one_that_comes_back_goes_on_with_the_permissions_that_were_right_last() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("permissions.toml");
        fs::write(&file, "[a]").unwrap();
        let Ok(Command::Serve(mut config)) = read(&InMemory) else { panic!() };
        config.client_permissions_file = Some(file.clone());
        let (sockets, world) = (Sockets::bind(&config).await.unwrap(), World::default());
        let mut comeback = Comeback::new(&config);
        let app = build(&sockets, &config, &world, &comeback).await.unwrap();
        comeback.remember(&app);
        app.start().drain().await.unwrap();
        fs::write(&file, "a typo").unwrap();
        let refused = build(&sockets, &config, &world, &Comeback::new(&config)).await.err().unwrap();
        assert!(matches!(refused, StartError::Permissions(_)), "{refused}");
        build(&sockets, &config, &world, &comeback).await.unwrap().start().drain().await.unwrap();
    }

    #[tokio::test]
    async fn probes_are_answered_by_tls_until_it_comes_back() {
        let dir = tempfile::tempdir().unwrap();
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let file = dir.path().join("server.pem");
        fs::write(&file, own.cert.pem() + &own.signing_key.serialize_pem()).unwrap();
        let Ok(Command::Serve(mut config)) = read(&InMemory) else { panic!() };
        (config.client_tls.cert_file, config.client_tls.key_file) = (Some(file.clone()), Some(file));
        config.listen_client_urls.iter_mut().for_each(|url| url.is_tls = true);
        let (sockets, world) = (Sockets::bind(&config).await.unwrap(), World::default());
        let mut comeback = Comeback::new(&config);
        let app = build(&sockets, &config, &world, &comeback).await.unwrap();
        let address = app.listen_urls().next().unwrap().address;
        comeback.remember(&app);
        app.start().drain().await.unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(own.cert.der().clone()).unwrap();
        let client = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
        let client = client.with_safe_default_protocol_versions().unwrap();
        let client = client.with_root_certificates(roots).with_no_client_auth();
        let probe = async {
            let stream = TcpStream::connect(address).await.unwrap();
            let probe = TlsConnector::from(Arc::new(client)).connect(address.ip().into(), stream).await;
            assert_lives(probe.unwrap()).await;
        };
        tokio::select! {
            () = probe => {}
            // A backstop.
            () = alive_for(Duration::from_secs(60), "", &sockets, &comeback, &world) => panic!("no answer"),
        }
    }

    #[tokio::test]
    async fn only_one_that_comes_back_waits_for_the_files_of_its_engine() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("data");
        fs::write(&file, "no directory").unwrap();
        let Ok(Command::Serve(mut config)) = read(&InMemory) else { panic!() };
        (config.engine, config.data_dir) = (EngineKind::Embedded, file.clone());
        let sockets = Sockets::bind(&config).await.unwrap();
        let probed = sockets.listeners(None, None)[0].url.address;
        let clock = Arc::new(Removing { probed, file, is_removed: AtomicBool::new(false) });
        let world = World { clock, ..World::default() };
        let mut comeback = Comeback::new(&config);
        let refused = build(&sockets, &config, &world, &comeback).await.err().unwrap();
        assert!(matches!(refused, StartError::Engine(_)), "{refused}");
        let failure = Failure { task: "sequencer", reason: "deposed".to_owned() };
        comeback.decide(&failure, None, Duration::ZERO);
        let app = build(&sockets, &config, &world, &comeback).await.unwrap();
        app.start().drain().await.unwrap();
    }
}
