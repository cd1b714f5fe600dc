//! The [`WriteBackend`] of a node: lookup tables in the meta group, and events through idempotent producers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::PoisonError,
    time::Duration,
};

use galoo_node::{Corrected, ErrorKind, EventChange, NodeError};
use galoo_pgtypes::sqlstate;
use galoo_proto::{
    GameId,
    command::{BatchId, rejection::Reason},
    data::{AppendRequest, EventNotice, event_notice::Status},
    limits::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX},
    meta::LookupChange,
    rollup::Rollup,
    validate::event_bytes,
    value::Event,
};
use tokio::time::{Instant, sleep, timeout};

use super::node::{NodeSql, sql_error};
use crate::{
    SnapshotScope, SqlError,
    boxed::forward_async,
    write::{CONFLICT, Lookups, Relation, WriteBackend},
};

/// The tables that every game has.
const BUILT_IN: [&str; 4] = ["events", "state", "state_versions", "players"];
/// How long a statement waits for the meta group to learn whether an unknown name is a new lookup table.
const SYNC_WAIT: Duration = Duration::from_secs(1);
/// How long a batch of events is retried.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a producer is reused. A shard rejects a producer that registered before one that it has evicted.
const PRODUCER_AGE_MAX: Duration = Duration::from_secs(600);
/// Maximum number of idle producers of a node.
const PRODUCERS_MAX: usize = 256;

/// A registered producer, which one commit uses at a time. Reuse saves a registration, and keeps commits from evicting
/// the producers of other clients.
pub(super) struct Producer {
    game: u64,
    next: BatchId,
    registered: Instant,
}

/// The number of events with each status, and the message of the first.
type Flagged = BTreeMap<Status, (usize, String)>;

/// Returns the warning about `count` events that the game's ingest policy has flagged.
fn policy_warning(status: Status, count: usize, first: &str) -> SqlError {
    let outcome = match status {
        Status::Dropped => "were dropped",
        Status::Quarantined => "were quarantined",
        _ => "violate the game's ingest policy",
    };
    SqlError::new(sqlstate::WARNING, format!("{count} of the events {outcome}; the first: {first}"))
}

/// A failed append, and whether some of its events may be stored.
type Failed = (SqlError, bool);

impl NodeSql {
    /// Lets this node learn of new lookup tables. Gives up soon, so that a statement that needs none still runs while
    /// the meta group is unavailable.
    pub(super) async fn try_sync_catalog(&self) {
        let _unavailable = timeout(SYNC_WAIT, self.node.catalog().sync_catalog()).await;
    }

    fn has_leaderboards_table(&self, game: &str) -> bool {
        let meta = self.node.meta();
        meta.game(game).is_some_and(|record| meta.leaderboards(GameId(record.id)).is_some())
    }

    fn is_rollup_table(&self, game: &str, name: &str) -> bool {
        let router = self.node.local().router();
        router.game(game).is_some_and(|game| game.rollups.iter().flat_map(Rollup::tables).any(|table| table == name))
    }

    /// Returns the lookup tables for a statement that reads `relations`, with every acknowledged change to these.
    pub(super) async fn lookups(
        &self,
        game: &str,
        scope: &SnapshotScope,
        relations: &BTreeSet<String>,
    ) -> Result<Lookups, SqlError> {
        let cached = self.node.catalog().lookup_tables(game);
        if let SnapshotScope::Transaction(transaction) = scope {
            let open = || async {
                self.synced_lookups(game, !cached.is_empty()).await?;
                let (definitions, tables) = crate::definitions::with_tables(&self.node, game);
                *transaction.definitions() = Some(definitions);
                Ok::<Lookups, SqlError>(tables)
            };
            return transaction.1.get_or_try_init(open).await.cloned();
        }
        let mut others: Vec<&str> = relations.iter().map(String::as_str).collect();
        others.retain(|name| !BUILT_IN.contains(name) && !self.is_rollup_table(game, name));
        others.retain(|name| !self.is_entity_table(game, name));
        if others.is_empty() {
            return Ok(cached.into());
        }
        let views = self.node.catalog().named_queries(game);
        let is_lookup = |name: &str| cached.iter().any(|table| table.name == name);
        let is_view = |name: &str| views.iter().any(|view| view.name == name);
        let has_reader = views.iter().any(|view| view.reads.iter().any(|name| is_lookup(name)));
        let is_needed = others.iter().any(|name| is_lookup(name) || (has_reader && is_view(name)));
        if !is_needed && others.iter().all(|name| is_view(name)) {
            return Ok(cached.into());
        }
        self.synced_lookups(game, is_needed).await
    }

    async fn synced_lookups(&self, game: &str, is_needed: bool) -> Result<Lookups, SqlError> {
        if is_needed {
            self.node.catalog().sync_catalog().await.map_err(|error| sql_error(&error))?;
        } else {
            self.try_sync_catalog().await;
        }
        Ok(self.node.catalog().lookup_tables(game).into())
    }

