//! Servers that are asked to stop, and what they have begun.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_request_but_those_of_the_one_that_goes() {
    let cluster = Cluster::start();
    let mut members = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
    let keeper = members[0].connect().await;
    let start = put(&keeper, "0", "start").await.unwrap();
    for going in 0..3 {
        let led = members[going].leads().await;
        let stop = Arc::new(AtomicBool::new(false));
        let others: Vec<_> = (0..3).filter(|&other| other != going).collect();
        let mut writers = Vec::new();
        for &other in &others {
            let channel = members[other].connect().await;
            let key = format!("{going}-{other}");
            let none = |_: &Status| false;
            writers.push(tokio::task::spawn(write_on(channel, key, stop.clone(), none)));
        }
        // Through the one that goes: what it took it has done, and the rest never reached it.
        let its_own = {
            let channel = members[going].connect().await;
            let unreached = |error: &Status| !error.message().starts_with("etcdserver: ");
            tokio::task::spawn(write_on(channel, format!("{going}-{going}"), stop.clone(), unreached))
        };
        let channel = members[others[0]].connect().await;
        // Reads of the newest go on as well.
        let reader = {
            let (channel, stop) = (channel.clone(), stop.clone());
            tokio::task::spawn(async move {
                let (mut reads, mut longest) = (0, Duration::ZERO);
                while !stop.load(Ordering::SeqCst) {
                    let begun = SystemClock.now();
                    try_get(&channel, "0").await.expect("a read");
                    longest = longest.max(SystemClock.now() - begun);
                    reads += 1;
                }
                (reads, longest)
            })
        };
        for key in [0, 1, 2].map(|through| format!("{going}-{through}")) {
            events_until(&mut watch(&channel, &key, start).await, |value| value == "10").await;
        }
        members[going].program.signal(Signal::TERM);
        let asked = SystemClock.now();
        if led {
            let heir = &members[others[0]];
            let second = &members[others[1]];
            while !heir.leads().await && !second.leads().await {
                pause().await;
            }
            went_on("another one led", asked);
        }
        members[going].start_again_after_end();
        members[going].ready().await;
        stop.store(true, Ordering::SeqCst);
        let (reads, longest) = reader.await.unwrap();
        println!("{reads} reads, the longest {longest:?}");
        let acknowledged = its_own.await.unwrap();
        let key = format!("{going}-{going}");
        let last = acknowledged.last().unwrap().1.clone();
        let seen = events_until(&mut watch(&channel, &key, start).await, |value| value == last).await;
        check_watch(&seen, &acknowledged);
        for (writer, other) in writers.into_iter().zip(others) {
            let acknowledged = writer.await.unwrap();
            assert!(acknowledged.len() > 10);
            let key = format!("{going}-{other}");
            let last = acknowledged.last().unwrap().1.clone();
            // Through the one that has just come back.
            let channel = members[going].connect().await;
            let seen = events_until(&mut watch(&channel, &key, start).await, |value| value == last).await;
            assert_eq!(seen, acknowledged, "nothing else was written: no request was sent twice");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stops_keeps_the_lead_for_what_it_has_begun() {
    // A machine that stands still for a second takes the lead from it too, but hardly each time.
    const TRIES: usize = 5;
    let mut given_up = Vec::new();
    while given_up.len() < TRIES {
        let cluster = Cluster::with_faults();
        match stop_while_it_writes(&cluster).await {
            Ok(()) => return,
            Err(error) => given_up.push(error),
        }
    }
    panic!("it was begun, and given up each time: {given_up:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_replaced_while_it_stops_has_not_failed() {
    let cluster = Cluster::with_faults();
    let [mut leader, other] = members_with(&cluster, ["a", "b"], &["--leader-lease=1s"]).await;
    let writing = begin_a_slow_commit(&cluster, &leader).await;
    leader.program.signal(Signal::TERM);
    leader.program.log_line("asked to stop");
    leader.program.signal(Signal::STOP);
    while !other.leads().await {
        pause().await;
    }
    leader.program.signal(Signal::CONT);
    drop(writing.await);
    let (code, log) = leader.program.wait();
    assert_eq!(code, Some(0), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_hear_the_last_writes_of_a_leader_that_stops_from_that_leader() {
    let cluster = Cluster::with_faults();
    let [mut leader, mut next] =
        members_with(&cluster, ["a", "b"], &[PATIENT, "--scrub-bytes-per-second=0"]).await;
    next.program.log_line("following the leader");
    let writing = begin_a_slow_commit(&cluster, &leader).await;
    leader.program.signal(Signal::TERM);
    leader.program.log_line("asked to stop");
    // It notices the goodbye with its next call. On a slow machine the commit may be over before.
    while next.status().await.leader != 0 && !next.leads().await {
        pause().await;
    }
    writing.await.unwrap();
    next.program.log_line("this server leads the store");
    assert!(get(&next.connect().await, "k").await.is_some());
    let reads = engine_reads(&next, "get_many");
    next.program.signal(Signal::TERM);
    let looks = 1 + u64::from(next.program.wait().1.contains("has told where logs end"));
    assert_eq!(reads, looks + 2, "of the log's end and of what a leader inherits, and none of a value");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_stands_still_and_owns_nothing_holds_no_hand_over_up() {
    let cluster = Cluster::start();
    let [mut leader, mut next, asleep] = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
    put(&asleep.connect().await, "k", "1").await.unwrap();
    asleep.program.signal(Signal::STOP);
    leader.program.signal(Signal::TERM);
    // Each line begins with its time.
    let led = next.program.log_line("this server leads the store");
    let cut = leader.program.log_line("cutting connections");
    assert!(led < cut, "{cut}\n{led}");
}

/// As when the nodes of both are drained at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_stops_finds_the_next_leader_for_what_it_has_begun() {
    // On a machine that stands still it gives the call up too, but hardly each time.
    const TRIES: usize = 5;
    let mut given_up = Vec::new();
    while given_up.len() < TRIES {
        let cluster = Cluster::start();
        let [mut leader, mut stops, next] = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
        let writing = begin_a_write(&stops).await;
        stops.program.signal(Signal::TERM);
        stops.program.log_line("asked to stop");
        leader.program.signal(Signal::TERM);
        leader.program.wait();
        match writing.await {
            Ok(()) => return assert!(get(&next.connect().await, "k").await.is_some()),
            Err(error) => given_up.push(error),
        }
    }
    panic!("it was begun, and given up each time: {given_up:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_is_cleared_under_the_member_id_of_the_leader_before() {
    let cluster = Cluster::start();
    let [mut leader, next] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let channel = next.connect().await;
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let raise = AlarmRequest { action: 1, member_id: 0, alarm: 1 };
    let member_id = maintenance.alarm(raise).await.unwrap().into_inner().alarms[0].member_id;
    leader.program.signal(Signal::TERM);
    leader.program.wait();
    while !next.leads().await {
        pause().await;
    }
    maintenance.alarm(AlarmRequest { action: 2, member_id, ..raise }).await.unwrap();
    put(&channel, "k", "1").await.unwrap();
}

/// A write of the key `k` that the server has begun. Its message is sent when the answer is waited for.
async fn begin_a_write(server: &Member) -> impl Future<Output = Result<(), Status>> + use<> {
    let mut client = Grpc::new(server.connect().await);
    let (send, late) = tokio::sync::oneshot::channel();
    let writing = tokio::task::spawn(async move {
        client.ready().await.unwrap();
        let message = Request::new(futures_util::stream::once(async { late.await.unwrap() }));
        let codec = ProstCodec::<PutRequest, PutResponse>::default();
        client.client_streaming(message, "/etcdserverpb.KV/Put".parse().unwrap(), codec).await
    });
    while server.metric(PUTS_BEGUN) != Some(1) {
        pause().await;
    }
    async move {
        // Nobody takes it where the call was given up.
        let _ = send.send(PutRequest { key: "k".into(), ..PutRequest::default() });
        writing.await.unwrap().map(drop)
    }
}

/// A write of the key `k` that has come to TiKV, and is held up there for less than a request may take.
async fn begin_a_slow_commit(
    cluster: &Cluster,
    server: &Member,
) -> impl Future<Output = Result<i64, Status>> + use<> {
    let (channel, region) = (server.connect().await, cluster.region_of_keys());
    cluster.admin(&format!("/inject?method=KvPrewrite&kind=delay&ms=1800&region={region}"));
    let writing = tokio::task::spawn(async move { put(&channel, "k", "slow").await });
    while cluster.admin("/unmet").trim() != "0" && !writing.is_finished() {
        pause().await;
    }
    async { writing.await.unwrap() }
}

/// Asks a leader to stop while it writes for longer than others wait for one that is silent: the error of what it did not do.
async fn stop_while_it_writes(cluster: &Cluster) -> Result<(), Status> {
    let lease = ["--leader-lease=1s"];
    let mut leader = Member::start_with(cluster, "a", &lease);
    leader.ready().await;
    let other = Member::start_with(cluster, "b", &lease);
    other.ready().await;
    let channel = leader.connect().await;
    put(&channel, "k", "start").await?;
    let writing = begin_a_slow_commit(cluster, &leader).await;
    leader.program.signal(Signal::TERM);
    writing.await?;
    let (code, log) = leader.program.wait();
    assert_eq!(code, Some(0), "{log}");
    assert_eq!(try_get(&other.connect().await, "k").await?.as_deref(), Some("slow"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stops_tells_the_next_one_where_the_logs_end() {
    // Nobody waits for that: on a machine that stands still it may come too late, but hardly each time.
    for _ in 0..5 {
        let cluster = Cluster::start();
        let [first, mut next] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
        next.program.log_line("following the leader");
        first.program.signal(Signal::TERM);
        next.program.log_line("this server leads the store");
        next.program.signal(Signal::TERM);
        if next.program.wait().1.contains("as_told=1") {
            return;
        }
    }
    panic!("the next leader has scanned for the end of the log");
}
