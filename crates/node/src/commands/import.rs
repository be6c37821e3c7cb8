//! `orlop import`: a new data directory from a snapshot of etcd, or of Orlop.

mod failure;
mod load;
mod progress;
#[cfg(test)]
mod tests;
mod whole;

use std::path::PathBuf;

use clap::Args;
use snapshot::ReadError;

use super::OutputFormat;
use super::splits::SplitArguments;
use super::store::StoreArguments;
use crate::console;
use failure::{ImportCommandFailure, LoadFailure};
pub(super) use failure::{MAY_BE_STORE, run_again};
use load::{Loaded, Survey};
use progress::Progress;

pub(super) const ABOUT: &str = "\
Makes a data directory, or a store on a TiKV cluster, of a snapshot: a file from `etcdctl snapshot save`, of etcd or of Orlop, or etcd's own file
(member/snap/db of a member that was stopped with SIGTERM).

Keys, values, versions, revisions and leases stay as they are. History before the newest revision is given up and marked
as compacted: clients that watch from there are told so and list anew.";

pub(super) const DETAILS: &str = "\
The directory must be empty or not there; on TiKV nothing may be under the key prefix. An import that breaks off leaves what
no server starts on: delete it, or choose another place, and import again. Leases get their whole time to live when a server starts.

etcd's own file has a write a moment after etcd has acknowledged it; until then only its log has, member/wal. So it is
imported from where etcd has it, and refused while an etcd runs on it, or when the log has more, as after a crash: start that
etcd once more, and stop it. --skip-hash-check takes the file as it is, or a copy without the log.

Users and roles of etcd have nothing that corresponds to them: a snapshot that has any is refused.

Example: move what an etcd holds into Orlop
  etcdctl snapshot save etcd.db
  orlop import --from-snapshot etcd.db --data-dir /var/lib/orlop
  orlop --data-dir /var/lib/orlop

Example: go back to a snapshot that is some hours old, while clients have seen later revisions
  orlop import --from-snapshot old.db --data-dir /var/lib/orlop --bump-revision 1000000000

With -o json the last line is an object with keys, leases and revision.

Exit codes: 0 everything is imported, 1 nothing that can be served is, 64 the command line is wrong.";

/// The arguments of `orlop import`.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct ImportArguments {
    /// The snapshot
    #[arg(long, value_name = "FILE")]
    from_snapshot: PathBuf,
    #[command(flatten)]
    pub(super) store: StoreArguments,
    #[command(flatten)]
    pub(super) splits: SplitArguments,
    /// Go on so many revisions above the snapshot's, so that no client meets a revision again that it has seen
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..))]
    bump_revision: i64,
    /// Mark history as compacted, which is always done; for command lines that are written for etcdutl
    #[arg(long)]
    mark_compacted: bool,
    /// Take etcd's own file, or a copy of it, also where writes may be missing that etcd has acknowledged
    #[arg(long)]
    skip_hash_check: bool,
    /// The form of what is printed at the end
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: OutputFormat,
}

/// Imports, and says what.
pub(super) async fn run(arguments: &ImportArguments) -> Result<(), ImportCommandFailure> {
    let loaded = import(arguments).await?;
    let Loaded { keys, leases, revision } = loaded;
    let to = arguments.store.place();
    let said = match arguments.output {
        OutputFormat::Text => {
            format!("imported {keys} keys and {leases} leases, at revision {revision}, to {to}\n")
        }
        OutputFormat::Json => {
            let said =
                serde_json::json!({ "keys": keys, "leases": leases, "revision": revision.get(), "to": to });
            format!("{said}\n")
        }
    };
    console::tell(&said);
    Ok(())
}

async fn import(arguments: &ImportArguments) -> Result<Loaded, ImportCommandFailure> {
    let file = &arguments.from_snapshot;
    let place = arguments.store.place();
    arguments.store.check_free()?;
    let mut progress = Progress::default();
    progress.phase("checking the snapshot");
    let snapshot = whole::open(file, arguments.skip_hash_check)?;
    let of_file =
        |error: ReadError| ImportCommandFailure::Snapshot { file: file.clone(), source: error.into() };
    if snapshot.has_auth().map_err(of_file)? {
        return Err(ImportCommandFailure::Auth { file: file.clone() });
    }
    progress.phase("reading the keys");
    let survey = Survey::of(&snapshot, &mut progress).map_err(|failure| failure.of(file, &place))?;
    let revision = survey.revision.bumped(arguments.bump_revision);
    let revision = revision.ok_or(ImportCommandFailure::Revision(arguments.bump_revision))?;
    let changed = || survey.changed_at(revision);
    if !arguments.store.revision_limit().admits(changed()) {
        return Err(ImportCommandFailure::LargeRevision(changed().count()));
    }

    let founding = arguments.store.found(&arguments.splits).await?;
    let loaded = async {
        let import = founding.import().await;
        let import = import.map_err(if founding.was_marked() {
            LoadFailure::Import
        } else {
            LoadFailure::NotBegun
        })?;
        progress.phase("writing the keys");
        survey.load(&snapshot, import, revision, &mut progress).await
    };
    let loaded = loaded.await.map_err(|failure| failure.of(file, &place));
    founding.engine.close().await;
    progress.end();
    loaded
}
