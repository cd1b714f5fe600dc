//! The model of a game with several shards. It runs [features](Feature) through splits, merges, erasures, crashes,
//! snapshots and restores, alone and all together.
//!
//! A feature adds steps and expectations of its own. The expectations here hold for every [`RowKind`], and do not use
//! the kind's rules for splits, erasure or size, so a wrong rule fails them.

use std::{any::Any, collections::BTreeSet, fmt::Debug, rc::Rc};

use galoo_proto::{
    Token,
    data::{StateChange, state_change},
    record::StoredBatch,
};
use galoo_storage::{
    compaction::rewrite_rows,
    engine::WriteBatch,
    key::{Expiry, RowKind},
    scrub::{Derived, Scrub},
};
use proptest::strategy::Union;

use super::{
    game::{Game, kind_of},
    recording::{Row, live_rows, row_bytes},
    *,
};

/// The oracle of one feature. Its players are not those of any other feature.
pub trait Feature: Any {
    type Step: Clone + Debug + 'static
    where
        Self: Sized;

    /// Declares what the feature needs in a game with one shard.
    fn new(game: &mut Game) -> Self
    where
        Self: Sized;

    fn step() -> BoxedStrategy<Self::Step>
    where
        Self: Sized;

    fn run(&mut self, game: &mut Game, step: Self::Step)
    where
        Self: Sized;

    /// Stores rows of all the feature's kinds.
    fn fill(&mut self, game: &mut Game);

    fn players(&self) -> Vec<String>;

    fn split_points(&self) -> Vec<Token> {
        self.players().iter().map(|player| Token::of(player)).collect()
    }

    /// Erases the player at a position of [`Self::players`], and returns the erased ids.
    fn forget(&mut self, game: &mut Game, player: usize) -> Vec<String>;

    /// Removes the rows that splits and erasures leave to a shard's leader.
    fn prune(&mut self, _game: &mut Game) {}

    /// Drops the work that a new process would not continue. A restore also aborts the open transactions.
    fn interrupt(&mut self, _is_restore: bool) {}

    /// Checks what must hold at every moment.
    fn check(&mut self, game: &Game);

    /// Completes the background work, checks the result, and deletes everything that the feature has stored.
    fn finish(&mut self, game: &mut Game);
}

/// A step of any feature.
trait FeatureStep: Debug {
    fn run_in(&self, model: &mut GameModel);
}

struct StepOf<F: Feature>(F::Step);

impl<F: Feature> Debug for StepOf<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl<F: Feature> FeatureStep for StepOf<F> {
    fn run_in(&self, GameModel { game, features, .. }: &mut GameModel) {
        let feature = features.iter_mut().find_map(|feature| (feature.as_mut() as &mut dyn Any).downcast_mut::<F>());
        let feature = feature.expect("the model has the feature");
        feature.run(game, self.0.clone());
        feature.check(game);
    }
}

/// The constructor and the steps of a feature.
struct Registration {
    new: fn(&mut Game) -> Box<dyn Feature>,
    step: BoxedStrategy<GameStep>,
}

fn register<F: Feature>() -> Registration {
    let step = F::step().prop_map(|step| GameStep::Feature(Rc::new(StepOf::<F>(step))));
    Registration { new: |game| Box::new(F::new(game)), step: step.boxed() }
}

fn all_features() -> Vec<Registration> {
    vec![
        register::<accounts::Accounts>(),
        register::<aliases::Events>(),
        register::<changes::Changes>(),
        register::<jobs::Jobs>(),
        register::<large_tables::Tables>(),
        register::<leaderboards::Boards>(),
        register::<partitions::Topics>(),
    ]
}

/// Features, players, shards and split points are chosen by their position modulo their number.
#[derive(Clone, Debug)]
enum GameStep {
    Feature(Rc<dyn FeatureStep>),
    /// Erases a player. If `purges` is set, it also completes the erasure and searches the rows and files for the id.
    Forget {
        feature: usize,
        player: usize,
        purges: bool,
    },
    /// Copies rows for the next split.
    Copy(usize),
    /// Splits, and chooses a feature's point for the split after that.
    Split(usize, usize),
    Merge(usize, usize),
    Flush,
    Crash,
    Transfer,
    BackUp,
    Restore,
}

