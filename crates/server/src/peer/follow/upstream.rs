//! Whom to follow: the leader, or a member that passes on what it hears, to which the leader sends those who come when enough
//! follow it already.

use std::time::Duration;

use base::before;
use fleet::Member;
use proto::peer::{FollowRequest, FollowResponse};
use tonic::{Status, Streaming};

use super::lag::Lag;
use super::{End, Following};
use crate::peer::Connection;
use crate::peer::convert::{member_from_wire, member_to_wire};
use crate::peer::feed::IN_VAIN_MAX;
use crate::peer::remote::{self, MemberLink};

/// How long one that is asked may take to begin a stream.
const BEGIN_TIME_MAX: Duration = Duration::from_secs(2);
/// How often it is looked whether what a member passes on is late, while nothing comes.
const LOOK_AFTER: Duration = Duration::from_millis(200);
/// How often one is sent on to another member: a fleet of the largest size has fewer levels.
const SENT_ON_MAX: usize = 8;

/// Who is fed in spite of the bound, because others passed on nothing, tries them again after one to two times this. Not all at once: they
/// would be sent to one another.
pub(super) const RELIEVE_AFTER: Duration = Duration::from_secs(30);

/// A stream that has begun.
pub(super) struct Upstream {
    /// The member at the other end, if that is not the leader.
    pub(super) passed_on_by: Option<String>,
    /// What came first, until it is taken.
    first: Option<FollowResponse>,
    stream: Streaming<FollowResponse>,
    /// Keeps the connection to a member that is there for this alone.
    _link: Option<MemberLink>,
}

impl Upstream {
    /// The next item; none when the stream has ended. An error also when a member passes on too late what the leader has
    /// published, by this `lag`: every read of the newest waits for it. Cancel-safe.
    pub(super) async fn next(
        &mut self,
        following: &Following,
        lag: &mut Lag,
    ) -> Result<Option<FollowResponse>, Status> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        if self.passed_on_by.is_none() {
            return self.stream.message().await;
        }
        let Following { clock, heard, store, .. } = following;
        loop {
            // Where nobody asks the leader, only its heartbeats tell.
            heard.of(store.published_by_leader());
            lag.look(store.keys.published(), heard);
            if lag.is_late() {
                return Err(Status::deadline_exceeded("what the leader has named comes too late"));
            }
            let since = clock.now();
            let item = before(clock.as_ref(), since + LOOK_AFTER, self.stream.message()).await;
            // More is time in which this process slept.
            lag.wait(clock.now().saturating_sub(since).min(LOOK_AFTER));
            if let Some(item) = item {
                return item;
            }
        }
    }

    /// Its end, for this reason.
    pub(super) fn broken(self, reason: String) -> End {
        match self.passed_on_by {
            Some(member) => End::NotPassedOn(member, reason),
            None => End::Broken(reason),
        }
    }

    fn sends_to(&self) -> Option<Member> {
        self.first.as_ref()?.follow_instead.clone().map(member_from_wire)
    }
}

impl Following {
    /// Begins a stream where the leader says. `in_vain` names members that are not to be tried.
    pub(super) async fn begin(&self, leader: Connection, in_vain: &[String]) -> Result<Upstream, End> {
        let asked = self.in_time(self.ask(leader, None, in_vain)).await;
        let mut upstream = asked.map_err(End::NotBegun)?;
        for _ in 0..SENT_ON_MAX {
            let Some(member) = upstream.sends_to() else { return Ok(upstream) };
            let asked = self.in_time(self.ask_member(&member, in_vain)).await;
            upstream = asked.map_err(|reason| End::NotPassedOn(member.name, reason))?;
        }
        Err(End::NotBegun("one member sends to the next, without an end".to_owned()))
    }

    /// A stream in the place of one that was begun with these names `in_vain`, if that may be one too many for its sender. Else after a
    /// time in which few passed anything on, the leader would feed all for good.
    pub(super) async fn relief(&self, leader: Connection, in_vain: &[String]) -> Upstream {
        let pause = RELIEVE_AFTER + RELIEVE_AFTER * u32::from(self.own.incarnation.to_le_bytes()[0]) / 256;
        if in_vain.len() < IN_VAIN_MAX {
            return std::future::pending().await;
        }
        loop {
            self.clock.sleep(pause).await;
            if let Ok(upstream) = self.begin(leader.clone(), &[]).await {
                return upstream;
            }
        }
    }

    async fn ask_member(&self, member: &Member, in_vain: &[String]) -> Result<Upstream, String> {
        let link = MemberLink::to(member, &self.settings, &self.drained);
        let connection = link.first_try().await?;
        self.ask(connection, Some((member.name.clone(), link)), in_vain).await
    }

    async fn ask(
        &self,
        connection: Connection,
        member: Option<(String, MemberLink)>,
        in_vain: &[String],
    ) -> Result<Upstream, String> {
        let request = FollowRequest {
            cluster_id: self.cluster_id,
            name: self.own.name.clone(),
            follower: Some(member_to_wire(self.own.clone())),
            passed_on: member.is_some(),
            in_vain: in_vain.to_vec(),
            position: Some(self.store.keys.published().get()),
        };
        let text = |status: Status| format!("{}: {}", status.code(), status.message());
        let mut stream = remote::client(connection).follow(request).await.map_err(text)?.into_inner();
        let first = stream.message().await.map_err(text)?;
        let first = Some(first.ok_or("the stream has ended before it began")?);
        let (passed_on_by, link) = member.unzip();
        Ok(Upstream { passed_on_by, first, stream, _link: link })
    }

    async fn in_time<T>(&self, asked: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        before(self.clock.as_ref(), self.clock.now() + BEGIN_TIME_MAX, asked)
            .await
            .ok_or("the stream has not begun in time")?
    }
}
