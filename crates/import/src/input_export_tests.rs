//! Tests inputs that are easily misread: the exports of other products, and unusual cells, times and ids.

use std::fs;

use parquet::{
    data_type::{ByteArray, DataType, FixedLenByteArray, FixedLenByteArrayType, Int32Type, Int96, Int96Type},
    file::writer::{SerializedFileWriter, SerializedRowGroupWriter},
    schema::parser::parse_message_type,
};

use super::*;
use crate::mapper::Mapper;

/// 2025-03-01 10:00:00 UTC.
const T: i64 = 1_740_823_200_000;

/// Imports `content` from the relative path `name`. Returns each event as `player seconds-after-T type properties`,
/// with `#id` if it has an id. The warnings and the reasons of invalid lines follow. An error is the only line.
fn read_at(name: &str, content: &[u8], options: &PlanOptions) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, content).unwrap();
    let mut input = match Input::open(&path, None, FormatOptions::default(), options) {
        Ok(input) => input,
        Err(error) => return vec![error.to_string()],
    };
    let mut mapper = Mapper::new(&input.plan).unwrap();
    let mut lines = Vec::new();
    let mut notes = input.plan.warnings.clone();
    let mut next = input.first.take();
    while let Some(run) = next {
        for batch in mapper.map_run(&run) {
            for event in batch.events {
                let seconds = (event.event_time_ms - T) / 1000;
                let id = if event.event_id.is_empty() { String::new() } else { format!(" #{}", event.event_id) };
                lines.push(format!("{} {seconds} {} {}{id}", event.player_id, event.event_type, event.properties));
            }
            notes.extend(batch.bad.into_iter().map(|(_, reason, _)| reason));
        }
        next = input.runs.next_run().unwrap();
    }
    [lines, notes].concat()
}

fn current(content: impl AsRef<[u8]>) -> Vec<String> {
    read_at("events", content.as_ref(), &PlanOptions::default())
}

