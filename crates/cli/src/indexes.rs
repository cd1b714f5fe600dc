//! `galoo index`: declares, lists, queries and drops indexes on player state.

use std::time::Duration;

use clap::{Args, Subcommand};
use galoo_proto::{
    index::{self, Bound, Column, Entry, Index, IndexStatus, PAGE_ENTRIES_DEFAULT, QueryIndexRequest},
    value::Cell,
};
use serde_json::json;

use super::{
    Connection, Failure,
    data::{cell_json, guessed_value},
    game_name::{Destructive, GameAnd},
    output,
};

/// The interval between checks whether a new index is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Subcommand)]
pub enum IndexCommand {
    /// Create an index unless an equal one exists, and wait until it includes the existing cells
    #[command(after_help = "Example: galoo index declare rpg names --column account:name --unique --ignore-case")]
    Declare(DeclareArgs),
    /// List a game's indexes on state
    #[command(after_help = "Example: galoo index list rpg")]
    List {
        #[command(flatten)]
        target: GameAnd,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show one page of the rows with given values, in the order of the index
    #[command(after_help = "\
A value is parsed as JSON if possible, and is a string otherwise. The string 7 is '\"7\"'.

Example: galoo index query rpg offers --equals sword --lt 100 --limit 10")]
    Query(QueryArgs),
    /// Drop an index, but keep its cells
    #[command(after_help = "Example: galoo index drop rpg names")]
    Drop {
        #[command(flatten)]
        target: GameAnd<NameOperand, Destructive>,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Args)]
pub struct NameOperand {
    /// Index name: up to 63 letters, digits, underscores and hyphens
    name: String,
}

#[derive(Args)]
pub struct DeclareArgs {
    #[command(flatten)]
    target: GameAnd<NameOperand>,
    #[command(flatten)]
    connection: Connection,
    /// FAMILY:QUALIFIER for one cell, or FAMILY for each of its cells; append /MEMBER for each step into a JSON cell,
    /// and write ~1 for a / and ~0 for a ~ in a name (up to 4 columns)
    #[arg(long = "column", value_name = "COLUMN", required = true, value_parser = crate::doubts::cell)]
    columns: Vec<String>,
    /// Reject a write that repeats the values of another entry
    #[arg(long)]
    unique: bool,
    /// Treat strings that differ only in case as equal
    #[arg(long)]
    ignore_case: bool,
    /// Index only the rows whose id starts with this prefix
    #[arg(long, value_name = "PREFIX")]
    id_prefix: Option<String>,
    /// Return after at most ten seconds, even if the index is not ready
    #[arg(long)]
    no_wait: bool,
}

#[derive(Args)]
pub struct QueryArgs {
    #[command(flatten)]
    target: GameAnd<NameOperand>,
    #[command(flatten)]
    connection: Connection,
    /// Value of the first column; repeat it for the following ones
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    equals: Vec<String>,
    /// The next column is greater than this value
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true, conflicts_with = "gte")]
    gt: Option<String>,
    /// The next column is at least this value
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    gte: Option<String>,
    /// The next column is less than this value
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true, conflicts_with = "lte")]
    lt: Option<String>,
    /// The next column is at most this value
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    lte: Option<String>,
    /// The next column is a string with this prefix
    #[arg(long, conflicts_with_all = ["gt", "gte", "lt", "lte"])]
    prefix: Option<String>,
    /// Show the highest values first
    #[arg(long)]
    descending: bool,
    /// Number of entries, at most 1000
    #[arg(long, value_name = "COUNT", default_value_t = PAGE_ENTRIES_DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Continue after an earlier page of the same query
    #[arg(long)]
    cursor: Option<String>,
    /// Also show the cells of this family (repeatable)
    #[arg(long = "family", value_name = "FAMILY", value_parser = crate::doubts::family)]
    families: Vec<String>,
}

pub(super) async fn run(command: IndexCommand) -> Result<(), Failure> {
    match command {
        IndexCommand::Declare(args) => declare(args).await,
        IndexCommand::List { target, connection } => list(target.game(), &connection).await,
        IndexCommand::Query(args) => query(args).await,
        IndexCommand::Drop { target, connection } => {
            let (game, NameOperand { name }) = target.into_parts();
            connection.connect().await?.drop_index(&game, &name).await?;
            if connection.json {
                output::line(json!({"dropped": name}))
            } else {
                output::line(format_args!("dropped index {name} in {game}"))
            }
        }
    }
}

