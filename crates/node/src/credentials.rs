//! Certificates and permissions, as their files say them.

use std::sync::Arc;

use base::{Clock, Supervisor};
use server::Permissions;
use server::tls::TlsAcceptor;

use crate::app::StartError;
use crate::config::{Config, EngineKind};

/// See the module; each where there is a file of it. Cheap to clone; clones are the same.
#[derive(Clone)]
pub(crate) struct Credentials {
    /// For clients.
    pub(crate) tls: Option<TlsAcceptor>,
    /// For other servers.
    pub(crate) peer_tls: Option<TlsAcceptor>,
    pub(crate) permissions: Option<Permissions>,
}

impl Credentials {
    /// Reads the files, and has tasks of `supervisor` read them again when they change.
    pub(crate) async fn open(
        config: &Config,
        clock: &Arc<dyn Clock>,
        supervisor: &Supervisor,
    ) -> Result<Credentials, StartError> {
        let acceptor = async |settings| match settings {
            Some(settings) => TlsAcceptor::open(settings, clock.clone(), supervisor).await.map(Some),
            None => Ok(None),
        };
        let tls = acceptor(config.client_tls.settings()).await?;
        let peer_tls = match config.engine {
            EngineKind::Tikv => acceptor(config.peer_tls.settings(&config.client_tls)).await?,
            EngineKind::Embedded | EngineKind::Memory => None,
        };
        let permissions = match &config.client_permissions_file {
            Some(file) => Some(Permissions::open(file.clone(), clock.clone(), supervisor).await?),
            None => None,
        };
        Ok(Credentials { tls, peer_tls, permissions })
    }

    /// Has tasks of another `supervisor` follow the files, when the one before has ended.
    pub(crate) fn follow_again(self, clock: &Arc<dyn Clock>, supervisor: &Supervisor) -> Credentials {
        self.tls.iter().chain(&self.peer_tls).for_each(|tls| tls.follow_again(supervisor));
        self.permissions.iter().for_each(|permissions| permissions.follow_again(clock.clone(), supervisor));
        self
    }
}
