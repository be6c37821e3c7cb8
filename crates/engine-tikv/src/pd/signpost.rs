//! Shows `tikv-client` the way to PD's leader, and to no other member.
//!
//! Version 0.4 asks the address that it is given for PD's members, and then one that does not lead, always the same, with no limit
//! of time. While that one hangs it never connects; while its machine is off, only after two minutes. So it is given the address of
//! a signpost: a listener on loopback, there while it connects, which names the leader as the only member. Nothing else goes
//! through it (ADR 0023).

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io::{PipeReader, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::task::{Context, Poll};
use std::thread;

use tikv_client::TransactionClient;
use tokio::net::TcpListener;
use tonic::body::BoxBody;
use tonic::codec::ProstCodec;
use tonic::codegen::{BoxFuture, Service, StdError, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Body, Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status};

use super::Leader;
use super::messages::{GetMembersRequest, GetMembersResponse, Member, ResponseHeader};
use crate::config::Tls;
use crate::error::text;

/// A client of the cluster that `leader` leads. The caller limits the time.
pub(super) async fn connect(
    leader: &Leader,
    tls: Option<&Tls>,
    mut settings: tikv_client::Config,
) -> Result<TransactionClient, StdError> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .map_err(|error| format!("listening on loopback: {error}"))?;
    let address = listener.local_addr()?;
    let mut server = Server::builder();
    let authorities;
    if let Some(Tls { ca_file, cert_file, key_file }) = tls {
        // The client speaks TLS with all or none. This certificate is for loopback alone, signs no other, and its key ends here.
        let own = rcgen::generate_simple_self_signed([address.ip().to_string()])?;
        let identity = Identity::from_pem(own.cert.pem(), own.signing_key.serialize_pem());
        server = server.tls_config(ServerTlsConfig::new().identity(identity))?;
        authorities = piped([own.cert.pem().into_bytes(), super::authorities(ca_file)?].concat())?;
        settings = settings.with_security(path_of(&authorities), cert_file, key_file);
    }
    let incoming = TcpIncoming::from_listener(listener, true, None)?;
    tokio::select! {
        biased;
        connected = TransactionClient::new_with_config(vec![address.to_string()], settings) => {
            Ok(connected.map_err(|error| text(&error))?)
        }
        ended = server.add_service(Signpost::to(leader)).serve_with_incoming(incoming) => {
            Err(format!("the listener on loopback has ended: {ended:?}").into())
        }
    }
}

/// Bytes that can be read once under a path: the client takes certificates from files alone, and a server may have nowhere to write.
pub(super) fn piped(bytes: Vec<u8>) -> std::io::Result<PipeReader> {
    let (reader, mut writer) = std::io::pipe()?;
    // They may be more than a pipe holds. It ends with the reader at the latest.
    thread::Builder::new().name("tikv-authorities".to_owned()).spawn(move || writer.write_all(&bytes))?;
    Ok(reader)
}

pub(super) fn path_of(pipe: &PipeReader) -> String {
    format!("/dev/fd/{}", pipe.as_raw_fd())
}

/// Takes every call of PD for `GetMembers`: the client makes no other here.
#[derive(Clone)]
struct Signpost(GetMembersResponse);

impl Signpost {
    fn to(leader: &Leader) -> Signpost {
        let header = ResponseHeader { cluster_id: leader.cluster_id, error: None };
        let leader = Member { client_urls: vec![leader.url.clone()] };
        Signpost(GetMembersResponse { header: Some(header), members: Vec::new(), leader: Some(leader) })
    }
}

impl NamedService for Signpost {
    const NAME: &'static str = "pdpb.PD";
}

impl UnaryService<GetMembersRequest> for Signpost {
    type Response = GetMembersResponse;
    type Future = Ready<Result<Response<GetMembersResponse>, Status>>;

    fn call(&mut self, _: Request<GetMembersRequest>) -> Self::Future {
        ready(Ok(Response::new(self.0.clone())))
    }
}

