//! Partitions, metadata, pages and removals match an oracle across expiry, erasure, splits and crashes.

use galoo_proto::{
    command::rejection::Reason,
    data::read_leaderboard_request::Page,
    leaderboard::{METADATA_BYTES_MAX, PARTITION_BYTES_MAX},
};

use super::*;

/// The leaderboard over `s:score` whose partition is the cell `p:key`.
pub(super) const BY_CELL: u64 = 1;
/// The leaderboard over all cells of the family `s`.
pub(super) const BY_QUALIFIER: u64 = 2;
/// The score cells of the family `s`. One is a prefix of another. Their metadata is in the family `m`.
const QUALIFIERS: [&str; 3] = ["score", "a", "a\0"];
const KEYS: [&str; 4] = ["", "d", "de", "fr"];
const MODEL_PLAYERS: usize = 60;

/// Returns both leaderboards in one of the twelve kinds.
pub(super) fn definitions(kind: u8) -> [Leaderboard; 2] {
    let with_metadata = |id| Leaderboard { metadata_family: "m".into(), ..definition(id, kind) };
    [
        Leaderboard { partition_family: "p".into(), partition_qualifier: "key".into(), ..with_metadata(BY_CELL) },
        Leaderboard { qualifier: String::new(), partition_by_qualifier: true, ..with_metadata(BY_QUALIFIER) },
    ]
}

pub(super) fn mutation(family: &str, qualifier: &str, change: Change) -> Mutation {
    let family = if matches!(change, Change::DeleteRow(_)) { "" } else { family };
    let qualifier = if matches!(change, Change::DeleteRow(_) | Change::DeleteFamily(_)) { "" } else { qualifier };
    Mutation { family: family.into(), qualifier: qualifier.into(), change: Some(change), ..Mutation::default() }
}

pub(super) fn put_text(text: &str) -> Change {
    put(Kind::String(text.to_owned()))
}

fn accept(game: &mut Game, player: &str, mutations: Vec<Mutation>) {
    let result = game.mutate(player, mutations);
    assert!(matches!(result, outcome::Result::Mutated(_)), "{result:?}");
}

fn declared(kind: u8) -> Game {
    let mut game = new_game();
    game.declare(|boards| boards.extend(definitions(kind)));
    game.maintain_all();
    game
}

/// Reads all pages of a period. Only the first request names the period.
fn paged(views: &[View], id: u64, mut at_ms: Option<i64>, partition: Option<&str>) -> Vec<LeaderboardEntry> {
    let mut entries = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = read_in(views, id, at_ms.take(), partition, Query::Page(Page { limit: 23, cursor })).expect("reads");
        entries.extend(page.entries);
        cursor = page.next_cursor;
        if cursor.is_empty() {
            assert_eq!(page.total, entries.len() as u64);
            return entries;
        }
    }
}

/// Ranks entries that are in order within each partition.
fn ranked(mut entries: Vec<LeaderboardEntry>) -> Vec<LeaderboardEntry> {
    entries.sort_by(|left, right| left.partition.cmp(&right.partition));
    for partition in entries.chunk_by_mut(|left, right| left.partition == right.partition) {
        (1..).zip(partition).for_each(|(rank, entry)| entry.rank = rank);
    }
    entries
}

/// The oracle of one score cell in one leaderboard, by period and player.
struct Column {
    qualifier: &'static str,
    scores: Expected,
    metadata: BTreeMap<(u64, String), Option<Value>>,
}