fn game_step(features: &[Registration]) -> impl Strategy<Value = GameStep> + use<> {
    let position = || 0usize..1_000;
    let forget = (position(), position(), any::<bool>());
    prop_oneof![
        60 => Union::new(features.iter().map(|feature| feature.step.clone()).collect::<Vec<_>>()),
        7 => forget.prop_map(|(feature, player, purges)| GameStep::Forget { feature, player, purges }),
        6 => (1usize..40).prop_map(GameStep::Copy),
        8 => (position(), position()).prop_map(|(feature, point)| GameStep::Split(feature, point)),
        3 => (position(), position()).prop_map(|(from, to)| GameStep::Merge(from, to)),
        2 => Just(GameStep::Flush),
        3 => Just(GameStep::Crash),
        1 => Just(GameStep::Transfer),
        1 => Just(GameStep::BackUp),
        2 => Just(GameStep::Restore),
    ]
}

/// Returns whether a row has a player's id. A short id also occurs in hashes, so it counts only as a text of a key.
pub fn names((_, key, value): &Row, player: &str) -> bool {
    let pattern = if player.len() > 5 { player.to_owned() } else { format!("{player}\0\x01") };
    [key, value].iter().any(|bytes| bytes.windows(pattern.len()).any(|part| part == pattern.as_bytes()))
}

/// Returns whether a row has the purpose of naming erased players: a notice to subscribers, or an open part of a table.
fn lists_erasures(row: &Row) -> bool {
    let is_notice = || StateChange::decode(row.2.as_slice()).expect("decodes").kind() == state_change::Kind::Erasure;
    kind_of(row).is_some_and(|kind| kind == RowKind::TablePart || (kind == RowKind::StateChange && is_notice()))
}

struct GameModel {
    game: Game,
    features: Vec<Box<dyn Feature>>,
    next_split: Token,
}

impl GameModel {
    fn new(features: &[Registration], is_filled: bool) -> Self {
        let mut game = Game::new();
        let mut features: Vec<_> = features.iter().map(|feature| (feature.new)(&mut game)).collect();
        features.iter_mut().filter(|_| is_filled).for_each(|feature| feature.fill(&mut game));
        let next_split = features[0].split_points()[0];
        let mut model = Self { game, features, next_split };
        model.align_clock();
        model
    }

    /// A commit can move a shard's time past the game's clock, and the oracles know only that clock.
    fn align_clock(&mut self) {
        let latest_ms = self.game.shards.iter().map(|world| world.shard.hlc().millis()).max().unwrap_or(0);
        self.game.wait(latest_ms.saturating_sub(self.game.now_ms()));
    }

    fn run(&mut self, step: GameStep) {
        let count = self.features.len();
        match step {
            GameStep::Feature(ref own) => own.run_in(self),
            GameStep::Forget { feature, player, purges } => self.forget(feature % count, player, purges),
            GameStep::Copy(steps) => self.game.copy(self.next_split, steps),
            GameStep::Split(feature, point) => {
                let points = self.features[feature % count].split_points();
                self.game.split(std::mem::replace(&mut self.next_split, points[point % points.len()]));
            }
            GameStep::Merge(from, to) => self.game.merge(from, to),
            GameStep::Flush => self.game.flush(),
            GameStep::Crash => self.game.crash(),
            GameStep::Transfer => self.game.transfer(),
            GameStep::BackUp => self.game.back_up(),
            GameStep::Restore => self.game.restore(),
        }
        if matches!(step, GameStep::Crash | GameStep::Transfer | GameStep::Restore) {
            self.features.iter_mut().for_each(|feature| feature.interrupt(matches!(step, GameStep::Restore)));
        }
        self.align_clock();
        if !matches!(step, GameStep::Feature(_) | GameStep::Copy(_) | GameStep::Flush | GameStep::BackUp) {
            self.features.iter_mut().for_each(|feature| feature.check(&self.game));
            assert_eq!(self.scrub(), []);
            self.game.views().iter().for_each(super::row_columns::check_first_cell);
        }
    }

