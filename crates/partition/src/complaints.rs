//! What those who follow say of a leader that they do not reach: in the engine, which both of them reach.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::{Batch, BatchClass, CommitError, Engine, Scan};
use layout::KeySpace;
use layout::log::Epoch;
use tracing::debug;

use crate::error::ReadFailure;

/// A look at the complaints takes so many: as many as a fleet has members.
const COMPLAINTS_MAX: usize = 1024;
/// Stands before the name of a member that has not reached any leader since it was started. A leader of an earlier version takes
/// both together for a name that it has never heard: as a rule it has not.
const NEWCOMER: char = '\0';

/// A letter box for the leader. Cheap to clone.
#[derive(Clone)]
pub struct Complaints {
    engine: Arc<dyn Engine>,
    space: KeySpace,
}

impl Complaints {
    pub(crate) fn new(engine: Arc<dyn Engine>, space: KeySpace) -> Complaints {
        Complaints { engine, space }
    }

    /// Says that the member called `name` does not reach the leader of `term`. After an error it may have been said.
    ///
    /// It is heard once: whoever has more reason to complain says it again.
    pub async fn add(&self, name: &str, term: Epoch) -> Result<(), CommitError> {
        let key = self.space.complaint_key(name);
        let mut batch = Batch { class: BatchClass::Reclaim, ..Batch::new() };
        batch.put(key.clone(), self.space.encode_complaint(&key, term));
        self.engine.commit(batch).await
    }

    /// As [`Complaints::add`], for a member that has not reached any leader since it was started.
    pub async fn add_newcomer(&self, name: &str, term: Epoch) -> Result<(), CommitError> {
        self.add(&format!("{NEWCOMER}{name}"), term).await
    }

    /// Takes all complaints out, and answers who has complained about the leader of `term`, and whether that member has reached
    /// any leader since it was started. So nothing stays of members that have gone, whatever they were called.
    pub async fn take(&self, term: Epoch) -> Result<BTreeMap<String, bool>, ReadFailure> {
        let scan = Scan::forward(self.space.complaint_span(), COMPLAINTS_MAX, usize::MAX);
        let complaints = self.engine.snapshot().await?.scan(&scan).await?.records;
        if complaints.is_empty() {
            return Ok(BTreeMap::new());
        }
        let (mut members, mut heard) =
            (BTreeMap::new(), Batch { class: BatchClass::Reclaim, ..Batch::new() });
        for (key, value) in complaints {
            match self.space.decode_complaint(&key, &value) {
                Ok(of) if of == term => members.extend(self.space.decode_complaint_key(&key).map(member)),
                Ok(_) => {}
                // Perhaps a later version's. It goes with the others, or nobody would be heard any more.
                Err(damaged) => debug!(%damaged, "a complaint cannot be read"),
            }
            heard.delete(key);
        }
        if let Err(error) = self.engine.commit(heard).await {
            debug!(%error, "complaints may be heard twice");
        }
        Ok(members)
    }
}

/// Who complains under this name, and whether that member has reached any leader since it was started. One of an earlier version
/// does not say so, and is believed to.
fn member(name: String) -> (String, bool) {
    match name.strip_prefix(NEWCOMER) {
        Some(newcomer) => (newcomer.to_owned(), false),
        None => (name, true),
    }
}

#[cfg(test)]
mod tests {
    use engine::MemoryEngine;

    use super::*;

    #[tokio::test]
    async fn a_complaint_is_heard_once_and_by_nobody_but_the_leader_of_its_term() {
        let complaints = Complaints::new(Arc::new(MemoryEngine::new()), KeySpace::new("p/").unwrap());
        for (name, term) in [("a", 1), ("b", 2), ("c", 1), ("c", 2)] {
            complaints.add(name, Epoch(term)).await.unwrap();
        }
        complaints.add_newcomer("d", Epoch(2)).await.unwrap();
        let heard = [("b", true), ("c", true), ("d", false)].map(|(name, known)| (name.to_owned(), known));
        assert_eq!(complaints.take(Epoch(2)).await.unwrap(), BTreeMap::from(heard));
        assert!(complaints.take(Epoch(2)).await.unwrap().is_empty());
        assert!(
            complaints.take(Epoch(1)).await.unwrap().is_empty(),
            "nobody else leads at that term any more"
        );
    }

    #[tokio::test]
    async fn a_complaint_that_cannot_be_read_silences_no_others() {
        let (engine, space) = (Arc::new(MemoryEngine::new()), KeySpace::new("p/").unwrap());
        let complaints = Complaints::new(engine.clone(), space.clone());
        let mut batch = Batch::new();
        batch.put(space.complaint_key("a"), "of a later version");
        engine.commit(batch).await.unwrap();
        complaints.add("b", Epoch(1)).await.unwrap();
        assert_eq!(complaints.take(Epoch(1)).await.unwrap(), BTreeMap::from([("b".to_owned(), true)]));
        let left = engine.snapshot().await.unwrap().get(&space.complaint_key("a")).await.unwrap();
        assert_eq!(left, None, "it is not read again and again");
    }
}
