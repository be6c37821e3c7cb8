//! Runs the program that was built with these tests.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test whose equipment breaks has failed"
)]
#![allow(clippy::disallowed_methods, reason = "a thread of the test reads what the program logs")]
#![allow(dead_code, reason = "each test program uses its part of it")]

use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Read, Write};
use std::os::fd::OwnedFd;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// The program to its end, with these variables in an otherwise empty environment.
pub fn output(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    command(arguments).envs(variables.iter().copied()).output().unwrap()
}

/// What a program wrote.
pub fn text(output: &[u8]) -> &str {
    std::str::from_utf8(output).unwrap()
}

/// What a command printed that did what it was asked for, and had nothing else to say.
pub fn succeeded(output: &Output) -> String {
    assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), ""));
    text(&output.stdout).to_owned()
}

/// What a command said that could not do it.
pub fn failed(output: &Output) -> String {
    assert_eq!((output.status.code(), text(&output.stdout)), (Some(1), ""), "{}", text(&output.stderr));
    text(&output.stderr).to_owned()
}

/// A shell with this limit on the size of files, in blocks of 512 bytes: a write beyond it fails as on a full disk.
pub fn limited(blocks: u32, arguments: &[&str]) -> Output {
    under_ulimit(&format!("-f {blocks}"), arguments)
}

/// Runs the program to its end with this limit, in the shell's words.
pub fn under_ulimit(limit: &str, arguments: &[&str]) -> Output {
    let script = format!("trap '' XFSZ; ulimit {limit}; exec \"$@\"");
    let mut command = Command::new("sh");
    command.args(["-c", &script, "sh", env!("CARGO_BIN_EXE_orlop")]).args(arguments).env_clear();
    command.env("PATH", "/usr/bin:/bin").stdin(Stdio::null()).output().unwrap()
}

/// A pipe that takes nothing more.
pub fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&vec![0; rustix::pipe::fcntl_getpipe_size(&writer).unwrap()]).unwrap();
    (reader, writer)
}

fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_orlop"));
    command.args(arguments).env_clear().stdin(Stdio::null());
    // A test that is run with a bug has it in its servers.
    command.envs(std::env::var_os("PLANTED_BUG").map(|bug| ("PLANTED_BUG", bug)));
    command
}

/// A program that runs; it ends with the test.
pub struct Program {
    child: Child,
    stdout: BufReader<ChildStdout>,
    log: Log,
}

/// A program that logs nothing for so long, while a test waits for that or for its end, is not going to.
const SILENCE_DEADLINE: Duration = Duration::from_secs(900);

/// What a program has logged. It is read all the time: a program that nobody listens to leaves records out at some point.
struct Log {
    lines: mpsc::Receiver<String>,
    /// What was taken from the lines.
    taken: String,
}

impl Log {
    fn of(stderr: impl Read + Send + 'static) -> Log {
        let (sender, lines) = mpsc::channel();
        // Ends with the program.
        std::thread::spawn(move || {
            let mut stderr = BufReader::new(stderr);
            let mut line = Vec::new();
            while stderr.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
                let _ = sender.send(String::from_utf8_lossy(&line).into_owned());
                line.clear();
            }
        });
        Log { lines, taken: String::new() }
    }

    /// The next line; none when the program has ended.
    fn next(&mut self) -> Option<String> {
        let line = match self.lines.recv_timeout(SILENCE_DEADLINE) {
            Ok(line) => line,
            Err(RecvTimeoutError::Disconnected) => return None,
            Err(RecvTimeoutError::Timeout) => {
                panic!("what this test waits for is not logged: {}", self.taken)
            }
        };
        self.taken.push_str(&line);
        Some(line)
    }

    /// Everything until the program ends.
    fn rest(&mut self) -> String {
        while self.next().is_some() {}
        self.taken.clone()
    }
}

impl Program {
    /// Starts the program.
    pub fn start(arguments: &[&str]) -> Program {
        Program::start_logging_to(Stdio::piped(), arguments)
    }

    /// Starts the program with this as its standard error.
    pub fn start_logging_to(stderr: impl Into<Stdio>, arguments: &[&str]) -> Program {
        let mut child = command(arguments).stdout(Stdio::piped()).stderr(stderr).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let log = child.stderr.take().map_or_else(|| Log::of(std::io::empty()), Log::of);
        Program { child, stdout, log }
    }

    /// Starts the program with a standard output that is full, and stays so unless it is read here.
    pub fn start_with_full_output(arguments: &[&str]) -> Program {
        let (stdout, writer) = full_pipe();
        let mut child = command(arguments).stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
        let log = Log::of(child.stderr.take().unwrap());
        Program { child, stdout: BufReader::new(OwnedFd::from(stdout).into()), log }
    }

    /// Waits for the lines that say that it serves.
    pub fn greeting(&mut self) -> String {
        let mut greeting = String::new();
        while !greeting.contains("Ctrl-C") {
            assert_ne!(self.stdout.read_line(&mut greeting).unwrap(), 0, "it ended: {}", self.log.rest());
        }
        greeting
    }

    /// Waits until it serves: where.
    pub fn address(&mut self) -> String {
        let greeting = self.greeting();
        let url = greeting.lines().find_map(|line| line.trim().strip_prefix("on    http://"));
        url.unwrap().to_owned()
    }

    /// Waits for a line of the log that holds `part`.
    pub fn log_line(&mut self, part: &str) -> String {
        loop {
            let line = self.log.next().unwrap_or_else(|| panic!("it ended: {}", self.log.taken));
            if line.contains(part) {
                return line;
            }
        }
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends it a signal. After SIGSTOP it stands still when this returns.
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).unwrap();
        if signal == Signal::STOP {
            // One thread gets the signal and stops the others. While that one waits for a processor, they go on.
            let still = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(pid), still).unwrap();
        }
    }

    /// The next line of its standard output.
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        line
    }

    /// All that it still writes to standard output.
    pub fn stdout(&mut self) -> String {
        let mut rest = String::new();
        self.stdout.read_to_string(&mut rest).unwrap();
        rest
    }

    /// Waits until it has ended: its code and its log.
    pub fn end(mut self) -> (Option<i32>, String) {
        self.wait()
    }

    /// As [`Program::end`], for one that is kept.
    pub fn wait(&mut self) -> (Option<i32>, String) {
        let log = self.log.rest();
        (self.child.wait().unwrap().code(), log)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Fails only when it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log.rest();
            println!("log of process {}:", self.child.id());
            log.lines().for_each(|line| println!("    {line}"));
        }
    }
}
