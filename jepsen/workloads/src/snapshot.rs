//! Half of the clients write rising numbers to their own players in turn, and the others read all players with SQL.

use std::time::UNIX_EPOCH;

use anyhow::Result;
use async_trait::async_trait;
use galoo_checkers::{Anomaly, history::Operation, snapshot};
use galoo_proto::value::{Event, PropertyDefinition, ValueKind};
use serde_json::json;

use crate::{
    Definition, Failure, Process, Requirement, Target, Workload, cell,
    session::{Session, column},
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "snapshot",
    summary: "A SQL read that contains a write contains all writes acknowledged before that write began",
    requires: Requirement::None,
    stores_events: true,
    clients: 6,
    essential: &["write", "read"],
    create: || Box::new(Snapshot),
};

const PLAYERS_PER_WRITER: u64 = 8;
/// Each write stores its number in both tables.
const TABLES: [&str; 2] = ["state", "events"];

struct Snapshot;

#[async_trait]
impl Workload for Snapshot {
    async fn setup(&self, target: &Target) -> Result<()> {
        let property = PropertyDefinition { name: "n".into(), kind: ValueKind::Int.into() };
        Ok(target.client(0).await?.declare_property(&target.game, property).await?)
    }

    async fn client(&self, target: &Target, process: &mut Process) {
        let (mut session, mut written) = (Session::new(target, process.id / 2), 0);
        while process.proceed().await {
            if process.id % 2 == 1 {
                let table = *process.rng.pick(&TABLES);
                let _ = process.call("read", table, read(&mut session, table)).await;
            } else {
                let player = process.id as u64 / 2 * PLAYERS_PER_WRITER + written % PLAYERS_PER_WRITER;
                let value = (written / PLAYERS_PER_WRITER) as i64;
                let request = write(&mut session, &target.game, player, value);
                written += u64::from(process.call("write", (player, value), request).await.is_ok());
            }
        }
    }

    async fn finish(&self, target: &Target, process: &mut Process) -> Result<()> {
        let mut session = Session::at_random_node(target, process);
        for table in TABLES {
            process.call("read", table, read(&mut session, table)).await.map_err(Failure::into_error)?;
        }
        Ok(())
    }

    fn check(&self, history: &[Operation]) -> Vec<Anomaly> {
        snapshot::check(history)
    }
}

/// Raises a player's number by one to `value`. The precondition keeps a delayed attempt from lowering it later.
async fn write(session: &mut Session, game: &str, player: u64, value: i64) -> Result<(), Failure> {
    let mut request = cell::compare_and_set(game, player, (value > 0).then_some(value - 1), value);
    request.events.push(Event {
        player_id: player.to_string(),
        event_time_ms: UNIX_EPOCH.elapsed()?.as_millis() as i64,
        event_type: "count".into(),
        properties: json!({"n": value}).to_string(),
        ..Default::default()
    });
    let result = session.client().await?.mutate(request).await.map_err(Failure::of_client)?;
    // A rejection that finds `value` confirms an earlier attempt.
    match result.err().map(cell::found).transpose()? {
        Some(found) if found != Some(value) => Err(Failure::Definite(format!("the cell holds {found:?}"))),
        _ => Ok(()),
    }
}

async fn read(session: &mut Session, table: &str) -> Result<Vec<(u64, i64)>, Failure> {
    let sql = match table {
        "state" => format!("select player_id, value from state where family = '{}'", cell::FAMILY),
        _ => "select player_id, max(n) from events group by player_id".to_owned(),
    };
    session.query(&sql).await?.iter().map(|row| Ok((column(row, 0)?, column(row, 1)?))).collect()
}
