//! Changes, from their begin to their end: also those whose clients do not wait for it.

use http::HeaderMap;
use prometheus_client::metrics::counter::Counter;
use tonic::{Code, Status};

use super::store::ServerMetrics;
use crate::error::EtcdError;
use crate::peer::is_for_another;

/// A transaction that the partition was given; it counts as pending until this goes. One that is dropped before it has ended
/// has failed, as in etcd.
pub(crate) struct Proposal<'a> {
    server: &'a ServerMetrics,
    failed: bool,
}

impl Proposal<'_> {
    pub(super) fn begin(server: &ServerMetrics) -> Proposal<'_> {
        server.proposals_pending.inc();
        Proposal { server, failed: true }
    }

    /// Only what the store failed counts as failed, not what a client got wrong, nor what goes on to the owner of its keys.
    pub(crate) fn ended<T>(mut self, outcome: &Result<T, Status>) {
        let is_failure = |status: &Status| status.code() == Code::Unavailable && !is_for_another(status);
        self.failed = outcome.as_ref().is_err_and(is_failure);
    }
}

impl Drop for Proposal<'_> {
    fn drop(&mut self) {
        self.server.proposals_pending.dec();
        if self.failed {
            self.server.proposals_failed.inc();
        }
    }
}

/// A change that a client of this server has asked for. It is undetermined when the client is told that it has timed out,
/// whichever server was to carry it out, and when the client goes before it is told anything.
pub(crate) struct Change<'a> {
    undetermined: &'a Counter,
    is_determined: bool,
}

impl Change<'_> {
    pub(super) fn begin(undetermined: &Counter) -> Change<'_> {
        Change { undetermined, is_determined: false }
    }

    /// The client is told what these headers say.
    pub(crate) fn answered(mut self, headers: &HeaderMap) {
        let error = Status::from_header_map(headers);
        self.is_determined = error.is_none_or(|error| error.message() != EtcdError::Timeout.text());
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        if !self.is_determined {
            self.undetermined.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use partition::TxnFailure;

    use super::*;
    use crate::failure;

    #[test]
    fn a_transaction_that_meets_a_move_of_its_partition_has_not_failed() {
        let failed = |failure| {
            let server = ServerMetrics::default();
            Proposal::begin(&server).ended::<()>(&Err(failure::txn(failure)));
            server.proposals_failed.get()
        };
        let refused = TxnFailure::Unavailable("TiKV is away".to_owned());
        assert_eq!([TxnFailure::Elsewhere, TxnFailure::LeaseNotFound, refused].map(failed), [0, 0, 1]);
    }
}
