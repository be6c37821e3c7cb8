use std::assert_matches;
use std::time::Duration;

use base::Clock;
use engine::Batch;
use layout::KeySpace;
use proto::operator::check_response::Told;
use proto::operator::checks_client::ChecksClient;
use proto::operator::{CheckRequest, CheckResponse};
use tonic::{Code, Status, Streaming};

use crate::harness::{PATIENCE, TestServer};

/// What a check may read in a second, and at once.
const BYTES_PER_SEC: f64 = (64 << 20) as f64;
const PAGE_BYTES: f64 = (5 << 20) as f64;

async fn begin(server: &TestServer) -> Result<Streaming<CheckResponse>, Status> {
    Ok(ChecksClient::new(server.channel()).check(CheckRequest {}).await?.into_inner())
}

/// Everything that a check tells. Time goes on while it is waited for.
async fn take(server: &TestServer, mut stream: Streaming<CheckResponse>) -> Vec<Told> {
    let (mut told, mut read, begun) = (Vec::new(), 0.0, server.clock.now());
    let taking = async {
        loop {
            let message = tokio::select! {
                biased;
                message = stream.message() => message.unwrap(),
                () = tokio::task::yield_now() => {
                    server.clock.advance(Duration::from_millis(1));
                    continue;
                }
            };
            let Some(message) = message else { return told };
            let message = message.told.unwrap();
            if let Told::Progress(progress) = &message {
                read += progress.bytes as f64;
                let passed = (server.clock.now() - begun).as_secs_f64();
                assert!(read <= passed * BYTES_PER_SEC + PAGE_BYTES, "{read} bytes in {passed} s");
            }
            told.push(message);
        }
    };
    tokio::time::timeout(PATIENCE, taking).await.unwrap()
}

#[tokio::test]
async fn a_check_reads_no_faster_than_it_may_and_ends_with_its_report() {
    let server = TestServer::start().await;
    for number in 0..40 {
        server.put(&format!("k{number}"), &"x".repeat(1 << 20)).await;
    }
    let stream = begin(&server).await.unwrap();
    let second = begin(&server).await.unwrap_err();
    assert_eq!(second.code(), Code::ResourceExhausted, "one reads everything at a time");
    let told = take(&server, stream).await;
    let Some((Told::Report(report), before)) = told.split_last() else { panic!("{told:?}") };
    assert_eq!((report.keys, report.objects, report.revision, report.problems), (40, 40, 41, 0));
    assert!(before.iter().all(|told| matches!(told, Told::Progress(_))), "nothing is wrong");
    server.stop().await;
}

#[tokio::test]
async fn each_problem_is_told_with_its_record_before_the_report_counts_them() {
    let server = TestServer::start().await;
    server.put("k", "value").await;
    let record = KeySpace::default().index_key(b"k");
    let mut damage = Batch::new();
    damage.put(record.clone(), "no index record".as_bytes());
    server.engine.commit(damage).await.unwrap();
    let told = take(&server, begin(&server).await.unwrap()).await;
    let problems = told.iter().filter_map(|told| match told {
        Told::Problem(problem) => Some((problem.problem.as_str(), problem.record.clone())),
        Told::Progress(_) | Told::Report(_) => None,
    });
    let problems: Vec<_> = problems.collect();
    assert!(problems.contains(&("damaged", record)), "{problems:?}");
    assert_matches!(told.last(), Some(Told::Report(report)) if report.problems == problems.len() as u64);
    server.stop().await;
}
