//! `galoo transact`: changes several players, all or nothing.
//!
//! Each option becomes one write of the transaction. The parser does not keep the order of different options, so a cell
//! may be changed by only one kind of option.

use std::collections::HashMap;

use clap::{ArgGroup, Args};
use galoo_proto::{
    data::TransactRequest,
    value::{
        Event, FamilyDefinition, IntRange, Mutation, Null, PlayerWrite, Precondition, Value, ValueKind,
        mutation::Change, precondition::Test, value::Kind,
    },
};
use serde_json::json;

use super::{
    cell_name, guessed_value,
    idempotency::{KeyArgs, SumArgs},
    parse_value,
};
use crate::{Connection, Failure, game_name::GameAnd, output};

/// The options of which a transaction needs at least one.
const CHANGES: [&str; 7] = ["put", "increment", "min", "max", "merge_patch", "delete", "event"];

#[derive(Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args(CHANGES)))]
pub struct TransactArgs {
    #[command(flatten)]
    target: GameAnd,
    /// Set a cell, named FAMILY:QUALIFIER; the value is parsed as in `galoo put`; repeatable
    #[arg(long, num_args = 3, value_names = ["PLAYER", "CELL", "VALUE"], allow_negative_numbers = true)]
    put: Vec<String>,
    /// Add an amount to an integer cell; repeatable
    #[arg(long, num_args = 3, value_names = ["PLAYER", "CELL", "BY"], allow_negative_numbers = true)]
    increment: Vec<String>,
    /// Store the lower of a cell's number and this one; repeatable
    #[arg(long, num_args = 3, value_names = ["PLAYER", "CELL", "NUMBER"], allow_negative_numbers = true)]
    min: Vec<String>,
    /// Store the higher of a cell's number and this one; repeatable
    #[arg(long, num_args = 3, value_names = ["PLAYER", "CELL", "NUMBER"], allow_negative_numbers = true)]
    max: Vec<String>,
    /// Merge a JSON object into a cell's; repeatable
    #[arg(long, num_args = 3, value_names = ["PLAYER", "CELL", "JSON"])]
    merge_patch: Vec<String>,
    /// Keep the expiry of every existing cell that is changed, instead of replacing it with the family's TTL
    #[arg(long)]
    keep_expiry: bool,
    /// Delete a cell; repeatable
    #[arg(long, num_args = 2, value_names = ["PLAYER", "CELL"])]
    delete: Vec<String>,
    /// Store an event, whose properties are a JSON object; repeatable
    #[arg(long, num_args = 3, value_names = ["PLAYER", "TYPE", "PROPERTIES"])]
    event: Vec<String>,
    /// Apply only if the cell had this value before the transaction; repeatable
    #[arg(long, num_args = 3, value_names = ["PLAYER", "CELL", "VALUE"], allow_negative_numbers = true)]
    if_equals: Vec<String>,
    /// Apply only if the cell was an integer of at least this value before the transaction; repeatable
    #[arg(long, num_args = 3, value_names = ["PLAYER", "CELL", "MIN"], allow_negative_numbers = true)]
    if_at_least: Vec<String>,
    /// Apply only if the cell did not exist before the transaction; repeatable
    #[arg(long, num_args = 2, value_names = ["PLAYER", "CELL"])]
    if_absent: Vec<String>,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    sums: SumArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Splits `FAMILY:QUALIFIER`, requiring both parts.
fn full_cell_name(cell: &str) -> Result<(String, String), Failure> {
    let (family, qualifier) = cell_name(cell);
    if family.is_empty() || qualifier.is_empty() {
        return Err(Failure::Refused(format!("cell is {cell:?}; it must be FAMILY:QUALIFIER")));
    }
    Ok((family, qualifier))
}

fn integer(text: &str) -> Result<i64, Failure> {
    text.parse().map_err(|_| Failure::Refused(format!("number is {text:?}; it must be a 64-bit integer")))
}

/// Parses a value as the declared kind of its cell's family.
fn cell_value(cell: &str, text: &str, families: &[FamilyDefinition]) -> Result<Value, Failure> {
    let (family, _) = cell_name(cell);
    let declared = families.iter().find(|declared| declared.name == family);
    parse_value(text, declared.map_or(ValueKind::Any, FamilyDefinition::kind))
}

/// Builds the writes: first the changes, then the preconditions, then the events.
fn writes(args: &TransactArgs, families: &[FamilyDefinition]) -> Result<Vec<PlayerWrite>, Failure> {
    let null = i32::from(Null::Null);
    let mut changes = Vec::new();
    for [player, cell, value] in args.put.as_chunks::<3>().0 {
        changes.push((player, cell, "--put", Change::Put(cell_value(cell, value, families)?)));
    }
    for [player, cell, by] in args.increment.as_chunks::<3>().0 {
        changes.push((player, cell, "--increment", Change::Increment(integer(by)?)));
    }
    for [player, cell, number] in args.min.as_chunks::<3>().0 {
        changes.push((player, cell, "--min", Change::Min(guessed_value(number))));
    }
    for [player, cell, number] in args.max.as_chunks::<3>().0 {
        changes.push((player, cell, "--max", Change::Max(guessed_value(number))));
    }
    for [player, cell, patch] in args.merge_patch.as_chunks::<3>().0 {
        let patch = Value { kind: Some(Kind::Json(patch.clone())) };
        changes.push((player, cell, "--merge-patch", Change::MergePatch(patch)));
    }
    for [player, cell] in args.delete.as_chunks::<2>().0 {
        changes.push((player, cell, "--delete", Change::Delete(null)));
    }
    let mut tests = Vec::new();
    for [player, cell, value] in args.if_equals.as_chunks::<3>().0 {
        tests.push((player, cell, Test::Equals(cell_value(cell, value, families)?)));
    }
    for [player, cell, min] in args.if_at_least.as_chunks::<3>().0 {
        tests.push((player, cell, Test::Within(IntRange { min: Some(integer(min)?), max: None })));
    }
    for [player, cell] in args.if_absent.as_chunks::<2>().0 {
        tests.push((player, cell, Test::Absent(null)));
    }

    let write = |player: &str| PlayerWrite { player_id: player.to_owned(), ..Default::default() };
    let (mut writes, mut options) = (Vec::new(), HashMap::new());
    for (player, cell, option, change) in changes {
        if let Some(other) = options.insert((player, cell), option).filter(|other| *other != option) {
            return Err(Failure::Refused(format!("{other} and {option} both change {cell} of {player:?}; use one")));
        }
        let (family, qualifier) = full_cell_name(cell)?;
        let keep_expiry = args.keep_expiry && !matches!(change, Change::Delete(_));
        let mutation = Mutation { family, qualifier, change: Some(change), keep_expiry, ..Default::default() };
        writes.push(PlayerWrite { mutations: vec![mutation], ..write(player) });
    }
    for (player, cell, test) in tests {
        let (family, qualifier) = full_cell_name(cell)?;
        let precondition = Precondition { family, qualifier, test: Some(test) };
        writes.push(PlayerWrite { preconditions: vec![precondition], ..write(player) });
    }
    for [player, event_type, properties] in args.event.as_chunks::<3>().0 {
        let event = Event {
            player_id: player.clone(),
            event_time_ms: galoo_proto::limits::EVENT_TIME_UNSET,
            event_type: event_type.clone(),
            properties: properties.clone(),
            event_id: String::new(),
        };
        writes.push(PlayerWrite { events: vec![event], ..write(player) });
    }
    Ok(writes)
}

pub(crate) async fn run(args: TransactArgs) -> Result<(), Failure> {
    let client = args.connection.connect().await?;
    let reads_kinds = (!args.put.is_empty() || !args.if_equals.is_empty()) && !client.has_player_token();
    let families = if reads_kinds { client.list_families(args.target.game()).await? } else { Vec::new() };
    let writes = writes(&args, &families)?;
    let request = TransactRequest {
        game: args.target.game().to_owned(),
        writes: writes.clone(),
        idempotency_key: args.key.or_random(),
        ..args.sums.marks()
    };
    let committed = args.key.commit(&client, request).await?.map_err(|rejected| {
        Failure::Refused(match rejected.write.and_then(|write| writes.get(write as usize)) {
            Some(write) => format!("player {:?}: {}", write.player_id, rejected.detail),
            None => rejected.detail,
        })
    })?;
    let changed = writes.iter().zip(&committed.results).filter_map(|(write, result)| {
        Some((&write.player_id, write.mutations.first()?, output::value_json(result.values.first()?)))
    });
    if args.connection.json {
        let cells = changed.map(|(player, cell, value)| {
            json!({"player_id": player, "family": cell.family, "qualifier": cell.qualifier, "value": value})
        });
        let cells: Vec<_> = cells.collect();
        output::line(json!({"version": committed.version, "duplicate": committed.duplicate, "cells": cells}))
    } else {
        if committed.duplicate {
            output::line("duplicate: this idempotency key has already been applied, with this result")?;
        }
        let rows = changed.map(|(player, cell, value)| {
            vec![player.clone(), cell.family.clone(), cell.qualifier.clone(), value.to_string()]
        });
        output::table(&["player", "family", "qualifier", "value"], rows)
    }
}
