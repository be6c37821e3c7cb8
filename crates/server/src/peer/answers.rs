//! Answers between members that clients never see.

use fleet::CLUSTER_HEADER;
use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

/// The one asked has done nothing, because it does not lead.
const NOT_LEADING: HeaderName = HeaderName::from_static(NOT_LEADING_NAME);
const NOT_LEADING_NAME: &str = "orlop-not-leading";

/// The leader passes a call on that another member has forwarded.
const PASSED_ON: HeaderName = HeaderName::from_static("orlop-passed-on");

/// Keep-alives are answered as far as they can be at once.
const ONE_ROUND: &str = "orlop-one-round";

/// What is said of a change to keys that another member owns.
pub(crate) fn elsewhere() -> Status {
    undone(Code::Unavailable, "another member owns the keys")
}

/// The answer of one who does not lead.
pub(crate) fn not_leading() -> Status {
    undone(Code::Unavailable, "this member does not lead")
}

/// The answer of one who serves another store.
pub(super) fn wrong_cluster() -> Status {
    undone(Code::FailedPrecondition, "this member serves another store")
}

/// An error which says that nothing was done, so that the call may be sent to another member.
fn undone(code: Code, why: &'static str) -> Status {
    let mut status = Status::new(code, why);
    status.metadata_mut().insert(NOT_LEADING_NAME, MetadataValue::from_static("1"));
    status
}

/// Whether an answer says so.
pub(super) fn says_not_leading(headers: &HeaderMap) -> bool {
    headers.contains_key(NOT_LEADING)
}

/// Whether an error says so.
pub(crate) fn is_for_another(status: &Status) -> bool {
    status.metadata().contains_key(NOT_LEADING_NAME)
}

/// Marks a call as forwarded by a member of this cluster.
pub(super) fn mark(headers: &mut HeaderMap, cluster_id: u64) {
    headers.insert(CLUSTER_HEADER, HeaderValue::from(cluster_id));
}

/// Marks a call as passed on by the leader.
pub(super) fn mark_passed_on(headers: &mut HeaderMap) {
    headers.insert(PASSED_ON, HeaderValue::from_static("1"));
}

/// Whether a call was passed on by a leader: it goes no further.
pub(super) fn was_passed_on(headers: &HeaderMap) -> bool {
    headers.contains_key(PASSED_ON)
}

/// Marks keep-alives whose answers reach their client only when the call has ended. A client counts a TTL from when it hears of
/// it, so none may wait for a later one.
pub(super) fn mark_one_round(headers: &mut HeaderMap) {
    headers.insert(ONE_ROUND, HeaderValue::from_static("1"));
}

/// Whether a stream of keep-alives is to end behind the first ones that are answered together.
pub(crate) fn wants_one_round(metadata: &MetadataMap) -> bool {
    metadata.contains_key(ONE_ROUND)
}

/// The cluster whose member forwarded a call.
pub(super) fn cluster_of(headers: &HeaderMap) -> Option<u64> {
    headers.get(CLUSTER_HEADER)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_read_back() {
        let mut headers = HeaderMap::new();
        assert_eq!(cluster_of(&headers), None);
        mark(&mut headers, u64::MAX);
        assert_eq!(cluster_of(&headers), Some(u64::MAX));
        for undone in [elsewhere(), not_leading(), wrong_cluster()] {
            assert!(says_not_leading(undone.into_http::<()>().headers()));
        }
        assert!(!says_not_leading(Status::unavailable("").into_http::<()>().headers()));
    }
}
