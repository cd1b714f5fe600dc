//! Aliases move each event exactly once: for queries, for readers of the sequence and for every kind of rollup, among
//! deletions, updates, erasures, splits, compaction, crashes and restores (P3, exactly once; P4, rollup = raw).

use std::{collections::BTreeSet, ops::ControlFlow};

use galoo_proto::{
    Token,
    command::{CloseSource, DeleteEvents, RegisterProducer, TransactionPart, rejection::Reason},
    rollup::Erasure,
};
use galoo_storage::{
    alias::{
        Attribution,
        expiry::Search,
        plan::{self, AliasWrite, MoveBudget},
        twins::Position,
    },
    deletion::{
        encode_seqs,
        plan::{self as correction, EventChange, EventStatus},
    },
    key::RowKind,
    rollup::{
        Definition,
        aggregate::packed::{self, Packing},
        maintain::{
            materialize::{self, Materialization},
            rebuild,
        },
    },
};

use super::{
    features::{Feature, run_alone},
    game::{Game, kind_of, rejection},
    split_erasure::{PLAYERS, compact, player, step, token},
    *,
};

/// The ids of rollups that group by player, count players in packed cells, subtract, and count players in recomputed
/// cells.
const ROLLUPS: [u64; 4] = [1, 2, 4, 5];

fn id(player: u8) -> String {
    format!("p{player}")
}

fn stored(view: &View, attribution: Attribution) -> Vec<(u64, Event)> {
    let events = view.attributed(attribution).events_after(Seq(0), EventFilter::default());
    events.map(|stored| stored.expect("reads")).map(|stored| (stored.seq, stored.event.expect("event"))).collect()
}

fn sorted<'e>(events: impl IntoIterator<Item = &'e Event>) -> Vec<String> {
    let mut contents: Vec<_> = events.into_iter().map(|event| format!("{:?}", event_content(event))).collect();
    contents.sort();
    contents
}

/// Runs a transaction whose home is the shard of the last write, and calls `meanwhile` before its commit.
fn transact(game: &mut Game, writes: &[AliasWrite], meanwhile: impl FnOnce(&mut Game)) -> Result<(), Reason> {
    if writes.is_empty() {
        return Ok(());
    }
    let (writes, alias_changes): (Vec<_>, _) = writes.iter().cloned().unzip();
    let events = writes.iter().flat_map(|write| write.events.clone()).collect();
    let Body::Append(AppendEvents { properties, .. }) = append(None, events) else { unreachable!() };
    let mut transaction = game.begin(TransactionPart { writes, alias_changes, properties, ..Default::default() });
    game.prepare_participants(&mut transaction).map_err(|outcome| rejection(&outcome).expect("a rejection"))?;
    meanwhile(game);
    rejection(&game.commit(transaction)).map_or(Ok(()), Err)
}

fn plan_move(game: &Game, alias: &str, events: usize) -> Vec<AliasWrite> {
    let view = game.view_of(Token::of(alias));
    let target = game.view_of(Token::of(&view.identity(alias).expect("reads").alias_of));
    plan::next_move(&view, &target, alias, &mut MoveBudget { events, bytes: usize::MAX }).expect("reads")
}

fn pending(game: &Game) -> Vec<String> {
    let of_shard = |view: &View| {
        let aliases = view.pending_aliases(usize::MAX).expect("reads");
        assert_eq!(aliases.len() as u64, view.state().pending_aliases);
        aliases
    };
    game.views().iter().flat_map(of_shard).collect()
}

fn move_all(game: &mut Game) {
    while let Some(alias) = pending(game).pop() {
        transact(game, &plan_move(game, &alias, 3), |_| ()).expect("a fresh move commits");
    }
}

/// Deletes the records of moves that have expired, as each shard's leader does.
fn expire_moves(game: &mut Game) {
    for world in &mut game.shards {
        let mut search = Search::default();
        while let Some(step) = search.step(&world.view()).expect("reads") {
            step.command.map(|command| world.apply(Body::ExpireMoves(command)));
            if !search.is_in_pass() {
                break;
            }
        }
    }
}

