//! Connections with PD and the stores. One late answer has them made anew, which takes a name server: without that the old ones
//! go on, if they still can (ADR 0049).

use std::collections::HashMap;

use parking_lot::Mutex;
use tikv_client::SecurityManager;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codec::ProstCodec;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request};
use tracing::warn;

use super::{PdError, address_in, deepest};
use crate::limits::{REQUEST_TIME_MAX, SIGN_OF_LIFE_TIME_MAX, STORES_KEPT_MAX};

/// The connection that was made last with each address, and the certificates of then; of at most [`STORES_KEPT_MAX`].
#[derive(Default)]
pub(super) struct LastConnections(Mutex<HashMap<String, (Channel, Vec<u8>)>>);

/// Makes connections with the certificates of one moment.
pub(super) struct Dialer<'a> {
    pub(super) security: SecurityManager,
    /// Read before `security` has read them.
    pub(super) certificates: Vec<u8>,
    pub(super) last: &'a LastConnections,
}

impl Dialer<'_> {
    /// A new connection; where none comes about, the last one if that answers. The error says why there is no new one.
    pub(super) async fn connect(&self, url: &str) -> Result<Channel, PdError> {
        let (LastConnections(last), address) = (self.last, address_in(url));
        let reason =
            match timeout(REQUEST_TIME_MAX, self.security.connect(url, |channel: Channel| channel)).await {
                Ok(Ok(new)) => {
                    let mut last = last.lock();
                    if last.len() >= STORES_KEPT_MAX {
                        last.clear();
                    }
                    last.insert(address.to_owned(), (new.clone(), self.certificates.clone()));
                    return Ok(new);
                }
                Ok(Err(error)) => deepest(&error),
                Err(_) => "no connection in time".to_owned(),
            };
        let old = last.lock().get(address).cloned();
        // A channel connects again by itself, and would trust an authority that was taken away since.
        if let Some((old, certificates)) = old
            && certificates == self.certificates
            && timeout(SIGN_OF_LIFE_TIME_MAX, answers(old.clone())).await == Ok(true)
        {
            warn!(
                address,
                reason, "no new connection comes about, but the old one answers: look at the name servers"
            );
            return Ok(old);
        }
        Err(PdError(reason))
    }
}

/// Whether a server is at the other end, whatever it has to say.
async fn answers(channel: Channel) -> bool {
    let (mut client, path) = (Grpc::new(channel), PathAndQuery::from_static("/grpc.health.v1.Health/Check"));
    if client.ready().await.is_err() {
        return false;
    }
    let answer = client.unary(Request::new(()), path, ProstCodec::<(), ()>::default()).await;
    answer.err().is_none_or(|status| matches!(status.code(), Code::Unimplemented | Code::NotFound))
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use futures_util::stream::{self, StreamExt};
    use tokio::net::TcpListener;
    use tonic::transport::Server;
    use tonic::transport::server::Routes;

    use super::*;

    #[tokio::test]
    async fn where_no_new_connection_comes_about_the_last_one_is_taken_once_it_answers() {
        let (listener, last) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), LastConnections::default());
        let address = listener.local_addr().unwrap().to_string();
        let [dialer, renewed] = ["old", "new"].map(|pem| Dialer {
            security: SecurityManager::default(),
            certificates: pem.into(),
            last: &last,
        });
        dialer.connect(&format!("http://{address}")).await.unwrap();
        let (only, _) = listener.accept().await.unwrap();
        drop(listener);
        assert!(dialer.connect(&address).await.is_err(), "it is silent");
        let incoming = stream::iter([io::Result::Ok(only)]).chain(stream::pending());
        let connected = async {
            while dialer.connect(&address).await.is_err() {}
            assert!(renewed.connect(&address).await.is_err(), "not with other certificates");
        };
        tokio::select! {
            ended = Server::builder().add_routes(Routes::default()).serve_with_incoming(incoming) => panic!("{ended:?}"),
            connected = timeout(Duration::from_secs(60), connected) => connected.unwrap(),
        }
    }
}
