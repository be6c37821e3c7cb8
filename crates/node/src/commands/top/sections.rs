//! The tables of the view, as text.

use ratatui::layout::Constraint;
use server::observe::{MemberState, WatcherState};

use super::format::{UNKNOWN, bytes, count, rate, seconds};
use super::summary::{Call, Partition, Summary};

/// A table: its first column is the widest, the numbers are on the right.
pub(super) struct Section {
    pub(super) title: &'static str,
    pub(super) columns: Vec<Column>,
    pub(super) rows: Vec<Row>,
}

impl Section {
    /// How wide it has to be drawn for no cell to be cut.
    pub(super) fn full_width(&self) -> usize {
        let (mut fixed, mut shares, mut share_width) = (self.columns.len(), 0, 0);
        for (place, column) in self.columns.iter().enumerate() {
            match column.width_for(place, &self.rows) {
                Constraint::Fill(share) => {
                    shares += usize::from(share);
                    share_width = share_width.max(widest(place, &self.rows).div_ceil(share));
                }
                Constraint::Length(width) => fixed += usize::from(width),
                _ => {}
            }
        }
        fixed + shares * usize::from(share_width)
    }
}

/// The characters of the longest cell at this place.
fn widest(place: usize, rows: &[Row]) -> u16 {
    let widths = rows.iter().filter_map(|row| u16::try_from(row.cells.get(place)?.chars().count()).ok());
    widths.max().unwrap_or(0)
}

pub(super) struct Column {
    pub(super) title: &'static str,
    width: Constraint,
    pub(super) is_number: bool,
}

impl Column {
    /// How wide it is at this place of these rows. A number is never cut: it would lose its first digits.
    pub(super) fn width_for(&self, place: usize, rows: &[Row]) -> Constraint {
        match self.width {
            Constraint::Length(least) if self.is_number => Constraint::Length(least.max(widest(place, rows))),
            width => width,
        }
    }
}

pub(super) struct Row {
    pub(super) cells: Vec<String>,
    /// When not all rows fit, those with the highest are shown.
    pub(super) weight: f64,
}

/// A column of numbers, at least: so that the tables are in line.
const NUMBER: Constraint = Constraint::Length(11);

fn text(title: &'static str, share: u16) -> Column {
    Column { title, width: Constraint::Fill(share), is_number: false }
}

fn number(title: &'static str) -> Column {
    Column { title, width: NUMBER, is_number: true }
}

/// All tables, in the order in which they are shown.
pub(super) fn sections(summary: &Summary) -> Vec<Section> {
    vec![calls(summary), prefixes(summary), partitions(summary), watchers(summary), members(summary)]
}

fn calls(summary: &Summary) -> Section {
    let row = |call: &Call| {
        let lasts = |seconds: String| if call.endless { UNKNOWN.to_owned() } else { seconds };
        let cells = vec![
            call.method.clone(),
            rate(call.per_second),
            rate(call.failed_per_second),
            lasts(seconds(call.latency.p50_seconds)),
            lasts(seconds(call.latency.p99_seconds)),
        ];
        Row { cells, weight: call.per_second.unwrap_or(0.0) }
    };
    Section {
        title: "CALLS",
        columns: vec![text("", 1), number("calls/s"), number("failed/s"), number("p50"), number("p99")],
        rows: summary.calls.iter().map(row).collect(),
    }
}

fn prefixes(summary: &Summary) -> Section {
    let mut found: Vec<(&str, Option<f64>, Option<f64>)> = Vec::new();
    found.extend(summary.hot.writes.iter().map(|hot| (hot.prefix.as_str(), Some(hot.per_second), None)));
    for hot in &summary.hot.reads {
        match found.iter_mut().find(|(prefix, ..)| *prefix == hot.prefix) {
            Some((.., reads)) => *reads = Some(hot.per_second),
            None => found.push((&hot.prefix, None, Some(hot.per_second))),
        }
    }
    let weight = |writes: Option<f64>, reads: Option<f64>| writes.unwrap_or(0.0) + reads.unwrap_or(0.0);
    found.sort_by(|a, b| weight(b.1, b.2).total_cmp(&weight(a.1, a.2)));
    let row = |(prefix, writes, reads): (&str, _, _)| {
        let prefix = if prefix.is_empty() { "(keys without a /)" } else { prefix };
        Row { cells: vec![prefix.to_owned(), rate(writes), rate(reads)], weight: weight(writes, reads) }
    };
    Section {
        title: "HOTTEST PREFIXES",
        columns: vec![text("", 1), number("writes/s"), number("reads/s")],
        rows: found.into_iter().map(row).collect(),
    }
}

fn partitions(summary: &Summary) -> Section {
    let row = |of: &Partition| {
        let keys = match (of.start.as_str(), &of.end) {
            ("", None) => "all keys".to_owned(),
            ("", Some(end)) => format!("before {end}"),
            (start, None) => format!("from {start}"),
            (start, Some(end)) => format!("{start} to {end}"),
        };
        let bytes = of.bytes_per_second.map_or_else(|| UNKNOWN.to_owned(), bytes);
        let cells = vec![
            format!("{:>4}  {keys}", of.id),
            of.owner.clone().unwrap_or_else(|| "nobody".to_owned()),
            rate(of.events_per_second),
            bytes,
            of.revision.map_or_else(|| UNKNOWN.to_owned(), count),
        ];
        Row { cells, weight: of.events_per_second.unwrap_or(0.0) }
    };
    Section {
        title: "PARTITIONS",
        columns: vec![
            text("", 3),
            text("owner", 1),
            number("events/s"),
            number("bytes/s"),
            number("revision"),
        ],
        rows: summary.partitions.iter().map(row).collect(),
    }
}

fn watchers(summary: &Summary) -> Section {
    let row = |slow: &WatcherState| {
        let cells = vec![
            slow.client.clone(),
            slow.prefix.clone(),
            count(slow.revisions),
            count(slow.events),
            bytes(slow.bytes as f64),
            if slow.reads_history { "history".to_owned() } else { "memory".to_owned() },
        ];
        Row { cells, weight: slow.revisions as f64 }
    };
    Section {
        title: "SLOWEST WATCHERS",
        columns: vec![
            text("", 1),
            text("prefix", 1),
            number("behind by"),
            number("events"),
            number("bytes"),
            number("reads"),
        ],
        rows: summary.slowest_watchers.iter().map(row).collect(),
    }
}

fn members(summary: &Summary) -> Section {
    let rows = match &summary.members {
        Some(members) => {
            let leads = |name: &str| if summary.leader.as_deref() == Some(name) { "leads" } else { "" };
            let row = |member: &MemberState| {
                let MemberState { name, id, version, client_urls } = member;
                let urls = client_urls.join(" ");
                let cells = vec![name.clone(), leads(name).to_owned(), id.clone(), version.clone(), urls];
                Row { cells, weight: 0.0 }
            };
            members.iter().map(row).collect()
        }
        None => vec![Row { cells: vec!["only the leader knows them".to_owned()], weight: 0.0 }],
    };
    Section {
        title: "MEMBERS",
        columns: vec![
            text("", 2),
            Column { title: "", width: Constraint::Length(6), is_number: false },
            Column { title: "id", width: Constraint::Length(17), is_number: false },
            Column { title: "version", width: Constraint::Length(9), is_number: false },
            text("clients", 3),
        ],
        rows,
    }
}