fn delete(game: &mut Game, (token, seq): Position, moved: Option<u64>, replacement: Option<Event>) -> Option<Reason> {
    let Body::Append(AppendEvents { events, properties, .. }) = append(None, replacement.into_iter().collect()) else {
        unreachable!()
    };
    let command =
        DeleteEvents { seqs: encode_seqs([seq]), replacements: events, properties, moved, ..Default::default() };
    rejection(&game.apply_at(token, |range| Body::DeleteEvents(DeleteEvents { range: Some(range.into()), ..command })))
}

/// Plans a change as a node does, and returns its original's position and the writes that a moved event needs.
fn plan_change(game: &Game, change: EventChange) -> (Position, Vec<AliasWrite>) {
    let (views, mut changes) = (game.views(), [change]);
    correction::name_originals(&views, &mut changes).expect("reads");
    let [change] = &changes;
    let is_moved = correction::view_of(&views, change.position().0).are_moved(&[change]).expect("reads")[0];
    let writes = if is_moved { correction::transaction(&views, &views, &[change]).expect("reads") } else { Vec::new() };
    (change.position(), writes)
}

fn pack(game: &Game) {
    for world in &game.shards {
        let view = world.view();
        for rollup in view.rollups().expect("reads").iter() {
            let packing = Packing { before_ms: 100, cells_min: 1, row_cells_max: 5 };
            let prepared = packed::prepare(&view, &Definition::parse(rollup).expect("valid"), &packing);
            for step in prepared.expect("prepares").into_iter() {
                assert!(materialize::commit(&world.engine, world.keyspace, step).expect("commits"));
            }
        }
    }
}

/// The oracle of a game's events, aliases and rollups.
#[derive(Default)]
pub struct Events {
    /// The events under the ids that they were sent with, including expired ones.
    sent: Vec<Event>,
    /// The batches with event ids that have been sent.
    named: BTreeSet<u8>,
    aliases: BTreeMap<String, String>,
    /// A move that has been read, and rollup steps that have been prepared, but not committed.
    planned: Vec<AliasWrite>,
    prepared: Vec<(Keyspace, Materialization)>,
}

impl Events {
    fn append(&mut self, game: &mut Game, events: Vec<Event>) {
        game.append_events(&events);
        self.sent.extend(events);
    }

    /// Sends a batch with event ids, which is stored only the first time.
    fn append_named(&mut self, game: &mut Game, number: u8) {
        let named = |player| Event { event_id: format!("id{number}"), ..event((player, 140 + i64::from(number), 1)) };
        let events: Vec<_> = (0..PLAYERS).map(named).collect();
        game.append_events(&events);
        if self.named.insert(number) {
            self.sent.extend(events);
        }
    }

    /// Proposes an alias without a check, so that the shards must reject the invalid ones.
    fn alias(&mut self, game: &mut Game, from: u8, to: u8) {
        let [from, to] = [from, to].map(id);
        let is_merged = |id: &String| self.aliases.contains_key(id);
        let is_valid = !is_merged(&from) && !is_merged(&to) && !self.aliases.values().any(|player| *player == from);
        if from != to {
            assert_eq!(transact(game, &plan::create(&from, &to), |_| ()).is_ok(), is_valid, "{from} to {to}");
            self.aliases.extend(is_valid.then_some((from, to)));
        }
    }

    /// Deletes or replaces the events whose time has a remainder. A query names their copies, and the undo of an import
    /// their originals.
    fn correct(&mut self, game: &mut Game, remainder: i64, kind: Option<u8>, attribution: Attribution) {
        let all = game.views().iter().flat_map(|view| stored(view, attribution)).collect::<Vec<_>>();
        for (seq, chosen) in all.into_iter().filter(|(_, event)| event.event_time_ms % 5 == remainder) {
            let replacement = kind
                .map(|kind| Event { player_id: chosen.player_id.clone(), ..event((0, chosen.event_time_ms, kind)) });
            let change = EventChange::new(&chosen.player_id, Seq(seq), replacement.clone().map(Box::new));
            let (position @ (sent_as, _), writes) = plan_change(game, change);
            if writes.is_empty() {
                assert_eq!(delete(game, position, Some(0), replacement.clone()), None);
            } else {
                assert_eq!(transact(game, &writes, |_| ()), Ok(()));
            }
            let is_chosen = |event: &Event| {
                Token::of(&event.player_id) == sent_as
                    && event_content(&Event { player_id: chosen.player_id.clone(), ..event.clone() })
                        == event_content(&chosen)
            };
            let Event { player_id, .. } =
                self.sent.remove(self.sent.iter().position(is_chosen).expect("is in the model"));
            self.sent.extend(replacement.map(|event| Event { player_id, ..event }));
        }
    }

