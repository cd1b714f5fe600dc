//! The items that release 0.3.0 added to `galoo_client::game`.

use std::{fmt::Debug, time::Duration};

use galoo_client::game::{
    Aliased, Cell, Change, ChangeBatch, ChangeFilter, ChangeKind, EntityKind, Entry, Error, EventFilter, Game,
    IndexColumn, IndexDefinition, IndexEntry, IndexLocation, IndexPage, IndexQuery, IndexStatus, Json,
    LEADERBOARD_PERIOD_ENDED, Leaderboard, LeaderboardDefinition, LeaderboardStatus, Period, Player, PlayerToken,
    PropertyIndexStatus, Reason, Rejected, Result, ScoreMode, Selection, Standings, Start, Subscription, TokenOptions,
    Transaction, Value, Watch, WatchStart, Write,
};

use super::resolves_to;

functions! { Game:
    fn index(game: &Game, name: &str) -> IndexQuery;
}

async_functions! { Game:
    fn alias(game: &Game, from: &str, to: &str) -> Result<Aliased>;
    fn watch(game: &Game, start: WatchStart, filter: ChangeFilter) -> Result<Watch>;
    fn subscribe_filtered(game: &Game, start: Start, filter: EventFilter) -> Result<Subscription>;
    fn issue_token(game: &Game, player_id: &str, options: TokenOptions) -> Result<PlayerToken>;
    fn revoke_tokens(game: &Game, player_id: &str) -> Result<()>;
    fn track_changes(game: &Game, family: &str, retention: Option<Duration>) -> Result<()>;
    fn untrack_changes(game: &Game, family: &str) -> Result<()>;
    fn declare_entity_kind(game: &Game, name: &str, prefix: Option<&str>) -> Result<EntityKind>;
    fn entity_kinds(game: &Game) -> Result<Vec<EntityKind>>;
    fn drop_entity_kind(game: &Game, name: &str) -> Result<bool>;
    fn declare_index(game: &Game, definition: IndexDefinition) -> Result<IndexStatus>;
    fn indexes(game: &Game) -> Result<Vec<IndexStatus>>;
    fn drop_index(game: &Game, name: &str) -> Result<bool>;
    fn declare_leaderboard(game: &Game, definition: LeaderboardDefinition) -> Result<LeaderboardStatus>;
    fn leaderboards(game: &Game) -> Result<Vec<LeaderboardStatus>>;
    fn drop_leaderboard(game: &Game, name: &str) -> Result<bool>;
    fn declare_property_index(game: &Game, property: &str) -> Result<PropertyIndexStatus>;
    fn property_indexes(game: &Game) -> Result<Vec<PropertyIndexStatus>>;
    fn drop_property_index(game: &Game, property: &str) -> Result<bool>;
}

functions! { Transaction:
    fn source_of(transaction: &mut Transaction, invariant: &str) -> &mut Transaction;
    fn sink_of(transaction: &mut Transaction, invariant: &str) -> &mut Transaction;
}

functions! { Write:
    fn min(write: &mut Write, family: &str, qualifier: &str, number: impl Into<Value>) -> &mut Write;
    fn max(write: &mut Write, family: &str, qualifier: &str, number: impl Into<Value>) -> &mut Write;
    fn merge_patch(write: &mut Write, family: &str, qualifier: &str, patch: impl Into<Json>) -> &mut Write;
    fn clamp(write: &mut Write) -> &mut Write;
    fn expires_at_ms(write: &mut Write, time_ms: u64) -> &mut Write;
    fn keep_expiry(write: &mut Write) -> &mut Write;
}

functions! { Selection:
    fn range(family: &str, from: &str, to: &str) -> Selection;
    fn limit(selection: Selection, limit: u32) -> Selection;
    fn reverse(selection: Selection) -> Selection;
    fn after(selection: Selection, cursor: &str) -> Selection;
    fn with_row_version(selection: Selection) -> Selection;
}

functions! { EventFilter:
    fn players(filter: EventFilter, player_ids: &[impl AsRef<str>]) -> EventFilter;
    fn event_types(filter: EventFilter, event_types: &[impl AsRef<str>]) -> EventFilter;
}

functions! { ChangeFilter:
    fn players(filter: ChangeFilter, player_ids: &[impl AsRef<str>]) -> ChangeFilter;
    fn families(filter: ChangeFilter, families: &[impl AsRef<str>]) -> ChangeFilter;
}

