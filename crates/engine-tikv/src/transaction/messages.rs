//! The messages of TiKV's protocol (`kvrpcpb`, `tikvpb`) for a two-phase commit and for reads of keys, with the fields that are used here.

use bytes::Bytes;
use engine::Write;
use prost::Message;

use super::responses::{BatchGetResponse, PlainResponse, Response};
use crate::pd::{Peer, RegionEpoch};

/// Whom a request is meant for. TiKV refuses it when the region or its leader is not like this any more.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Context {
    #[prost(uint64, tag = "1")]
    pub(super) region_id: u64,
    #[prost(message, optional, tag = "2")]
    pub(super) region_epoch: Option<RegionEpoch>,
    #[prost(message, required, tag = "3")]
    pub(super) peer: Peer,
    #[prost(int32, tag = "6")]
    pub(super) priority: i32,
    #[prost(int32, tag = "19")]
    pub(super) disk_full_opt: i32,
    /// All other ids begin alike in each cluster, and an address can pass to a store of another one.
    #[prost(uint64, tag = "35")]
    pub(super) cluster_id: u64,
}

/// Of `CommandPri`.
const HIGH: i32 = 2;
/// Of `DiskFullOpt`.
const ALLOWED_ON_ALMOST_FULL: i32 = 1;

/// Which of a store's refusals a request goes past (ADR 0031).
#[derive(Clone, Copy, Default)]
pub(super) struct Exempt {
    pub(super) from_flow_control: bool,
    pub(super) from_almost_full: bool,
}

impl Context {
    pub(super) fn with(&self, exempt: Exempt) -> Context {
        Context {
            priority: if exempt.from_flow_control { HIGH } else { 0 },
            disk_full_opt: if exempt.from_almost_full { ALLOWED_ON_ALMOST_FULL } else { 0 },
            ..self.clone()
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Mutation {
    #[prost(int32, tag = "1")]
    op: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) value: Bytes,
}

const PUT: i32 = 0;
const DELETE: i32 = 1;
const INSERT: i32 = 4;

impl From<&Write> for Mutation {
    fn from(write: &Write) -> Mutation {
        match write.clone() {
            Write::Put(key, value) => Mutation { op: PUT, key, value },
            Write::Insert(key, value) => Mutation { op: INSERT, key, value },
            Write::Delete(key) => Mutation { op: DELETE, key, value: Bytes::new() },
        }
    }
}

impl Mutation {
    /// All that a step needs which is no prewrite.
    pub(super) fn of_key(key: &Bytes) -> Mutation {
        Mutation { key: key.clone(), ..Mutation::default() }
    }
}

/// In the order of their keys, and one for each whatever the caller does: **TiKV crashes on a prewrite that names a key twice** (8.5.7,
/// `resolved_ts/src/cmd.rs`). The last write stands; where one of them is an insert, which has a condition, it is an error.
pub(super) fn mutations_of(writes: &[Write]) -> Result<Vec<Mutation>, String> {
    let mut mutations: Vec<Mutation> = writes.iter().rev().map(Mutation::from).collect();
    mutations.sort_by(|one, other| one.key.cmp(&other.key));
    let mut same_keys = mutations.chunk_by(|one, other| one.key == other.key).filter(|same| same.len() > 1);
    if let Some(insert) = same_keys.find_map(|same| same.iter().find(|mutation| mutation.op == INSERT)) {
        return Err(format!("a batch inserts {:?} and writes it once more", insert.key));
    }
    mutations.dedup_by(|earlier, last| earlier.key == last.key);
    Ok(mutations)
}

/// A step of a transaction. It is made once, without keys, and filled in for each part.
pub(super) trait Step: Message + Clone + 'static {
    const NAME: &'static str;
    /// Whether it takes locks away. Then each key that it reaches is a gain, whatever becomes of the others.
    const UNLOCKS: bool = true;
    /// Whether a store that is full is asked again.
    const WAITS_FOR_SPACE: bool = true;
    const IS_READ: bool = false;

    /// The request for these, which lie in that region.
    fn of(&self, context: Context, mutations: &[&Mutation]) -> Self;

    fn into_command(self) -> Command;

    /// `None` where it is no answer to this step.
    fn response_in(answer: Answer) -> Option<Response>;
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PrewriteRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) context: Option<Context>,
    #[prost(message, repeated, tag = "2")]
    pub(super) mutations: Vec<Mutation>,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) primary_lock: Bytes,
    #[prost(uint64, tag = "4")]
    pub(super) start_version: u64,
    /// Milliseconds from the start.
    #[prost(uint64, tag = "5")]
    pub(super) lock_ttl: u64,
    /// The keys of the transaction. Of few, other clients resolve each lock by itself instead of all in its region.
    #[prost(uint64, tag = "8")]
    pub(super) txn_size: u64,
}

