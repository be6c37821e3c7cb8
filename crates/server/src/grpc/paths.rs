//! The methods that are treated in a way of their own, by their paths.

/// What has to be done by the leader, or by the owner of keys: whatever changes something, and what the leader alone knows.
const FORWARDED: [&str; 15] = [
    PUT,
    DELETE_RANGE,
    TXN,
    COMPACT,
    GRANT,
    REVOKE,
    TIME_TO_LIVE,
    LEASES,
    KEEP_ALIVE,
    "/etcdserverpb.Maintenance/Alarm",
    SNAPSHOT,
    "/etcdserverpb.Cluster/MemberList",
    "/orlop.v1.Partitions/List",
    "/orlop.v1.Partitions/Split",
    MOVE,
];
/// Its responses have a [body](super::watch_body) of their own.
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Changes keys, which may have an owner of their own.
pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
/// Begins a lease.
pub(crate) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
/// Deletes the keys of a lease.
pub(crate) const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
/// May list all keys of a lease.
pub(crate) const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
/// Lists all leases.
pub(crate) const LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";
/// A stream between members on which partitions are assigned.
pub(crate) const OWN: &str = "/orlop.peer.v1.Peer/Own";
/// A stream between members of what is published.
const FOLLOW: &str = "/orlop.peer.v1.Peer/Follow";
/// A stream between members on which calls go together.
pub(crate) const CARRY_OUT: &str = "/orlop.peer.v1.Peer/CarryOut";
/// A stream between members of questions what is the newest.
const CONFIRM_EACH: &str = "/orlop.peer.v1.Peer/ConfirmEach";
/// May take long: it can wait until what was compacted is gone.
pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";
/// Waits until a partition has changed hands.
pub(crate) const MOVE: &str = "/orlop.v1.Partitions/Move";
/// A stream in both directions.
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// A stream of answers, as long as the store is large.
pub(crate) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// Whether a call belongs to the leader.
pub(crate) fn is_forwarded(path: &str) -> bool {
    FORWARDED.contains(&path)
}

/// The service of a call that belongs to the leader.
pub(crate) fn forwarded_service(path: &str) -> Option<&'static str> {
    let path = FORWARDED.into_iter().find(|forwarded| *forwarded == path)?;
    path.trim_start_matches('/').split_once('/').map(|(service, _)| service)
}

/// Whether a call changes keys, which may have another owner than the leader.
pub(crate) fn is_keyed(path: &str) -> bool {
    [PUT, DELETE_RANGE, TXN].contains(&path)
}

/// Whether the one answer to a forwarded call can grow with the store.
pub(crate) fn may_bring_much(path: &str) -> bool {
    is_keyed(path) || [TIME_TO_LIVE, LEASES].contains(&path)
}

/// Whether a call between members lasts for as long as they like.
pub(crate) fn is_endless(path: &str) -> bool {
    [KEEP_ALIVE, FOLLOW, CONFIRM_EACH, OWN, CARRY_OUT].contains(&path)
}

/// Whether it is one of those that are cut off when the server stops. The others end in order by themselves.
pub(crate) fn ends_at_stop(path: &str) -> bool {
    [KEEP_ALIVE, CONFIRM_EACH].contains(&path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_changes_something_goes_to_the_leader_and_what_reads_does_not() {
        for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Lease/LeaseKeepAlive"] {
            assert!(is_forwarded(path));
        }
        let stays = ["/etcdserverpb.KV/Range", WATCH, "/orlop.peer.v1.Peer/Join"];
        assert!(!stays.into_iter().any(is_forwarded));
    }
}
