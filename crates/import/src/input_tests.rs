//! Tests whole inputs, from the bytes of a file to its events and messages.

use std::{fs, path::PathBuf, sync::Arc};

use arrow_array::{ArrayRef, Float64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use galoo_proto::limits::BATCH_BYTES_MAX;
use proptest::prelude::*;

use super::*;
use crate::{
    mapper::{Batch, Mapper},
    paths,
    time_format::TimeFormat,
};

const T: i64 = 1_740_823_200_000;

#[derive(Debug)]
struct Outcome {
    /// Each event as `player seconds-after-T type properties`.
    events: Vec<String>,
    /// The plan, the warnings and the rejected lines.
    notes: String,
    batches: Vec<Batch>,
}

fn read_as(content: &[u8], format: FormatOptions, options: &PlanOptions) -> Result<Outcome, InputError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    let mut input = Input::open(file.path(), None, format, options)?;
    let (mut mapper, mut batches, mut run) = (Mapper::new(&input.plan).unwrap(), Vec::new(), input.first.take());
    while let Some(lines) = run {
        batches.extend(mapper.map_run(&lines));
        run = input.runs.next_run()?;
    }
    let events = batches.iter().flat_map(|batch| &batch.events).map(|event| {
        format!("{} {} {} {}", event.player_id, (event.event_time_ms - T) / 1000, event.event_type, event.properties)
    });
    let bad =
        batches.iter().flat_map(|batch| &batch.bad).map(|(line, reason, _)| format!("line {line}: {reason}")).collect();
    let notes = [
        vec![mapper.plan.to_string()],
        mapper.plan.warnings.clone(),
        input.runs.warnings(&[]),
        mapper.tally.notes(),
        bad,
    ];
    Ok(Outcome { events: events.collect(), notes: notes.concat().join("\n"), batches })
}

fn read(content: impl AsRef<[u8]>) -> Outcome {
    let content = content.as_ref();
    read_as(content, FormatOptions::default(), &PlanOptions::default())
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(content)))
}

fn error(content: impl AsRef<[u8]>) -> String {
    read_as(content.as_ref(), FormatOptions::default(), &PlanOptions::default()).unwrap_err().to_string()
}

#[track_caller]
fn assert_contains(notes: &str, words: &str) {
    assert!(notes.contains(words), "no {words:?} in {notes}");
}

