//! What the documents show of the runs in `results`: their tables and plots are made here, and a test fails where one differs.

use std::fs;
use std::path::{Path, PathBuf};

use super::{Measurement, Over, Results, goals, growth, plot, table};

/// The rows that are shown first, and what they are called there.
const SINGLE: [(&str, &str); 10] = [
    ("create/512b-300c", "create, 300 clients"),
    ("update/512b-300c", "update"),
    ("get/512b-300c", "get"),
    ("delete/512b-300c", "delete"),
    ("create/512b-1c", "create, 1 client"),
    ("create/512b-16c", "create, 16 clients"),
    ("create/512b-1000c", "create, 1,000 clients"),
    ("create/2k-300c", "create of 2 KiB, 300 clients"),
    ("create/10k-300c", "create of 10 KiB"),
    ("node-lease/300c", "lease objects of 100,000 nodes, updated in turn"),
];
const SEVERAL: [(&str, &str); 12] = [
    ("list/alone", "list in pages of 500"),
    ("list/updates", "list under 2,000 updates/s"),
    ("stream/alone", "RangeStream"),
    ("stream/updates", "RangeStream under 2,000 updates/s"),
    ("count/16c", "count of all pods, 16 clients"),
    ("probe/16c", "probe for a consistent read, 16 clients"),
    ("watch/1", "1 watcher"),
    ("watch/10", "10 watchers"),
    ("watch/100", "100 watchers"),
    ("watch/updates-100", "100 watchers of updates, with the value before"),
    ("watch/1000", "1,000 watchers"),
    ("watch-start/1c", "a watch from an old revision"),
];
const IN_README: [(&str, &str); 5] = [
    ("create/512b-300c", "creates a second, durable"),
    ("update/512b-300c", "updates a second, durable"),
    ("get/512b-300c", "reads a second"),
    ("list/alone", "objects a second of a list in pages, 150,000 pods"),
    ("stream/alone", "of the same list as one stream"),
];

const IN_WHY: [(&str, &str); 5] = [
    (
        "list/updates",
        "**Lists.** CPU for each object of a list in pages of 500, while 2,000 updates a second are written",
    ),
    ("count/16c", "**Counts.** CPU for counting 150,000 pods"),
    ("watch/1000", "**Watches.** CPU for each event, with 1,000 watchers of it"),
    ("watch-start/1c", "**Catching up.** CPU for each event of a watch from an old revision"),
    ("node-lease/300c", "**Leases of nodes.** CPU for an update, 100,000 objects in turn"),
];
/// With the rates of KubeBrain and of its etcd, of `docs/benchmark.md` in KubeBrain's repository.
const KUBEBRAIN: [(&str, &str, f64, f64); 3] = [
    ("kubebrain/insert", "insert", 28_645.0, 10_701.0),
    ("kubebrain/insert-read", "insert and read, together", 30_428.0, 17_200.0),
    ("kubebrain/delete", "delete", 4_889.0, 10_858.0),
];
const STALLS: [(&str, &str); 4] = [
    ("expiry/updates", "100,000 keys of 100 leases expire at once"),
    ("expiry/small-leases", "100,000 leases of one key do"),
    ("compaction/updates", "compaction every 30 s"),
    ("compaction/pods", "one that frees two versions of 150,000 pods"),
];
const BELOW: [(&str, &str); 3] = [
    ("raw/records", "making the records, which the next two include"),
    ("raw/append", "appended to a file, and fdatasync; a small one over zeros, as the engine's"),
    ("raw/engine", "the embedded engine, with its index and its upkeep"),
];
const RANGES: [(&str, &str); 4] = [
    ("range/10000", "pages of 10,000"),
    ("range/updates", "the same under 2,000 updates/s"),
    ("range/all", "all in one answer"),
    ("range/all-4c", "for four clients at once"),
];
const LATENCIES: [(&str, &str); 6] = [
    ("quiet/create", "a create by itself"),
    ("quiet/conflict", "one that is refused"),
    ("quiet/get", "a get"),
    ("busy/create", "one of 1,000 creates a second"),
    ("busy/event", "until a watcher at each server has it"),
    ("busy/get", "a get beside them"),
];
const PAIR: [&str; 3] = ["", "Orlop", "etcd"];

