//! `orlop restore`: a new store from a backup, or from several that go on from one another.

mod files;

use std::collections::HashSet;
use std::path::PathBuf;
use std::process::ExitCode;

use backup::{Head, Record, Totals};
use clap::Args;
use layout::system::LeaseRecord;
use model::{LeaseId, Revision};
use partition::{Import, ImportFailure};
use serde_json::json;
use thiserror::Error;

use super::OutputFormat;
use super::bar::Bar;
use super::import::{MAY_BE_STORE, run_again};
use super::splits::SplitArguments;
use super::store::{StoreArguments, StoreFailure};
use crate::console;
use files::{FileFailure, Files};

pub(super) const ABOUT: &str = "\
Makes a new store of a backup that `orlop backup` wrote: a data directory, or one on a TiKV cluster. Of incremental backups the
full one comes first, and behind it those that go on from it, in their order: what is restored is the state of the last one.

Keys, values, versions, create and mod revisions and leases are those of the backup. The store goes on so many revisions
above the backup's that no client meets a revision again that it has seen, and history before is marked as compacted:
clients that watch from there are told so and list anew.";

pub(super) const DETAILS: &str = "\
Every backup is checked to its end before anything is written. The store must not exist: nothing is ever overwritten. Delete
what a restore leaves that breaks off, or choose another place, and restore again: no server starts on a store that is begun.
Leases get their whole time when a server starts.

Example:
  orlop restore /backups/monday.backup --data-dir /var/lib/orlop-new && orlop --data-dir /var/lib/orlop-new

Example: a full backup, and two that go on from it
  orlop restore sunday.backup monday.backup tuesday.backup --data-dir /var/lib/orlop-new

Example: check a backup, and write nothing
  orlop restore --dry-run /backups/monday.backup

Exit codes: 0 everything is restored and durable (with --dry-run: the backup is whole), 1 nothing that can be served is, 64
the command line is wrong.";

/// Far above what a cluster writes between two backups, and far below the end of all revisions.
const BUMP: i64 = 1_000_000_000;
/// All files are read side by side, each with a block of a MiB in memory.
const NEXT_FILES_MAX: usize = 200;

/// The arguments of `orlop restore`.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct RestoreArguments {
    /// The backup
    file: PathBuf,
    /// The incremental ones that go on from it, in their order
    #[arg(num_args = 1..=NEXT_FILES_MAX)]
    next: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) store: StoreArguments,
    #[command(flatten)]
    pub(super) splits: SplitArguments,
    /// Go on so many revisions above the backup's; more than before, where a store was restored and served since the backup
    #[arg(long, value_name = "COUNT", default_value_t = BUMP, value_parser = clap::value_parser!(i64).range(1..))]
    bump_revision: i64,
    /// Mark history as compacted, which is always done; for command lines that are written for etcdutl
    #[arg(long)]
    mark_compacted: bool,
    /// Check the backup, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// The form of what is printed at the end
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: OutputFormat,
}

