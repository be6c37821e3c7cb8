use std::sync::atomic::{AtomicUsize, Ordering};

use base::ManualClock;
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt};
use http::Extensions;
use model::{Key, KeyRange, LeaseId, Op, PutLease, PutOp, PutValue, RangeOp, Txn};
use parking_lot::Mutex;
use proto::etcdserverpb::RangeRequest;
use tokio::task::JoinSet;
use tonic::Request;
use tonic::metadata::MetadataMap;

use super::*;
use crate::backend::Backend;
use crate::clients::Turns;
use crate::rpc::kv::KvService;
use crate::rpc::range_stream::pieces;
use crate::rpc::range_stream::tests::{at_once, completes, forgetful_at};

/// Of a list that fills a line, where the runtime has one thread.
const WHOLE: usize = PACED_BYTES_MAX;

/// Of as many clients of one server.
fn clients(clock: &ManualClock) -> impl Iterator<Item = ListPace> + use<> {
    let pacer = ListPacer::new(Arc::new(clock.clone()));
    std::iter::repeat_with(move || pacer.pace(Line::default()))
}

#[tokio::test]
async fn another_task_does_not_wait_for_a_thousand_lists_of_as_many_clients() {
    let (begun, mut lists) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    for pace in clients(&ManualClock::default()).take(1000) {
        let begun = begun.clone();
        lists.spawn(async move {
            pace.wait(0, WHOLE / 2, Duration::MAX).await;
            begun.fetch_add(1, Ordering::Relaxed);
        });
    }
    let other = async move {
        let (mut seen, mut most) = (0, 0);
        while seen < 1000 {
            yield_now().await;
            let before = std::mem::replace(&mut seen, begun.load(Ordering::Relaxed));
            most = most.max(seen - before);
        }
        most
    };
    // Its turn may be the first of one round and the last of the next.
    let most = begin_ahead(other).await.unwrap();
    assert!(most <= 4, "{most} have begun between two of its turns");
}

/// In which order lists begin that have asked in this order while the line of all was full. `Z` is of another client than the others,
/// and those with a small letter have become overdue meanwhile.
async fn order(names: &str) -> String {
    let (clock, order) = (ManualClock::default(), Mutex::new(String::new()));
    let mut clients = clients(&clock);
    let (busy, quiet) = (clients.next().unwrap(), clients.next().unwrap());
    let full = busy.all.line.0.take(WHOLE).await;
    let list = async |name: char| {
        let overdue_at = clock.now() + Duration::from_secs(if name.is_lowercase() { 1 } else { 2 });
        (if name == 'Z' { &quiet } else { &busy }).wait(0, WHOLE, overdue_at).await;
        order.lock().push(name);
    };
    let mut lists = join_all(names.chars().map(list)).boxed();
    assert!(!completes(&mut lists).await);
    clock.advance(Duration::from_secs(1));
    assert!(!completes(&mut lists).await);
    drop(full);
    lists.await;
    order.into_inner()
}

#[tokio::test]
async fn clients_take_turns_however_many_lists_each_has() {
    assert_eq!(order("ABCDEZ").await, "AZBCDE");
}

#[tokio::test]
async fn a_list_that_is_overdue_lets_its_clients_others_go_first() {
    assert_eq!(order("AbcDE").await, "ADEbc");
}

#[tokio::test]
async fn a_list_is_light_by_its_keys_and_its_bytes_and_then_does_not_wait() {
    let pace = clients(&ManualClock::default()).next().unwrap();
    let waits = |(keys, bytes)| pace.wait(keys, bytes, Duration::MAX).now_or_never().is_none();
    assert_eq!([(10, 40 << 10), (1, 64 << 10), (500, 0)].map(waits), [false, true, true]);
}

#[tokio::test]
async fn others_wait_a_little_for_a_list_that_does_not_get_to_run_and_not_for_one_that_is_given_up() {
    let clock = ManualClock::default();
    let pace = clients(&clock).next().unwrap();
    let mut lists = [(); 3].map(|()| pace.wait(0, WHOLE, Duration::MAX).boxed());
    assert!(lists.iter_mut().all(|list| list.now_or_never().is_none()));
    let [_not_polled, given_up, mut last] = lists;
    assert!(!completes(&mut last).await);
    drop(given_up);
    clock.advance(BEGIN_TIME_MAX);
    assert!(completes(&mut last).await);
}

