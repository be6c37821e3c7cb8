//! What several commands ask a running store by etcd's API, how long they wait, and for how much at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::{LeaseLeasesRequest, LeaseTimeToLiveRequest};
use proto::mvccpb::KeyValue;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// A server that sends nothing for so long has gone.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(60);
/// So many leases are asked for at the same time.
const LEASES_AT_ONCE_MAX: usize = 32;

/// So many keys are asked for at first.
const KEYS_AT_ONCE_FIRST: usize = 128;
/// And so many at most.
const KEYS_AT_ONCE_MAX: usize = 2048;
/// As many keys are asked for as have about so many bytes.
const BYTES_AT_ONCE: usize = 4 << 20;

/// Every key.
pub(super) const ALL: &[u8] = &[0];

/// Why there is no answer.
pub(super) enum NoAnswer {
    /// The server said so.
    Refused(Status),
    /// It sent nothing for so many seconds.
    Silent(u64),
    /// This process could not ask.
    Failed(String),
}

/// What a server answers, unless it takes too long.
pub(super) async fn in_time<T>(asked: impl Future<Output = Result<T, Status>>) -> Result<T, NoAnswer> {
    match tokio::time::timeout(SILENCE_TIME_MAX, asked).await {
        Ok(answer) => answer.map_err(NoAnswer::Refused),
        Err(_) => Err(NoAnswer::Silent(SILENCE_TIME_MAX.as_secs())),
    }
}

/// All leases that live, with the seconds that they were granted.
pub(super) async fn leases(client: &LeaseClient<Channel>) -> Result<BTreeMap<i64, i64>, NoAnswer> {
    let listed = in_time(client.clone().lease_leases(LeaseLeasesRequest {})).await?.into_inner();
    let mut found = BTreeMap::new();
    for some in listed.leases.chunks(LEASES_AT_ONCE_MAX) {
        let mut asked = tokio::task::JoinSet::new();
        for lease in some {
            let (mut client, id) = (client.clone(), lease.id);
            let request = LeaseTimeToLiveRequest { id, ..LeaseTimeToLiveRequest::default() };
            asked.spawn(async move { client.lease_time_to_live(request).await });
        }
        while let Some(answer) = in_time(async { Ok(asked.join_next().await) }).await? {
            let answer = answer.map_err(|error| NoAnswer::Failed(error.to_string()))?;
            let answer = answer.map_err(NoAnswer::Refused)?.into_inner();
            // One that has gone meanwhile has no time.
            if answer.ttl > 0 || answer.granted_ttl > 0 {
                found.insert(answer.id, answer.granted_ttl);
            }
        }
    }
    Ok(found)
}

/// How many keys with their values are asked for at a time: as many as have about 4 MiB, going by the last answers.
pub(super) struct AtOnce(usize);

impl Default for AtOnce {
    fn default() -> AtOnce {
        AtOnce(KEYS_AT_ONCE_FIRST)
    }
}

impl AtOnce {
    pub(super) const ONE: AtOnce = AtOnce(1);

    pub(super) fn keys(&self) -> usize {
        self.0
    }

    /// Learns from an answer.
    pub(super) fn answered(&mut self, kvs: &[KeyValue]) {
        if kvs.is_empty() {
            return;
        }
        let bytes: usize = kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        let fitting = BYTES_AT_ONCE * kvs.len() / bytes.max(1);
        // Slowly up: larger ones may follow.
        self.0 = fitting.min(self.0 * 2).clamp(1, KEYS_AT_ONCE_MAX);
    }

    /// Whether there is no answer because it would be too large, with values much larger than those before, or because the keys
    /// that are named are: then fewer are to be asked for.
    pub(super) fn is_too_many(&mut self, why: &NoAnswer) -> bool {
        let is_too_large = match why {
            NoAnswer::Refused(status) => match status.code() {
                Code::OutOfRange => !is_compacted(status),
                code => code == Code::ResourceExhausted,
            },
            NoAnswer::Silent(_) | NoAnswer::Failed(_) => false,
        };
        let is_less = is_too_large && self.0 > 1;
        if is_less {
            self.0 = (self.0 / 8).max(1);
        }
        is_less
    }
}

/// Whether a revision is compacted. What is too large is `OutOfRange`, too.
pub(super) fn is_compacted(status: &Status) -> bool {
    status.message().contains("required revision has been compacted")
}
