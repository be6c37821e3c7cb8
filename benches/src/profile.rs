//! Where a server's CPU time goes while it does one row's work: samples of its stacks, as a flame graph.
//!
//! `perf` takes the samples (a package of every distribution, usable without root on processes of the same user). The
//! drawing is our own: the library that is used for it elsewhere has a licence that this project does not take.

mod graph;
mod stacks;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base::{Clock, SystemClock};
use rustix::process::Signal;

use crate::connection::Error;
use crate::system::send_signal;
use stacks::Stacks;

/// Samples a second and thread: odd, so that nothing that happens every millisecond is always met or always missed.
const SAMPLES_PER_SEC: &str = "997";
/// How long `perf` may take to write what it has when it is told to end.
const END_TIME_MAX: Duration = Duration::from_secs(30);
const END_POLL: Duration = Duration::from_millis(5);
/// How many functions the text beside the graph names.
const FUNCTIONS_MAX: usize = 40;

/// Samples that are being taken. They stop when this is dropped.
pub(crate) struct Profile {
    perf: Child,
    dir: PathBuf,
    name: String,
}

impl Profile {
    /// Begins to sample these processes; `dir` gets the row's files. What the first milliseconds do is missed: that is
    /// how long `perf` takes to find the threads. An error if there is no `perf`, or no process to sample.
    pub(crate) fn begin(dir: &Path, row: &str, pids: &[u32]) -> Result<Profile, Error> {
        if pids.is_empty() {
            return Err("a profile needs the process: name the peer with its process id".into());
        }
        std::fs::create_dir_all(dir)?;
        let name = row.replace('/', "-");
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        // The clock as the event: virtual machines have no counters of cycles. Frame pointers: a walk through debug
        // information for each sample would be most of what is seen.
        let perf = Command::new("perf")
            .args(["record", "--quiet", "--event", "cpu-clock", "--freq", SAMPLES_PER_SEC])
            .args(["--call-graph", "fp", "--pid", &pids.join(",")])
            .arg("--output")
            .arg(dir.join(format!("{name}.perf")))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(dir.join(format!("{name}.log")))?)
            .spawn()
            .map_err(|error| {
                format!("a profile needs perf: install it from your system's packages ({error})")
            })?;
        Ok(Profile { perf, dir: dir.to_path_buf(), name })
    }

    /// Stops, and leaves `ROW.svg` (the flame graph), `ROW.folded` (the stacks, one a line, as other tools read them),
    /// `ROW.txt` (the functions that took most) and `ROW.perf` (for `perf report`). An error with what `perf` said if it
    /// has taken no samples.
    pub(crate) async fn end(mut self) -> Result<(), Error> {
        self.stop().await?;
        let file = |ending: &str| self.dir.join(format!("{}.{ending}", self.name));
        let script = Command::new("perf")
            .args(["script", "--no-inline", "--fields", "comm,ip,sym", "--input"])
            .arg(file("perf"))
            .output()?;
        let stacks = Stacks::read(&String::from_utf8_lossy(&script.stdout));
        if stacks.samples() == 0 {
            let said = std::fs::read_to_string(file("log")).unwrap_or_default();
            let why = String::from_utf8_lossy(&script.stderr);
            let (said, why) = (said.trim(), why.trim());
            return Err(
                format!("perf took no samples, or the work was too short for any: {said} {why}").into()
            );
        }
        std::fs::write(file("folded"), stacks.folded())?;
        std::fs::write(file("txt"), stacks.summary(FUNCTIONS_MAX))?;
        std::fs::write(file("svg"), graph::draw(&self.name, &stacks))?;
        Ok(())
    }

    async fn stop(&mut self) -> Result<(), Error> {
        send_signal(self.perf.id(), Signal::INT)?;
        let deadline = SystemClock.now() + END_TIME_MAX;
        while self.perf.try_wait()?.is_none() {
            if SystemClock.now() > deadline {
                return Err("perf does not end".into());
            }
            SystemClock.sleep(END_POLL).await;
        }
        Ok(())
    }
}

impl Drop for Profile {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.perf.kill();
        let _ = self.perf.wait();
    }
}
