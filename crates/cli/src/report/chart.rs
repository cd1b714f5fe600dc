//! Renders a query result as SVG: a line chart over time, or a bar chart by name.

use std::fmt::Write;

use chrono::NaiveDateTime;
use tokio_postgres::types::Type;

use super::{QueryResult, is_number};
use crate::escape;

const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 260.0;
/// Left margin, for the y-axis labels.
const LEFT: f64 = 70.0;
/// Margin on the other sides, for the legend above and the time labels below.
const EDGE: f64 = 24.0;
/// One color per plotted column. Further columns are omitted because they would be hard to distinguish.
const COLORS: [&str; 6] = ["#3b7dd8", "#e07b39", "#3fa34d", "#b04ac7", "#c9a227", "#d64550"];
/// Maximum number of bars. Further rows are omitted.
const BARS_MAX: usize = 40;
/// Number of intervals on the y-axis.
const TICKS: usize = 4;

fn number(cell: &Option<String>) -> Option<f64> {
    cell.as_ref()?.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Returns a chart if the first column is a time or a name and at least one other column is numeric.
pub(super) fn draw(result: &QueryResult) -> Option<String> {
    let numbers: Vec<usize> = (1..result.types.len()).filter(|column| is_number(&result.types[*column])).collect();
    let numbers = &numbers[..numbers.len().min(COLORS.len())];
    if numbers.is_empty() || result.rows.is_empty() {
        return None;
    }
    match result.types[0] {
        Type::TIMESTAMP | Type::TIMESTAMPTZ | Type::DATE => lines(result, numbers),
        Type::TEXT | Type::VARCHAR | Type::BOOL => bars(result, numbers[0]),
        _ => None,
    }
}

/// Parses a Postgres timestamp or date into Unix seconds.
fn seconds(text: &str) -> Option<f64> {
    let text = text.trim_end_matches("+00");
    let time = NaiveDateTime::parse_from_str(text, "%Y-%m-%d %H:%M:%S%.f");
    let time = time.or_else(|_| NaiveDateTime::parse_from_str(&format!("{text} 00:00:00"), "%Y-%m-%d %H:%M:%S"));
    #[expect(clippy::cast_precision_loss, reason = "chart coordinates need not be exact")]
    time.ok().map(|time| time.and_utc().timestamp_millis() as f64 / 1_000.0)
}

/// Returns the minimum and maximum, widened by 1 if they are equal.
fn range(numbers: impl Iterator<Item = f64>) -> (f64, f64) {
    let (low, high) = numbers.fold((f64::MAX, f64::MIN), |(low, high), number| (low.min(number), high.max(number)));
    if low < high { (low, high) } else { (low, low + 1.0) }
}

fn lines(result: &QueryResult, numbers: &[usize]) -> Option<String> {
    let timed = result.rows.iter().filter_map(|row| Some((seconds(row[0].as_ref()?)?, row)));
    let mut timed: Vec<_> = timed.collect();
    timed.sort_by(|earlier, later| earlier.0.total_cmp(&later.0));
    let all = timed.iter().flat_map(|(_, row)| numbers.iter().filter_map(|column| number(&row[*column])));
    // The y-axis includes zero so that heights are comparable.
    let (low, high) = range(all.chain([0.0]));
    let (first, last) = range(timed.iter().map(|(at, _)| *at));
    let x = |at: f64| LEFT + (at - first) / (last - first) * (WIDTH - LEFT - EDGE);
    let y = |value: f64| HEIGHT - EDGE - (value - low) / (high - low) * (HEIGHT - 2.0 * EDGE);
    let mut svg = format!("<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\">\n");
    for tick in 0..=TICKS {
        #[expect(clippy::cast_precision_loss, reason = "the count is small")]
        let value = low + (high - low) * tick as f64 / TICKS as f64;
        let (at, right) = (y(value), WIDTH - EDGE);
        let label = if high - low >= 10.0 { format!("{value:.0}") } else { format!("{value:.2}") };
        let _ = writeln!(
            svg,
            "<path d=\"M{LEFT} {at:.1}H{right}\" stroke=\"#8884\"/><text x=\"{:.0}\" y=\"{:.1}\" text-anchor=\"end\">{label}</text>",
            LEFT - 8.0,
            at + 4.0
        );
    }
    for (color, column) in COLORS.iter().zip(numbers) {
        let points =
            timed.iter().filter_map(|(at, row)| Some(format!("{:.1},{:.1}", x(*at), y(number(&row[*column])?))));
        let points = points.collect::<Vec<_>>().join(" ");
        let _ = writeln!(svg, "<polyline points=\"{points}\" fill=\"none\" stroke=\"{color}\" stroke-width=\"2\"/>");
    }
    let mut legend = LEFT;
    for (color, column) in COLORS.iter().zip(numbers) {
        let name = &result.header[*column];
        let _ = writeln!(svg, "<text x=\"{legend:.0}\" y=\"14\" style=\"fill:{color}\">{}</text>", escape::html(name));
        #[expect(clippy::cast_precision_loss, reason = "names are short")]
        let wide = name.chars().count() as f64 * 7.5 + 20.0;
        legend += wide;
    }
    let ends = [(timed.first()?, LEFT, "start"), (timed.last()?, WIDTH - EDGE, "end")];
    for ((_, row), at, anchor) in ends {
        let time = escape::html(row[0].as_deref().unwrap_or_default());
        let _ = writeln!(svg, "<text x=\"{at}\" y=\"{:.0}\" text-anchor=\"{anchor}\">{time}</text>", HEIGHT - 6.0);
    }
    Some(svg + "</svg>\n")
}

fn bars(result: &QueryResult, column: usize) -> Option<String> {
    let rows = &result.rows[..result.rows.len().min(BARS_MAX)];
    let (_, high) = range(rows.iter().filter_map(|row| number(&row[column])).chain([0.0]));
    let (names, step) = (200.0, 20.0);
    #[expect(clippy::cast_precision_loss, reason = "the count is small")]
    let height = rows.len() as f64 * step + 4.0;
    let mut svg = format!("<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">\n");
    let mut top = 2.0;
    for row in rows {
        let value = number(&row[column]).unwrap_or(0.0);
        let wide = (value / high).max(0.0) * (WIDTH - names - 100.0);
        let (name, text) = (row[0].as_deref().unwrap_or_default(), row[column].as_deref().unwrap_or_default());
        let name: String = name.chars().take(28).collect();
        let _ = writeln!(
            svg,
            "<text x=\"{:.0}\" y=\"{:.0}\" text-anchor=\"end\">{}</text><rect x=\"{names}\" y=\"{top}\" width=\"{wide:.1}\" height=\"{:.0}\" fill=\"{}\"/><text x=\"{:.1}\" y=\"{:.0}\">{}</text>",
            names - 8.0,
            top + 13.0,
            escape::html(&name),
            step - 4.0,
            COLORS[0],
            names + wide + 6.0,
            top + 13.0,
            escape::html(text),
        );
        top += step;
    }
    Some(svg + "</svg>\n")
}
