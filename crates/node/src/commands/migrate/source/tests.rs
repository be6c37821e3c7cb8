#![allow(clippy::disallowed_methods, reason = "the members are no task of a server")]

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use futures_util::stream::BoxStream;
use proto::etcdserverpb::{
    AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest, DowngradeResponse, HashKvRequest,
    HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest,
    SnapshotResponse, StatusRequest, StatusResponse,
};
use proto::service::maintenance_server::{Maintenance, MaintenanceServer};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;
use tonic::{Code, Request, Response, Status};

use super::*;

/// One whose disk stays full.
const FULL: u64 = 99;

/// Members behind one address, of which these have the alarm.
#[derive(Clone, Default)]
struct Members(Arc<Mutex<BTreeSet<u64>>>);

type Answer<T> = Result<Response<T>, Status>;

fn not_asked<T>() -> Answer<T> {
    Err(Status::unimplemented("no test asks for it"))
}

#[tonic::async_trait]
impl Maintenance for Members {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Answer<AlarmResponse> {
        let AlarmRequest { action, member_id, alarm } = request.into_inner();
        let mut raised = self.0.lock().unwrap();
        if action == i32::from(AlarmAction::Deactivate) && alarm == i32::from(AlarmType::Nospace) {
            raised.retain(|member| *member != member_id || *member == FULL);
        }
        let member =
            |member_id: &u64| AlarmMember { member_id: *member_id, alarm: AlarmType::Nospace.into() };
        Ok(Response::new(AlarmResponse { header: None, alarms: raised.iter().map(member).collect() }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Answer<StatusResponse> {
        not_asked()
    }

    async fn defragment(&self, _: Request<DefragmentRequest>) -> Answer<DefragmentResponse> {
        not_asked()
    }

    async fn hash(&self, _: Request<HashRequest>) -> Answer<HashResponse> {
        not_asked()
    }

    async fn hash_kv(&self, _: Request<HashKvRequest>) -> Answer<HashKvResponse> {
        not_asked()
    }

    type SnapshotStream = BoxStream<'static, Result<SnapshotResponse, Status>>;

    async fn snapshot(&self, _: Request<SnapshotRequest>) -> Answer<Self::SnapshotStream> {
        not_asked()
    }

    async fn move_leader(&self, _: Request<MoveLeaderRequest>) -> Answer<MoveLeaderResponse> {
        not_asked()
    }

    async fn downgrade(&self, _: Request<DowngradeRequest>) -> Answer<DowngradeResponse> {
        not_asked()
    }
}

/// Serves this, and says where.
async fn served(routes: Routes) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(Server::builder().serve_with_incoming(routes, TcpListenerStream::new(listener)));
    url
}

fn of(from: Vec<String>) -> SourceArguments {
    SourceArguments { from, from_cacert: None, from_cert: None, from_key: None }
}

#[tokio::test]
async fn a_member_without_a_leader_is_passed_over() {
    is_passed_over(Code::Unavailable, "etcdserver: no leader").await;
}

#[tokio::test]
async fn a_learner_is_passed_over() {
    is_passed_over(Code::FailedPrecondition, "etcdserver: rpc not supported for learner").await;
}

async fn is_passed_over(code: Code, text: &'static str) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let refusing = format!("http://{}", listener.local_addr().unwrap());
    let refusal = InterceptorLayer::new(move |_| Err(Status::new(code, text)));
    let server = Server::builder().layer(refusal).add_service(MaintenanceServer::new(Members::default()));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let sound = served(Routes::new(MaintenanceServer::new(Members::default()))).await;
    let mut source = Source::connect(&of(vec![refusing.clone(), sound])).await.unwrap();
    assert!(!source.is_fenced().await.unwrap());
    let alone = Source::connect(&of(vec![refusing])).await.err().unwrap();
    assert!(alone.may_pass() && alone.to_string().contains(text), "{alone}");
}

#[tokio::test]
async fn a_fence_goes_under_whichever_member_has_it_and_one_that_stays_is_told() {
    let members = Members::default();
    let url = served(Routes::new(MaintenanceServer::new(members.clone()))).await;
    let mut source = Source::connect(&of(vec![url])).await.unwrap();
    for (raised, goes) in [(vec![3, 9], true), (vec![3, FULL], false)] {
        members.0.lock().unwrap().extend(raised);
        assert_eq!(source.unfence().await.unwrap(), goes);
        assert_eq!(members.0.lock().unwrap().is_empty(), goes);
    }
}

/// The answers are those of etcd 3.4.16 and 3.5.16.
#[tokio::test]
async fn whether_an_older_etcd_has_users_is_found_out_by_a_login() {
    let unknown = || Status::unimplemented("unknown method AuthStatus for service etcdserverpb.Auth");
    let no_name = || Status::invalid_argument("etcdserver: user name is empty");
    let failed =
        || Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password");
    let not_enabled = Status::failed_precondition("etcdserver: authentication is not enabled");
    for (answers, said) in [
        ([unknown(), not_enabled], None),
        ([unknown(), failed()], Some("authentication is enabled")),
        ([no_name(), failed()], Some("authentication is enabled")),
        ([no_name(), unknown()], Some("user name is empty")),
    ] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let answers = Arc::new(Mutex::new(answers.into_iter()));
        let in_turn = InterceptorLayer::new(move |_| Err(answers.lock().unwrap().next().unwrap()));
        let server = Server::builder().layer(in_turn).add_routes(Routes::default());
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        let mut source = Source::over(of(Vec::new()).connect(&url).await.unwrap());
        let refused = source.has_no_auth().await.err().map(|failure| failure.to_string());
        assert_eq!(refused.is_some(), said.is_some(), "{refused:?}");
        assert!(refused.unwrap_or_default().contains(said.unwrap_or_default()), "{said:?}");
    }
}
