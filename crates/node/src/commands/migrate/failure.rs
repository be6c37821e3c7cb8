use std::collections::BTreeSet;

use model::{Key, LeaseId, Revision};
use partition::{ImportFailure, MigrationFailure};
use thiserror::Error;
use tonic::{Code, Status};

use crate::commands::ask::NoAnswer;
use crate::commands::client::{ClientFailure, told};
use crate::commands::store::StoreFailure;

/// So many leases are named, and the others are counted.
const LEASES_NAMED: usize = 20;

/// Why a store was not moved.
#[derive(Debug, Error)]
pub(crate) enum MigrateFailure {
    #[error("{0}")]
    SetUp(String),
    #[error(transparent)]
    Store(#[from] StoreFailure),
    #[error(transparent)]
    Client(#[from] ClientFailure),
    #[error("the source refused: {}", told(.0))]
    Server(#[from] Status),
    #[error("the source sent nothing for {0} s")]
    Silent(u64),
    #[error("the source ended a watch")]
    Early,
    #[error("the source sent what cannot be copied: {0}")]
    Sent(&'static str),
    #[error(
        "authentication is enabled in the source. Orlop has no users, and would let everybody in: disable it there \
         (`etcdctl auth disable`), and give permissions by certificate"
    )]
    Auth,
    #[error(
        "the source is at revision {now}, and was at {before} before: it is an older state of that cluster. Copy it to \
         another place"
    )]
    GoneBack { before: Revision, now: Revision },
    #[error(
        "the source compacted {0} times what was not copied yet: compact less often, kube-apiserver's \
         --etcd-compaction-interval"
    )]
    Compacted(usize),
    #[error("{place}: {source}")]
    Occupied { place: String, source: ImportFailure },
    #[error("{place}: {source}")]
    Target { place: String, source: MigrationFailure },
    #[error(
        "the source and {place} differ at the key {key} at revision {revision}: nothing was switched. Please report it; \
         to try again delete the data directory, or on TiKV take another --key-prefix"
    )]
    Differs { place: String, key: Key, revision: Revision },
    #[error(
        "the source changed {0} times while both were compared, and nothing was switched: stop what writes to it, and run \
         this again. --fence has etcd refuse puts"
    )]
    Moving(usize),
    #[error(
        "keys went from the source {0} times before the switch was done, and nothing was switched. Leases end there, or \
         somebody deletes: stop who does, and run this again, if need be when fewer leases end at once"
    )]
    Shrinking(usize),
    #[error(
        "keys hang on leases that the source does not have any more, so there they never go; nothing was switched. \
         `etcdctl get '' --prefix -w json` shows them, with {}: put them anew without a lease, or delete them, and run this \
         again",
        named(.leases)
    )]
    Outlived { leases: BTreeSet<LeaseId> },
    #[error(
        "{place} is a store at revision {switched}, and the source is at {now} since: what was written there in between \
         is not in it. Stop what writes to the source, delete the data directory, or on TiKV take another --key-prefix, and \
         begin anew, unless that does not matter: a lease that ended there ends in the new store too"
    )]
    Late { place: String, switched: Revision, now: Revision },
    #[error(
        "{why}. {place} may be a store by now: run the same command again. It says so if there is one, and then the switch is \
         done as soon as a server has started there; else it goes on"
    )]
    Unclear { place: String, why: Box<MigrateFailure> },
    #[error(
        "the source's newest revision has changed {0} keys, more than TiKV takes in one record; nothing was switched. Put any \
         key there, and run this again"
    )]
    LargeRevision(usize),
    #[error("stopped before everything was done; run the same command again, and it goes on")]
    Stopped,
    #[error("{0}; the alarm that fences the source is still raised: `etcdctl alarm disarm` clears it")]
    Fenced(Box<MigrateFailure>),
    #[error("{0}; run the same command again, and it goes on")]
    BrokeOff(Box<MigrateFailure>),
}

/// Leases as etcdctl shows them in JSON.
fn named(leases: &BTreeSet<LeaseId>) -> String {
    let first = leases.iter().take(LEASES_NAMED).map(|lease| format!("\"lease\":{}", lease.0));
    let first = first.collect::<Vec<_>>().join(", ");
    match leases.len().saturating_sub(LEASES_NAMED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

impl From<NoAnswer> for MigrateFailure {
    fn from(why: NoAnswer) -> MigrateFailure {
        match why {
            NoAnswer::Refused(status) => MigrateFailure::Server(status),
            NoAnswer::Silent(secs) => MigrateFailure::Silent(secs),
            NoAnswer::Failed(reason) => MigrateFailure::SetUp(reason),
        }
    }
}

impl MigrateFailure {
    /// About the place that is copied to.
    pub(super) fn of_target(place: &str) -> impl Fn(MigrationFailure) -> MigrateFailure {
        let place = place.to_owned();
        move |source| match source {
            MigrationFailure::Occupied(source) => MigrateFailure::Occupied { place: place.clone(), source },
            source => MigrateFailure::Target { place: place.clone(), source },
        }
    }

    /// Whether there may be a store all the same, or soon: another run of the command may have gone on where this one was.
    pub(super) fn may_be_switched(&self) -> bool {
        match self {
            MigrateFailure::Late { .. } | MigrateFailure::Unclear { .. } => true,
            MigrateFailure::Target { source, .. } => matches!(source, MigrationFailure::Rival),
            _ => false,
        }
    }

    /// Whether the engine that is copied to may do better after a while.
    pub(super) fn is_engine_away(&self) -> bool {
        matches!(self, MigrateFailure::Target { source, .. } if source.may_pass())
    }

    /// Whether another connection with the source may do better.
    pub(super) fn may_pass(&self) -> bool {
        match self {
            MigrateFailure::Server(status) => {
                matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled)
                    // Newer versions of etcd call that a failed precondition.
                    || status.message() == "etcdserver: rpc not supported for learner"
            }
            MigrateFailure::Silent(_)
            | MigrateFailure::Early
            | MigrateFailure::Client(ClientFailure::Unreachable(_)) => true,
            _ => false,
        }
    }

    /// With what is to be done about what is left.
    pub(super) fn left(self) -> MigrateFailure {
        match self {
            failure @ (MigrateFailure::Server(_)
            | MigrateFailure::Client(_)
            | MigrateFailure::Silent(_)
            | MigrateFailure::Early
            | MigrateFailure::Target {
                source: MigrationFailure::Write(_) | MigrationFailure::Read(_),
                ..
            }) => MigrateFailure::BrokeOff(Box::new(failure)),
            failure => failure,
        }
    }
}
