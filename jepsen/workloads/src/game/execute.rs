//! Applies steps to the cluster. Each is safe to repeat, so it is retried until its outcome is certain.

use std::time::Duration;

use futures::future::try_join;
use galoo_client::{Client, Producer};
use galoo_proto::{
    Hlc,
    admin::{RollbackPlayerRequest, UndoImportRequest},
    data::{AliasPair, AliasRequest, AppendRequest, alias_result},
    value::Event,
};
use serde_json::json;
use tokio::{
    sync::Barrier,
    time::{Instant, sleep},
};

use super::{
    FAILING_MAX, RETRY_PAUSE,
    definitions::{self, BEST_BOARD, FAMILY},
    step::{Action, Assignment, Batch, Change, Scope, Step},
};
use crate::{
    Failure,
    session::{Session, column},
};

/// The pause after an attempt that may still apply and could then undo a later step. It exceeds the eight seconds for
/// which a fault holds back a request.
const LATE_EFFECT_PAUSE: Duration = Duration::from_secs(12);

/// The number of junk names in one event.
const JUNK_NAMES: usize = 240;

/// Completes one step, or two concurrently on different sessions. Returns the commit time of a transaction that ran
/// alone, in Unix milliseconds.
pub(super) async fn complete_all(
    sessions: &mut [Session; 5],
    game: &str,
    steps: &[Step],
) -> Result<Option<u64>, Failure> {
    let [first_session, second_session, ..] = sessions;
    let barrier = Barrier::new(steps.len());
    let first = complete(first_session, game, &steps[0], Start(Some(&barrier)));
    let Some(second) = steps.get(1) else { return first.await };
    try_join(first, complete(second_session, game, second, Start(Some(&barrier)))).await.map(|_| None)
}

/// The instant from which concurrent steps count their pauses: when each transaction block has run its statement.
/// Otherwise the duration of a query would keep most commits from overlapping with the other step.
struct Start<'b>(Option<&'b Barrier>);

impl Start<'_> {
    /// Waits for the other step, the first time that it is called.
    async fn reach(&mut self) {
        if let Some(barrier) = self.0.take() {
            barrier.wait().await;
        }
    }
}

async fn complete(
    session: &mut Session,
    game: &str,
    step: &Step,
    mut start: Start<'_>,
) -> Result<Option<u64>, Failure> {
    if !matches!(step.action, Action::Delete { block: Some(_), .. } | Action::Update { block: Some(_), .. }) {
        start.reach().await;
    }
    sleep(step.delay).await;
    let started = Instant::now();
    loop {
        // The future of an attempt is large, because it has those of all calls.
        let attempted = Box::pin(attempt(session, game, step, &mut start)).await;
        start.reach().await;
        let failure = match attempted {
            Ok(commit_ms) => return Ok(commit_ms),
            Err(failure) => failure,
        };
        if started.elapsed() > FAILING_MAX {
            return Err(failure);
        }
        let may_apply_late = matches!(failure, Failure::Unknown(_)) && !is_fenced(&step.action);
        sleep(if may_apply_late { LATE_EFFECT_PAUSE } else { RETRY_PAUSE }).await;
    }
}

/// Returns whether an earlier attempt has no effect once a retry has succeeded.
fn is_fenced(action: &Action) -> bool {
    match action {
        // These have a key, a batch number or a name.
        Action::Append(_) | Action::Junk(_) | Action::Import(_) | Action::Transact(_) | Action::Job { .. } => true,
        // These name events by sequence numbers, which the retry has removed.
        Action::Undo { .. } | Action::Delete { .. } | Action::Update { .. } => true,
        Action::Copy | Action::Compact => true,
        Action::Insert(_)
        | Action::Alias { .. }
        | Action::Unalias(_)
        | Action::Forget(_)
        | Action::Rollback(_)
        | Action::RemoveEntry(_)
        | Action::Redefine(_) => false,
    }
}