#[tokio::test]
async fn a_few_streams_wait_for_their_first_heavy_piece_only_and_hand_that_on() {
    let waits = |pace: &mut ListPace| pace.wait_for_piece(0, WHOLE).now_or_never().is_none();
    let mut streams = Vec::from_iter(clients(&ManualClock::default()).take(UNPACED_STREAMS_MAX + 1));
    for stream in &mut streams {
        stream.wait_for_piece(10, 1000).await;
        assert!(waits(stream));
        stream.wait_for_piece(0, WHOLE).await;
    }
    let mut last = streams.pop().unwrap();
    assert!(!streams.iter_mut().any(waits) && waits(&mut last));
    streams.pop();
    last.wait_for_piece(0, WHOLE).await;
    assert!(!waits(&mut last));
}

/// A server with the keys `a` to `z`, of which eight fill a line.
async fn filled() -> Arc<Backend> {
    let backend = forgetful_at(at_once(), ManualClock::default()).await.1.shared.backend.clone();
    for name in 'a'..='z' {
        let (key, value) = (Key::new(name.to_string()).unwrap(), PutValue::Set(vec![0; WHOLE / 8].into()));
        let put = PutOp { key, value, lease: PutLease::Set(LeaseId::NONE), return_previous: false };
        backend.store.keys.txn(Txn::only(Op::Put(put))).await.unwrap();
    }
    backend
}

fn up_to(end: &'static str) -> RangeRequest {
    RangeRequest { key: "a".into(), range_end: end.into(), ..RangeRequest::default() }
}

#[tokio::test]
async fn lists_of_every_kind_and_large_gets_wait_in_both_lines_and_counts_and_small_gets_in_none() {
    let (backend, turns) = (filled().await, Arc::<Turns>::default());
    let (service, mut extensions) = (KvService(backend.clone()), Extensions::new());
    extensions.insert(turns.clone());
    let range = |asked| {
        let request = Request::from_parts(MetadataMap::new(), extensions.clone(), asked);
        service.answer_range(request, Duration::MAX).map(|answer| drop(answer.unwrap())).boxed()
    };
    for Line(line) in [&backend.pacer.line, &turns.lists] {
        let full = line.take(WHOLE).await;
        for other in
            [RangeRequest { keys_only: true, ..up_to("") }, RangeRequest { count_only: true, ..up_to("z") }]
        {
            assert!(completes(&mut range(other)).await);
        }
        let stream = pieces(backend.clone(), extensions.clone(), RangeOp::of(KeyRange::all()), false);
        let piece = stream.skip(1).into_future().map(|(second, _)| drop(second.unwrap().unwrap()));
        let (page, long, filtered) =
            (up_to("c"), up_to("z"), RangeRequest { min_mod_revision: 1, ..up_to("c") });
        let mut lists = [range(page), range(long), range(filtered), range(up_to("")), piece.boxed()];
        for list in &mut lists {
            assert!(!completes(list).await);
        }
        backend.metrics.server.refresh(&backend);
        assert_eq!(backend.metrics.server.lists_waiting.get(), 5);
        drop(full);
        join_all(lists).await;
    }
}

/// Each is of a client of its own.
#[tokio::test]
async fn a_page_that_is_overdue_lets_those_of_other_clients_go_first() {
    let (service, order) = (KvService(filled().await), Mutex::new(String::new()));
    let full = service.0.pacer.line.0.take(WHOLE).await;
    let page = async |name: char| {
        let overdue_at = if name.is_lowercase() { Duration::ZERO } else { Duration::MAX };
        service.answer_range(Request::new(up_to("i")), overdue_at).await.unwrap();
        order.lock().push(name);
    };
    let mut pages = join_all("abcD".chars().map(page)).boxed();
    assert!(!completes(&mut pages).await);
    drop(full);
    pages.await;
    assert!(order.into_inner().ends_with("bc"));
}
