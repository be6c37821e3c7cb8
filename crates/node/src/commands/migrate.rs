//! `orlop migrate`: from a running etcd into a new store, while clients write.

mod failure;
mod mover;
mod source;
mod stop;
mod switch;
mod watch;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use engine::{Direction, KeySpan};
use engine_embedded::{OpenError, is_unmade};
use layout::meta::Moving;
use partition::Migration;
use serde_json::{Value, json};
use tonic::transport::Channel;

use super::OutputFormat;
use super::client::{ClientFailure, Flags, Servers, connected};
use super::splits::SplitArguments;
use super::store::{StoreArguments, StoreFailure};
use crate::console;
use failure::MigrateFailure;
use mover::{Ended, Mover, Until};
use source::{Head, Source};
use stop::Stop;
use switch::Moved;

pub(super) const ABOUT: &str = "\
Moves a running etcd, or another Orlop, into a new store while clients write to it: copies everything, carries over what
changes, and with --switch compares both and makes a store of the copy.

Keys, values, versions, create and mod revisions, leases and the store's revision stay as they are. History before the newest
revision is given up and marked as compacted: clients that watch from there are told so and list anew.";

pub(super) const DETAILS: &str = "\
Without --switch it copies and then follows until Ctrl-C or SIGTERM. Whatever ends it, the same command goes on where it was.
With --switch it ends when the store is there, and that is when writers have to stand still: stop them before. It compares
every key with what is in the new store, which takes as long as reading the source once, and looks that the source does not
change meanwhile; otherwise nothing is switched. No server starts on the store before that.

--fence raises etcd's alarm NOSPACE during the switch, with which etcd refuses puts and new leases, but not deletions. It
stays raised in the old etcd, so that nobody writes there by mistake; `etcdctl alarm disarm` clears it.

The directory must be empty or not there; on TiKV nothing may be under the key prefix. Users and roles of etcd have nothing
that corresponds to them: a source with authentication is refused.

Example: copy while the API servers run, then stop them, and switch
  orlop migrate --from https://10.0.0.5:2379 --from-cacert ca.pem --from-cert client.pem --from-key client.key \\
    --data-dir /var/lib/orlop
  orlop migrate --from https://10.0.0.5:2379 --from-cacert ca.pem --from-cert client.pem --from-key client.key \\
    --data-dir /var/lib/orlop --switch --fence

Example: look whether it can be done, and write nothing
  orlop migrate --from http://127.0.0.1:2379 --data-dir /var/lib/orlop --dry-run

With -o json each line is an object: caught_up with revision and keys, once everything is copied; then followed with
revision, source_revision; or switched with revision, keys, bytes, leases.

Exit codes: 0 switched; or, without --switch, stopped when everything was copied; or, with --dry-run, it can be done. 1 not,
64 the command line is wrong.";

/// The arguments of `orlop migrate`.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
// The run that switches makes the partitions, and knows nothing of what an earlier one was told.
#[command(mut_arg("initial_partition_splits", |splits| splits.requires("switch")))]
pub struct MigrateArguments {
    #[command(flatten)]
    from: SourceArguments,
    #[command(flatten)]
    pub(super) store: StoreArguments,
    #[command(flatten)]
    pub(super) splits: SplitArguments,
    /// When everything is copied, compare both and make a store of the copy
    #[arg(long)]
    switch: bool,
    /// Have etcd refuse puts from the switch on
    #[arg(long, requires = "switch")]
    fence: bool,
    /// Look at both, and write nothing
    #[arg(long, conflicts_with = "switch")]
    dry_run: bool,
    /// With --engine tikv: who has TiKV forget what is replaced while this follows [default: hold]
    #[arg(long, value_name = "WHO")]
    tikv_gc: Option<Gc>,
    /// The form of what is printed
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: OutputFormat,
}

/// As the servers' setting. But a command does not act on the whole cluster unasked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Gc {
    /// This command, for the whole cluster: right where nothing else does
    Advance,
    /// Another, as a TiDB or the servers of another store
    Hold,
}

/// Where the source is, and how it is known.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
struct SourceArguments {
    /// Servers of the source; the first that answers is used
    #[arg(long, value_name = "URLS", value_delimiter = ',', required = true)]
    from: Vec<String>,
    /// Who signs the certificates of these servers, PEM; needed with https://, which an endpoint without a scheme then is
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// The certificate to show them, PEM
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// Its private key, PEM
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
}

impl SourceArguments {
    async fn connect(&self, endpoint: &String) -> Result<Channel, ClientFailure> {
        let Self { from_cacert, from_cert, from_key, .. } = self;
        let flags = Flags { endpoints: "--from", cacert: "--from-cacert" };
        let identity = from_cert.as_ref().zip(from_key.as_ref());
        let server = Servers { flags, endpoints: &[], cacert: from_cacert, identity }.endpoint(endpoint)?;
        connected(&server).await.map_err(|reason| ClientFailure::Unreachable(format!("{endpoint}: {reason}")))
    }
}

/// Moves, and says what.
pub(super) async fn run(arguments: &MigrateArguments) -> ExitCode {
    match migrate(arguments).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => console::complain(&failure.left()),
    }
}