/// Returns the commit time of a transaction.
async fn attempt(
    session: &mut Session,
    game: &str,
    step: &Step,
    start: &mut Start<'_>,
) -> Result<Option<u64>, Failure> {
    let client = session.client().await?;
    let key = format!("step_{}", step.number);
    match &step.action {
        Action::Append(batch) => {
            let request = AppendRequest { game: game.to_owned(), producer: None, events: encode(batch) };
            client.append_once(request, &key).await?;
        }
        Action::Junk(batch) => {
            let mut events = encode(batch);
            for (event, number) in events.iter_mut().zip(batch.numbers()) {
                let names: Vec<_> = (0..JUNK_NAMES).map(|index| format!(r#""item_{number}_{index}":"x","#)).collect();
                event.properties.insert_str(1, &names.concat());
            }
            client.append_once(AppendRequest { game: game.to_owned(), producer: None, events }, &key).await?;
        }
        Action::Copy => definitions::copy_ids(session).await?,
        Action::Insert(batch) => insert(session, batch).await?,
        Action::Import(batch) => {
            let source = Producer::register(&client, game, &source_name(step.number)).await?.undoable();
            let producer = Some(source.stamp(0, 0));
            client.append(AppendRequest { game: game.to_owned(), producer, events: encode(batch) }).await?;
        }
        Action::Undo { import, .. } => {
            let producer_ids = vec![source_name(*import)];
            client.undo_import(UndoImportRequest { game: game.to_owned(), producer_ids, ..Default::default() }).await?;
        }
        Action::Delete { scope, block } => {
            let statement = format!("DELETE FROM events WHERE {}", condition(scope));
            correct(session, &statement, *block, start).await?;
        }
        Action::Update { scope, assignment, block } => {
            let assignment = match assignment {
                Assignment::Amount(amount) => format!("amount = {amount}"),
                Assignment::Type(event_type) => format!("event_type = '{event_type}'"),
            };
            let statement =
                format!("UPDATE events SET {assignment}, revision = {} WHERE {}", step.number, condition(scope));
            correct(session, &statement, *block, start).await?;
        }
        Action::Alias { device, player } => {
            let aliases = vec![AliasPair { from_id: device.clone(), to_id: player.clone() }];
            let request = AliasRequest { game: game.to_owned(), aliases, ..Default::default() };
            let result = client.alias(request).await.map_err(Failure::of_client)?.remove(0);
            if result.status() == alias_result::Status::Refused {
                return Err(Failure::Definite(result.reason));
            }
        }
        Action::Unalias(device) => {
            client.remove_alias(game, device).await.map_err(Failure::of_client)?;
        }
        Action::Forget(id) => match client.forget_player(game, id).await {
            // The model expects this refusal only for an alias.
            Ok(_) | Err(galoo_client::Error::Status { code: tonic::Code::FailedPrecondition, .. }) => {}
            Err(error) => return Err(Failure::of_client(error)),
        },
        Action::Transact(writes) => {
            let commit_ms = transact(&client, game, writes.iter(), &key).await?;
            // A retry may list its players in another order. The model counts the transaction once.
            transact(&client, game, writes.iter().rev(), &key).await?;
            return Ok(Some(commit_ms));
        }
        Action::Job { player, cell, amount } => {
            let cell = format!("\"{FAMILY}:{cell}\"");
            let filter = player.as_ref().map(|player| format!(" AND player_id = '{player}'")).unwrap_or_default();
            let update = format!("UPDATE players SET {cell} = {cell} + {amount} WHERE {cell} IS NOT NULL{filter}");
            session.query(&format!("CREATE JOB IF NOT EXISTS {key} AS {update}")).await?;
            session.query(&format!("WAIT FOR JOB {key}")).await?;
            // A game has a limited number of names. A retry after a failed drop could run the job again.
            let _ = session.query(&format!("DROP JOB {key}")).await;
        }
        Action::Rollback(checkpoint) => {
            let request = RollbackPlayerRequest {
                game: game.to_owned(),
                player_id: checkpoint.player.clone(),
                to_ms: checkpoint.time_ms,
                // The reason is the only property of the rollback's event that can hold its number.
                reason: step.number.to_string(),
                idempotency_key: key,
                ..Default::default()
            };
            // A refusal is right after a concurrent erasure. Otherwise the row differs from the model's.
            let result = client.rollback_player(request).await;
            if let Err(error) = result
                && error.is_retryable()
            {
                return Err(Failure::of_client(error));
            }
        }
        Action::RemoveEntry(player) => {
            let board = client.game(game).leaderboard(BEST_BOARD);
            board.remove(player).await?;
        }
        Action::Redefine(object) => definitions::redefine(session, game, object, step.number).await?,
        // The compaction continues during the next steps.
        Action::Compact => {
            client.compact(game, true).await?;
        }
    }
    Ok(None)
}

fn source_name(import: u64) -> String {
    format!("source:import-{import}")
}

fn encode(batch: &Batch) -> Vec<Event> {
    let mut events = Vec::new();
    for (number, event) in &batch.0 {
        let properties =
            json!({ "n": number, "sender": event.sender, "amount": event.amount, "revision": 0, "undeclared": 1 });
        events.push(Event {
            player_id: event.sender.clone(),
            event_time_ms: event.time_ms,
            event_type: event.event_type.clone(),
            properties: properties.to_string(),
            ..Default::default()
        });
    }
    events
}

/// Inserts the events of one player, unless an earlier attempt has.
async fn insert(session: &mut Session, batch: &Batch) -> Result<(), Failure> {
    let numbers = batch.numbers();
    let count = format!("SELECT count(*) FROM events WHERE n >= {} AND n < {}", numbers.start, numbers.end);
    let rows = session.query(&count).await.map_err(|failure| Failure::Definite(failure.into_error().to_string()))?;
    if column::<u64>(&rows[0], 0)? > 0 {
        return Ok(());
    }

    let mut values = Vec::new();
    for event in encode(batch) {
        let Event { player_id, event_time_ms, event_type, properties, .. } = event;
        values.push(format!("('{player_id}', to_timestamp({event_time_ms} / 1000.0), '{event_type}', '{properties}')"));
    }
    let statement =
        format!("INSERT INTO events (player_id, event_time, event_type, properties) VALUES {}", values.join(", "));
    session.query(&statement).await.map(drop)
}

/// Returns a condition that excludes the events of rollbacks, which have no `n`.
fn condition(scope: &Scope) -> String {
    match scope {
        Scope::Event(number) => format!("n = {number}"),
        Scope::Player(id) => format!("player_id = '{id}' AND n > 0"),
        Scope::Type(event_type) => format!("event_type = '{event_type}'"),
        Scope::Game => "n > 0".to_owned(),
    }
}

async fn correct(
    session: &mut Session,
    statement: &str,
    block: Option<Duration>,
    start: &mut Start<'_>,
) -> Result<(), Failure> {
    let Some(open_for) = block else { return session.query(statement).await.map(drop) };
    session.query(&format!("BEGIN; {statement}")).await?;
    start.reach().await;
    sleep(open_for).await;
    session.query("COMMIT").await.map(drop)
}

/// Returns the commit time in Unix milliseconds.
async fn transact(
    client: &Client,
    game: &str,
    writes: impl Iterator<Item = &(String, Change)>,
    key: &str,
) -> Result<u64, Failure> {
    let mut transaction = client.game(game).transaction();
    for (player, change) in writes {
        let write = transaction.player(player);
        match *change {
            Change::Put(cell, value) => write.put(FAMILY, cell, value),
            Change::Backfill(cell, value) => write.put(FAMILY, cell, value).if_absent().unless_erased(),
            Change::Increment(cell, amount) => write.increment(FAMILY, cell, amount),
            Change::Delete(cell) => write.delete(FAMILY, cell),
            Change::DeleteRow => write.delete_row(),
        };
    }
    let committed = transaction.commit_with_key(key).await?;
    Ok(Hlc(committed.version).millis())
}
