//! Who is let in, and believed: names, versions, clusters and certificates.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn of_two_with_one_name_the_first_one_stops_and_says_what_to_do() {
    let cluster = Cluster::start();
    let [leader, twin] = members(&cluster, ["a", "twin"]).await;
    let second = Member::start(&cluster, "twin");
    let (code, log) = twin.program.end();
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("orlop: ") && log.contains("\"twin\"") && log.contains("--name"), "{log}");
    second.ready().await;
    assert!(leader.leads().await);
    put(&second.connect().await, "k", "v").await.unwrap();

    // The leader as well: the other one takes its place.
    let usurper = Member::start(&cluster, "a");
    let (code, log) = leader.program.end();
    assert!(code == Some(1) && log.contains("--name"), "{log}");
    usurper.ready().await;
    assert_eq!(get(&usurper.connect().await, "k").await.as_deref(), Some("v"));
}

/// As when a pod is deleted by force, and its container runs on.
#[tokio::test(flavor = "multi_thread")]
async fn of_two_with_one_name_and_one_url_the_first_one_stops_whichever_leads() {
    for later_one_leads in [false, true] {
        let cluster = Cluster::start();
        let (mut first, name) = start_behind_proxy_with(&cluster, "a", &[]).await;
        put(&first.connect().await, "k", "v").await.unwrap();
        if later_one_leads {
            first.program.signal(Signal::STOP);
        }
        let second =
            Member::start_with(&cluster, "a", &[&format!("--advertise-peer-urls=http://{}", name.address)]);
        name.point_at(second.peer.clone());
        if later_one_leads {
            second.ready().await;
            first.program.signal(Signal::CONT);
        }
        let (code, log) = first.program.wait();
        assert!(code == Some(1) && log.contains("--name"), "{log}");
        second.ready().await;
        assert_eq!(get(&second.connect().await, "k").await.as_deref(), Some("v"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_comes_back_is_still_the_earlier_one_of_its_name() {
    let cluster = Cluster::start();
    let [mut sleeper, other] = members(&cluster, ["a", "b"]).await;
    sleeper.program.signal(Signal::STOP);
    while !other.leads().await {
        pause().await;
    }
    let replacement = Member::start(&cluster, "a");
    replacement.ready().await;
    sleeper.program.signal(Signal::CONT);
    sleeper.program.log_line("comes back");
    sleeper.program.log_line("--name");
    assert_eq!(sleeper.program.wait().0, Some(1));
    put(&replacement.connect().await, "k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_of_a_version_too_far_away_is_refused_with_the_versions_that_go() {
    let cluster = Cluster::start();
    let mut leader = Member::start(&cluster, "a");
    leader.ready().await;
    let cluster_id = leader.status().await.header.unwrap().cluster_id;
    let mut peer = PeerClient::new(connect(&leader.peer).await);
    let mut join = async |protocol, protocol_oldest| {
        let member = Some(proto::peer::Member { name: "far".to_owned(), protocol, ..Default::default() });
        let request = JoinRequest { cluster_id, member, protocol_oldest, ..JoinRequest::default() };
        peer.join(request).await.unwrap().into_inner()
    };
    let leaders = join(1, 1).await;
    assert_eq!((leaders.refusal(), leaders.protocol_oldest), (Refusal::None, 1));
    let newest = leaders.protocol;
    assert_eq!(join(newest + 1, newest).await.refusal(), Refusal::None, "the next version");
    for (protocol, oldest) in [(newest + 2, newest + 1), (0, 0)] {
        let refused = join(protocol, oldest).await;
        assert_eq!((refused.refusal(), refused.protocol), (Refusal::OtherProtocol, newest));
        leader.program.log_line("a member of another protocol is refused");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_address_belongs_to_another_cluster_is_named() {
    let (cluster, other) = (Cluster::start(), Cluster::start());
    let stranger = Member::start(&other, "stranger");
    stranger.ready().await;
    put(&stranger.connect().await, "k", "theirs").await.unwrap();
    let wrong = format!("--advertise-peer-urls=http://{}", stranger.peer);
    let leader = Member::start_with(&cluster, "a", &[&wrong]);
    leader.ready().await;
    let lost = Member::start(&cluster, "b");
    let (status, body) = http(&lost.address, "/readyz");
    assert_eq!(status, 503, "{body}");
    let refused = put(&lost.connect().await, "k", "ours").await;
    assert!(refused.is_err(), "nothing is written into another cluster");
    let (code, log) = lost.program.end();
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("--advertise-peer-urls") && log.contains(&stranger.peer), "{log}");
    assert_eq!(get(&stranger.connect().await, "k").await.as_deref(), Some("theirs"));
    put(&leader.connect().await, "k", "ours").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_at_another_clusters_address_gives_way_before_the_majority_gives_up() {
    let (cluster, other) = (Cluster::start(), Cluster::start());
    let [stranger] = members(&other, ["stranger"]).await;
    let wrong = format!("--advertise-peer-urls=http://{}", stranger.peer);
    let lease = "--leader-lease=4s";
    let _leader = members_with(&cluster, ["a"], &[&wrong, lease]).await;
    for member in &["b", "c"].map(|name| Member::start_with(&cluster, name, &[lease])) {
        member.ready().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_has_met_another_server_at_the_leaders_address_connects_again() {
    let cluster = Cluster::start();
    let (leader, name) = start_behind_proxy_with(&cluster, "a", &[PATIENT]).await;
    let other = Member::start_with(&cluster, "b", &[PATIENT]);
    other.ready().await;
    let term = leader.status().await.raft_term;
    name.point_at(other.peer.clone());
    let mut misled = Member::start_with(&cluster, "c", &[PATIENT]);
    misled.program.log_line("another server answers there");
    let elsewhere = Cluster::start();
    let [stranger] = members(&elsewhere, ["stranger"]).await;
    name.point_at(stranger.peer.clone());
    misled.program.log_line("but a server of cluster");
    name.point_at(leader.peer.clone());
    misled.ready().await;
    put(&misled.connect().await, "k", "1").await.unwrap();
    assert_eq!(misled.status().await.raft_term, term);
}

/// As when the address of a dead leader is given to another pod while TiKV elects, so that nobody can take over.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_outlasts_another_cluster_at_the_leaders_address_and_knows_of_no_leader() {
    let (cluster, elsewhere) = (Cluster::start(), Cluster::start());
    let [stranger] = members(&elsewhere, ["stranger"]).await;
    let lease = "--leader-lease=4s";
    let (leader, name) = start_behind_proxy_with(&cluster, "a", &[lease]).await;
    let mut member = Member::start_with(&cluster, "b", &[lease]);
    member.ready().await;
    let channel = member.connect().await;
    put(&channel, "k", "1").await.unwrap();
    name.point_at(stranger.peer.clone());
    name.heal(1);
    member.program.log_line("goes on waiting for a leader");
    assert_eq!(member.metric("etcd_server_has_leader"), Some(0));
    name.point_at(leader.peer.clone());
    member.ready().await;
    put(&channel, "k", "2").await.unwrap();
}

/// As when the address of a pod is given to another one.
#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_forwarded_to_where_another_store_serves_its_clients() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let [mut leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    leader.program.signal(Signal::KILL);
    leader.program.wait();
    let (data, url) = (
        format!("--data-dir={}", dir.path().display()),
        format!("--listen-client-urls=http://{}", leader.peer),
    );
    let mut stranger = Program::start(&[&data, &url]);
    stranger.greeting();
    // Until the lease of the leader is over.
    while put(&other.connect_again().await, "key", "1").await.is_err() {
        pause().await;
    }
    assert_eq!(get(&connect(&leader.peer).await, "key").await, None);
    assert_eq!(get(&other.connect().await, "key").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_certificates_only_servers_of_the_authority_are_let_in_and_believed() {
    let cluster = Cluster::start();
    let dir = tempfile::tempdir().unwrap();
    let ours = Authority::new(&dir.path().join("ours"));
    let theirs = Authority::new(&dir.path().join("theirs"));
    let start = |name: &str, flags: [String; 3]| {
        let flags: Vec<_> = flags.iter().map(String::as_str).chain([PATIENT]).collect();
        Member::start_with(&cluster, name, &flags)
    };
    let leader = start("a", ours.flags("a", &ours));
    leader.ready().await;
    let follower = start("b", ours.flags("b", &ours));
    follower.ready().await;
    let (to_leader, to_follower) = (leader.connect().await, follower.connect().await);
    put(&to_follower, "k", "1").await.unwrap();
    assert_eq!(get(&to_leader, "k").await.as_deref(), Some("1"));

    // One that believes the leader and is not believed, one that does not believe it, and one without a certificate.
    let not_believed = start("c", theirs.flags("c", &ours));
    let unbelieving = start("d", ours.flags("d", &theirs));
    let without = Member::start_with(&cluster, "e", &[PATIENT]);
    for (mut stranger, why) in [
        (not_believed, "it has refused this server's certificate"),
        (unbelieving, "invalid peer certificate"),
        (without, "this server has no certificate"),
    ] {
        let said = stranger.program.log_line(why);
        assert!(said.contains("the leader a at https://"), "{said}");
        let channel = stranger.connect().await;
        let waits = tokio::task::spawn(async move { put(&channel, "k", "theirs").await });
        // Between two tries it may tell of the connection instead.
        while !matches!(http(&stranger.address, "/readyz"), (503, told) if told.contains(why)) {
            assert_eq!(http(&stranger.address, "/readyz").0, 503);
            pause().await;
        }
        assert!(!waits.is_finished(), "as long as it is not ready it answers no client");
        waits.abort();
    }
    assert_eq!(get(&to_follower, "k").await.as_deref(), Some("1"));
}

/// It would be ready behind the leader of before, and an update would go on until nobody is left whom the others believe.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_whose_certificate_is_not_for_its_url_does_not_start() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let authority = Authority::new(dir.path());
    let [cert, key, trusted] = authority.flags("a", &authority);
    let (free, url) =
        ("--listen-peer-urls=https://127.0.0.1:0", "--advertise-peer-urls=https://orlop-0:2380");
    let store =
        ["--engine=tikv", &cluster.endpoints(), &cluster.prefix(), "--listen-client-urls=http://127.0.0.1:0"];
    let (code, log) = Program::start(&[&store[..], &[&cert, &key, &trusted, free, url]].concat()).end();
    assert!(code == Some(1) && log.contains("orlop-0") && log.contains("--advertise-peer-urls"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_comes_back_goes_on_with_the_certificate_that_was_right_last() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let authority = Authority::new(dir.path());
    let start = |name: &str| {
        Member::start_with(&cluster, name, &authority.flags(name, &authority).each_ref().map(String::as_str))
    };
    let mut first = start("a");
    first.ready().await;
    let second = start("b");
    second.ready().await;
    std::fs::write(dir.path().join("a"), "no certificate").unwrap();
    first.program.signal(Signal::STOP);
    while !second.leads().await {
        pause().await;
    }
    first.program.signal(Signal::CONT);
    first.program.log_line("this server comes back");
    first.ready().await;
    put(&first.connect_again().await, "k", "1").await.unwrap();
}
