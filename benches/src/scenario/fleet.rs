//! What a write and a read cost each server of a fleet, by where its client is and who owns its key.

use std::rc::Rc;

use super::Stage;
use super::objects::{MANY, Objects, Reads, creating, reading};
use super::pods::probing;
use crate::connection::{Error, Link};
use crate::drive::Pace;
use crate::requests::PODS;

/// The first server leads, the second one serves the clients of most rows, and a third one only follows.
const LEADER: usize = 0;
const OTHER: usize = 1;

/// A row: its name, how many clients, the server that they are at, and the one that owns the keys.
const WRITES: [(&str, usize, usize, usize); 4] = [
    ("fleet/at-leader", MANY, LEADER, LEADER),
    ("fleet/forwarded", MANY, OTHER, LEADER),
    ("fleet/at-owner", MANY, OTHER, OTHER),
    ("fleet/at-owner-1c", 1, OTHER, OTHER),
];
const READS: &str = "fleet/get";
const PROBES: &str = "fleet/probe";

/// All rows.
pub(super) fn rows() -> Vec<&'static str> {
    WRITES.iter().map(|(row, ..)| *row).chain([READS, PROBES]).collect()
}

pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    let endpoints = stage.running.endpoints.clone();
    let Some(other) = endpoints.get(OTHER).filter(|_| stage.running.system.is_fleet()) else {
        rows().into_iter().for_each(|row| stage.note(row, "it is no fleet"));
        return Ok(());
    };
    let objects = Objects::none(PODS, value_bytes);
    for (row, clients, at, owner) in WRITES {
        stage.running.give_all_to(owner).await?;
        let at = endpoints.get(at).unwrap_or(other);
        stage.link = Rc::new(Link::open(std::slice::from_ref(at), stage.connections).await?);
        let work = creating(stage, &objects, Pace::full(clients, stage.scale.phase));
        stage.measure(row, work).await?;
    }
    let work = reading(stage, &objects, Pace::full(MANY, stage.scale.phase), Reads::All);
    stage.measure(READS, work).await?;
    stage.measure(PROBES, probing(&stage.link.clone(), stage.scale.phase)).await?;
    Ok(())
}