    fn prepare_steps(&mut self, game: &mut Game, shard: usize) {
        let world = &mut game.shards[shard];
        world.seal();
        let view = world.view();
        let definitions: Vec<_> =
            view.rollups().expect("reads").iter().map(|rollup| Definition::parse(rollup).expect("valid")).collect();
        materialize::prepare(&view, &definitions, Priority::Materialize, &StepLimits::default(), &mut |_, prepared| {
            self.prepared.push((view.keyspace(), prepared.expect("prepares")));
            ControlFlow::Continue(())
        });
    }

    /// Commits the prepared steps, and returns how many were not stale.
    fn commit_steps(&mut self, game: &mut Game) -> usize {
        let engine = &game.shards[0].engine;
        let commit = |(keyspace, step)| materialize::commit(engine, keyspace, step).expect("commits");
        self.prepared.drain(..).map(commit).filter(|committed| *committed).count()
    }

    fn resolved(&self, event: &Event) -> Event {
        let player_id = self.aliases.get(&event.player_id).unwrap_or(&event.player_id).clone();
        Event { player_id, ..event.clone() }
    }

    /// Checks what must hold at every moment, and with `is_complete` what must hold once all work is done.
    fn compare(&self, game: &Game, is_complete: bool) {
        let views = game.views();
        let from_ms = views[0].state().events_from_ms;
        let retained = || self.sent.iter().filter(|event| event.event_time_ms >= from_ms);
        let all = |attribution| -> Vec<Event> {
            let of_shard = |view: &View| {
                let events = stored(view, attribution);
                row_files::check(&view.attributed(attribution), &events);
                events.into_iter().map(|(_, event)| event)
            };
            views.iter().flat_map(of_shard).collect()
        };
        assert_eq!(sorted(&all(Attribution::AsSent)), sorted(retained()));
        let mut merged = all(Attribution::Merged);
        if !pending(game).is_empty() {
            merged = merged.iter().map(|event| self.resolved(event)).collect();
        }
        assert_eq!(sorted(&merged), sorted(&retained().map(|event| self.resolved(event)).collect::<Vec<_>>()));

        let resolved: Vec<_> = self.sent.iter().map(|event| self.resolved(event)).collect();
        for rollup in game.versions() {
            // Readers use a transient version after a deletion, and the policy `keep` counts forgotten players.
            let id = rollup.newest.id;
            let is_newer =
                |time: Hlc, view: &View| time.0 > view.rollup(id).expect("reads").expect("exists").defined_hlc;
            let has_erasures = views.iter().any(|view| is_newer(view.erased(), view));
            let keeps = rollup.newest.erasure == Erasure::Keep && !rollup.newest.groups_by_player();
            let awaits_rebuild = rebuild::misses_erasures(&views, id).expect("reads");
            let has_removals = views.iter().any(|view| view.last_hidden() > Hlc(0));
            let misses_deletions = has_removals && rebuild::misses_deletions(&views, id).expect("reads");
            if misses_deletions || (has_erasures && (keeps || awaits_rebuild)) {
                continue;
            }
            for tier in 0..rollup.newest.tiers.len() {
                let verified = game.verify(&rollup, tier);
                assert_eq!(verified.different, 0, "tier {tier} of {id}: {verified:?}");
            }
            let from_ms = rebuild::correctable_from(&views, &rollup.newest).unwrap_or(i64::MIN);
            let caches = &game.shards[0].caches;
            rollups::check_versions(
                &views,
                &rollup,
                &resolved,
                if is_complete { from_ms } else { i64::MAX - 1 },
                caches,
            );
        }
    }

    fn converge(&self, game: &mut Game) {
        move_all(game);
        for _ in 0..2 {
            game.maintain();
            game.cut_over();
            game.rebuild();
        }
        game.maintain();
        assert!(!game.rebuild(), "no rebuild is left");
        self.compare(game, true);
    }
}

fn new_game() -> (Game, Events) {
    let mut game = Game::new();
    let events = Events::new(&mut game);
    (game, events)
}

/// Returns a game with a shard for the player of rank 0 and another for that of rank 4, and those two players.
fn split_game() -> (Game, u8, u8) {
    let (mut game, mut events) = new_game();
    game.split(token(player(3)));
    events.alias(&mut game, player(0), player(4));
    (game, player(0), player(4))
}

