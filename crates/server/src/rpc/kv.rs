use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::stream::{BoxStream, TryStreamExt};
use model::{Op, RangeOp, ReadRevision, Revision, SortTarget, Txn};
use partition::{Extent, RangeOutcome, ReadFailure, TxnOutcome, UserKeys};
use prost::Message;
use proto::codec::PREFIX_BYTES;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use proto::service::kv_server::Kv;
use proto::spliced::{DeleteRangeResponse, PutResponse, RangeResponse, RangeStreamResponse, TxnResponse};
use tonic::{Extensions, Request, Response, Status};
use tracing::Instrument;

use super::answer::{brings_little, in_room, sendable};
use super::long_range::LongRange;
use super::range_stream;
use crate::admission::cost_bytes;
use crate::backend::Backend;
use crate::clients::{AnswerRoom, Caller, ROOM_TIME_MAX, Turns};
use crate::convert::{from_proto, to_proto};
use crate::error::EtcdError;
use crate::failure;
use crate::inline::own_task;
use crate::peer::time_left;

/// How often the newest state is read when it is compacted under the read: each time history has been given up at a
/// revision that was the newest a moment ago.
const READS_MAX: usize = 5;
/// A read of more keys counts as one without a limit. Kubernetes reads pages of 500, and its API server of 10 000.
const PAGE_KEYS_MAX: usize = 1000;
/// The keys and bytes that a list is taken to have where the index cannot tell, and the first piece of a long range: a page of pods.
const USUAL_PAGE: (usize, usize) = (500, 1 << 20);

/// The KV service.
pub(crate) struct KvService(pub(crate) Arc<Backend>);

/// The answer to a `Range`.
pub(crate) enum RangeAnswer {
    Whole(Response<RangeResponse>),
    /// See [`LongRange::send`].
    InPieces(BoxStream<'static, Result<Bytes, Status>>),
}

impl KvService {
    /// Reads a range, or begins to where that is long. One that is not lets others go first at the engine from `overdue_at` on.
    pub(crate) async fn answer_range(
        &self,
        request: Request<RangeRequest>,
        overdue_at: Duration,
    ) -> Result<RangeAnswer, Status> {
        let (_, extensions, request) = request.into_parts();
        let access = self.0.access(&extensions);
        let serializable = request.serializable;
        let op = from_proto::range(request)?;
        access.read(&op.range)?;
        self.0.hot.read(op.range.start());
        let (backend, mut _turn) = (&self.0, None);
        // How large an old value is may be known only when it is read.
        if !op.range.is_single() || op.revision != ReadRevision::Latest {
            own_task().await;
            // A count holds no more than a page does.
            let take = || backend.begin_list(&extensions, !is_list(&op) || is_page(&op));
            let values = (!op.keys_only && !op.count_only).then_some(&op.range);
            _turn = Some(backend.begin_read(&extensions, values, take).await?);
            // How long it has waited is up to the client.
            backend.access(&extensions).read(&op.range)?;
        }
        backend.metrics.mvcc.ranges.inc();
        match read(backend, &op, (serializable, overdue_at), &extensions).await? {
            Read::Whole { newest, outcome, room } => {
                sendable(to_proto::range(backend.identity().header(newest), outcome), room)
                    .map(RangeAnswer::Whole)
            }
            Read::Long(range) => Ok(RangeAnswer::InPieces(range.send(backend.clone(), extensions.clone()))),
        }
    }

    /// Runs a transaction that the client may run and that the server has room for.
    async fn run(
        &self,
        extensions: &Extensions,
        txn: Txn,
    ) -> Result<(TxnOutcome, Option<AnswerRoom>), Status> {
        let backend = &self.0;
        backend.access(extensions).run(&txn, &backend.store.keys)?;
        let turns = Turns::of(extensions);
        let _room = turns.map(|turns| turns.transaction(&txn)).transpose().map_err(|_| {
            backend.metrics.clients.refused_calls.inc();
            EtcdError::RequestTooManyRequests
        })?;
        backend.hot.txn(&txn);
        if !brings_little(&txn) {
            own_task().await;
        }
        if !txn.is_read_only() {
            backend.check_keys(&txn)?;
            backend.admit(cost_bytes(&txn)).await?;
        }
        let proposal = backend.metrics.proposal_pending();
        let deadline = backend.clock.now() + time_left::of(extensions, backend.config.request_timeout);
        // Pinned here: a future that is handed on takes its room twice.
        let change = pin!(carry_out(&backend.store.keys, (txn, deadline), turns));
        let answered = backend.until(deadline, change).await;
        proposal.ended(&answered);
        answered.inspect(|(outcome, _)| backend.metrics.mvcc.observe(outcome))
    }

