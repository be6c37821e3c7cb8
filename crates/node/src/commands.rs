//! What an operator asks the program for, beside serving: one file for each command.
//!
//! A server's settings have a parser of their own ([`crate::config`]); a command has few arguments, and clap reads them.

mod ask;
mod backup;
mod bar;
mod check;
pub(crate) mod client;
mod completions;
mod dump;
mod export;
mod import;
mod log;
mod man;
mod migrate;
mod new_file;
mod page;
mod partition;
mod restore;
mod splits;
mod store;
mod top;
pub(crate) mod tree;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand, ValueEnum};
use futures_util::FutureExt;
use layout::KeySpace;

use crate::config::{Problems, Source, variables_and_file};
use crate::console;
pub use backup::BackupArguments;
pub use check::CheckArguments;
pub use completions::CompletionsArguments;
pub use dump::{DecodeArguments, DumpArguments};
pub use export::ExportArguments;
pub use import::ImportArguments;
pub use log::LogArguments;
pub use man::ManArguments;
pub use migrate::MigrateArguments;
pub use page::commands_page;
pub use partition::PartitionArguments;
pub use restore::RestoreArguments;
pub use top::TopArguments;

#[derive(Debug, Parser)]
#[command(name = "orlop", bin_name = "orlop", disable_help_subcommand = true)]
struct CommandLine {
    #[command(subcommand)]
    command: OperatorCommand,
}

/// A command for operators.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum OperatorCommand {
    /// Write the state of a running store at one revision into a file
    #[command(long_about = backup::ABOUT, after_long_help = backup::DETAILS)]
    Backup(BackupArguments),
    /// Check every record of a store, stopped or served
    #[command(long_about = check::ABOUT, after_long_help = check::DETAILS)]
    Check(CheckArguments),
    /// Print a script that makes a shell complete the command line
    #[command(long_about = completions::ABOUT, after_long_help = completions::DETAILS)]
    Completions(CompletionsArguments),
    /// Show which Kubernetes object a value holds
    #[command(long_about = dump::ABOUT_DECODE, after_long_help = dump::DETAILS_DECODE)]
    Decode(DecodeArguments),
    /// Print the records of a store as they are
    #[command(long_about = dump::ABOUT, after_long_help = dump::DETAILS)]
    Dump(DumpArguments),
    /// Write a store that no server changes into a snapshot of etcd
    #[command(long_about = export::ABOUT, after_long_help = export::DETAILS)]
    Export(ExportArguments),
    /// Make a data directory of a snapshot of etcd or Orlop
    #[command(long_about = import::ABOUT, after_long_help = import::DETAILS)]
    Import(ImportArguments),
    /// Print the revision log of a store as JSON lines
    #[command(long_about = log::ABOUT, after_long_help = log::DETAILS)]
    Log(LogArguments),
    /// Write the manual pages
    #[command(long_about = man::ABOUT, after_long_help = man::DETAILS)]
    Man(ManArguments),
    /// List, split and move the partitions of a running store
    #[command(long_about = partition::ABOUT, after_long_help = partition::DETAILS)]
    Partition(PartitionArguments),
    /// Move a running etcd into a new store
    #[command(long_about = migrate::ABOUT, after_long_help = migrate::DETAILS)]
    Migrate(MigrateArguments),
    /// Make a new store of a backup
    #[command(long_about = restore::ABOUT, after_long_help = restore::DETAILS)]
    Restore(RestoreArguments),
    /// Show what a server does now: rates, partitions, slow watchers
    #[command(long_about = top::ABOUT, after_long_help = top::DETAILS)]
    Top(TopArguments),
}

/// The form of what a command prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// For people
    Text,
    /// JSON, one object in a line
    Json,
}

/// How a command line that a command's parser has read goes on.
pub(crate) enum Parsed {
    Run(Box<OperatorCommand>),
    Print(String),
}

impl OperatorCommand {
    /// Where the store is, if the command opens one itself.
    fn store(&mut self) -> Option<&mut store::StoreArguments> {
        match self {
            OperatorCommand::Check(arguments) => arguments.store(),
            OperatorCommand::Dump(arguments) => Some(&mut arguments.store),
            OperatorCommand::Export(arguments) => Some(&mut arguments.store),
            OperatorCommand::Import(arguments) => Some(&mut arguments.store),
            OperatorCommand::Log(arguments) => Some(&mut arguments.store),
            OperatorCommand::Migrate(arguments) => Some(&mut arguments.store),
            OperatorCommand::Restore(arguments) => (!arguments.is_dry_run()).then_some(&mut arguments.store),
            OperatorCommand::Backup(_)
            | OperatorCommand::Completions(_)
            | OperatorCommand::Decode(_)
            | OperatorCommand::Man(_)
            | OperatorCommand::Partition(_)
            | OperatorCommand::Top(_) => None,
        }
    }

