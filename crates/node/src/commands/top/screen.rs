//! The view of a server, drawn on a terminal or into text.

use std::ops::RangeInclusive;

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Row as TableRow, Table, Widget};

use super::format::{bytes, count, rate, seconds};
use super::sections::{Row, Section, sections};
use super::summary::{Latency, Summary};

/// How wide text is that is printed where there is no terminal; wider where a cell would be cut, but not without end.
const TEXT_WIDTHS: RangeInclusive<usize> = 110..=1000;
/// The lines above the tables.
const HEAD_LINES: usize = 6;

/// What is shown.
#[derive(Default)]
pub(super) struct View {
    /// Where the server is.
    pub(super) url: String,
    /// How it is; none before the first answer.
    pub(super) summary: Option<Summary>,
    /// Why it is not known how it is now.
    pub(super) lost: Option<Lost>,
}

/// The server does not answer.
pub(super) struct Lost {
    pub(super) for_seconds: u64,
    pub(super) reason: String,
}

/// Draws the view over the whole area. What does not fit is left out: of each table the rows that matter least.
pub(super) fn draw(view: &View, area: Rect, buffer: &mut Buffer) {
    let mut lines = Lines { left: area, buffer };
    for line in head(view) {
        lines.line(line);
    }
    let Some(summary) = &view.summary else { return };
    let sections = sections(summary);
    // Each has a line for its title, and an empty one above it.
    let room = usize::from(lines.left.height).saturating_sub(2 * sections.len());
    let wanted: Vec<usize> = sections.iter().map(|section| section.rows.len()).collect();
    for (section, rows) in sections.into_iter().zip(shares(&wanted, room)) {
        lines.section(section, rows);
    }
}

/// The whole view as text, with everything in it.
pub(super) fn text(view: &View) -> String {
    let sections = view.summary.as_ref().map(sections).unwrap_or_default();
    let rows: usize = sections.iter().map(|section| section.rows.len() + 2).sum();
    let height = u16::try_from(HEAD_LINES + rows).unwrap_or(u16::MAX);
    let width = sections.iter().map(Section::full_width).fold(*TEXT_WIDTHS.start(), usize::max);
    let area = Rect::new(0, 0, u16::try_from(width.min(*TEXT_WIDTHS.end())).unwrap_or(u16::MAX), height);
    let mut buffer = Buffer::empty(area);
    draw(view, area, &mut buffer);
    lines_of(&buffer)
}

/// What is in a buffer, without what ends a line and is nothing to see.
pub(super) fn lines_of(buffer: &Buffer) -> String {
    let width = usize::from(buffer.area.width).max(1);
    let mut text = String::new();
    for row in buffer.content.chunks(width) {
        let line: String = row.iter().map(|cell| cell.symbol()).collect();
        text.push_str(line.trim_end());
        text.push('\n');
    }
    let end = text.trim_end().len();
    text.truncate(end);
    text.push('\n');
    text
}

fn head(view: &View) -> Vec<Line<'static>> {
    let Some(summary) = &view.summary else {
        let waiting = if view.lost.is_some() { "" } else { "asking ..." };
        return vec![
            vec!["orlop top".bold(), format!("  {}  {waiting}", view.url).into()].into(),
            lost(view),
        ];
    };
    let Summary { name, version, term, revision, keys, engine, watch, .. } = summary;
    let standing = match (summary.leads, &summary.leader) {
        (true, _) => "leads".green(),
        (false, Some(leader)) => format!("follows {leader}, {} behind", count(summary.lag_revisions)).into(),
        (false, None) => "knows nobody who leads".red().bold(),
    };
    let compacted = summary.compacted.map_or_else(|| "never".to_owned(), |at| format!("at {}", count(at)));
    let quota = match engine.quota_bytes {
        0 => "no quota".to_owned(),
        quota => format!("quota {}", bytes(quota as f64)),
    };
    let (total, live) = (bytes(engine.total_bytes as f64), bytes(engine.live_bytes as f64));
    let size = match (engine.size_is_estimate, engine.total_bytes) {
        (false, _) => format!("{total}, {live} live"),
        (true, 0) => "size not known".to_owned(),
        (true, _) => format!("about {total}"),
    };
    vec![
        vec![name.clone().bold(), format!("  {}  orlop {version}  term {term}  ", view.url).into(), standing]
            .into(),
        lost(view),
        format!(
            "store   revision {}  {}/s   {} keys   compacted {compacted}",
            count(*revision),
            rate(summary.revisions_per_second),
            count(*keys),
        )
        .into(),
        format!("engine  {size}, {quota}   {} waiting", count(engine.queue_transactions)).into(),
        format!("        commits {}   fsyncs {}", latency(&engine.commits), latency(&engine.fsyncs)).into(),
        format!(
            "watch   {} watchers on {} streams, {} read history   {} events/s   late by {}",
            count(watch.watchers),
            count(watch.streams),
            count(watch.reading_history),
            rate(watch.events_per_second),
            quantiles(&watch.deliveries),
        )
        .into(),
    ]
}

