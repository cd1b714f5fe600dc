//! An import of an edited input stores the new lines or fails. It never reports lines as stored that are not.

use std::{fs, ops::Range, process::Output};

use galoo_client::{Client, Producer};
use galoo_import::{
    detect::MappingOptions, format::FormatOptions, input::Input, manifest::Manifest, mapper::Mapper, plan::PlanOptions,
};
use galoo_proto::admin::UndoImportRequest;
use serde_json::Value;

use crate::support::{self, Server, done};

/// Enough lines that the shards discard the outcomes of the batches up to [`BAD`].
const LINES: usize = 56_000;
/// The indexes of the invalid lines, which are beyond the first MiB.
const BAD: Range<usize> = 19_950..20_050;

fn line(n: usize) -> String {
    let ts_ms = 1_700_000_000_000 + n;
    format!(r#"{{"player_id":"p{}","ts_ms":{ts_ms},"event_type":"login","what":"x","n":{n}}}"#, n % 50)
}

fn lines(count: usize, bad: Range<usize>) -> Vec<String> {
    (0..count).map(|n| if bad.contains(&n) { "not JSON".to_owned() } else { line(n) }).collect()
}

fn text(lines: &[String]) -> String {
    lines.join("\n") + "\n"
}

/// Returns the numbers of stored and duplicate events of an import that may have failed only for its invalid lines.
fn counts(output: &Output) -> [usize; 2] {
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    match report["bad_lines"].as_u64() {
        Some(0) => assert!(output.status.success(), "{output:?}"),
        count => assert_refused(output, &format!("rejected {} line", count.expect("a count"))),
    }
    ["events_stored", "duplicates"].map(|key| report[key].as_u64().expect("a count") as usize)
}

/// Returns the number of events of an undo that must have succeeded.
fn undone(output: &Output) -> u64 {
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
    report["events"].as_u64().expect("a count")
}

fn assert_refused(output: &Output, words: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(3) && stderr.contains(words), "no {words:?} in {output:?}");
}

/// A server with the game `g`, which has two shards.
struct Game {
    server: Server,
    dir: tempfile::TempDir,
}

impl Game {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("directory");
        let game = Self { server: Server::start(&dir.path().join("data"), &[]), dir };
        assert!(game.galoo(&["game", "create", "g", "--shards", "2"], "").status.success());
        game
    }

    fn galoo(&self, arguments: &[&str], input: &str) -> Output {
        let addr = self.server.grpc().to_string();
        support::galoo_reads(&[arguments, &["--json", "--addr", &addr]].concat(), input)
    }

    /// Imports `content` as `events.ndjson` from a new directory, so that no local state can help.
    fn import(&self, content: impl AsRef<[u8]>, options: &[&str]) -> Output {
        let dir = tempfile::tempdir_in(self.dir.path()).expect("directory");
        let [file, rejected] = ["events.ndjson", "rejected"].map(|name| dir.path().join(name).display().to_string());
        fs::write(&file, content).expect("writes");
        self.galoo(&[&["import", &file, "--game", "g", "--rejected", &rejected], options].concat(), "")
    }

    fn split(&self) {
        for shard in ["s2", "s3"] {
            assert!(self.galoo(&["shard", "split", shard], "").status.success());
        }
    }

    /// Asserts that the game has `count` events, all from different lines.
    fn assert_events(&self, count: usize) {
        let sql = "select count(*), count(distinct event_time) from events";
        assert_eq!(support::psql(self.server.pg().port(), "g", sql), Ok(vec![vec![Some(count.to_string()); 2]]));
    }

    /// Opens `content` as `events.ndjson`, or as the named source.
    fn open(&self, content: &str, source: Option<&str>, player_field: &str) -> Input {
        let path = self.dir.path().join("events.ndjson");
        fs::write(&path, content).expect("writes");
        let fields = MappingOptions { player_field: Some(player_field.to_owned()), ..MappingOptions::default() };
        let options = PlanOptions { fields, ..PlanOptions::default() };
        Input::open(&path, source, FormatOptions::default(), &options).expect("opens")
    }

    /// Imports a short input like release 0.2.0, whose rules chose `player_field`. It lacks the later markers.
    fn import_under_earlier_rules(&self, content: &str, source: Option<&str>, player_field: &str) {
        let input = self.open(content, source, player_field);
        let mut mapper = Mapper::new(&input.plan).expect("valid fields");
        let batch = mapper.map_run(input.first.as_ref().expect("a run")).remove(0);
        let key = input.own_key;
        let manifest = Manifest::of(&key);
        let record = batch.content.plan(&[]).and_then(|plan| plan.record).expect("a record");
        let mut ids = vec![manifest.rules_markers()[0].clone(), manifest.marker(Some(&batch.content))];
        ids.extend(manifest.ids(&[record]));
        let events = batch.events;
        done(async {
            let client = Client::connect(&self.server.grpc().to_string()).await?;
            for id in &ids {
                client.register_producer("g", id).await?;
            }
            let mut stream = Producer::register(&client, "g", &key).await?.stream(32).await?;
            stream.send(0, events, true).await?;
            stream.finish().await?;
            Ok(())
        });
    }

    /// Imports `lines` as the source `old` like release 0.1.0, which stored no records.
    fn import_without_records(&self, lines: &[String]) {
        let mut input = self.open(&text(lines), Some("old"), "player_id");
        let mut mapper = Mapper::new(&input.plan).expect("valid fields");
        done(async {
            let client = Client::connect(&self.server.grpc().to_string()).await?;
            let mut stream = Producer::register(&client, "g", &input.own_key).await?.stream(32).await?;
            let mut next = input.first.take();
            while let Some(run) = next {
                for batch in mapper.map_run(&run) {
                    stream.send(batch.number, batch.events, batch.may_grow).await?;
                }
                next = input.runs.next_run()?;
            }
            stream.finish().await?;
            Ok(())
        });
    }
}

