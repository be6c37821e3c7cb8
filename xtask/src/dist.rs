//! The fastest build: `cargo xtask dist`. The program is compiled twice, and learns in between from the bench's loads which of its
//! ways are common (profile-guided optimization, as in the rustc book). A request goes through a great deal of code once, so that what
//! counts is how close together that lies.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::context::{Context, output, run};
use crate::steps;

/// What cargo is told to build the program and the bench, each as one piece.
pub(crate) const BUILD: [&str; 8] =
    ["build", "--profile", "dist", "--package", "orlop", "--package", "orlop-bench", "--locked"];

/// The runs of the bench that the programs learn from. What none of them does is compiled to be small instead of fast.
const TRAINING: [&[&str]; 4] = [
    &[
        "--system=orlop,orlop-100,floor",
        "--load=create/512b-1c,update/512b-1c,create/512b-300c,update/512b-300c,get/512b-300c,delete/512b-300c,update/2k-16c,get/2k-16c",
    ],
    &[
        "--system=orlop",
        "--load=list,stream,count,probe,watch/10,watch/100,watch/updates-100,watch-start,expiry/updates,compaction,start",
    ],
    &[
        "--system=tikv-1,tikv-3",
        "--load=create/512b-300c,update/512b-300c,get/512b-300c,delete/512b-300c,list/alone,watch/updates-100",
    ],
    &[
        "--tls",
        "--system=orlop,floor,tikv-3",
        "--load=update/512b-300c,get/512b-300c,stream/alone,watch/updates-100",
    ],
];

/// Where the programs are that [`build`] makes: `orlop`, and `orlop-bench` with the floor, which has learned in the same way.
pub(crate) fn programs(context: &Context) -> PathBuf {
    context.target.join("trained")
}

/// Builds, and says where the result is.
pub(crate) fn command(context: &Context) -> Result<(), String> {
    build(context)?;
    println!("{}", programs(context).join("orlop").display());
    Ok(())
}

/// Builds the programs. What was learned is kept for as long as the program that has learned it stays the same.
pub(crate) fn build(context: &Context) -> Result<(), String> {
    // Before minutes of building.
    let host = rustc("host-tuple")?;
    let merger = merger(Path::new(&rustc("sysroot")?), &host)?;
    steps::build_tikv_server(context)?;
    let dir = programs(context);
    let learning = compile(context, &dir.join("learning"), &host, "-Cprofile-generate")?;
    let profile = dir.join("orlop.profdata");
    // This program has the loads.
    let teachers =
        [learning.join("orlop"), learning.join("orlop-bench"), env::current_exe().unwrap_or_default()];
    if teachers.iter().any(|teacher| is_older(&profile, teacher)) {
        let counts = dir.join("counts");
        train(context, &learning, &counts)?;
        run(Command::new(merger).args(["merge", "--output"]).arg(&profile).arg(&counts))?;
    }
    let built =
        compile(context, &dir.join("learned"), &host, &format!("-Cprofile-use={}", profile.display()))?;
    for name in ["orlop", "orlop-bench"] {
        // Not over a program that may be running.
        let (new, program) = (dir.join(format!("{name}.new")), dir.join(name));
        let copied = fs::copy(built.join(name), &new).and_then(|_| fs::rename(&new, &program));
        copied.map_err(|error| format!("copying to {}: {error}", program.display()))?;
    }
    Ok(())
}

fn rustc(what: &str) -> Result<String, String> {
    output(Command::new("rustc").args(["--print", what])).map(|said| said.trim().to_owned())
}

/// The program that sums counts up. Only that of the compiler's own LLVM is sure to read them.
fn merger(sysroot: &Path, host: &str) -> Result<PathBuf, String> {
    let merger = sysroot.join("lib/rustlib").join(host).join("bin/llvm-profdata");
    match merger.is_file() {
        true => Ok(merger),
        false => Err(format!(
            "{} does not exist: `rustup component add llvm-tools` brings it.\n\
             Without it `cargo build --profile dist` makes the next fastest program.",
            merger.display()
        )),
    }
}

/// Compiles with a flag for all crates, and answers where the programs are. With the target named, build scripts do not get the flag.
fn compile(context: &Context, dir: &Path, host: &str, flag: &str) -> Result<PathBuf, String> {
    let mut cargo = context.cargo(&BUILD);
    cargo.args(["--target", host]).env("CARGO_TARGET_DIR", dir).env("CARGO_ENCODED_RUSTFLAGS", flag);
    // What a debugger needs is most of the program, and much of the compiler's time.
    run(cargo.env("CARGO_PROFILE_DIST_DEBUG", "none"))?;
    Ok(dir.join(host).join("dist"))
}

/// Has the programs in `learning` work, and leave their counts in a directory that has no others.
fn train(context: &Context, learning: &Path, counts: &Path) -> Result<(), String> {
    if counts.exists() {
        fs::remove_dir_all(counts).map_err(|error| format!("removing {}: {error}", counts.display()))?;
    }
    for training in TRAINING {
        let mut bench = Command::new(learning.join("orlop-bench"));
        bench.args(["run", "--quick", "--strict", "--rounds", "1"]).args(training);
        bench
            .arg("--orlop")
            .arg(learning.join("orlop"))
            .arg("--tikv-server")
            .arg(context.tool(steps::TIKV_SERVER));
        bench.arg("--dir").arg(programs(context).join("bench"));
        // A file for each program, which all its processes add to.
        run(bench.env("LLVM_PROFILE_FILE", counts.join("%m.profraw")))?;
    }
    Ok(())
}

/// Also when it does not exist.
fn is_older(file: &Path, than: &Path) -> bool {
    let modified = |path: &Path| fs::metadata(path).and_then(|data| data.modified()).ok();
    modified(file) < modified(than)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_the_compiler_lacks_its_tools_it_is_said_what_to_do() {
        let message = merger(Path::new("nowhere"), "host").expect_err("there are none");
        assert!(message.contains("rustup component add llvm-tools"), "{message}");
    }

    #[test]
    fn what_was_never_learned_is_learned() {
        let (never, manifest) = (Path::new("nowhere"), Path::new("Cargo.toml"));
        assert!(is_older(never, manifest) && !is_older(manifest, manifest));
    }
}
