//! The client that splits partitions.

use bytes::Bytes;
use model::Key;
use partition::SplitFailure;

use super::Client;
use crate::plan::SPLITS;

impl Client {
    /// Has the leader split a partition somewhere. Nobody else does: so it is known what is there.
    pub(super) async fn split(&self) {
        let places = self.plan.keys.iter().chain(&SPLITS).copied().collect::<Vec<_>>();
        let &at = self.world.pick(&places);
        let at = Bytes::from_static(at);
        let Ok(key) = Key::new(at.clone()) else { return };
        let asked = key.clone();
        let outcome = self.host.call(|process| async move { process.store.keys.split(asked).await }).await;
        let known = self.oracle.known();
        let is_there = known.map.splits().any(|split| *split == at);
        let count = known.map.count();
        drop(known);
        match outcome {
            Ok(Ok(id)) => {
                self.world.tell(|| format!("client {} split partition {} off", self.number, id.0));
                self.world.check(is_there && id.place() < count, || {
                    format!("a split before {key} was told, and there is none")
                });
            }
            Ok(Err(SplitFailure::Bad(bad))) => {
                self.world.check(is_there, || format!("a split before {key} was refused: {bad}"));
            }
            Ok(Err(
                SplitFailure::NotLeading
                | SplitFailure::Unavailable(_)
                | SplitFailure::NoSpace(_)
                | SplitFailure::Undetermined(_),
            ))
            | Err(_) => {}
        }
    }
}
