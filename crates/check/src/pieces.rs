//! Checking parts of a store at the same time, where each read waits for a network.

use std::iter::once;

use bytes::Bytes;
use engine::{Engine, ReadError};
use futures_util::future::try_join_all;
use layout::KeySpace;
use model::{Key, KeyRange};

use crate::log::UserLogs;
use crate::objects::{ObjectPlace, ObjectsPart};
use crate::sum::Sum;
use crate::{Checking, Report};

/// Each has a page of objects and one of the index in memory, and a read under way.
const CHECK_PIECES_MAX: usize = 8;

/// The ranges of keys that are checked side by side; as many logs are. The default is one.
#[derive(Clone, Debug, Default)]
pub struct Pieces {
    /// The first keys of all but the first, ascending.
    borders: Vec<Key>,
}

impl Pieces {
    /// Up to eight with about as many objects each, as the engine has it: on TiKV they end where regions do.
    pub async fn of(engine: &dyn Engine, space: &KeySpace) -> Result<Pieces, ReadError> {
        let points =
            engine.split_points(space.object_span(&KeyRange::all()).into(), CHECK_PIECES_MAX).await?;
        // Hints, which need not be keys of records.
        let key_of = |point: &Bytes| space.decode_object_key(point).ok().map(|(key, _)| key);
        Ok(Pieces::cut_before(points.iter().filter_map(key_of).collect()))
    }

    /// One from each of these keys on, and one before them.
    pub fn cut_before(mut borders: Vec<Key>) -> Pieces {
        borders.sort_unstable();
        borders.dedup();
        Pieces { borders }
    }

    pub(crate) fn count(&self) -> usize {
        self.borders.len() + 1
    }
}

impl<'a> Checking<'a> {
    /// A check of something else in the same store, which tells the same observer and counts by itself.
    pub(crate) fn fork(&self) -> Checking<'a> {
        Checking { observer: self.observer.clone(), report: Report::default(), read_bytes: 0, ..*self }
    }

    /// Checks objects and index. All versions of a key are in one piece, with its index record.
    pub(crate) async fn objects_in(&mut self, pieces: &Pieces, log: &UserLogs) -> Result<Sum, ReadError> {
        let borders = pieces.borders.iter().map(|key| Some(ObjectPlace::before(self.space, key)));
        let borders: Vec<_> = once(None).chain(borders).chain(once(None)).collect();
        let checks = Vec::from_iter(borders.iter().zip(borders.iter().skip(1)).map(|(start, end)| {
            let (mut fork, part) =
                (self.fork(), ObjectsPart::between(start.clone(), end.clone(), log.compacted));
            async move { fork.objects(log, part).await.map(|objects| (objects.sum, fork.report)) }
        }));
        let mut sum = Sum::default();
        for (of_piece, report) in try_join_all(checks).await? {
            sum.merge(of_piece);
            self.report.merge(report);
        }
        Ok(sum)
    }
}

impl Report {
    /// Adds what a [fork](Checking::fork) has counted.
    pub(crate) fn merge(&mut self, of_fork: Report) {
        let Report { cluster_id: _, compacted: _, revision, keys, objects, slots, leases, problems } =
            of_fork;
        self.revision = self.revision.max(revision);
        self.keys += keys;
        self.objects += objects;
        self.slots += slots;
        self.leases += leases;
        self.problems += problems;
    }
}
