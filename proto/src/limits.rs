//! Galoo's public limits. [`crate::validate`] checks those that depend only on the request.

/// Maximum length of a player id, which is non-empty UTF-8.
pub const PLAYER_ID_BYTES_MAX: usize = 256;
/// Maximum length of an event type, which is non-empty.
pub const EVENT_TYPE_BYTES_MAX: usize = 256;
/// Maximum combined size of an event's type and properties.
pub const EVENT_BYTES_MAX: usize = 1 << 20;
/// Maximum length of a client-supplied event id.
pub const EVENT_ID_BYTES_MAX: usize = 128;
/// Default time for which an event id is remembered for deduplication.
pub const EVENT_ID_WINDOW_MS_DEFAULT: u64 = EVENT_ID_WINDOW_MS_MAX;
/// How long an idempotency key is remembered, unless the game sets an event id window. Before cluster version 5, this
/// is the default for event ids too.
pub const KEY_WINDOW_MS_DEFAULT: u64 = 86_400_000;
/// Minimum event id window: one second.
pub const EVENT_ID_WINDOW_MS_MIN: u64 = 1_000;
/// Maximum event id window: 31 days.
pub const EVENT_ID_WINDOW_MS_MAX: u64 = 31 * 86_400_000;
/// Maximum number of Iceberg tables per game for which retention waits.
pub const PUBLISHED_TABLES_MAX: usize = 16;
/// Maximum number of properties in an event.
pub const EVENT_PROPERTIES_MAX: usize = 256;
/// Maximum number of property conditions in a scan.
pub const CONDITIONS_MAX: usize = 100;
/// Maximum number of values in an `any_of` condition.
pub const CONDITION_VALUES_MAX: usize = 1_000;
/// Maximum length of a property name.
pub const PROPERTY_NAME_BYTES_MAX: usize = 256;
/// Maximum nesting depth of JSON in events and cells.
pub const JSON_DEPTH_MAX: usize = 128;
/// Inclusive lower bound of event times: 1970-01-01 in Unix milliseconds.
pub const EVENT_TIME_MS_MIN: i64 = 0;
/// Exclusive upper bound of event times: 2200-01-01 in Unix milliseconds.
pub const EVENT_TIME_MS_END: i64 = 7_258_118_400_000;
/// The event time that stands for the server's clock, in a transaction or an append with an idempotency key.
pub const EVENT_TIME_UNSET: i64 = i64::MIN;
/// Maximum number of events in an append batch.
pub const BATCH_EVENTS_MAX: usize = 10_000;
/// Maximum size of an append batch, counting player ids, event types, properties and event ids.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a gRPC message, which must fit a full batch and its encoding overhead.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Maximum size of a message between nodes, which must fit the largest command and the intent that it stores.
pub const PEER_MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Maximum length of a family name, which is non-empty.
pub const FAMILY_BYTES_MAX: usize = 64;
/// Maximum number of declared families in a game.
pub const FAMILIES_MAX: usize = 100;
/// Maximum number of kinds of entities in a game.
pub const ENTITY_KINDS_MAX: usize = 64;
/// Maximum length of the id prefix of a kind of entity, including its colon.
pub const ENTITY_PREFIX_BYTES_MAX: usize = 64;
/// Maximum number of id prefixes whose columns a shard records separately before they are declared as kinds.
pub const ID_PREFIXES_MAX: usize = 32;
/// Maximum number of cells whose columns `SELECT *` and the catalogs list in one table. The limit is far above the
/// size of an item catalog. The time to plan `*` grows with the square of this number.
pub const LISTED_CELLS_MAX: usize = 10_000;
/// Maximum number of versions that a family keeps per cell.
pub const CELL_VERSIONS_MAX: u32 = 100;
/// Maximum time to live: 100 years of 365 days.
pub const TTL_MS_MAX: u64 = 100 * 365 * 86_400_000;
/// Minimum event retention: one second. The maximum is [`TTL_MS_MAX`].
pub const RETENTION_MS_MIN: u64 = 1_000;
/// Maximum number of changes in a page of a player's history, and in the response to a rollback.
pub const HISTORY_PAGE_CHANGES_MAX: u32 = 1_000;
/// Maximum size of those changes. A single change may exceed it.
pub const HISTORY_PAGE_BYTES_MAX: usize = 2 << 20;
/// Maximum length of the reason for a rollback or for an edit of a cell.
pub const ROLLBACK_REASON_BYTES_MAX: usize = 1 << 10;
/// Maximum number of players that a subscription names.
pub const SUBSCRIPTION_PLAYERS_MAX: usize = 1_000;
/// Maximum number of event types that a subscription names.
pub const SUBSCRIPTION_TYPES_MAX: usize = 1_000;
/// Maximum length of an invariant's name, which is non-empty.
pub const INVARIANT_NAME_BYTES_MAX: usize = 63;
/// Maximum number of players with pending erasures in a shard. Further requests to forget a player are rejected.
pub const ERASURES_MAX: usize = 10_000;
/// Maximum number of pending erasures of the same player. A node rejects further ones.
pub const ERASURE_TIMES_MAX: usize = 64;
/// Maximum length of a qualifier, which is non-empty.
pub const QUALIFIER_BYTES_MAX: usize = 1 << 10;
/// Maximum size of a cell value.
pub const CELL_BYTES_MAX: usize = 1 << 20;
/// Maximum JSON size of a list or set. It is small because every change rewrites the whole value.
pub const LIST_BYTES_MAX: usize = 64 << 10;
/// Maximum number of cells in a player's state.
pub const ROW_CELLS_MAX: u64 = 100_000;
/// Maximum stored size of a player's state, keys included. One command must be able to delete all of it.
pub const ROW_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of players in one `GetMany` request.
pub const PLAYERS_READ_MAX: usize = 1_000;
/// The highest age of a snapshot that a read may accept, in milliseconds.
pub const STALENESS_MS_MAX: u64 = 60_000;
/// Maximum size of the cells that one state read returns.
pub const CELLS_READ_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a page of a player's cells. A page of one cell may exceed it.
pub const CELLS_PAGE_BYTES_MAX: usize = 2 << 20;
/// Maximum nesting depth of the objects that a merge patch merges. Each level parses its part of the cell again.
pub const MERGE_PATCH_DEPTH_MAX: usize = 32;
/// Earliest absolute expiry time: 2001-09-09 in Unix milliseconds. A time in seconds is always below it.
pub const EXPIRES_AT_MS_MIN: u64 = 1_000_000_000_000;
/// Maximum number of mutations in one request, and also of preconditions.
pub const MUTATIONS_MAX: usize = 1_000;
/// Maximum number of distinct players in a transaction.
pub const TRANSACTION_PLAYERS_MAX: usize = 256;
/// Maximum number of writes in a transaction.
pub const TRANSACTION_WRITES_MAX: usize = 2_048;
/// Maximum number of players in a transaction of the Redis protocol, where each key without a tag is a player.
pub const REDIS_TRANSACTION_PLAYERS_MAX: usize = 10_000;
/// Maximum size of such a transaction. Renaming or storing a collection writes all its elements.
pub const REDIS_TRANSACTION_BYTES_MAX: usize = 24 << 20;
/// Maximum size of the values that a transaction computes (counters, lists and sets) and of its changes to conserved
/// sums.
pub const TRANSACTION_RESULT_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the cells that a transaction replaces or deletes in one shard.
pub const TRANSACTION_REPLACED_BYTES_MAX: u64 = 32 << 20;
/// Maximum number of pairs in one `Alias` request.
pub const ALIAS_PAIRS_MAX: usize = 1_000;
/// Maximum number of locked players in a shard. Further transactions wait.
pub const LOCKS_MAX: usize = 4_096;
/// Maximum length of an idempotency key.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// Maximum number of invariants in a game.
pub const INVARIANTS_MAX: usize = 100;
/// Maximum length of a game name, which is non-empty.
pub const GAME_NAME_BYTES_MAX: usize = 64;
/// Maximum number of games in a cluster.
pub const GAMES_MAX: usize = 1_000;
/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 1_000;
/// Maximum number of replicas of a shard.
pub const REPLICAS_MAX: usize = 7;
/// Maximum number of shards on a node, on average.
pub const SHARDS_MAX: usize = 10_000;
/// Maximum number of shards in a cluster. Every node holds the record of each.
pub const CLUSTER_SHARDS_MAX: usize = 100_000;
/// Maximum number of shards in a Raft group.
pub const GROUP_SHARDS_MAX: u32 = 64;
/// Maximum number of shards that a game is created with.
pub const GAME_SHARDS_MAX: u32 = 1_024;
/// Maximum number of rollups in a game.
pub const ROLLUPS_MAX: usize = 64;
/// Maximum number of versions of all rollups in a game. Before meta format 9 they count towards [`ROLLUPS_MAX`].
pub const ROLLUP_VERSIONS_MAX: usize = 1_024;
/// Maximum number of grouping and aggregate columns in a rollup.
pub const ROLLUP_COLUMNS_MAX: usize = 64;
/// Maximum number of bucket widths in a rollup.
pub const ROLLUP_TIERS_MAX: usize = 4;
/// Maximum number of predicates in a rollup, and also of literals in a predicate.
pub const ROLLUP_PREDICATES_MAX: usize = 64;
/// Maximum value of a rollup's group limit per bucket.
pub const ROLLUP_GROUPS_MAX: u64 = 1_000_000;
/// Maximum length of a rollup name, which is non-empty.
pub const ROLLUP_NAME_BYTES_MAX: usize = 63;
/// Maximum number of schemas that the users of a game can create.
pub const SCHEMAS_MAX: usize = 64;
/// Maximum size of a game's comments on tables, views and columns, with the names that they refer to.
pub const COMMENTS_BYTES_MAX: usize = 512 << 10;
/// Maximum number of views in a game.
pub const VIEWS_MAX: usize = 200;
/// Maximum number of views that a view expands to, counting itself and every reference to another view.
pub const VIEW_PARTS_MAX: usize = 32;
/// Maximum size of a view's query.
pub const VIEW_BYTES_MAX: usize = 64 << 10;
/// Maximum number of lookup tables in a game.
pub const LOOKUP_TABLES_MAX: usize = 100;
/// Maximum compressed size of the lookup tables that one transaction changes. They form one meta command.
pub const LOOKUP_COMMIT_BYTES_MAX: usize = 4 << 20;
/// Maximum compressed size of all lookup tables of a cluster. Every node holds them in memory.
pub const LOOKUP_TOTAL_BYTES_MAX: usize = 64 << 20;
/// Maximum number of SQL users in a cluster.
pub const USERS_MAX: usize = 1_000;
/// Maximum number of API keys in a cluster.
pub const API_KEYS_MAX: usize = 10_000;
/// Maximum number of API keys of a game.
pub const GAME_API_KEYS_MAX: usize = 100;
/// Maximum length of the name of an API key or an application.
pub const DISPLAY_NAME_BYTES_MAX: usize = 256;
/// Maximum length of the description of an API key or an application.
pub const DESCRIPTION_BYTES_MAX: usize = 1 << 10;
/// Maximum length of an application's path to the player id.
pub const PLAYER_PATH_BYTES_MAX: usize = 256;
/// Maximum number of properties that a game or a shard lists. A statement can still name any other.
pub const PROPERTIES_MAX: u64 = 2_000;
/// Maximum number of properties, and of a family's cells, that a statement can still name after their last value has
/// gone. It applies to each shard.
pub const REMOVED_NAMES_MAX: usize = 10_000;
/// Maximum number of declared properties in a game.
pub const DECLARED_PROPERTIES_MAX: usize = 1_000;
/// Maximum number of indexed event properties in a game. Each index has a copy of the events with its property.
pub const PROPERTY_INDEXES_MAX: usize = 8;
/// Maximum number of values that a SQL filter looks up in the index on an event property. More are found by a scan.
pub const LOOKUP_VALUES_MAX: usize = 10_000;
/// Maximum encoded size of a game's event types, ingest rules and ingest settings together.
pub const INGEST_POLICY_BYTES_MAX: usize = 512 << 10;
/// Maximum number of declared event types in a game, and also of ingest rules.
pub const INGEST_DEFINITIONS_MAX: usize = 1_000;
/// Maximum length of an ingest rule's name, which is non-empty.
pub const INGEST_RULE_NAME_BYTES_MAX: usize = 63;
/// Maximum number of allowed values of a property.
pub const ALLOWED_VALUES_MAX: usize = 1_000;
/// Maximum size of the properties of a quarantined event. A larger event is rejected instead.
pub const QUARANTINED_BYTES_MAX: usize = 256 << 10;
/// Maximum length of a producer id, which is non-empty.
pub const PRODUCER_ID_BYTES_MAX: usize = 512;
/// Maximum time by which a batch's registration timestamp may be ahead of the receiving node's clock.
pub const CLOCKS_APART_MS_MAX: u64 = 60_000;
/// Size of the window of batch numbers that a shard accepts above a producer's `acked_below`.
pub const PRODUCER_WINDOW: u64 = 4_096;
/// Maximum number of producers that a shard tracks. A new producer then evicts the least recently used one.
pub const PRODUCERS_MAX: u64 = 65_536;
/// Size of a producer's stored outcomes at which its further batches are rejected.
pub const PRODUCER_OUTCOME_BYTES_MAX: u64 = 16 << 20;
/// Size of all stored outcomes at which a shard evicts the least recently used producers.
///
/// Each batch evicts at most [`EVICTIONS_MAX`] producers. If many small producers are evicted first, the size can
/// temporarily reach twice this limit.
pub const OUTCOME_BYTES_MAX: u64 = 1 << 30;
/// Maximum number of producers that one batch evicts.
pub const EVICTIONS_MAX: usize = 256;
/// Maximum number of named sources that a shard stores. Further registrations are rejected.
pub const SOURCES_MAX: u64 = 1_000_000;
/// Maximum number of batches of an import that can be undone, and of its appends to one shard.
pub const UNDOABLE_BATCHES_MAX: u64 = 262_144;

/// A full batch and its encoding overhead must fit in one gRPC message.
const _: () = assert!(BATCH_BYTES_MAX + BATCH_EVENTS_MAX * 32 < GRPC_MESSAGE_BYTES_MAX);
const _: () = assert!(REDIS_TRANSACTION_BYTES_MAX + BATCH_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