    /// Returns the derived data in which a scrub finds a difference.
    fn scrub(&self) -> Vec<Derived> {
        let mut found = Vec::new();
        for view in self.game.views() {
            let mut scrub = Scrub::of_shard(&view).expect("plans");
            while !scrub.is_done() {
                let difference = scrub.step(std::slice::from_ref(&view), usize::MAX).expect("compares");
                found.extend(difference.map(|difference| difference.derived));
            }
        }
        found
    }

    fn forget(&mut self, feature: usize, player: usize, purges: bool) {
        let Self { game, features, .. } = self;
        let feature = &mut features[feature];
        let Some(player) = player.checked_rem(feature.players().len()) else { return };
        let erased = feature.forget(game, player);
        if !purges {
            return;
        }
        feature.prune(game);
        for id in erased {
            let left: Vec<_> = game.rows().into_iter().filter(|row| names(row, &id) && !lists_erasures(row)).collect();
            assert_eq!(left.iter().map(kind_of).collect::<Vec<_>>(), [], "rows name the erased {id}");

            // The receipt promises this for the player's own shard.
            let view = game.view_of(Token::of(&id));
            rewrite_rows(game.engine(), &view, std::slice::from_ref(&id)).expect("compacts");
            let keys = key::keyspace_range(view.keyspace());
            let left = game.engine().former_rows(|row| keys.contains(&row.1) && names(row, &id));
            assert_eq!(left.iter().map(kind_of).collect::<Vec<_>>(), [], "files name the erased {id}");
        }
    }

    /// Splits off all tokens but one, and compares the fall of the shard's divisible size with the rows that it has lost.
    fn check_size(&mut self) {
        let rows = |game: &Game| {
            let keys = key::keyspace_range(game.shards[0].keyspace);
            let families = [Family::Cells, Family::History, Family::Producers, Family::Rollups];
            families.map(|family| live_rows(game.engine(), family, &keys)).concat()
        };
        let size = |game: &Game| game.views()[0].divisible_size(game.engine()).expect("reads").row_bytes();
        let size_before = size(&self.game);
        let before = rows(&self.game);
        self.game.split(Token(1));
        self.features.iter_mut().for_each(|feature| feature.prune(&mut self.game));

        let retained: BTreeSet<_> = rows(&self.game).into_iter().map(|(family, key, _)| (family, key)).collect();
        let lost = before.iter().filter(|(family, key, _)| !retained.contains(&(*family, key.clone())));
        let bytes = |row: &Row| match kind_of(row) {
            Some(RowKind::PartitionBatch) => StoredBatch::decode(row.2.as_slice()).expect("decodes").data.len() as u64,
            _ => row_bytes(row),
        };
        assert_eq!(size_before - size(&self.game), lost.map(bytes).sum::<u64>(), "the divisible size");
    }

    fn finish(mut self) {
        self.game.inspect();
        self.run(GameStep::Restore);
        for feature in 0..self.features.len() {
            self.features[feature].finish(&mut self.game);
            self.align_clock();
        }
        let kinds: BTreeSet<_> = self.game.rows().iter().filter_map(kind_of).collect();
        let left: Vec<_> = kinds.into_iter().filter(|kind| kind.rules().expiry == Expiry::Owner).collect();
        assert_eq!(left, [], "rows have outlived their owners");
    }
}

fn run_random(features: &[Registration], cases: u32, steps_max: usize) {
    let config = ProptestConfig { source_file: Some(file!()), ..ProptestConfig::with_cases(cases) };
    let scenario = (any::<bool>(), prop::collection::vec(game_step(features), steps_max / 4..steps_max));
    let ran = TestRunner::new(config).run(&scenario, |(is_filled, steps)| {
        let mut model = GameModel::new(features, is_filled);
        steps.into_iter().for_each(|step| model.run(step));
        model.finish();
        Ok(())
    });
    ran.unwrap_or_else(|failure| panic!("{failure}"));
}

/// Runs the model with only one feature, which reaches more of its states.
pub fn run_alone<F: Feature>(cases: u32, steps_max: usize) {
    run_random(&[register::<F>()], cases, steps_max);
}

#[test]
fn all_features_match_their_oracles_together() {
    run_random(&all_features(), tier::pick(4, 200), 70);
}

