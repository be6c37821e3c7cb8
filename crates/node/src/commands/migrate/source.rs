use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use layout::meta::Moving;
use model::{Key, KeyMeta, LeaseId, Revision};
use partition::{Copied, MigrationFailure, Page};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, AuthStatusRequest, AuthenticateRequest, RangeRequest,
    RangeResponse, ResponseHeader, alarm_request::AlarmAction,
};
use proto::mvccpb::KeyValue;
use tonic::transport::Channel;

use super::SourceArguments;
use super::failure::MigrateFailure;
use super::watch::Watch;
use crate::commands::ask::{self, ALL, AtOnce, NoAnswer, in_time};
use crate::commands::client::ClientFailure;

#[cfg(test)]
mod tests;
mod window;

/// The largest answer that is taken: far above the largest value that a server has, or a piece of a revision.
const ANSWER_BYTES_MAX: usize = 128 << 20;

/// A member that takes longer for what is cheap is passed over for another one: etcd itself gives a request up after 7 s.
const CHEAP_TIME_MAX: Duration = Duration::from_secs(10);

/// What a member answers to something cheap, unless it hangs.
pub(super) async fn soon<T>(
    asked: impl Future<Output = Result<T, MigrateFailure>>,
) -> Result<T, MigrateFailure> {
    tokio::time::timeout(CHEAP_TIME_MAX, asked)
        .await
        .unwrap_or(Err(MigrateFailure::Silent(CHEAP_TIME_MAX.as_secs())))
}

/// Where a source stands.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub(super) cluster_id: u64,
    pub(super) revision: Revision,
    member_id: u64,
}

impl Head {
    /// Fails unless this is the source that the copy at `place` is of, and no older state of it.
    pub(super) fn check_goes_on(&self, copy: &Moving, place: &str) -> Result<(), MigrateFailure> {
        if self.cluster_id != copy.source {
            let other = MigrationFailure::OtherSource { begun: copy.source, found: self.cluster_id };
            return Err(MigrateFailure::of_target(place)(other));
        }
        let before = copy.watched.max(copy.copied_at);
        match self.revision < before {
            true => Err(MigrateFailure::GoneBack { before, now: self.revision }),
            false => Ok(()),
        }
    }
}

/// The servers that are copied from.
pub(super) struct Source {
    kv: KvClient<Channel>,
    leases: LeaseClient<Channel>,
    watches: WatchClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
    auth: AuthClient<Channel>,
    at_once: AtOnce,
    /// Where the page behind the last one begins, and where its range ends.
    next: Option<(Bytes, Option<Bytes>)>,
}

impl Source {
    /// The first member that answers. One that is cut off from the others takes connections too.
    pub(super) async fn connect(arguments: &SourceArguments) -> Result<Source, MigrateFailure> {
        let mut reasons = Vec::new();
        for endpoint in &arguments.from {
            let mut source = match arguments.connect(endpoint).await {
                Ok(channel) => Source::over(channel),
                Err(ClientFailure::Unreachable(reason)) => {
                    reasons.push(reason);
                    continue;
                }
                Err(failure) => return Err(failure.into()),
            };
            match soon(source.head()).await {
                Err(failure) if failure.may_pass() => reasons.push(format!("{endpoint}: {failure}")),
                // What else is wrong shows again, and may have better words then.
                Ok(_) | Err(_) => return Ok(source),
            }
        }
        Err(ClientFailure::Unreachable(reasons.join("; ")).into())
    }