/// A game with both leaderboards, and their oracle.
struct Oracle {
    game: Game,
    /// The score cells, by player and qualifier.
    cells: BTreeMap<(String, &'static str), Timed>,
    /// The metadata cells.
    metadata: BTreeMap<(String, &'static str), Value>,
    /// The partition cells.
    keys: BTreeMap<String, &'static str>,
    /// The partitions of [`BY_CELL`], by period and player.
    partitions: BTreeMap<(u64, String), &'static str>,
    columns: Vec<Column>,
}

impl Oracle {
    fn new(kind: u8) -> Self {
        let game = declared(kind);
        let [by_cell, by_qualifier] = definitions(kind);
        let column = |board: &Leaderboard, qualifier| {
            let mut scores = Expected { board: board.clone(), first_period: 0, entries: BTreeMap::new() };
            scores.first_period = scores.period(game.now_ms());
            Column { qualifier, scores, metadata: BTreeMap::new() }
        };
        let mut columns = vec![column(&by_cell, QUALIFIERS[0])];
        columns.extend(QUALIFIERS.map(|qualifier| column(&by_qualifier, qualifier)));
        Self {
            game,
            cells: BTreeMap::new(),
            metadata: BTreeMap::new(),
            keys: BTreeMap::new(),
            partitions: BTreeMap::new(),
            columns,
        }
    }

    fn period(&self) -> u64 {
        self.columns[0].scores.period(self.game.now_ms())
    }

    fn note_partition(&mut self, player: &str) {
        let key = self.keys.get(player).copied().unwrap_or_default();
        self.partitions.insert((self.period(), player.to_owned()), key);
    }

    fn set_key(&mut self, player: &str, key: &'static str) {
        let change = if key.is_empty() { Change::Delete(0) } else { put_text(key) };
        accept(&mut self.game, player, vec![mutation("p", "key", change)]);
        self.keys.insert(player.to_owned(), key);
        self.note_partition(player);
    }

    fn submit(&mut self, player: &str, submission: &Submission) {
        let Submission { qualifier, ref change, ttl_ms, metadata } = *submission;
        let mut mutations = Vec::from_iter(metadata.map(|int| mutation("m", qualifier, put(Kind::Int(int)))));
        mutations.push(Mutation { ttl_ms, ..mutation("s", qualifier, change.clone()) });
        accept(&mut self.game, player, mutations);

        let now_ms = self.game.now_ms();
        let cell_key = (player.to_owned(), qualifier);
        self.metadata.extend(metadata.map(|int| (cell_key.clone(), Value { kind: Some(Kind::Int(int)) })));
        let old = self.cells.remove(&cell_key).filter(|cell| cell.expires_ms > now_ms);
        let value = match (change, old.map(|old| old.value)) {
            (Change::Put(value), _) => value.kind.clone(),
            (Change::Increment(by), Some(Kind::Int(old))) => Some(Kind::Int(old + by)),
            (Change::Increment(by), _) => Some(Kind::Int(*by)),
            _ => None,
        };
        let expires_ms = ttl_ms.map_or(u64::MAX, |ttl_ms| now_ms + ttl_ms);
        let cell = value.map(|value| Timed { value, at_ms: now_ms, expires_ms });

        let clears = matches!(change, Change::DeleteFamily(_) | Change::DeleteRow(_));
        let entry_key = (self.period(), player.to_owned());
        for column in self.columns.iter_mut().filter(|column| clears || column.qualifier == qualifier) {
            let score = |scores: &Expected| scores.entries.get(&entry_key).map(|entry| entry.value.clone());
            let before = score(&column.scores);
            column.scores.write(player, change, cell.as_ref(), now_ms);
            if column.scores.board.mode() != Mode::Best || score(&column.scores) != before {
                column.metadata.insert(entry_key.clone(), self.metadata.get(&cell_key).cloned());
            }
        }

        self.cells.extend(cell.map(|cell| (cell_key, cell)));
        if clears {
            self.cells.retain(|(other, _), _| other != player);
        }
        if matches!(change, Change::DeleteRow(_)) {
            self.delete_row(player);
        }
        self.note_partition(player);
    }

    fn delete_row(&mut self, player: &str) {
        self.cells.retain(|(other, _), _| other != player);
        self.metadata.retain(|(other, _), _| other != player);
        self.keys.remove(player);
    }

    fn forget(&mut self, player: &str) {
        self.game.forget(player);
        self.delete_row(player);
        self.columns.iter_mut().for_each(|column| column.scores.entries.retain(|(_, other), _| other != player));
    }

    /// Removes a player from the period `age` periods ago, or from all.
    fn remove(&mut self, id: u64, player: &str, age: Option<u64>) {
        let period = age.map(|age| self.period().saturating_sub(age));
        let result = self.game.remove(id, player, period, None);
        if let Some(period) = period {
            let count = self.entries(id, period).iter().filter(|entry| entry.player_id == player).count();
            assert_eq!(result, outcome::Result::LeaderboardEntriesRemoved(count as u64));
        }
        for column in self.columns.iter_mut().filter(|column| column.scores.board.id == id) {
            column
                .scores
                .entries
                .retain(|(at, other), _| other != player || period.is_some_and(|period| period != *at));
        }
    }

    fn entries(&self, id: u64, period: u64) -> Vec<LeaderboardEntry> {
        let mut entries = Vec::new();
        for column in self.columns.iter().filter(|column| column.scores.board.id == id) {
            for entry in column.scores.sorted(period, self.game.now_ms()) {
                let key = (period, entry.player_id.clone());
                let partition = if id == BY_CELL { self.partitions[&key] } else { column.qualifier };
                let metadata = column.metadata[&key].clone();
                entries.push(LeaderboardEntry { partition: Some(partition.to_owned()), metadata, ..entry });
            }
        }
        ranked(entries)
    }

    fn check(&self, sample: &[String]) {
        let views = self.game.views();
        let leaderboards = Leaderboards::open(views.clone().into()).expect("opens");
        let oldest = self.columns[0].scores.first_period.max(self.period().saturating_sub(RETAINED - 1));
        for (column, partitions) in self.columns.iter().zip([&KEYS[..], &QUALIFIERS[..]]) {
            let board = &column.scores.board;
            for period in oldest..=self.period() {
                let at_ms = Some((period * SEASON_MS).cast_signed());
                let all = self.entries(board.id, period);
                assert_eq!(paged(&views, board.id, at_ms, None), all);

                // These are the reads of SQL.
                let open = || leaderboards.ranking(board, period).expect("opens");
                let best: Vec<_> = open().into_pages(2).flat_map(|page| page.expect("reads")).collect();
                assert_eq!(best, filtered(&all, |entry| entry.rank <= 2));
                let of_sample = filtered(&all, |entry| sample.contains(&entry.player_id));
                assert_eq!(open().of_players(sample).expect("reads"), of_sample);

                for partition in partitions {
                    let expected = filtered(&all, |entry| entry.partition.as_deref() == Some(*partition));
                    check_partition(&views, board.id, at_ms, partition, &expected, sample);
                }
                if board.id == BY_CELL {
                    let own = Query::Around(Around { player_id: sample[0].clone(), before: 0, after: 0 });
                    let found = read(&views, BY_CELL, at_ms, own).expect("reads").entries;
                    assert_eq!(found, filtered(&all, |entry| entry.player_id == sample[0]));
                }
            }
        }
    }
}

fn filtered(entries: &[LeaderboardEntry], keeps: impl Fn(&LeaderboardEntry) -> bool) -> Vec<LeaderboardEntry> {
    entries.iter().filter(|entry| keeps(entry)).cloned().collect()
}

fn check_partition(
    views: &[View],
    id: u64,
    at_ms: Option<i64>,
    partition: &str,
    expected: &[LeaderboardEntry],
    sample: &[String],
) {
    let request = |query| read_in(views, id, at_ms, Some(partition), query).expect("reads");
    assert_eq!(paged(views, id, at_ms, Some(partition)), expected);
    let top = request(Query::Top(Top { limit: 9, offset: 2 }));
    assert_eq!(top.entries, expected[expected.len().min(2)..expected.len().min(11)]);

    let at = expected.iter().position(|entry| entry.player_id == sample[0]);
    let window = at.map_or(0..0, |at| at.saturating_sub(8)..expected.len().min(at + 9));
    let around = request(Query::Around(Around { player_id: sample[0].clone(), before: 8, after: 8 }));
    assert_eq!(around.entries, expected[window]);
    let among = request(Query::Among(Among { player_ids: sample.to_vec() }));
    assert_eq!(among.entries, ranked(filtered(expected, |entry| sample.contains(&entry.player_id))));
}

/// A change of a score cell, after an optional write of its metadata cell.
#[derive(Clone, Debug)]
struct Submission {
    qualifier: &'static str,
    change: Change,
    ttl_ms: Option<u64>,
    metadata: Option<i64>,
}

/// An action of a range of players, or of the cluster.
#[derive(Clone, Debug)]
enum Action {
    Submit(Submission),
    SetKey(&'static str),
    Remove { id: u64, age: Option<u64> },
    Forget,
    Wait(u64),
    Split(Token),
    Maintain,
    Crash,
}

fn action() -> impl Strategy<Value = Action> {
    let change = prop_oneof![
        6 => (0_i64..6).prop_map(|int| put(Kind::Int(int))),
        4 => (-2_i64..4).prop_map(Change::Increment),
        2 => prop::sample::select(vec![Change::Delete(0), Change::DeleteFamily(0), Change::DeleteRow(0)]),
    ];
    let qualifier = prop::sample::select(QUALIFIERS.to_vec());
    let submission = (qualifier, change, prop::option::weighted(0.3, 1_u64..60), prop::option::of(0_i64..1_000))
        .prop_map(|(qualifier, change, ttl_ms, metadata)| Submission { qualifier, change, ttl_ms, metadata });
    prop_oneof![
        12 => submission.prop_map(Action::Submit),
        5 => prop::sample::select(KEYS.to_vec()).prop_map(Action::SetKey),
        2 => (BY_CELL..=BY_QUALIFIER, prop::option::of(0_u64..2)).prop_map(|(id, age)| Action::Remove { id, age }),
        1 => Just(Action::Forget),
        3 => (1_u64..50).prop_map(Action::Wait),
        2 => split_point().prop_map(Action::Split),
        2 => Just(Action::Maintain),
        1 => Just(Action::Crash),
    ]
}

fn run_actions(kind: u8, actions: Vec<(Action, usize, usize)>) {
    let mut oracle = Oracle::new(kind);
    let everyone = players(MODEL_PLAYERS, 2);
    for (number, (action, first, count)) in actions.into_iter().enumerate() {
        let actors = everyone.iter().cycle().skip(first).take(count);
        match action {
            Action::Submit(submission) => actors.for_each(|player| oracle.submit(player, &submission)),
            Action::SetKey(key) => actors.for_each(|player| oracle.set_key(player, key)),
            Action::Remove { id, age } => actors.take(5).for_each(|player| oracle.remove(id, player, age)),
            Action::Forget => oracle.forget(&everyone[first]),
            Action::Wait(ms) => oracle.game.wait(ms),
            Action::Split(start) => oracle.game.split(start),
            Action::Maintain => oracle.game.maintain_all(),
            Action::Crash => oracle.game.crash(),
        }
        if number % 5 == 4 {
            oracle.check(&everyone[number..number + 6]);
        }
    }
    oracle.game.maintain_all();
    oracle.check(&everyone[..6]);

    let mut game = oracle.game;
    game.inspect();
    game.restore();
    everyone.iter().for_each(|player| assert!(game.forget(player)));
    assert!(game.index_rows().is_empty(), "erased players leave entries or metadata");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier::pick(10, 500)))]
    #[test]
    fn partitions_and_metadata_match_an_oracle(
        kind in 0_u8..12,
        actions in prop::collection::vec((action(), 0..MODEL_PLAYERS, 1..MODEL_PLAYERS), 5..25),
    ) {
        run_actions(kind, actions);
    }
}

