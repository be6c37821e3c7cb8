//! More servers than the leader tells of everything itself: some hear it from others, whatever becomes of these.
//! `cargo xtask test --only unit` runs this.

#![cfg(feature = "cluster-tests")]
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, reason = "a test fails by panicking")]

mod clients;
mod cluster;
mod members;
mod program;

use base::{Clock, SystemClock};
use clients::{events_until, get, pause, put, try_get, watch};
use cluster::Cluster;
use members::{Member, STEADY, members_with};
use rustix::process::Signal;

/// How many follow one server, before it sends the next one to one of them.
const FED_MAX: usize = 8;

/// How many hear from this server what is published.
fn followers(member: &Member) -> usize {
    member.metric("orlop_leader_followers").unwrap() as usize
}

/// Waits until each but the leader follows somebody. Returns how many follow each.
async fn all_follow(live: &[Member]) -> Vec<usize> {
    loop {
        let followed: Vec<usize> = live.iter().map(followers).collect();
        if followed.iter().sum::<usize>() == live.len() - 1 {
            return followed;
        }
        clients::long_pause().await;
    }
}

/// Has all of them tell a write to who watches there, and read it.
async fn all_hear(live: &[Member], value: &str) {
    let last = live.last().unwrap().connect().await;
    let revision = loop {
        // The one that led may just have gone.
        match put(&last, "k", value).await {
            Ok(revision) => break revision,
            Err(_) => pause().await,
        }
    };
    for member in live {
        let channel = member.connect().await;
        let seen = events_until(&mut watch(&channel, "k", revision).await, |seen| seen == value).await;
        assert_eq!(seen, [(revision, value.to_owned())], "at {}", member.name);
        assert_eq!(get(&channel, "k").await.as_deref(), Some(value), "at {}", member.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_tells_a_few_who_tell_the_others_whoever_of_them_goes() {
    let cluster = Cluster::start();
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
    // So many servers do not get their turn in time on every machine.
    let mut live = Vec::from(members_with(&cluster, names, &[STEADY]).await);
    let followed = all_follow(&live).await;
    assert_eq!(followed[0], FED_MAX, "the leader's share does not grow with the fleet: {followed:?}");
    all_hear(&live, "1").await;

    // One that others hear from dies.
    let passes_on = all_follow(&live).await[1..].iter().position(|followers| *followers > 0).unwrap() + 1;
    let dead = live.remove(passes_on);
    dead.program.signal(Signal::KILL);
    dead.program.end();
    all_hear(&live, "2").await;
    assert!(all_follow(&live).await[0] <= FED_MAX, "the next one took its place");

    // One falls asleep: those who hear from it notice by themselves.
    let passes_on = all_follow(&live).await[1..].iter().position(|followers| *followers > 0).unwrap() + 1;
    let asleep = live.remove(passes_on);
    asleep.program.signal(Signal::STOP);
    all_hear(&live, "3").await;
    asleep.program.signal(Signal::CONT);
    while try_get(&asleep.connect().await, "k").await.ok().flatten().as_deref() != Some("3") {
        pause().await;
    }
    live.push(asleep);

    // The leader is asked to stop: the others go on with the next one.
    let mut leader = live.remove(0);
    let last = live.last().unwrap().connect().await;
    put(&last, "k", "before").await.unwrap();
    leader.program.signal(Signal::TERM);
    let asked = SystemClock.now();
    let (code, log) = leader.program.wait();
    put(&last, "k", "after").await.unwrap();
    println!(
        "with {} servers left, writes went on {:?} after it was asked",
        live.len(),
        SystemClock.now() - asked
    );
    assert_eq!(code, Some(0), "{log}");

    let mut leading = 0;
    while !live[leading].leads().await {
        leading = (leading + 1) % live.len();
    }
    let leader = live.remove(leading);
    leader.program.signal(Signal::KILL);
    leader.program.end();
    all_hear(&live, "4").await;
    all_follow(&live).await;
}
