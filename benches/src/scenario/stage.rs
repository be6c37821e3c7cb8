use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use base::SystemClock;
use proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse};

use super::{Rows, Scale, Scenario};
use crate::barrier::Barrier;
use crate::connection::{CallError, Error, Link};
use crate::cost::{self, Cost, mib};
use crate::drive::Driven;
use crate::profile::Profile;
use crate::requests::ALL;
use crate::result::{Measurement, Missing};
use crate::system::{Running, System};

/// A system that runs, a round that is played on it, and what was measured so far.
pub(crate) struct Stage<'s> {
    pub(crate) running: Running,
    pub(crate) link: Rc<Link>,
    pub(crate) scale: &'s Scale,
    pub(crate) connections: usize,
    /// Is waited at before each row.
    pub(crate) barrier: Barrier,
    rows: &'s Rows,
    round: usize,
    /// Where flame graphs go, if there are to be any.
    profiles: Option<PathBuf>,
    found: Vec<Measurement>,
    missing: Vec<Missing>,
}

/// Deletes everything that any load writes, in parts: Orlop on TiKV takes no more than some thousand keys at once.
async fn empty(link: &Link) -> Result<(), Error> {
    const PART_KEYS: i64 = 4000;
    let (connection, (key, range_end)) = (link.connection(0)?, ALL.bounds());
    let part = RangeRequest {
        key: key.clone(),
        range_end,
        limit: PART_KEYS,
        keys_only: true,
        ..RangeRequest::default()
    };
    loop {
        let found: RangeResponse = connection.call(&link.range, &part).await?;
        let Some(last) = found.kvs.last() else { return Ok(()) };
        let range_end = [last.key.as_ref(), &[0]].concat().into();
        let request = DeleteRangeRequest { key: key.clone(), range_end, prev_kv: false };
        connection.call::<_, DeleteRangeResponse>(&link.delete_range, &request).await?;
        if !found.more {
            return Ok(());
        }
    }
}

