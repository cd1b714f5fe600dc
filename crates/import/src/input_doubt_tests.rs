//! Tests inputs whose values have a plausible but wrong reading.

use super::*;
use crate::mapper::Mapper;

/// Returns each event as `player time-in-ms`, followed by the warnings and notes, or else the error.
fn read(content: &str, time_format: &str) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    let options = PlanOptions { time_format: time_format.parse().unwrap(), ..PlanOptions::default() };
    let input = match Input::open(file.path(), None, FormatOptions::default(), &options) {
        Ok(input) => input,
        Err(error) => return error.to_string(),
    };
    let mut mapper = Mapper::new(&input.plan).unwrap();
    let events = mapper.map_run(input.first.as_ref().unwrap()).into_iter().flat_map(|batch| batch.events);
    let mut lines: Vec<_> = events.map(|event| format!("{} {}", event.player_id, event.event_time_ms)).collect();
    lines.extend(input.plan.warnings.iter().cloned().chain(mapper.tally.notes()));
    lines.join("\n")
}

#[test]
fn a_csv_id_with_a_decimal_point_stays_text() {
    let csv = "event_timestamp,event_name,user_pseudo_id\n1740823200000000,buy,12345.17408200\n";
    assert_eq!(read(csv, "auto"), "12345.17408200 1740823200000");
}

#[test]
fn a_date_without_separators_is_not_taken_for_unix_time() {
    for (time, pattern, expected) in [
        ("20250301", "%Y%m%d", "ann 1740787200000"),
        ("2025030110", "%Y%m%d%H", "ann 1740823200000"),
        ("202503011000", "%Y%m%d%H%M", "ann 1740823200000"),
        ("20250301100000", "%Y%m%d%H%M%S", "ann 1740823200000"),
    ] {
        let csv = format!("player_id,timestamp,type\nann,{time},buy\n");
        assert!(read(&csv, "auto").contains(&format!("--time-format {pattern}")), "{time}");
        assert_eq!(read(&csv, pattern), expected);
    }
    // The basic rules accept this line, so it keeps its result.
    let output = read(r#"{"player_id":"ann","ts":202503011000,"type":"buy"}"#, "auto");
    assert!(output.starts_with("ann 202503011000\n") && output.contains("look like dates"), "{output}");
}

#[test]
fn an_envelope_key_that_a_property_hides_is_reported() {
    let line = |lib: &str| {
        let properties = format!(r#"{{"distinct_id":"ann","lib":"{lib}"}}"#);
        format!(r#"{{"event":"buy","timestamp":"2025-03-01T10:00:00Z","lib":"web","properties":{properties}}}"#)
    };
    assert!(read(&line("ios"), "auto").contains(r#"another property has its name (the first is "lib")"#));
    assert_eq!(read(&line("web"), "auto"), "ann 1740823200000");
}
