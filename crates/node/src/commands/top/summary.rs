//! What two states say: rates and latencies between them, and how it is at the second.

use serde::Serialize;
use server::observe::{
    CallState, EngineState, HistogramState, HotPrefixesState, MemberState, PartitionState, State, WatchState,
    WatcherState,
};

/// How a server is, and what it did since the last look. A rate or a latency is none while it is not known: at the first
/// look, when the process is another one, or when nothing of the kind was done.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Summary {
    /// Seconds between the two looks.
    pub(super) seconds: Option<f64>,
    pub(super) version: String,
    pub(super) name: String,
    pub(super) member_id: String,
    pub(super) cluster_id: String,
    pub(super) revision: i64,
    pub(super) revisions_per_second: Option<f64>,
    pub(super) compacted: Option<i64>,
    pub(super) keys: u64,
    pub(super) term: u64,
    pub(super) leads: bool,
    pub(super) leader: Option<String>,
    pub(super) lag_revisions: i64,
    pub(super) engine: Engine,
    pub(super) watch: Watch,
    /// The busiest first.
    pub(super) calls: Vec<Call>,
    pub(super) members: Option<Vec<MemberState>>,
    /// In the order of their keys.
    pub(super) partitions: Vec<Partition>,
    pub(super) hot: HotPrefixesState,
    pub(super) slowest_watchers: Vec<WatcherState>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Engine {
    pub(super) total_bytes: u64,
    pub(super) live_bytes: u64,
    pub(super) size_is_estimate: bool,
    /// 0 for none.
    pub(super) quota_bytes: u64,
    pub(super) commits: Latency,
    pub(super) fsyncs: Latency,
    pub(super) queue_transactions: u64,
    pub(super) queue_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Watch {
    pub(super) streams: i64,
    pub(super) watchers: i64,
    pub(super) reading_history: i64,
    pub(super) events_per_second: Option<f64>,
    pub(super) deliveries: Latency,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Call {
    /// `Service/Method`.
    pub(super) method: String,
    /// Whether a call lasts as long as the client likes: then its latency says nothing.
    pub(super) endless: bool,
    pub(super) per_second: Option<f64>,
    pub(super) failed_per_second: Option<f64>,
    pub(super) latency: Latency,
}

/// Half of them took at most `p50_seconds`, 99 of 100 `p99_seconds`: as exact as the buckets of the histogram are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Latency {
    pub(super) per_second: Option<f64>,
    pub(super) p50_seconds: Option<f64>,
    pub(super) p99_seconds: Option<f64>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Partition {
    pub(super) id: u32,
    pub(super) start: String,
    pub(super) end: Option<String>,
    pub(super) owner: Option<String>,
    pub(super) events_per_second: Option<f64>,
    pub(super) bytes_per_second: Option<f64>,
    pub(super) revision: Option<i64>,
}

impl Summary {
    /// What `after` says, and how it differs from `before`.
    pub(super) fn of(before: Option<&State>, after: State) -> Summary {
        let before = before.filter(|before| before.incarnation == after.incarnation);
        let empty = State::default();
        let earlier = before.unwrap_or(&empty);
        let millis = before.map(|before| after.at_millis.saturating_sub(before.at_millis));
        let since =
            Since { seconds: millis.filter(|&millis| millis > 0).map(|millis| millis as f64 / 1000.0) };
        let mut calls: Vec<Call> = after.calls.iter().map(|call| since.call(&earlier.calls, call)).collect();
        calls.sort_by(|a, b| b.per_second.partial_cmp(&a.per_second).unwrap_or(std::cmp::Ordering::Equal));
        let revisions = u64::try_from(after.revision.saturating_sub(earlier.revision)).unwrap_or(0);
        Summary {
            seconds: since.seconds,
            revisions_per_second: since.rate(revisions, 0),
            engine: since.engine(&earlier.engine, &after.engine),
            watch: since.watch(&earlier.watch, &after.watch),
            calls,
            partitions: after.partitions.iter().map(|of| since.partition(&earlier.partitions, of)).collect(),
            version: after.version,
            name: after.name,
            member_id: after.member_id,
            cluster_id: after.cluster_id,
            revision: after.revision,
            compacted: after.compacted,
            keys: after.keys,
            term: after.term,
            leads: after.leads,
            leader: after.leader,
            lag_revisions: after.lag_revisions,
            members: after.members,
            hot: after.hot,
            slowest_watchers: after.slowest_watchers,
        }
    }
}

/// The time between two states.
struct Since {
    /// None where there is no first one.
    seconds: Option<f64>,
}

impl Since {
    fn rate(&self, after: u64, before: u64) -> Option<f64> {
        Some(after.saturating_sub(before) as f64 / self.seconds?)
    }

    fn call(&self, before: &[CallState], after: &CallState) -> Call {
        let none = CallState::default();
        let before = before.iter().find(|before| before.method == after.method).unwrap_or(&none);
        Call {
            method: short(&after.method),
            endless: after.endless,
            per_second: self.rate(after.started, before.started),
            failed_per_second: self.rate(after.failed, before.failed),
            latency: self.latency(&before.seconds, &after.seconds),
        }
    }

    fn engine(&self, before: &EngineState, after: &EngineState) -> Engine {
        Engine {
            total_bytes: after.total_bytes,
            live_bytes: after.live_bytes,
            size_is_estimate: after.size_is_estimate,
            quota_bytes: after.quota_bytes,
            commits: self.latency(&before.commit_seconds, &after.commit_seconds),
            fsyncs: self.latency(&before.fsync_seconds, &after.fsync_seconds),
            queue_transactions: after.queue_transactions,
            queue_bytes: after.queue_bytes,
        }
    }

    fn watch(&self, before: &WatchState, after: &WatchState) -> Watch {
        Watch {
            streams: after.streams,
            watchers: after.watchers,
            reading_history: after.reading_history,
            events_per_second: self.rate(after.events, before.events),
            deliveries: self.latency(&before.delivery_seconds, &after.delivery_seconds),
        }
    }

    fn partition(&self, before: &[PartitionState], after: &PartitionState) -> Partition {
        let none = PartitionState::default();
        let before = before.iter().find(|before| before.id == after.id).unwrap_or(&none);
        Partition {
            id: after.id,
            start: after.start.clone(),
            end: after.end.clone(),
            owner: after.owner.clone(),
            events_per_second: self.rate(after.events, before.events),
            bytes_per_second: self.rate(after.bytes, before.bytes),
            revision: after.revision,
        }
    }

    fn latency(&self, before: &HistogramState, after: &HistogramState) -> Latency {
        if self.seconds.is_none() {
            return Latency::default();
        }
        let earlier = before.counts.iter().copied().chain(std::iter::repeat(0));
        let counts: Vec<u64> =
            after.counts.iter().zip(earlier).map(|(after, before)| after.saturating_sub(before)).collect();
        Latency {
            per_second: self.rate(counts.iter().sum(), 0),
            p50_seconds: quantile(0.5, &after.bounds, &counts),
            p99_seconds: quantile(0.99, &after.bounds, &counts),
        }
    }
}

/// The value that this part of all is at most: as if they were spread evenly in their bucket. What is above the last bound is
/// said to be that. None when there are none.
fn quantile(part: f64, bounds: &[f64], counts: &[u64]) -> Option<f64> {
    let all: u64 = counts.iter().sum();
    if all == 0 {
        return None;
    }
    let wanted = part * all as f64;
    let (mut below, mut least) = (0.0, 0.0);
    for (&bound, &count) in bounds.iter().zip(counts) {
        let count = count as f64;
        if count > 0.0 && below + count >= wanted {
            return Some(least + (bound - least) * ((wanted - below) / count));
        }
        (below, least) = (below + count, bound);
    }
    Some(least)
}

/// `Service/Method` of `/package.Service/Method`.
fn short(path: &str) -> String {
    let path = path.trim_start_matches('/');
    match path.split_once('/') {
        Some((service, method)) => format!("{}/{method}", service.rsplit('.').next().unwrap_or(service)),
        None => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_found_in_its_bucket() {
        let bounds = [1.0, 2.0, 4.0];
        for (part, counts, found) in [
            (0.5, [0, 0, 0, 0], None),
            (0.5, [4, 0, 0, 0], Some(0.5)),
            (0.5, [2, 2, 0, 0], Some(1.0)),
            (0.5, [0, 0, 2, 0], Some(3.0)),
            (0.99, [99, 0, 1, 0], Some(1.0)),
            (0.99, [0, 0, 0, 7], Some(4.0)),
        ] {
            assert_eq!(quantile(part, &bounds, &counts), found, "{part} of {counts:?}");
        }
        assert_eq!(quantile(0.5, &[], &[]), None);
    }

    fn state(at_millis: u64, puts: u64) -> State {
        let seconds = HistogramState { bounds: vec![0.001], counts: vec![puts, 0] };
        let put = CallState {
            method: "/etcdserverpb.KV/Put".to_owned(),
            started: puts,
            seconds,
            ..CallState::default()
        };
        let partitions =
            vec![PartitionState { id: 1, events: puts, bytes: 100 * puts, ..Default::default() }];
        State { at_millis, calls: vec![put], partitions, revision: puts as i64 + 1, ..State::default() }
    }

    #[test]
    fn rates_are_what_happened_between_two_looks() {
        let before = state(1000, 10);
        let summary = Summary::of(Some(&before), state(3000, 30));
        assert_eq!((summary.seconds, summary.revisions_per_second), (Some(2.0), Some(10.0)));
        let [call] = summary.calls.as_slice() else { unreachable!("one method") };
        assert_eq!(
            (call.method.as_str(), call.per_second, call.failed_per_second),
            ("KV/Put", Some(10.0), Some(0.0))
        );
        assert_eq!(call.latency.p50_seconds, Some(0.0005));
        assert_eq!(summary.partitions[0].events_per_second, Some(10.0));
        assert_eq!(summary.partitions[0].bytes_per_second, Some(1000.0));
    }

    #[test]
    fn nothing_is_made_up_at_the_first_look_or_when_the_process_is_another_one() {
        let other = State { incarnation: "other".to_owned(), ..state(500, 99) };
        for before in [None, Some(&other)] {
            let summary = Summary::of(before, state(3000, 30));
            let call = &summary.calls[0];
            assert_eq!((summary.seconds, summary.revisions_per_second), (None, None));
            assert_eq!((call.per_second, call.latency), (None, Latency::default()));
        }
    }
}