#[test]
fn every_layout_gives_the_events_of_the_clean_file() {
    let expected = [r#"é 0 buy {"price":1234.5,"won":true}"#, r#"bo 5 buy {"price":2,"won":false}"#];
    let csv = "player_id,ts,event_type,price,won\né,2025-03-01T10:00:00Z,buy,1234.5,true\nbo,2025-03-01T10:00:05Z,buy,2,false\n";
    let a = r#"{"player_id":"é","ts":"2025-03-01T10:00:00Z","event_type":"buy","price":1234.5,"won":true}"#;
    let b = r#"{"player_id":"bo","ts":"2025-03-01T10:00:05Z","event_type":"buy","price":2,"won":false}"#;
    let pretty = |text: String| text.replace(',', ",\n  ").replace('{', "{\n  ").replace('}', "\n}");
    let texts = [
        csv.to_owned(),
        format!("\u{feff}{}", csv.replace('\n', "\r\n")),
        csv.replace('\n', "\r"),
        csv.trim_end().replace(',', "\t"),
        csv.replace(',', " | ").replace("true", "TRUE"),
        format!("sep=;\n{}", csv.replace(',', ";").replace("1234.5", "1.234,5")),
        csv.replace("1234.5", "\"1,234.5\"").replace('\n', ",\n"),
        format!("Report,,,,\nExported,2025-03-02\n,,,,\n{csv},,,,\nTotal,,,1236.5,\n"),
        csv.replace("player_id,ts,event_type,price", "Player ID,TS,Event Type,PRICE"),
        csv.replace("2025-03-01T", "1.3.2025 ").replace('Z', ""),
        format!("```csv\n{csv}```\n"),
        format!("{a}\r{b}\r"),
        format!("{a}{b}"),
        format!("[{a},{b},]"),
        format!("[\n{a},\n{b}\n]\n"),
        format!("// note\n{}", pretty(format!("[{a},{b}]"))),
        pretty(format!("{a}\n{b}")),
        format!(r#"{{"tags":[{{"a":1}}],"result":{{"list":[{a},{b}]}},"next":null}}"#),
        pretty(format!(r#"{{"count":2,"events":[{a},{b}]}}"#)),
        format!("{{\n\"events\": [\n{a},\n{b}\n]\n}}\n"),
    ];
    let mut files: Vec<Vec<u8>> = texts.iter().map(|text| text.clone().into_bytes()).collect();
    for text in [csv.to_owned(), format!("{a}\r\n{b}\r\n"), format!("[{a},{b}]")] {
        files.push(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect());
        files.push(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect());
        files.push(zstd::encode_all(text.as_bytes(), 1).unwrap());
    }
    for file in files {
        let outcome = read(&file);
        assert_eq!(outcome.events, expected, "{}\n{}", String::from_utf8_lossy(&file), outcome.notes);
        assert!(outcome.batches[0].bad.is_empty(), "{}", outcome.notes);
    }
}

#[test]
fn cells_keep_their_meaning_or_are_reported() {
    let outcome = read(
        "user,ts,type,code,app_version,n,n,,data\n\
         007,1740823200,a,012,1.10,NaN,1,x,\"{\"\"k\"\":1}\"\n\
         \n\
         8,1740823201,a,12,1.2,2,n/a,\"two\nlines\",\n\
         9,1740823202,a,1,1,1,1,1,1,extra\n\
         1.23457E+17,1740823203,a\n",
    );
    let expected = [
        r#"007 0 a {"code":"012","app_version":"1.10","n":null,"n_7":1,"column_8":"x","data":{"k":1}}"#,
        r#"8 1 a {"code":"12","app_version":"1.2","n":2,"column_8":"two\nlines"}"#,
    ];
    assert_eq!(outcome.events, expected);
    for words in ["line 6: row has 10 cells", "line 7: player field user", "scientific", "1 NaN", "\"n/a\"", "as n_7"] {
        assert_contains(&outcome.notes, words);
    }
}

#[test]
fn errors_for_unreadable_input_name_the_cause() {
    let table: [(&[u8], &str); 14] = [
        (b"", "is empty"),
        (b"[]", "is empty"),
        (b"user,ts,type\n", "is empty"),
        (b"PK\x03\x04\x14\x00", "xlsx"),
        (b"\x00\x01\x02\x03\x04\x05", "binary data"),
        (b"PAR1 and nothing else", "Parquet file is corrupt"),
        (b"some notes\n", "--delimiter"),
        (b"ann,1740823200,a\nbo,1740823201,b\n", "no header row"),
        (b"user;ts;type;n\nann;1740823200;a;1.234\n", "--decimal"),
        (b"user,ts,type\nann,01/03/2025 10:00,a\n", "--time-format day-first"),
        (b"user,ts,type\nann,45717.5,a\n", "--time-format excel"),
        (b"user,ts,type\nann,1740823200,\"a\nbo,1740823200,b\n", "line 2 is not closed"),
        (b"[{\"user\":\"a\",\n\"ts\":1740823200,\"type\":\"a\"},{\"user\"", "line 2 is not closed"),
        (b"PlayerID,UserID,ts,type\na,b,1740823200,x\n", "PlayerID or UserID; specify --player-field"),
    ];
    for (content, words) in table {
        assert_contains(&error(content), words);
    }
}

#[test]
fn exports_are_recognized_and_their_envelope_keys_become_properties() {
    let table = [
        (
            "posthog",
            r#"{"event":"buy","distinct_id":"p","timestamp":"2025-03-01 10:00:00+00","properties":"{\"n\":3}"}"#,
        ),
        ("posthog", "*.event,*.distinct_id,*.timestamp,*.properties.n\nbuy,p,2025-03-01 10:00:00,3\n"),
        ("mixpanel", r#"{"event":"buy","properties":{"time":1740823200,"distinct_id":"p","n":3}}"#),
        ("mixpanel", "Event Name,Time,Distinct ID,n\nbuy,1740823200,p,3\n"),
        (
            "amplitude",
            r#"{"amplitude_id":1,"user_id":null,"device_id":"p","event_time":"2025-03-01 10:00:00.000000","event_type":"buy","event_properties":{"n":3}}"#,
        ),
        (
            "segment",
            r#"{"type":"track","event":"buy","userId":"p","messageId":"m","timestamp":"2025-03-01T10:00:00Z","properties":{"n":3}}"#,
        ),
        ("segment", r#"{"batch":[{"type":"buy","anonymousId":"p","sentAt":"2025-03-01T10:00:00Z","traits":{"n":3}}]}"#),
        (
            "ga4",
            r#"{"event_timestamp":"1740823200000000","event_name":"buy","user_pseudo_id":"p","event_params":[{"key":"n","value":{"string_value":null,"int_value":"3"}}]}"#,
        ),
        ("unity", r#"{"ts":1740823200000,"userid":"p","name":"buy","type":"custom","custom_params":{"n":3}}"#),
        ("unity", "EVENT_TIMESTAMP,EVENT_NAME,USER_ID,EVENT_JSON\n2025-03-01 10:00:00.000,buy,p,\"{\"\"n\"\":3}\"\n"),
        ("playfab", r#"{"EventName":"buy","EntityId":"p","Timestamp":"2025-03-01T10:00:00.0000000Z","n":3}"#),
        (
            "playfab",
            r#"{"FullName":{"Name":"buy"},"Entity":{"Id":"t"},"EntityLineage":{"master_player_account":"p"},"Timestamp":"2025-03-01T10:00:00Z","Payload":{"n":3}}"#,
        ),
        (
            "gameanalytics",
            r#"{"arrival_ts":1740823300,"data":{"user_id":"p","client_ts":1740823200,"category":"buy","n":3}}"#,
        ),
        (
            "aws",
            r#"{"application_id":"a","event":{"event_type":"buy","event_name":"x","event_timestamp":1740823200,"event_data":{"user_id":"p","n":3}}}"#,
        ),
    ];
    for (vendor, content) in table {
        let outcome = read(content);
        assert_contains(&outcome.notes, &format!("export of: {vendor}\n"));
        assert!(outcome.events[0].starts_with("p 0 buy "), "{outcome:?}");
        let properties: serde_json::Value = serde_json::from_str(&outcome.batches[0].events[0].properties).unwrap();
        assert_eq!(properties["n"], 3, "{content}");
    }
    let own = read(
        r#"{"player_id":"p","user_id":"u","distinct_id":"d","timestamp":1740823200,"event":"a","properties":{"n":3}}"#,
    );
    assert_eq!(own.events, [r#"p 0 a {"user_id":"u","distinct_id":"d","properties":{"n":3}}"#]);
    assert_contains(&own.notes, "it could be player_id or user_id");
}

#[test]
fn envelope_keys_never_make_a_batch_too_large() {
    let line = format!(
        r#"{{"event":"a","distinct_id":"p","timestamp":1740823200,"properties":{{"s":"{}"}}}}"#,
        "x".repeat(30_000)
    );
    let outcome = read(format!("{line}\n").repeat(150));
    assert_eq!(outcome.events.len(), 150);
    for (number, batch) in (0..).zip(&outcome.batches) {
        assert_eq!((batch.number, batch.may_grow), (number, batch.line_last == 150));
        assert!(batch.events.iter().all(|event| event.properties.len() > 60_000));
        assert!(batch.events.iter().map(|event| event.properties.len()).sum::<usize>() < BATCH_BYTES_MAX);
    }
}

#[test]
fn times_are_read_in_their_usual_spellings() {
    for text in [
        "2025-03-01 10:00",
        "2025-03-01T10:00Z",
        "2025-03-01 10:00:00 UTC",
        "2025-03-01 11:00:00 +0100 CET",
        "2025/03/01 10:00:00",
        "1 Mar 2025 10:00",
        "March 1, 2025, 10:00 AM",
        "Sat, 01 Mar 2025 10:00:00 GMT",
        "Sat Mar  1 10:00:00 2025",
        "20250301T100000Z",
        "01/Mar/2025:05:00:00 -0500",
        "Sat Mar 01 2025 15:30:00 GMT+0530 (India Standard Time)",
        "01.03.2025 10:00:00",
    ] {
        assert_eq!(TimeFormat::Auto.milliseconds(text), Some(T), "{text}");
    }
    for text in ["01/03/2025", "01/03/25", "01-03-25 10:00", "2025-03-01 10:00 CST", "2025-03-01 25:00", "1.2.3"] {
        assert_eq!(TimeFormat::Auto.milliseconds_in(None, text, None).ok(), None, "{text}");
    }
    for (format, text) in [
        ("%d/%m/%Y %H:%M:%S.%f", "01/03/2025 10:00:00.000"),
        ("%Y%m%d%H%z", "2025030111+0100"),
        ("excel", "45717.416666666664"),
        ("month-first", "3/1/25 10:00 AM"),
    ] {
        assert_eq!(format.parse::<TimeFormat>().unwrap().milliseconds(text), Some(T), "{text}");
    }
    assert_eq!(
        read("user,date,time,type\na,3/1/2025,10:00:07,x\nb,3/13/2025,10:00,x\n").events,
        [r#"a 7 x {"time":"10:00:07"}"#, r#"b 1036800 x {"time":"10:00"}"#]
    );
}

#[test]
fn a_time_in_another_unit_is_set_aside_and_truncation_is_counted() {
    let outcome = read("user,ts,type\na,1740823200,x\nb,1740823200000,x\nc,1740823200000.5,x\nd,1740823200000.0,x\n");
    assert_eq!(outcome.events.len(), 3);
    for words in ["line 2: time field ts is 1740823200, which is in the wrong unit", "1 event time truncated"] {
        assert_contains(&outcome.notes, words);
    }
}

#[test]
fn parquet_rows_become_events() {
    let times = TimestampMicrosecondArray::from(vec![T * 1000, T * 1000 + 1_000_500]).with_timezone("Europe/Berlin");
    let columns: [(&str, ArrayRef); 4] = [
        ("user_id", Arc::new(StringArray::from(vec!["a", "b"]))),
        ("ts", Arc::new(times)),
        ("event", Arc::new(StringArray::from(vec!["x", "y"]))),
        ("n", Arc::new(Float64Array::from(vec![1.5, f64::NAN]))),
    ];
    let batch = RecordBatch::try_from_iter(columns).unwrap();
    let mut writer = parquet::arrow::ArrowWriter::try_new(Vec::new(), batch.schema(), None).unwrap();
    writer.write(&batch).unwrap();
    let file = writer.into_inner().unwrap();
    for outcome in [read(&file), read(zstd::encode_all(&file[..], 1).unwrap())] {
        assert_eq!(outcome.events, [r#"a 0 x {"n":1.5}"#, r#"b 1 y {"n":null}"#]);
        assert_contains(&outcome.notes, "1 NaN or infinite value stored as null\n1 event time truncated");
    }
}

#[test]
fn directories_and_patterns_list_the_data_files_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    for name in ["b/2.csv", "b/_SUCCESS", ".git/x.csv", "a.csv", "a.csv.rejected.ndjson", "c[1].json"] {
        fs::create_dir_all(path(name).parent().unwrap()).unwrap();
        fs::write(path(name), "").unwrap();
    }
    let expand = |names: &[&str]| paths::expand(&names.iter().copied().map(path).collect::<Vec<PathBuf>>());
    assert_eq!(expand(&[""]).unwrap(), ["a.csv", "b/2.csv", "c[1].json"].map(path));
    assert_eq!(expand(&["c[1].json", "a*", "a.csv"]).unwrap(), ["c[1].json", "a.csv"].map(path));
    assert_contains(&expand(&["*.tsv"]).unwrap_err().to_string(), "no files");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]
    #[test]
    fn any_text_gives_events_or_an_error(start in r#"|user,ts,type,n\n|\[\{|\{"events":\["#, text in r#"([\[\]{}",;:\n\r\\ é.eE-]|1740823200|NaN|a){0,40}"#) {
        let _ = read_as((start + &text).as_bytes(), FormatOptions::default(), &PlanOptions::default());
    }
}

#[test]
fn another_encoding_than_utf_8_needs_a_byte_order_mark_or_the_option() {
    for (label, player) in [("shift_jis", "勇者"), ("windows-1251", "Иван"), ("windows-1252", "José"), ("gbk", "玩家")]
    {
        let line = format!(r#"{{"user":"{player}","ts":1740823200,"type":"x"}}"#);
        for text in
            [format!("user,ts,type\n{player},1740823200,x\n"), format!("[\n{line}\n]").replace(',', ",\n"), line]
        {
            let bytes = encoding_rs::Encoding::for_label(label.as_bytes()).unwrap().encode(&text).0;
            assert!(error(&bytes).contains("--encoding"), "{text}");
            let format = FormatOptions { encoding: label.parse().ok(), ..FormatOptions::default() };
            assert_eq!(
                read_as(&bytes, format, &PlanOptions::default()).unwrap().events,
                [format!("{player} 0 x {{}}")]
            );
        }
    }
    let unmarked: Vec<u8> = "user,ts,type\na,1740823200,x\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert!(error(unmarked).contains("--encoding"));
}
