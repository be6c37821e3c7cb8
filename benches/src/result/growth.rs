use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use plotters::prelude::*;

use super::plot::{bold, colour};
use super::{Results, Spread};
use crate::connection::Error;
use crate::system::System;

/// What the rows begin with that measure one load on stores of different sizes; the size is behind the slash.
const PREFIX: &str = "size-";

const PANEL: (i32, i32) = (190, 190);
const TOP: i32 = 60;
/// What a panel leaves free for its numbers.
const MARGIN: (i32, i32) = (34, 30);

/// Panels beside one another.
const COLUMNS: usize = 5;

/// What grows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Over {
    /// The number of keys: a line for each system.
    Keys,
    /// The number of partitions of one Orlop: a line for each size.
    Partitions,
}

/// By the number of keys or partitions what an operation of one load cost, ascending.
type Line = Vec<(f64, Spread)>;

impl Over {
    /// Of a measurement: the name of its line, and its place on that.
    fn place(self, system: &str, keys: f64) -> Option<(String, f64)> {
        match (self, System::parse(system)) {
            (Over::Keys, _) => Some((system.to_owned(), keys)),
            (Over::Partitions, Ok(System::Orlop(count))) => {
                Some((format!("{} keys", short(keys)), count as f64))
            }
            (Over::Partitions, _) => None,
        }
    }

    /// The lines of a load that have several points, by name.
    fn lines(self, results: &Results, load: &str) -> BTreeMap<String, Line> {
        let mut lines = BTreeMap::<String, Line>::new();
        for (row, keys) in results.rows().into_iter().filter_map(|row| Some((row, size_of(row, load)?))) {
            for system in results.systems() {
                let spread = results.spread(row, system, |measured| measured.server_cpu_us);
                if let Some(((name, at), spread)) = self.place(system, keys).zip(spread) {
                    lines.entry(name).or_default().push((at, spread));
                }
            }
        }
        lines.retain(|_, line| line.len() > 1);
        lines.values_mut().for_each(|line| line.sort_by(|one, other| one.0.total_cmp(&other.0)));
        lines
    }
}

/// Draws how the server's CPU time per operation grows, a panel for each load. `false` when no load was measured at
/// several numbers.
pub(crate) fn growth(results: &Results, over: Over, path: &Path) -> Result<bool, Error> {
    let panels = loads(results).into_iter().map(|load| (load, over.lines(results, load)));
    let panels: Vec<_> = panels.filter(|(_, lines)| !lines.is_empty()).collect();
    if panels.is_empty() {
        return Ok(false);
    }
    let names: BTreeSet<&String> = panels.iter().flat_map(|(_, lines)| lines.keys()).collect();
    let rows = panels.len().div_ceil(COLUMNS) as i32;
    let size = (PANEL.0 as u32 * COLUMNS as u32 + 16, (TOP + PANEL.1 * rows) as u32);
    let area = SVGBackend::new(path, size).into_drawing_area();
    area.fill(&WHITE)?;
    let what = if over == Over::Keys { "keys" } else { "partitions" };
    let title = format!("Server CPU, µs per operation, by the number of {what}. Flat is better.");
    area.draw(&Text::new(title, (8, 8), ("sans-serif", 15)))?;
    for (number, name) in names.iter().enumerate() {
        let at = 8 + 110 * number as i32;
        area.draw(&Rectangle::new([(at, 32), (at + 10, 42)], colour(number).filled()))?;
        area.draw(&Text::new((*name).clone(), (at + 14, 32), ("sans-serif", 12)))?;
    }
    for (number, (load, lines)) in panels.iter().enumerate() {
        let (left, top) =
            (8 + PANEL.0 * (number % COLUMNS) as i32, TOP + PANEL.1 * (number / COLUMNS) as i32);
        area.draw(&Text::new((*load).to_owned(), (left, top - 6), bold(13)))?;
        let lines = names.iter().enumerate().filter_map(|(number, name)| Some((number, lines.get(*name)?)));
        panel(&area, (left, top), &lines.collect::<Vec<_>>())?;
    }
    area.present()?;
    Ok(true)
}

