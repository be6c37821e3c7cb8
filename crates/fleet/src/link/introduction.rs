//! Who is at the other end of a new connection. A name may resolve to where a pod was a moment ago, and another one is now: with a
//! certificate for all of them nothing else shows that, and a connection that lives is never made again.

use http::{HeaderMap, HeaderName};

use super::Peer;
use crate::member::member_id;

/// The header that names the store which a member serves.
pub const CLUSTER_HEADER: HeaderName = HeaderName::from_static("orlop-cluster-id");
const MEMBER: HeaderName = HeaderName::from_static("orlop-member-id");

/// The headers with which the member called `name` answers a `GET /`, the first request on each connection.
pub fn introduction(cluster_id: u64, name: &str) -> HeaderMap {
    HeaderMap::from_iter([(CLUSTER_HEADER, cluster_id.into()), (MEMBER, member_id(cluster_id, name).into())])
}

/// Who has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Met {
    /// Who was meant.
    Peer,
    /// A server of the store with this id, where the leader should be. Nothing more is sent to it.
    Stranger(u64),
}

/// Says what is wrong when somebody else than `peer` has answered.
pub(super) fn check(answer: &HeaderMap, cluster_id: u64, peer: &Peer) -> Result<Met, String> {
    let number = |name| answer.get(name)?.to_str().ok()?.parse::<u64>().ok();
    let Some((cluster, member)) = number(CLUSTER_HEADER).zip(number(MEMBER)) else {
        // A port for clients, of this or any other store, would carry out the writes that are forwarded to it.
        return Err("what answers there is no peer port of Orlop: --advertise-peer-urls has to lead to --listen-peer-urls".to_owned());
    };
    if member == member_id(cluster_id, &peer.name) {
        return Ok(Met::Peer);
    }
    if cluster != cluster_id && peer.term > 0 {
        return Ok(Met::Stranger(cluster));
    }
    Err(format!(
        "another server answers there, member {member:x} of cluster {cluster:016x}: if that lasts, give each server \
         --advertise-peer-urls of its own"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_meant_is_believed() {
        let owner = Peer { name: "a".to_owned(), term: 0, url: String::new() };
        let leader = Peer { term: 3, ..owner.clone() };
        for (answer, as_owner, as_leader) in [
            (introduction(7, "a"), Some(Met::Peer), Some(Met::Peer)),
            (HeaderMap::new(), None, None),
            (introduction(7, "b"), None, None),
            (introduction(8, "a"), None, Some(Met::Stranger(8))),
        ] {
            let met = [&owner, &leader].map(|peer| check(&answer, 7, peer).ok());
            assert_eq!(met, [as_owner, as_leader], "{answer:?}");
        }
    }
}
