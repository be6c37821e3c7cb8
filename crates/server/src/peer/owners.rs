//! Who owns which partition, and the connections to those who do.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::sync::Arc;

use base::Shutdown;
use bytes::Bytes;
use fleet::{LinkSettings, Member};
use layout::log::PartitionId;
use layout::map::PARTITIONS_MAX;
use parking_lot::Mutex;
use prost::Message;
use proto::peer as wire;
use tokio::sync::watch;

use super::Connection;
use super::convert::{member_from_wire, member_to_wire};
use super::remote::MemberLink;

/// Who owns each partition, by its place; none for the leader, and where that is not known.
pub(crate) type Table = Arc<[Option<Arc<Member>>]>;

/// See the module.
pub(crate) struct Owners {
    own: u128,
    table: watch::Sender<Table>,
    links: Mutex<Links>,
    settings: LinkSettings,
    shutdown: Shutdown,
}

/// Connections with members, by their incarnations.
#[derive(Default)]
struct Links {
    owners: BTreeSet<u128>,
    candidates: BTreeSet<u128>,
    to: BTreeMap<u128, MemberLink>,
}

impl Links {
    /// Gives up those that nobody needs any more, and makes those to `members` that are not there.
    fn renew<'a>(
        &mut self,
        members: impl Iterator<Item = &'a Member>,
        connect: impl Fn(&Member) -> MemberLink,
    ) {
        let Links { owners, candidates, to } = self;
        to.retain(|member, _| owners.contains(member) || candidates.contains(member));
        for member in members {
            to.entry(member.incarnation).or_insert_with(|| connect(member));
        }
    }
}

impl Owners {
    pub(crate) fn new(own: u128, settings: LinkSettings, shutdown: Shutdown) -> Owners {
        let table = watch::Sender::new(Table::default());
        Owners { own, table, links: Mutex::default(), settings, shutdown }
    }

    /// The connection to the owner of the partition at this place; `None` where that is the leader, this process, or nobody
    /// who is reached.
    pub(crate) fn connection(&self, place: usize) -> Option<Connection> {
        let owner = self.table.borrow().get(place)?.as_ref()?.incarnation;
        self.links.lock().to.get(&owner)?.connection()
    }

    /// Stays connected with those who may be given something, for a leader: each of them can be asked for by clients of all
    /// others then.
    pub(crate) fn keep_in_touch(&self, candidates: &[Member]) {
        let mut links = self.links.lock();
        links.candidates = candidates.iter().map(|member| member.incarnation).collect();
        links.renew(candidates.iter(), |member| self.connect(member));
    }

    /// Whether there is a connection with the member of this incarnation, one of those to keep in touch with.
    pub(crate) fn is_reached(&self, member: u128) -> bool {
        self.links.lock().to.get(&member).is_some_and(|link| link.connection().is_some())
    }

    /// A link of its own to a member.
    pub(super) fn connect(&self, member: &Member) -> MemberLink {
        MemberLink::to(member, &self.settings, &self.shutdown)
    }

    /// What the owner of the partition at this place is called; `None` where that is the leader, or not known.
    pub(crate) fn name_at(&self, place: usize) -> Option<String> {
        Some(self.table.borrow().get(place)?.as_ref()?.name.clone())
    }

    /// What is known.
    pub(crate) fn table(&self) -> Table {
        self.table.borrow().clone()
    }

    /// Takes note of who owns what.
    pub(crate) fn set(&self, table: Table) {
        let others = || table.iter().flatten().map(Arc::as_ref).filter(|owner| owner.incarnation != self.own);
        let mut links = self.links.lock();
        links.owners = others().map(|owner| owner.incarnation).collect();
        links.renew(others(), |owner| self.connect(owner));
        drop(links);
        self.table.send_replace(table);
    }

    /// Takes note of what the leader says.
    pub(crate) fn heard(&self, wire::Owners { owners, partitions }: wire::Owners) {
        let mut said = BTreeMap::new();
        for wire::Owner { partition, member, more_partitions } in owners {
            let member = Arc::new(member_from_wire(member.unwrap_or_default()));
            let owned = once(partition).chain(more_partitions);
            said.extend(owned.map(|partition| (PartitionId(partition).place(), member.clone())));
        }
        // A member of an earlier version does not say how many there are.
        let owned = said.keys().next_back().map_or(0, |last| last + 1);
        let count = owned.max(partitions as usize).min(PARTITIONS_MAX);
        self.set((0..count).map(|place| said.remove(&place)).collect());
    }

    /// Completes when something else is known than `known`, or the same was said again. Cancel-safe.
    pub(crate) async fn other_than(&self, known: &Table) {
        // The sender is here.
        let _ = self.table.subscribe().wait_for(|table| !Arc::ptr_eq(table, known)).await;
    }

    /// What is known, for other members: an encoded `orlop.peer.v1.Owners`.
    pub(crate) fn encoded(&self) -> Bytes {
        let table = self.table();
        // Each member once: all servers read this whenever a partition moves.
        let mut owners = BTreeMap::<u128, wire::Owner>::new();
        for (place, owner) in table.iter().enumerate() {
            let (Some(owner), PartitionId(partition)) = (owner, PartitionId::at(place)) else { continue };
            let first = || wire::Owner {
                partition,
                member: Some(member_to_wire(Member::clone(owner))),
                more_partitions: Vec::new(),
            };
            owners
                .entry(owner.incarnation)
                .and_modify(|of| of.more_partitions.push(partition))
                .or_insert_with(first);
        }
        let owners = owners.into_values().collect();
        wire::Owners { owners, partitions: u32::try_from(table.len()).unwrap_or(u32::MAX) }
            .encode_to_vec()
            .into()
    }
}

#[cfg(test)]
mod tests {
    use base::{ManualClock, Supervisor};

    use super::*;

    #[tokio::test]
    async fn a_partition_takes_a_few_bytes_to_be_told_and_each_owner_is_told_once() {
        let shutdown = Shutdown::new();
        let settings = LinkSettings::new(
            7,
            Arc::new(ManualClock::default()),
            Supervisor::new(shutdown.clone()),
            std::time::Duration::from_secs(60),
        );
        let [leader, other] = [0, 1].map(|own| Owners::new(own, settings.clone(), shutdown.clone()));
        let member = |incarnation| Member {
            incarnation,
            name: "x".repeat(100),
            ..member_from_wire(Default::default())
        };
        leader.set((0..1001).map(|place| (place % 4 > 0).then(|| Arc::new(member(place % 4)))).collect());
        other.heard(wire::Owners::decode(leader.encoded()).unwrap());
        assert_eq!(other.table(), leader.table());
        assert!(leader.encoded().len() < 2000);
    }
}
