//! `orlop backup`: the state of a running store at one revision, in a file.

mod changes;
mod copy;
mod failure;
mod file;
mod paced;
mod previous;
mod written_again;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use backup::{Head, Totals};
use clap::Args;
use serde_json::json;

use super::OutputFormat;
use super::bar::Bar;
use super::client::ClientArguments;
use crate::console;
use copy::Source;
use failure::BackupFailure;
use file::{Begun, Resumed, Target};
use previous::Previous;

pub(super) const ABOUT: &str = "\
Writes the state of a running store at one revision into a file: keys, values, versions, revisions and leases.

Reads and writes go on meanwhile. The file is compressed, and every block of it has a checksum. It is written under the name
FILE.partial and gets its own name when all of it is durable.

With --since PREVIOUS it has the values that changed since that backup, and of everything else only the names of the keys. It
does not matter what the server has compacted since.";

pub(super) const DETAILS: &str = "\
A file that exists is never overwritten. A backup that broke off leaves FILE.partial: --resume goes on with it at the same
revision, as long as the server has not compacted that; else delete it and begin anew.

`orlop restore --dry-run FILE` checks a backup. History is not in it. One that was made with --since is restored together with
those that it goes on from: `orlop restore FULL.backup NEXT.backup`. PREVIOUS may itself be one of these; it is read to its end
meanwhile. A store that was restored is another one: begin with a full backup there.

Example: a full backup, and each day what changed since the last one
  orlop backup --to sunday.backup
  orlop backup --since sunday.backup --to monday.backup
  orlop backup --since monday.backup --to tuesday.backup

Example: every hour, from a job
  orlop backup --endpoints https://10.0.0.5:2379 --cacert ca.pem --cert client.pem --key client.key \\
    --to /backups/orlop-$(date +%F-%H).backup

Exit codes: 0 the backup is whole and durable, 1 there is none, 64 the command line is wrong.";

/// The arguments of `orlop backup`.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct BackupArguments {
    #[command(flatten)]
    client: ClientArguments,
    /// The file to write, or a directory to put one in
    #[arg(long, value_name = "FILE|DIR")]
    to: PathBuf,
    /// Write only the values that changed since this backup
    #[arg(long, value_name = "PREVIOUS")]
    since: Option<PathBuf>,
    /// Go on with what a backup that broke off has left
    #[arg(long)]
    resume: bool,
    /// The form of what is printed at the end
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: OutputFormat,
}

/// Backs up, and says what.
pub(super) async fn run(arguments: &BackupArguments) -> ExitCode {
    match backup(arguments).await {
        Ok((file, head, totals)) => console::report(&said(&file, &head, totals, arguments.output)),
        Err(failure) => console::complain(&failure),
    }
}

fn said(file: &Path, head: &Head, totals: Totals, output: OutputFormat) -> String {
    let (Head { revision, since, .. }, Totals { keys, leases, kept, .. }) = (head, totals);
    let since = since.as_ref().map(|since| since.revision);
    let file = file.display();
    match (output, since) {
        (OutputFormat::Json, _) => {
            let file = file.to_string();
            let said = json!({
                "file": file, "keys": keys, "kept": kept, "leases": leases, "revision": revision, "since": since
            });
            format!("{said}\n")
        }
        (OutputFormat::Text, None) => {
            format!("backed up {keys} keys and {leases} leases at revision {revision} to {file}\n")
        }
        (OutputFormat::Text, Some(since)) => {
            let changed = keys - kept;
            format!(
                "backed up {keys} keys, of which {changed} changed since revision {since}, and {leases} leases at revision \
                 {revision} to {file}\n"
            )
        }
    }
}

async fn backup(arguments: &BackupArguments) -> Result<(PathBuf, Head, Totals), BackupFailure> {
    let mut source = Source::new(arguments.client.connect().await?);
    let previous = arguments.since.as_deref().map(Previous::open).transpose()?;
    if arguments.resume {
        let target = Target::of(&arguments.to)?;
        let begun = match target.resume(previous.as_ref().map(Previous::since))? {
            Resumed::Part(begun) => begun,
            Resumed::Whole(file, head, totals) => {
                source.is_of(head.cluster_id).await?;
                check_complete(&head, totals, &target)?;
                target.keep(file)?;
                return Ok((target.file().to_owned(), head, totals));
            }
        };
        source.is_of(begun.head.cluster_id).await?;
        source.has_copied(&begun, &target).await.map_err(|failure| failure.of_resumed(&target))?;
        if let Some(previous) = &previous {
            previous.is_before(&begun.head)?;
        }
        return finish((source, previous), target, begun).await;
    }
    let mut head = source.head().await?;
    // Leases have no revision. One that a key hangs on was there at the head's: it is in this list, or has ended since, and is
    // restored as one that is about to.
    let leases = source.leases().await?;
    if let Some(previous) = &previous {
        previous.is_before(&head)?;
        head.since = Some(previous.since());
    }
    let target = Target::new(&arguments.to, &head)?;
    let begun = target.begin(head, &leases)?;
    finish((source, previous), target, begun).await
}

async fn finish(
    (mut source, previous): (Source, Option<Previous>),
    target: Target,
    mut begun: Begun,
) -> Result<(PathBuf, Head, Totals), BackupFailure> {
    let bar = Bar::of_keys(begun.head.keys);
    bar.phase("backing up");
    bar.add(begun.keys);
    let copied = match previous {
        Some(previous) => source.changes(&mut begun, previous, (&target, &bar)).await,
        None => source.keys(&mut begun, &target, &bar).await,
    };
    copied.map_err(|failure| failure.left(&target))?;
    let Begun { head, writer, .. } = begun;
    let (out, totals) = writer.finish().map_err(|error| target.write_failure(error).left(&target))?;
    check_complete(&head, totals, &target)?;
    target.keep(out.file)?;
    Ok((target.file().to_owned(), head, totals))
}

/// The server has counted by its index. At a revision which that has forgotten it lists what the engine has records of, and does not notice one that is lost.
fn check_complete(head: &Head, totals: Totals, target: &Target) -> Result<(), BackupFailure> {
    match totals.keys == head.keys {
        true => Ok(()),
        false => Err(BackupFailure::Incomplete { sent: totals.keys, counted: head.keys }.left(target)),
    }
}