type Number = fn(&Measurement) -> Option<f64>;

fn path(in_project: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(in_project)
}

fn kept(run: &str) -> Results {
    Results::read(&path(&format!("benches/results/{run}.json"))).unwrap()
}

/// Writes anew each file that has another text than this, and fails then.
fn have<const N: usize>(files: [(&str, String); N]) {
    let mut stale = Vec::new();
    for (file, text) in files {
        if fs::read_to_string(path(file)).unwrap_or_default() != text {
            fs::write(path(file), text).unwrap();
            stale.push(file);
        }
    }
    assert!(
        stale.is_empty(),
        "{stale:?} were not up to date. They were written anew: look at them, and at the text around."
    );
}

/// The page with these tables: each stands behind a comment with its name, up to the next empty line.
fn with_tables(file: &str, tables: &[(&str, String)]) -> String {
    tables.iter().fold(fs::read_to_string(path(file)).unwrap(), |page, (name, table)| {
        let mark = format!("<!-- {name}: made of benches/results by a test -->\n\n");
        let (before, rest) = page.split_once(&mark).unwrap_or_else(|| panic!("{file} lacks {mark}"));
        format!("{before}{mark}{table}\n{}", rest.split_once("\n\n").unwrap().1)
    })
}

fn markdown(head: &[String], lines: impl Iterator<Item = Vec<String>>) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let lines: String = lines.map(|cells| line(&cells)).collect();
    format!("{}{}|\n{lines}", line(head), "|---".repeat(head.len()))
}

/// As 36,810.
fn grouped(number: f64) -> String {
    let number = number.round() as u64;
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands as f64), number % 1000),
    }
}

impl Results {
    fn cpu(&self, row: &str, system: &str) -> String {
        self.spread(row, system, |it| it.server_cpu_us).map(|cpu| cpu.text(1)).unwrap_or_default()
    }

    fn rate(&self, row: &str, system: &str) -> String {
        let rate = self.spread(row, system, |it| Some(it.throughput()));
        rate.map(|rate| grouped(rate.median)).unwrap_or_default()
    }

    /// CPU time and rate of each system in each row.
    fn side_by_side(&self, rows: &[(&str, &str)], systems: &[(&str, &str)]) -> String {
        let head = systems.iter().flat_map(|(_, name)| [format!("{name}: CPU µs"), "a second".to_owned()]);
        let line = |(row, name): &(&str, &str)| {
            let cells =
                systems.iter().flat_map(|(system, _)| [self.cpu(row, system), self.rate(row, system)]);
            std::iter::once(name.to_string()).chain(cells).collect()
        };
        markdown(&std::iter::once(String::new()).chain(head).collect::<Vec<_>>(), rows.iter().map(line))
    }

    /// CPU time and rate of every store in every row, and seconds of starts.
    fn of_every_store(&self) -> String {
        let stores = [("orlop", "Orlop"), ("etcd", "etcd"), ("kine", "kine"), ("tikv-3", "three on TiKV")];
        let cell = |row: &str, system| {
            let median = |number: Number| Some(self.spread(row, system, number)?.median);
            let extra = |name| Some(self.spread(row, system, |it| it.extra.get(name).copied())?.median);
            match (extra("start s"), extra("worst p99.9 ms, quiet").zip(extra("worst p99.9 ms, then"))) {
                (Some(seconds), _) => Some(format!("{seconds:.2} s")),
                (_, Some((quiet, then))) => Some(format!("{}, then {} ms", grouped(quiet), grouped(then))),
                _ => Some(format!("{:.1} µs, {}/s", median(|it| it.server_cpu_us)?, self.rate(row, system))),
            }
        };
        let line = |row: &str| {
            let cells = stores.map(|(system, _)| cell(row, system).unwrap_or_default());
            std::iter::once(format!("`{row}`")).chain(cells).collect()
        };
        let head: Vec<_> =
            std::iter::once("").chain(stores.map(|(_, name)| name)).map(String::from).collect();
        markdown(&head, self.rows().into_iter().map(line))
    }