functions! { Watch:
    fn cursor(watch: &Watch) -> &str;
}

async_functions! { Watch:
    fn next_batch(watch: &mut Watch) -> Result<ChangeBatch>;
}

functions! { TokenOptions:
    fn read_families(options: TokenOptions, families: &[impl AsRef<str>]) -> TokenOptions;
    fn write_families(options: TokenOptions, families: &[impl AsRef<str>]) -> TokenOptions;
    fn anonymous_id(options: TokenOptions, id: &str) -> TokenOptions;
    fn ttl(options: TokenOptions, ttl: Duration) -> TokenOptions;
    fn operations_per_second(options: TokenOptions, rate: u64) -> TokenOptions;
}

functions! { IndexDefinition:
    fn new(name: &str, columns: impl IntoIterator<Item = IndexColumn>) -> IndexDefinition;
    fn unique(definition: IndexDefinition) -> IndexDefinition;
    fn ignore_case(definition: IndexDefinition) -> IndexDefinition;
    fn with_id_prefix(definition: IndexDefinition, prefix: &str) -> IndexDefinition;
}

functions! { IndexColumn:
    fn cell(family: &str, qualifier: &str) -> IndexColumn;
    fn each_cell(family: &str) -> IndexColumn;
    fn with_path(column: IndexColumn, names: &[impl AsRef<str>]) -> IndexColumn;
}

functions! { IndexQuery:
    fn equals(query: IndexQuery, value: impl Into<Value>) -> IndexQuery;
    fn greater(query: IndexQuery, value: impl Into<Value>) -> IndexQuery;
    fn at_least(query: IndexQuery, value: impl Into<Value>) -> IndexQuery;
    fn less(query: IndexQuery, value: impl Into<Value>) -> IndexQuery;
    fn at_most(query: IndexQuery, value: impl Into<Value>) -> IndexQuery;
    fn prefix(query: IndexQuery, prefix: &str) -> IndexQuery;
    fn descending(query: IndexQuery) -> IndexQuery;
    fn limit(query: IndexQuery, limit: u32) -> IndexQuery;
    fn after(query: IndexQuery, cursor: &str) -> IndexQuery;
    fn families(query: IndexQuery, families: &[impl AsRef<str>]) -> IndexQuery;
    fn max_staleness(query: IndexQuery, max_staleness: Duration) -> IndexQuery;
}

async_functions! { IndexQuery:
    fn page(query: &IndexQuery) -> Result<IndexPage>;
    fn find(query: &IndexQuery) -> Result<Option<IndexEntry>>;
}

functions! { IndexEntry:
    fn get(entry: &IndexEntry, family: &str, qualifier: &str) -> Option<&Value>;
}

functions! { LeaderboardDefinition:
    fn new(name: &str, family: &str, qualifier: &str) -> LeaderboardDefinition;
    fn partitioned_by_qualifier(name: &str, family: &str) -> LeaderboardDefinition;
    fn with_mode(definition: LeaderboardDefinition, mode: ScoreMode) -> LeaderboardDefinition;
    fn ascending(definition: LeaderboardDefinition) -> LeaderboardDefinition;
    fn with_period(definition: LeaderboardDefinition, period: Period) -> LeaderboardDefinition;
    fn with_periods_retained(definition: LeaderboardDefinition, periods: u32) -> LeaderboardDefinition;
    fn with_partition_cell(definition: LeaderboardDefinition, family: &str, qualifier: &str) -> LeaderboardDefinition;
    fn with_metadata_cell(definition: LeaderboardDefinition, family: &str, qualifier: &str) -> LeaderboardDefinition;
    fn with_end_events(definition: LeaderboardDefinition) -> LeaderboardDefinition;
}

functions! { Leaderboard:
    fn partition(leaderboard: Leaderboard, partition: &str) -> Leaderboard;
    fn max_staleness(leaderboard: Leaderboard, max_staleness: Duration) -> Leaderboard;
    fn including(leaderboard: Leaderboard, player_id: &str, version: u64) -> Leaderboard;
}

async_functions! { Leaderboard:
    fn entries(leaderboard: &Leaderboard, limit: u32, cursor: Option<&str>) -> Result<Standings>;
    fn remove(leaderboard: &Leaderboard, player_id: &str) -> Result<u64>;
    fn remove_from_all_periods(leaderboard: &Leaderboard, player_id: &str) -> Result<u64>;
}

