//! `orlop partition`: what an operator sees and changes while clients go on.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "clients are tasks of the test, which waits for them")]

mod clients;
#[cfg(feature = "cluster-tests")]
mod cluster;
#[cfg(feature = "cluster-tests")]
mod members;
mod program;
mod single;
mod writers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clients::{get, pause, put, watch_range};
use program::{failed, output, succeeded, text};
use rustix::process::Signal;
use serde_json::Value;
use single::start;
use tonic::transport::Channel;
use writers::{check, never, writers};

/// One key of each partition that comes to be.
const KEYS: [&str; 6] = ["/a", "/b", "/c", "/d", "/e", "/f"];

/// Runs `orlop partition` with these arguments against a server.
fn partition(address: &str, arguments: &[&str]) -> std::process::Output {
    let endpoints = format!("--endpoints=http://{address}");
    output(&[&["partition"], arguments, &[&endpoints]].concat(), &[])
}

/// The partitions as (number, first key, keys, parent).
fn listed(address: &str) -> Vec<(u64, String, u64, Option<u64>)> {
    let list: Value = serde_json::from_str(&succeeded(&partition(address, &["list", "-o", "json"]))).unwrap();
    let of = |partition: &Value| {
        let number = |name: &str| partition[name].as_u64();
        let start = partition["start"].as_str().unwrap().to_owned();
        (number("id").unwrap(), start, number("keys").unwrap(), number("parent"))
    };
    list["partitions"].as_array().unwrap().iter().map(of).collect()
}

/// Waits until each of these keys, which others write all the time, was written once more.
async fn written_again(channel: &Channel, keys: &[&str]) {
    for key in keys {
        let before = get(channel, key).await;
        while get(channel, key).await == before {
            pause().await;
        }
    }
}

