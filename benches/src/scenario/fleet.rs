//! What a write and a read cost each server of a fleet, by where its client is and who owns its key.
//!
//! Writes are measured in large and in small batches, and the batches are counted: that tells what a write costs from what its batch does.

use std::rc::Rc;

use super::Stage;
use super::objects::{MANY, Objects, Reads, creating, reading};
use super::probes::probing;
use crate::connection::{Connection, Endpoint, Error, Link};
use crate::drive::Pace;
use crate::requests::PODS;
use crate::system::System;

/// The first server leads, the second one serves the clients of most rows, and a third one only follows.
const LEADER: usize = 0;
const OTHER: usize = 1;
/// Enough clients to keep two cores busy, and so few that most batches have one write or two.
const FEW: usize = 24;

/// Rows whose clients and partitions are spread over all servers, and how many clients.
const SPREAD: [(&str, usize); 2] = [("fleet/spread", MANY), ("fleet/spread-24c", FEW)];
/// A row: its name, how many clients, the server that they are at, and the one that owns the keys.
const WRITES: [(&str, usize, usize, usize); 7] = [
    ("fleet/at-leader", MANY, LEADER, LEADER),
    ("fleet/at-leader-24c", FEW, LEADER, LEADER),
    ("fleet/forwarded", MANY, OTHER, LEADER),
    ("fleet/forwarded-24c", FEW, OTHER, LEADER),
    ("fleet/at-owner", MANY, OTHER, OTHER),
    ("fleet/at-owner-24c", FEW, OTHER, OTHER),
    ("fleet/at-owner-1c", 1, OTHER, OTHER),
];
const READS: &str = "fleet/get";
const PROBES: &str = "fleet/probe";

/// All rows.
pub(super) fn rows() -> Vec<&'static str> {
    SPREAD.iter().map(|(row, _)| *row).chain(rows_of_several()).collect()
}

fn rows_of_several() -> impl Iterator<Item = &'static str> {
    WRITES.iter().map(|(row, ..)| *row).chain([READS, PROBES])
}

pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !matches!(stage.running.system, System::Tikv(_)) {
        rows().into_iter().for_each(|row| stage.note(row, "it is not on TiKV"));
        return Ok(());
    }
    let (endpoints, objects) = (stage.running.endpoints.clone(), Objects::none(PODS, value_bytes));
    let connections = stage.connections.next_multiple_of(endpoints.len());
    stage.link = Rc::new(Link::open(&endpoints, connections).await?);
    for (row, clients) in SPREAD {
        create(stage, row, &objects, clients).await?;
    }
    let Some(other) = endpoints.get(OTHER) else {
        rows_of_several().for_each(|row| stage.note(row, "it has one server"));
        return Ok(());
    };
    for (row, clients, at, owner) in WRITES {
        stage.running.give_all_to(owner).await?;
        let at = endpoints.get(at).unwrap_or(other);
        stage.link = Rc::new(Link::open(std::slice::from_ref(at), stage.connections).await?);
        create(stage, row, &objects, clients).await?;
    }
    let work = reading(stage, &objects, Pace::full(MANY, stage.scale.phase), Reads::All);
    stage.measure(READS, work).await?;
    stage.measure(PROBES, probing(&stage.link.clone(), stage.scale.phase)).await?;
    Ok(())
}

/// Measures creates, and in how many batches they were committed and published.
async fn create(
    stage: &mut Stage<'_>,
    row: &str,
    objects: &Rc<Objects>,
    clients: usize,
) -> Result<(), Error> {
    let before = Batches::of(&stage.running.endpoints).await?;
    let work = creating(stage, objects, Pace::full(clients, stage.scale.phase));
    let Some(driven) = stage.measure(row, work).await? else { return Ok(()) };
    let now = Batches::of(&stage.running.endpoints).await?;
    let writes_in = |batches: f64| driven.ops as f64 / batches.max(1.0);
    stage.extra(row, "writes in a commit", writes_in(now.committed - before.committed));
    stage.extra(row, "in a published batch", writes_in(now.published - before.published));
    Ok(())
}

/// How many a fleet has had so far.
struct Batches {
    /// By all servers, with the leader's few heartbeats.
    committed: f64,
    /// By the leader: what becomes visible together is one.
    published: f64,
}

impl Batches {
    async fn of(servers: &[Endpoint]) -> Result<Batches, Error> {
        let mut batches = Batches { committed: 0.0, published: 0.0 };
        for (number, server) in servers.iter().enumerate() {
            let metrics = Connection::open(server).await?.page("metrics").await?;
            batches.committed += sum_of(&metrics, "orlop_engine_commit_records_count")?;
            if number == LEADER {
                batches.published = sum_of(&metrics, "orlop_partition_batch_events_count")?;
            }
        }
        Ok(batches)
    }
}

/// A metric of a page in Prometheus' text format, over all its labels.
fn sum_of(metrics: &str, name: &str) -> Result<f64, Error> {
    let samples = metrics
        .lines()
        .filter_map(|line| line.strip_prefix(name))
        .filter(|rest| rest.starts_with([' ', '{']));
    let values = samples.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value).ok_or_else(|| format!("a server has no metric {name}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_summed_over_its_labels_and_one_that_is_missing_is_an_error() {
        let page = "# TYPE a counter\na{of=\"x y\"} 2\na{of=\"z\"} 3.5\na_total 100\nb 7\n";
        assert_eq!([sum_of(page, "a").unwrap(), sum_of(page, "b").unwrap()], [5.5, 7.0]);
        assert!(sum_of(page, "c").is_err());
    }
}
