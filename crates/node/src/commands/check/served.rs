//! A check that a running server makes of its own store.

use bytes::Bytes;
use check::{Finding, Observer, Problem, Report};
use model::Revision;
use proto::operator::check_response::Told;
use proto::operator::checks_client::ChecksClient;
use proto::operator::{CheckProblem, CheckProgress, CheckReport, CheckRequest};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{CheckCommandFailure, Printer};

impl From<Status> for CheckCommandFailure {
    fn from(status: Status) -> CheckCommandFailure {
        match status.code() {
            Code::Unimplemented => CheckCommandFailure::Unknown,
            _ => CheckCommandFailure::Server(status),
        }
    }
}

/// Prints what the server finds, as it finds it.
pub(super) async fn check(
    server: Channel,
    place: &str,
    printer: impl Fn(Option<u64>) -> Printer,
) -> Result<Report, CheckCommandFailure> {
    let mut told = ChecksClient::new(server).check(CheckRequest {}).await?.into_inner();
    let mut printing = None;
    let mut report = Err(CheckCommandFailure::BrokenOff);
    while let Some(message) = told.message().await? {
        let Some(message) = message.told else { continue };
        let printer = printing.get_or_insert_with(|| printer(bytes_total(&message)));
        match message {
            Told::Progress(CheckProgress { phase, bytes, .. }) => {
                printer.bar.phase(&phase);
                printer.bar.add(bytes);
            }
            Told::Problem(problem) => printer.found(&finding(problem)),
            Told::Report(told) => {
                let told = report_of(&told);
                printer.report(place, &told);
                report = Ok(told);
            }
        }
    }
    printing.map_or(Ok(()), Printer::end)?;
    report
}

fn bytes_total(message: &Told) -> Option<u64> {
    match message {
        Told::Progress(CheckProgress { bytes_total, .. }) => Some(*bytes_total).filter(|bytes| *bytes > 0),
        Told::Problem(_) | Told::Report(_) => None,
    }
}

fn finding(told: CheckProblem) -> Finding {
    let CheckProblem { problem, text, key, revision, record } = told;
    let some = |bytes: Bytes| (!bytes.is_empty()).then_some(bytes);
    Finding {
        // A newer server may know of more: what is wrong is in the text.
        problem: Problem::named(&problem).unwrap_or(Problem::Damaged),
        text,
        key: some(key),
        revision: (revision > 0).then(|| Revision::new(revision)),
        record: some(record),
    }
}

fn report_of(told: &CheckReport) -> Report {
    Report {
        cluster_id: told.cluster_id,
        revision: Revision::new(told.revision.max(0)),
        compacted: (told.compacted_revision > 0).then(|| Revision::new(told.compacted_revision)),
        keys: told.keys,
        objects: told.objects,
        slots: told.slots,
        leases: told.leases,
        problems: told.problems,
    }
}
