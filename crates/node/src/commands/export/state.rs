//! What a store gives a snapshot.

use std::collections::HashSet;

use bytes::Bytes;
use model::{KeyRange, LeaseId, Revision};
use partition::{ReadFailure, StoredState};
use snapshot::{Catalogue, Facts, Member, Versions, WriteError};

use super::failure::ExportFailure;
use crate::commands::bar::Bar;

/// The member that a snapshot says it is of. Whoever restores one names new members.
const MEMBER_NAME: &str = "orlop";

/// What a snapshot will hold.
pub(super) struct Surveyed {
    pub(super) facts: Facts,
    pub(super) catalogue: Catalogue,
    /// Live keys.
    pub(super) keys: u64,
}

/// Why a store does not give what a snapshot needs.
#[derive(Debug)]
pub(super) enum Failure {
    Read(ReadFailure),
    Write(WriteError),
    Lease(String),
}

impl From<ReadFailure> for Failure {
    fn from(failure: ReadFailure) -> Failure {
        Failure::Read(failure)
    }
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Failure {
        Failure::Write(error)
    }
}

impl Failure {
    /// With the store that it is about.
    pub(super) fn of(self, place: &str) -> ExportFailure {
        let place = place.to_owned();
        match self {
            Failure::Read(failure @ ReadFailure::Corrupt(_)) => {
                ExportFailure::Damaged { place, reason: failure.to_string() }
            }
            Failure::Read(failure) => ExportFailure::Read { place, reason: failure.to_string() },
            Failure::Write(error) => ExportFailure::Damaged { place, reason: error.to_string() },
            Failure::Lease(key) => ExportFailure::Damaged {
                place,
                reason: format!("the key {key} hangs on a lease that does not exist"),
            },
        }
    }
}

/// Lists what the store holds, all in memory.
pub(super) async fn survey(state: &StoredState, bar: &Bar) -> Result<Surveyed, Failure> {
    let head = state.head();
    let leases = state.leases().await?;
    let known: HashSet<LeaseId> = leases.iter().map(|(lease, _)| *lease).collect();
    let mut catalogue = Catalogue::default();
    for key in state.deleted().await? {
        catalogue.add_deleted(&key, head.revision);
    }
    let mut keys = 0;
    let mut rest = Some(KeyRange::all());
    while let Some(range) = rest {
        let page = state.facts(&range).await?;
        for (key, meta) in &page.keys {
            if !meta.lease.is_none() && !known.contains(&meta.lease) {
                return Err(Failure::Lease(key.as_slice().escape_ascii().to_string()));
            }
            catalogue.add(key, meta);
            bar.add(key.as_slice().len() as u64);
        }
        keys += page.keys.len() as u64;
        rest = page.rest;
    }
    let facts = Facts {
        revision: head.revision,
        leases: leases.into_iter().map(|(lease, record)| (lease, record.copied_ttl_secs())).collect(),
        member: Member { id: head.cluster_id.max(1), name: MEMBER_NAME.to_owned(), client_urls: Vec::new() },
        term: state.term().max(1),
    };
    Ok(Surveyed { facts, catalogue, keys })
}

/// The versions of a store.
pub(super) struct Values<'s>(pub(super) &'s StoredState);

impl Versions for Values<'_> {
    type Error = Failure;

    async fn versions(&self, wanted: &[(Bytes, Revision)]) -> Result<Vec<Bytes>, Failure> {
        Ok(self.0.versions(wanted).await?)
    }
}
