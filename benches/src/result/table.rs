use std::fmt::Write as _;

use super::{Measurement, Results};

/// The tables of a run, one for each row, with the median of the rounds and, of throughput, latency and CPU time, the least and
/// the most. Markdown, so that it can be pasted.
pub(crate) fn table(results: &Results) -> String {
    let mut text = String::new();
    for row in results.rows() {
        // Writing to a string cannot fail.
        let _ = write!(text, "\n### {row}\n\n{HEAD}");
        for system in results.systems() {
            if results.rounds(row, system).next().is_some() {
                text.push_str(&line(results, row, system));
            }
        }
        for missing in results.missing.iter().filter(|missing| missing.row == row) {
            let _ = writeln!(text, "\n{}: {}", missing.system, missing.reason);
        }
    }
    let rows = results.rows();
    for missing in results.missing.iter().filter(|missing| !rows.contains(&missing.row.as_str())) {
        let _ = writeln!(text, "\n{}, {}: {}", missing.row, missing.system, missing.reason);
    }
    let (before, after) = results.load_average;
    let _ = writeln!(
        text,
        "\n{} processors, load average {before} before and {after} after; {}.\n\
         CPU: µs per operation, of the server and of the load generator.",
        results.processors, results.scale
    );
    text
}

const HEAD: &str = "\
| system | operations/s | p50 ms | p99 ms | p99.9 ms | server CPU | generator CPU | RSS MiB | peak + MiB | written B | more |
|---|---|---|---|---|---|---|---|---|---|---|
";

fn line(results: &Results, row: &str, system: &str) -> String {
    let with_spread = |number: &dyn Fn(&Measurement) -> Option<f64>, digits: usize| {
        results.spread(row, system, number).map_or_else(dash, |spread| {
            format!("{:.digits$} ({:.digits$}–{:.digits$})", spread.median, spread.min, spread.max)
        })
    };
    let millis = |number: &dyn Fn(&Measurement) -> u64| {
        with_spread(&|measured| Some(number(measured) as f64 / 1000.0), 2)
    };
    let store = with_spread(&|measured| measured.store_cpu_us, 1);
    let server = with_spread(&|measured| measured.server_cpu_us, 1);
    let server = if store == dash() { server } else { format!("{server} + store {store}") };
    format!(
        "| {system} | {} | {} | {} | {} | {server} | {} | {} | {} | {} | {} |\n",
        with_spread(&|measured| Some(measured.throughput()), 0),
        millis(&|measured| measured.p50_us),
        millis(&|measured| measured.p99_us),
        millis(&|measured| measured.p999_us),
        with_spread(&|measured| Some(measured.generator_cpu_us), 1),
        with_spread(&|measured| measured.rss_mib, 0),
        with_spread(&|measured| measured.rss_extra_mib, 0),
        with_spread(&|measured| measured.written_bytes, 0),
        more(results, row, system),
    )
}

/// What only this row has, and what it has read from the disk if any round has.
fn more(results: &Results, row: &str, system: &str) -> String {
    let names =
        results.rounds(row, system).next().map(|first| first.extra.keys().cloned().collect::<Vec<_>>());
    let numbers = names.unwrap_or_default().into_iter().filter_map(|name| {
        let spread = results.spread(row, system, |measured| measured.extra.get(&name).copied())?;
        // Of a takeover tenths of a second would say nothing.
        Some(format!("{name} {}", spread.text(if spread.max < 10.0 { 2 } else { 1 })))
    });
    let read = results.spread(row, system, |measured| measured.read_bytes).filter(|read| read.max >= 1.0);
    numbers
        .chain(read.map(|read| format!("B read from the disk {}", read.text(0))))
        .collect::<Vec<_>>()
        .join(", ")
}

fn dash() -> String {
    "–".into()
}

#[cfg(test)]
mod tests {
    use super::super::Missing;
    use super::super::tests::results;
    use super::*;

    #[test]
    fn a_row_shows_medians_and_their_spread_and_what_is_missing() {
        let mut results = results(&[("orlop", &[(10, 1.0), (30, 3.0), (20, 2.0)]), ("etcd", &[(5, 9.0)])]);
        results.measurements[0].extra.insert("objects/s".into(), 7.0);
        results.measurements[1].extra.insert("objects/s".into(), 12.0);
        let missing = Missing { row: "list/paged".into(), system: "kine".into(), reason: "no time".into() };
        results.missing.push(missing);
        let text = table(&results);
        let latencies = "0.00 (0.00–0.00) | ".repeat(3);
        assert!(text.contains(&format!("| orlop | 20 (10–30) | {latencies}2.0 (1.0–3.0) |")), "{text}");
        assert!(text.contains("| objects/s 9.5 (7.0–12.0) |"), "{text}");
        assert!(text.contains("| etcd | 5 (5–5) |"), "{text}");
        assert!(text.contains("list/paged, kine: no time"), "{text}");
    }

    #[test]
    fn a_row_says_so_when_any_of_its_rounds_has_read_from_the_disk() {
        let mut results = results(&[("orlop", &[(1, 1.0); 3])]);
        results.measurements.iter_mut().for_each(|measured| measured.read_bytes = Some(0.0));
        assert_eq!(more(&results, &results.measurements[0].row, "orlop"), "");
        results.measurements[1].read_bytes = Some(900.0);
        assert_eq!(more(&results, &results.measurements[0].row, "orlop"), "B read from the disk 0 (0–900)");
    }
}
