//! Clients that write on and on, and whether all of it is there afterwards.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test whose equipment breaks has failed")]
#![allow(dead_code, reason = "each test program uses its part of it")]
#![allow(clippy::disallowed_methods, reason = "clients are tasks of the test, which waits for them")]

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::{Clock, SystemClock};
use proto::etcdserverpb::WatchResponse;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::clients::{pause, put, watch_range};

/// What was acknowledged, and what may have happened, of one key.
#[derive(Default)]
pub struct Written {
    pub acknowledged: Vec<(i64, String)>,
    pub unknown: Vec<String>,
    /// Of the writes that were acknowledged, how long the slowest took.
    pub longest: Duration,
}

/// Writes numbers to a key, one after the other, until it is told to stop. `excuse` says which errors may come.
pub async fn write_on(
    channel: Channel,
    key: &'static str,
    tag: &'static str,
    stop: Arc<AtomicBool>,
    excuse: impl Fn(&Status) -> bool,
) -> (&'static str, Written) {
    let mut written = Written::default();
    let mut number = 0;
    while !stop.load(Ordering::SeqCst) {
        let value = format!("{tag}{number}");
        let begun = SystemClock.now();
        match put(&channel, key, &value).await {
            Ok(revision) => {
                written.acknowledged.push((revision, value));
                written.longest = written.longest.max(SystemClock.now() - begun);
            }
            Err(error) if excuse(&error) => {
                written.unknown.push(value);
                pause().await;
            }
            Err(error) => panic!("write {number} of {key}: {error}"),
        }
        number += 1;
    }
    (key, written)
}

/// A writer of each of these keys, through this server.
pub fn writers(
    channel: &Channel,
    keys: &[&'static str],
    tag: &'static str,
    stop: &Arc<AtomicBool>,
    excuse: fn(&Status) -> bool,
) -> Vec<tokio::task::JoinHandle<(&'static str, Written)>> {
    let write = |key| write_on(channel.clone(), key, tag, stop.clone(), excuse);
    keys.iter().map(|&key| tokio::task::spawn(write(key))).collect()
}

/// Everything that a watch of all keys brings, until it has brought the value `end` of the key `/end`.
pub async fn all_events(watch: &mut Streaming<WatchResponse>) -> Vec<(i64, String, String)> {
    let mut events = Vec::new();
    loop {
        let response = watch.message().await.unwrap().expect("the watch goes on");
        assert!(!response.canceled, "{response:?}");
        for event in response.events {
            let kv = event.kv.unwrap();
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            events.push((kv.mod_revision, text(&kv.key), text(&kv.value)));
        }
        if events.last().is_some_and(|(_, key, _)| key == "/end") {
            return events;
        }
    }
}

/// The watch saw each write that was acknowledged, at its revision, none that nobody asked for, all in order and none twice.
/// Writes of nothing are not counted.
pub async fn check(channel: &Channel, start: i64, written: Vec<(&'static str, Written)>) {
    put(channel, "/end", "end").await.unwrap();
    let events = all_events(&mut watch_range(channel, "/", "0", start).await).await;
    assert!(events.windows(2).all(|pair| pair[0].0 < pair[1].0), "in order, none twice: {events:?}");
    let mut seen: HashMap<(String, String), i64> = HashMap::new();
    for (revision, key, value) in events.into_iter().filter(|(_, _, value)| !value.is_empty()) {
        assert_eq!(seen.insert((key, value), revision), None, "written twice");
    }
    for (key, Written { acknowledged, unknown, .. }) in written {
        assert!(acknowledged.len() > 2, "{key} was written {} times", acknowledged.len());
        for (revision, value) in acknowledged {
            assert_eq!(seen.remove(&(key.to_owned(), value.clone())), Some(revision), "{key} = {value}");
        }
        for value in unknown {
            seen.remove(&(key.to_owned(), value));
        }
    }
    seen.remove(&("/end".to_owned(), "end".to_owned()));
    assert!(seen.is_empty(), "nobody wrote {seen:?}");
}

pub fn unknown(error: &Status) -> bool {
    error.code() == Code::Unavailable
}

pub fn never(_: &Status) -> bool {
    false
}
