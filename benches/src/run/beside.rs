//! Two builds of Orlop beside one another, for differences of a few percent.
//!
//! A shared machine changes its pace from second to second by more than most changes gain. So each build has a run of its own, a process
//! group with its clients and servers, and the two are stopped and continued in short turns: each has the whole machine, at the same pace.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base::{Clock, SystemClock};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;

use super::progress;
use crate::connection::Error;
use crate::result::Results;

/// Long beside the time in which the processor's caches fill, and short beside a leader's lease.
const TURN: Duration = Duration::from_millis(100);

/// Unless told otherwise. An even number: each begins as often as the other.
pub(super) const ROUNDS: usize = 6;

/// Runs this program again with its own arguments, in each round once for each of `builds`. The stores are in `dir`.
pub(super) async fn measure(
    builds: [&Path; 2],
    rounds: usize,
    dir: &Path,
) -> Result<Vec<[Results; 2]>, Error> {
    let mut results = Vec::new();
    for round in 0..rounds {
        progress(&format!("both in turns, round {}", round + 1));
        let ends = UnixStream::pair()?;
        let (mut one, mut other) =
            (Side::start(builds[0], dir, ends.0)?, Side::start(builds[1], dir, ends.1)?);
        let mut sides = [&mut one, &mut other];
        sides.rotate_left(round % 2);
        take_turns(sides).await?;
        results.push([one.results()?, other.results()?]);
    }
    Ok(results)
}

/// Until both have ended. Who has ended keeps its turns: else the other's rate would double.
async fn take_turns([mut running, mut waiting]: [&mut Side; 2]) -> Result<(), Error> {
    while !(running.has_ended()? && waiting.has_ended()?) {
        waiting.signal(Signal::STOP)?;
        running.signal(Signal::CONT)?;
        SystemClock.sleep(TURN).await;
        std::mem::swap(&mut running, &mut waiting);
    }
    Ok(())
}

/// The run of one build. It ends, with its servers, when this is dropped.
struct Side {
    run: Child,
    dir: TempDir,
}

impl Side {
    /// `barrier` leads to the other side, and becomes its [standard input](crate::barrier::Barrier::on_stdin).
    fn start(build: &Path, dir: &Path, barrier: UnixStream) -> Result<Side, Error> {
        let dir = tempfile::tempdir_in(dir)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1)).args(["--one-side", "--strict", "--rounds=1"]);
        command.arg("--orlop").arg(build).arg("--dir").arg(dir.path());
        command
            .stdin(OwnedFd::from(barrier))
            .stdout(Stdio::null())
            .stderr(File::create(dir.path().join("log"))?);
        Ok(Side { run: command.process_group(0).spawn()?, dir })
    }

    /// An error with what it has said, if it has failed.
    fn has_ended(&mut self) -> Result<bool, Error> {
        match self.run.try_wait()? {
            Some(status) if !status.success() => {
                let said = fs::read_to_string(self.dir.path().join("log"))?;
                Err(format!("the run of one build ended with {status}:\n{}", said.trim_end()).into())
            }
            status => Ok(status.is_some()),
        }
    }

    /// Nothing once it has ended: its number may be another's then.
    fn signal(&mut self, signal: Signal) -> Result<(), Error> {
        if !self.has_ended()? {
            kill_process_group(Pid::from_child(&self.run), signal)?;
        }
        Ok(())
    }

    fn results(&self) -> Result<Results, Error> {
        Results::read(&self.dir.path().join("result.json"))
    }
}

impl Drop for Side {
    fn drop(&mut self) {
        if matches!(self.run.try_wait(), Ok(None)) {
            // It ends its servers, and waits for them, before their directory is removed.
            let _ = kill_process(Pid::from_child(&self.run), Signal::TERM);
            let _ = self.signal(Signal::CONT);
            let _ = self.run.wait();
        }
    }
}