fields! { Rejected: unique_index: Option<String> }
fields! { Player: cursor: Option<String> }
fields! { Standings: cursor: Option<String>, finalized: Option<bool> }
fields! { Entry: partition: Option<String>, metadata: Option<Value> }
fields! { Aliased: player_id: String, created: bool, pending: bool }
fields! { Change: player_id: String, kind: ChangeKind, family: String, qualifier: String, version: u64, seq: u64 }
fields! { Change: old_value: Option<Value>, new_value: Option<Value>, expires_ms: Option<u64> }
fields! { ChangeBatch: changes: Vec<Change>, cursor: String, caught_up: bool }
fields! { PlayerToken: token: String, expires_ms: u64, anonymous_id: Option<String> }
fields! { EntityKind: name: String, prefix: String }
fields! { IndexDefinition: name: String, columns: Vec<IndexColumn>, unique: bool, ignore_case: bool, id_prefix: String }
fields! { IndexColumn: family: String, qualifier: Option<String>, path: Vec<String> }
fields! { IndexStatus: definition: IndexDefinition, ready: bool, duplicates: Vec<Vec<IndexLocation>> }
fields! { IndexLocation: player_id: String, qualifier: Option<String> }
fields! { IndexPage: entries: Vec<IndexEntry>, cursor: Option<String> }
fields! { IndexEntry: player_id: String, qualifier: Option<String>, cells: Vec<Cell> }
fields! { PropertyIndexStatus: property: String, ready: bool, segments: u64, segments_indexed: u64, bytes: u64 }
fields! { LeaderboardDefinition: name: String, family: String, qualifier: Option<String>, mode: ScoreMode }
fields! { LeaderboardDefinition: ascending: bool, period: Period, periods_retained: Option<u32>, end_events: bool }
fields! { LeaderboardDefinition: partition_cell: Option<(String, String)>, metadata_cell: Option<(String, String)> }
fields! { LeaderboardStatus: definition: LeaderboardDefinition, ready: bool }

fn generic_functions<T: Send, E: From<Error> + Send>(
    game: &Game,
    player_ids: &[impl AsRef<str> + Sync],
    selection: Selection,
    decide: impl FnMut(&[Player], &mut Transaction) -> Result<T, E> + Send,
) {
    resolves_to::<std::result::Result<T, E>>(game.update_selected(player_ids, selection, decide));
}

fn constants_and_variants(cursor: String, start_ms: i64, length_ms: u64) {
    let _: &'static str = LEADERBOARD_PERIOD_ENDED;
    let _: [Reason; 2] = [Reason::AliasRefused, Reason::UniqueViolated];
    let _: [WatchStart; 4] = [WatchStart::Now, WatchStart::Snapshot, WatchStart::Oldest, WatchStart::After(cursor)];
    let _: [ChangeKind; 6] = [
        ChangeKind::Put,
        ChangeKind::Delete,
        ChangeKind::Expiry,
        ChangeKind::Erasure,
        ChangeKind::Snapshot,
        ChangeKind::Other,
    ];
    let _: [ScoreMode; 3] = [ScoreMode::Best, ScoreMode::Latest, ScoreMode::Sum];
    let _: [Period; 5] =
        [Period::AllTime, Period::Daily, Period::Weekly, Period::Monthly, Period::Season { start_ms, length_ms }];
}

fn trait_implementations() {
    implemented!([Clone + Debug + Send + Sync + 'static] for IndexQuery, TokenOptions);
    implemented!([Clone + Debug + PartialEq + Send + Sync] for Change, ChangeBatch, IndexEntry, IndexPage);
    implemented!([Clone + Debug + Eq + Send + Sync] for Aliased, ChangeFilter, EntityKind, EventFilter, PlayerToken);
    implemented!([Clone + Debug + Eq + Send + Sync] for IndexColumn, IndexDefinition, IndexLocation, IndexStatus);
    implemented!([Clone + Debug + Eq + Send + Sync] for LeaderboardDefinition, LeaderboardStatus);
    implemented!([Clone + Debug + Eq + Send + Sync] for PropertyIndexStatus, WatchStart);
    implemented!([Copy + Debug + Eq] for ChangeKind, Period, ScoreMode);
    implemented!([Default] for ChangeFilter, EventFilter, TokenOptions);
    implemented!([Send + 'static] for Watch);
}
