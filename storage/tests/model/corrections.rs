//! Rollups follow deletions and updates without a new version, and are right before they have stored the correction.

use galoo_proto::{RollupId, command::DeleteEvents};
use galoo_storage::{
    deletion::encode_seqs,
    rollup::{
        definition::versions::RollupVersions,
        maintain::rebuild,
        read::{Parts, Slice, verify::verify},
    },
};

use super::{
    split_erasure::{compact, step},
    *,
};

/// The ids of a rollup that can subtract everything, and of those that keep forgotten players.
const SUMS: u64 = 4;
const KEEPING: [u64; 3] = [2, 3, 8];

struct Corrected {
    world: World,
    /// The events of the players that are not forgotten, including expired ones.
    events: Vec<Event>,
    /// The events of forgotten players that had expired by then.
    unreachable: Vec<Event>,
}

impl Corrected {
    fn new(dir: &Path) -> Self {
        let memory = MemoryEngine::default();
        let mut world = World::new(dir, Arc::new(memory.clone()), Some(memory));
        (1..=rollups::KINDS).for_each(|id| drop(world.apply(Body::DefineRollup(rollups::definition(id)))));
        let events: Vec<_> = (0..30u8).map(|at| event((at % 4, i64::from(at) * 4, at % 6))).collect();
        world.apply(append(None, events.clone()));
        while step(&mut world) {}
        Self { world, events, unreachable: Vec::new() }
    }

    fn correct(&mut self, remainder: i64, kind: Option<u8>) {
        for (original, replacement) in deletions::correct(&mut self.world, remainder, kind) {
            let position = self.events.iter().position(|event| event_content(event) == event_content(&original));
            self.events.remove(position.expect("the model has the event"));
            self.events.extend(replacement);
        }
    }

    fn check(&self) {
        let views = [self.world.view()];
        assert_eq!(rebuild::due(&views[0]).expect("reads"), []);
        for rollup in RollupVersions::all(&views).expect("reads") {
            let id = rollup.newest.id.0;
            if KEEPING.contains(&id) && views[0].erased().0 > 0 {
                continue;
            }
            let (events, from_ms) = match id {
                SUMS => ([&self.events[..], &self.unreachable].concat(), None),
                _ => (self.events.clone(), rebuild::correctable_from(&views, &rollup.newest)),
            };
            rollups::check_versions(&views, &rollup, &events, from_ms.unwrap_or(i64::MIN), &self.world.caches);
            let slice = Slice { definition: rollup.newest, tier: 0, buckets_ms: i64::MIN..i64::MAX, parts: Parts::ALL };
            assert_eq!(verify(&views, &slice).expect("reads").different, 0, "r{id}");
        }
    }
}

#[derive(Clone, Debug)]
enum CorrectionStep {
    Append(Vec<(u8, i64, u8)>),
    Correct(i64, Option<u8>),
    /// Sends the last deletion again, without its replacements.
    Repeat,
    Forget(u8),
    DropBefore(i64),
    Materialize,
    Pack(i64),
    Compact,
    Flush,
    Crash,
}

