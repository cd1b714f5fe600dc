use std::{fs, sync::Arc};

use galoo_proto::Keyspace;
use proptest::prelude::*;

use super::*;
use crate::{Error, Result, chunk::EventRow, engine::Direction, scan::Effort};

const KEYSPACE: Keyspace = Keyspace(3);
const EVERYTHING: Visibility = Visibility { from_ms: 0, tokens: TokenRange::FULL, erased: Hlc(0) };
const ALL: RangeInclusive<Position> = (i64::MIN, Seq(0))..=(i64::MAX, Seq(u64::MAX));

fn event<'a>(player: &'a str, time_ms: i64, seq: u64, properties: &'a str) -> EventRow<'a> {
    EventRow { player, time_ms, seq: Seq(seq), ingest: Hlc(seq << 16), event_type: "hit", properties }
}

/// Writes and installs a file for `seqs`, and returns it.
fn write(
    files: &Arc<RowFiles>,
    seqs: RangeInclusive<u64>,
    visibility: Visibility,
    events: &[(Token, EventRow<'_>)],
) -> Arc<RowFile> {
    let inputs: Vec<_> =
        files.files(KEYSPACE).iter().filter(|file| seqs.contains(file.seqs().start())).cloned().collect();
    let (draft, mut writer) = files.begin(KEYSPACE, seqs.clone(), &inputs, visibility).unwrap().unwrap();
    events.iter().for_each(|(token, event)| writer.push(*token, event).unwrap());
    assert!(draft.with_file(writer.finish(seqs.clone()).unwrap()).install());
    files.files(KEYSPACE).iter().find(|file| file.seqs() == seqs).unwrap().clone()
}

fn new_set(dir: &tempfile::TempDir) -> Arc<RowFiles> {
    Arc::new(RowFiles::new(dir.path(), 1 << 20))
}

/// Returns the positions and properties of a player's events, and the number of blocks that were read.
fn read(
    files: &RowFiles,
    file: &RowFile,
    player: (Token, &str),
    positions: RangeInclusive<Position>,
    direction: Direction,
) -> Result<(Vec<(Position, String)>, usize)> {
    let effort = &Effort::unlimited();
    let mut cursor = PlayerCursor::open(files.open(file, effort)?, player, positions, direction, effort)?;
    let mut events = Vec::new();
    let mut blocks = 0;
    while cursor.has_unread_blocks() {
        cursor.load(effort)?;
        blocks += 1;
        while let Some(event) = cursor.pop()? {
            events.push(((event.time_ms, event.seq), event.properties.to_owned()));
        }
    }
    Ok((events, blocks))
}

fn seqs_of(files: &RowFiles) -> Vec<RangeInclusive<u64>> {
    files.files(KEYSPACE).iter().map(|file| file.seqs()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    /// Events of up to 12 KiB make files of several pages. With few tokens, players share them.
    #[test]
    fn a_cursor_finds_exactly_a_players_events_in_a_range(
        events in prop::collection::vec((0usize..5, -3i64..9, 0usize..12_000), 0..400),
        tokens in 2u64..7,
        bounds in [(-4i64..10, 0u64..400), (-4i64..10, 0u64..400)],
    ) {
        let names = ["", "a", "ab", "é", "z"];
        let text = "0123456789".repeat(1_200);
        let token = |player: usize| Token(u64::MAX / 7 * (player as u64 % tokens));
        let rows = (1..).zip(&events).map(|(seq, (player, time_ms, bytes))| {
            (token(*player), event(names[*player], *time_ms, seq, &text[..*bytes]))
        });
        let mut rows: Vec<_> = rows.collect();
        rows.sort_by_key(|(token, event)| (*token, event.player, event.time_ms, event.seq));
        let dir = tempfile::tempdir().unwrap();
        let files = new_set(&dir);
        let file = write(&files, 1..=400, EVERYTHING, &rows);

        let [first, last] = bounds.map(|(time_ms, seq)| (time_ms, Seq(seq)));
        for (player, name) in names.into_iter().enumerate() {
            for positions in [ALL, first..=last] {
                let own = rows.iter().map(|(_, event)| event).filter(|event| event.player == name);
                let mut expected: Vec<_> = own.map(|event| ((event.time_ms, event.seq), event.properties.to_owned())).collect();
                expected.retain(|(position, _)| positions.contains(position));
                for direction in [Direction::Forward, Direction::Backward] {
                    let (found, _) = read(&files, &file, (token(player), name), positions.clone(), direction).unwrap();
                    prop_assert!(found == expected, "{name:?} in {positions:?}, {direction:?}");
                    expected.reverse();
                }
            }
        }

        let mut scan = FileScan::open(&file).unwrap();
        for (_, expected) in &rows {
            let mut current = scan.take().expect("another event");
            prop_assert_eq!(&current.event().unwrap(), expected);
            scan = current.advance().unwrap().then_some(current);
        }
        prop_assert!(scan.is_none());
    }
}

#[test]
fn a_read_touches_only_the_blocks_of_its_range() {
    let properties = format!("{{\"pad\":\"{}\"}}", "x".repeat(90));
    let names = ["before", "hero", "later"];
    // All events of a player have the same time, so only their sequence numbers tell the blocks apart.
    let rows = (0..60_000).map(|seq| (Token(seq / 20_000), event(names[seq as usize / 20_000], 7, seq, &properties)));
    let dir = tempfile::tempdir().unwrap();
    let files = new_set(&dir);
    let file = write(&files, 1..=60_000, EVERYTHING, &rows.collect::<Vec<_>>());
    for direction in [Direction::Forward, Direction::Backward] {
        let (events, blocks) =
            read(&files, &file, (Token(1), "hero"), (7, Seq(30_000))..=(7, Seq(30_049)), direction).unwrap();
        assert!(events.len() == 50 && blocks <= 3, "{} events from {blocks} blocks", events.len());
        let (events, blocks) = read(&files, &file, (Token(9), "absent"), ALL, direction).unwrap();
        assert!(events.is_empty() && blocks <= 1);
    }
}

#[test]
fn a_row_file_has_golden_bytes() {
    let visibility = Visibility { from_ms: 5, tokens: TokenRange { start: 1, end: 9 }, erased: Hlc(6) };
    let rows = [(Token(2), event("a", 7, 2, "{}")), (Token(2), event("a", 8, 1, "")), (Token(3), event("b", 7, 3, ""))];
    let dir = tempfile::tempdir().unwrap();
    let file = write(&new_set(&dir), 1..=4, visibility, &rows);
    assert_eq!(hex::encode(fs::read(file.path()).unwrap()), GOLDEN.concat());
}

const GOLDEN: [&str; 6] = [
    // The block.
    "29000000f01a070280800801611400000003026869747b7d0201ffff07030068697401620a00028080080300686974",
    // The page.
    "00000000000000020000000000000007000000000000000200000000000000000000002ff2caa907",
    // The top.
    "000000000000000200000000000000070000000000000002000000000000002f000000288c029754",
    // The footer.
    "000000000000000100000000000000040000000000000003000000000000000700000000000000080000000000030000",
    "00000000000000050000000000000001000000000000000900000000000000060000000000000000",
    "000000000000000000000000000000000000000000000000000000000000005700000028c4910d5200000001f921314c",
];

/// A file with any flipped bit or cut at any length is either not listed, or fails when it is read.
#[test]
fn corruption_anywhere_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let rows: Vec<_> = (1..=20).map(|seq| (Token(1), event("a", 1, seq, "{\"x\":1}"))).collect();
    let path = write(&new_set(&dir), 1..=20, EVERYTHING, &rows).path().to_owned();
    let intact = fs::read(&path).unwrap();
    let state = record::ShardState { last_seq: 20, ..Default::default() };
    let read_back = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        let files = new_set(&dir);
        files.load(KEYSPACE, Some(&state)).unwrap();
        let file = files.files(KEYSPACE).first()?.clone();
        Some(read(&files, &file, (Token(1), "a"), ALL, Direction::Forward).map(|(events, _)| events.len()))
    };
    assert!(matches!(read_back(&intact), Some(Ok(20))));
    for offset in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[offset] ^= 1 << (offset % 8);
        assert!(matches!(read_back(&flipped), None | Some(Err(Error::CorruptFile { .. }))), "at {offset}");
        assert!(read_back(&intact[..offset]).is_none() && !path.exists(), "cut at {offset}");
    }
}