    /// Where its keys are split, if the command founds a store.
    fn splits(&mut self) -> Option<&mut splits::SplitArguments> {
        match self {
            OperatorCommand::Import(arguments) => Some(&mut arguments.splits),
            OperatorCommand::Migrate(arguments) => Some(&mut arguments.splits),
            OperatorCommand::Restore(arguments) => Some(&mut arguments.splits),
            _ => None,
        }
    }
}

/// The names of the commands.
pub(crate) fn names() -> Vec<String> {
    CommandLine::command().get_subcommands().map(|command| command.get_name().to_owned()).collect()
}

/// Reads the command line, if it names one of the commands. Where a flag is left out, its environment variable counts,
/// and then the file that `ORLOP_CONFIG_FILE` names.
pub(crate) fn parse(source: &dyn Source, problems: &mut Problems) -> Option<Parsed> {
    let arguments = source.arguments();
    let name = arguments.first()?.to_str()?;
    if !names().iter().any(|known| known == name) {
        return None;
    }
    let line = [OsString::from("orlop")].into_iter().chain(arguments);
    match CommandLine::try_parse_from(line) {
        Ok(CommandLine { mut command }) => {
            if let Some(store) = command.store() {
                let variables = variables_and_file(source, problems);
                store.complete(&variables, problems);
                if let Some(splits) = command.splits() {
                    splits.complete(&variables, problems);
                }
            }
            Some(Parsed::Run(Box::new(command)))
        }
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            Some(Parsed::Print(error.to_string()))
        }
        Err(error) => {
            let text = error.to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            text.lines().filter(|line| !line.is_empty()).for_each(|line| problems.add(line));
            Some(Parsed::Print(String::new()))
        }
    }
}

/// Runs a command to its end.
pub fn operate(command: &OperatorCommand) -> ExitCode {
    // Opening a data directory takes two for each segment: the usual 1,024 end at 16 GiB.
    crate::raise_open_files();
    match command {
        OperatorCommand::Backup(arguments) => block_on(backup::run(arguments), 1),
        OperatorCommand::Check(arguments) => block_on(check::run(arguments), check::UNCHECKED),
        OperatorCommand::Completions(arguments) => console::print(&completions::script(arguments)),
        OperatorCommand::Decode(arguments) => dump::decode(arguments),
        OperatorCommand::Dump(arguments) => block_on(dump::run(arguments), dump::UNREAD),
        OperatorCommand::Export(arguments) => block_on(export::run(arguments), 1),
        OperatorCommand::Import(arguments) => block_on(import::run(arguments).map(end), 1),
        OperatorCommand::Log(arguments) => block_on(log::run(arguments).map(end), 1),
        OperatorCommand::Man(arguments) => end(man::run(arguments)),
        OperatorCommand::Partition(arguments) => block_on(partition::run(arguments), 1),
        OperatorCommand::Migrate(arguments) => block_on(migrate::run(arguments), 1),
        OperatorCommand::Restore(arguments) => block_on(restore::run(arguments), 1),
        OperatorCommand::Top(arguments) => block_on(top::run(arguments), 1),
    }
}

/// Runs a command on a runtime of its own. Where there is none to be had, the exit code is `failed`.
fn block_on(command: impl Future<Output = ExitCode>, failed: u8) -> ExitCode {
    match tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build() {
        // Boxed, so that the runtime is compiled once for all commands.
        Ok(runtime) => runtime.block_on(command.boxed_local()),
        Err(error) => console::complain_with(failed, &format!("the command cannot be set up: {error}")),
    }
}

fn end(done: Result<(), impl std::fmt::Display>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => console::complain(&failure),
    }
}

/// Takes the data directory and the key prefix from the environment, where they were left out and it has them.
fn complete(
    (data_dir, key_prefix): (&mut Option<PathBuf>, &mut Option<KeySpace>),
    variables: &[(OsString, OsString)],
    problems: &mut Problems,
) {
    let set = |name| variable(variables, name);
    if data_dir.is_none() {
        *data_dir = Some(set("ORLOP_DATA_DIR").map_or_else(|| "./orlop-data".into(), PathBuf::from));
    }
    if let (None, Some(prefix)) = (&key_prefix, set("ORLOP_KEY_PREFIX")) {
        match key_space(&prefix.to_string_lossy()) {
            Ok(space) => *key_prefix = Some(space),
            Err(reason) => problems.add(format_args!("ORLOP_KEY_PREFIX: {reason}")),
        }
    }
}

/// The value of a variable that is set and not empty.
fn variable<'v>(variables: &'v [(OsString, OsString)], name: &str) -> Option<&'v OsString> {
    variables.iter().find(|(variable, value)| variable == name && !value.is_empty()).map(|(_, value)| value)
}

/// Reads a key prefix for clap.
fn key_space(prefix: &str) -> Result<KeySpace, String> {
    KeySpace::new(prefix).map_err(|error| error.to_string())
}
