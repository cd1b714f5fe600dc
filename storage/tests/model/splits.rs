//! After a shard split, the two halves together contain the original content and accept further writes (P1, durable;
//! P3, exactly once; P4, rollup = raw; P5, replicas agree).

use galoo_proto::{
    Token,
    command::{Appended, Split, SplitDone},
};
use galoo_storage::{
    compaction::materialized_seq,
    engine::{Direction, Family},
    key,
    shard::Child,
};

use super::{merges::expire, *};

const NEW: ShardId = ShardId(9);

fn token(player: &str) -> Token {
    Token::of(player)
}

/// Returns the split point: the third of the four players' tokens, so that each half gets two players.
fn start() -> Token {
    let mut tokens: Vec<_> = (0..4).map(|player| token(&format!("p{player}"))).collect();
    tokens.sort_unstable();
    tokens[2]
}

/// Splits a world's shard and opens the child on the same engine.
fn split(world: &mut World) -> World {
    let split = || Body::Split(Split { shard: NEW.0, start: start().0, end: 0, nodes: vec![1, 2] });
    let done = |changed| Some(outcome::Result::SplitDone(SplitDone { changed }));
    assert_eq!(world.apply(split()).result, done(true));
    let keyspace = galoo_storage::shard::keyspace_of_child(NEW);
    let child = Child { shard: NEW, keyspace, index: world.log.len() as u64, nodes: vec![1, 2] };
    assert_eq!(world.shard.take_children(), [child]);
    let other = open_child(world, NEW);
    assert_eq!(world.apply(split()).result, done(false), "it is told twice");
    other
}

/// Opens the child that the last command of a world has split off.
pub(super) fn open_child(world: &World, child: ShardId) -> World {
    let keyspace = galoo_storage::shard::keyspace_of_child(child);
    let (engine, files) = (world.engine.clone(), world.files.clone());
    let shard =
        Shard::open(engine.clone(), files.clone(), keyspace, child, GameId(1), TokenRange::FULL).expect("opens");
    World {
        keyspace,
        engine,
        disk: Disk::None,
        dir: world.dir.clone(),
        files,
        indexes: Arc::default(),
        shard,
        log: world.log.clone(),
        outcomes: world.outcomes.clone(),
        caches: rollups::Caches::default(),
        retired: RetiredFiles::default(),
        draft: None,
        clock: world.clock.clone(),
        group_end: Arc::default(),
    }
}

/// The child's log starts at the index of the split command, regardless of the other entries in the apply batch.
#[test]
fn a_childs_log_starts_at_the_split_command() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = World::new(dir.path(), Arc::new(MemoryEngine::default()), None);
    let split = Body::Split(Split { shard: NEW.0, start: start().0, end: 0, nodes: vec![1] });
    let encode = |body: &Body| Command { version: 1, hlc: 1 << 16, body: Some(body.clone()) }.encode_to_vec();
    let [event, split] = [append(None, vec![event((0, 1, 1))]), split].map(|body| encode(&body));
    let entries = [vec![event.as_slice()], vec![&event, &split, &event], vec![&split], vec![&event]];
    world.shard.apply_all((1..).zip(entries.iter().map(Vec::as_slice))).expect("applies");
    let [child] = &world.shard.take_children()[..] else { panic!("one was split off") };
    let opened = Shard::open_child(world.engine.clone(), world.files.clone(), child).expect("opens").expect("is there");
    let child = (child.index, opened.applied());
    assert_eq!((world.shard.applied(), child), (4, (2, 2)));
}

pub(super) fn range(world: &World) -> TokenRange {
    world.shard.state().range.unwrap_or_default().into()
}

fn owns(world: &World, event: &Event) -> bool {
    range(world).contains(token(&event.player_id))
}

/// Appends the part of a batch that belongs to a world's shard. Returns `None` if that part is empty.
pub(super) fn send(world: &mut World, number: Option<u64>, events: &[Event]) -> Option<Appended> {
    let part: Vec<_> = events.iter().filter(|event| owns(world, event)).cloned().collect();
    if part.is_empty() {
        return None;
    }
    let Body::Append(append) = append(number, part) else { return None };
    let outcome = world.apply(Body::Append(AppendEvents { range: Some(range(world).into()), ..append }));
    let Some(outcome::Result::Appended(appended)) = outcome.result else { panic!("{outcome:?}") };
    Some(appended)
}