    /// CPU time of each load by the number of keys, for each system behind its heading.
    fn by_size(&self, systems: &[(&str, &str)]) -> String {
        let rows = self.rows();
        let parts = || rows.iter().filter_map(|row| row.strip_prefix("size-")?.split_once('/'));
        let (loads, sizes) = (super::firsts(parts().map(|it| it.0)), super::firsts(parts().map(|it| it.1)));
        let columns = || systems.iter().flat_map(|system| sizes.iter().map(move |size| (system, size)));
        let line = |load: &&str| {
            let cells = columns().map(|((system, _), size)| self.cpu(&format!("size-{load}/{size}"), system));
            std::iter::once(load.to_string()).chain(cells).collect()
        };
        let head = columns().map(|((_, heading), size)| format!("{heading}{size}"));
        markdown(&Vec::from_iter(std::iter::once("keys".to_owned()).chain(head)), loads.iter().map(line))
    }

    fn beside_kubebrain(&self) -> String {
        let line = |(row, name, published, its_etcd): (&str, &str, f64, f64)| {
            let rate = |system| self.spread(row, system, |it| Some(it.throughput())).unwrap().median;
            let beside = |rate: f64, etcd: f64| format!("{} ({:.1} ×)", grouped(rate), rate / etcd);
            let [embedded, fleet] = ["orlop", "tikv-3"].map(|system| beside(rate(system), rate("etcd")));
            vec![
                name.to_owned(),
                beside(published, its_etcd),
                grouped(its_etcd),
                embedded,
                fleet,
                self.rate(row, "etcd"),
            ]
        };
        let head = ["", "KubeBrain, published", "its etcd", "Orlop", "three on the TiKV test server", "etcd"];
        markdown(&head.map(String::from), KUBEBRAIN.into_iter().map(line))
    }

    /// The worst p99.9 of a second, before an expiry or a compaction and from then on.
    fn stalls(&self) -> String {
        let line = |(row, name): (&str, &str)| {
            let worst = |system| {
                ["worst p99.9 ms, quiet", "worst p99.9 ms, then"]
                    .map(|when| self.spread(row, system, |it| it.extra.get(when).copied()).unwrap().text(0))
            };
            std::iter::once(name.to_owned()).chain(worst("orlop")).chain(worst("etcd")).collect()
        };
        markdown(
            &["", "Orlop: before", "then", "etcd: before", "then"].map(String::from),
            STALLS.into_iter().map(line),
        )
    }

    /// Rate and extra memory of long answers.
    fn ranges(&self) -> String {
        let line = |(row, name): (&str, &str)| {
            let cells = |system| {
                [self.rate(row, system), self.spread(row, system, |it| it.rss_extra_mib).unwrap().text(0)]
            };
            std::iter::once(name.to_owned()).chain(cells("orlop")).chain(cells("etcd")).collect()
        };
        let head = ["", "Orlop: objects a second", "extra MiB", "etcd: objects a second", "extra MiB"];
        markdown(&head.map(String::from), RANGES.into_iter().map(line))
    }

    /// CPU time of what the bench does by itself, without a server.
    fn below(&self) -> String {
        let line = |(load, name): (&str, &str)| {
            let cpu =
                |batch: u32| self.spread(&format!("{load}-{batch}"), "floor", |it| Some(it.generator_cpu_us));
            vec![name.to_owned(), cpu(1).unwrap().text(1), cpu(128).unwrap().text(1)]
        };
        markdown(&["", "batches of 1", "batches of 128"].map(String::from), BELOW.into_iter().map(line))
    }

