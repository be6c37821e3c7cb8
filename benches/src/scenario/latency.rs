//! How long a request takes where no CPU is short, at each server in turn. With `--round-trip` that counts its round trips.

use std::rc::Rc;

use super::Stage;
use super::objects::{Objects, Reads, creating, reading};
use super::watches::{Written, watched};
use crate::connection::{Error, Link};
use crate::drive::{Driven, Pace, Turn, drive};
use crate::requests::PODS;

/// By itself, and beside [`CREATES_PER_SEC`].
pub(super) const ROWS: [&str; 6] =
    ["quiet/create", "quiet/conflict", "quiet/get", "busy/create", "busy/get", "busy/event"];

/// Somewhat more than 5,000 nodes write.
const CREATES_PER_SEC: f64 = 1000.0;
const GETS_PER_SEC: f64 = 200.0;
/// They keep the rate while a write takes less than a second.
const CLIENTS: usize = 1000;

pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let [create, conflict, get, busy_create, busy_get, busy_event] = ROWS;
    let (servers, time) = (stage.running.endpoints.len(), stage.scale.phase);
    stage.link = Rc::new(Link::open(&stage.running.endpoints, servers).await?);
    let steady = |rate| Pace { clients: CLIENTS, time, rate: Some(rate) };
    let (old, writes) = (Objects::none(PODS, value_bytes), steady(CREATES_PER_SEC));
    stage.measure(busy_create, creating(stage, &old, writes)).await?;

    let new = old.like(old.len());
    let gets = reading(stage, &old, steady(GETS_PER_SEC), Reads::All);
    tokio::try_join!(creating(stage, &new, writes), stage.measure(busy_get, gets))?;
    tokio::try_join!(
        creating(stage, &new, writes),
        watched(stage, busy_event, servers, (&new, Written::Creates))
    )?;

    let (link, alone) = (stage.link.clone(), Pace::full(1, time));
    stage
        .measure(create, in_turn(&link, alone, async move |turn| new.create(turn, 0).await.map(drop)))
        .await?;
    let taken = old.clone();
    stage
        .measure(
            conflict,
            in_turn(&link, alone, async move |turn| {
                taken.create_again(turn, turn.number % taken.len()).await
            }),
        )
        .await?;
    stage
        .measure(get, in_turn(&link, alone, async move |turn| old.get(turn, turn.number % old.len()).await))
        .await?;
    Ok(())
}

/// Each operation goes over the next connection.
async fn in_turn(
    link: &Rc<Link>,
    pace: Pace,
    operation: impl AsyncFn(&Turn) -> Result<(), Error> + Clone + 'static,
) -> Result<Driven, Error> {
    let at_next = move |turn: Turn| {
        let operation = operation.clone();
        async move { operation(&Turn { client: usize::try_from(turn.number)?, ..turn }).await.map(|()| Some(1)) }
    };
    drive(link, pace, at_next).await
}
