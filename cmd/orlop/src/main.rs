//! The program `orlop`: what it is told becomes a configuration, and the configuration a server.

mod allocator;

use std::process::ExitCode;

use node::config::{self, Command, Config};
use node::{console, log};

fn main() -> ExitCode {
    match config::read(&config::Process) {
        Ok(Command::Serve(config)) => allocator::purging(|| serve(&config)),
        Ok(Command::Print(text)) => console::print(&text),
        Ok(Command::Operate(command)) => allocator::purging(|| node::operate(&command)),
        Err(problems) => console::refuse(&problems),
    }
}

fn serve(config: &Config) -> ExitCode {
    log::take_panics();
    let code = match node::run(config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            // Where it was not started yet.
            log::start(config.log, None);
            console::fail(config.log, &reason)
        }
    };
    log::flush();
    code
}