async fn migrate(arguments: &MigrateArguments) -> Result<(), MigrateFailure> {
    let place = arguments.store.place();
    let mut source = Source::connect(&arguments.from).await?;
    source.has_no_auth().await?;
    let left = left(&arguments.store, &place).await?;
    if arguments.dry_run {
        let (head, keys) = (source.head().await?, source.count().await?);
        left.as_ref().map_or(Ok(()), |left| head.check_goes_on(left, &place))?;
        let leases = source.leases().await?.len();
        arguments.say(&could(head, (keys, leases), left.as_ref(), &place));
        return Ok(());
    }
    let stop = Stop::listen().map_err(|error| MigrateFailure::SetUp(error.to_string()))?;
    if left.is_none() {
        arguments.store.mark()?;
    }
    let founding = arguments.store.write(&arguments.splits).await?;
    let moved = async {
        let mut mover = Mover::open((&arguments.from, &place), source, &founding, stop).await?;
        arguments.go_on(&mut mover).await
    };
    let moved = moved.await;
    founding.engine.close().await;
    moved
}

/// What a migration has left at the place; a failure where there is anything else.
async fn left(store: &StoreArguments, place: &str) -> Result<Option<Moving>, MigrateFailure> {
    match store.check_free() {
        Ok(()) if store.is_directory() => return Ok(None),
        Ok(()) | Err(StoreFailure::NotEmpty { .. }) => {}
        Err(failure) => return Err(failure.into()),
    }
    let view = match store.view().await {
        Ok(view) => view,
        // Killed before there was an engine.
        Err(StoreFailure::Open(OpenError::Absent { dir }))
            if store.is_marked() || is_unmade(&dir).unwrap_or(false) =>
        {
            return Ok(None);
        }
        Err(failure) => return Err(failure.into()),
    };
    let left = Migration::look(view.snapshot.as_ref(), &view.space).await;
    let left = left.map_err(MigrateFailure::of_target(place))?;
    if left.is_none() && store.is_directory() {
        // A store under another prefix: no server would start on it any more once the directory is marked.
        let all = KeySpan { start: Bytes::new(), end: None };
        let first = view.snapshot.first(all, Direction::Forward, false).await;
        if first.map_err(StoreFailure::from)?.is_some() {
            return Err(StoreFailure::NotEmpty { dir: place.into() }.into());
        }
    }
    Ok(left)
}

/// What is printed, for people and for programs.
struct Said {
    text: String,
    json: Value,
}

/// What a dry run says.
fn could(head: Head, (keys, leases): (u64, usize), left: Option<&Moving>, place: &str) -> Said {
    let Head { cluster_id, revision, .. } = head;
    let of_target = match left {
        None => format!("{place} is free"),
        Some(Moving { watched, rest: None, .. }) => {
            format!("{place} has everything through revision {watched}")
        }
        Some(_) => format!("{place} has some of it, and the copy goes on"),
    };
    let text = format!(
        "the source has {keys} keys and {leases} leases at revision {revision}; {of_target}. Nothing was written\n"
    );
    let watched = left.map(|left| left.watched.get());
    let copied = left.is_some_and(|left| left.rest.is_none());
    let json = json!({
        "dry_run": true, "cluster_id": cluster_id, "revision": revision.get(), "keys": keys, "leases": leases,
        "begun": left.is_some(), "copied": copied, "copied_revision": watched,
    });
    Said { text, json }
}

impl MigrateArguments {
    async fn go_on(&self, mover: &mut Mover<'_>) -> Result<(), MigrateFailure> {
        if mover.run(Until::CaughtUp).await? == Ended::Stopped {
            return Err(MigrateFailure::Stopped);
        }
        let (watched, keys) = (mover.watched(), mover.keys_there());
        mover.bar.aside(|| {
            self.say(&Said {
                text: format!("caught up: about {keys} keys at revision {watched}\n"),
                json: json!({ "caught_up": true, "keys": keys, "revision": watched.get() }),
            });
        });
        if !self.switch {
            return self.follow(mover).await;
        }
        let Moved { revision, keys, bytes, leases } = switch::switch(mover, self.fence).await?;
        mover.bar.aside(|| {
            self.say(&Said {
                text: format!(
                    "switched: {} is a store with {keys} keys and {leases} leases at revision {revision}, equal to the source\n",
                    mover.place
                ),
                json: json!({
                    "switched": true, "keys": keys, "bytes": bytes, "leases": leases, "revision": revision.get()
                }),
            });
        });
        Ok(())
    }

    async fn follow(&self, mover: &mut Mover<'_>) -> Result<(), MigrateFailure> {
        if self.tikv_gc.is_none() && !self.store.is_directory() {
            mover.bar.aside(|| {
                console::say("TiKV keeps every value that is replaced from now on, unless something else collects there: see --tikv-gc");
            });
        }
        tokio::select! {
            ended = mover.run(Until::Stopped) => ended?,
            never = self.store.keep_forgetting(), if self.tikv_gc == Some(Gc::Advance) => match never {},
        };
        // It has fallen behind a compaction, and was copying anew.
        if mover.migration.rest().is_some() {
            return Err(MigrateFailure::Stopped);
        }
        let (watched, newest) = (mover.watched(), mover.newest());
        mover.bar.aside(|| {
            self.say(&Said {
                text: format!(
                    "stopped at revision {watched}, the source is at {}: run this again to go on, with --switch to switch\n",
                    newest.max(watched)
                ),
                json: json!({
                    "followed": true, "revision": watched.get(), "source_revision": newest.max(watched).get()
                }),
            });
        });
        Ok(())
    }

    /// Prints at once, as somebody may wait for it.
    fn say(&self, said: &Said) {
        match self.output {
            OutputFormat::Text => console::tell(&said.text),
            OutputFormat::Json => console::tell(&format!("{}\n", said.json)),
        }
        let _ = std::io::stdout().flush();
    }
}