impl Step for PrewriteRequest {
    const NAME: &'static str = "prewrite";
    const UNLOCKS: bool = false;

    fn of(&self, context: Context, mutations: &[&Mutation]) -> Self {
        let mutations = mutations.iter().copied().cloned().collect();
        PrewriteRequest { context: Some(context), mutations, ..self.clone() }
    }

    fn into_command(self) -> Command {
        Command { prewrite: Some(self), ..Command::default() }
    }

    fn response_in(answer: Answer) -> Option<Response> {
        answer.prewrite.map(Response::from)
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct CommitRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) context: Option<Context>,
    #[prost(uint64, tag = "2")]
    pub(super) start_version: u64,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(super) keys: Vec<Bytes>,
    #[prost(uint64, tag = "4")]
    pub(super) commit_version: u64,
}

impl Step for CommitRequest {
    const NAME: &'static str = "commit";

    fn of(&self, context: Context, mutations: &[&Mutation]) -> Self {
        CommitRequest { context: Some(context), keys: keys(mutations), ..*self }
    }

    fn into_command(self) -> Command {
        Command { commit: Some(self), ..Command::default() }
    }

    fn response_in(answer: Answer) -> Option<Response> {
        answer.commit.map(Response::from)
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct BatchRollbackRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) context: Option<Context>,
    #[prost(uint64, tag = "2")]
    pub(super) start_version: u64,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(super) keys: Vec<Bytes>,
}

impl BatchRollbackRequest {
    pub(super) const PATH: &str = "/tikvpb.Tikv/KvBatchRollback";
}

impl Step for BatchRollbackRequest {
    const NAME: &'static str = "rollback";
    // The prewrite before it has waited, and the next one will.
    const WAITS_FOR_SPACE: bool = false;

    fn of(&self, context: Context, mutations: &[&Mutation]) -> Self {
        BatchRollbackRequest { context: Some(context), keys: keys(mutations), ..*self }
    }

    fn into_command(self) -> Command {
        Command { rollback: Some(self), ..Command::default() }
    }

    fn response_in(answer: Answer) -> Option<Response> {
        answer.rollback.map(Response::from)
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct BatchGetRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) context: Option<Context>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) keys: Vec<Bytes>,
    #[prost(uint64, tag = "3")]
    pub(super) version: u64,
}

impl BatchGetRequest {
    pub(super) const PATH: &str = "/tikvpb.Tikv/KvBatchGet";
}

impl Step for BatchGetRequest {
    const NAME: &'static str = "read";
    const UNLOCKS: bool = false;
    const IS_READ: bool = true;

    fn of(&self, context: Context, mutations: &[&Mutation]) -> Self {
        BatchGetRequest { context: Some(context), keys: keys(mutations), ..*self }
    }

    fn into_command(self) -> Command {
        Command { read: Some(self), ..Command::default() }
    }

    fn response_in(answer: Answer) -> Option<Response> {
        answer.read.map(Response::from)
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GetRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) context: Option<Context>,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    #[prost(uint64, tag = "3")]
    pub(super) version: u64,
}

