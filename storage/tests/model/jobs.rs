//! A job's row is changed at most once and is counted once, across repeated commands, splits and erasures.

use std::collections::BTreeSet;

use galoo_harness::tier;
use galoo_proto::{
    Token, TokenRange,
    command::{command::Body, outcome, rejection::Reason},
    job::{
        ChangeJob, Counts, ERASURES_DURING_SELECTION_MAX, Input, Job, Phase, Row, State,
        change_job::{Decide, Step, Store, Transition},
        verdict,
    },
    value::{Mutation, mutation::Change, value::Kind},
};
use galoo_storage::{
    engine::Family,
    key::Selection,
    view::{JobCursor, JobRows},
};
use proptest::prelude::*;

use super::{
    features::{Feature, run_alone},
    formats::{self, expect_lines},
    game::{Game, rejection},
};

const JOB: u64 = 7;
/// The players of the model. Their ids are long enough to be found in any row.
const PLAYERS: std::ops::Range<u64> = 1_000_000..1_000_012;

fn row(player: u64) -> Row {
    let inputs = vec![Input { text: Some("5".to_owned()) }, Input { text: None }];
    Row { player_id: format!("p{player}"), ordinal: player, inputs, ..Row::default() }
}

fn token(player: u64) -> Token {
    Token::of(&row(player).player_id)
}

fn command(job: u64, step: Step, TokenRange { start, end }: TokenRange) -> Body {
    Body::ChangeJob(ChangeJob { range_start: start, range_end: end, job, after_hlc: 0, step: Some(step) })
}

/// Applies a step in the shard of `token`, and returns the reason if it is rejected.
fn apply_step(game: &mut Game, token: Token, job: u64, step: Step) -> Option<Reason> {
    rejection(&game.apply_at(token, |range| command(job, step, range)))
}

fn create(game: &mut Game, job: u64, name: &str) -> Option<Reason> {
    apply_step(game, Token(0), job, Step::Create(Job { name: name.to_owned(), ..Job::default() }))
}

fn transition(game: &mut Game, job: u64, from: State, to: State) {
    let transition = Transition { from: from.into(), to: to.into(), program: vec![8, 1], error: String::new() };
    assert_eq!(apply_step(game, Token(0), job, Step::Transition(transition)), None);
}

fn advance(game: &mut Game, phase: Phase) {
    assert_eq!(game.apply_everywhere(|range| command(JOB, Step::Advance(phase.into()), range)), None);
}

fn store(game: &mut Game, row: Row) -> Option<Reason> {
    apply_step(game, Token::of(&row.player_id), JOB, Step::Store(Store { rows: vec![row] }))
}

/// Adds 1 to a player's gold with the marker of its row.
fn write(game: &mut Game, player: u64) -> Option<Reason> {
    let row = row(player);
    let increment = Mutation {
        family: "bag".to_owned(),
        qualifier: "gold".to_owned(),
        change: Some(Change::Increment(1)),
        ..Mutation::default()
    };
    match game.mutate(&row.player_id, vec![increment, row.marker(JOB)]) {
        outcome::Result::Rejected(rejection) => Some(rejection.reason()),
        _ => None,
    }
}

fn reject(game: &mut Game, player: u64) {
    let verdicts = vec![row(player).verdict(verdict::Outcome::Rejected, "too poor")];
    assert_eq!(apply_step(game, token(player), JOB, Step::Decide(Decide { verdicts })), None);
}

/// Returns the players of the job's pending or rejected rows, which are read in small pages.
fn players_with(game: &Game, kind: JobRows) -> BTreeSet<String> {
    let mut players = BTreeSet::new();
    let mut next = Some(JobCursor::at(Token(0)));
    while let Some(from) = next {
        let (rows, after) = game.view_of(from.token()).job_rows(JOB, kind, &from, 2).expect("reads");
        rows.into_iter().for_each(|row| assert!(players.insert(row.player_id), "a row is in two shards"));
        next = after;
    }
    players
}

fn counts(game: &Game) -> Counts {
    let mut total = Counts::default();
    game.views().iter().for_each(|view| total.include(&view.job_counts(&[JOB]).expect("reads")[0]));
    total
}

fn states(game: &Game) -> Vec<(u64, State)> {
    game.view_of(Token(0)).jobs().expect("reads").iter().map(|job| (job.id, job.state())).collect()
}

/// Returns a game with a job that is selecting.
fn selecting() -> Game {
    let mut game = Game::new();
    Jobs::new(&mut game);
    game
}

#[derive(Clone, Copy, Debug)]
pub enum JobStep {
    Store(u64),
    Write(u64),
    Reject(u64),
    Seal,
}

#[derive(Default)]
pub struct Jobs {
    is_sealed: bool,
    counts: Counts,
    pending: BTreeSet<u64>,
    rejected: BTreeSet<u64>,
    changed: BTreeSet<u64>,
    erased: BTreeSet<u64>,
}

impl Feature for Jobs {
    type Step = JobStep;

    fn new(game: &mut Game) -> Self {
        assert_eq!(create(game, JOB, "refund"), None);
        advance(game, Phase::Open);
        Self::default()
    }

    fn step() -> BoxedStrategy<JobStep> {
        prop_oneof![
            12 => PLAYERS.prop_map(JobStep::Store),
            8 => PLAYERS.prop_map(JobStep::Write),
            4 => PLAYERS.prop_map(JobStep::Reject),
            1 => Just(JobStep::Seal),
        ]
        .boxed()
    }

