//! A check of the whole store while it is served, as `orlop check` does it with one that is not.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::{Clock, TaskKind};
use bytes::Bytes;
use check::{CheckFailure, Finding, Observer, Phase, Problem, Report};
use engine::{FilePlace, ReadError, Scan, ScanPage, Snapshot};
use futures_util::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use proto::operator::check_response::Told;
use proto::operator::checks_server::Checks;
use proto::operator::{CheckProblem, CheckProgress, CheckReport, CheckRequest, CheckResponse};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::{Request, Response, Status};
use tracing::{info, warn};

use crate::backend::Backend;
use crate::failure;
use crate::scrub::time_for;

/// So many checks may be under way: each reads the whole store.
pub(crate) const CHECKS_MAX: usize = 1;
/// A check reads so much in a second: what clients read comes in between.
const CHECK_BYTES_PER_SEC: u64 = 64 << 20;
/// The records have to be read within this time: they are read in one snapshot, and what is replaced meanwhile stays.
const CHECK_TIME_MAX: Duration = Duration::from_secs(600);
/// One read of the engine's files takes so many bytes.
const FILE_BYTES_PER_READ: usize = 1 << 20;
/// Messages that wait for the client; the check waits when there are more.
const MESSAGES_MAX: usize = 16;

type Message = Result<CheckResponse, Status>;

/// Checks of the store.
pub(crate) struct ChecksService(pub(crate) Arc<Backend>);

#[async_trait]
impl Checks for ChecksService {
    type CheckStream = BoxStream<'static, Message>;

    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<Self::CheckStream>, Status> {
        self.0.access(request.extensions()).administer()?;
        let permit = self.0.checks.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted("the store is being checked already: try again when that is done")
        })?;
        let (messages, told) = mpsc::channel(MESSAGES_MAX);
        let checking = Checking { backend: self.0.clone(), messages, _permit: permit };
        self.0.supervisor.spawn("check", TaskKind::Request, checking.run());
        let next = |mut told: mpsc::Receiver<Message>| async move { told.recv().await.map(|it| (it, told)) };
        Ok(Response::new(stream::unfold(told, next).boxed()))
    }
}

/// A check under way.
struct Checking {
    backend: Arc<Backend>,
    messages: mpsc::Sender<Message>,
    _permit: OwnedSemaphorePermit,
}

impl Checking {
    async fn run(self) {
        let Backend { clock, stopping, .. } = self.backend.as_ref();
        let late = clock.now() + CHECK_TIME_MAX;
        let done = tokio::select! {
            biased;
            () = stopping.begun() => Err(Status::unavailable("the server stops: the check was given up")),
            () = self.messages.closed() => return,
            done = self.records() => done,
            () = clock.sleep_until(late) => Err(Status::deadline_exceeded(format!(
                "the check was given up after {} s: what is replaced meanwhile cannot be given back. Check a copy of the data",
                CHECK_TIME_MAX.as_secs(),
            ))),
        };
        let done = match done {
            Ok(report) => tokio::select! {
                biased;
                () = stopping.begun() => Err(Status::unavailable("the server stops: the check was given up")),
                () = self.messages.closed() => return,
                done = self.files(report) => done,
            },
            Err(status) => Err(status),
        };
        let last = done.map(|report| {
            info!(problems = report.problems, keys = report.keys, "the store was checked");
            told(Told::Report(message_of(&report)))
        });
        // Who has gone needs no answer.
        let _ = self.messages.send(last).await;
    }

    fn untold(&self) -> Untold {
        let bytes_total = self.backend.engine.usage().bytes_to_check().unwrap_or(0);
        Untold { messages: Arc::default(), bytes_total }
    }

    /// Checks the records of one snapshot.
    async fn records(&self) -> Result<Report, Status> {
        let Backend { engine, config, clock, .. } = self.backend.as_ref();
        let snapshot = engine.snapshot().await.map_err(refused)?;
        let mut untold = self.untold();
        let paced =
            Paced { snapshot, clock: clock.clone(), untold: untold.clone(), messages: self.messages.clone() };
        let checked = check::check(&paced, &config.key_space, &mut untold).await;
        paced.tell().await.map_err(refused)?;
        checked.map_err(|failure| match failure {
            CheckFailure::Read(error) => refused(error),
            other => Status::failed_precondition(other.to_string()),
        })
    }

