use std::time::Duration;

use base::ManualClock;
use futures_util::FutureExt;
use tonic::Code;

use super::turns::UNLIMITED_READS_MAX;
use super::*;

fn limits() -> ClientLimits {
    ClientLimits {
        connections_max: 3,
        connections_per_client_max: 2,
        streams_per_connection_max: 1,
        calls_per_client_max: 2,
        bytes_per_client_max: 100,
    }
}

fn connect(clients: &Arc<Clients>, address: &str) -> Result<Seat, Full> {
    clients.connect(address.parse().unwrap())
}

fn caller(clients: &Arc<Clients>, address: &str) -> Arc<Caller> {
    Caller::new(connect(clients, address).unwrap(), None)
}

#[test]
fn connections_are_bounded_for_each_address_and_in_all() {
    let clients = Clients::new(limits());
    let first = connect(&clients, "192.0.2.1").unwrap();
    let second = connect(&clients, "::ffff:192.0.2.1").unwrap();
    assert_eq!(connect(&clients, "192.0.2.1").err(), Some(Full::Client(2)));
    let third = connect(&clients, "192.0.2.2").unwrap();
    assert_eq!(connect(&clients, "192.0.2.3").err(), Some(Full::All(3)));
    drop(first);
    let _fourth = connect(&clients, "192.0.2.1").unwrap();
    drop((second, third));
    assert_eq!(clients.connected.lock().clients.len(), 1, "who has gone is forgotten");
}

#[test]
fn a_network_of_ipv6_is_one_client() {
    let clients = Clients::new(limits());
    let _seats = [connect(&clients, "2001:db8::1").unwrap(), connect(&clients, "2001:db8::2").unwrap()];
    assert_eq!(connect(&clients, "2001:db8::ffff:1:2:3").err(), Some(Full::Client(2)));
    assert!(connect(&clients, "2001:db8:0:1::1").is_ok());
}

#[test]
fn calls_are_bounded_over_all_connections_of_a_client() {
    let clients = Clients::new(limits());
    let callers = [caller(&clients, "192.0.2.1"), caller(&clients, "192.0.2.1")];
    let first = callers[0].begin_call(0).unwrap();
    let _second = callers[1].begin_call(0).unwrap();
    let refused = callers[0].begin_call(0).err().unwrap();
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::ResourceExhausted, "etcdserver: too many requests")
    );
    assert!(caller(&clients, "192.0.2.2").begin_call(0).is_ok());
    drop(first);
    assert!(callers[0].begin_call(0).is_ok());
}

#[test]
fn a_client_that_has_too_much_under_way_is_still_told_that_the_server_is_well() {
    let clients = Clients::new(limits());
    let caller = caller(&clients, "192.0.2.1");
    let _calls = [caller.begin_call(100).unwrap(), caller.begin_call(0).unwrap()];
    assert!(caller.begin_call(0).is_err());
    let mut probes: Vec<_> = (0..call::PROBES_MAX).map(|_| caller.begin_probe(1).unwrap()).collect();
    assert!(caller.begin_probe(1).is_err(), "but not for ever");
    probes.pop();
    assert!(caller.begin_probe(1).is_ok());
}

#[test]
fn a_connection_is_busy_with_more_than_a_watch_and_a_call() {
    let clients = Clients::new(ClientLimits { calls_per_client_max: 10, ..limits() });
    let [caller, idle] = [caller(&clients, "192.0.2.1"), caller(&clients, "192.0.2.1")];
    let mut calls: Vec<_> = (0..FEW_CALLS).map(|_| caller.begin_call(0).unwrap()).collect();
    assert!(!caller.is_busy());
    calls.push(caller.begin_call(0).unwrap());
    assert!(caller.is_busy() && !idle.is_busy());
    calls.pop();
    assert!(!caller.is_busy());
    calls.push(caller.begin_call(0).unwrap());
    calls[0].end_answer();
    assert!(!caller.is_busy(), "what waits for the client is nothing to wait for");
    calls.remove(0);
    assert!(!caller.is_busy());
    let heard = caller.hear_call();
    assert!(caller.is_busy(), "one is about to begin");
    drop(heard);
    assert!(!caller.is_busy());
}