    /// A line with a number of Orlop and of etcd.
    fn pair(&self, (row, name): (&str, &str), number: Number, text: fn(f64) -> String) -> Vec<String> {
        let cell = |system| text(self.spread(row, system, number).unwrap().median);
        vec![name.to_owned(), cell("orlop"), cell("etcd")]
    }

    fn start(&self) -> Vec<String> {
        let row = ("start/clean", "start with 1,000,000 keys");
        self.pair(row, |it| Some(it.seconds), |seconds| format!("{seconds:.1} s"))
    }

    /// On a slow disk.
    fn for_volume(&self) -> String {
        let seconds = |seconds| format!("{seconds:.1} s");
        let rates = [
            ("create/512b-1c", "creates a second, one client"),
            ("create/512b-300c", "300 clients"),
            ("update/2k-300c", "updates of 2 KiB a second"),
        ];
        let start = ("reboot/stream", "**after a reboot**: the start with 150,000 pods");
        let beside = ("reboot/stream", "p99 of 2,000 updates a second beside that stream, ms");
        let took = |row| self.pair(row, |it| Some(it.seconds), seconds);
        let cold = [
            self.pair(start, |it| it.extra.get("start s").copied(), seconds),
            took(("reboot/range", "then all of them in pages of 10,000")),
            took(("reboot/stream", "or as a stream")),
            self.pair(beside, |it| it.extra.get("their p99 ms").copied(), grouped),
            took(("reboot/get-300c", "or one by one, by 300 clients")),
            took(("reboot/start", "the start with 1,000,000 keys, one round")),
        ];
        let rates = rates.map(|row| self.pair(row, |it| Some(it.throughput()), grouped));
        markdown(&PAIR.map(String::from), rates.into_iter().chain(cold))
    }

    fn for_readme(&self) -> String {
        let rates = IN_README.map(|row| self.pair(row, |it| Some(it.throughput()), grouped));
        markdown(&PAIR.map(String::from), rates.into_iter().chain([self.start()]))
    }

    fn for_why(&self) -> String {
        let micros = |us| if us < 100.0 { format!("{us:.1} µs") } else { format!("{} µs", grouped(us)) };
        let cpu = IN_WHY.map(|row| self.pair(row, |it| it.server_cpu_us, micros));
        let row = ("start/clean", "memory after that start");
        let memory = self.pair(row, |it| it.rss_mib, |mib| format!("{} MiB", grouped(mib)));
        markdown(&PAIR.map(String::from), cpu.into_iter().chain([self.start(), memory]))
    }
}

/// Rates and CPU times of fleets on the real TiKV.
fn on_real_tikv() -> String {
    let (one, many) = (kept("real"), kept("regions"));
    let cell = |row, (run, system): (&Results, &str)| {
        let median = |number: Number| run.spread(row, system, number).map(|cpu| grouped(cpu.median));
        let of_store = median(|it| it.store_cpu_us).map(|cpu| format!(" + {cpu}")).unwrap_or_default();
        Some(format!("{}/s, {}{of_store} µs", run.rate(row, system), median(|it| it.server_cpu_us)?))
    };
    let line = |&(row, name): &(&'static str, &str)| {
        let columns = [(&one, "etcd"), (&one, "tikv-1"), (&one, "tikv-3"), (&many, "tikv-1")];
        std::iter::once(name.to_owned())
            .chain(columns.map(|column| cell(row, column).unwrap_or_default()))
            .collect()
    };
    let head = ["", "etcd", "1 server", "3 servers", "1 server, 1,000 regions"];
    markdown(&head.map(String::from), SINGLE[..5].iter().map(line))
}

/// Latencies of a fleet and of as many members of etcd, by the round trip between them.
fn over_a_network() -> String {
    let runs = [kept("2ms"), kept("20ms")];
    let line = |(row, name): (&str, &str)| {
        let cell = |run: &Results, system| {
            let millis = |number: Number| grouped(run.spread(row, system, number).unwrap().median / 1000.0);
            format!("{}, {}", millis(|it| Some(it.p50_us as f64)), millis(|it| Some(it.p99_us as f64)))
        };
        let cells = runs.iter().flat_map(|run| [cell(run, "tikv-3"), cell(run, "etcd-3")]);
        std::iter::once(name.to_owned()).chain(cells).collect()
    };
    let head = ["", "round trips of 2 ms: Orlop", "etcd", "of 20 ms: Orlop", "etcd"];
    markdown(&head.map(String::from), LATENCIES.into_iter().map(line))
}

