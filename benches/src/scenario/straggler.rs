//! What one slow server costs the clients of the others.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use base::{Clock, SystemClock};
use proto::etcdserverpb::{StatusRequest, StatusResponse};
use rustix::process::Signal;

use super::Stage;
use super::objects::{Objects, Reads, creating, reading};
use crate::connection::{Connection, Endpoint, Error, Link};
use crate::drive::Pace;
use crate::requests::PODS;
use crate::system::send_signal;

/// Which server is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Follower,
    Leader,
}

impl Role {
    /// Creates in the first [`ONSET`]; creates after it; and gets beside these.
    pub(super) fn rows(self) -> [&'static str; 3] {
        match self {
            Role::Follower => {
                ["straggler/follower-onset", "straggler/follower-create", "straggler/follower-get"]
            }
            Role::Leader => ["straggler/leader-onset", "straggler/leader-create", "straggler/leader-get"],
        }
    }
}

/// The time that a store has to do something about it.
const ONSET: Duration = Duration::from_secs(35);
/// As under a limit on the CPU that is used up early in each period of 100 ms.
const RUNS: Duration = Duration::from_millis(10);
const STANDS: Duration = Duration::from_millis(90);
/// Of creates, and of gets. Few enough for the slow one to keep up.
const CALLS_PER_SEC: f64 = 200.0;
const CLIENTS: usize = 1000;

pub(super) async fn play(stage: &mut Stage<'_>, role: Role, value_bytes: usize) -> Result<(), Error> {
    let mut others = stage.running.endpoints.clone();
    if others.len() < 2 {
        role.rows().iter().for_each(|row| stage.note(row, "it is one server"));
        return Ok(());
    }
    let place = place_of(role, &others).await?;
    others.remove(place);
    stage.link = Rc::new(Link::open(&others, stage.connections).await?);
    let pid = *stage.running.pids().get(place).ok_or("the server has no process")?;
    let played = tokio::select! {
        played = measure(stage, role.rows(), value_bytes) => played,
        Err(error) = throttle(pid) => Err(error),
    };
    send_signal(pid, Signal::CONT)?;
    played
}

async fn measure(
    stage: &mut Stage<'_>,
    [onset, create, get]: [&str; 3],
    value_bytes: usize,
) -> Result<(), Error> {
    let steady = Pace { clients: CLIENTS, time: stage.scale.phase, rate: Some(CALLS_PER_SEC) };
    let old = Objects::none(PODS, value_bytes);
    stage.measure(onset, creating(stage, &old, Pace { time: ONSET, ..steady })).await?;
    let new = old.like(old.len());
    stage.measure(create, creating(stage, &new, steady)).await?;
    // Out of step with the creates: else each would come at the same point of one.
    let gets = reading(stage, &old, Pace { rate: Some(CALLS_PER_SEC - 7.0), ..steady }, Reads::All);
    tokio::try_join!(creating(stage, &new, steady), stage.measure(get, gets)).map(drop)
}

async fn throttle(pid: u32) -> Result<Infallible, Error> {
    loop {
        for (signal, length) in [(Signal::STOP, STANDS), (Signal::CONT, RUNS)] {
            send_signal(pid, signal)?;
            SystemClock.sleep(length).await;
        }
    }
}

async fn place_of(role: Role, servers: &[Endpoint]) -> Result<usize, Error> {
    for (place, server) in servers.iter().enumerate() {
        let connection = Connection::open(server).await?;
        let path = connection.path("etcdserverpb.Maintenance/Status")?;
        let StatusResponse { header, leader, .. } = connection.call(&path, &StatusRequest {}).await?;
        if header.is_some_and(|header| header.member_id == leader) == (role == Role::Leader) {
            return Ok(place);
        }
    }
    Err(format!("no server says that it is a {role:?}").into())
}
