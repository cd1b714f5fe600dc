//! The demo's output: lines and short tables as it runs, or one JSON object at the end.

use std::time::Duration;

use indicatif::ProgressBar;
use serde_json::{Map, Value, json};

use crate::{Failure, output};

/// Names of the columns that contain counts and are right-aligned.
const COUNTS: [&str; 2] = ["events", "players"];

/// Prints the demo's results, or collects them for `--json`.
pub(crate) struct Reporter {
    /// The object to print at the end, or `None` for human-readable output.
    object: Option<Map<String, Value>>,
    bar: ProgressBar,
    proofs: Vec<(&'static str, bool)>,
}

impl Reporter {
    pub(super) fn new(json: bool) -> Self {
        Self { object: json.then(Map::new), bar: ProgressBar::hidden(), proofs: Vec::new() }
    }

    /// Keeps a progress bar below all output until [`Reporter::end`].
    pub(super) fn show(&mut self, bar: &ProgressBar) {
        self.bar = bar.clone();
    }

    /// Removes the progress bar.
    pub(super) fn end(&mut self) {
        self.bar.finish_and_clear();
        self.bar = ProgressBar::hidden();
    }

    /// Returns whether the output is human-readable rather than JSON.
    pub(super) fn is_human_output(&self) -> bool {
        self.object.is_none()
    }

    /// Prints a line, unless the output is JSON. Like every method that prints, it fails with [`Failure::BrokenPipe`]
    /// if standard output is closed.
    pub(super) fn line(&self, text: &str) -> Result<(), Failure> {
        if self.is_human_output() { self.bar.suspend(|| output::line(text)) } else { Ok(()) }
    }

    /// Prints a blank line and a section heading.
    pub(super) fn heading(&self, text: &str) -> Result<(), Failure> {
        self.line(&format!("\n{text}"))
    }

    /// Prints `text`, or records `value` under the JSON key `name`.
    pub(super) fn fact(&mut self, name: &str, value: Value, text: &str) -> Result<(), Failure> {
        self.line(text)?;
        if let Some(object) = &mut self.object {
            object.insert(name.to_owned(), value);
        }
        Ok(())
    }

    /// Prints the first `rows_shown` rows as a table, or records all rows under the JSON key `name`.
    pub(super) fn table(
        &mut self,
        name: &str,
        header: &[&str],
        mut rows: Vec<Vec<String>>,
        rows_shown: usize,
    ) -> Result<(), Failure> {
        if !self.is_human_output() {
            self.record(name, header, rows);
            return Ok(());
        }
        rows.truncate(rows_shown);
        let counted = header.iter().enumerate().filter(|(_, name)| COUNTS.contains(name));
        counted.for_each(|(column, _)| align(&mut rows, column));
        self.bar.suspend(|| output::table(header, rows))
    }

    /// Records rows under the JSON key `name`, as objects keyed by `header`. Does nothing for human-readable output.
    pub(super) fn record(&mut self, name: &str, header: &[&str], rows: Vec<Vec<String>>) {
        let Some(object) = &mut self.object else { return };
        let row = |row: Vec<String>| {
            let names = header.iter().map(|name| (*name).to_owned());
            Value::from(names.zip(row.into_iter().map(Value::from)).collect::<Map<_, _>>())
        };
        object.insert(name.to_owned(), rows.into_iter().map(row).collect());
    }

    /// Reports the result of a check. `name` is also its JSON key.
    pub(super) fn proof(&mut self, name: &'static str, holds: bool, found: &str) -> Result<(), Failure> {
        self.proofs.push((name, holds));
        let mark = if holds { "ok    " } else { "FAILED" };
        self.fact(name, json!({"holds": holds, "found": found}), &format!("  {mark}  {name}: {found}"))
    }

    /// Prints the JSON object, if any, and fails if a check failed.
    pub(super) fn verdict(&mut self) -> Result<(), Failure> {
        if let Some(object) = &self.object {
            output::line(Value::from(object.clone()))?;
        }
        let failed = self.failed();
        if failed.is_empty() { Ok(()) } else { Err(anyhow::anyhow!("checks failed: {}", failed.join(", ")).into()) }
    }

    /// Returns the names of the failed checks.
    pub(super) fn failed(&self) -> Vec<&'static str> {
        self.proofs.iter().filter(|(_, holds)| !holds).map(|(name, _)| *name).collect()
    }
}

/// Adds thousands separators to the numbers in a column and right-aligns them.
fn align(rows: &mut [Vec<String>], column: usize) {
    let cells = || rows.iter().filter_map(|row| row.get(column));
    let shown: Vec<_> = cells().map(|cell| cell.parse().map_or_else(|_| cell.clone(), grouped)).collect();
    let width = shown.iter().map(String::len).max().unwrap_or(0);
    let cells = rows.iter_mut().filter_map(|row| row.get_mut(column));
    cells.zip(shown).for_each(|(cell, shown)| *cell = format!("{shown:>width$}"));
}

/// Formats a number with thousands separators.
pub(super) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a duration in milliseconds if it is under a second, otherwise in seconds.
pub(super) fn seconds(duration: Duration) -> String {
    match duration.as_millis() {
        millis @ 0..1_000 => format!("{millis} ms"),
        _ => format!("{:.1} s", duration.as_secs_f64()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_thousands_separators() {
        let all = [0, 12, 999, 1_000, 12_345, 1_000_000].map(grouped);
        assert_eq!(all, ["0", "12", "999", "1,000", "12,345", "1,000,000"]);
    }
}
