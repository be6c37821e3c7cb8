//! Log records go to standard error: lines to read, or JSON.

mod backlog;
mod panics;
mod repeats;

use std::io::{IsTerminal, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::{FilterExt, Targets};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

use base::TRACE;

use crate::config::{LogConfig, LogFormat};
use crate::traces::Traces;
use backlog::Backlog;
pub use panics::take_panics;
use repeats::Repeats;

/// Libraries that write several records for each request below this level: with `debug` one wants to read ours.
const QUIET: [&str; 4] = ["h2", "hyper", "hyper_util", "tower"];
/// For how long a process that ends waits until its log is written.
const LOG_FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// Of the process, once it logs.
static BACKLOG: OnceLock<Option<Arc<Backlog>>> = OnceLock::new();

/// Starts logging, and traces if there are any. Only the first call of a process has an effect.
pub fn start(config: LogConfig, traces: Option<&Traces>) {
    let targets = Targets::new().with_default(LevelFilter::from_level(config.level));
    let quiet = config.level.min(Level::INFO);
    let targets = QUIET.iter().fold(targets, |targets, target| targets.with_target(*target, quiet));
    // It tells of each connection that it makes.
    let targets = match config.level {
        Level::INFO => targets.with_target("tikv_client", Level::WARN),
        _ => targets,
    };
    // It warns of what a stranger has sent before any certificate, and quotes all of it. The server says why a handshake failed.
    let targets = match config.level {
        Level::DEBUG | Level::TRACE => targets,
        _ => targets.with_target("rustls", Level::ERROR),
    };
    // Spans of traces would otherwise be made for logs too, of every request.
    let targets = targets.with_target(TRACE, LevelFilter::OFF);
    let writer = match BACKLOG.get_or_init(|| Backlog::start(std::io::stderr())) {
        Some(backlog) => BoxMakeWriter::new(backlog.clone()),
        None => BoxMakeWriter::new(std::io::stderr),
    };
    let lines = tracing_subscriber::fmt::layer().with_writer(writer);
    let lines: Box<dyn Layer<Registry> + Send + Sync> = match config.format {
        LogFormat::Human => lines.with_ansi(in_colour()).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_span_list(false).boxed(),
    };
    // With `debug` one wants to read all.
    let repeats = (config.level <= Level::INFO).then(Repeats::start).flatten();
    // Fails only when logging was started already.
    let registry = tracing_subscriber::registry().with(lines.with_filter(targets.and(repeats)));
    let _ = match traces {
        None => registry.try_init(),
        Some(traces) => registry.with(traces.layer()).try_init(),
    };
}

/// Waits until what was logged is written, for a second at most: a thread of its own does that.
pub fn flush() {
    if let Some(Some(backlog)) = BACKLOG.get() {
        backlog.flush_within(LOG_FLUSH_TIME_MAX);
    }
}

/// Writes a text to standard output, and waits for that a second at most: an output that is closed, or that nobody reads, is no
/// reason not to serve.
pub(crate) fn print_in_passing(text: &str) {
    if let Some(backlog) = Backlog::start(std::io::stdout()) {
        let _ = (&*backlog).write_all(text.as_bytes());
        backlog.flush_within(LOG_FLUSH_TIME_MAX);
    }
}

/// Writes a text to standard error, behind the records before it if the process logs.
pub(crate) fn write(text: &str) {
    // With standard error closed there is nobody left to tell.
    let _ = match BACKLOG.get() {
        Some(Some(backlog)) => (&**backlog).write_all(text.as_bytes()),
        _ => std::io::stderr().write_all(text.as_bytes()),
    };
}

/// Colour is for terminals, and for people who did not ask for none (no-color.org).
fn in_colour() -> bool {
    std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