    /// Takes an idle producer of a game, or registers a new one.
    async fn producer(&self, game: &str) -> Result<Producer, SqlError> {
        let id = self.node.local().router().game(game).map_or(0, |game| game.record.id);
        let idle = {
            let mut producers = self.producers.lock().unwrap_or_else(PoisonError::into_inner);
            producers.retain(|producer| producer.registered.elapsed() < PRODUCER_AGE_MAX);
            let found = producers.iter().position(|producer| producer.game == id);
            found.map(|at| producers.swap_remove(at))
        };
        if let Some(producer) = idle {
            return Ok(producer);
        }
        let producer_id = format!("sql:{:032x}", rand::random::<u128>());
        let started = Instant::now();
        let registered_at = loop {
            match self.node.writes().register_producer(game, &producer_id).await {
                Ok(time) => break time.0,
                Err(error) if error.is_retryable() && started.elapsed() < RETRY_TIME_MAX => sleep(RETRY_DELAY).await,
                // No event has been sent, so the outcome is known.
                Err(error @ NodeError::OutcomeUnknown { .. }) => {
                    return Err(SqlError::new(sqlstate::CANNOT_CONNECT_NOW, error.to_string()));
                }
                Err(error) => return Err(sql_error(&error)),
            }
        };
        Ok(Producer {
            game: id,
            // As a column's type does, a declared type converts the value: 2.10 for a text is "2.10".
            next: BatchId { producer_id, registered_at, is_untyped: true, ..BatchId::default() },
            registered: started,
        })
    }

    /// Sends a batch until every shard has stored its part. Shards recognize a repeated part by the batch's id.
    async fn send(&self, request: AppendRequest) -> Result<Vec<EventNotice>, Failed> {
        let deadline = Instant::now() + RETRY_TIME_MAX;
        let mut is_partial = false;
        loop {
            let mut failure = None;
            let mut notices = Vec::new();
            let results = match self.node.writes().append(request.clone()).await {
                Ok(mut parts) => {
                    parts.iter_mut().for_each(|part| notices.append(&mut part.notices));
                    parts.into_iter().map(|part| part.result).collect()
                }
                Err(error) => vec![Err(error)],
            };
            for result in results {
                match result {
                    Ok(Ok(_)) => is_partial = true,
                    Ok(Err(rejection)) => {
                        let message = format!("a shard rejected the events: {}", rejection.reason().as_str_name());
                        failure = Some((
                            SqlError::new(sqlstate::CANNOT_CONNECT_NOW, message),
                            rejection.reason() == Reason::Reroute,
                        ));
                    }
                    Err(error) => {
                        is_partial |= error.kind() == ErrorKind::OutcomeUnknown;
                        failure = Some((sql_error(&error), error.is_retryable()));
                    }
                }
            }
            match failure {
                None => return Ok(notices),
                Some((_, true)) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
                Some((error, _)) => return Err((error, is_partial)),
            }
        }
    }

    /// Implements [`WriteBackend::relation`].
    async fn resolve_relation(&self, game: &str, name: &str, scope: &SnapshotScope) -> Result<Relation, SqlError> {
        let lookups = match scope {
            SnapshotScope::Transaction(_) => self.lookups(game, scope, &BTreeSet::new()).await?,
            _ => self.synced_lookups(game, true).await?,
        };
        if let Some(table) = lookups.iter().find(|table| table.name == name) {
            return Ok(Relation::Lookup(table.clone()));
        }
        let is_view = self.node.catalog().named_queries(game).iter().any(|view| view.name == name);
        let is_leaderboards = name == galoo_proto::leaderboard::SQL_TABLE && self.has_leaderboards_table(game);
        let is_other = is_view || is_leaderboards || BUILT_IN.contains(&name) || self.is_rollup_table(game, name);
        Ok(if is_other || self.is_entity_table(game, name) { Relation::Other } else { Relation::Missing })
    }

