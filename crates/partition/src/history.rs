mod older;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use model::{Change, Event, EventBatch, Key, Revision};

use crate::index::Index;
use older::OlderVersions;

/// The index keeps versions beyond history within as many bytes again, up to these: of some 70,000 changes, however large their values are.
const OLDER_VERSIONS_BYTES_MAX: usize = 16 << 20;
/// So many batches tell how much clients write at present: a lull between two of them does not.
const AVERAGED_BATCHES: usize = 256;

/// The newest batches of a partition, in memory: what watchers read, and how far back the index tells old states.
#[derive(Debug)]
pub(crate) struct History {
    batches: VecDeque<Arc<EventBatch>>,
    weight_bytes: usize,
    weight_bytes_max: usize,
    floor: Revision,
    older: OlderVersions,
}

impl History {
    /// An empty history that begins after `floor` and keeps about `weight_bytes_max` bytes.
    pub(crate) fn new(floor: Revision, weight_bytes_max: usize) -> History {
        let older = OlderVersions::new(floor, weight_bytes_max.min(OLDER_VERSIONS_BYTES_MAX));
        History { batches: VecDeque::new(), weight_bytes: 0, weight_bytes_max, floor, older }
    }

    /// Every event above this revision is here.
    pub(crate) fn floor(&self) -> Revision {
        self.floor
    }

    /// The index tells every state from this revision on. It is not above [`History::floor`].
    pub(crate) fn index_floor(&self) -> Revision {
        self.older.floor()
    }

    /// Adds the next batch, and has `index` forget what is out of reach with it. Returns the batches that had to go, oldest first.
    pub(crate) fn push(&mut self, batch: Arc<EventBatch>, index: &mut Index) -> Vec<Arc<EventBatch>> {
        assert!(
            self.batches.back().is_none_or(|last| last.revision == batch.after),
            "batches follow one another without a gap"
        );
        self.weight_bytes += weight(&batch);
        self.batches.push_back(batch);
        let mut forgotten = Vec::new();
        // The newest batch stays, however large it is.
        while self.weight_bytes > self.weight_bytes_max && self.batches.len() > 1 {
            let Some(oldest) = self.batches.pop_front() else { break };
            self.weight_bytes -= weight(&oldest);
            self.floor = oldest.revision;
            self.older.push(&oldest, index);
            forgotten.push(oldest);
        }
        forgotten
    }

    /// The newest batches, the newest first.
    pub(crate) fn newest(&self) -> impl Iterator<Item = &EventBatch> {
        self.batches.iter().rev().map(AsRef::as_ref)
    }

    /// How large the batch is that a recent event was in, on average, if there are any: the small batches of many partitions do not
    /// hide the large ones of another.
    pub(crate) fn events_per_batch(&self) -> Option<usize> {
        let sizes = || self.newest().take(AVERAGED_BATCHES).map(|batch| batch.events.len());
        sizes().map(|size| size * size).sum::<usize>().checked_div(sizes().sum())
    }

    /// The batch that has what came next after `revision`; none when that is forgotten, or has not happened.
    pub(crate) fn after(&self, revision: Revision) -> Option<&Arc<EventBatch>> {
        let next = self.batches.partition_point(|batch| batch.revision <= revision);
        self.batches.get(next).filter(|_| revision >= self.floor)
    }

    /// The batches with revisions from `from` on, at most `count`. `from` must be above the floor.
    pub(crate) fn since(&self, from: Revision, count: usize) -> Vec<Arc<EventBatch>> {
        assert!(from > self.floor, "history below the floor is in the engine");
        let first = self.batches.partition_point(|batch| batch.revision < from);
        self.batches.range(first..).take(count).cloned().collect()
    }
}

fn weight(batch: &EventBatch) -> usize {
    size_of::<EventBatch>() + batch.events.iter().map(|event| event.weight()).sum::<usize>()
}