    /// Reads the engine's files, where it has some.
    async fn files(&self, mut report: Report) -> Result<Report, Status> {
        let Backend { engine, clock, .. } = self.backend.as_ref();
        let mut untold = self.untold();
        let mut at = Some(FilePlace::default());
        while let Some(place) = at {
            let begun = clock.now();
            let verified = engine.verify(place, FILE_BYTES_PER_READ).await.map_err(refused)?;
            if let Some(text) = verified.damage {
                report.problems += 1;
                untold.found(&Finding {
                    problem: Problem::Damaged,
                    text,
                    key: None,
                    revision: None,
                    record: None,
                });
            }
            untold.read(Phase::Files, 0, verified.bytes);
            untold.send(&self.messages).await.map_err(refused)?;
            clock.sleep_until(begun + time_for(verified.bytes, CHECK_BYTES_PER_SEC)).await;
            at = verified.next;
        }
        Ok(report)
    }
}

/// No client of etcd's asks for a check: so who does is told why the store cannot be read.
fn refused(error: ReadError) -> Status {
    match error {
        ReadError::Unavailable(reason) => {
            warn!(reason, "a check was given up");
            Status::unavailable(format!("the check was given up: {reason}"))
        }
        error => failure::read(error.into()),
    }
}

fn told(told: Told) -> CheckResponse {
    CheckResponse { told: Some(told) }
}

/// What the client is still to be told: all that one read has shown, and no more.
#[derive(Clone)]
struct Untold {
    messages: Arc<Mutex<Vec<CheckResponse>>>,
    bytes_total: u64,
}

impl Untold {
    async fn send(&self, to: &mpsc::Sender<Message>) -> Result<(), ReadError> {
        let messages = std::mem::take(&mut *self.messages.lock());
        for message in messages {
            let gone = |_| ReadError::Unavailable("nobody waits for the check any more".to_owned());
            to.send(Ok(message)).await.map_err(gone)?;
        }
        Ok(())
    }
}

impl Observer for Untold {
    fn found(&mut self, finding: &Finding) {
        let Finding { problem, text, key, revision, record } = finding.clone();
        let problem = CheckProblem {
            problem: problem.name().to_owned(),
            text,
            key: key.unwrap_or_default(),
            revision: revision.map_or(0, |revision| revision.get()),
            record: record.unwrap_or_default(),
        };
        self.messages.lock().push(told(Told::Problem(problem)));
    }

    fn read(&mut self, phase: Phase, _: u64, bytes: u64) {
        let (phase, bytes_total) = (phase.name().to_owned(), self.bytes_total);
        self.messages.lock().push(told(Told::Progress(CheckProgress { phase, bytes, bytes_total })));
    }
}

/// A snapshot that is read no faster than checks may, and not before the client has what the last read has shown.
struct Paced {
    snapshot: Box<dyn Snapshot>,
    clock: Arc<dyn Clock>,
    untold: Untold,
    messages: mpsc::Sender<Message>,
}

impl Paced {
    async fn tell(&self) -> Result<(), ReadError> {
        self.untold.send(&self.messages).await
    }

    /// Waits as long as so many bytes may take that were read since `begun`.
    async fn pace(&self, begun: Duration, bytes: usize) {
        self.clock.sleep_until(begun + time_for(bytes as u64, CHECK_BYTES_PER_SEC)).await;
    }
}

#[async_trait]
impl Snapshot for Paced {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.tell().await?;
        let begun = self.clock.now();
        let value = self.snapshot.get(key).await?;
        self.pace(begun, value.as_ref().map_or(0, Bytes::len)).await;
        Ok(value)
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.tell().await?;
        let begun = self.clock.now();
        let values = self.snapshot.get_many(keys).await?;
        self.pace(begun, values.iter().flatten().map(Bytes::len).sum()).await;
        Ok(values)
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        self.tell().await?;
        let begun = self.clock.now();
        let page = self.snapshot.scan(scan).await?;
        self.pace(begun, page.records.iter().map(|(key, value)| key.len() + value.len()).sum()).await;
        Ok(page)
    }
}

fn message_of(report: &Report) -> CheckReport {
    CheckReport {
        cluster_id: report.cluster_id,
        revision: report.revision.get(),
        compacted_revision: report.compacted.map_or(0, |compacted| compacted.get()),
        keys: report.keys,
        objects: report.objects,
        slots: report.slots,
        leases: report.leases,
        problems: report.problems,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_checks_is_told_why_the_store_cannot_be_read() {
        let reason = "TiKV did not answer in time";
        let status = refused(ReadError::Unavailable(reason.to_owned()));
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert!(status.message().contains(reason), "{status}");
    }
}