#[test]
fn stale_buckets_are_recomputed_without_a_rebuild_even_if_they_are_packed() {
    let (mut game, mut events) = new_game();
    events.converge(&mut game);
    pack(&game);
    // Both players have events of the same type in the widest buckets.
    events.alias(&mut game, 0, 2);
    move_all(&mut game);
    events.compare(&game, false);
    events.converge(&mut game);
    let ids: Vec<_> = game.versions().iter().map(|rollup| rollup.newest.id.0).collect();
    assert_eq!(ids, ROLLUPS);
}

#[test]
fn a_move_does_not_make_a_prepared_rollup_step_stale() {
    let (mut game, mut events) = new_game();
    events.prepare_steps(&mut game, 0);
    events.alias(&mut game, 0, 2);
    move_all(&mut game);
    assert_eq!(events.commit_steps(&mut game), ROLLUPS.len());
    events.converge(&mut game);
}

#[test]
fn a_deletion_and_a_move_of_the_same_event_exclude_each_other() {
    let (mut game, alias, _) = split_game();
    let seq_of = |number: u8| (Token::of(&id(alias)), Seq(u64::from(alias + number * PLAYERS) + 1));

    let writes = plan_move(&game, &id(alias), 1);
    let delete_first = |game: &mut Game| delete(game, seq_of(0), Some(0), None);
    let during = |game: &mut Game| assert_eq!(delete_first(game), Some(Reason::PreconditionFailed), "prepared");
    assert_eq!(transact(&mut game, &writes, during), Ok(()));
    assert_eq!(delete_first(&mut game), Some(Reason::PreconditionFailed), "moved");
    assert_eq!(transact(&mut game, &writes, |_| ()), Err(Reason::PreconditionFailed), "a retry");

    let writes = plan_move(&game, &id(alias), 1);
    assert_eq!(delete(&mut game, seq_of(1), Some(0), None), None);
    assert_eq!(transact(&mut game, &writes, |_| ()), Err(Reason::PreconditionFailed));
}

#[test]
fn two_corrections_of_a_moved_event_exclude_each_other() {
    let (mut game, alias, player) = split_game();
    move_all(&mut game);
    let (seq, copy) = stored(&game.view_of(token(player)), Attribution::Merged).pop().expect("a copy");
    let change = EventChange::new(&id(player), Seq(seq), Some(Box::new(copy)));
    let ((_, original), writes) = plan_change(&game, change);
    let before = game.view_of(token(player)).count_events(&id(player)).expect("reads");
    assert_eq!(transact(&mut game, &writes, |_| ()), Ok(()));
    assert_eq!(transact(&mut game, &writes, |_| ()), Err(Reason::PreconditionFailed));

    let statuses =
        game.view_of(token(alias)).statuses(&[&EventChange::new(&id(alias), original, None)]).expect("reads");
    assert!(matches!(statuses[..], [EventStatus::Replaced(_)]), "{statuses:?}");
    move_all(&mut game);
    assert_eq!(game.view_of(token(player)).count_events(&id(player)).expect("reads"), before);
}

#[test]
fn the_copy_of_a_replacement_keeps_its_position() {
    let (mut game, mut events) = (Game::new(), Events::default());
    events.append(&mut game, (0..3).map(|kind| event((0, 7, kind))).collect());
    events.alias(&mut game, 0, 1);
    move_all(&mut game);
    let in_order = |game: &Game| {
        let view = &game.views()[0];
        let mut events = stored(view, Attribution::Merged);
        events.sort_by_key(|(seq, _)| view.tie_keys_of(&[Seq(*seq)]).expect("reads"));
        events
    };
    let contents = |events: Vec<(u64, Event)>| events.into_iter().map(|(_, event)| event).collect::<Vec<_>>();
    let before = contents(in_order(&game));
    for index in [0, 1, 0] {
        let (seq, copy) = in_order(&game).remove(index);
        let (_, writes) = plan_change(&game, EventChange::new("p1", Seq(seq), Some(Box::new(copy))));
        assert_eq!(transact(&mut game, &writes, |_| ()), Ok(()));
        move_all(&mut game);
        assert_eq!(contents(in_order(&game)), before);
    }
}