#[test]
fn files_ahead_of_the_durable_state_and_replaced_files_are_deleted_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let files = new_set(&dir);
    let input = write(&files, 1..=2, EVERYTHING, &[]);
    let replaced = fs::read(input.path()).unwrap();
    write(&files, 1..=4, EVERYTHING, &[]);
    assert!(!input.path().exists());
    fs::write(input.path(), replaced).unwrap();
    write(&files, 5..=5, Visibility { erased: Hlc(8), ..EVERYTHING }, &[]);
    write(&files, 6..=6, Visibility { from_ms: 1, ..EVERYTHING }, &[]);
    write(&files, 7..=7, Visibility { tokens: TokenRange { start: 0, end: 5 }, ..EVERYTHING }, &[]);
    write(&files, 8..=8, Visibility { erased: Hlc(7), ..EVERYTHING }, &[]);
    write(&files, 9..=10, EVERYTHING, &[]);

    let restarted = new_set(&dir);
    restarted.load(KEYSPACE, Some(&record::ShardState { last_seq: 9, erased_hlc: 7, ..Default::default() })).unwrap();
    assert_eq!(seqs_of(&restarted), [1..=4, 8..=8]);
    assert_eq!(fs::read_dir(input.path().parent().unwrap()).unwrap().count(), 2);
    assert_ne!(write(&restarted, 9..=9, EVERYTHING, &[]).path(), input.path(), "ids are not reused");
}

