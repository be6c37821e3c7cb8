//! The numbers that Orlop is meant to reach.

use super::Bound::{AtLeast, AtMost};
use super::{Goal, Measurement, Round};
use crate::system::System;

/// "The same" cost may be so many times the other one.
const FLAT: f64 = 1.2;

pub(super) const GOALS: &[Goal] = &[
    Goal {
        what: "CPU of a write, × etcd's",
        bound: AtMost(1.0 / 3.0),
        is_for: writes_of_many,
        number: |round| round.times("etcd", cpu),
    },
    Goal {
        what: "CPU of a write, × the floor's",
        bound: AtMost(1.5),
        is_for: writes_of_many,
        number: |round| round.times("floor", cpu),
    },
    Goal {
        what: "writes a second, × etcd's",
        bound: AtLeast(2.5),
        is_for: writes_of_many,
        number: |round| round.times("etcd", rate),
    },
    Goal {
        what: "p99 of a write, × etcd's",
        bound: AtMost(0.5),
        is_for: writes_of_many,
        number: |round| round.times("etcd", |it| Some(it.p99_us as f64)),
    },
    Goal {
        what: "deletes a second, × updates",
        bound: AtLeast(1.0),
        is_for: |it| writes_of_many(it) && it.row.starts_with("delete/"),
        number: |round| round.times_row(&round.measured.row.replace("delete", "update"), rate),
    },
    Goal {
        what: "p50 of one client's put, × etcd's",
        bound: AtMost(1.0),
        is_for: puts_of_one,
        number: |round| round.times("etcd", |it| Some(it.p50_us as f64)),
    },
    Goal {
        what: "p50 of one client's put, × an fsync and a call of the floor",
        bound: AtMost(1.3),
        is_for: |it| puts_of_one(it) && it.row.contains("/512b"),
        number: |round| {
            let call = round.beside(&round.measured.row, "floor")?;
            let fsync = round.beside("raw/append-1", "floor")?;
            Some(round.measured.p50_us as f64 / (call.p50_us + fsync.p50_us) as f64)
        },
    },
    Goal {
        what: "CPU of a get, × etcd's",
        bound: AtMost(0.5),
        is_for: gets_of_many,
        number: |round| round.times("etcd", cpu),
    },
    Goal {
        what: "CPU of a get, × the floor's",
        bound: AtMost(1.25),
        is_for: gets_of_many,
        number: |round| round.times("floor", cpu),
    },
    Goal {
        what: "CPU of a get of a hot object, × the floor's",
        bound: AtMost(1.25),
        is_for: |it| is_of(it, &["hot/"]) && has_many_clients(it),
        number: |round| round.times("floor", cpu),
    },
    Goal {
        what: "gets a second, × etcd's",
        bound: AtLeast(2.0),
        is_for: gets_of_many,
        number: |round| round.times("etcd", rate),
    },
    Goal {
        what: "objects a second of a list or stream, × etcd's",
        bound: AtLeast(3.0),
        is_for: lists,
        number: |round| round.times("etcd", rate),
    },
    Goal {
        what: "extra memory of a repeated list or stream, × etcd's",
        bound: AtMost(0.25),
        is_for: lists,
        number: |round| {
            let of_etcd = round.beside(&round.measured.row, "etcd")?.rss_extra_mib?;
            // It may be nothing, which would give no ratio.
            Some(round.measured.rss_extra_mib? / of_etcd.max(1.0))
        },
    },
    Goal {
        what: "updates a second beside a list, × without",
        bound: AtLeast(0.8),
        is_for: lists,
        number: |round| Some(extra(round.measured, "updates/s")? / updates_alone(round)?.throughput()),
    },
    Goal {
        what: "their p99, × without",
        bound: AtMost(2.0),
        is_for: lists,
        number: |round| {
            Some(extra(round.measured, "their p99 ms")? * 1000.0 / updates_alone(round)?.p99_us as f64)
        },
    },
    Goal {
        what: "events for a CPU second with 100 watchers or more, × etcd's",
        bound: AtLeast(4.0),
        is_for: |it| is_of(it, &["watch/100", "watch/updates-100"]),
        number: |round| round.times("etcd", |it| Some(1.0 / cpu(it)?)),
    },
    Goal {
        what: "KiB of an idle watcher",
        bound: AtMost(4.0),
        is_for: |it| is_of(it, &["watch-idle/"]),
        number: |round| extra(round.measured, "KiB/watcher"),
    },
    Goal {
        what: "worst p99.9 of a second in compaction or expiry, × before",
        bound: AtMost(2.0),
        is_for: |it| is_of(it, &["compaction/", "expiry/"]),
        number: |Round { measured, is_incomplete, .. }| {
            // What is put off is not felt.
            if extra(measured, "keys left when the updates end").is_some_and(|left| left > 0.0) {
                is_incomplete.set(true);
            }
            Some(extra(measured, "worst p99.9 ms, then")? / extra(measured, "worst p99.9 ms, quiet")?)
        },
    },
    Goal {
        what: "resident memory when the keys are written, × etcd's",
        bound: AtMost(0.5),
        is_for: |it| is_of(it, &["start/clean"]),
        number: |round| round.times("etcd", |it| extra(it, "RSS MiB when filled")),
    },
    Goal {
        what: "resident memory after a start, without mapped files, × etcd's",
        bound: AtMost(0.5),
        is_for: |it| is_of(it, &["start/"]),
        // What etcd has mapped, Orlop has in the system's cache, where it would not count.
        number: |round| round.times("etcd", |it| extra(it, "RSS MiB, without files")),
    },
    Goal {
        what: "disk, × keys and values",
        bound: AtMost(1.2),
        is_for: |it| is_of(it, &["start/clean", "compaction/pods"]),
        number: |Round { measured, .. }| {
            Some(extra(measured, "disk MiB, given back")? / extra(measured, "keys and values MiB")?)
        },
    },
    Goal {
        what: "seconds of a start",
        bound: AtMost(2.0),
        is_for: |it| is_of(it, &["start/"]),
        number: |round| extra(round.measured, "start s"),
    },
    Goal {
        what: "CPU µs of the embedded engine for a write, without making the records",
        bound: AtMost(6.0),
        is_for: |it| it.row == "raw/engine-128",
        number: |round| {
            Some(round.measured.generator_cpu_us - round.beside("raw/records-128", "floor")?.generator_cpu_us)
        },
    },
    Goal {
        what: "creates a second through TiKV, × plain transactions",
        bound: AtLeast(0.7),
        is_for: |it| creates_on_tikv(it) && it.system == "tikv-1",
        number: |round| round.times_row("raw/tikv", rate),
    },
    Goal {
        what: "CPU of a create in a fleet, × the embedded one's and the TiKV client's",
        bound: AtMost(1.3),
        is_for: creates_on_tikv,
        number: |round| {
            let embedded = cpu(round.beside(&round.measured.row, "orlop")?)?;
            Some(cpu(round.measured)? / (embedded + round.beside("raw/tikv", "tikv-1")?.generator_cpu_us))
        },
    },
    Goal {
        what: "CPU of a create in a fleet, × with one server",
        bound: AtMost(FLAT),
        is_for: |it| creates_on_tikv(it) && is_of_several(it),
        number: |round| round.times("tikv-1", cpu),
    },
    Goal {
        what: "seconds that a client waits when a server stops",
        bound: AtMost(0.2),
        is_for: |it| it.row.starts_with("takeover/") && it.row.ends_with("planned") && is_of_several(it),
        number: |round| extra(round.measured, "longest wait s"),
    },
    Goal {
        what: "seconds that a client waits when a server is killed",
        bound: AtMost(3.0),
        is_for: |it| it.row.starts_with("takeover/") && it.row.ends_with("killed") && is_of_several(it),
        number: |round| extra(round.measured, "longest wait s"),
    },
    Goal {
        what: "CPU of an operation with more keys, × with 10,000",
        bound: AtMost(FLAT),
        is_for: |it| is_of(it, &["size-"]) && !it.row.ends_with("/10k"),
        number: |round| round.times_row(&format!("{}/10k", round.measured.row.split_once('/')?.0), cpu),
    },
    Goal {
        what: "CPU of an operation with more partitions, × with one",
        bound: AtMost(FLAT),
        is_for: |it| it.row.starts_with("size-") && it.system.starts_with("orlop-"),
        number: |round| round.times("orlop", cpu),
    },
    Goal {
        what: "CPU of an operation on an old server, × on the new one",
        bound: AtMost(FLAT),
        is_for: |it| {
            (it.system == "orlop" || it.system.starts_with("tikv-"))
                && it.row.starts_with("aged-")
                && it.row.ends_with("/old")
        },
        number: |round| round.times_row(&round.measured.row.replace("/old", "/new"), cpu),
    },
];

