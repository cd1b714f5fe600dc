//! `galoo rollup`: lists, verifies and watches rollups.

use clap::Subcommand;
use futures::TryStreamExt;
use galoo_proto::{
    admin::VerifyRollupRequest,
    data::{RollupBucket, RollupColumn, WatchRollupRequest},
    value::value::Kind,
};
use serde_json::json;

use super::{Connection, Failure, game_name::GameFlag, output};

#[derive(Subcommand)]
pub enum RollupCommand {
    /// List a game's rollups and their materialization progress on the connected node
    ///
    /// Events that are not yet materialized are aggregated at read time. For a rollup with a group limit, the list also
    /// shows how many events are in the overflow group.
    #[command(after_help = "Example: galoo rollup list --game sc2")]
    List {
        #[command(flatten)]
        game: GameFlag,
        #[command(flatten)]
        connection: Connection,
    },
    /// Compare a rollup table with the raw events; reads every event in the time range
    #[command(after_help = "Example: galoo rollup verify --game sc2 per_hour_1d")]
    Verify {
        /// Name of the rollup table
        table: String,
        #[command(flatten)]
        game: GameFlag,
        /// Start of the bucket range, inclusive: a UTC date, RFC 3339 or Unix milliseconds
        #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = crate::time::any_ms)]
        from: Option<i64>,
        /// End of the bucket range, exclusive
        #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = crate::time::any_ms)]
        to: Option<i64>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Print a rollup table, then print each bucket again when it changes, until Ctrl-C
    #[command(after_help = "Example: galoo rollup watch --game sc2 per_minute")]
    Watch {
        /// Name of the rollup table
        table: String,
        #[command(flatten)]
        game: GameFlag,
        /// Start of the bucket range: a UTC date, RFC 3339 or Unix milliseconds [default: the last 100 buckets]
        #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = crate::time::any_ms)]
        from: Option<i64>,
        #[command(flatten)]
        connection: Connection,
    },
}

pub(super) async fn run(command: RollupCommand) -> Result<(), Failure> {
    match command {
        RollupCommand::List { game, connection } => list(&game, &connection).await,
        RollupCommand::Verify { table, game, from, to, connection } => {
            crate::doubts::check_range(from, to)?;
            verify(VerifyRollupRequest { game: game.into_name(), table, from_ms: from, to_ms: to }, &connection).await
        }
        RollupCommand::Watch { table, game, from, connection } => {
            watch(WatchRollupRequest { game: game.into_name(), table, from_ms: from }, &connection).await
        }
    }
}

async fn list(game: &str, connection: &Connection) -> Result<(), Failure> {
    let response = connection.connect().await?.list_rollups(game).await?;
    if connection.json {
        let rollups = response.rollups.iter().map(|rollup| {
            json!({
                "rollup": rollup.name,
                "tables": rollup.tables,
                "covered": rollup.covered,
                "events": rollup.events,
                "other": rollup.other,
                "approximate": rollup.approximate,
                "statement": rollup.statement,
                "type_change": rollup.type_change,
            })
        });
        return output::line(json!({"node": response.node, "rollups": rollups.collect::<Vec<_>>()}));
    }
    for rollup in &response.rollups {
        if let Some(change) = &rollup.type_change {
            output::stderr_line(format_args!("warning: {}: {change}", rollup.name));
        }
    }
    let rows = response.rollups.into_iter().map(|rollup| {
        let covered = format!("{} of {}", rollup.covered, rollup.events);
        let other = rollup.other.map_or_else(String::new, |other| other.to_string());
        vec![rollup.name, rollup.tables.join(", "), covered, other, rollup.approximate.join(", "), rollup.statement]
    });
    output::table(&["rollup", "tables", "events materialized", "in overflow group", "approximate", "statement"], rows)
}

async fn watch(request: WatchRollupRequest, connection: &Connection) -> Result<(), Failure> {
    let mut buckets = Box::pin(connection.connect().await?.watch_rollup(request).await?);
    while let Some(RollupBucket { bucket_ms, rows }) = buckets.try_next().await? {
        if connection.json {
            output::line(output::bucket_json(bucket_ms, &rows))?;
            continue;
        }
        let header: Vec<_> =
            rows.first().into_iter().flat_map(|row| &row.columns).map(|column| column.name.as_str()).collect();
        let cell = |column: &RollupColumn| match column.value.as_ref().and_then(|value| value.kind.as_ref()) {
            Some(Kind::Int(time_ms)) if *time_ms == bucket_ms => output::time_text(bucket_ms),
            Some(Kind::String(text)) => text.clone(),
            _ => column.value.as_ref().map_or_else(String::new, |value| output::value_json(value).to_string()),
        };
        match header.as_slice() {
            [] => output::line(format_args!(" {} is empty", output::time_text(bucket_ms)))?,
            header => output::table(header, rows.iter().map(|row| row.columns.iter().map(cell).collect()))?,
        }
    }
    Ok(())
}

async fn verify(request: VerifyRollupRequest, connection: &Connection) -> Result<(), Failure> {
    let table = request.table.clone();
    let response = connection.connect().await?.verify_rollup(request).await?;
    let hash = format!("{:016x}", response.hash);
    if connection.json {
        let from_ms = (response.from_ms > i64::MIN).then_some(response.from_ms);
        let to_ms = (response.to_ms < i64::MAX).then_some(response.to_ms);
        output::line(json!({
            "table": table,
            "from_ms": from_ms,
            "to_ms": to_ms,
            "buckets": response.buckets,
            "events": response.events,
            "hash": hash,
            "different": response.different,
            "different_ms": response.different_ms,
            "skipped": response.skipped,
            "first_skipped_ms": response.first_skipped_ms,
            "skipped_reason": (!response.skipped_reason.is_empty()).then_some(&response.skipped_reason),
        }))?;
    } else {
        output::line(format_args!("{table}: {} buckets, {} events, hash {hash}", response.buckets, response.events))?;
        if let (Some(skipped), Some(first_ms)) = (response.skipped, response.first_skipped_ms) {
            let (first, reason) = (output::time_text(first_ms), &response.skipped_reason);
            output::line(format_args!("skipped {skipped} buckets, starting with {first}, because {reason}"))?;
        }
    }
    if response.buckets == 0 && response.skipped.is_some_and(|skipped| skipped > 0) {
        return Err(Failure::Refused(format!("no bucket of {table} could be compared with the raw events")));
    }
    if response.different == 0 {
        return Ok(());
    }
    let first: Vec<_> = response.different_ms.iter().take(5).map(|bucket| output::time_text(*bucket)).collect();
    Err(Failure::Failed(anyhow::anyhow!(
        "{} buckets of {table} differ from the raw events, starting with {}; \
         if the rollup has no erasure policy, players forgotten since its creation also cause differences",
        response.different,
        first.join(", ")
    )))
}
