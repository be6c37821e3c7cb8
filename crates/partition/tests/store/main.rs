//! A store on the memory engine and the fault wrapper, through its public face; and what it leaves in the engine.

#![expect(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

mod cache;
mod common;
mod compaction;
mod dear;
mod epochs;
mod faults;
mod groups;
mod histories;
mod import;
mod leases;
mod leaving;
mod log_reader;
mod long_histories;
mod migration;
mod model;
mod overdue;
mod owners;
mod ownership;
mod partitions;
mod previous;
mod replica;
mod returns;
mod settling;
mod shared_steps;
mod splits;
mod steps;
mod stored;
mod system;
mod turns;
mod unavailable;
mod visibility;
mod without;