    async fn compact_to(&self, request: CompactionRequest) -> Result<(), Status> {
        let backend = &self.0;
        backend.admit(0).await?;
        let physical = request.physical;
        let revision = from_proto::compaction(request)?;
        let compaction = async { backend.store.system.compact(revision).await.map_err(failure::system) };
        backend.within_timeout(compaction).await?;
        backend.metrics.compacted(backend.clock.as_ref());
        if physical {
            let reclaimed = backend.store.keys.reclaimed(revision);
            backend.stopping.or(reclaimed).await.map_err(|_| EtcdError::Stopped)?.map_err(failure::read)?;
        }
        Ok(())
    }
}

/// Has a transaction happen, and reads its answer when there is room for that.
async fn carry_out(
    keys: &UserKeys,
    (txn, deadline): (Txn, Duration),
    turns: Option<&Turns>,
) -> Result<(TxnOutcome, Option<AnswerRoom>), Status> {
    let held = keys_held(&txn);
    // In boxes, as all that is rare here.
    let _turn = OptionFuture::from(
        turns.filter(|_| held > 1).map(|turns| Box::pin(turns.list(held <= PAGE_KEYS_MAX))),
    )
    .await;
    let done = keys.carry_out(txn, deadline).await.map_err(failure::txn)?;
    let bytes = done.value_bytes();
    let room = turns.filter(|_| Turns::is_large(bytes)).map(|turns| Box::pin(turns.answer(bytes)));
    let room = OptionFuture::from(room).await;
    Ok((done.load().await.map_err(failure::txn)?, room))
}

/// The most keys that one operation on some way through a transaction holds until it is answered. A lock's asks for the first one.
fn keys_held(txn: &Txn) -> usize {
    let of_op = |op: &Op| match op {
        Op::Range(op) if !is_list(op) => 1,
        Op::Range(op) if op.limit == 0 || op.target == SortTarget::Value => usize::MAX,
        Op::Range(op) => op.limit,
        Op::Delete(op) if op.return_previous && !op.range.is_single() => usize::MAX,
        Op::Delete(_) | Op::Put(_) => 1,
        Op::Txn(nested) => keys_held(nested),
    };
    txn.success.iter().chain(&txn.failure).map(of_op).max().unwrap_or(0)
}

/// What a read has found.
enum Read {
    Whole { newest: Revision, outcome: RangeOutcome, room: Option<AnswerRoom> },
    Long(Box<LongRange>),
}

/// Reads. The newest state is read again where it is compacted meanwhile: its owner does not know of readers elsewhere.
async fn read(
    backend: &Arc<Backend>,
    op: &RangeOp,
    (serializable, overdue_at): (bool, Duration),
    extensions: &Extensions,
) -> Result<Read, Status> {
    let mut tries = 0;
    loop {
        tries += 1;
        match read_once(backend, op, (serializable, overdue_at), extensions).await {
            Err(ReadFailure::Compacted(_)) if op.revision == ReadRevision::Latest => {
                may_read_again(tries).map_err(failure::read)?
            }
            Err(failure) => return Err(failure::read(failure)),
            Ok(Some(read)) => return Ok(read),
            Ok(None) => {
                backend.metrics.clients.refused_calls.inc();
                return Err(EtcdError::RequestTooManyRequests.into());
            }
        }
    }
}

/// After the newest state was compacted under so many `tries`.
pub(super) fn may_read_again(tries: usize) -> Result<(), ReadFailure> {
    match tries < READS_MAX {
        true => Ok(()),
        false => Err(newest_is_compacted()),
    }
}

/// No client expects to hear that the newest state is compacted. It asks again when the server is unavailable, and perhaps another one:
/// this may be a leader that has handed over.
pub(super) fn newest_is_compacted() -> ReadFailure {
    ReadFailure::Unavailable("the revision that was the newest here is compacted".to_owned())
}

/// `None` when there is no room for the answer for long: nothing that the view shows is reclaimed meanwhile.
async fn read_once(
    backend: &Arc<Backend>,
    op: &RangeOp,
    (serializable, overdue_at): (bool, Duration),
    extensions: &Extensions,
) -> Result<Option<Read>, ReadFailure> {
    let view = backend.view(op.revision, serializable).instrument(base::step("confirm")).await?;
    let read = async {
        let is_of_several = is_list(op) && op.limit != 1;
        if is_of_several {
            let extent = view.extent(op).await;
            if Box::pin(wait_to_list(backend, extensions, extent.as_ref(), overdue_at)).await.is_err() {
                return Ok(None);
            }
            if let Some(extent) = extent.filter(LongRange::is_long) {
                let range = Box::pin(LongRange::begin(backend, view, op, extent)).await?;
                return Ok(Some(Read::Long(Box::new(range))));
            }
        }
        let listed = view.list(op).await?;
        let (bytes, mut room) = (listed.value_bytes(), None);
        // A list has had its turn.
        if let Some(turns) = Turns::of(extensions).filter(|_| Turns::is_large(bytes) && !is_list(op)) {
            tokio::select! {
                biased;
                taken = Box::pin(turns.answer(bytes)) => room = Some(taken),
                () = backend.clock.sleep(ROOM_TIME_MAX) => return Ok(None),
            }
        }
        if !is_of_several && Turns::is_large(bytes) {
            Box::pin(backend.pace(extensions).wait(1, bytes, overdue_at)).await;
        }
        Ok(Some(Read::Whole { newest: view.newest(), outcome: listed.load(overdue_at).await?, room }))
    };
    read.instrument(base::step("read")).await
}

/// Waits for the [pace](crate::list_pace), and once more for the client to have room: lists that went before may have taken that.
async fn wait_to_list(
    backend: &Backend,
    extensions: &Extensions,
    extent: Option<&Extent>,
    overdue_at: Duration,
) -> Result<(), Status> {
    let whole = extent.filter(|extent| !LongRange::is_long(extent));
    let (keys, bytes) = whole.map_or(USUAL_PAGE, |extent| (extent.keys, extent.bytes));
    backend.pace(extensions).wait(keys, bytes, overdue_at).await;
    match extensions.get::<Arc<Caller>>() {
        Some(caller) => caller.wait_for_room(backend.clock.as_ref()).await,
        None => Ok(()),
    }
}

/// A read that may answer with several keys.
fn is_list(op: &RangeOp) -> bool {
    !op.range.is_single() && !op.count_only
}

/// A list that reads no more than a page: one that is sorted or filtered reads all, whatever its limit.
fn is_page(op: &RangeOp) -> bool {
    op.is_plain() && (1..=PAGE_KEYS_MAX).contains(&op.limit)
}

#[async_trait]
impl Kv for KvService {
    /// The generated server can only send what is there as a whole. Calls that are in order do not come this way.
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        match self.answer_range(request, Duration::MAX).await? {
            RangeAnswer::Whole(answer) => Ok(answer),
            RangeAnswer::InPieces(pieces) => {
                let framed = Bytes::from(pieces.try_collect::<Vec<_>>().await?.concat());
                let answer = RangeResponse::decode(framed.slice(PREFIX_BYTES..));
                answer.map(Response::new).map_err(|error| Status::internal(error.to_string()))
            }
        }
    }

