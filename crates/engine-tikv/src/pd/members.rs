//! The members that PD has named: those of the configuration may all be replaced, one after the other.

use std::sync::Arc;

use parking_lot::Mutex;

use super::messages::GetMembersResponse;
use crate::limits::PD_MEMBERS_MAX;

/// The members that PD has named last. Clones share them: an engine that is opened in the place of another one finds the cluster where
/// that one did.
#[derive(Clone, Debug, Default)]
pub struct PdMembers(Arc<Mutex<Members>>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    /// Another cluster may come to be where one of them was.
    pub(crate) cluster_id: u64,
    /// In order.
    pub(crate) urls: Vec<String>,
}

impl From<GetMembersResponse> for Members {
    fn from(GetMembersResponse { header, members, .. }: GetMembersResponse) -> Members {
        let mut urls =
            Vec::from_iter(members.into_iter().flat_map(|member| member.client_urls).take(PD_MEMBERS_MAX));
        urls.sort_unstable();
        Members { cluster_id: header.map_or(0, |header| header.cluster_id), urls }
    }
}

impl PdMembers {
    pub(crate) fn get(&self) -> Members {
        self.0.lock().clone()
    }

    pub(super) fn set(&self, members: Members) {
        *self.0.lock() = members;
    }
}