fn panel<B: DrawingBackend>(
    area: &DrawingArea<B, plotters::coord::Shift>,
    (left, top): (i32, i32),
    lines: &[(usize, &Line)],
) -> Result<(), Error>
where
    B::ErrorType: 'static,
{
    let points = || lines.iter().flat_map(|(_, line)| *line);
    let highest = points().map(|(_, spread)| spread.median).fold(f64::MIN_POSITIVE, f64::max);
    let (fewest, most) =
        points().fold((f64::MAX, 1.0_f64), |(low, high), (n, _)| (low.min(*n), high.max(*n)));
    let (bottom, width) = (top + PANEL.1 - MARGIN.1, f64::from(PANEL.0 - 2 * MARGIN.0));
    let height = f64::from(PANEL.1 - MARGIN.1 - 30);
    // Each tenfold takes the same width.
    let x = |keys: f64| left + MARGIN.0 + (width * (keys / fewest).ln() / (most / fewest).ln()) as i32;
    let y = |micros: f64| bottom - (height * micros / highest) as i32;
    let axis = vec![(left + MARGIN.0 - 6, y(highest)), (left + MARGIN.0 - 6, bottom), (x(most), bottom)];
    area.draw(&PathElement::new(axis, RGBColor(0x9e, 0x9e, 0x9e)))?;
    for keys in points().map(|(keys, _)| *keys) {
        area.draw(&Text::new(short(keys), (x(keys) - 8, bottom + 6), ("sans-serif", 10)))?;
    }
    for (number, line) in lines {
        let style = colour(*number).stroke_width(2);
        let places: Vec<(i32, i32)> =
            line.iter().map(|(keys, spread)| (x(*keys), y(spread.median))).collect();
        for (&(at, height), (_, spread)) in places.iter().zip(*line) {
            area.draw(&Circle::new((at, height), 3, colour(*number).filled()))?;
            let label = format!("{:.1}", spread.median);
            area.draw(&Text::new(label, (at - 8, height - 14), ("sans-serif", 10)))?;
        }
        area.draw(&PathElement::new(places, style))?;
    }
    Ok(())
}

/// The loads that were measured on stores of different sizes, in their order.
fn loads(results: &Results) -> Vec<&str> {
    let mut loads = Vec::new();
    for row in results.rows() {
        let load = row.strip_prefix(PREFIX).and_then(|row| row.split_once('/')).map(|(load, _)| load);
        loads.extend(load.filter(|load| !loads.contains(load)));
    }
    loads
}

/// The number of keys of a row of this load.
fn size_of(row: &str, load: &str) -> Option<f64> {
    let size = row.strip_prefix(PREFIX)?.strip_prefix(load)?.strip_prefix('/')?;
    let (number, unit) = size.split_at_checked(size.len().checked_sub(1)?)?;
    let unit = match unit {
        "k" => 1e3,
        "m" => 1e6,
        _ => return None,
    };
    Some(number.parse::<f64>().ok()? * unit)
}

fn short(number: f64) -> String {
    match number {
        1e6.. => format!("{}m", number / 1e6),
        1e3.. => format!("{}k", number / 1e3),
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::results;
    use super::*;

    #[test]
    fn a_load_has_a_panel_when_it_was_measured_at_several_sizes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sizes.svg");
        let mut all = results(&[("orlop", &[(10, 12.5), (10, 13.5), (10, 99.0)]), ("etcd", &[(10, 70.0)])]);
        assert!(!growth(&all, Over::Keys, &path).unwrap());
        let rows = ["size-get/10k", "size-get/1m", "size-list/10k", "size-get/10k"];
        all.measurements.iter_mut().zip(rows).for_each(|(measured, row)| measured.row = row.to_owned());
        assert!(growth(&all, Over::Keys, &path).unwrap());
        let text = std::fs::read_to_string(&path).unwrap();
        for part in ["<svg", "get", "10k", "1m", "12.5", "13.5"] {
            assert!(text.contains(part), "{part} is not in the plot");
        }
        assert!(!text.contains("list") && !text.contains("70.0"), "one size makes no line");
    }

    #[test]
    fn over_partitions_a_line_is_orlop_at_one_size() {
        let systems: [(_, &[_]); 3] =
            [("orlop-100", &[(1, 3.0)]), ("etcd", &[(1, 9.0)]), ("orlop", &[(1, 2.0)])];
        let mut all = results(&systems);
        all.measurements.iter_mut().for_each(|measured| measured.row = "size-get/10k".to_owned());
        let lines = Over::Partitions.lines(&all, "get");
        let points: Vec<_> = lines["10k keys"].iter().map(|(at, spread)| (*at, spread.median)).collect();
        assert_eq!((lines.len(), points), (1, vec![(1.0, 2.0), (100.0, 3.0)]));
        assert!(Over::Keys.lines(&all, "get").is_empty());
    }
}