/// Checks that the two halves together match the model. `after` has the events that each half received after the split.
fn check_halves(halves: [&World; 2], model: &Model, after: &[Vec<Event>; 2], since: u64) {
    let views = halves.map(World::view);
    let mut all = model.clone();
    all.events.extend(after.iter().flatten().cloned());
    rollups::check(&views, &all.rollups, &all.events, &all.forgotten, &halves[0].caches);
    for ((world, view), after) in halves.into_iter().zip(&views).zip(after) {
        let mut expected = model.readable();
        expected.retain(|(_, event)| owns(world, event));
        let is_read = |event: &Event| event.event_time_ms >= model.from_ms;
        expected.extend((since + 1..).zip(after.iter().cloned()).filter(|(_, event)| is_read(event)));
        let found = view.events_after(Seq(0), EventFilter::default()).map(|event| event.expect("reads"));
        let found: Vec<_> =
            found.map(|stored| (stored.seq, event_content(stored.event.as_ref().expect("event")))).collect();
        assert_eq!(found, expected.iter().map(|(seq, event)| (*seq, event_content(event))).collect::<Vec<_>>());
        row_files::check(view, &expected);
        for player in (0..4u8).map(|player| format!("p{player}")) {
            let cells = view.cells(&player, &Selection::Row.into()).expect("reads");
            let found = cells.first().map(|cell| cell.value.clone().expect("value"));
            let expected = model.counters.get(&player).filter(|_| range(world).contains(token(&player)));
            assert_eq!(found, expected.map(|value| int(*value)), "{player}");
        }
    }
}

/// Returns the keys of a shard's event runs, without the keyspace prefix.
fn runs(world: &World) -> Vec<Vec<u8>> {
    let (all, mut keys) = (key::keyspace_range(world.keyspace), Vec::new());
    let mut rows = world.engine.rows(Family::Chunks, &all.start..&all.end, Direction::Forward).expect("reads");
    while let Some((key, _)) = rows.next().expect("reads") {
        keys.push(key[8..].to_vec());
    }
    keys
}

fn checksums(halves: [&World; 2]) -> [Checksum; 2] {
    halves.map(|world| Checksum::of(&world.view()).expect("reads"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(8, 60)))]
    #[test]
    fn a_split_preserves_the_shards_content(
        before in steps(), while_copying in steps(), pieces in 0usize..40, later in prop::collection::vec((0u8..4, 0u8..6), 1..12),
    ) {
        let dir = tempfile::tempdir().expect("directory");
        let [ahead, at_once] = ["ahead", "at once"].map(|name| {
            let memory = MemoryEngine::default();
            let mut world = World::new(&dir.path().join(name), Arc::new(memory.clone()), Some(memory));
            let mut model = run(&before, &mut world);
            if name == "ahead" && !world.log.is_empty() {
                // Copies rows ahead of the split. A later crash discards this progress.
                for _ in 0..pieces {
                    world.shard.advance_copy(NEW, start(), 100).expect("copies");
                }
            }
            model = run_on(model, &while_copying, &mut world);
            if world.log.is_empty() {
                world.apply(append(None, vec![event((0, 1, 1))]));
                model.events.push(event((0, 1, 1)));
            }
            let other = split(&mut world);
            (world, other, model)
        });
        let (mut world, mut other, model) = ahead;
        prop_assert_eq!(checksums([&world, &other]), checksums([&at_once.0, &at_once.1]));
        prop_assert_eq!(runs(&other), runs(&world), "none is missing, and none stays of what has become a segment");
        let since = model.events.len() as u64;
        check_halves([&world, &other], &model, &[vec![], vec![]], since);

        for (number, events) in &model.numbers {
            for half in [&mut world, &mut other] {
                prop_assert!(send(half, Some(*number), events).is_none_or(|appended| appended.duplicate));
            }
        }
        // The times are distinct, so the last event of each bucket is unambiguous.
        let later: Vec<_> = (100..).zip(later).map(|(at, (player, kind))| event((player, at, kind))).collect();
        let after = [&mut world, &mut other].map(|half| {
            send(half, Some(1_000), &later);
            later.iter().filter(|event| owns(half, event)).cloned().collect::<Vec<_>>()
        });
        check_halves([&world, &other], &model, &after, since);
        for half in [&mut world, &mut other] {
            half.seal();
            half.build();
            rollups::materialize_all(&half.view(), &half.engine, &model.rollups);
        }
        check_halves([&world, &other], &model, &after, since);
        let sums = checksums([&world, &other]);
        for half in [&mut world, &mut other] {
            // Each half removes the other half's events once its rollups have materialized them.
            while materialized_seq(&half.view()).expect("reads") < half.shard.state().last_seq {
                rollups::materialize_all(&half.view(), &half.engine, &model.rollups);
            }
            while expire(half) {}
            half.draft = None;
            row_files::catch_up(half);
            let row_events: u64 = half.files.rows().files(half.keyspace).iter().map(|file| file.events()).sum();
            let owned = model.events.iter().chain(&later).filter(|event| owns(half, event)).count();
            prop_assert!(row_events <= owned as u64, "its row files hold others' events");
            let view = half.view();
            let tokens = view.sources().expect("reads").iter().filter_map(|source| match source {
                Source::Segment(segment) if segment.rows > 0 => Some(segment.token_min..=segment.token_max),
                _ => None,
            });
            prop_assert!(tokens.into_iter().all(|tokens| range(half).holds(&tokens)), "it holds others' events");
        }
        prop_assert_eq!(checksums([&world, &other]), sums);
        check_halves([&world, &other], &model, &after, since);
    }
}
