//! The same loads on a new server, and when many objects have come and gone there: what an operation costs should not depend on that.
//!
//! All other scenarios measure a server some seconds after its start, and so see nothing of what fills up or wears out.

use std::rc::Rc;

use super::Stage;
use super::history::compact;
use super::objects::{MANY, Objects, create_each, deleting, fill, update_each};
use super::sizes::measure;
use crate::connection::Error;
use crate::drive::Pace;
use crate::requests::PODS;

/// Those of [`super::sizes`] that leave the number of objects as it is, the reading ones first.
const PHASES: [&str; 6] = ["list", "stream", "count", "get", "update", "watch"];
/// What the names of the rows end with.
const AGES: [&str; 2] = ["new", "old"];
/// So few that a server has all their values in memory, unless that is taken by others.
const OBJECTS: u64 = 10_000;

fn row(phase: &str, age: &str) -> String {
    format!("aged-{phase}/{age}")
}

pub(super) fn rows() -> Vec<String> {
    AGES.iter().flat_map(|age| PHASES.map(|phase| row(phase, age))).collect()
}

pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let staying = fill(stage, PODS, OBJECTS, value_bytes).await?;
    let [new, old] = AGES;
    phases(stage, &staying, new).await?;
    if PHASES.iter().any(|phase| stage.wants(&row(phase, old))) {
        age(stage, &staying).await?;
        phases(stage, &staying, old).await?;
    }
    Ok(())
}

async fn phases(stage: &mut Stage<'_>, objects: &Rc<Objects>, age: &str) -> Result<(), Error> {
    for phase in PHASES {
        let row = row(phase, age);
        measure(stage, &row, phase, objects).await?;
        stage.extra_disk(&row);
    }
    Ok(())
}

/// In each generation as many objects as stay are created between them, updated and deleted, and those that stay are updated.
/// History is compacted as by kube-apiserver: to what was the newest revision the time before.
async fn age(stage: &Stage<'_>, staying: &Rc<Objects>) -> Result<(), Error> {
    let written = stage.written()?;
    for generation in 1..=stage.scale.generations {
        let compacted = staying.newest();
        let passing = staying.like(generation * OBJECTS);
        create_each(stage, &passing, OBJECTS).await?;
        update_each(stage, &passing).await?;
        update_each(stage, staying).await?;
        deleting(stage, &passing, Pace::full(MANY, stage.scale.scenario_time_max)).await?;
        // The last one is not to be under way beside the loads.
        compact(&stage.link, compacted, generation == stage.scale.generations).await?;
    }
    stage.rest(written).await
}