#[test]
fn an_erased_player_receives_no_more_events() {
    let (mut game, alias, player) = split_game();
    let writes = plan_move(&game, &id(alias), 9);
    let erase = |game: &mut Game| assert!(game.forget(&id(player)));
    assert_eq!(transact(&mut game, &writes, erase), Err(Reason::PreconditionFailed));
    assert_eq!(game.view_of(token(player)).count_events(&id(player)).expect("reads"), 0);
}

#[test]
fn an_erasure_does_not_subtract_the_copies() {
    let (mut game, mut events) = new_game();
    events.alias(&mut game, 0, 2);
    events.converge(&mut game);
    events.forget(&mut game, 2);
    events.converge(&mut game);
}

#[test]
fn a_pending_correction_survives_the_erasure_of_its_players() {
    let (mut game, mut events) = new_game();
    events.fill(&mut game);
    events.correct(&mut game, 0, None, Attribution::Merged);
    events.forget(&mut game, 0);
    events.converge(&mut game);
}

#[test]
fn an_alias_has_no_state() {
    let (mut game, mut events) = new_game();
    let increment = |game: &mut Game, player: u8| {
        let change = Some(Change::Increment(1));
        let mutations = vec![Mutation { family: "f".into(), qualifier: "gold".into(), change, ..Mutation::default() }];
        let range = Some(TokenRange::FULL.into());
        let mutate = MutatePlayer { range, player_id: id(player), mutations, ..MutatePlayer::default() };
        rejection(&game.shards[0].apply(Body::Mutate(mutate)))
    };
    assert_eq!(increment(&mut game, 0), None);
    assert_eq!(transact(&mut game, &plan::create("p0", "p1"), |_| ()), Err(Reason::CellConflict));
    events.alias(&mut game, 1, 0);
    assert_eq!([0, 1].map(|player| increment(&mut game, player)), [None, Some(Reason::CellConflict)]);
}

#[test]
fn aliases_match_their_golden_bytes() {
    let mut game = Game::starting_with(SHARD);
    game.shards[0].clock = None;
    let mut events = Events::new(&mut game);
    let first = game.shards[0].log.len();
    events.alias(&mut game, 0, 1);
    let writes = plan_move(&game, "p0", 2);
    transact(&mut game, &writes, |_| ()).expect("commits");

    let world = &game.shards[0];
    let mut lines: Vec<_> = world.log[first..].iter().map(hex::encode).collect();
    let range = key::keyspace_range(KEYSPACE);
    let snapshot = world.engine.snapshot();
    let mut rows = snapshot.rows(Family::Producers, &range.start..&range.end, Direction::Forward).expect("reads");
    while let Some((key, value)) = rows.next().expect("reads") {
        lines.push(format!("{} {}", hex::encode(key), hex::encode(value)).trim_end().to_owned());
    }
    lines.push(hex::encode(world.view().state().encode_to_vec()));
    formats::expect_lines("aliases.txt", &lines);
}

/// Returns the numbers of links, blocks of moved events and entries of the move log.
fn move_records(game: &Game) -> [usize; 3] {
    let rows = game.rows();
    // The key of an identity row ends with the terminator of its player and a zero.
    let records = || rows.iter().filter(|row| kind_of(row) != Some(RowKind::Identity) || !row.1.ends_with(&[0, 1, 0]));
    [RowKind::Identity, RowKind::MovedBlock, RowKind::Move]
        .map(|kind| records().filter(|row| kind_of(row) == Some(kind)).count())
}

#[test]
fn the_records_of_moves_end_with_an_erasure() {
    let (mut game, mut events) = new_game();
    events.alias(&mut game, 0, 1);
    events.alias(&mut game, 2, 3);
    events.converge(&mut game);
    expire_moves(&mut game);
    assert_eq!(move_records(&game), [4, 1, 4]);

    events.forget(&mut game, 1);
    expire_moves(&mut game);
    assert_eq!(move_records(&game), [2, 1, 2]);
    events.converge(&mut game);
}

