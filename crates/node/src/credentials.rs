//! Certificates and permissions, as their files say them.

use std::sync::Arc;

use base::{Clock, Supervisor};
use fleet::PeerUrl;
use server::Permissions;
use server::tls::{TlsAcceptor, TlsConnector};

use crate::app::StartError;
use crate::config::{Config, EngineKind};

/// See the module; each where there is a file of it. Cheap to clone; clones are the same.
#[derive(Clone)]
pub(crate) struct Credentials {
    /// For clients.
    pub(crate) tls: Option<TlsAcceptor>,
    /// For other servers.
    pub(crate) peer_tls: Option<TlsAcceptor>,
    /// Towards them.
    pub(crate) connector: Option<TlsConnector>,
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
        let (peer_tls, connector) = match config.engine {
            EngineKind::Tikv => {
                (acceptor(config.peer_tls.settings(&config.client_tls)).await?, config.peer_tls.connector())
            }
            EngineKind::Embedded | EngineKind::Memory => (None, None),
        };
        if let Some(connector) = &connector {
            connector.prepare().await?;
            connector.follow(clock.clone(), supervisor);
        }
        let permissions = match &config.client_permissions_file {
            Some(file) => Some(Permissions::open(file.clone(), clock.clone(), supervisor).await?),
            None => None,
        };
        Ok(Credentials { tls, peer_tls, connector, permissions })
    }

    /// Fails if the other servers would not believe this one at `url`.
    pub(crate) async fn check_for_peers(&self, url: &str) -> Result<(), StartError> {
        match (&self.connector, url.parse::<PeerUrl>()) {
            (Some(connector), Ok(url)) if url.is_secure() => Ok(connector.check_is_for(url.host()).await?),
            _ => Ok(()),
        }
    }

    /// Takes what has changed since the supervisor before has ended, and has tasks of this one follow the files.
    pub(crate) async fn follow_again(self, clock: &Arc<dyn Clock>, supervisor: &Supervisor) -> Credentials {
        for tls in [&self.tls, &self.peer_tls].into_iter().flatten() {
            tls.follow_again(supervisor).await;
        }
        if let Some(connector) = &self.connector {
            connector.follow(clock.clone(), supervisor);
        }
        if let Some(permissions) = &self.permissions {
            permissions.follow_again(clock.clone(), supervisor).await;
        }
        self
    }
}