#[test]
fn the_model_stores_every_kind_of_row() {
    let mut model = GameModel::new(&all_features(), true);
    let mut kinds: BTreeSet<_> = model.game.rows().iter().filter_map(kind_of).collect();
    // Only an apply batch of many commands packs producers.
    model.run(GameStep::Restore);
    model.game.apply_at(Token::of("gone"), |range| {
        let forget = galoo_proto::command::ForgetPlayer {
            range: Some(range.into()),
            player_id: "gone".into(),
            discards_late_events: true,
            refuses_alias: false,
        };
        galoo_proto::command::command::Body::ForgetPlayer(forget)
    });
    kinds.extend(model.game.rows().iter().filter_map(kind_of));
    let missing: Vec<_> = RowKind::ALL.iter().filter(|kind| !kinds.contains(kind)).collect();
    assert!(missing.is_empty(), "no feature's `fill` stores {missing:?}");
}

#[test]
fn a_scrub_finds_each_lost_row_of_an_index_or_a_leaderboard() {
    let model = GameModel::new(&all_features(), true);
    assert_eq!(model.scrub(), []);

    // A leaderboard's key has a prefix of 26 bytes, and then 1 for an entry.
    let is_entry = |row: &Row| kind_of(row) == Some(RowKind::Leaderboard) && row.1.get(26) == Some(&1);
    let is_indexed = |row: &Row| matches!(kind_of(row), Some(RowKind::IndexEntry | RowKind::IndexOrigin));
    for is_wanted in [&is_entry as &dyn Fn(&Row) -> bool, &is_indexed] {
        let rows: Vec<Row> = model.game.rows().into_iter().filter(is_wanted).collect();
        assert!(rows.len() > 2);
        for (family, key, value) in [0, rows.len() / 2, rows.len() - 1].map(|position| rows[position].clone()) {
            let (mut lose, mut restore) = (WriteBatch::default(), WriteBatch::default());
            lose.delete(family, key.clone());
            restore.put(family, key.clone(), value);
            model.game.engine().write(lose).expect("writes");
            assert_eq!(model.scrub().len(), 1, "without {key:?}");
            model.game.engine().write(restore).expect("writes");
        }
    }
}

/// Takes the rows of every kind through each operation once.
fn run_script() {
    let mut model = GameModel::new(&all_features(), true);
    let count = model.features.len();
    model.run(GameStep::Forget { feature: 0, player: 7, purges: true });
    model.features.iter_mut().for_each(|feature| feature.check(&model.game));
    GameModel::new(&all_features(), true).check_size();

    for feature in 1..=count {
        model.run(GameStep::Copy(feature * 5));
        model.run(GameStep::Split(feature, 2));
    }
    for step in [GameStep::Merge(2, 1), GameStep::Split(0, 3), GameStep::Transfer, GameStep::Crash] {
        model.run(step);
    }
    for feature in 0..count {
        model.run(GameStep::Forget { feature, player: 1, purges: true });
    }
    model.finish();
}

#[test]
fn every_kind_of_row_survives_each_operation() {
    run_script();
}

/// The rules can be replaced only in a build with debug assertions.
#[cfg(debug_assertions)]
mod planted {
    use galoo_storage::key::{Erasure, Rules, Size, Split};

    use super::*;

    fn assert_detected(kind: RowKind, change: impl FnOnce(Rules) -> Rules, message: &str) {
        kind.plant(change);
        let failure = std::panic::catch_unwind(run_script).expect_err("the model passes with a wrong rule");
        let found = failure.downcast_ref::<String>().map_or("", String::as_str);
        assert!(found.contains(message), "{kind:?}: {found}");
    }

    #[test]
    fn a_wrong_split_rule_is_detected() {
        assert_detected(RowKind::JobPart, |rules| Rules { split: Split::Parent, ..rules }, "the exported job rows");
    }

    #[test]
    fn a_wrong_erasure_rule_is_detected() {
        assert_detected(
            RowKind::Intent,
            |rules| Rules { erasure: Erasure::Anonymous, ..rules },
            "files name the erased",
        );
    }

    #[test]
    fn a_wrong_size_rule_is_detected() {
        assert_detected(RowKind::Identity, |rules| Rules { size: Size::Shared, ..rules }, "the divisible size");
    }
}