#[test]
fn a_range_has_one_writer_and_a_stale_view_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let files = new_set(&dir);
    let begin =
        |seqs, erased| files.begin(KEYSPACE, seqs, &[], Visibility { erased: Hlc(erased), ..EVERYTHING }).unwrap();
    let (draft, writer) = begin(1..=5, 1).unwrap();
    assert!(begin(5..=6, 1).is_none());
    assert_eq!(files.fence(KEYSPACE, Hlc(2)).1, Some(Hlc(1)));
    assert!(begin(6..=6, 1).is_none() && begin(6..=6, 2).is_some());

    let draft = draft.with_file(writer.finish(1..=5).unwrap());
    let path = draft.file().unwrap().path().to_owned();
    files.remove_unlisted(KEYSPACE).unwrap();
    assert!(path.exists(), "a file in progress stays");
    files.forget(KEYSPACE);
    assert!(!draft.install(), "its keyspace is gone");
    drop(draft);
    assert!(!path.exists() && files.bytes() == 0);
}

#[test]
fn the_oldest_files_are_evicted_first() {
    let dir = tempfile::tempdir().unwrap();
    let files = new_set(&dir);
    let written = [1, 2, 3].map(|seq| write(&files, seq..=seq, EVERYTHING, &[(Token(1), event("a", 1, seq, ""))]));
    assert_eq!(files.evict(files.bytes()), 0);
    assert_eq!(files.evict(written[2].bytes() + 1), 2);
    assert_eq!((seqs_of(&files), files.evicted_seq(KEYSPACE)), (vec![RangeInclusive::new(3, 3)], 2));
    assert_eq!(written.map(|file| file.path().exists()), [false, false, true]);
}
