//! Finds the regions that do not answer.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::KeySpan;
use futures_util::stream::{self, StreamExt};
use tikv_client::{Error, TimestampExt};

use super::{Access, Looker, Region, Silence};
use crate::cursor::is_empty;
use crate::error::text;
use crate::limits::{
    LOOK_AFTER, PROBES_AT_ONCE_MAX, REGIONS_PER_ASK, REQUEST_TIME_MAX, SURVEY_PAUSE, SURVEYED_REGIONS_MAX,
    SURVEYING_WRITES_MAX,
};
use crate::pd::Located;
use crate::shared::Shared;

/// What came of asking a region.
pub(super) enum Probed {
    Answers,
    Silent(Silence),
    /// It answers reads, and PD gives no timestamp for a write.
    Unknown,
}

impl Shared {
    /// For beside a commit or a read of these `keys`: asks their regions again and again, once that has taken long. A leader that has lost
    /// its followers still answers reads for some seconds.
    pub(crate) async fn look_for_unavailable(
        &self,
        keys: impl Fn() -> Vec<Bytes>,
        access: Access,
        looker: Looker,
    ) -> Infallible {
        let unavailable = self.transactions.unavailable();
        let turns = match looker {
            Looker::Awaited => &unavailable.looking,
            Looker::Background => &unavailable.looking_in_background,
        };
        loop {
            self.config.clock.sleep(LOOK_AFTER).await;
            if let Ok(_turn) = turns.try_acquire() {
                // With the first one: to ask hundreds in turns may take longer than a commit lasts.
                let at_each = |silent_to| unavailable.suspect_more(silent_to);
                let look = async {
                    self.find_silent(self.regions_of(keys(), access).await, PROBES_AT_ONCE_MAX, at_each).await
                };
                // Boxed: it is large and rare.
                Box::pin(look).await;
            }
        }
    }

    /// Those of the regions that do not answer are unavailable when all were asked. `at_each` is called as soon as one is found.
    async fn find_silent(&self, regions: Vec<Region>, at_once: usize, at_each: impl Fn(Access)) {
        let unavailable = self.transactions.unavailable();
        let (asked, count, commits) = (self.config.clock.now(), regions.len(), unavailable.commits());
        let probe = |region: Region| async {
            let Probed::Silent(silence) = self.probe(&region, REQUEST_TIME_MAX).await else { return None };
            at_each(silence.to);
            Some((region, silence))
        };
        let probes = stream::iter(Vec::from_iter(regions.into_iter().map(probe)));
        let silent: Vec<_> = probes.buffer_unordered(at_once).filter_map(ready).collect().await;
        if silent.is_empty() {
            return;
        }
        let unreached = silent.iter().filter(|(_, silence)| silence.to == Access::Read);
        self.note_unreached(unreached.map(|(region, _)| region.key.as_ref()).collect());
        // All regions of a small batch may be of one store.
        let others_answer = silent.len() < count || unavailable.commits() > commits;
        unavailable.add(silent, asked, others_answer);
    }

    /// Asks the regions of `span`, as far as PD says which they are.
    async fn survey(&self, mut span: KeySpan, access: Access) {
        let at_once = if access == Access::Write { SURVEYING_WRITES_MAX } else { REGIONS_PER_ASK };
        for _ in 0..SURVEYED_REGIONS_MAX / REGIONS_PER_ASK {
            let Ok(page) = self.pd.regions_from(&span.start, span.end.as_deref()).await else { return };
            let next = page.last().and_then(|last| last.span.end.clone());
            let region = |located: Located| {
                let key = located.span.start.clone().max(span.start.clone());
                self.region_to_ask(located, key, access)
            };
            self.find_silent(page.into_iter().map(region).collect(), at_once, drop).await;
            let Some(start) = next else { return };
            span.start = start;
            if is_empty(&span) {
                return;
            }
        }
    }

    /// As PD has them now, and as far as it says: a border that is out of date would hold up the wrong keys.
    pub(super) async fn regions_of(&self, keys: Vec<Bytes>, access: Access) -> Vec<Region> {
        // A copy: it may share its memory with a whole request.
        let region = |(located, key): (Located, Bytes)| {
            self.region_to_ask(located, Bytes::copy_from_slice(&key), access)
        };
        self.pd.clone().locate_all(keys).map(region).collect().await
    }

    /// A probe goes to the leader that PD has just named. The one of the last read, hours ago, may hang and lead nothing; and a second
    /// question may find PD away. Either would make a healthy region seem silent.
    fn region_to_ask(&self, located: Located, key: Bytes, access: Access) -> Region {
        let span = KeySpan { start: located.span.start.clone(), end: located.span.end.clone() };
        let (id, store_id) = (located.id, located.leader.as_ref().map_or(0, |leader| leader.store_id));
        self.transactions.read_from(located);
        Region { id, span, store_id, key, access, is_readable: false, is_on_probation: false }
    }

    /// Asks a region, and gives it `time_max` at most for each answer.
    pub(super) async fn probe(&self, region: &Region, time_max: Duration) -> Probed {
        let client = self.client.now();
        if let Some(error) =
            self.why_silent(self.transactions.probe(client.clone(), &region.key), time_max).await
        {
            return Probed::Silent(Silence { to: Access::Read, error });
        }
        if region.access == Access::Read {
            return Probed::Answers;
        }
        let Ok(Ok(start)) = self.tries(time_max).run(client.current_timestamp()).await else {
            return Probed::Unknown;
        };
        // One of its own. A prewrite of the same would take the probe for a conflict, and probes that were given up would wait for its latch in turn.
        let key = Bytes::from([&region.key[..], &[0], &start.version().to_be_bytes()].concat());
        if region.span.end.as_ref().is_some_and(|end| *end <= key) {
            return Probed::Answers;
        }
        match self.why_silent(self.transactions.probe_writing(client, &key, start), time_max).await {
            Some(error) => Probed::Silent(Silence { to: Access::Write, error }),
            None => Probed::Answers,
        }
    }

    async fn why_silent(
        &self,
        probe: impl Future<Output = Result<(), Error>>,
        time_max: Duration,
    ) -> Option<String> {
        match self.tries(time_max).run(probe).await {
            Ok(answered) => answered.err().map(|error| text(&error)),
            Err(_) => Some(format!("no answer within {time_max:?}")),
        }
    }
}

/// Asks all regions of the store whenever a commit has found one, or a read of keys has tried for long: they fail by the hundred,
/// with their store, and each that is found by a commit holds everybody up.
pub(crate) async fn survey(shared: Arc<Shared>) {
    let Some(records) = &shared.config.records else { return };
    loop {
        let access = shared.transactions.unavailable().suspicion().await;
        if shared.closed().is_some() {
            return;
        }
        shared.survey(records.clone(), access).await;
        shared.config.clock.sleep(SURVEY_PAUSE).await;
    }
}