#[test]
fn an_import_of_an_earlier_release_continues_if_its_events_are_the_same() {
    let game = Game::new();
    game.import_under_earlier_rules(&text(&lines(3, 1..2)), None, "player_id");
    assert_eq!(counts(&game.import(text(&lines(3, 1..2)), &[])), [0, 2]);
    assert_eq!(counts(&game.import(text(&lines(5, 0..0)), &[])), [3, 2]);
    game.assert_events(5);
}

/// Release 0.2.0 took `name` for the player.
#[test]
fn an_import_that_an_earlier_release_read_differently_is_refused() {
    let game = Game::new();
    let line = |n: usize| format!(r#"{{"steamid":"765","name":"Ann","ts":{},"event":"kill"}}"#, 1_700_000_000 + n);
    let lines: Vec<String> = (0..5).map(line).collect();
    let mut torn = lines[..3].to_vec();
    torn[1] = "not JSON".to_owned();
    game.import_under_earlier_rules(&text(&torn), None, "name");
    game.import_under_earlier_rules(&text(&lines[4..]), Some("piped"), "name");

    let appended = [torn.as_slice(), &lines[3..4]].concat();
    for (content, options, words) in [
        (&torn[..], &[][..], "reads them differently"),
        (&appended, &[], "reads them differently"),
        (&lines[4..], &["--source", "piped"], "reads them differently"),
        (&lines[..3], &[], "may be an edited copy"),
    ] {
        let output = game.import(text(content), options);
        for words in [words, "--undo", "--source"] {
            assert_refused(&output, words);
        }
        game.assert_events(3);
    }

    // Each of the cures works, and so do the options that give the earlier events.
    assert_eq!(counts(&game.import(text(&appended), &["--player-field", "name"])), [1, 2]);
    assert_eq!(counts(&game.import(line(9), &["--source", "new"])), [1, 0]);
    assert_eq!(undone(&game.import(text(&lines[4..]), &["--source", "piped", "--undo"])), 1);
    assert_eq!(counts(&game.import(text(&lines[4..]), &["--source", "piped"])), [1, 0]);
    game.assert_events(5);
}

#[test]
fn overlapping_exports_are_stored_once() {
    let game = Game::new();
    let line = |n: usize| {
        let time = 1_700_000_000 + n;
        format!(r#"{{"event":"buy","properties":{{"distinct_id":"ann","time":{time},"$insert_id":"i{n}"}}}}"#)
    };
    assert_eq!(counts(&game.import(text(&[0, 1].map(line)), &[])), [2, 0]);
    assert_eq!(counts(&game.import(text(&[1, 2, 2].map(line)), &[])), [1, 2]);
    game.assert_events(3);
}

#[test]
fn a_directory_of_several_formats_is_stored_once_and_a_dry_run_stores_nothing() {
    let game = Game::new();
    let dir = game.dir.path().join("exports");
    fs::create_dir_all(dir.join("day")).expect("directory");
    let table = |rows: usize| {
        (0..rows).fold("user;ts;type\n".to_owned(), |text, n| text + &format!("a;{};x\n", 1_600_000_000 + n))
    };
    fs::write(dir.join("day/a.csv"), table(1_200)).expect("writes");
    fs::write(dir.join("b.json"), format!("[{}]", lines(10, 0..0).join(","))).expect("writes");
    fs::write(dir.join("_SUCCESS"), "").expect("writes");
    let (path, rejected) = (dir.display().to_string(), game.dir.path().join("rejected").display().to_string());
    let dry = support::galoo(&["import", &path, "--dry-run", "--json", "--addr", ""]);
    assert_eq!(counts(&dry), [0, 0]);
    assert_eq!(serde_json::from_slice::<Value>(&dry.stdout).expect("a report")["events"], 1_210);

    let arguments = ["import", &path, "--game", "g", "--rejected", &rejected];
    assert_eq!(counts(&game.galoo(&arguments, "")), [1_210, 0]);
    fs::write(dir.join("day/a.csv"), table(2_300)).expect("writes");
    assert_eq!(counts(&game.galoo(&arguments, "")), [1_100, 1_210]);
    fs::write(dir.join("c.xlsx"), b"PK\x03\x04").expect("writes");
    assert_refused(&game.galoo(&arguments, ""), "1 of 3 files could not be imported");
    game.assert_events(2_310);
}

#[test]
fn a_rotated_file_is_known_by_its_content() {
    let game = Game::new();
    let dir = game.dir.path().join("logs");
    fs::create_dir(&dir).expect("directory");
    let all = lines(3_500, 0..0);
    let write = |name: &str, range: Range<usize>| fs::write(dir.join(name), text(&all[range])).expect("writes");
    let run = |path: &std::path::Path, options: &[&str]| {
        game.galoo(&[&["import", &path.display().to_string(), "--game", "g"], options].concat(), "")
    };
    write("events.log", 0..1_100);
    assert_eq!(counts(&run(&dir, &[])), [1_100, 0]);

    // The file grew before it was rotated.
    let compressed = zstd::encode_all(text(&all[..2_100]).as_bytes(), 1).expect("compresses");
    fs::write(dir.join("events.log.1.zst"), compressed).expect("writes");
    write("events.log", 2_100..2_110);
    assert_eq!(counts(&run(&dir, &[])), [1_010, 1_100]);
    fs::rename(dir.join("events.log.1.zst"), dir.join("10:00.zst")).expect("renames");
    write("events.log.1", 2_100..3_000);
    write("events.log", 3_000..3_500);
    assert_eq!(counts(&run(&dir, &[])), [1_390, 2_110]);
    let copy = game.dir.path().join("head.log");
    fs::write(&copy, text(&all[..3])).expect("writes");
    assert_refused(&run(&copy, &[]), "starts with the same event as events.log");
    game.assert_events(3_500);

    assert_eq!(undone(&run(&dir.join("10:00.zst"), &["--undo"])), 2_100);
    assert_eq!(counts(&run(&dir, &[])), [2_100, 1_400]);
    assert_eq!(counts(&run(&dir, &[])), [0, 3_500]);
}

#[test]
fn an_import_that_rejects_every_line_fails_and_can_be_corrected() {
    let game = Game::new();
    let seconds = r#"{"player_id":"a","ts_ms":1700000000,"event_type":"x"}"#;
    assert_refused(&game.import(seconds, &[]), "wrong unit");
    assert_eq!(counts(&game.import(seconds, &["--time-unit", "s"])), [1, 0]);
}

#[test]
fn repaired_lines_are_stored_once() {
    let game = Game::new();
    assert_eq!(counts(&game.import(text(&lines(LINES, BAD)), &[])), [LINES - 100, 0]);
    assert_eq!(counts(&game.import(text(&lines(LINES, BAD.start..BAD.end - 10)), &[])), [10, LINES - 100]);
    game.split();
    let compressed = zstd::encode_all(text(&lines(LINES, 0..0)).as_bytes(), 1).expect("compresses");
    assert_eq!(counts(&game.import(&compressed, &[])), [90, LINES - 90]);
    assert_eq!(counts(&game.import(&compressed, &[])), [0, LINES]);
    game.assert_events(LINES);
}

#[test]
fn a_repair_in_the_first_mib_does_not_store_the_file_again() {
    let game = Game::new();
    assert_eq!(counts(&game.import(text(&lines(1_500, 0..3)), &[])), [1_497, 0]);
    assert_eq!(counts(&game.import(text(&lines(2_500, 0..0)), &[])), [1_003, 1_497]);
    assert_eq!(counts(&game.import(text(&lines(2_500, 0..0)), &[])), [0, 2_500]);
    game.assert_events(2_500);
}

#[test]
fn standard_input_can_grow_and_be_repaired_after_a_split() {
    let game = Game::new();
    let rejected = game.dir.path().join("rejected").display().to_string();
    let arguments = ["import", "-", "--source", "day", "--game", "g", "--rejected", &rejected];
    assert_eq!(counts(&game.galoo(&arguments, &text(&lines(1_500, 5..7)))), [1_498, 0]);
    game.split();
    assert_eq!(counts(&game.galoo(&arguments, &text(&lines(2_500, 0..0)))), [1_002, 1_498]);
    game.assert_events(2_500);
}

/// After a split, the shards cannot compare the content of any earlier batch.
#[test]
fn other_edits_and_other_fields_fail_and_store_nothing() {
    let game = Game::new();
    let (original, source) = (lines(3_000, 0..0), ["--source", "day"]);
    assert_eq!(counts(&game.import(text(&original), &source)), [3_000, 0]);
    game.split();
    let edits: [fn(&mut Vec<String>); 4] = [
        |lines| lines[1_500] = line(9_000),
        |lines| lines.insert(1_500, line(9_000)),
        |lines| drop(lines.remove(1_500)),
        |lines| lines.truncate(1_500),
    ];
    for edit in edits {
        let mut edited = original.clone();
        edit(&mut edited);
        let output = game.import(text(&edited), &source);
        assert_refused(&output, "lines 1001 to ");
        assert_refused(&output, "a file with another name");
    }
    assert_refused(&game.import(text(&original), &["--source", "day", "--type-field", "what"]), "lines 1 to 1000");
    assert_eq!(counts(&game.import(text(&original), &source)), [0, 3_000]);
    game.assert_events(3_000);
}

#[test]
fn an_import_of_the_first_release_is_refused_until_it_is_undone() {
    let game = Game::new();
    let source = ["--source", "old"];
    game.import_without_records(&lines(1_500, 5..7));
    for content in [lines(1_500, 5..7), lines(2_500, 0..0)] {
        assert_refused(&game.import(text(&content), &source), "without recording its lines");
        game.assert_events(1_498);
    }
    assert_eq!(undone(&game.import(text(&lines(1_500, 5..7)), &["--source", "old", "--undo"])), 1_498);
    assert_eq!(counts(&game.import(text(&lines(2_500, 0..0)), &source)), [2_500, 0]);
    game.assert_events(2_500);
}

#[test]
fn an_undo_covers_acknowledged_grown_and_repaired_batches_across_a_split() {
    let game = Game::new();
    assert_eq!(counts(&game.import(text(&lines(LINES - 500, BAD)), &[])), [LINES - 600, 0]);
    game.split();
    let complete = text(&lines(LINES, 0..0));
    assert_eq!(counts(&game.import(&complete, &[])), [600, LINES - 600]);
    assert_eq!(counts(&game.import(text(&lines(1_000, 0..0)), &["--source", "copy"])), [1_000, 0]);

    assert_eq!(undone(&game.import(&complete, &["--undo"])), LINES as u64);
    game.assert_events(1_000);
    assert_eq!(undone(&game.import(&complete, &["--undo"])), 0);
    game.assert_events(1_000);
}

/// The rollups have stored the import in their cells, so they must find its events again to subtract them.
#[test]
fn an_undo_removes_the_import_from_rollups_and_metrics() {
    let game = Game::new();
    let sql = |sql: &str| support::psql(game.server.pg().port(), "g", sql).unwrap_or_else(|error| panic!("{error}"));
    let day = "time_bucket('1 day', event_time) as day";
    assert_eq!(counts(&game.import(text(&lines(30, 0..0)), &["--source", "stays"])), [30, 0]);
    sql(&format!("create rollup totals as select {day}, count(*) as events, sum(n) as total from events group by 1"));
    sql(&format!("create rollup tops as select {day}, event_type, max(n) as top from events group by 1, 2"));
    sql(&format!("create rollup by_player as select {day}, player_id, count(*) as events from events group by 1, 2"));
    sql("create game metrics with (purchase = 'login', price = 'n')");
    let derived = "select (select count(*) from events), (select sum(total) from totals), (select max(top) from tops), \
                   (select count(*) from by_player), (select sum(revenue) from daily_revenue), \
                   (select sum(players) from daily_players)";
    let before = sql(derived);

    let content = text(&lines(200, 0..0)[100..]);
    for _ in 0..2 {
        assert_eq!(counts(&game.import(&content, &[])), [100, 0]);
        assert!(game.galoo(&["compact", "--game", "g"], "").status.success());
        assert_eq!(sql("select count(*) from events"), [[Some("130".to_owned())]]);

        assert_eq!(undone(&game.import(&content, &["--undo"])), 100);
        assert_eq!(sql(derived), before);
        assert!(game.galoo(&["compact", "--game", "g"], "").status.success());
        assert_eq!(sql(derived), before, "after the events have left the files");
    }
}

#[test]
fn an_interrupted_undo_blocks_the_import_until_it_is_repeated() {
    let game = Game::new();
    let content = text(&lines(10, 0..0));
    assert_eq!(counts(&game.import(&content, &["--source", "s"])), [10, 0]);

    // Without a completion id, the call omits its last step.
    let request =
        UndoImportRequest { game: "g".to_owned(), producer_ids: vec!["source:s".to_owned()], ..Default::default() };
    done(async {
        let client = Client::connect(&game.server.grpc().to_string()).await?;
        client.undo_import(request).await?;
        Ok(())
    });
    assert_refused(&game.import(&content, &["--source", "s"]), "Complete it with --undo");
    assert_eq!(undone(&game.import(&content, &["--source", "s", "--undo"])), 10);
    assert_eq!(counts(&game.import(&content, &["--source", "s"])), [10, 0]);
    game.assert_events(10);
}

#[test]
fn an_import_of_an_earlier_release_is_undone_while_its_outcomes_are_complete() {
    let game = Game::new();
    let content = text(&[r#"{"steamid":"765","name":"Ann","ts":1600000000,"event":"kill"}"#.to_owned()]);
    game.import_under_earlier_rules(&content, None, "name");
    game.split();
    assert_eq!(undone(&game.import(&content, &["--undo"])), 1);
    game.assert_events(0);
    assert_eq!(counts(&game.import(&content, &[])), [1, 0]);
    let players = support::psql(game.server.pg().port(), "g", "select player_id from events");
    assert_eq!(players, Ok(vec![vec![Some("765".to_owned())]]), "the new import has the current mapping");

    // The client's window is 32 batches, so the next one acknowledges the first.
    let large = lines(34_000, 0..0);
    game.import_without_records(&large);
    assert_refused(&game.import(text(&large), &["--source", "old", "--undo"]), "does not know which events");
    game.assert_events(34_001);
}