impl Service<http::Request<Body>> for Signpost {
    type Response = http::Response<BoxBody>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let mut grpc = Grpc::new(ProstCodec::<GetMembersResponse, GetMembersRequest>::default());
        let signpost = self.clone();
        Box::pin(async move { Ok(grpc.unary(signpost, request).await) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::REQUEST_TIME_MAX;
    use crate::pd::{LastConnections, Members, Pd};
    use crate::{Config, ConfigError, ConnectError, TikvEngine};
    use tokio::time::timeout;

    /// The address of a member of this cluster, and what answers there.
    async fn member_of(cluster_id: u64, others: &[&String]) -> (String, impl Future + use<>) {
        member_led_by(None, cluster_id, others).await
    }

    /// As [`member_of`]; without a `leader` it names itself.
    async fn member_led_by(
        leader: Option<&String>,
        cluster_id: u64,
        others: &[&String],
    ) -> (String, impl Future + use<>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let header = Some(ResponseHeader { cluster_id, error: None });
        let member = |url: &String| Member { client_urls: vec![format!("http://{url}")] };
        let (members, leader) =
            (others.iter().copied().map(member).collect(), Some(member(leader.unwrap_or(&address))));
        let server = Server::builder().add_service(Signpost(GetMembersResponse { header, members, leader }));
        (address, server.serve_with_incoming(TcpIncoming::from_listener(listener, true, None).unwrap()))
    }

    #[tokio::test]
    async fn when_all_members_that_were_named_are_gone_those_are_asked_that_they_have_told_of() {
        let ((new, serves), (stranger, serves_another)) = (member_of(1, &[]).await, member_of(2, &[]).await);
        let (old, served) = member_of(1, &[&stranger, &new]).await;
        let mut pd = Pd::new(&Config::new(vec![old.clone()])).unwrap();
        let mut leader = async || {
            // Those with a member that is gone would have ended. Here only its listener does.
            pd.last_connections = LastConnections::default();
            pd.find_leader().await.map(|leader| leader.url)
        };
        tokio::select! {
            found = leader() => assert!(found.unwrap().contains(&old)),
            _ = served => unreachable!("it answers until here"),
        }
        tokio::select! {
            found = leader() => assert!(found.unwrap().contains(&new)),
            _ = async { tokio::join!(serves, serves_another) } => unreachable!("they answer until here"),
        }
        let error = leader().await.unwrap_err().to_string();
        assert!(error.contains(&old) && error.contains("refused"), "{error}");
    }

    #[tokio::test]
    async fn another_cluster_where_an_engine_before_has_known_a_member_is_not_taken_for_that() {
        let (stranger, serves) = member_of(2, &[]).await;
        let config = Config::new(vec!["127.0.0.1:1".to_owned()]);
        config.pd_members.set(Members { cluster_id: 1, urls: vec![stranger] });
        let pd = Pd::new(&config).unwrap();
        tokio::select! {
            found = pd.find_leader() => assert!(found.is_err()),
            _ = serves => unreachable!("it answers for ever"),
        }
    }

    #[tokio::test]
    async fn nor_is_one_at_an_endpoint() {
        let ((stranger, serves_another), (member, serves)) =
            (member_of(2, &[]).await, member_of(1, &[]).await);
        let asking = async {
            for endpoints in [vec![stranger.clone()], vec![stranger, member.clone()]] {
                let config = Config::new(endpoints);
                config.pd_members.set(Members { cluster_id: 1, urls: vec![member.clone()] });
                let pd = Pd::new(&config).unwrap();
                pd.check_endpoints().await.unwrap();
                assert_eq!(pd.find_leader().await.unwrap().cluster_id, 1);
            }
        };
        tokio::select! {
            () = asking => {}
            _ = async { tokio::join!(serves, serves_another) } => unreachable!("they answer for ever"),
        }
    }

    #[tokio::test]
    async fn an_endpoint_that_is_silent_is_not_waited_for() {
        let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (member, serves) = member_of(1, &[]).await;
        let config = Config::new(vec![silent.local_addr().unwrap().to_string()]);
        config.pd_members.set(Members { cluster_id: 1, urls: vec![member.clone()] });
        let pd = Pd::new(&config).unwrap();
        tokio::select! {
            found = timeout(REQUEST_TIME_MAX, pd.find_leader()) => assert!(found.unwrap().unwrap().url.contains(&member)),
            _ = serves => unreachable!("it answers for ever"),
        }
    }

    #[tokio::test]
    async fn a_member_that_names_who_led_before_is_not_believed() {
        let (leader, leads) = member_of(1, &[]).await;
        let (former, follows) = member_led_by(Some(&leader), 1, &[]).await;
        let (cut_off, lags) = member_led_by(Some(&former), 1, &[]).await;
        let pd = Pd::new(&Config::new(vec![cut_off])).unwrap();
        // That one has a head start: so it answers first.
        pd.members.set(Members { cluster_id: 1, urls: vec![former] });
        tokio::select! {
            found = pd.find_leader() => assert_eq!(found.unwrap().url, format!("http://{leader}")),
            _ = async { tokio::join!(leads, follows, lags) } => unreachable!("they answer for ever"),
        }
    }

    /// `tikv-client` would see to it, if it were given them.
    #[tokio::test]
    async fn endpoints_of_two_clusters_are_refused() {
        let ((one, first), (other, second)) = (member_of(1, &[]).await, member_of(2, &[]).await);
        let refused = tokio::select! {
            connected = TikvEngine::connect(Config::new(vec![one.clone(), other.clone()])) => connected.err().unwrap(),
            _ = async { tokio::join!(first, second) } => unreachable!("they answer for ever"),
        };
        let expected = ConfigError::SeveralClusters(one, other);
        assert!(matches!(&refused, ConnectError::Config(error) if *error == expected), "{refused}");
    }
}