#[test]
fn the_records_of_moves_end_with_the_retention_of_their_events() {
    const HOUR_MS: i64 = 3_600_000;
    let mut game = Game::new();
    let mut events = Events::default();
    game.append_events(&[event((0, 1, 0)), event((0, 2, 0))]);
    events.alias(&mut game, 0, 1);
    move_all(&mut game);
    // A rollup that counts the originals, and has not materialized them.
    game.apply_everywhere(|_| Body::DefineRollup(rollups::definition(4)));
    (0..7).for_each(|_| game.append_events(&vec![event((5, 3, 0)); 9_500]));
    game.shards[0].seal();
    game.append_events(&[event((0, 2 * HOUR_MS, 0))]);
    move_all(&mut game);
    assert_eq!(move_records(&game), [2, 2, 2]);

    game.apply_everywhere(|_| Body::DropEventsBefore(DropEventsBefore { time_ms: HOUR_MS }));
    expire_moves(&mut game);
    assert_eq!(move_records(&game), [1, 2, 1], "the rollup still needs the block");
    game.back_up();
    game.maintain();
    game.apply_everywhere(|_| Body::ExpireMoves(Default::default()));
    assert_eq!(move_records(&game), [1, 1, 1]);

    // A replica that still has the block must agree, also on a deletion that names an expired original.
    assert_eq!(game.views()[0].are_moved(&[&EventChange::new("p0", Seq(1), None)]).expect("reads"), [false]);
    assert_eq!(delete(&mut game, (Token(0), Seq(1)), Some(0), None), None);
    game.restore();
    assert_eq!(move_records(&game), [1, 2, 1]);
    assert_eq!(
        sorted(stored(&game.views()[0], Attribution::Merged).iter().map(|(_, event)| event)),
        sorted([&event((1, 2 * HOUR_MS, 0))])
    );
}

/// Shards and pending aliases are chosen by their index modulo their number.
#[derive(Clone, Debug)]
pub enum EventStep {
    Append(Vec<(u8, i64, u8)>),
    AppendNamed(u8),
    Alias(u8, u8),
    PlanMove(usize, usize),
    CommitMove(Option<(u8, i64, u8)>),
    MoveAll,
    ExpireMoves,
    Correct(i64, Option<u8>),
    Undo(i64),
    PrepareSteps(usize),
    CommitSteps,
    Materialize(usize),
    Pack,
    Compact(usize),
    RowFiles(usize),
    DropBefore(i64),
    Converge,
}

/// Stores the rows that deduplicate the appends of producers and of a named source.
fn fill_producers(game: &mut Game, event: Event) {
    let world = &mut game.shards[0];
    let range = Some(TokenRange::FULL.into());
    let mut send = |batch: BatchId, events| {
        let Body::Append(body) = append(None, events) else { unreachable!() };
        world.apply(Body::Append(AppendEvents { batch: Some(BatchId { registered_at: 1, ..batch }), ..body }));
    };
    for number in 0..70 {
        send(BatchId { producer_id: "many".into(), number, ..BatchId::default() }, Vec::new());
        send(BatchId { producer_id: format!("c{}", number % 20), ..BatchId::default() }, Vec::new());
    }
    let producer_id = "source:a".to_owned();
    send(BatchId { producer_id: producer_id.clone(), is_undoable: true, ..BatchId::default() }, vec![event]);

    let appends = world.view().source_appends(&producer_id, Hlc(1)).expect("reads").expect("are known");
    let append_hlcs = appends.iter().map(|append| append.hlc).collect();
    world.apply(Body::CloseSource(CloseSource { range, producer_id, registered_at: 1, append_hlcs }));
    world.apply(Body::RegisterProducer(RegisterProducer { range, producer_id: "file:a:1:00".into() }));
}

impl Feature for Events {
    type Step = EventStep;

    fn new(game: &mut Game) -> Self {
        for id in ROLLUPS {
            game.apply_everywhere(|_| Body::DefineRollup(rollups::definition(id)));
        }
        let mut events = Self::default();
        events.append(game, (0..24u8).map(|at| event((at % PLAYERS, i64::from(at) * 5, at % 2))).collect());
        events
    }

