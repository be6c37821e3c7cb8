//! Variants of the project's own crates, compiled with more flags. What they are built on is shared with all other builds:
//! that is most of what there is to compile.
//!
//! Cargo lets a program take the compiler's place for the crates of a workspace, and keeps what it makes apart by that program's
//! path. So this program stands there under one name for each variant.

use std::env;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::context::{Context, run};

/// What a variant is called, and the flags that it adds.
pub(crate) struct Variant {
    name: &'static str,
    flags: &'static [&'static str],
}

/// With bugs that can be switched on: not optimized a second time when all parts of a crate are there, which takes two
/// fifths of the compiler's time.
pub(crate) const PLANTED: Variant = Variant { name: "rustc-planted", flags: &["-Clto=off"] };

/// With what `cargo fuzz` gives the compiler, as far as the stable one takes it: counters for branches, and what is
/// compared. And every assertion.
pub(crate) const FUZZED: Variant = Variant {
    name: "rustc-fuzzed",
    flags: &[
        "-Cpasses=sancov-module",
        "-Cllvm-args=-sanitizer-coverage-level=4",
        "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
        "-Cllvm-args=-sanitizer-coverage-pc-table",
        "-Cllvm-args=-sanitizer-coverage-trace-compares",
        "-Cdebug-assertions=on",
        "-Coverflow-checks=on",
    ],
};

impl Variant {
    /// Runs a command of cargo that builds this variant.
    pub(crate) fn build(&self, context: &Context, cargo: &mut Command) -> Result<(), String> {
        let compiler = context.tool(self.name);
        link(&compiler).map_err(|error| format!("linking {}: {error}", compiler.display()))?;
        run(cargo.env("RUSTC_WORKSPACE_WRAPPER", compiler))
    }
}

/// Puts this program there, if it is not.
fn link(path: &Path) -> std::io::Result<()> {
    // As it was called, not as the system names what runs: a build of the workspace replaces the file.
    let this = fs::canonicalize(env::args_os().next().unwrap_or_default())?;
    if fs::read_link(path).is_ok_and(|target| target == this) {
        return Ok(());
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => std::os::unix::fs::symlink(this, path),
    }
}

/// Does the compiler's work for a variant, if cargo has started this program for that.
pub(crate) fn in_place_of_rustc() -> Option<ExitCode> {
    let mut args = env::args_os();
    let name = args.next()?;
    let name = Path::new(&name).file_name()?;
    let variant = [PLANTED, FUZZED].into_iter().find(|variant| name == variant.name)?;
    let mut rustc = Command::new(args.next()?);
    let args: Vec<_> = args.collect();
    // A build script runs by itself: nothing there would collect what it counts.
    let flags = if args.iter().any(|arg| arg == "build_script_build") { &[] } else { variant.flags };
    let done = run(rustc.args(args).args(flags));
    Some(if done.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
