//! What an incremental backup asks a server for: all keys without their values, and the values of those that changed.
//!
//! Deletions are what the list does not have any more: history, which would tell them, is compacted long before.

use std::mem::size_of;

use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;
use tonic::{Response, Status};

use super::copy::{Source, behind, next};
use super::failure::BackupFailure;
use super::file::{Begun, Target};
use super::previous::Previous;
use crate::commands::ask::{AtOnce, NoAnswer, in_time};
use crate::commands::bar::Bar;

/// Keys are listed until they take so much memory. No list is left waiting while their values are asked for: a server cuts
/// off who takes nothing of an answer.
const LIST_BYTES: usize = 8 << 20;

/// The revisions of the previous backup and of this one.
#[derive(Clone, Copy)]
struct Between {
    since: i64,
    revision: i64,
}

/// Some keys in their order, without values.
struct List {
    keys: Vec<KeyValue>,
    /// Whether no further ones follow.
    is_last: bool,
}

impl Source {
    /// Lists the keys behind the last one that is there, as they were at the backup's revision, with the values of those
    /// that changed since the previous backup.
    pub(super) async fn changes(
        &mut self,
        begun: &mut Begun,
        mut previous: Previous,
        (target, bar): (&Target, &Bar),
    ) -> Result<(), BackupFailure> {
        let at = Between { since: previous.since().revision, revision: begun.head.revision };
        loop {
            let List { keys, is_last } = self.list(begun).await?;
            let mut values = Vec::new().into_iter();
            let mut rest = keys.as_slice();
            while let Some((listed, behind)) = rest.split_first() {
                if listed.mod_revision <= at.since {
                    previous.has(listed)?;
                    begun.key(listed, target)?;
                } else {
                    if values.len() == 0 {
                        let range = |request| {
                            let mut kv = self.kv.clone();
                            async move { kv.range(request).await }
                        };
                        values = values_of(rest, at, &mut self.at_once, range).await?.into_iter();
                    }
                    begun.key(&values.next().ok_or(BackupFailure::Early)?, target)?;
                }
                bar.add(1);
                rest = behind;
            }
            if is_last {
                return previous.finish();
            }
        }
    }

    async fn list(&mut self, begun: &Begun) -> Result<List, BackupFailure> {
        let request = RangeRequest { keys_only: true, ..behind(begun) };
        let mut pieces = self.pieces(request).await?;
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while let Some(RangeResponse { header, kvs, .. }) = next(&mut pieces).await? {
            bytes += kvs.iter().map(|kv| size_of::<KeyValue>() + kv.key.len()).sum::<usize>();
            keys.extend(kvs);
            if header.is_some() || bytes >= LIST_BYTES {
                return Ok(List { keys, is_last: header.is_some() });
            }
        }
        Err(BackupFailure::Early)
    }
}

/// The first of the `listed` keys that changed, with their values: as many as one answer of `range` may have.
async fn values_of<F: Future<Output = Result<Response<RangeResponse>, Status>>>(
    listed: &[KeyValue],
    Between { since, revision }: Between,
    at_once: &mut AtOnce,
    mut range: impl FnMut(RangeRequest) -> F,
) -> Result<Vec<KeyValue>, BackupFailure> {
    loop {
        let changed = listed.iter().filter(|key| key.mod_revision > since);
        let changed: Vec<&KeyValue> = changed.take(at_once.keys()).collect();
        let (Some(first), Some(last)) = (changed.first(), changed.last()) else { return Ok(Vec::new()) };
        // A single key is named once: two of the longest are more than a server takes.
        let range_end = if changed.len() > 1 { engine::successor(&last.key) } else { Bytes::new() };
        let request = RangeRequest {
            key: first.key.clone(),
            range_end,
            min_mod_revision: since + 1,
            revision,
            ..RangeRequest::default()
        };
        let kvs = match in_time(range(request)).await {
            Ok(answer) => answer.into_inner().kvs,
            // The server may be passing over deleted keys between them. For a single one it need not.
            Err(NoAnswer::Silent(_)) if changed.len() > 1 => {
                *at_once = AtOnce::ONE;
                continue;
            }
            Err(why) if at_once.is_too_many(&why) => continue,
            Err(why) => return Err(why.into()),
        };
        at_once.answered(&kvs);
        let is_listed = |(sent, listed): (&KeyValue, &&KeyValue)| {
            (&sent.key, sent.mod_revision) == (&listed.key, listed.mod_revision)
        };
        return match kvs.len() == changed.len() && kvs.iter().zip(&changed).all(is_listed) {
            true => Ok(kvs),
            false => Err(BackupFailure::Refused("values of other keys than it has listed")),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const AT: Between = Between { since: 5, revision: 9 };

    fn changed(key: &'static str) -> KeyValue {
        KeyValue { key: key.into(), mod_revision: AT.revision, ..KeyValue::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn keys_between_which_the_server_searches_too_long_are_asked_for_singly() {
        let listed = [changed("a"), changed("z")];
        let range = async |request: RangeRequest| {
            if !request.range_end.is_empty() {
                pending::<()>().await;
            }
            let kvs = listed.iter().filter(|kv| kv.key == request.key).cloned().collect();
            Ok(Response::new(RangeResponse { kvs, ..RangeResponse::default() }))
        };
        let at_once = &mut AtOnce::default();
        assert_eq!(values_of(&listed, AT, at_once, range).await.unwrap(), listed[..1]);
        assert_eq!(values_of(&listed[1..], AT, at_once, range).await.unwrap(), listed[1..]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_tells_no_single_key_either_is_given_up() {
        let (listed, mut asked) = ([changed("a"), changed("z")], 0);
        let range = |_| {
            asked += 1;
            pending()
        };
        assert!(values_of(&listed, AT, &mut AtOnce::default(), range).await.is_err());
        assert_eq!(asked, 2);
    }
}