    fn run(&mut self, game: &mut Game, step: JobStep) {
        match step {
            JobStep::Store(player) => {
                assert_eq!(store(game, row(player)).is_some(), self.is_sealed);
                if !self.is_sealed && !self.erased.contains(&player) && self.pending.insert(player) {
                    self.counts.selected += 1;
                }
            }
            JobStep::Write(player) => {
                let is_due = self.is_sealed && self.pending.remove(&player);
                assert_eq!(write(game, player), (!is_due).then_some(Reason::PreconditionFailed));
                self.changed.extend(is_due.then_some(player));
                self.counts.changed += u64::from(is_due);
            }
            JobStep::Reject(player) => {
                reject(game, player);
                let is_due = self.is_sealed && self.pending.remove(&player);
                self.rejected.extend(is_due.then_some(player));
                self.counts.rejected += u64::from(is_due);
            }
            JobStep::Seal => {
                advance(game, Phase::Sealed);
                self.is_sealed = true;
            }
        }
    }

    fn fill(&mut self, game: &mut Game) {
        let finished = [JobStep::Seal, JobStep::Write(PLAYERS.start), JobStep::Reject(PLAYERS.start + 3)];
        PLAYERS.map(JobStep::Store).chain(finished).for_each(|step| self.run(game, step));
    }

    fn players(&self) -> Vec<String> {
        PLAYERS.map(|player| row(player).player_id).collect()
    }

    fn forget(&mut self, game: &mut Game, player: usize) -> Vec<String> {
        let player = PLAYERS.start + player as u64;
        game.forget(&row(player).player_id);
        self.counts.erased += u64::from(self.pending.remove(&player));
        self.rejected.remove(&player);
        self.changed.remove(&player);
        self.erased.insert(player);
        vec![row(player).player_id]
    }

    fn check(&mut self, game: &Game) {
        assert_eq!(counts(game), self.counts, "the counts of the job");
        assert_eq!(self.counts.remaining(), self.pending.len() as u64);
        for (kind, players) in [(JobRows::Pending, &self.pending), (JobRows::Rejected, &self.rejected)] {
            assert_eq!(players_with(game, kind), players.iter().map(|player| row(*player).player_id).collect());
            for player in PLAYERS {
                let exported = game.view_of(token(player)).job_rows_of(&row(player).player_id, kind).expect("reads");
                assert_eq!(exported.len(), usize::from(players.contains(&player)), "the exported job rows");
            }
        }
    }

    fn finish(&mut self, game: &mut Game) {
        advance(game, Phase::Closed);
        for player in PLAYERS {
            assert_eq!(write(game, player), Some(Reason::PreconditionFailed));
            let cells =
                game.view_of(token(player)).cells(&row(player).player_id, &Selection::Cell("bag", "gold").into());
            let gold = cells.expect("reads").pop().and_then(|cell| cell.value?.kind);
            assert_eq!(gold, self.changed.contains(&player).then_some(Kind::Int(1)));
        }
        assert_eq!(game.apply_everywhere(|range| command(JOB, Step::Remove(true), range)), None);
    }
}

#[test]
fn each_row_is_finished_once() {
    run_alone::<Jobs>(tier::pick(32, 1_000), 80);
}

#[test]
fn a_name_belongs_to_the_one_attempt_that_starts() {
    let mut game = selecting();
    assert_eq!(create(&mut game, 8, "refund"), None);
    transition(&mut game, JOB, State::Selecting, State::Running);
    transition(&mut game, 8, State::Selecting, State::Running);
    assert_eq!(create(&mut game, 8, "refund"), None, "a retry");
    assert_eq!(create(&mut game, 9, "refund"), Some(Reason::KeyConflict));
    assert_eq!(states(&game), [(JOB, State::Abandoned), (8, State::Running)]);

    let program = |game: &Game| game.view_of(Token(0)).job(8).expect("reads").expect("exists").program;
    assert_eq!(program(&game), [8, 1]);
    transition(&mut game, 8, State::Running, State::Cancelled);
    transition(&mut game, 8, State::Cancelled, State::Running);
    assert!(program(&game).is_empty(), "the statement's literals are gone");
    assert_eq!(states(&game)[1], (8, State::Cancelled));
}

#[test]
fn a_second_row_with_the_same_key_is_noticed() {
    let mut game = selecting();
    for (ordinal, has_duplicates) in [(1, false), (1, false), (2, true)] {
        assert_eq!(store(&mut game, Row { ordinal, ..row(1) }), None);
        assert_eq!(counts(&game), Counts { selected: 1, has_duplicates, ..Counts::default() });
    }
}

#[test]
fn too_many_erasures_end_the_selection_but_keep_its_rows() {
    let mut game = selecting();
    assert_eq!(store(&mut game, row(0)), None);
    (1..=ERASURES_DURING_SELECTION_MAX as u64).for_each(|player| assert!(game.forget(&row(player).player_id)));
    assert_eq!(store(&mut game, row(1)), Some(Reason::PreconditionFailed));
    assert_eq!(write(&mut game, 0), None);
}

#[test]
fn job_commands_and_rows_match_their_golden_bytes() {
    let mut game = selecting();
    (0..3).for_each(|player| assert_eq!(store(&mut game, row(player)), None));
    let cell = Row { family: "bag".to_owned(), qualifier: "gold".to_owned(), versions: vec![9], ..row(3) };
    assert_eq!(store(&mut game, cell), None);
    transition(&mut game, JOB, State::Selecting, State::Running);
    advance(&mut game, Phase::Sealed);
    assert_eq!(write(&mut game, 0), None);
    reject(&mut game, 1);

    game.inspect();

    let mut lines: Vec<String> = game.commands().iter().map(hex::encode).collect();
    for (family, key, value) in formats::rows(game.engine()) {
        lines.extend((family == Family::Producers).then(|| format!("{} {}", hex::encode(key), hex::encode(value))));
    }
    expect_lines("jobs.txt", &lines);
}