#[tokio::test]
async fn a_store_is_split_while_it_is_written_and_is_the_same_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(dir.path()).await;
    let first = put(&channel, "/a", "").await.unwrap();
    let mut early = watch_range(&channel, "/", "0", first).await;
    let stop = Arc::new(AtomicBool::new(false));
    let tasks = writers(&channel, &KEYS, "", &stop, never);
    assert_eq!(listed(&address).iter().map(|of| of.0).collect::<Vec<_>>(), [1]);
    for (key, id) in [("/d", 2), ("/b", 3), ("/f", 4)] {
        let said = succeeded(&partition(&address, &["split", key]));
        assert_eq!(said, format!("partition {id} begins with {key}\n"));
        // Both sides are written before the next one.
        written_again(&channel, &["/a", key]).await;
    }
    written_again(&channel, &KEYS.repeat(3)).await;
    stop.store(true, Ordering::SeqCst);
    let written = futures_util::future::join_all(tasks).await;
    check(&channel, first, written.into_iter().map(Result::unwrap).collect()).await;
    // Who watched all the time was told the same.
    let told = writers::all_events(&mut early).await;
    assert!(told.windows(2).all(|pair| pair[0].0 < pair[1].0), "in order, none twice");

    let expected = [(1, "", None), (3, "/b", Some(1)), (2, "/d", Some(1)), (4, "/f", Some(2))];
    let of = |list: Vec<(u64, String, u64, Option<u64>)>| -> Vec<_> {
        list.into_iter().map(|(id, start, _, parent)| (id, start, parent)).collect()
    };
    let expected: Vec<_> = expected.map(|(id, start, parent)| (id, start.to_owned(), parent)).to_vec();
    assert_eq!(of(listed(&address)), expected);
    let keys: u64 = listed(&address).iter().map(|of| of.2).sum();
    assert_eq!(keys, 7, "{:?}", listed(&address));
    server.signal(Signal::KILL);
    drop(server.end());
    let (server, address, channel) = start(dir.path()).await;
    assert_eq!(of(listed(&address)), expected);
    let again = writers::all_events(&mut watch_range(&channel, "/", "0", first).await).await;
    assert_eq!(again, told);
    single::stop(server);
    let data_dir = format!("--data-dir={}", dir.path().display());
    let checked = output(&["check", &data_dir], &[]);
    assert_eq!(checked.status.code(), Some(0), "{}{}", text(&checked.stdout), text(&checked.stderr));
    let dumped = succeeded(&output(&["dump", &data_dir, "--kind=meta", "-o", "json"], &[]));
    for (id, start, _) in expected {
        assert!(dumped.contains(&format!(r#"{{"partition":{id},"start":"{start}"}}"#)), "{dumped}");
    }
}

#[tokio::test]
async fn what_cannot_be_done_is_refused_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let (server, address, _) = start(dir.path()).await;
    let table = succeeded(&partition(&address, &["list"]));
    assert!(table.starts_with("PARTITION  OWNER"), "{table}");
    succeeded(&partition(&address, &["split", "/m"]));
    let again = failed(&partition(&address, &["split", "/m"]));
    assert!(again.contains("a partition begins with b\"/m\" already"), "{again}");
    let long = "k".repeat(1025);
    let refused = partition(&address, &["split", &long]);
    assert!(text(&refused.stderr).contains("a split key of 1025 bytes is too long"), "{refused:?}");
    let refused = output(&[&format!("--initial-partition-splits={long}")], &[]);
    assert!(text(&refused.stderr).contains("a split key of 1025 bytes is too long"), "{refused:?}");
    let nobody = failed(&partition(&address, &["move", "1", "elsewhere"]));
    assert!(nobody.contains("no server that can own partitions is called \"elsewhere\""), "{nobody}");
    let nothing = failed(&partition(&address, &["move", "7", "elsewhere"]));
    assert!(nothing.contains("there is no partition 7"), "{nothing}");
    let refused = partition(&address, &["split", ""]);
    assert!(text(&refused.stderr).contains("a key has at least one byte"), "{refused:?}");
    for wrong in [&["split", ""][..], &["split", "\\n"], &["move", "0", "a"], &["split"], &["shrink"]] {
        let refused = partition(&address, wrong);
        assert_eq!((refused.status.code(), text(&refused.stdout)), (Some(64), ""), "{wrong:?}");
    }
    let name = succeeded(&partition(&address, &["list"])).lines().nth(1).unwrap().to_owned();
    let name = name.split_whitespace().nth(1).unwrap();
    succeeded(&partition(&address, &["move", "2", name]));
    single::stop(server);
    let gone = failed(&partition(&address, &["list"]));
    assert!(gone.contains("no server answers"), "{gone}");
}

#[cfg(feature = "cluster-tests")]
mod fleet {
    use proto::operator::partitions_client::PartitionsClient;
    use proto::operator::{ListRequest, MoveRequest};
    use tonic::Code;

    use super::*;
    use crate::cluster::Cluster;
    use crate::members::{Member, PATIENT, members, members_with};
    use crate::writers::unknown;

    /// Who owns each partition, in the order of their numbers.
    fn owners(address: &str) -> Vec<String> {
        let list = succeeded(&partition(address, &["list", "-o", "json"]));
        let list: Value = serde_json::from_str(&list).unwrap();
        let mut owners: Vec<_> = list["partitions"]
            .as_array()
            .unwrap()
            .iter()
            .map(|of| (of["id"].as_u64(), of["owner"].as_str().unwrap().to_owned()))
            .collect();
        owners.sort();
        owners.into_iter().map(|(_, owner)| owner).collect()
    }

    /// Nobody writes to it while it is being tried.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_partition_is_given_only_once_to_a_server_that_cannot_take_it() {
        let cluster = Cluster::with_faults();
        let region = cluster.region_of_keys();
        let [leader] = members_with(&cluster, ["a"], &[PATIENT, "--initial-partition-splits=/d"]).await;
        for id in ["1", "2"] {
            succeeded(&partition(&leader.address, &["move", id, "a"]));
        }
        let cut_off = Member::start_with(&cluster.second_entrance(), "b", &[PATIENT]);
        cut_off.ready().await;
        cluster.admin(&format!("/cut?region={region}"));
        let refused = failed(&partition(&leader.address, &["move", "1", "b"]));
        assert!(refused.contains("b could not take the partition, which the leader has now"), "{refused}");
        put(&leader.connect().await, "/a", "1").await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_store_founded_whole_is_split_spread_and_moved_and_no_write_fails() {
        let cluster = Cluster::start();
        let members = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
        let channels = [members[0].connect().await, members[1].connect().await, members[2].connect().await];
        let first = put(&channels[0], "/a", "").await.unwrap();
        let mut early = watch_range(&channels[1], "/", "0", first).await;
        let stop = Arc::new(AtomicBool::new(false));
        let tags = ["0-", "1-", "2-"];
        let tasks: Vec<_> = (0..3).map(|at| writers(&channels[at], &KEYS, tags[at], &stop, never)).collect();
        // Asked of servers that do not lead, too.
        for (at, key) in KEYS[1..].iter().enumerate() {
            succeeded(&partition(&members[at % 3].address, &["split", key]));
        }
        // By themselves they spread: two each.
        let spread = || {
            let owners = owners(&members[1].address);
            ["a", "b", "c"].iter().all(|name| owners.iter().filter(|owner| owner == name).count() == 2)
        };
        while !spread() {
            pause().await;
        }
        // Where somebody has put it, it stays.
        let of_c = owners(&members[0].address).iter().position(|owner| owner == "c").unwrap();
        let id = (of_c + 1).to_string();
        let said = succeeded(&partition(&members[2].address, &["move", &id, "b"]));
        assert_eq!(said, format!("partition {id} is owned by b\n"));
        assert_eq!(owners(&members[0].address)[of_c], "b");
        for channel in &channels {
            for key in KEYS {
                let before = get(channel, key).await;
                while get(channel, key).await == before {
                    pause().await;
                }
            }
        }
        assert_eq!(owners(&members[0].address)[of_c], "b");
        stop.store(true, Ordering::SeqCst);
        let written = futures_util::future::join_all(tasks.into_iter().flatten()).await;
        check(&channels[2], first, written.into_iter().map(Result::unwrap).collect()).await;
        let told = writers::all_events(&mut early).await;
        let told_later = writers::all_events(&mut watch_range(&channels[0], "/", "0", first).await).await;
        assert_eq!(told, told_later, "who watched all the time has missed nothing");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_has_many_keys_is_split_by_itself_between_two_namespaces() {
        let cluster = Cluster::start();
        let members = members_with(&cluster, ["a", "b"], &[PATIENT, "--partition-split-keys=29"]).await;
        let channel = members[1].connect().await;
        for (namespace, pods) in [("one", 10), ("other", 20)] {
            for pod in 0..pods {
                put(&channel, &format!("/registry/pods/{namespace}/{pod}"), "").await.unwrap();
            }
        }
        while owners(&members[1].address).len() < 2 {
            pause().await;
        }
        let (_, border, ..) = listed(&members[0].address).into_iter().find(|of| of.0 == 2).unwrap();
        assert_eq!(border, "/registry/pods/other/", "though the middle lies within it");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn with_enough_partitions_for_all_servers_a_split_that_is_due_is_only_told_of() {
        let cluster = Cluster::start();
        let borders: Vec<_> = (10..25).map(|number| format!("/{number}")).collect();
        let sixteen = format!("--initial-partition-splits={}", borders.join(","));
        let mut members =
            members_with(&cluster, ["a", "b"], &[PATIENT, &sixteen, "--partition-split-keys=9"]).await;
        let channel = members[0].connect().await;
        for number in 0..10 {
            put(&channel, &format!("/k{number}"), "").await.unwrap();
        }
        let told = members[0].program.log_line("split, because it has many keys");
        assert!(told.contains("orlop partition split") && told.contains("/k"), "{told}");
        assert_eq!(owners(&members[0].address).len(), 16);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_is_written_most_is_split_by_itself_and_no_write_fails() {
        let cluster = Cluster::start();
        // Next to nothing, so that a busy machine reaches it as well.
        let flags = [PATIENT, "--partition-split-writes=5"];
        let members = members_with(&cluster, ["a", "b", "c"], &flags).await;
        let channel = members[1].connect().await;
        let first = put(&channel, "/a", "").await.unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let tasks = writers(&channel, &KEYS, "", &stop, never);
        while owners(&members[2].address).iter().collect::<std::collections::BTreeSet<_>>().len() < 2 {
            pause().await;
        }
        let (_, border, ..) = listed(&members[0].address).into_iter().find(|of| of.0 == 2).unwrap();
        assert!(KEYS[1..].contains(&border.as_str()), "it begins with one of the keys: {border}");
        written_again(&channel, &KEYS).await;
        stop.store(true, Ordering::SeqCst);
        let written = futures_util::future::join_all(tasks).await;
        check(&channel, first, written.into_iter().map(Result::unwrap).collect()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn splits_that_are_asked_for_while_the_leader_dies_lose_no_write_and_are_as_they_were_told() {
        let cluster = Cluster::start();
        let mut members = members(&cluster, ["a", "b", "c"]).await;
        let channel = members[2].connect().await;
        let first = put(&channel, "/a", "").await.unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let tasks = writers(&channel, &KEYS, "", &stop, unknown);
        // The first leads; then one of the others does.
        let address = members[2].address.clone();
        let splitting = std::thread::spawn(move || {
            let outcomes = KEYS[1..].iter().map(|key| (*key, partition(&address, &["split", key])));
            outcomes.map(|(key, outcome)| (key, outcome.status.success())).collect::<Vec<_>>()
        });
        let begun = put(&channel, "/begun", "").await;
        members[0].program.signal(Signal::KILL);
        drop(begun);
        let outcomes = splitting.join().unwrap();
        members[0].program.wait();
        members[0].start_again();
        members[0].ready().await;
        let there = listed(&members[0].address);
        for (key, is_split) in outcomes {
            let begins = there.iter().any(|(_, start, ..)| start == key);
            assert!(begins || !is_split, "{key} was told as split: {there:?}");
            let again = partition(&members[1].address, &["split", key]);
            assert_eq!(again.status.success(), !begins, "{key}: {}", text(&again.stderr));
        }
        written_again(&channel, &KEYS.repeat(3)).await;
        stop.store(true, Ordering::SeqCst);
        let written = futures_util::future::join_all(tasks).await;
        check(&channel, first, written.into_iter().map(Result::unwrap).collect()).await;
    }

    /// Which servers a command is told of.
    #[derive(Clone, Copy, PartialEq)]
    enum Endpoints {
        Leader,
        Both,
    }

    /// Kills the leader when the commit of a split has met this fault. Whether the next one finds the store split.
    async fn is_split_by_a_leader_that_dies_at(fault: &str, endpoints: Endpoints) -> bool {
        const COMMITS: &str = "1000";
        let cluster = Cluster::with_faults();
        let region = cluster.region_of_keys();
        let mut members = members(&cluster, ["a", "b"]).await;
        let (channel, address) = (members[1].connect().await, members[1].address.clone());
        // It stays with the leader and nobody writes: no other commit comes to the region.
        succeeded(&partition(&address, &["move", "1", "a"]));
        let first = put(&channel, "/a", "old").await.unwrap();
        put(&channel, "/f", "old").await.unwrap();
        cluster.admin(&format!("/inject?method=KvCommit&kind={fault}&region={region}&count={COMMITS}"));
        let asked = match endpoints {
            Endpoints::Leader => members[0].address.clone(),
            Endpoints::Both => format!("{},{address}", members[0].address),
        };
        let splitting = std::thread::spawn(move || partition(&asked, &["split", "/d"]));
        while cluster.admin("/unmet") == COMMITS {
            pause().await;
        }
        members[0].program.signal(Signal::KILL);
        members[0].program.wait();
        cluster.admin("/clear");
        let outcome = splitting.join().unwrap();
        match endpoints {
            Endpoints::Leader => {
                assert!(failed(&outcome).contains("whether it was done all the same"), "{outcome:?}")
            }
            Endpoints::Both => assert_eq!(succeeded(&outcome), "partition 2 begins with /d\n"),
        }
        while put(&channel, "/end", "").await.is_err() {
            pause().await;
        }
        let told = writers::all_events(&mut watch_range(&channel, "/", "0", first).await).await;
        assert_eq!(told.iter().map(|(_, key, _)| key).take(3).collect::<Vec<_>>(), ["/a", "/f", "/end"]);
        put(&channel, "/a", "new").await.unwrap();
        let there = listed(&address);
        assert_eq!(there.iter().map(|(_, _, keys, _)| keys).sum::<u64>(), 3, "{there:?}");
        let is_split = there.iter().any(|(_, start, ..)| start == "/d");
        assert_eq!(partition(&address, &["split", "/d"]).status.success(), !is_split);
        is_split
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_split_whose_leader_dies_before_it_is_committed_has_not_happened() {
        assert!(!is_split_by_a_leader_that_dies_at("stall", Endpoints::Leader).await);
    }

    /// The map of partitions lies in another region than the primary key, and is left locked.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_split_whose_leader_dies_before_it_hears_of_the_commit_has_happened() {
        assert!(is_split_by_a_leader_that_dies_at("hang", Endpoints::Leader).await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_split_whose_leader_dies_is_asked_of_the_next_one_and_made_once() {
        for fault in ["stall", "hang"] {
            assert!(is_split_by_a_leader_that_dies_at(fault, Endpoints::Both).await, "{fault}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_that_cannot_see_that_it_was_replaced_tells_nothing_of_partitions() {
        let cluster = Cluster::with_faults();
        let region = cluster.region_of_all();
        let [blind] = members(&cluster.second_entrance(), ["a"]).await;
        let other = Member::start(&cluster, "b");
        other.ready().await;
        let mut client = PartitionsClient::new(blind.connect().await);
        cluster.admin(&format!("/cut?region={region}"));
        while put(&other.connect_again().await, "k", "1").await.is_err() {
            pause().await;
        }
        assert_eq!(client.list(ListRequest {}).await.unwrap_err().code(), Code::Unavailable);
        let to_itself = MoveRequest { partition: 1, server: "a".to_owned() };
        assert_eq!(client.r#move(to_itself).await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(owners(&format!("{},{}", blind.address, other.address)), ["b"]);
    }
}