#[test]
fn the_tables_of_the_documents_are_those_of_the_run() {
    let (run, background) = (kept("default"), kept("background"));
    let stores = [("orlop", "Orlop"), ("etcd", "etcd")];
    let fleets = [("tikv-1", "1 server"), ("tikv-2", "2"), ("tikv-3", "3"), ("tikv-4", "4")];
    let together = [("watch-start/together", "an event delivered")];
    let tables = [
        ("goals", goals(&run)),
        ("since", goals(&kept("since"))),
        ("objects", run.side_by_side(&SINGLE, &[("floor", "floor"), stores[0], stores[1], ("kine", "kine")])),
        ("lists", run.side_by_side(&SEVERAL, &stores)),
        ("ranges", kept("ranges").ranges()),
        ("fleets", run.side_by_side(&SINGLE[..4], &fleets)),
        ("partitions-goals", goals(&kept("by-partitions"))),
        ("fleet-sizes", kept("fleet-sizes").by_size(&[("tikv-1", "1 server: "), ("tikv-3", "3: ")])),
        ("both-sizes", kept("sizes").by_size(&[("orlop", "1 partition: "), ("orlop-1000", "1,000: ")])),
        ("both-sizes-goals", goals(&kept("sizes"))),
        ("kubebrain", run.beside_kubebrain()),
        ("stalls", background.stalls()),
        ("stalls-goals", goals(&background)),
        ("volume", kept("volume").for_volume()),
        ("below", run.below()),
        ("every", kept("every").of_every_store()),
        ("further", kept("further").of_every_store()),
        ("rest", kept("rest").of_every_store()),
        ("every-goals", goals(&kept("every"))),
        ("further-goals", goals(&kept("further"))),
        (
            "together",
            kept("together").side_by_side(&together, &[stores[0], stores[1], ("tikv-3", "three on TiKV")]),
        ),
    ];
    let all = "# All rows of the bench\n\nThe run that [performance](performance.md) tells of, as the bench prints it: medians, with the least and the most.\n";
    have([
        ("README.md", with_tables("README.md", &[("speed", run.for_readme())])),
        ("docs/why.md", with_tables("docs/why.md", &[("speed", run.for_why())])),
        (
            "docs/tikv.md",
            with_tables("docs/tikv.md", &[("real", on_real_tikv()), ("network", over_a_network())]),
        ),
        ("docs/performance.md", with_tables("docs/performance.md", &tables)),
        ("docs/bench-rows.md", format!("{all}{}", table(&run).replace("\n### ", "\n## "))),
    ]);
}

#[test]
fn the_plots_of_the_documents_are_those_of_the_run() {
    let drawn = |draw: &dyn Fn(&Path)| {
        let file = tempfile::NamedTempFile::new().unwrap();
        draw(file.path());
        fs::read_to_string(file.path()).unwrap()
    };
    let (sizes, partitions, mut few) = (kept("sizes"), kept("by-partitions"), kept("default"));
    // Beside the bars of kine nothing would be seen of the others.
    let is_shown = |it: &Measurement| ["floor", "orlop", "etcd"].contains(&it.system.as_str());
    few.measurements.retain(|it| is_shown(it) && IN_README.iter().any(|(row, _)| it.row == *row));
    have([
        ("docs/performance.svg", drawn(&|file| plot(&few, file).unwrap())),
        ("docs/sizes.svg", drawn(&|file| assert!(growth(&sizes, Over::Keys, file).unwrap()))),
        ("docs/partitions.svg", drawn(&|file| assert!(growth(&partitions, Over::Partitions, file).unwrap()))),
    ]);
}
