//! `orlop top`: what a server does now.

mod format;
mod live;
mod screen;
mod sections;
mod source;
mod summary;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use base::{Clock, SystemClock};
use clap::Args;
use server::observe::State;
use thiserror::Error;

use super::OutputFormat;
use super::client::{ClientFailure, ClientTlsArguments};
use crate::console;
use screen::View;
use source::{LookFailure, Source};
use summary::Summary;

pub(super) const ABOUT: &str = "\
Shows what a server does now: rates and latencies of its calls, the hottest prefixes of keys, the partitions with their
owners, the slowest watchers, and the members.

It is asked at one of its --listen-metrics-urls. Nothing is changed, and no values are shown.";

pub(super) const DETAILS: &str = "\
On a terminal it goes on until q or Ctrl-C. A server that goes away is asked again and again until it is back. With -o, or
where standard output is no terminal, it looks twice, prints what happened in between, and ends.

A server counts what it carries out itself, and only the one that leads knows all members: look at each. -o json prints
one object with what the terminal shows and more; what is not known is null.

Example: a server on this machine that was started with --listen-metrics-urls http://127.0.0.1:2381
  orlop top

Example: another one, by TLS, what it did in ten seconds
  orlop top --endpoint https://10.0.0.5:2381 --cacert ca.crt --interval 10 -o json

Exit codes: 0 it was shown, 1 the server does not answer or the terminal cannot be used, 64 the command line is wrong.";

/// The shortest interval: a server puts its state together twice a second at most.
const INTERVAL_SECS_MIN: f64 = 0.5;
/// The longest interval: an hour.
const INTERVAL_SECS_MAX: f64 = 3600.0;

/// The arguments of `orlop top`.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct TopArguments {
    /// The server: one of its --listen-metrics-urls
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:2381")]
    endpoint: String,
    #[command(flatten)]
    tls: ClientTlsArguments,
    /// Seconds between two looks; rates and latencies are of this time
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = interval)]
    interval: Duration,
    /// Print once in this form instead of going on
    #[arg(short = 'o', long, value_name = "FORMAT")]
    output: Option<OutputFormat>,
}

/// Why nothing more is shown.
#[derive(Debug, Error)]
enum TopFailure {
    #[error(transparent)]
    Client(#[from] ClientFailure),
    #[error("{url}: {source}")]
    Look { url: String, source: LookFailure },
    #[error("the terminal: {0}")]
    Terminal(#[from] std::io::Error),
    #[error("the summary cannot be written as JSON: {0}")]
    Json(#[from] serde_json::Error),
}

/// Shows, until it is told to stop, or once.
pub(super) async fn run(arguments: &TopArguments) -> ExitCode {
    match top(arguments).await {
        Ok(text) => console::print(&text),
        Err(failure) => console::complain(&failure),
    }
}

/// What is to be printed in the end.
async fn top(arguments: &TopArguments) -> Result<String, TopFailure> {
    let source = Source::of(&arguments.endpoint, &arguments.tls)?;
    if arguments.output.is_none() && std::io::stdout().is_terminal() && std::io::stdin().is_terminal() {
        live::run(&source, arguments.interval, arguments.endpoint.clone()).await?;
        return Ok(String::new());
    }
    let summary = look_twice(&source, arguments).await?;
    match arguments.output {
        Some(OutputFormat::Json) => Ok(format!("{}\n", serde_json::to_string(&summary)?)),
        Some(OutputFormat::Text) | None => {
            let view = View { url: arguments.endpoint.clone(), summary: Some(summary), lost: None };
            Ok(screen::text(&view))
        }
    }
}

async fn look_twice(source: &Source, arguments: &TopArguments) -> Result<Summary, TopFailure> {
    let look = async || -> Result<State, TopFailure> {
        let failed = |source| TopFailure::Look { url: arguments.endpoint.clone(), source };
        source.look().await.map_err(failed)
    };
    let before = look().await?;
    SystemClock.sleep(arguments.interval).await;
    Ok(Summary::of(Some(&before), look().await?))
}

/// Reads an interval for clap.
fn interval(text: &str) -> Result<Duration, String> {
    let wrong =
        || format!("{text:?} is no number of seconds from {INTERVAL_SECS_MIN} to {INTERVAL_SECS_MAX}");
    let seconds: f64 = text.parse().map_err(|_| wrong())?;
    match (INTERVAL_SECS_MIN..=INTERVAL_SECS_MAX).contains(&seconds) {
        true => Ok(Duration::from_secs_f64(seconds)),
        false => Err(wrong()),
    }
}
