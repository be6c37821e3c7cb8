//! How long a fleet does not write when its leader goes, or another owner.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use base::{Clock, SystemClock};
use proto::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse};

use super::Stage;
use super::objects::{Objects, fill};
use crate::connection::{Connection, Endpoint, Error, Link, Stream};
use crate::drive::{Driven, Pace, Turn, drive};
use crate::requests::PODS;

/// Which server goes, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Going {
    /// The first one of a new fleet leads, and each owns some of the pods.
    place: usize,
    is_killed: bool,
    /// Whether clients ask for leases instead: then the leader often dies within a record of the log that the others look at.
    grants: bool,
    /// The method within which one of its own clients stands still, if any does.
    unfinished: Option<&'static str>,
    /// Whether it has clients that create objects too, for as long as it takes them.
    has_clients: bool,
}

const PLANNED: Going =
    Going { place: 0, is_killed: false, grants: false, unfinished: None, has_clients: false };
const KILLED: Going = Going { is_killed: true, ..PLANNED };

/// Each is a scenario of its own: it leaves a fleet with one server less.
pub(super) const ROWS: [(&str, Going); 8] = [
    ("takeover/planned", PLANNED),
    ("takeover/killed", KILLED),
    ("takeover/slow-client-planned", Going { unfinished: Some("KV/Range"), ..PLANNED }),
    ("takeover/slow-client-writes-planned", Going { unfinished: Some("KV/Txn"), ..PLANNED }),
    ("takeover/own-clients-planned", Going { has_clients: true, ..PLANNED }),
    ("takeover/granting-killed", Going { grants: true, ..KILLED }),
    ("takeover/owner-planned", Going { place: 1, ..PLANNED }),
    ("takeover/owner-killed", Going { place: 1, ..KILLED }),
];

/// A steady load that the machine carries without effort, so that what takes long is the takeover.
const CREATES_PER_SEC: f64 = 200.0;
/// Enough that some are due all the time while others wait.
const CLIENTS: usize = 500;
/// How soon a client tries again after an error.
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// Clients of the other servers create objects while one ends. The longest wait is the time of the takeover, as they see it.
pub(super) async fn play(
    stage: &mut Stage<'_>,
    row: &str,
    going: Going,
    value_bytes: usize,
) -> Result<(), Error> {
    if !stage.running.system.is_fleet() {
        stage.note(row, "it is no fleet");
        return Ok(());
    }
    // The next leader has them in memory already: that has to show.
    let objects = fill(stage, PODS, stage.scale.cold_keys, value_bytes).await?;
    let mut others = stage.running.endpoints.clone();
    let goes = others.remove(going.place);
    let _call = match going.unfinished {
        Some(method) => Some(half_a_call(&goes, method).await?),
        None => None,
    };
    let link = Rc::new(Link::open(&others, stage.connections).await?);
    let pace = Pace { clients: CLIENTS, time: stage.scale.phase, rate: Some(CREATES_PER_SEC) };
    let failed = Rc::new(Cell::new(0_u32));
    let one_ends = async {
        SystemClock.sleep(stage.scale.phase / 2).await;
        stage.running.end_server(going.place, going.is_killed).await
    };
    let its_own = async {
        match going.has_clients {
            true => creating_until_it_goes(goes, &objects, pace).await,
            false => Ok(()),
        }
    };
    let of_others = creating(&link, pace, going.grants, &objects, &failed);
    let (driven, (), ()) = tokio::try_join!(of_others, its_own, one_ends)?;
    let longest = Duration::from_micros(driven.latency_us.max());
    stage.keep(row, driven).await?;
    stage.extra(row, "longest wait s", longest.as_secs_f64());
    stage.extra(row, "requests that failed", failed.get().into());
    Ok(())
}

/// A call whose message never comes.
async fn half_a_call(server: &Endpoint, method: &str) -> Result<Stream, Error> {
    let connection = Connection::open(server).await?;
    Ok(connection.begin::<()>(&connection.path(&format!("etcdserverpb.{method}"))?, None).await?)
}

/// Clients that create objects or leases, and each time another one until they have an answer.
async fn creating(
    link: &Rc<Link>,
    pace: Pace,
    grants: bool,
    objects: &Rc<Objects>,
    failed: &Rc<Cell<u32>>,
) -> Result<Driven, Error> {
    let (objects, failed) = (objects.clone(), failed.clone());
    let operation = move |turn: Turn| {
        let (objects, failed) = (objects.clone(), failed.clone());
        async move {
            let create =
                async || if grants { grant(&turn).await } else { objects.create(&turn, 0).await.map(drop) };
            while create().await.is_err() {
                failed.set(failed.get() + 1);
                SystemClock.sleep(RETRY_AFTER).await;
            }
            Ok(Some(1))
        }
    };
    drive(link, pace, operation).await
}

/// Clients of one server, each of which ends with its first error.
async fn creating_until_it_goes(server: Endpoint, objects: &Rc<Objects>, pace: Pace) -> Result<(), Error> {
    let (link, objects) = (Rc::new(Link::open(&[server], 1).await?), objects.clone());
    let operation = move |turn: Turn| {
        let objects = objects.clone();
        async move { Ok(objects.create(&turn, 0).await.ok().map(|_| 1)) }
    };
    drive(&link, pace, operation).await.map(drop)
}

async fn grant(Turn { link, client, .. }: &Turn) -> Result<(), Error> {
    let request = LeaseGrantRequest { ttl: 600, id: 0 };
    let _: LeaseGrantResponse = link.connection(*client)?.call(&link.lease_grant, &request).await?;
    Ok(())
}