/// An event that holds no memory but that of `key_value`. The key of `change` may share its bytes with everything that came over a
/// connection with it, or with a whole slot.
pub(crate) fn event_to_keep(change: Change, key_value: Bytes) -> Event {
    let key = layout::object::key_of(&key_value).ok().and_then(|key| Key::new(key).ok());
    Event::new(Change { key: key.unwrap_or(change.key), ..change }, key_value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{ChangeKind, KeyMeta, LeaseId};

    fn batch(revision: i64, size: usize) -> Arc<EventBatch> {
        let revision = Revision::new(revision);
        let key = Key::new("k").unwrap();
        let change = Change { revision, key, kind: ChangeKind::Delete, previous: Revision::NONE };
        let event = Arc::new(Event::new(change, Bytes::from(vec![0; size])));
        Arc::new(EventBatch { after: revision.previous(), revision, events: vec![event] })
    }

    #[test]
    fn history_keeps_the_newest_batches_within_its_bound() {
        let mut history = History::new(Revision::new(1), 10_000);
        let mut forgotten = Vec::new();
        for revision in 2..50 {
            forgotten.extend(
                history
                    .push(batch(revision, 1_000), &mut Index::default())
                    .iter()
                    .map(|batch| batch.revision.get()),
            );
        }
        let floor = history.floor().get();
        assert_eq!(forgotten, (2..=floor).collect::<Vec<_>>());
        assert!(history.weight_bytes <= 10_000 && floor < 49);
        let kept = history.since(Revision::new(floor + 1), usize::MAX);
        assert_eq!(kept.first().unwrap().revision.get(), floor + 1);
        assert_eq!(kept.last().unwrap().revision.get(), 49);
        assert_eq!(history.since(Revision::new(45), 2).len(), 2);
        let after = |revision| history.after(Revision::new(revision)).map(|batch| batch.revision.get());
        assert_eq!([floor - 1, floor, 48, 49].map(after), [None, Some(floor + 1), Some(49), None]);
    }

    #[test]
    fn the_index_tells_states_whose_events_are_gone_and_forgets_them_within_its_bound() {
        let (mut history, mut index) = (History::new(Revision::new(1), 10_000), Index::default());
        for version in 1..=200 {
            let (after, revision) = (Revision::new(version), Revision::new(version + 1));
            let (create_revision, lease) = (Revision::new(2), LeaseId::NONE);
            let meta = KeyMeta { create_revision, mod_revision: revision, version, lease, value_len: 4_000 };
            let previous = if version == 1 { Revision::NONE } else { after };
            let change =
                Change { revision, key: Key::new("k").unwrap(), kind: ChangeKind::Put(meta), previous };
            index.apply(&change);
            let events = vec![Arc::new(Event::new(change, vec![0; 4_000].into()))];
            history.push(Arc::new(EventBatch { after, revision, events }), &mut index);
        }
        assert_eq!((history.floor().get(), history.index_floor().get()), (199, 199 - 10_000 / 161));
        for revision in (1..=201).map(Revision::new) {
            let told = index.at(b"k", revision).map(|meta| meta.mod_revision);
            assert_eq!(told, (revision >= history.index_floor()).then_some(revision));
        }
    }

    #[test]
    fn a_batch_larger_than_the_bound_is_kept_while_it_is_the_newest() {
        let mut history = History::new(Revision::new(1), 100);
        assert!(history.push(batch(2, 1_000), &mut Index::default()).is_empty());
        assert_eq!(history.push(batch(3, 1_000), &mut Index::default()).len(), 1);
        assert_eq!(history.floor(), Revision::new(2));
    }

    #[test]
    fn large_batches_count_though_most_are_small_until_they_are_over() {
        let mut history = History::new(Revision::new(1), usize::MAX);
        assert_eq!(history.events_per_batch(), None);
        let mut revision = 1;
        let mut after = |sizes: &[usize]| {
            for &size in sizes.iter().cycle().take(AVERAGED_BATCHES) {
                revision += 1;
                let one = batch(revision, 1);
                let events = vec![one.events[0].clone(); size];
                history.push(Arc::new(EventBatch { events, ..*one }), &mut Index::default());
            }
            history.events_per_batch()
        };
        assert_eq!([after(&[400, 1, 1, 1, 1, 1, 1, 1]), after(&[1])], [Some(393), Some(1)]);
    }
}
