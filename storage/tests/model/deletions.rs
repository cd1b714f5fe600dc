//! Deleted events are hidden from every kind of read, and leave all files in the end.

use galoo_proto::{
    ClusterVersion, Token,
    command::{DeleteEvents, rejection::Reason},
};
use galoo_storage::{
    compaction::{commit_deletions, completed_deletions},
    deletion::encode_seqs,
};

use super::*;

fn readable(world: &World) -> Vec<(u64, Event)> {
    let stored = world.view().events_after(Seq(0), EventFilter::default()).map(|stored| stored.expect("reads"));
    stored.map(|stored| (stored.seq, stored.event.expect("event"))).collect()
}

pub(super) fn command(world: &World, seqs: impl IntoIterator<Item = u64>, replacements: Vec<Event>) -> DeleteEvents {
    let Body::Append(AppendEvents { events, properties, .. }) = append(None, replacements) else { unreachable!() };
    DeleteEvents {
        range: Some(splits::range(world).into()),
        seqs: encode_seqs(seqs.into_iter().map(Seq)),
        hidden_hlc: (!events.is_empty()).then(|| world.view().last_hidden().0),
        replacements: events,
        properties,
        ..DeleteEvents::default()
    }
}

fn rejection(outcome: Outcome) -> Option<Reason> {
    if let Some(outcome::Result::Rejected(rejection)) = outcome.result { Some(rejection.reason()) } else { None }
}

/// Deletes the events whose time leaves `remainder` when divided by five, or replaces them with events of `kind`.
/// Returns each with its replacement.
pub(super) fn correct(world: &mut World, remainder: i64, kind: Option<u8>) -> Vec<(Event, Option<Event>)> {
    correct_in(ClusterVersion::NEWEST, world, remainder, kind)
}

fn correct_in(
    version: ClusterVersion,
    world: &mut World,
    remainder: i64,
    kind: Option<u8>,
) -> Vec<(Event, Option<Event>)> {
    let (seqs, originals): (Vec<_>, Vec<_>) =
        readable(world).into_iter().filter(|(_, event)| event.event_time_ms % 5 == remainder).unzip();
    let replace = |original: &Event| {
        Some(Event { player_id: original.player_id.clone(), ..event((0, original.event_time_ms, kind?)) })
    };
    let replacements: Vec<_> = originals.iter().map(replace).collect();
    if !seqs.is_empty() {
        let mut command = command(world, seqs, replacements.iter().flatten().cloned().collect());
        if remainder % 2 == 1 && version.shard_format() >= 13 {
            command.tokens = originals.iter().map(|event| Token::of(&event.player_id).0).collect();
        }
        assert_eq!(rejection(world.apply_in_format(version.shard_format(), Body::DeleteEvents(command))), None);
    }
    originals.into_iter().zip(replacements).collect()
}

/// Drops the entries of the deletions whose events have left all files.
pub(super) fn complete(world: &World) {
    if let Some(completed) = completed_deletions(&world.view()).expect("reads") {
        commit_deletions(&world.engine, world.keyspace, completed).expect("commits");
    }
}

fn filled(dir: &Path) -> World {
    merges::world(dir, &[(0..12u8).map(|at| event((at % 4, i64::from(at), 1))).collect()])
}

#[test]
fn a_replacement_is_rejected_after_another_deletion_or_an_erasure() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = filled(dir.path());
    let replace = command(&world, [1], vec![event((0, 0, 2))]);
    assert_eq!(rejection(world.apply(Body::DeleteEvents(replace.clone()))), None);
    assert_eq!(rejection(world.apply(Body::DeleteEvents(replace))), Some(Reason::PreconditionFailed), "a retry");

    let replace = command(&world, [2], vec![event((1, 1, 2))]);
    world.apply(Body::ForgetPlayer(ForgetPlayer {
        range: Some(TokenRange::FULL.into()),
        player_id: "p1".into(),
        ..Default::default()
    }));
    assert_eq!(rejection(world.apply(Body::DeleteEvents(replace))), Some(Reason::PreconditionFailed));
    let found = world.view().has_events(&[1, 2, 3, 13].map(Seq)).expect("reads");
    assert_eq!(found, [false, false, true, true]);
}

#[test]
fn a_bitmap_must_name_stored_events_of_the_shard() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = filled(dir.path());
    let valid = command(&world, [12], Vec::new());
    for (invalid, reason) in [
        (command(&world, [12, 13], Vec::new()), Reason::Unspecified),
        (DeleteEvents { seqs: vec![1], ..valid.clone() }, Reason::Unspecified),
        (DeleteEvents { range: Some(TokenRange::cut(2)[0].into()), ..valid }, Reason::Reroute),
    ] {
        assert_eq!(rejection(world.apply(Body::DeleteEvents(invalid))), Some(reason));
    }
    assert_eq!(readable(&world).len(), 12);
}