/// Returns the partition, the player and the metadata of each entry of the current period.
fn summary(game: &Game, id: u64) -> Vec<(String, String, Option<Kind>)> {
    let summarize = |entry: LeaderboardEntry| {
        (entry.partition.expect("a partition"), entry.player_id, entry.metadata.and_then(|value| value.kind))
    };
    paged(&game.views(), id, None, None).into_iter().map(summarize).collect()
}

#[test]
fn the_backfill_reads_partitions_and_metadata_and_ignores_oversized_ones() {
    let mut game = new_game();
    let score = |qualifier: &str| mutation("s", qualifier, put(Kind::Int(1)));
    let long = "x".repeat(METADATA_BYTES_MAX + 1);
    let key = mutation("p", "key", put(Kind::Float(7.0)));
    accept(&mut game, "ann", vec![score("score"), score("a"), key, mutation("m", "score", put(Kind::Int(5)))]);
    let oversized =
        [("p", "key"), ("m", "score")].map(|(family, qualifier)| mutation(family, qualifier, put_text(&long)));
    accept(&mut game, "bob", [oversized.to_vec(), vec![score("score"), score(&long[..=PARTITION_BYTES_MAX])]].concat());

    game.declare(|boards| boards.extend(definitions(0)));
    let early = game.remove(BY_CELL, "ann", None, None);
    assert!(matches!(&early, outcome::Result::Rejected(rejection) if rejection.reason() == Reason::PreconditionFailed));
    game.maintain_all();
    let entry = |partition: &str, player: &str, metadata: Option<i64>| {
        (partition.to_owned(), player.to_owned(), metadata.map(Kind::Int))
    };
    assert_eq!(summary(&game, BY_CELL), [entry("", "bob", None), entry("7", "ann", Some(5))]);
    let by_qualifier = [entry("a", "ann", None), entry("score", "ann", Some(5)), entry("score", "bob", None)];
    assert_eq!(summary(&game, BY_QUALIFIER), by_qualifier);

    let exported = entries_of_player(&game.views()[0], "ann").expect("reads");
    let exported = exported.iter().map(|score| (score.partition.as_deref(), score.metadata.is_some()));
    assert!(exported.eq([(Some("7"), true), (Some("a"), false), (Some("score"), true)]));

    assert_eq!(game.remove(BY_QUALIFIER, "ann", None, Some("a")), outcome::Result::LeaderboardEntriesRemoved(1));
    assert_eq!(summary(&game, BY_QUALIFIER), by_qualifier[1..]);
}

