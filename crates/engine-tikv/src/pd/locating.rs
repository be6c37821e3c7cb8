//! The regions of many keys.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, Stream};

use super::{Located, Pd};

impl Pd {
    /// The regions that hold these keys, in order, each with the first of its keys: as PD has them now, and until it fails to say.
    pub(crate) fn locate_all(
        self: Arc<Self>,
        mut keys: Vec<Bytes>,
    ) -> impl Stream<Item = (Located, Bytes)> + Send {
        keys.sort_unstable();
        stream::unfold((self, keys.into_iter().peekable()), |(pd, mut keys)| async move {
            let first = keys.next()?;
            let located = pd.locate(&first).await.ok()?;
            while keys.next_if(|key| located.span.contains(key)).is_some() {}
            Some(((located, first), (pd, keys)))
        })
    }
}