fn cpu(measured: &Measurement) -> Option<f64> {
    measured.server_cpu_us
}

fn rate(measured: &Measurement) -> Option<f64> {
    Some(measured.throughput())
}

fn extra(measured: &Measurement, name: &str) -> Option<f64> {
    measured.extra.get(name).copied()
}

fn updates_alone(round: Round<'_>) -> Option<&Measurement> {
    round.beside("update-2000/alone", "orlop")
}

/// Whether it is of Orlop on its embedded engine, in a row that begins with one of these.
fn is_of(measured: &Measurement, begins: &[&str]) -> bool {
    measured.system == "orlop" && begins.iter().any(|begin| measured.row.starts_with(begin))
}

fn has_many_clients(measured: &Measurement) -> bool {
    measured.row.ends_with("-300c") || measured.row.ends_with("-1000c")
}

fn writes_of_many(measured: &Measurement) -> bool {
    is_of(measured, &["create/", "update/", "delete/"]) && has_many_clients(measured)
}

fn gets_of_many(measured: &Measurement) -> bool {
    is_of(measured, &["get/"]) && has_many_clients(measured)
}

fn puts_of_one(measured: &Measurement) -> bool {
    is_of(measured, &["create/", "update/"]) && measured.row.ends_with("-1c")
}

fn lists(measured: &Measurement) -> bool {
    is_of(measured, &["list/", "stream/"])
}

fn creates_on_tikv(measured: &Measurement) -> bool {
    measured.row == "create/512b-300c" && measured.system.starts_with("tikv-")
}

fn is_of_several(measured: &Measurement) -> bool {
    System::parse(&measured.system).is_ok_and(|system| system.is_fleet())
}