#[test]
fn a_write_of_an_unusable_partition_or_metadata_is_rejected() {
    let mut game = declared(0);
    let text = |bytes| "x".repeat(bytes);
    let patch = |json: String| Change::MergePatch(Value { kind: Some(Kind::Json(json)) });
    for (family, qualifier, change, is_valid) in [
        ("p", "key".to_owned(), put_text(&text(PARTITION_BYTES_MAX)), true),
        ("p", "key".to_owned(), put_text(&text(PARTITION_BYTES_MAX + 1)), false),
        ("p", "key".to_owned(), put(Kind::Float(0.5)), false),
        ("p", "other".to_owned(), put(Kind::Float(0.5)), true),
        ("m", "a".to_owned(), put_text(&text(METADATA_BYTES_MAX)), true),
        ("m", "a".to_owned(), put_text(&text(METADATA_BYTES_MAX + 1)), false),
        // The limit applies to the patched document.
        ("m", "b".to_owned(), patch(format!(r#"{{"a":"{}"}}"#, text(METADATA_BYTES_MAX - 8))), true),
        ("m", "b".to_owned(), patch(r#"{"b":1}"#.to_owned()), false),
        ("s", text(PARTITION_BYTES_MAX), Change::Increment(1), true),
        ("s", text(PARTITION_BYTES_MAX + 1), Change::Increment(1), false),
    ] {
        let mutations = vec![mutation("s", "score", Change::Increment(1)), mutation(family, &qualifier, change)];
        match game.mutate("ann", mutations) {
            outcome::Result::Rejected(rejection) if !is_valid => {
                assert_eq!((rejection.reason(), rejection.index), (Reason::CellConflict, 1));
            }
            result => assert!(is_valid && matches!(result, outcome::Result::Mutated(_)), "{qualifier}: {result:?}"),
        }
    }
}

#[test]
fn a_losing_max_submits_its_operand_and_a_clamp_the_amount_added() {
    let int = |int: i64| Value { kind: Some(Kind::Int(int)) };
    let score = |change: Change| mutation("s", "score", change);
    let clamped = Mutation { ceiling: Some(110), clamp: true, ..score(Change::Increment(30)) };
    // Each step has the time before it, and the resulting score and metadata in the modes best, latest and sum. The
    // metadata is the number of a step.
    let steps = [
        (0, score(Change::Max(int(100))), [Some((100, Some(1))); 3]),
        (0, score(Change::Max(int(40))), [Some((100, Some(1))); 3]),
        (SEASON_MS, score(Change::Max(int(50))), [Some((50, Some(3))), Some((100, None)), None]),
        (0, clamped, [Some((110, Some(4))), Some((110, Some(4))), Some((10, Some(4)))]),
        (0, score(Change::Min(int(500))), [Some((110, Some(4))), Some((110, Some(4))), Some((10, Some(4)))]),
    ];
    for mode in 0..3_u8 {
        let mut game = declared(6 + mode);
        for (number, (wait_ms, write, expected)) in (1_i64..).zip(steps.clone()) {
            game.wait(wait_ms);
            accept(&mut game, "ann", vec![write, mutation("m", "score", Change::Put(int(number)))]);
            let expected = expected[usize::from(mode)].map(|(score, metadata)| (Some(int(score)), metadata.map(int)));
            for id in [BY_CELL, BY_QUALIFIER] {
                let found = paged(&game.views(), id, None, None).pop().map(|entry| (entry.score, entry.metadata));
                assert_eq!(found, expected, "mode {mode}, step {number}, leaderboard {id}");
            }
        }
    }
}

#[test]
fn scans_and_cursors_continue_ranks_across_pages() {
    // A scan's first page of 4,096 entries ends within the third partition.
    let everyone = players(1_400, 32);
    let [_, board] = definitions(0);
    let mut game = declared(0);
    for (number, player) in (0_i64..).zip(&everyone) {
        accept(&mut game, player, ["a", "b", "c", "d"].map(|song| mutation("s", song, put(Kind::Int(-number)))).into());
    }
    let views = game.views();
    for rank_max in [2, 1_350, u64::MAX] {
        let ranking = Leaderboards::open(views.clone().into()).expect("opens").ranking(&board, 0).expect("opens");
        let found = ranking.into_pages(rank_max).flat_map(|page| page.expect("reads"));
        let of_partition = (1..=rank_max).zip(everyone.iter().cloned());
        let expected = std::iter::repeat_n(of_partition, 4).flatten();
        assert!(found.map(|entry| (entry.rank, entry.player_id)).eq(expected), "up to {rank_max}");
    }

    // A cursor outlives its entry, and belongs to one leaderboard and partition.
    let page = |game: &Game, id, partition, cursor: &str| {
        read_in(&game.views(), id, None, Some(partition), Query::Page(Page { limit: 2, cursor: cursor.to_owned() }))
    };
    let cursor = page(&game, BY_QUALIFIER, "b", "").expect("reads").next_cursor;
    assert_eq!(game.remove(BY_QUALIFIER, &everyone[1], None, None), outcome::Result::LeaderboardEntriesRemoved(4));
    let next = page(&game, BY_QUALIFIER, "b", &cursor).expect("reads").entries.remove(0);
    assert_eq!((next.rank, &next.player_id), (2, &everyone[2]));
    for (id, partition, cursor) in
        [(BY_CELL, "b", &cursor[..]), (BY_QUALIFIER, "c", &cursor[..]), (BY_QUALIFIER, "b", "00")]
    {
        assert!(matches!(page(&game, id, partition, cursor), Err(Error::Cursor)), "{id} {partition} {cursor}");
    }
}