#[test]
fn bytes_are_bounded_and_given_back() {
    let clients = Clients::new(limits());
    let caller = caller(&clients, "192.0.2.1");
    let call = caller.begin_call(0).unwrap();
    call.receive(60, false).unwrap();
    assert!(caller.begin_call(0).unwrap().receive(41, false).is_err());
    call.receive(90, false).unwrap();
    // The buffer stays as large as it is.
    call.receive(0, true).unwrap();
    // An answer may go beyond, but nothing new begins then.
    call.answer(20);
    assert!(caller.begin_call(0).is_err());
    call.taken(15);
    assert!(caller.begin_call(0).is_ok());
    call.taken(1000);
    assert_eq!(caller.client().bytes.load(Ordering::Relaxed), 90);
    assert!(caller.begin_call(11).is_err(), "headers count too");
    assert!(caller.begin_call(10).unwrap().receive(1, false).is_err());
    drop(call);
    assert_eq!(caller.client().bytes.load(Ordering::Relaxed), 0);
    assert_eq!(caller.client().calls.load(Ordering::Relaxed), 0);
}

#[test]
fn a_list_looks_for_room_when_it_has_its_turn() {
    let (clients, clock) = (Clients::new(limits()), ManualClock::default());
    let caller = caller(&clients, "192.0.2.1");
    let call = caller.begin_call(0).unwrap();
    let begin = |is_page| caller.begin_list(is_page, &clock).now_or_never();
    let mut turns: Vec<_> = (0..UNLIMITED_READS_MAX).map(|_| begin(false).unwrap().unwrap()).collect();
    let mut next = Box::pin(caller.begin_list(false, &clock));
    assert!(next.as_mut().now_or_never().is_none());
    assert!(begin(true).unwrap().is_ok(), "pages do not wait for it");
    // The answer of one before it.
    call.answer(101);
    turns.pop();
    assert!(next.as_mut().now_or_never().is_none(), "it waits until that is taken");
    call.taken(101);
    clock.advance(ROOM_AGAIN_AFTER);
    assert!(next.now_or_never().unwrap().is_ok());
    call.answer(101);
    let mut late = Box::pin(caller.begin_list(false, &clock));
    assert!(late.as_mut().now_or_never().is_none());
    clock.advance(call::ROOM_TIME_MAX);
    assert!(late.now_or_never().unwrap().is_err(), "but not for ever");
}

#[test]
fn watchers_are_bounded_for_each_connection() {
    let clients = Clients::new(ClientLimits { bytes_per_client_max: 128 << 20, ..limits() });
    let caller = caller(&clients, "192.0.2.1");
    let mut watchers: Vec<_> = (0..WATCHERS_MAX).map(|_| caller.begin_watcher(1).unwrap()).collect();
    let reason = "a connection may have at most 100000 watchers: open another";
    assert_eq!(caller.begin_watcher(1).err().as_deref(), Some(reason));
    watchers.pop();
    assert!(caller.begin_watcher(1).is_ok());
    drop(watchers);
    assert_eq!(caller.client().bytes.load(Ordering::Relaxed), 0);
}

#[test]
fn watchers_leave_their_client_room_to_be_told_something() {
    let clients = Clients::new(ClientLimits { bytes_per_client_max: 1 << 20, ..limits() });
    let caller = caller(&clients, "192.0.2.1");
    let watchers: Vec<_> = std::iter::from_fn(|| caller.begin_watcher(0).ok()).collect();
    assert_eq!(watchers.len(), 896);
    assert!(caller.client().has_room(128 << 10));
}

#[test]
fn an_answer_stalls_when_nothing_of_it_is_taken_for_too_long() {
    let (stalls, second) = (Arc::<Stalls>::default(), Duration::from_secs(1));
    let answer = stalls.begin();
    assert!(!stalls.are_there(STALL_TIME_MAX * 100), "nothing waits for the client");
    answer.offered(second);
    answer.offered(second * 3);
    assert!(!stalls.are_there(STALL_TIME_MAX));
    assert!(stalls.are_there(STALL_TIME_MAX + second), "more of it changes nothing");
    answer.taken(|| second * 4);
    assert!(!stalls.are_there(STALL_TIME_MAX + second * 3));
    assert!(stalls.are_there(STALL_TIME_MAX + second * 4));
    answer.taken(|| second * 5);
    assert!(!stalls.are_there(STALL_TIME_MAX * 100), "it has all of it");
}

#[test]
fn small_messages_on_streams_are_taken_without_room_for_a_while() {
    let clients = Clients::new(ClientLimits::default());
    let caller = Caller::new(clients.connect("192.0.2.1".parse().unwrap()).unwrap(), None);
    let stream = caller.begin_call(0).unwrap();
    for _ in 0..2 {
        let list = caller.begin_call(0).unwrap();
        list.answer(ClientLimits::default().bytes_per_client_max);
        assert!(stream.receive(10_000, true).is_err() && stream.receive(10, false).is_err());
        assert!((0..call::SPARED_MAX).all(|_| stream.receive(10, true).is_ok()));
        assert!(stream.receive(10, true).is_err());
        drop(list);
        stream.receive(10, true).unwrap();
    }
}