fn correction_step() -> impl Strategy<Value = CorrectionStep> {
    prop_oneof![
        4 => prop::collection::vec((0u8..4, 0i64..120, 0u8..6), 1..10).prop_map(CorrectionStep::Append),
        6 => (0i64..5, prop::option::of(0u8..6)).prop_map(|(remainder, kind)| CorrectionStep::Correct(remainder, kind)),
        1 => Just(CorrectionStep::Repeat),
        1 => (0u8..4).prop_map(CorrectionStep::Forget),
        2 => (1i64..70).prop_map(CorrectionStep::DropBefore),
        6 => Just(CorrectionStep::Materialize),
        3 => (0i64..130).prop_map(CorrectionStep::Pack),
        3 => Just(CorrectionStep::Compact),
        1 => Just(CorrectionStep::Flush),
        1 => Just(CorrectionStep::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(16, 400)))]
    #[test]
    fn rollups_follow_every_change_in_any_order(steps in prop::collection::vec(correction_step(), 8..30)) {
        let dir = tempfile::tempdir().expect("directory");
        let mut model = Corrected::new(dir.path());
        let live = (1..=rollups::KINDS).map(|id| (id, rollups::ModelScope::default())).collect();
        for next in steps {
            let world = &mut model.world;
            match next {
                CorrectionStep::Append(events) => {
                    let events: Vec<_> = events.into_iter().map(event).collect();
                    world.apply(append(None, events.clone()));
                    model.events.extend(events);
                }
                CorrectionStep::Correct(remainder, kind) => model.correct(remainder, kind),
                CorrectionStep::Repeat => {
                    let mut bodies = world.log.iter().rev().filter_map(|entry| Command::decode(&entry[..]).ok()?.body);
                    if let Some(Body::DeleteEvents(last)) = bodies.find(|body| matches!(body, Body::DeleteEvents(_))) {
                        world.apply(Body::DeleteEvents(DeleteEvents { replacements: vec![], hidden_hlc: None, ..last }));
                    }
                }
                CorrectionStep::Forget(player) => {
                    let player_id = format!("p{player}");
                    let forgotten = model.events.extract_if(.., |event| event.player_id == player_id);
                    let from_ms = world.shard.state().events_from_ms;
                    model.unreachable.extend(forgotten.filter(|event| event.event_time_ms < from_ms));
                    world.apply(Body::ForgetPlayer(ForgetPlayer { range: Some(TokenRange::FULL.into()), player_id, ..Default::default() }));
                }
                CorrectionStep::DropBefore(time_ms) => drop(world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms }))),
                CorrectionStep::Materialize => drop(step(world)),
                CorrectionStep::Pack(before_ms) => rollups::pack(&world.view(), &world.engine, &live, before_ms, 3),
                CorrectionStep::Compact => compact(world),
                CorrectionStep::Flush => world.flush(),
                CorrectionStep::Crash => world.crash(),
            }
            model.check();
        }
        while step(&mut model.world) {}
        compact(&mut model.world);
        model.check();
        assert!(model.world.view().erasures().expect("reads").hides_nothing());
    }
}

/// There are more commands than a shard keeps apart, and the cutoff divides a bucket.
#[test]
fn sums_stay_exact_after_many_updates_under_retention() {
    let dir = tempfile::tempdir().expect("directory");
    let mut model = Corrected::new(dir.path());
    model.world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms: 22 }));
    compact(&mut model.world);
    for round in 0..tier::pick(90, 2_000) {
        model.correct(i64::from(round % 5), Some(1 + (round % 2) as u8));
        if round % 40 == 39 {
            model.check();
            while step(&mut model.world) {}
        }
        if round % 200 == 199 {
            compact(&mut model.world);
        }
    }
    model.check();
    assert_eq!(model.world.view().rollups().expect("reads").len() as u64, rollups::KINDS);
}

#[test]
fn a_replacement_is_rejected_once_its_original_has_expired() {
    let dir = tempfile::tempdir().expect("directory");
    let mut model = Corrected::new(dir.path());
    let replace = deletions::command(&model.world, [1], vec![event((0, 0, 2))]);
    model.world.apply(Body::DropEventsBefore(DropEventsBefore { time_ms: 1 }));
    assert!(game::rejection(&model.world.apply(Body::DeleteEvents(replace))).is_some());
}

#[test]
fn a_deletion_in_an_earlier_format_needs_a_rebuild_even_after_a_later_one() {
    let dir = tempfile::tempdir().expect("directory");
    let mut world = Corrected::new(dir.path()).world;
    for (seq, format) in [(1, 12), (2, 13)] {
        let range = Some(TokenRange::FULL.into());
        let delete = DeleteEvents { range, seqs: encode_seqs([Seq(seq)]), ..DeleteEvents::default() };
        world.apply_in_format(format, Body::DeleteEvents(delete));
        assert_eq!(rebuild::due(&world.view()).expect("reads"), Vec::from_iter((1..=rollups::KINDS).map(RollupId)));
    }
}