    /// Implements [`WriteBackend::change_tables`].
    async fn apply_lookup_changes(&self, game: &str, changes: Vec<LookupChange>) -> Result<(), SqlError> {
        match self.node.catalog().change_lookup_tables(game, changes).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(SqlError::new(CONFLICT, "could not serialize access due to concurrent update")
                .with_hint("another transaction changed the same lookup table; retry this transaction")),
            Err(NodeError::InvalidRequest(message) | NodeError::InvalidState(message)) => {
                Err(SqlError::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, message))
            }
            Err(error) => Err(sql_error(&error)),
        }
    }

    /// Implements [`WriteBackend::append`].
    async fn append_events(&self, game: &str, events: Vec<Event>) -> Result<Vec<SqlError>, SqlError> {
        self.node.writes().check_accepted(game, &events).await.map_err(|error| sql_error(&error))?;
        let mut flagged = Flagged::new();
        let mut producer = self.producer(game).await?;
        let total = events.len();
        let mut events = events.into_iter().peekable();
        let mut stored = 0;
        while stored < total {
            let mut batch = Vec::<Event>::new();
            let mut bytes = 0usize;
            while let Some(event) = events.next_if(|event| {
                batch.is_empty()
                    || (batch.len() < BATCH_EVENTS_MAX && bytes + event_bytes(event) <= BATCH_BYTES_MAX / 2)
            }) {
                bytes += event_bytes(&event);
                batch.push(event);
            }
            let count = batch.len();
            let request = AppendRequest { game: game.to_owned(), producer: Some(producer.next.clone()), events: batch };
            match self.send(request).await {
                Ok(mut notices) => {
                    stored += count;
                    notices.sort_unstable_by_key(|notice| notice.index);
                    for notice in notices {
                        flagged.entry(notice.status()).or_insert((0, notice.message)).0 += 1;
                    }
                }
                Err((error, false)) if stored == 0 => return Err(error),
                Err((error, _)) => {
                    let outcome =
                        format!("the first {stored} of {total} events were stored, and the next {count} may be");
                    return Err(SqlError::new(sqlstate::STATEMENT_COMPLETION_UNKNOWN, format!("{error}; {outcome}")));
                }
            }
            producer.next.number += 1;
            producer.next.acked_below = producer.next.number;
        }
        let mut producers = self.producers.lock().unwrap_or_else(PoisonError::into_inner);
        if producers.len() < PRODUCERS_MAX {
            producers.push(producer);
        }
        Ok(flagged.into_iter().map(|(status, (count, first))| policy_warning(status, count, &first)).collect())
    }

    /// Implements [`WriteBackend::screen`].
    async fn screen_changes(&self, game: &str, changes: &mut [EventChange]) -> Result<Vec<SqlError>, SqlError> {
        let messages =
            self.node.writes().screen_replacements(game, changes).await.map_err(|error| sql_error(&error))?;
        Ok(messages.first().map(|first| policy_warning(Status::Warned, messages.len(), first)).into_iter().collect())
    }

    /// Implements [`WriteBackend::begin_correction`].
    async fn correctable_game(&self, game: &str) -> Result<GameId, SqlError> {
        self.node.writes().begin_correction(game).await.map_err(|error| sql_error(&error))
    }

    /// Implements [`WriteBackend::correction_receipt`].
    async fn describe_uncorrected(&self, game: &str, earliest_ms: i64) -> Result<Vec<String>, SqlError> {
        self.node.writes().correction_receipt(game, earliest_ms).await.map_err(|error| sql_error(&error))
    }

    /// Implements [`WriteBackend::correct`].
    async fn correct_events(&self, game: &str, id: GameId, changes: Vec<EventChange>) -> Result<usize, SqlError> {
        let total = changes.len();
        let Corrected { changed, failure } = self.node.writes().correct_events(game, id, changes).await;
        match failure {
            None => Ok(total - changed),
            Some(error) if changed == 0 && !error.is_retryable() => Err(sql_error(&error)),
            Some(error) => {
                let message = format!("{error}; {changed} of {total} events were changed, and others may be");
                Err(SqlError::new(sqlstate::STATEMENT_COMPLETION_UNKNOWN, message))
            }
        }
    }
}

impl WriteBackend for NodeSql {
    forward_async!(
        fn relation<'a, 'b, 'c>(game: &'a str, name: &'b str, scope: &'c SnapshotScope) -> Result<Relation, SqlError>
        => NodeSql::resolve_relation
    );

    forward_async!(
        fn change_tables<'a>(game: &'a str, changes: Vec<LookupChange>) -> Result<(), SqlError>
        => NodeSql::apply_lookup_changes
    );

    forward_async!(
        fn append<'a>(game: &'a str, events: Vec<Event>) -> Result<Vec<SqlError>, SqlError> => NodeSql::append_events
    );

    forward_async!(
        fn screen<'a, 'b>(game: &'a str, changes: &'b mut [EventChange]) -> Result<Vec<SqlError>, SqlError>
        => NodeSql::screen_changes
    );

    forward_async!(fn begin_correction<'a>(game: &'a str) -> Result<GameId, SqlError> => NodeSql::correctable_game);

    forward_async!(
        fn correction_receipt<'a>(game: &'a str, earliest_ms: i64) -> Result<Vec<String>, SqlError>
        => NodeSql::describe_uncorrected
    );

    forward_async!(
        fn correct<'a>(game: &'a str, id: GameId, changes: Vec<EventChange>) -> Result<usize, SqlError>
        => NodeSql::correct_events
    );
}
