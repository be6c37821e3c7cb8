//! `orlop export`: a snapshot of etcd from a store that no server changes.

mod failure;
mod state;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use model::Revision;
use partition::StoredState;
use serde_json::json;
use snapshot::{Pieces, Writer};

use super::OutputFormat;
use super::bar::Bar;
use super::new_file::NewFile;
use super::store::StoreArguments;
use crate::console;
use failure::ExportFailure;
use state::{Surveyed, Values};

pub(super) const ABOUT: &str = "\
Writes the newest state of a store into a snapshot of etcd: the way back. `etcdutl snapshot restore` makes an etcd of it,
`orlop import` an Orlop.

Keys, values, versions, create and mod revisions, leases and the store's revision stay as they are. It is the file that
`etcdctl snapshot save` gets from a running server, without a server. Nothing in the store is changed: a data directory can
also be a copy, or lie on a disk that is mounted read-only.";

pub(super) const DETAILS: &str = "\
A data directory must have no server. On TiKV stop the servers first: what they write from now on is not in the file. A store
with several partitions, the default there, is refused until its servers have stopped: before, its newest state is not of one
revision.

The file is written under the name FILE.partial and gets its own name when all of it is durable. A file that exists is never
overwritten.

What does not come along: history before the newest revision, which is marked as compacted, so that clients which watch from
there are told so and list anew; alarms; members and the cluster's id, which `etcdutl snapshot restore` gives anew; how much
is left of leases, which have their whole time when etcd starts.

Example: move back to etcd
  systemctl stop orlop
  orlop export --data-dir /var/lib/orlop --to-snapshot orlop.db
  etcdutl snapshot restore orlop.db --data-dir /var/lib/etcd

Example: from TiKV
  orlop export --engine tikv --pd-endpoints pd-0:2379 --key-prefix blue/ --to-snapshot blue.db

With -o json an object with file, keys, leases, bytes and revision is printed.

Exit codes: 0 the snapshot is whole and durable, 1 there is none, 64 the command line is wrong.";

/// The file is written in pieces of this size.
const PIECE_BYTES: usize = 1 << 20;

/// The arguments of `orlop export`.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct ExportArguments {
    /// The snapshot to write
    #[arg(long, value_name = "FILE")]
    to_snapshot: PathBuf,
    #[command(flatten)]
    pub(super) store: StoreArguments,
    /// The form of what is printed at the end
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: OutputFormat,
}

/// What was exported.
struct Exported {
    keys: u64,
    leases: usize,
    bytes: u64,
    revision: Revision,
}

/// Exports, and says what.
pub(super) async fn run(arguments: &ExportArguments) -> ExitCode {
    match export(arguments).await {
        Ok(Exported { keys, leases, bytes, revision }) => {
            let file = arguments.to_snapshot.display();
            console::report(&match arguments.output {
                OutputFormat::Text => {
                    format!("exported {keys} keys and {leases} leases at revision {revision} to {file}\n")
                }
                OutputFormat::Json => {
                    let (file, revision) = (file.to_string(), revision.get());
                    let said = json!({
                        "file": file, "keys": keys, "leases": leases, "bytes": bytes, "revision": revision
                    });
                    format!("{said}\n")
                }
            })
        }
        Err(failure) => console::complain(&failure),
    }
}

async fn export(arguments: &ExportArguments) -> Result<Exported, ExportFailure> {
    let place = arguments.store.place();
    let file = NewFile::new(arguments.to_snapshot.clone())?;
    let view = arguments.store.view().await?;
    let opened = StoredState::open(view.snapshot, view.space).await;
    let state = opened.map_err(|source| ExportFailure::Open { place: place.clone(), source })?;
    if !arguments.store.is_directory() && !state.is_whole() {
        return Err(ExportFailure::Served { place });
    }
    let bar = Bar::over(None);
    bar.phase("listing the keys");
    let surveyed = state::survey(&state, &bar).await.map_err(|failure| failure.of(&place))?;
    drop(bar);
    let Surveyed { facts, catalogue, keys } = surveyed;
    let (leases, revision) = (facts.leases.len(), facts.revision);
    let writer = Writer::new(&facts, catalogue).map_err(|error| state::Failure::from(error).of(&place))?;
    let bytes = write(&file, writer, &state, &place).await?;
    Ok(Exported { keys, leases, bytes, revision })
}

/// Writes the file, and gives it its name. Nothing is left of one that is not whole.
async fn write(
    file: &NewFile,
    writer: Writer,
    state: &StoredState,
    place: &str,
) -> Result<u64, ExportFailure> {
    let bar = Bar::over(Some(writer.file_len()));
    bar.phase("writing the snapshot");
    let mut out = file.create()?;
    let mut pieces = Pieces::new(writer, Values(state));
    let mut bytes = 0;
    let written = loop {
        match pieces.next(PIECE_BYTES).await {
            Ok(Some(piece)) => match out.write_all(&piece) {
                Ok(()) => {
                    bytes += piece.len() as u64;
                    bar.add(piece.len() as u64);
                }
                Err(error) => break Err(file.failure(error).into()),
            },
            Ok(None) => break Ok(()),
            Err(failure) => break Err(failure.of(place)),
        }
    };
    let kept = written.and_then(|()| Ok(file.keep(&out)?));
    if kept.is_err() {
        file.discard(&out);
    }
    kept.map(|()| bytes)
}