/// Returns two commands and the rows that they leave.
fn golden_lines(version: ClusterVersion) -> Vec<String> {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = filled(dir.path());
    let first = world.log.len();
    correct_in(version, &mut world, 0, None);
    correct_in(version, &mut world, 1, Some(2));
    let row = |key: Vec<u8>| {
        let value = world.engine.get(Family::Meta, &key).expect("reads").expect("is stored");
        format!("{} {}", hex::encode(key), hex::encode(value))
    };
    let commands = world.log[first..].iter().map(hex::encode);
    commands.chain([key::deletions(KEYSPACE), key::state(KEYSPACE)].map(row)).collect()
}

#[test]
fn deletions_match_their_golden_bytes() {
    formats::expect_lines("deletions.txt", &golden_lines(ClusterVersion::NEWEST));

    // The state has the format of the appends before the deletions.
    for version in [3, 4].map(ClusterVersion::from_number) {
        let format = version.shard_format();
        let path = Path::new(formats::GOLDEN).join(format!("v{format}/deletions.txt"));
        let newest = format!(" 08{:02x}", ClusterVersion::NEWEST.shard_format());
        let found = golden_lines(version).join("\n").replace(&newest, &format!(" 08{format:02x}"));
        assert_eq!(found, std::fs::read_to_string(path).expect("reads").trim_end());
    }
}

#[derive(Clone, Debug)]
enum DeletionStep {
    Append(Vec<(u8, i64, u8)>),
    Correct(i64, Option<u8>),
    Forget(u8),
    Build,
    Rewrite,
    Complete,
    RowFiles(row_files::RowStep),
    Flush,
    Crash,
}

fn deletion_step() -> impl Strategy<Value = DeletionStep> {
    prop_oneof![
        3 => prop::collection::vec((0u8..4, 0i64..40, 0u8..6), 1..8).prop_map(DeletionStep::Append),
        4 => (0i64..5, prop::option::of(0u8..6)).prop_map(|(remainder, kind)| DeletionStep::Correct(remainder, kind)),
        1 => (0u8..4).prop_map(DeletionStep::Forget),
        2 => Just(DeletionStep::Build),
        4 => Just(DeletionStep::Rewrite),
        5 => Just(DeletionStep::Complete),
        6 => row_files::step().prop_map(DeletionStep::RowFiles),
        1 => Just(DeletionStep::Flush),
        1 => Just(DeletionStep::Crash),
    ]
}

fn check_events(world: &World, expected: &[Event]) {
    let found = readable(world);
    let contents: Vec<_> = found.iter().map(|(_, event)| event_content(event)).collect();
    assert_eq!(contents, expected.iter().map(event_content).collect::<Vec<_>>());
    row_files::check(&world.view(), &found);
    assert_eq!(Checksum::of(&world.view()).expect("reads").events, expected.len() as u64);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(32, 1_000)))]
    #[test]
    fn deleted_events_never_return_and_leave_all_files(steps in prop::collection::vec(deletion_step(), 8..40)) {
        let dir = tempfile::tempdir().expect("directory");
        let mut world = filled(dir.path());
        let mut expected: Vec<_> = readable(&world).into_iter().map(|(_, event)| event).collect();
        for step in steps {
            match step {
                DeletionStep::Append(events) => {
                    let events: Vec<_> = events.into_iter().map(event).collect();
                    world.apply(append(None, events.clone()));
                    expected.extend(events);
                }
                DeletionStep::Correct(remainder, kind) => {
                    expected.retain(|event| event.event_time_ms % 5 != remainder);
                    expected.extend(correct(&mut world, remainder, kind).into_iter().filter_map(|(_, new)| new));
                }
                DeletionStep::Forget(player) => {
                    let player_id = format!("p{player}");
                    expected.retain(|event| event.player_id != player_id);
                    world.apply(Body::ForgetPlayer(ForgetPlayer { range: Some(TokenRange::FULL.into()), player_id, ..Default::default() }));
                }
                DeletionStep::Build => {
                    world.seal();
                    world.build();
                }
                DeletionStep::Rewrite => drop(merges::expire(&mut world)),
                DeletionStep::Complete => {
                    complete(&world);
                    merges::clean_up(&world);
                }
                DeletionStep::RowFiles(step) => row_files::run_step(&mut world, &step),
                DeletionStep::Flush => world.flush(),
                DeletionStep::Crash => world.crash(),
            }
            check_events(&world, &expected);
        }

        world.draft = None;
        world.seal();
        world.build();
        while merges::expire(&mut world) {}
        row_files::catch_up(&world);
        complete(&world);
        merges::clean_up(&world);
        let view = world.view();
        assert!(view.erasures().expect("reads").hides_nothing());
        assert_eq!(view.sources().expect("reads").iter().map(Source::rows).sum::<u64>(), expected.len() as u64);
        check_events(&world, &expected);
    }
}
