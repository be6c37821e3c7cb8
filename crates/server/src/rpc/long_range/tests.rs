use base::ManualClock;
use engine::fault::{FaultEngine, ReadFault};
use model::{Key, LeaseId, Op, PutLease, PutOp, PutValue, Revision, Txn};
use proto::codec::framed;
use proto::etcdserverpb::range_request::SortOrder;
use proto::etcdserverpb::{LeaseGrantRequest, RangeRequest};
use proto::service::kv_server::Kv;
use proto::service::lease_server::Lease;
use tonic::Request;

use super::*;
use crate::clients::Turns;
use crate::convert::from_proto;
use crate::rpc::kv::{KvService, RangeAnswer};
use crate::rpc::lease::LeaseService;
use crate::rpc::range_stream::tests::{at_once, forgetful_at, is_reclaimed_soon};
use crate::server::Server;

/// More than one look at the index takes. The keys alone are a long answer.
const KEYS: usize = 2500;
const KEY_BYTES: usize = 2000;
const LEASE: LeaseId = LeaseId(1 << 60);

type Pieces = BoxStream<'static, Result<Bytes, Status>>;

/// A server that has no value in memory, and whose index knows no state but the newest two.
struct Filled {
    _server: Server,
    backend: Arc<Backend>,
    engine: Arc<FaultEngine>,
    clock: ManualClock,
}

fn key(number: usize) -> Key {
    Key::new(format!("{number:04}{}", "k".repeat(KEY_BYTES))).unwrap()
}

fn put(number: usize) -> Op {
    Op::Put(PutOp {
        key: key(number),
        value: PutValue::Set(vec![b'v'; number % 300].into()),
        lease: PutLease::Set(if number.is_multiple_of(7) { LEASE } else { LeaseId::NONE }),
        return_previous: false,
    })
}

fn all() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() }
}

/// What is still to come, and the text of the error behind it.
async fn rest_of(pieces: Pieces) -> (Vec<u8>, Option<String>) {
    let mut pieces: Vec<_> = pieces.collect().await;
    let error = pieces.pop_if(|last| last.is_err()).map(|last| last.unwrap_err().message().to_owned());
    let pieces: Vec<_> = pieces.into_iter().map(Result::unwrap).collect();
    assert!(pieces.iter().all(|piece| piece.len() < 3 << 20));
    (pieces.concat(), error)
}

impl Filled {
    async fn new() -> Filled {
        let clock = ManualClock::default();
        let (engine, server) = forgetful_at(at_once(), clock.clone()).await;
        let backend = server.shared.backend.clone();
        let grant = Request::new(LeaseGrantRequest { id: LEASE.0, ttl: 3600 });
        LeaseService(backend.clone()).lease_grant(grant).await.unwrap();
        backend
            .store
            .keys
            .txn(Txn { success: (0..KEYS).map(put).collect(), ..Txn::default() })
            .await
            .unwrap();
        Filled { _server: server, backend, engine, clock }
    }

    async fn ask(&self, request: RangeRequest) -> Result<Option<Pieces>, Status> {
        let mut request = Request::new(request);
        request.extensions_mut().insert(Arc::<Turns>::default());
        Ok(match KvService(self.backend.clone()).answer_range(request, Duration::MAX).await? {
            RangeAnswer::InPieces(pieces) => Some(pieces),
            RangeAnswer::Whole(_) => None,
        })
    }

    /// The answer in pieces, and as it is when it is made at once.
    async fn both(&self, request: RangeRequest) -> (Pieces, Vec<u8>) {
        let op = from_proto::range(request.clone()).unwrap();
        let view = self.backend.view(op.revision, false).await.unwrap();
        let whole =
            to_proto::range(self.backend.identity().header(view.newest()), view.range(&op).await.unwrap());
        (self.ask(request).await.unwrap().expect("it is long"), framed(&whole).unwrap().into())
    }

    async fn overwrite_the_last_key(&self) -> Revision {
        for _ in 0..2 {
            self.backend.store.keys.txn(Txn::only(put(KEYS - 1))).await.unwrap();
        }
        self.backend.store.keys.revision()
    }

    async fn overwrite_and_compact(&self) {
        self.backend.store.system.compact(self.overwrite_the_last_key().await).await.unwrap();
    }