async fn declare(args: DeclareArgs) -> Result<(), Failure> {
    let (game, NameOperand { name }) = args.target.into_parts();
    let definition = Index {
        name: name.clone(),
        columns: args.columns.iter().map(String::as_str).map(Column::parse).collect(),
        unique: args.unique,
        ignore_case: args.ignore_case,
        id_prefix: args.id_prefix.unwrap_or_default(),
        ..Index::default()
    };
    let client = args.connection.connect().await?;
    let mut status = client.create_index(&game, definition).await?;

    // Repeating the declaration instead would undo a concurrent drop.
    while !args.no_wait && !status.ready {
        if let Some(message) = status.duplicates_message() {
            return Err(Failure::Refused(message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let listed = client.list_indexes(&game).await?.into_iter().find(|other| other.index == status.index);
        status =
            listed.ok_or_else(|| Failure::Refused(format!("index {name} was dropped while it was being built")))?;
    }
    if args.connection.json {
        output::line(status.to_json())
    } else {
        output::line(format_args!("index {name} in {game} is {}", state(&status)))
    }
}

fn state(status: &IndexStatus) -> String {
    match status.first_duplicate() {
        Some(rows) => format!("blocked by duplicates, such as {rows}"),
        None if status.ready => "ready".to_owned(),
        None => "building".to_owned(),
    }
}

async fn list(game: &str, connection: &Connection) -> Result<(), Failure> {
    let statuses = connection.connect().await?.list_indexes(game).await?;
    if connection.json {
        let indexes: Vec<_> = statuses.iter().map(IndexStatus::to_json).collect();
        return output::line(json!({"indexes": indexes}));
    }
    let row = |status: &IndexStatus| {
        let index = status.index.clone().unwrap_or_default();
        let columns = index.columns_text();
        let options = [index.unique.then_some("unique"), index.ignore_case.then_some("ignores case")];
        let options = options.into_iter().flatten().collect::<Vec<_>>().join(", ");
        vec![index.name, columns, options, index.id_prefix, state(status)]
    };
    output::table(&["index", "columns", "options", "id prefix", "state"], statuses.iter().map(row))
}

fn bound(exclusive: Option<&str>, inclusive: Option<&str>) -> Option<Bound> {
    Some(Bound { value: Some(guessed_value(exclusive.or(inclusive)?)), exclusive: exclusive.is_some() })
}

fn entry_json(entry: &Entry) -> serde_json::Value {
    let qualifier = Some(&entry.qualifier).filter(|qualifier| !qualifier.is_empty());
    let cells: Vec<_> = entry.cells.iter().map(cell_json).collect();
    json!({"player_id": entry.player_id, "qualifier": qualifier, "cells": cells})
}

async fn query(args: QueryArgs) -> Result<(), Failure> {
    let (game, NameOperand { name }) = args.target.into_parts();
    let cursor = index::parse_cursor(&args.cursor.unwrap_or_default());
    let request = QueryIndexRequest {
        game,
        index: name,
        equals: args.equals.iter().map(String::as_str).map(guessed_value).collect(),
        lower: bound(args.gt.as_deref(), args.gte.as_deref()),
        upper: bound(args.lt.as_deref(), args.lte.as_deref()),
        prefix: args.prefix.unwrap_or_default(),
        descending: args.descending,
        limit: args.limit,
        cursor: cursor.map_err(|invalid| Failure::Refused(invalid.to_string()))?,
        families: args.families,
        ..QueryIndexRequest::default()
    };
    let page = args.connection.connect().await?.query_index(request).await?;
    if args.connection.json {
        let entries: Vec<_> = page.entries.iter().map(entry_json).collect();
        return output::line(json!({"entries": entries, "cursor": page.cursor_text()}));
    }

    let row = |entry: &Entry, cell: &Cell| {
        let value = cell.value.as_ref().map_or_else(String::new, |value| output::value_json(value).to_string());
        vec![entry.player_id.clone(), cell.family.clone(), cell.qualifier.clone(), value]
    };
    let rows = page.entries.iter().flat_map(|entry| entry.cells.iter().map(move |cell| row(entry, cell)));
    output::table(&["player", "family", "qualifier", "value"], rows)?;
    if let Some(cursor) = page.cursor_text() {
        output::stderr_line(format_args!("more entries follow; continue with --cursor {cursor}"));
    }
    Ok(())
}