    type RangeStreamStream = BoxStream<'static, Result<RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let (access, serializable) = (self.0.access(&extensions), request.serializable);
        let op = from_proto::range_stream(request)?;
        access.read(&op.range)?;
        self.0.hot.read(op.range.start());
        self.0.metrics.mvcc.ranges.inc();
        let pieces = range_stream::pieces(self.0.clone(), extensions, op, serializable);
        Ok(Response::new(range_stream::wanted(pieces, &metadata)))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let too_large = self.0.check_size(&request);
        let put = from_proto::put(request)?;
        too_large?;
        let (outcome, room) = self.run(&extensions, Txn::only(Op::Put(put))).await?;
        Ok(in_room(Response::new(to_proto::put(&self.0.identity(), outcome)), room))
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let too_large = self.0.check_size(&request);
        let delete = from_proto::delete(request)?;
        too_large?;
        let (outcome, room) = self.run(&extensions, Txn::only(Op::Delete(delete))).await?;
        sendable(to_proto::delete(&self.0.identity(), outcome), room)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let too_large = self.0.check_size(&request);
        let txn = from_proto::txn(request, self.0.config.max_txn_ops)?;
        if !txn.is_read_only() {
            too_large?;
        }
        let (outcome, room) = self.run(&extensions, txn).await?;
        sendable(to_proto::txn(&self.0.identity(), outcome), room)
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        self.0.access(request.extensions()).administer()?;
        self.compact_to(request.into_inner()).await?;
        Ok(Response::new(CompactionResponse { header: self.0.newest_header() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_what_stops_at_its_limit() {
        let page =
            RangeRequest { key: "a".into(), range_end: "b".into(), limit: 500, ..RangeRequest::default() };
        let is_page = |request: RangeRequest| is_page(&from_proto::range(request).unwrap());
        assert!(is_page(page.clone()));
        assert!(!is_page(RangeRequest { limit: 0, ..page.clone() }));
        assert!(!is_page(RangeRequest { limit: 1001, ..page.clone() }));
        // By value.
        assert!(!is_page(RangeRequest { limit: 1, sort_target: 4, sort_order: 1, ..page.clone() }));
        assert!(!is_page(RangeRequest { limit: 1, min_mod_revision: 7, ..page }));
    }

    #[test]
    fn a_transaction_holds_the_keys_of_its_limit_unless_it_sorts_by_values() {
        let held = |limit, sort_target| {
            let range = RangeRequest {
                key: "a".into(),
                range_end: "b".into(),
                limit,
                sort_target,
                sort_order: 1,
                ..RangeRequest::default()
            };
            keys_held(&Txn::only(Op::Txn(Txn::only(Op::Range(from_proto::range(range).unwrap())))))
        };
        let (by_creation, by_value) = (2, 4);
        assert_eq!([1, 500, 0].map(|limit| held(limit, by_creation)), [1, 500, usize::MAX]);
        assert_eq!(held(1, by_value), usize::MAX);
    }
}