#[test]
fn a_quoted_cell_keeps_its_delimiters_quotes_and_line_breaks() {
    let csv = "user,ts,type,note\nann,1740823200,chat,\"a, \"\"b\"\"\nc\"\n";
    assert_eq!(current(csv), [r#"ann 0 chat {"note":"a, \"b\"\nc"}"#]);
}

#[test]
fn a_quote_in_the_text_of_a_cell_swallows_nothing() {
    let table = |delimiter: char, notes: &[&str]| {
        let rows: Vec<String> = notes.iter().map(|note| format!("ann|1740823200|chat|{note}|1\n")).collect();
        format!("user|ts|type|note|n\n{}", rows.concat()).replace('|', &delimiter.to_string())
    };
    let event = |note: &&str| format!(r#"ann 0 chat {{"note":{},"n":1}}"#, serde_json::Value::from(*note));
    let cases: [(char, &[&str]); 5] = [
        ('\t', &["\"gg", "thanks", "a 27\" screen", "\"boss\" is easy"]),
        ('\t', &["\"gg", "thanks", "27\""]),
        ('\t', &["thanks", "\"", "bye"]),
        (',', &["\"gg", "thanks", "a 27\" screen"]),
        (';', &["\"boss\" is easy"]),
    ];
    for (delimiter, notes) in cases {
        let expected: Vec<String> = notes.iter().map(event).collect();
        assert_eq!(current(table(delimiter, notes)), expected);
    }
    let quoted = table('\t', &["\"a\tb\"", "\"c\n\"\"d\"\"\""]);
    assert_eq!(current(quoted), [event(&"a\tb"), event(&"c\n\"d\"")]);

    let mut late = vec!["thanks"; 40_000];
    late[39_000] = "\"gg";
    assert_eq!(current(table('\t', &late)).len(), late.len());
}

#[test]
fn a_column_of_t_and_f_is_boolean() {
    let csv = "user,ts,type,won,gender,grade\nann,1740823200,end,t,f,f\nbo,1740823200,end,f,f,a\n";
    assert_eq!(
        current(csv),
        [r#"ann 0 end {"won":true,"gender":"f","grade":"f"}"#, r#"bo 0 end {"won":false,"gender":"f","grade":"a"}"#]
    );
}

/// Writes the next column of a row group with one row. The value of a repeated column is its only element.
fn write_column<D: DataType>(group: &mut SerializedRowGroupWriter<'_, Vec<u8>>, value: D::T, is_repeated: bool) {
    let mut column = group.next_column().unwrap().unwrap();
    let definitions = is_repeated.then_some(&[1_i16][..]);
    let repetitions = is_repeated.then_some(&[0_i16][..]);
    column.typed::<D>().write_batch(&[value], definitions, repetitions).unwrap();
    column.close().unwrap();
}

/// Returns a Parquet file with one row.
fn parquet_file() -> Vec<u8> {
    let map = "required group items (MAP) { repeated group key_value { required int32 key; required int32 value; } }";
    let schema = format!(
        "message row {{
            required fixed_len_byte_array(16) user_id (UUID);
            required int96 ts;
            required fixed_len_byte_array(4) event;
            required group ban {{ required int96 until; required fixed_len_byte_array(2) hash; }}
            required group friends (LIST) {{
                repeated group list {{ required fixed_len_byte_array(16) element (UUID); }}
            }}
            {map}
        }}"
    );
    let fixed = |bytes: &[u8]| FixedLenByteArray::from(ByteArray::from(bytes.to_vec()));
    let int96 = |julian_day: u32, nanoseconds: u64| {
        let mut value = Int96::new();
        value.set_data(nanoseconds as u32, (nanoseconds >> 32) as u32, julian_day);
        value
    };
    let schema = Arc::new(parse_message_type(&schema).unwrap());
    let mut writer = SerializedFileWriter::new(Vec::new(), schema, Default::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    write_column::<FixedLenByteArrayType>(&mut group, fixed(&[0xab; 16]), false);
    write_column::<Int96Type>(&mut group, int96(2_460_736, 36_000_000_000_000), false);
    write_column::<FixedLenByteArrayType>(&mut group, fixed(b"ban\0"), false);
    write_column::<Int96Type>(&mut group, int96(5_373_484, 0), false);
    write_column::<FixedLenByteArrayType>(&mut group, fixed(&[0xff, 1]), false);
    write_column::<FixedLenByteArrayType>(&mut group, fixed(&[0x41; 16]), true);
    write_column::<Int32Type>(&mut group, 101, true);
    write_column::<Int32Type>(&mut group, 2, true);
    group.close().unwrap();
    writer.into_inner().unwrap()
}

#[test]
fn parquet_uuids_fixed_strings_far_dates_and_maps_keep_their_values() {
    let expected = concat!(
        r#"abababab-abab-abab-abab-abababababab 0 ban {"ban":{"until":"9999-12-31T00:00:00","hash":"ff01"},"#,
        r#""friends":["41414141-4141-4141-4141-414141414141"],"items":{"101":2}}"#
    );
    assert_eq!(current(parquet_file()), [expected]);
}

#[test]
fn dotnet_ticks_and_file_times_are_not_nanoseconds() {
    let line = |time: i64| format!(r#"{{"user":"ann","timestamp":{time},"event":"login"}}"#);
    let ticks = 638_764_200_000_000_000;
    for time in [ticks, ticks + (1 << 62), 133_852_968_000_000_000, T * 1_000_000] {
        assert_eq!(current(line(time)), ["ann 0 login {}"], "{time}");
    }
}

#[test]
fn a_time_zone_applies_only_to_times_without_an_offset() {
    for (zone, format, time, seconds) in [
        ("Asia/Tokyo", "auto", "2025-03-01 19:00:00", 0),
        ("Asia/Tokyo", "auto", "2025-03-01T10:00:00Z", 0),
        ("Asia/Tokyo", "auto", "2025-03-01T05:00:00-05:00", 0),
        ("Asia/Tokyo", "auto", "2025-03-01 10:00 UTC", 0),
        ("Asia/Tokyo", "auto", "1 Mar 2025 19:00", 0),
        ("Asia/Tokyo", "auto", "2025-03-02", 5 * 3_600),
        ("Asia/Tokyo", "auto", "638764524000000000", 0),
        ("Asia/Tokyo", "%Y%m%d %H", "20250301 19", 0),
        ("Asia/Tokyo", "%Y%m%d %H%z", "20250301 11+0100", 0),
        ("-05:00", "auto", "2025-03-01 05:00:00", 0),
        // Berlin skips the first of these times, and has the second twice. Both are at 01:30 UTC.
        ("Europe/Berlin", "auto", "2025-03-30 02:30:00", 29 * 86_400 - 30_600),
        ("Europe/Berlin", "auto", "2025-10-26 02:30:00", 239 * 86_400 - 30_600),
    ] {
        let options = PlanOptions {
            time_zone: Some(zone.parse().unwrap()),
            time_format: format.parse().unwrap(),
            ..PlanOptions::default()
        };
        let line = format!(r#"{{"user":"ann","ts":"{time}","event":"login"}}"#);
        assert_eq!(read_at("events", line.as_bytes(), &options), [format!("ann {seconds} login {{}}")], "{time}");
    }
    assert!("Nowhere/Land".parse::<crate::time_zone::Zone>().is_err());
}

#[test]
fn an_export_supplies_its_own_event_ids() {
    let segment = r#"{"messageId":"m1","type":"buy","userId":"ann","timestamp":1740823200}"#;
    assert_eq!(current(segment), [r#"ann 0 buy {"messageId":"m1"} #m1"#]);
    assert_eq!(current(segment.replace(r#""m1""#, "[]")), [r#"ann 0 buy {"messageId":[]}"#]);

    // Mixpanel lets different events share an id.
    let mixpanel = |event: &str| {
        format!(r#"{{"event":"{event}","properties":{{"distinct_id":"ann","time":1740823200,"$insert_id":"i1"}}}}"#)
    };
    let events = current(["buy", "buy", "win"].map(mixpanel).join("\n"));
    let ids: Vec<&str> = events.iter().map(|event| event.rsplit_once(" #").unwrap().1).collect();
    assert!(ids[0] == ids[1] && ids[0] != ids[2], "{events:?}");
}

#[test]
fn an_id_field_is_found_in_an_envelope_or_after_the_sample_or_else_refused() {
    let read = |content: &str, field: &str| {
        let mut options = PlanOptions::default();
        options.fields.id_field = Some(field.to_owned());
        read_at("events", content.as_bytes(), &options)
    };
    let mixpanel = r#"{"event":"buy","properties":{"distinct_id":"ann","time":1740823200,"$insert_id":"i1"}}"#;
    assert!(read(mixpanel, "$insert_id")[0].ends_with(" #i1"));

    let line = r#"{"user":"ann","ts":1740823200,"event":"buy"}"#;
    let late = format!("{line}\n").repeat(1_500) + &line.replace('}', r#","order":7}"#);
    assert_eq!(read(&late, "order")[1_500], r#"ann 0 buy {"order":7} #7"#);
    assert!(read(&late, "odrer")[0].starts_with("--id-field odrer was not found in 1501 lines"));
}

#[test]
fn a_name_is_never_the_player() {
    let line = |fields: &str| format!(r#"{{{fields},"ts":1740823200,"event":"kill"}}"#);
    assert_eq!(current(line(r#""steamid":"765","name":"Ann""#)), [r#"765 0 kill {"name":"Ann"}"#]);
    assert_eq!(current(line(r#""UserID":"u","name":"Ann""#)), [r#"u 0 kill {"name":"Ann"}"#]);
    assert_eq!(current(line(r#""SteamID64":"765""#)), ["765 0 kill {}"]);
    assert!(current(line(r#""xuid":"2","username":"Ann""#))[1].contains("display name, unlike xuid"));
    for content in
        [line(r#""name":"sword""#), line(r#""pid":"7","Name":"Ann""#), "name,ts,type\nsword,1740823200,x".into()]
    {
        let lines = current(content);
        assert!(lines.len() == 1 && lines[0].contains("--player-field"), "{lines:?}");
    }
}

#[test]
fn the_exports_of_databases_give_plain_events() {
    let item = r#"{"user_id":{"S":"ann"},"ts":{"N":"1740823200"},"type":{"S":"buy"},"n":{"L":[{"N":"1.50"}]}}"#;
    let plain = r#"{"user_id":"ann","ts":1740823200,"type":"buy","n":[1.50]}"#;
    let mongodb = r#"{"user_id":{"$oid":"ann"},"ts":{"$date":{"$numberLong":"1740823200000"}},"type":"buy","n":[{"$numberDouble":"1.50"}]}"#;
    for content in [format!(r#"{{"Item":{item}}}"#), format!(r#"{{"Items":[{item}],"Count":1}}"#), mongodb.to_owned()] {
        assert_eq!(current(&content), [r#"ann 0 buy {"n":[1.50]}"#], "{content}");
    }
    for content in [format!(r#"{{"-Na":{plain}}}"#), format!(r#"{{"users":{{"a":1}},"log":{{"-Na":{plain}}}}}"#)] {
        assert_eq!(current(&content), [r#"ann 0 buy {"_key":"-Na","n":[1.50]}"#], "{content}");
    }
    let spark = "user,ts,type,save\nann,1740823200,buy,\"{\\\"a\\\": 1, \\\"b\\\": 2}\"\n";
    assert_eq!(current(spark), [r#"ann 0 buy {"save":{"a": 1, "b": 2}}"#]);
}

#[test]
fn classes_of_messages_and_characters_are_not_taken_at_their_word() {
    for player in ["userId", "user_id", "player_id"] {
        let line = |rest: &str| format!("{{\"{player}\":\"ann\",\"timestamp\":1740823200,{rest}}}\n");
        let lines = current(line(r#""type":"track","event":"Level Won""#) + &line(r#""type":"page""#));
        assert_eq!(lines, [r#"ann 0 Level Won {"type":"track"}"#, r#"ann 0 page {"type":"page"}"#]);
    }
    let line = |entity: &str| format!("{{\"EventName\":\"x\",\"Timestamp\":1740823200,{entity}}}\n");
    let lines =
        [r#""EntityId":"ann","EntityType":"player""#, r#""EntityId":"c1","EntityType":"character","PlayerId":"ann""#];
    let expected = [r#"ann 0 x {"EntityType":"player"}"#, r#"ann 0 x {"EntityId":"c1","EntityType":"character"}"#];
    assert_eq!(current(lines.map(line).concat()), expected);
}

#[test]
fn a_date_gets_its_time_of_day_and_an_abbreviation_its_offset() {
    let in_zone = |zone: &str, content: &str| {
        read_at("events", content.as_bytes(), &PlanOptions { time_zone: zone.parse().ok(), ..PlanOptions::default() })
    };
    for content in [
        r#"{"user":"a","type":"x","date":"2025-03-01","time":"10:00:00"}"#,
        r#"{"user":"a","type":"x","event_date":"2025-03-01T00:00:00Z","event_time":"10:00"}"#,
        "user,type,Date,Clock\na,x,01.03.2025 00:00,10:00 AM",
    ] {
        assert!(current(content)[0].starts_with("a 0 x "), "{content}: {:?}", current(content));
    }
    // Some programs write the abbreviation of the other season.
    for (zone, time) in [
        ("America/Los_Angeles", "2025-03-01 02:00:00 PST"),
        ("America/Los_Angeles", "Mar 1 2025 3:00 AM PDT"),
        ("America/New_York", "2025-03-01 05:00 EST"),
        ("Europe/Berlin", "01.03.2025 11:00 CET"),
    ] {
        let content = format!("user,type,time\na,x,{time}");
        assert_eq!(in_zone(zone, &content), ["a 0 x {}"], "{time}");
        for other in ["", "Asia/Tokyo"] {
            assert!(in_zone(other, &content)[0].contains("needs a --time-zone"), "{time}");
        }
    }
}

#[test]
fn partition_directories_become_columns() {
    let path = "event_type=login/country=C%C3%B4te%20d%27I/month=10/build=42/team=__HIVE_DEFAULT_PARTITION__/part-0";
    let expected = r#"ann 0 login {"country":"Côte d'I","month":"10","build":42,"name":"Ann"}"#;
    for content in ["user_id,ts,name\nann,1740823200,Ann\n", r#"{"user_id":"ann","ts":1740823200,"name":"Ann"}"#] {
        assert_eq!(read_at(path, content.as_bytes(), &PlanOptions::default()), [expected]);
    }

    // The file's own fields take precedence, as values and in detection.
    let line = br#"{"user":"ann","event_timestamp":1740823200,"event":"buy","n":1}"#;
    assert_eq!(
        read_at("date=2025-03-01/type=raw/n=2/part-0", line, &PlanOptions::default()),
        [r#"ann 0 buy {"date":"2025-03-01","type":"raw","n":1}"#]
    );
}

#[test]
fn snowplow_events_are_recognized_as_json_and_as_enriched_tsv() {
    let json = |fields: &str| {
        let times = r#""collector_tstamp":"2025-03-01T10:00:05Z","derived_tstamp":"2025-03-01T10:00:01Z""#;
        format!(r#"{{{times},"domain_userid":"d1","event_id":"e",{fields}}}"#)
    };
    let lines = [
        r#""user_id":"ann","event":"unstruct","event_name":"level_up","unstruct_event_com_acme_level_up_1":{"n":3}"#,
        r#""user_id":null,"event":"struct","event_name":"event","se_action":"buy""#,
    ];
    let events = current(lines.map(json).join("\n"));
    assert!(events[0].starts_with("ann 1 level_up {") && events[0].contains(r#","n":3} #"#), "{events:?}");
    assert!(events[1].starts_with("d1 1 buy {"), "{events:?}");

    let mut cells = [""; 131];
    cells[3] = "2025-03-01 10:00:05.000";
    cells[5] = "unstruct";
    cells[12] = "ann";
    cells[58] = r#"{"schema":"s","data":{"schema":"t","data":{"n":3}}}"#;
    cells[124] = "2025-03-01 10:00:01.000";
    cells[126] = "level_up";
    let events = current(cells.join("\t") + "\n");
    assert!(events[0].starts_with("ann 1 level_up {") && events[0].ends_with(r#","n":3}"#), "{events:?}");
}

#[test]
fn an_aws_event_without_a_player_gets_the_pseudo_player_of_the_rest_api() {
    let line = |data: &str| {
        format!(r#"{{"event_id":"e1","event_type":"start","event_timestamp":1740823200,"event_data":{{{data}}}}}"#)
    };
    let pseudo = format!("anonymous-{} 0 start ", galoo_proto::Token::of("e1").0 % 256);
    let alone = current(line(""));
    assert!(alone[0].starts_with(&pseudo) && alone[0].ends_with(" #e1"), "{alone:?}");

    let mixed = [r#""user_id":"ann""#, r#""user_id":null"#, ""].map(line).join("\n");
    let events = current(&mixed);
    assert!(events[0].starts_with("ann ") && events[1..].iter().all(|event| event.starts_with(&pseudo)), "{events:?}");
}

/// Returns the first `count` words of each line.
fn starts(lines: &[String], count: usize) -> Vec<String> {
    lines.iter().map(|line| line.split(' ').take(count).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn an_event_in_the_form_of_the_http_api_has_its_properties_and_its_id() {
    let line = format!(
        r#"{{"player_id":"ann","event_type":"buy","event_time_ms":{T},"event_id":"e","properties":{{"n":5}}}}"#
    );
    assert_eq!(current(&line), [r#"ann 0 buy {"event_id":"e","properties":{"n":5},"n":5} #e"#]);
}

#[test]
fn a_placeholder_yields_to_the_id_of_the_device() {
    let line =
        |user: &str| format!(r#"{{"event_name":"e","event_timestamp":{T}000,"user_pseudo_id":"d","user_id":{user}}}"#);
    let content = [r#""ann""#, r#""null""#, r#""Undefined""#, "-1"].map(line).join("\n");
    assert_eq!(starts(&current(&content), 1), ["ann", "d", "d", "d"]);
    assert_eq!(starts(&current(["0", r#""0""#].map(line).join("\n")), 1), ["0", "0"], "a counter may start at 0");
    assert_eq!(current(format!(r#"{{"user":"guest","ts":{T},"type":"e"}}"#)), ["guest 0 e {}"]);
}

#[test]
fn a_snowplow_app_is_one_player_in_every_form_of_its_contexts() {
    let schema = "iglu:com.snowplowanalytics.snowplow/client_session/jsonschema/1-0-2";
    let list = format!(
        r#"{{"data":[{{"schema":"s","data":{{"userId":"x"}}}},{{"schema":"{schema}","data":{{"userId":"phone"}}}}]}}"#
    );
    let contexts = [
        r#""contexts_com_snowplowanalytics_snowplow_client_session_1_0_1":[{"user_id":"phone"}]"#.to_owned(),
        r#""contexts_com_snowplowanalytics_snowplow_client_session_1":[{"userId":"phone"}]"#.to_owned(),
        format!(r#""contexts":{list}"#),
        format!(r#""contexts":{}"#, serde_json::Value::from(list.as_str())),
        r#""contexts":null"#.to_owned(),
    ];
    let line = |contexts: String| {
        format!(r#"{{"event":"e","collector_tstamp":{T},"user_id":null,"network_userid":"cookie",{contexts}}}"#)
    };
    let content = contexts.map(line).join("\n");
    assert_eq!(starts(&current(&content), 1), ["phone", "phone", "phone", "phone", "cookie"]);
}

#[test]
fn a_playfab_event_has_the_time_and_the_id_that_its_client_gave_it() {
    let line = |(id, kind, original): (&str, &str, &str)| {
        let common = r#""FullName":{"Name":"won"},"Timestamp":"2025-03-01T10:01:00Z","OriginalEventId":"o""#;
        format!(r#"{{{common},"Id":"{id}","Entity":{{"Id":"p","Type":"{kind}"}},"OriginalTimestamp":"{original}"}}"#)
    };
    let lines = [
        ("i1", "title_player_account", "2025-03-01T10:00:00Z"),
        ("i2", "title_player_account", "2025-03-01T10:00:00Z"),
        ("i3", "title_player_account", "0001-01-01T00:00:00"),
        ("i4", "title", "2025-03-01T10:00:00Z"),
    ];
    let content = lines.map(line).join("\n");
    let events = current(&content);
    assert_eq!(starts(&events[..3], 2), ["p 0", "p 0", "p 60"]);
    assert_eq!(events[0].rsplit('#').next(), events[1].rsplit('#').next());
    assert!(events[3].starts_with("anonymous-"), "{events:?}");
}

#[test]
fn an_option_gives_a_type_to_lines_without_one() {
    let options = PlanOptions { event_type: Some("buy".to_owned()), ..PlanOptions::default() };
    let events = read_at("events", b"user,ts,type\nann,1740823200,sword\n", &options);
    assert_eq!(events, [r#"ann 0 buy {"type":"sword"}"#]);
}