impl GetRequest {
    pub(super) const PATH: &str = "/tikvpb.Tikv/KvGet";
}

fn keys(mutations: &[&Mutation]) -> Vec<Bytes> {
    mutations.iter().map(|mutation| mutation.key.clone()).collect()
}

/// `BatchCommandsRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Commands {
    #[prost(message, repeated, tag = "1")]
    commands: Vec<Command>,
    #[prost(uint64, repeated, tag = "2")]
    ids: Vec<u64>,
}

impl Commands {
    pub(super) const PATH: &str = "/tikvpb.Tikv/BatchCommands";

    /// The id of each is its place.
    pub(super) fn of(requests: Vec<impl Step>) -> Commands {
        let (ids, commands) = (0..).zip(requests.into_iter().map(Step::into_command)).unzip();
        Commands { commands, ids }
    }
}

/// One of these.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Command {
    #[prost(message, optional, tag = "3")]
    prewrite: Option<PrewriteRequest>,
    #[prost(message, optional, tag = "4")]
    commit: Option<CommitRequest>,
    #[prost(message, optional, tag = "7")]
    pub(super) read: Option<BatchGetRequest>,
    #[prost(message, optional, tag = "8")]
    pub(super) rollback: Option<BatchRollbackRequest>,
}

/// `BatchCommandsResponse`: to some of the commands, in any order.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Answers {
    #[prost(message, repeated, tag = "1")]
    answers: Vec<Answer>,
    #[prost(uint64, repeated, tag = "2")]
    ids: Vec<u64>,
}

impl Answers {
    /// Puts each response at the place of its command. TiKV answers one that it does not take with nothing at all, which is an error: a
    /// response with nothing in it says that the command was carried out.
    pub(super) fn sort_into<S: Step>(self, responses: &mut [Option<Response>]) -> Result<(), String> {
        for (id, answer) in self.ids.into_iter().zip(self.answers) {
            let place = usize::try_from(id).ok().and_then(|place| responses.get_mut(place));
            match (place, S::response_in(answer)) {
                (Some(place @ None), response @ Some(_)) => *place = response,
                _ => {
                    return Err(format!(
                        "the store's answer {id} is none to a {} that is under way",
                        S::NAME
                    ));
                }
            }
        }
        Ok(())
    }
}

/// One of these, or none.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Answer {
    #[prost(message, optional, tag = "3")]
    prewrite: Option<PlainResponse>,
    #[prost(message, optional, tag = "4")]
    commit: Option<PlainResponse>,
    #[prost(message, optional, tag = "7")]
    read: Option<BatchGetResponse>,
    #[prost(message, optional, tag = "8")]
    rollback: Option<PlainResponse>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_is_sent_twice() {
        let put = |key: &'static str, value: &'static str| Write::Put(key.into(), value.into());
        let writes = [put("b", "1"), put("a", "1"), Write::Delete("b".into()), put("a", "2")];
        assert_eq!(mutations_of(&writes).unwrap(), [&writes[3], &writes[2]].map(Mutation::from));
        let error = mutations_of(&[Write::Insert("a".into(), "1".into()), put("a", "2")]).unwrap_err();
        assert!(error.contains("once more"), "{error}");
    }

    #[test]
    fn only_an_answer_of_its_own_kind_and_id_counts_for_a_command() {
        let committed = Answer { commit: Some(PlainResponse::default()), ..Answer::default() };
        let locked = Answer { prewrite: Some(PlainResponse::default()), ..Answer::default() };
        let mut responses = [None, None];
        let mut counts = |id, answer: &Answer| {
            Answers { answers: vec![answer.clone()], ids: vec![id] }
                .sort_into::<CommitRequest>(&mut responses)
                .is_ok()
        };
        assert!(counts(1, &committed));
        for (id, answer) in [(1, &committed), (2, &committed), (0, &locked), (0, &Answer::default())] {
            assert!(!counts(id, answer), "{id} {answer:?}");
        }
        assert_eq!(responses, [None, Some(Response::default())]);
    }
}