impl<'s> Stage<'s> {
    pub(crate) async fn new(
        running: Running,
        connections: usize,
        scale: &'s Scale,
        rows: &'s Rows,
        round: usize,
    ) -> Result<Stage<'s>, Error> {
        let link = Rc::new(Link::open(&running.endpoints, connections).await?);
        if let System::Peer { name, .. } = &running.system {
            empty(&link)
                .await
                .map_err(|error| format!("{name} cannot be emptied of earlier loads: {error}"))?;
        }
        Ok(Stage {
            running,
            link,
            scale,
            connections,
            barrier: Barrier::default(),
            rows,
            round,
            profiles: None,
            found: Vec::new(),
            missing: Vec::new(),
        })
    }

    /// Leaves a flame graph of the servers for each row from now on.
    pub(crate) fn profile_into(&mut self, dir: PathBuf) {
        self.profiles = Some(dir);
    }

    /// Whether anybody wants this row.
    pub(crate) fn wants(&self, row: &str) -> bool {
        self.rows.want(row)
    }

    /// The bytes that the servers and this process have written so far. Not TiKV, which never comes to rest: a leader has heartbeats.
    pub(crate) fn written(&self) -> Result<u64, Error> {
        let servers = self.running.cost()?.unwrap_or_default();
        Ok(servers.written_bytes + cost::of(std::process::id())?.written_bytes)
    }

    /// Waits for what was put off since so much was [`Stage::written`].
    pub(crate) async fn rest(&self, written: u64) -> Result<(), Error> {
        cost::until_at_rest(&SystemClock, written, || self.written()).await
    }

    /// Does the work and takes the costs before it, and when what it has put off is done too. Returns what was driven, or nothing where the system does
    /// not have such a call or does not come to its end. A row that nobody wants is worked for what it leaves, and not kept.
    pub(crate) async fn measure(
        &mut self,
        row: &str,
        work: impl Future<Output = Result<Driven, Error>>,
    ) -> Result<Option<Driven>, Error> {
        self.barrier.wait().await;
        let own_pid = std::process::id();
        let (server, store, own) = (self.running.cost()?, self.running.store_cost()?, cost::of(own_pid)?);
        let (each, written) = (self.running.costs()?, self.written()?);
        let profiles = self.profiles.as_deref().filter(|_| self.wants(row));
        let profile = profiles.map(|dir| Profile::begin(dir, row, &self.running.pids())).transpose()?;
        let limit = self.scale.row_time_max.max(self.scale.phase * 2);
        // A server that has gone fails the row below.
        let resident = || self.running.cost().ok().flatten().map_or(0, |cost| cost.own_bytes());
        let (done, peak) = cost::with_peak(&SystemClock, resident, tokio::time::timeout(limit, work)).await;
        let driven = match done {
            Ok(Ok(driven)) => driven,
            Err(_) => {
                self.note(row, &format!("not done in {} s", limit.as_secs()));
                return Ok(None);
            }
            Ok(Err(error)) if error.downcast_ref().is_some_and(CallError::is_unimplemented) => {
                self.note(row, "it does not have this call");
                return Ok(None);
            }
            Ok(Err(error)) => return Err(error),
        };
        self.rest(written).await?;
        let (server_now, store_now, own_now) =
            (self.running.cost()?, self.running.store_cost()?, cost::of(own_pid)?);
        let each_now = self.running.costs()?;
        if let Some(profile) = profile {
            profile.end().await?;
        }
        if self.wants(row) {
            let per_op = |from: &Cost, to: &Cost| {
                to.cpu.saturating_sub(from.cpu).as_secs_f64() * 1e6 / driven.ops.max(1) as f64
            };
            let (servers, stores) = (server.zip(server_now), store.zip(store_now));
            let bytes_per_op = |bytes: fn(Cost) -> u64| {
                let of = |(from, to)| bytes(to).saturating_sub(bytes(from));
                Some((of(servers?) + stores.map_or(0, of)) as f64 / driven.ops.max(1) as f64)
            };
            let us = |quantile| driven.latency_us.value_at_quantile(quantile);
            let of_server = |(number, (from, to)): (usize, (&Cost, &Cost))| {
                (format!("CPU µs of server {}", number + 1), per_op(from, to))
            };
            let of_servers = each.iter().zip(&each_now).enumerate().map(of_server);
            self.found.push(Measurement {
                row: row.to_owned(),
                system: self.running.system.name(),
                round: self.round,
                ops: driven.ops,
                seconds: driven.elapsed.as_secs_f64(),
                p50_us: us(0.5),
                p99_us: us(0.99),
                p999_us: us(0.999),
                server_cpu_us: servers.map(|(from, to)| per_op(&from, &to)),
                store_cpu_us: stores.map(|(from, to)| per_op(&from, &to)),
                generator_cpu_us: per_op(&own, &own_now),
                rss_mib: server_now.map(|cost| mib(cost.rss_bytes)),
                rss_extra_mib: server.map(|from| mib(peak.saturating_sub(from.own_bytes()))),
                written_bytes: bytes_per_op(|cost| cost.written_bytes),
                read_bytes: bytes_per_op(|cost| cost.read_bytes),
                extra: if each.len() > 1 { of_servers.collect() } else { BTreeMap::new() },
            });
        }
        Ok(Some(driven))
    }

    /// Keeps a row of work that is done already, and whose costs nobody has taken.
    pub(crate) async fn keep(&mut self, row: &str, driven: Driven) -> Result<(), Error> {
        self.measure(row, async { Ok(driven) }).await?;
        if let Some(last) = self.found.last_mut().filter(|last| last.row == row) {
            (last.server_cpu_us, last.store_cpu_us, last.rss_extra_mib) = (None, None, None);
            (last.written_bytes, last.read_bytes) = (None, None);
            last.extra.clear();
        }
        Ok(())
    }

    /// Adds a number to the row that was measured last, if it is this one.
    pub(crate) fn extra(&mut self, row: &str, name: &str, number: f64) {
        if let Some(last) = self.found.last_mut()
            && last.row == row
        {
            last.extra.insert(name.to_owned(), number);
        }
    }

    /// Adds to that row what the store takes on the disk now, where that is known.
    pub(crate) fn extra_disk(&mut self, row: &str) {
        if let Some(bytes) = self.running.disk_bytes() {
            self.extra(row, "disk MiB", mib(bytes));
        }
    }

    /// Notes why a row is not there.
    pub(crate) fn note(&mut self, row: &str, reason: &str) {
        if self.wants(row) {
            let system = self.running.system.name();
            self.missing.push(Missing { row: row.to_owned(), system, reason: reason.to_owned() });
        }
    }

    /// Whether the system can be restarted. If not, that is noted as why these rows are not there.
    pub(crate) fn can_restart_for(&mut self, rows: &[&str]) -> bool {
        let can = self.running.can_restart();
        if !can {
            rows.iter().for_each(|row| self.note(row, "it cannot be restarted"));
        }
        can
    }

    /// Ends the system, and starts it again: see [`Stage::start`].
    pub(crate) async fn restart(&mut self, kill: bool) -> Result<Duration, Error> {
        self.running.end_servers(kill).await?;
        self.start().await
    }

    /// Starts the system on what it has stored, and connects anew. Returns the time to its first answer.
    pub(crate) async fn start(&mut self) -> Result<Duration, Error> {
        let took = self.running.start().await?;
        self.link = Rc::new(Link::open(&self.running.endpoints, self.connections).await?);
        Ok(took)
    }

    /// What was measured, and what was not, with the reason that ended the scenario for the rows after it, or else for the last one.
    pub(crate) fn end(
        mut self,
        scenario: &Scenario,
        failed: Option<String>,
    ) -> (Vec<Measurement>, Vec<Missing>) {
        if let Some(reason) = failed {
            let is_known = |row: &String| {
                self.found.iter().any(|found| found.row == *row)
                    || self.missing.iter().any(|missing| missing.row == *row)
            };
            let is_left = |row: &&String| self.wants(row) && !is_known(row);
            let mut rows: Vec<String> = scenario.rows.iter().filter(is_left).cloned().collect();
            if rows.is_empty() {
                // Numbers are added to a row after it was measured.
                rows.extend(self.found.last().map(|last| last.row.clone()));
            }
            for row in rows {
                self.note(&row, &reason);
            }
        }
        (self.found, self.missing)
    }
}