    fn step() -> BoxedStrategy<EventStep> {
        let event = || (0..PLAYERS, 0i64..150, 0u8..6);
        prop_oneof![
            5 => prop::collection::vec(event(), 1..8).prop_map(EventStep::Append),
            2 => (0u8..2).prop_map(EventStep::AppendNamed),
            6 => (0..PLAYERS, 0..PLAYERS).prop_map(|(from, to)| EventStep::Alias(from, to)),
            5 => (0usize..6, 1usize..6).prop_map(|(alias, events)| EventStep::PlanMove(alias, events)),
            5 => prop::option::of(event()).prop_map(EventStep::CommitMove),
            3 => Just(EventStep::MoveAll),
            2 => Just(EventStep::ExpireMoves),
            2 => (0i64..5, prop::option::of(0u8..6)).prop_map(|(remainder, kind)| EventStep::Correct(remainder, kind)),
            1 => (0i64..5).prop_map(EventStep::Undo),
            2 => (0usize..6).prop_map(EventStep::PrepareSteps),
            2 => Just(EventStep::CommitSteps),
            4 => (0usize..6).prop_map(EventStep::Materialize),
            1 => Just(EventStep::Pack),
            2 => (0usize..6).prop_map(EventStep::Compact),
            2 => (0usize..6).prop_map(EventStep::RowFiles),
            1 => (1i64..40).prop_map(EventStep::DropBefore),
            2 => Just(EventStep::Converge),
        ]
        .boxed()
    }

    fn run(&mut self, game: &mut Game, next: EventStep) {
        let count = game.shards.len();
        match next {
            EventStep::Append(events) => self.append(game, events.into_iter().map(event).collect()),
            EventStep::AppendNamed(number) => self.append_named(game, number),
            EventStep::Alias(from, to) => self.alias(game, from, to),
            EventStep::PlanMove(index, events) => {
                let pending = pending(game);
                if !pending.is_empty() {
                    self.planned = plan_move(game, &pending[index % pending.len()], events);
                }
            }
            // The plan may be outdated or already committed, and an event may arrive between its two phases.
            EventStep::CommitMove(late) => {
                let planned = self.planned.clone();
                let result = transact(game, &planned, |game| self.append(game, late.into_iter().map(event).collect()));
                assert!(matches!(result, Ok(()) | Err(Reason::PreconditionFailed)), "{result:?}");
            }
            EventStep::MoveAll => move_all(game),
            EventStep::ExpireMoves => expire_moves(game),
            EventStep::Correct(remainder, kind) => self.correct(game, remainder, kind, Attribution::Merged),
            EventStep::Undo(remainder) => self.correct(game, remainder, None, Attribution::AsSent),
            EventStep::PrepareSteps(shard) => self.prepare_steps(game, shard % count),
            EventStep::CommitSteps => _ = self.commit_steps(game),
            EventStep::Materialize(shard) => _ = step(&mut game.shards[shard % count]),
            EventStep::Pack => pack(game),
            EventStep::Compact(shard) => compact(&mut game.shards[shard % count]),
            EventStep::RowFiles(shard) => row_files::catch_up(&game.shards[shard % count]),
            EventStep::DropBefore(time_ms) => {
                game.apply_everywhere(|_| Body::DropEventsBefore(DropEventsBefore { time_ms }));
            }
            EventStep::Converge => self.converge(game),
        }
    }

    fn fill(&mut self, game: &mut Game) {
        let imported = Event { event_id: "imported".into(), ..event((5, 77, 1)) };
        fill_producers(game, imported.clone());
        self.sent.push(imported);
        self.append_named(game, 0);
        self.alias(game, 0, 1);
        move_all(game);
        game.maintain();
        self.alias(game, 2, 3);
    }

    fn players(&self) -> Vec<String> {
        (0..PLAYERS).map(id).collect()
    }

    fn forget(&mut self, game: &mut Game, player: usize) -> Vec<String> {
        let player = self.aliases.get(&id(player as u8)).cloned().unwrap_or(id(player as u8));
        let mut ids: Vec<_> = self.aliases.extract_if(.., |_, to| *to == player).map(|(alias, _)| alias).collect();
        ids.push(player);
        self.sent.retain(|event| !ids.contains(&event.player_id));
        ids.iter().for_each(|id| assert!(game.forget(id)));
        ids
    }

    fn interrupt(&mut self, _is_restore: bool) {
        self.prepared.clear();
    }

    fn check(&mut self, game: &Game) {
        self.compare(game, false);
    }

    fn finish(&mut self, game: &mut Game) {
        self.named.clone().into_iter().for_each(|number| self.append_named(game, number));
        self.converge(game);
        for player in 0..PLAYERS {
            self.forget(game, player.into());
        }
        game.maintain();
        expire_moves(game);
    }
}

#[test]
fn moved_events_count_once_among_corrections_splits_crashes_and_restores() {
    run_alone::<Events>(tier::pick(8, 500), 48);
}
