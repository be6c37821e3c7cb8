//! How long a fleet does not write when its leader goes.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use base::{Clock, SystemClock};

use super::Stage;
use super::objects::{Objects, fill};
use crate::connection::{Error, Link};
use crate::drive::{Driven, Pace, Turn, drive};
use crate::requests::PODS;

/// A row, and whether the leader is killed. Each is a scenario of its own: it leaves a fleet with one server less.
pub(super) const ROWS: [(&str, bool); 2] = [("takeover/planned", false), ("takeover/killed", true)];

/// A steady load that the machine carries without effort, so that what takes long is the takeover.
const CREATES_PER_SEC: f64 = 200.0;
/// Enough that some are due all the time while others wait.
const CLIENTS: usize = 500;
/// How soon a client tries again after an error.
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// Clients of the other servers create objects while the leader ends. The longest wait is the time of the takeover, as they see it.
pub(super) async fn play(
    stage: &mut Stage<'_>,
    row: &str,
    is_killed: bool,
    value_bytes: usize,
) -> Result<(), Error> {
    if !stage.running.system.is_fleet() {
        stage.note(row, "it has one server");
        return Ok(());
    }
    // The next leader has them in memory already: that has to show.
    let objects = fill(stage, PODS, stage.scale.cold_keys, value_bytes).await?;
    let others = stage.running.endpoints.get(1..).unwrap_or_default();
    let link = Rc::new(Link::open(others, stage.connections).await?);
    let pace = Pace { clients: CLIENTS, time: stage.scale.phase, rate: Some(CREATES_PER_SEC) };
    let failed = Rc::new(Cell::new(0_u32));
    let leader_ends = async {
        SystemClock.sleep_until(SystemClock.now() + stage.scale.phase / 2).await;
        stage.running.end_first(is_killed).await
    };
    let (driven, ()) = tokio::try_join!(creating(&link, pace, &objects, &failed), leader_ends)?;
    let longest = Duration::from_micros(driven.latency_us.max());
    stage.keep(row, driven).await?;
    stage.extra(row, "longest wait s", longest.as_secs_f64());
    stage.extra(row, "requests that failed", failed.get().into());
    Ok(())
}

/// Clients that create objects, and each time another one until they have an answer.
async fn creating(
    link: &Rc<Link>,
    pace: Pace,
    objects: &Rc<Objects>,
    failed: &Rc<Cell<u32>>,
) -> Result<Driven, Error> {
    let (objects, failed) = (objects.clone(), failed.clone());
    let operation = move |turn: Turn| {
        let (objects, failed) = (objects.clone(), failed.clone());
        async move {
            while objects.create(&turn, 0).await.is_err() {
                failed.set(failed.get() + 1);
                SystemClock.sleep_until(SystemClock.now() + RETRY_AFTER).await;
            }
            Ok(Some(1))
        }
    };
    drive(link, pace, operation).await
}