fn lost(view: &View) -> Line<'static> {
    let Some(Lost { for_seconds, reason }) = &view.lost else { return Line::default() };
    let old = if view.summary.is_some() { ", what is shown is old" } else { "" };
    let text = format!(" no answer for {for_seconds} s, trying again{old}: {reason} ");
    Line::from(Span::styled(text, Style::new().fg(Color::White).bg(Color::Red).bold()))
}

fn latency(latency: &Latency) -> String {
    format!("{}/s {}", rate(latency.per_second), quantiles(latency))
}

fn quantiles(latency: &Latency) -> String {
    format!("p50 {} p99 {}", seconds(latency.p50_seconds), seconds(latency.p99_seconds))
}

/// Shares out rows: everybody gets what it wants, or as much as any other that wants more.
fn shares(wanted: &[usize], room: usize) -> Vec<usize> {
    let mut given = vec![0; wanted.len()];
    let mut left = room;
    loop {
        let before = left;
        for (given, wanted) in given.iter_mut().zip(wanted) {
            if left > 0 && *given < *wanted {
                *given += 1;
                left -= 1;
            }
        }
        if left == before {
            return given;
        }
    }
}

/// An area that is filled from above.
struct Lines<'a> {
    left: Rect,
    buffer: &'a mut Buffer,
}

impl Lines<'_> {
    fn take(&mut self, wanted: usize) -> Rect {
        let height = u16::try_from(wanted).unwrap_or(u16::MAX).min(self.left.height);
        let taken = Rect { height, ..self.left };
        self.left = Rect { y: self.left.y + height, height: self.left.height - height, ..self.left };
        taken
    }

    fn line(&mut self, line: Line<'_>) {
        let area = self.take(1);
        line.render(area, self.buffer);
    }

    fn section(&mut self, section: Section, count: usize) {
        self.take(1);
        let Section { title, columns, rows } = section;
        let left_out = rows.len().saturating_sub(count);
        let title = match left_out {
            0 => title.to_owned(),
            left_out => format!("{title} ({left_out} more)"),
        };
        let names = columns.iter().enumerate().map(|(place, column)| {
            let name = if place == 0 { Line::from(title.clone().bold()) } else { column.title.dim().into() };
            if column.is_number { name.right_aligned() } else { name }
        });
        let names: Vec<Line<'_>> = names.collect();
        let rows = shown(rows, count);
        let widths: Vec<Constraint> =
            columns.iter().enumerate().map(|(place, column)| column.width_for(place, &rows)).collect();
        let lines = rows.into_iter().map(|row| {
            let cells = row.cells.into_iter().zip(&columns).map(|(cell, column)| {
                let cell = Line::from(cell);
                if column.is_number { cell.right_aligned() } else { cell }
            });
            TableRow::new(cells.collect::<Vec<_>>())
        });
        let area = self.take(1 + count);
        let table =
            Table::new(lines.collect::<Vec<_>>(), widths).header(TableRow::new(names)).column_spacing(1);
        Widget::render(table, area, self.buffer);
    }
}

/// The heaviest rows, as many as fit, in their order.
fn shown(rows: Vec<Row>, count: usize) -> Vec<Row> {
    let mut ranked: Vec<(usize, Row)> = rows.into_iter().enumerate().collect();
    ranked.sort_by(|(_, a), (_, b)| b.weight.total_cmp(&a.weight));
    ranked.truncate(count);
    ranked.sort_by_key(|(place, _)| *place);
    ranked.into_iter().map(|(_, row)| row).collect()
}

#[cfg(test)]
mod tests;
