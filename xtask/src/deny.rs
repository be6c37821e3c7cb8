//! Licences, sources and bans of everything that is built in, checked by cargo-deny as `deny.toml` says.
//!
//! Not against the list of known vulnerabilities: that is a git repository, and the checks need nothing but a registry.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::context::{Context, output, run};

/// One version, so that the checks are the same everywhere.
const VERSION: &str = "0.19.0";

/// Checks the dependencies; gets cargo-deny first where it is not there. Without `micromamba` it is built, which takes minutes.
pub(crate) fn step(context: &Context) -> Result<(), String> {
    let program = install(context)?;
    let mut command = Command::new(program);
    command.current_dir(&context.root);
    run(command.args(["--locked", "check", "licenses", "bans", "sources"]))
}

fn install(context: &Context) -> Result<PathBuf, String> {
    let home = context.tool(&format!("cargo-deny-{VERSION}"));
    let program = home.join("bin").join("cargo-deny");
    if output(Command::new(&program).arg("--version")).is_ok() {
        return Ok(program);
    }
    // What a try that broke off has left, if anything.
    let _ = fs::remove_dir_all(&home);
    if let Err(reason) = download(&home) {
        println!("building cargo-deny {VERSION}, as {reason}");
        build(context, &home)?;
    }
    Ok(program)
}

/// conda-forge's build.
fn download(home: &Path) -> Result<(), String> {
    let args = ["create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge", "--prefix"];
    run(Command::new("micromamba").args(args).arg(home).arg(format!("cargo-deny={VERSION}")))
}

fn build(context: &Context, home: &Path) -> Result<(), String> {
    let build = home.join("build");
    // Unoptimized: it runs for a second, and is built on each fresh machine.
    let args =
        ["install", "cargo-deny", "--version", VERSION, "--locked", "--no-default-features", "--debug"];
    // Not among the project's own results: it has other versions of the same crates.
    let mut command = context.cargo(&args);
    run(command.args(["--force", "--root"]).arg(home).env("CARGO_TARGET_DIR", &build))?;
    fs::remove_dir_all(&build).map_err(|error| format!("removing {}: {error}", build.display()))
}