impl RestoreArguments {
    pub(super) fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

#[derive(Debug, Error)]
enum RestoreFailure {
    #[error(transparent)]
    Store(#[from] StoreFailure),
    #[error(transparent)]
    File(#[from] FileFailure),
    #[error("--bump-revision {0} leaves too few revisions to go on with: take a smaller one")]
    Revision(i64),
    #[error("{place}: {source}")]
    Occupied { place: String, source: ImportFailure },
    #[error("{source}; nothing was restored to {place}: {}", run_again(source))]
    NotBegun { place: String, source: ImportFailure },
    #[error(
        "{source}; what is in {place} is not finished, and no server starts on it: delete it, or on TiKV take another \
         --key-prefix"
    )]
    Import { place: String, source: ImportFailure },
    #[error("{source}; {place} may be a store by now: {MAY_BE_STORE}")]
    Unclear { place: String, source: ImportFailure },
}

/// Restores, and says what.
pub(super) async fn run(arguments: &RestoreArguments) -> ExitCode {
    match restore(arguments).await {
        Ok((checked, revision)) => console::report(&said(arguments, &checked, revision)),
        Err(failure) => console::complain(&failure),
    }
}

fn said(arguments: &RestoreArguments, checked: &Checked, revision: Revision) -> String {
    let Checked { totals: Totals { keys, leases, bytes, .. }, ending, .. } = checked;
    let told = match arguments.output {
        OutputFormat::Json => {
            let (restored, revision) = (!arguments.dry_run, revision.get());
            let to = restored.then(|| arguments.store.place());
            let said = json!({
                "restored": restored, "to": to, "keys": keys, "leases": leases, "bytes": bytes, "revision": revision,
                "keys_of_ended_leases": ending
            });
            return format!("{said}\n");
        }
        OutputFormat::Text if arguments.dry_run => {
            let file = arguments.file.display();
            let whole = match arguments.next.last() {
                Some(last) => format!("{file} to {} are whole", last.display()),
                None => format!("{file} is whole"),
            };
            format!("{whole}: {keys} keys of {bytes} bytes and {leases} leases at revision {revision}\n")
        }
        OutputFormat::Text => {
            let place = arguments.store.place();
            format!("restored {keys} keys and {leases} leases at revision {revision} to {place}\n")
        }
    };
    match ending {
        0 => told,
        _ => format!(
            "{told}{ending} of the keys hang on leases that had ended: they go as soon as a server runs\n"
        ),
    }
}

async fn restore(arguments: &RestoreArguments) -> Result<(Checked, Revision), RestoreFailure> {
    if !arguments.dry_run {
        arguments.store.check_free()?;
    }
    let files = || Files::open(&arguments.file, &arguments.next);
    let checked = check(files()?)?;
    let of_backup = Revision::new(checked.head.revision);
    if arguments.dry_run {
        return Ok((checked, of_backup));
    }
    let revision = of_backup.bumped(arguments.bump_revision);
    let revision = revision.ok_or(RestoreFailure::Revision(arguments.bump_revision))?;
    let mut files = files()?;
    let place = arguments.store.place();
    let founding = arguments.store.found(&arguments.splits).await?;
    let loaded = match founding.import().await {
        Ok(mut import) => {
            let bar = Bar::of_keys(checked.totals.keys);
            bar.phase("restoring");
            let loaded = async {
                let mut leases = HashSet::new();
                while let Some(record) = files.next_record()? {
                    bar.add(u64::from(matches!(record, Record::Key(..))));
                    load(&mut import, &mut leases, record)
                        .await
                        .map_err(|source| RestoreFailure::Import { place: place.clone(), source })?;
                }
                import.finish(revision).await.map_err(|source| match source {
                    ImportFailure::Unclear(_) => RestoreFailure::Unclear { place: place.clone(), source },
                    source => RestoreFailure::Import { place: place.clone(), source },
                })
            };
            loaded.await
        }
        Err(source @ (ImportFailure::NotEmpty | ImportFailure::Unfinished)) => {
            Err(RestoreFailure::Occupied { place, source })
        }
        Err(source) if founding.was_marked() => Err(RestoreFailure::Import { place, source }),
        Err(source) => Err(RestoreFailure::NotBegun { place, source }),
    };
    founding.engine.close().await;
    loaded.map(|()| (checked, revision))
}

/// `leases` are those that were loaded before.
async fn load(
    import: &mut Import,
    leases: &mut HashSet<LeaseId>,
    record: Record,
) -> Result<(), ImportFailure> {
    match record {
        Record::Lease(lease, ttl_secs) => {
            leases.insert(lease);
            import.lease(lease, ttl_secs).await
        }
        Record::Key(key, meta, value) => {
            // One that is not in the backup has ended while that began.
            if !meta.lease.is_none() && leases.insert(meta.lease) {
                import.lease(meta.lease, LeaseRecord::ENDED_TTL_SECS).await?;
            }
            import.live(&key, &meta, &value).await
        }
    }
}

/// What the last of some backups is of, and what it holds.
struct Checked {
    head: Head,
    totals: Totals,
    /// So many keys hang on leases that are not in it.
    ending: u64,
}

/// Reads backups to their end.
fn check(mut files: Files) -> Result<Checked, RestoreFailure> {
    let bar = Bar::over(Some(files.len()?));
    bar.phase("checking the backup");
    let (mut leases, mut ending, mut done) = (HashSet::new(), 0, 0);
    while let Some(record) = files.next_record()? {
        match record {
            Record::Lease(lease, _) => drop(leases.insert(lease)),
            Record::Key(_, meta, _) => {
                ending += u64::from(!meta.lease.is_none() && !leases.contains(&meta.lease))
            }
        }
        let read = files.chain().read_len();
        bar.add(read - done);
        done = read;
    }
    Ok(Checked { head: files.chain().head().clone(), totals: files.chain().totals(), ending })
}