    fn over(channel: Channel) -> Source {
        Source {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX),
            leases: LeaseClient::new(channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX),
            watches: WatchClient::new(channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX),
            maintenance: MaintenanceClient::new(channel.clone()),
            auth: AuthClient::new(channel),
            at_once: AtOnce::default(),
            next: None,
        }
    }

    /// The newest revision, which is linearizable. Cheap.
    pub(super) async fn head(&mut self) -> Result<Head, MigrateFailure> {
        let one = RangeRequest { key: ALL.into(), count_only: true, ..RangeRequest::default() };
        let answer = in_time(self.kv.range(one)).await?.into_inner();
        let ResponseHeader { cluster_id, member_id, revision, .. } =
            answer.header.ok_or(MigrateFailure::Sent("no header"))?;
        Ok(Head { cluster_id, revision: revision_of(revision)?, member_id })
    }

    /// How many keys there are. The source counts them one by one.
    pub(super) async fn count(&mut self) -> Result<u64, MigrateFailure> {
        let all = RangeRequest {
            key: ALL.into(),
            range_end: ALL.into(),
            count_only: true,
            ..RangeRequest::default()
        };
        Ok(in_time(self.kv.range(all)).await?.into_inner().count.unsigned_abs())
    }

    /// Refuses one whose users would all be let in.
    pub(super) async fn has_no_auth(&mut self) -> Result<(), MigrateFailure> {
        let is_enabled = match in_time(self.auth.auth_status(AuthStatusRequest {})).await {
            Ok(answer) => answer.into_inner().enabled,
            // etcd 3.4 has no such call, and 3.5 answers it to root alone when authentication is enabled.
            Err(NoAnswer::Refused(status)) => self.knows_users().await.ok_or(status)?,
            Err(why) => return Err(why.into()),
        };
        if is_enabled { Err(MigrateFailure::Auth) } else { Ok(()) }
    }

    /// Whether authentication is enabled, by why a login without a name is refused; none when that does not tell.
    async fn knows_users(&mut self) -> Option<bool> {
        let Err(NoAnswer::Refused(status)) =
            in_time(self.auth.authenticate(AuthenticateRequest::default())).await
        else {
            return None;
        };
        match status.message() {
            "etcdserver: authentication is not enabled" => Some(false),
            message => message.starts_with("etcdserver: authentication failed").then_some(true),
        }
    }

    /// Some of the first keys from `start` on: each as it was at some moment of the call, or as they were at a
    /// revision. There are none only where there are no more.
    pub(super) async fn page(&mut self, start: &[u8], at: Option<Revision>) -> Result<Page, MigrateFailure> {
        let mut start = Bytes::copy_from_slice(if start.is_empty() { ALL } else { start });
        let mut end = self.next.take().filter(|(next, _)| *next == start).and_then(|(_, end)| end);
        loop {
            let RangeResponse { header, kvs, more, .. } = self.range(&start, end.as_ref(), at).await?;
            let at = revision_of(header.ok_or(MigrateFailure::Sent("no header"))?.revision)?;
            let versions = kvs.into_iter().map(copied).collect::<Result<Vec<_>, _>>()?;
            let is_outside = |Copied { key, .. }: &Copied| {
                *key.bytes() < start || end.as_ref().is_some_and(|end| key.bytes() >= end)
            };
            if !versions.is_sorted_by(|a, b| a.key < b.key) || versions.iter().any(is_outside) {
                return Err(MigrateFailure::Sent("keys that are not in their order"));
            }
            (start, end) = match (more, versions.last(), end) {
                (true, Some(Copied { key, .. }), _) => {
                    (key.successor().bytes().clone(), window::after_full(&start, key.as_slice()))
                }
                (true, None, _) => return Err(MigrateFailure::Sent("a page without a key")),
                (false, _, Some(end)) => (end.clone(), window::wider(&end)),
                (false, _, None) => return Ok(Page { versions, at, rest: None }),
            };
            if !versions.is_empty() {
                self.next = Some((start.clone(), end));
                return Ok(Page { versions, at, rest: Key::new(start).ok() });
            }
        }
    }

    /// As many of the first keys of a range as are taken at a time.
    async fn range(
        &mut self,
        start: &Bytes,
        end: Option<&Bytes>,
        at: Option<Revision>,
    ) -> Result<RangeResponse, MigrateFailure> {
        loop {
            let request = RangeRequest {
                key: start.clone(),
                range_end: end.cloned().unwrap_or(ALL.into()),
                limit: i64::try_from(self.at_once.keys()).unwrap_or(i64::MAX),
                revision: at.map_or(0, Revision::get),
                ..RangeRequest::default()
            };
            match in_time(self.kv.range(request)).await {
                Ok(answer) => {
                    self.at_once.answered(&answer.get_ref().kvs);
                    return Ok(answer.into_inner());
                }
                Err(why) if self.at_once.is_too_many(&why) => {}
                Err(why) => return Err(why.into()),
            }
        }
    }

    /// All leases that live, with the seconds that they were granted.
    pub(super) async fn leases(&mut self) -> Result<BTreeMap<LeaseId, i64>, MigrateFailure> {
        let found = ask::leases(&self.leases).await?;
        Ok(found.into_iter().map(|(id, ttl)| (LeaseId(id), ttl)).collect())
    }

    /// A watch of all keys from a revision on.
    pub(super) async fn watch(&mut self, from: Revision, previous: bool) -> Result<Watch, MigrateFailure> {
        in_time(async { Ok(Watch::open(&mut self.watches, from, previous).await) }).await?
    }

    /// A watch of all keys behind a revision. It is not begun at the next one: where just that is compacted, an older etcd takes the watch,
    /// and has forgotten what the revision deleted (etcd#18089).
    pub(super) async fn watch_behind(
        &mut self,
        known: Revision,
        previous: bool,
    ) -> Result<Watch, MigrateFailure> {
        Ok(self.watch(known, previous).await?.behind(known))
    }

    /// Whether somebody has raised the alarm that a full disk raises.
    pub(super) async fn is_fenced(&mut self) -> Result<bool, MigrateFailure> {
        Ok(!self.alarms().await?.is_empty())
    }

    /// Raises that alarm. While it is raised puts and new leases are refused.
    pub(super) async fn fence(&mut self) -> Result<(), MigrateFailure> {
        let member_id = self.head().await?.member_id;
        let action = AlarmAction::Activate.into();
        let request = AlarmRequest { action, member_id, alarm: AlarmType::Nospace.into() };
        in_time(self.maintenance.alarm(request)).await?;
        Ok(())
    }

    /// Clears it; false when it is still raised. It goes only under the member that it is listed with, and that need not be the
    /// one that answers now, or did when it was raised.
    pub(super) async fn unfence(&mut self) -> Result<bool, MigrateFailure> {
        for AlarmMember { member_id, alarm } in self.alarms().await? {
            let request = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
            in_time(self.maintenance.alarm(request)).await?;
        }
        Ok(!self.is_fenced().await?)
    }

    /// The alarms of full disks, each with its member.
    async fn alarms(&mut self) -> Result<Vec<AlarmMember>, MigrateFailure> {
        let listed = self.maintenance.alarm(AlarmRequest::default());
        let mut alarms = in_time(listed).await?.into_inner().alarms;
        alarms.retain(|raised| raised.alarm() == AlarmType::Nospace);
        Ok(alarms)
    }
}

/// A key as it was sent.
pub(super) fn copied(kv: KeyValue) -> Result<Copied, MigrateFailure> {
    let key = Key::new(kv.key).map_err(|_| MigrateFailure::Sent("a key without a byte"))?;
    let (created, modified) = (revision_of(kv.create_revision)?, revision_of(kv.mod_revision)?);
    if kv.version < 1 || created > modified {
        return Err(MigrateFailure::Sent("a key whose revisions cannot be"));
    }
    let value_len = u32::try_from(kv.value.len()).map_err(|_| MigrateFailure::Sent("a value of 4 GiB"))?;
    let lease = LeaseId(kv.lease);
    let meta =
        KeyMeta { create_revision: created, mod_revision: modified, version: kv.version, lease, value_len };
    Ok(Copied { key, meta, value: kv.value })
}

/// A revision as it was sent.
pub(super) fn revision_of(sent: i64) -> Result<Revision, MigrateFailure> {
    if sent < 1 { Err(MigrateFailure::Sent("a revision below 1")) } else { Ok(Revision::new(sent)) }
}
