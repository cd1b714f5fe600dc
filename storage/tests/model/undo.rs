//! A shard knows which events a named source has stored, or says that it does not.

use galoo_proto::command::{CloseSource, rejection::Reason};
use galoo_storage::inspect::Inspector;

use super::*;

const REGISTERED: Hlc = Hlc(1);

fn batch(id: &str, number: u64, is_undoable: bool) -> BatchId {
    let producer_id = id.to_owned();
    BatchId { producer_id, number, registered_at: REGISTERED.0, may_grow: true, is_undoable, ..Default::default() }
}

/// Appends one event for each of `ids`. Returns the number of stored events, or the reason of the rejection.
fn send(world: &mut World, batch: Option<BatchId>, ids: &[&str]) -> Result<u32, Reason> {
    let events = ids.iter().map(|id| Event { event_id: (*id).to_owned(), ..event((0, 5, 1)) }).collect();
    let Body::Append(body) = append(None, events) else { unreachable!() };
    match world.apply(Body::Append(AppendEvents { batch, ..body })).result {
        Some(outcome::Result::Appended(appended)) => Ok(appended.count),
        Some(outcome::Result::Rejected(rejection)) => Err(rejection.reason()),
        other => panic!("{other:?}"),
    }
}

/// Returns the first sequence number and the length of each append of a source.
fn appends(world: &World, id: &str) -> Option<Vec<(u64, u32)>> {
    let appends = world.view().source_appends(id, REGISTERED).expect("reads")?;
    Some(appends.iter().map(|append| (append.first_seq, append.count)).collect())
}

fn close(world: &mut World, id: &str) {
    let appends = world.view().source_appends(id, REGISTERED).expect("reads").expect("are known");
    world.apply(Body::CloseSource(CloseSource {
        range: Some(TokenRange::FULL.into()),
        producer_id: id.to_owned(),
        registered_at: REGISTERED.0,
        append_hlcs: appends.iter().map(|append| append.hlc).collect(),
    }));
}

fn empty(dir: &Path) -> World {
    World::new(dir, Arc::new(MemoryEngine::default()), None)
}

#[test]
fn only_an_undoable_source_is_known_after_a_batch_has_grown_or_was_acknowledged() {
    for (is_undoable, grows) in [(true, true), (true, false), (false, true), (false, false)] {
        let dir = tempfile::tempdir().expect("directory");
        let mut world = empty(dir.path());
        let numbered = |number| batch("source:a", number, is_undoable);
        assert_eq!(send(&mut world, Some(numbered(0)), &["a", "b"]), Ok(2));
        assert_eq!(send(&mut world, None, &["c"]), Ok(1));
        assert_eq!(send(&mut world, Some(numbered(1)), &["c", "d"]), Ok(1));
        assert_eq!(appends(&world, "source:a"), Some(vec![(1, 2), (4, 1)]));

        let stored = if grows {
            send(&mut world, Some(numbered(1)), &["c", "d", "e"])
        } else {
            send(&mut world, Some(BatchId { acked_below: 2, ..numbered(2) }), &["e"])
        };
        assert_eq!(stored, Ok(1));
        assert_eq!(appends(&world, "source:a"), is_undoable.then(|| vec![(1, 2), (4, 1), (5, 1)]));
    }
}

#[test]
fn a_source_beyond_the_limit_of_batches_is_unknown() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = empty(dir.path());
    let last = galoo_proto::limits::UNDOABLE_BATCHES_MAX - 1;
    for (number, expected) in [(last, Some(vec![(1, 1)])), (last + 1, None)] {
        let numbered = BatchId { acked_below: number, ..batch("source:a", number, true) };
        assert_eq!(send(&mut world, Some(numbered), &[""]), Ok(1));
        assert_eq!(appends(&world, "source:a"), expected);
    }
}

#[test]
fn closing_a_source_fences_it_and_frees_only_its_own_event_ids() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = empty(dir.path());
    assert_eq!(send(&mut world, None, &["other"]), Ok(1));
    assert_eq!(send(&mut world, Some(batch("source:a", 0, true)), &["own", "other"]), Ok(1));
    for id in ["source:a", "source:unused"] {
        close(&mut world, id);
        assert_eq!(send(&mut world, Some(batch(id, 1, true)), &["new"]), Err(Reason::ProducerFenced));
    }
    assert_eq!(send(&mut world, None, &["other"]), Ok(0));
    assert_eq!(send(&mut world, None, &["own", "own"]), Ok(1));

    // A repeated undo does not free an id that was stored again since.
    close(&mut world, "source:a");
    assert_eq!(send(&mut world, None, &["own"]), Ok(0));
    assert_eq!(appends(&world, "source:unused"), Some(Vec::new()));
}

#[test]
fn undoable_sources_match_their_golden_bytes() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = empty(dir.path());
    assert_eq!(send(&mut world, Some(batch("source:a", 0, true)), &["a", "b"]), Ok(2));
    close(&mut world, "source:a");
    formats::expect_lines("undo.txt", &golden_lines(&world));
}

/// The scrubber and a later undo rely on the rows to show that an older release stored or undid the import.
#[test]
fn undos_of_released_formats_replay_as_they_were_applied() {
    for format in [12, 13] {
        let golden = std::fs::read_to_string(format!("{}/v{format}/undo.txt", formats::GOLDEN)).expect("reads");
        let dir = tempfile::tempdir().expect("directory");
        let mut world = empty(dir.path());
        for line in golden.lines().take_while(|line| !line.contains(' ')) {
            let command = Command::decode(&hex::decode(line).expect("hex")[..]).expect("decodes");
            world.apply_in_format(command.version, command.body.expect("has a body"));
        }
        assert_eq!(golden_lines(&world), golden.lines().collect::<Vec<_>>(), "format {format}");
    }
}

/// Returns the commands and the producers' rows, as the golden files have them.
fn golden_lines(world: &World) -> Vec<String> {
    let mut lines: Vec<_> = world.log.iter().map(hex::encode).collect();
    let inspector = Inspector::open(world.engine.clone(), [KEYSPACE]).expect("opens");
    let range = key::keyspace_range(KEYSPACE);
    let mut rows = world.engine.rows(Family::Producers, &range.start..&range.end, Direction::Forward).expect("reads");
    while let Some((key, value)) = rows.next().expect("reads") {
        let kind = inspector.row(Family::Producers, key, value).expect("reads").kind;
        lines.push(format!("{kind} {} {}", hex::encode(key), hex::encode(value)));
    }
    lines
}