    async fn is_reclaimed_soon(&self) -> bool {
        is_reclaimed_soon(&self.engine, &self.clock, key(KEYS - 1).as_slice()).await
    }
}

#[tokio::test]
async fn it_has_the_very_bytes_of_the_answer_that_is_made_at_once() {
    let filled = Filled::new().await;
    let limited = [0, 2048, 2049, 2499, 2500, 2501].map(|limit| RangeRequest { limit, ..all() });
    let others = [
        RangeRequest { keys_only: true, ..all() },
        RangeRequest { sort_order: SortOrder::Ascend.into(), ..all() },
        RangeRequest { key: "0100".into(), range_end: "2400".into(), limit: 2200, ..all() },
    ];
    for request in limited.into_iter().chain(others) {
        let (pieces, whole) = filled.both(request.clone()).await;
        assert!(rest_of(pieces).await == (whole, None), "{request:?}");
    }
}

#[tokio::test]
async fn the_generated_service_puts_the_pieces_together() {
    let filled = Filled::new().await;
    let answer = KvService(filled.backend.clone()).range(Request::new(all())).await.unwrap();
    assert!(framed(answer.get_ref()).unwrap() == filled.both(all()).await.1);
}

#[tokio::test]
async fn what_is_short_or_cannot_be_measured_is_made_at_once() {
    let filled = Filled::new().await;
    let forgotten = filled.backend.store.keys.revision().get();
    filled.overwrite_the_last_key().await;
    for request in [
        RangeRequest { limit: 500, ..all() },
        RangeRequest { count_only: true, ..all() },
        RangeRequest { sort_order: SortOrder::Descend.into(), ..all() },
        RangeRequest { max_mod_revision: forgotten, ..all() },
        RangeRequest { revision: forgotten, ..all() },
    ] {
        assert!(filled.ask(request.clone()).await.unwrap().is_none(), "{request:?}");
    }
}

#[tokio::test]
async fn a_compaction_takes_nothing_from_it_and_goes_on_when_it_is_sent_or_cancelled() {
    let filled = Filled::new().await;
    let ((sent, whole), (cancelled, _)) = (filled.both(all()).await, filled.both(all()).await);
    filled.overwrite_and_compact().await;
    drop(cancelled);
    assert!(!filled.is_reclaimed_soon().await);
    assert!(rest_of(sent).await == (whole, None));
    assert!(filled.is_reclaimed_soon().await);
}

#[tokio::test]
async fn a_client_that_takes_too_long_holds_nothing_up_and_hears_what_it_can_act_on() {
    let filled = Filled::new().await;
    let revision = filled.backend.store.keys.revision().get();
    let of_newest = (filled.both(all()).await, EtcdError::Unhealthy);
    let of_revision = (filled.both(RangeRequest { revision, ..all() }).await, EtcdError::Compacted);
    filled.overwrite_and_compact().await;
    filled.clock.advance(LONG_RANGE_HOLD_TIME_MAX);
    assert!(filled.is_reclaimed_soon().await);
    for ((pieces, whole), expected) in [of_newest, of_revision] {
        let (sent, error) = rest_of(pieces).await;
        assert_eq!((sent.len(), error.as_deref()), (whole.len(), Some(expected.text())));
    }
}

#[tokio::test]
async fn without_a_compaction_it_may_take_any_time() {
    let filled = Filled::new().await;
    let (pieces, whole) = filled.both(all()).await;
    filled.clock.advance(LONG_RANGE_HOLD_TIME_MAX);
    filled.overwrite_the_last_key().await;
    assert!(!filled.is_reclaimed_soon().await);
    assert!(rest_of(pieces).await == (whole, None));
}

#[tokio::test]
async fn only_its_first_piece_is_read_before_the_client_takes_any() {
    let filled = Filled::new().await;
    let (pieces, whole) = filled.both(all()).await;
    filled.engine.script_reads([ReadFault::Unavailable]);
    let (sent, error) = rest_of(pieces).await;
    assert_eq!((sent.len(), error.as_deref()), (whole.len(), Some(EtcdError::Unhealthy.text())));
    let is_right = |bytes| sent[..bytes] == whole[..bytes];
    assert!(is_right(1 << 20) && !is_right(3 << 20));

    filled.engine.script_reads([ReadFault::Unavailable]);
    assert!(filled.ask(all()).await.is_err(), "nothing is sent where that one fails");
}
