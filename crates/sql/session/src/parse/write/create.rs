//! Parses `CREATE TABLE` and `SELECT INTO`.

use datafusion::{
    arrow::datatypes::{DataType, Field},
    sql::sqlparser::{ast::Query, parser::Parser, tokenizer::Token},
};
use galoo_pgtypes::{Type, sqlstate};

use super::{Action, Name, indexes, name};
use crate::{
    SqlError,
    parse::{Tokens, fragments::read_all, unsupported},
    write::{
        TEMP_SCHEMA, convert,
        definition::{Definition, Key, KeyKind, Rule},
        table::OnCommit,
    },
};

/// The keywords that begin a column constraint.
const CONSTRAINTS: &[&str] = &[
    "not null",
    "null",
    "default",
    "primary key",
    "unique",
    "constraint",
    "check",
    "references",
    "generated",
    "collate",
];

/// The constraints and clauses of PostgreSQL's `CREATE TABLE` that Galoo lacks.
const LACKING: &[&str] =
    &["check", "references", "foreign key", "generated", "collate", "like", "inherits", "partition", "nulls", "with"];

/// A statement that creates a table.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Create {
    pub(crate) table: Name,
    pub(crate) is_temp: bool,
    pub(crate) if_not_exists: bool,
    pub(crate) on_commit: OnCommit,
    /// The option `player_column`.
    pub(crate) player_column: Option<String>,
    pub(crate) contents: Contents,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Contents {
    Columns(Definition),
    /// A query, and the names that replace those of its leading columns.
    Query {
        query: Box<Query>,
        names: Vec<String>,
        has_data: bool,
    },
}

/// Parses the tokens after `CREATE`.
pub(super) fn parse(mut rest: Tokens<'_>) -> Result<Action, SqlError> {
    let is_unique = rest.eat("unique");
    if is_unique || rest.peek(&["index"]).is_some() {
        return indexes::parse(rest, is_unique).map(Action::Index);
    }
    let is_temp = is_temp(&mut rest);
    rest.expect("table")?;
    let if_not_exists = rest.eat("if not exists");
    let table = name(&mut rest)?;
    let mut listed = rest;
    let columns = rest.group();
    let player_column = rest.eat("with").then(|| player_column(&mut rest)).transpose()?;
    let on_commit = if rest.eat("on commit drop") {
        Some(OnCommit::Drop)
    } else if rest.eat("on commit delete rows") {
        Some(OnCommit::DeleteRows)
    } else {
        rest.eat("on commit preserve rows").then_some(OnCommit::PreserveRows)
    };
    let is_temp = is_temp || table.qualifiers.last().is_some_and(|schema| schema == TEMP_SCHEMA);
    if on_commit.is_some() && !is_temp {
        return Err(SqlError::new(
            sqlstate::INVALID_TABLE_DEFINITION,
            "ON COMMIT can only be used on temporary tables",
        ));
    }
    let contents = if rest.eat("as") {
        let query = rest.until(&["with data", "with no data"]).query()?;
        let has_data = rest.eat("with data") || !rest.eat("with no data");
        Contents::Query { query, names: listed.names()?, has_data }
    } else {
        Contents::Columns(definition(table.unqualified(), columns.ok_or_else(|| rest.unexpected())?)?)
    };
    end(rest)?;
    let on_commit = on_commit.unwrap_or_default();
    Ok(Action::Create(Create { table, is_temp, if_not_exists, on_commit, player_column, contents }))
}

/// Parses the options after `WITH`, and returns the name of the player column, which is the only one.
fn player_column(rest: &mut Tokens<'_>) -> Result<String, SqlError> {
    let other = || unsupported("WITH in CREATE TABLE").with_hint("the only option is player_column");
    let mut options = rest.group().ok_or_else(other)?;
    if !(options.eat("player_column") && options.eat_token(&Token::Eq)) {
        return Err(other());
    }
    let column = match options.items.first() {
        Some(Token::SingleQuotedString(text)) => {
            let text = text.clone();
            options.advance(1);
            text
        }
        _ => options.identifier()?,
    };
    if options.is_empty() { Ok(column) } else { Err(other()) }
}

/// Parses `SELECT ... INTO table ...`.
pub(super) fn select_into(mut rest: Tokens<'_>) -> Result<Action, SqlError> {
    let bytes = rest.text().len();
    let head = rest.until(&["into"]);
    rest.expect("into")?;
    let is_temp = is_temp(&mut rest);
    rest.eat("table");
    let table = name(&mut rest)?;
    let is_temp = is_temp || table.qualifiers.last().is_some_and(|schema| schema == TEMP_SCHEMA);
    let query = read_all(head.located().chain(rest.located()).collect(), bytes, rest.grammar, Parser::parse_query)?;
    galoo_query::limits::check_syntax(&query)?;
    let contents = Contents::Query { query, names: Vec::new(), has_data: true };
    let on_commit = OnCommit::default();
    Ok(Action::Create(Create { table, is_temp, if_not_exists: false, on_commit, player_column: None, contents }))
}

fn is_temp(rest: &mut Tokens<'_>) -> bool {
    let _ = rest.eat("global") || rest.eat("local") || rest.eat("unlogged");
    rest.eat("temp") || rest.eat("temporary")
}

/// Fails unless all tokens have been read, with 0A000 if they begin a known clause.
fn end(rest: Tokens<'_>) -> Result<(), SqlError> {
    match rest.peek(LACKING) {
        Some(clause) => Err(unsupported(&format!("{} in CREATE TABLE", clause.to_ascii_uppercase()))),
        None => rest.end(),
    }
}

fn definition(table: &str, columns: Tokens<'_>) -> Result<Definition, SqlError> {
    let mut fields = Vec::new();
    let mut rules = Vec::new();
    // The name and columns of each key, and whether it is the primary key.
    let mut keys: Vec<(Option<String>, Vec<String>, bool)> = Vec::new();
    for mut item in columns.list() {
        let mut column = None;
        if item.peek(&["constraint", "primary key", "unique", "check", "foreign key", "like"]).is_none() {
            let name = item.identifier()?;
            column = Some(typed(&name, item.until(CONSTRAINTS))?);
        }
        while !item.is_empty() {
            let own = item.eat("constraint").then(|| item.identifier()).transpose()?;
            let is_primary = item.eat("primary key");
            if is_primary || item.eat("unique") {
                let names = match &column {
                    Some((field, _)) => vec![field.name().clone()],
                    None => item.names()?,
                };
                if names.is_empty() {
                    end(item)?;
                    return Err(item.unexpected());
                }
                keys.push((own, names, is_primary));
                continue;
            }
            let Some((field, rule)) = &mut column else { return Err(end(item).err().unwrap_or(item.unexpected())) };
            if item.eat("not null") {
                field.set_nullable(false);
            } else if item.eat("default null") {
                item.until(CONSTRAINTS);
            } else if item.eat("default") {
                rule.default = Some(item.until(CONSTRAINTS).stored_expr()?);
            } else if !item.eat("null") {
                end(item)?;
            }
        }
        if let Some((field, rule)) = column {
            fields.push(field);
            rules.push(rule);
        }
    }
    let mut primaries = keys.iter().filter(|(_, _, is_primary)| *is_primary);
    if let Some((_, names, _)) = primaries.next() {
        fields.iter_mut().filter(|field| names.contains(field.name())).for_each(|field| field.set_nullable(false));
    }
    if primaries.next().is_some() {
        return Err(SqlError::new(
            sqlstate::INVALID_TABLE_DEFINITION,
            format!("multiple primary keys for table \"{table}\" are not allowed"),
        ));
    }
    let mut definition = Definition::new(fields, rules)?;
    for (own, names, is_primary) in keys {
        let suffix = if is_primary { "pkey".to_owned() } else { format!("{}_key", names.join("_")) };
        let name = own.unwrap_or_else(|| format!("{table}_{suffix}"));
        let columns = definition.positions(table, &names)?;
        let kind = Some(if is_primary { KeyKind::Primary } else { KeyKind::Unique });
        definition.add_key(Key { name, columns, kind })?;
    }
    Ok(definition)
}

/// Parses a column's type.
fn typed(column: &str, mut rest: Tokens<'_>) -> Result<(Field, Rule), SqlError> {
    let written = rest.required()?;
    let lacking = || {
        unsupported(&format!("the column type {written}")).with_hint(
            "use boolean, smallint, integer, bigint, numeric, real, double precision, text, bytea, date, time, \
             timestamp, timestamptz, interval, json or jsonb",
        )
    };
    let mut words = Vec::new();
    let mut numbers = Vec::<u32>::new();
    let mut is_array = false;
    while !rest.is_empty() {
        if let Some(group) = rest.group() {
            numbers =
                group.list().iter().map(|part| part.text().parse().map_err(|_| lacking())).collect::<Result<_, _>>()?;
        } else if rest.eat_token(&Token::LBracket) {
            is_array = rest.eat_token(&Token::RBracket);
        } else {
            words.push(rest.identifier()?);
        }
    }
    let mut rule = Rule::default();
    let kind = match (words.join(" ").as_str(), numbers.as_slice()) {
        ("boolean" | "bool", []) => Type::Bool,
        ("smallint" | "int2", []) => Type::Int2,
        ("integer" | "int" | "int4", []) => Type::Int4,
        ("bigint" | "int8", []) => Type::Int8,
        ("real" | "float4", []) | ("float", [1..=24]) => Type::Float4,
        ("double precision" | "float8" | "float", []) | ("float", [25..=53]) => Type::Float8,
        ("numeric" | "decimal", [] | [1..=38] | [1..=38, 0..=38]) => Type::Numeric,
        ("text", []) => Type::Text,
        ("varchar" | "character varying", [] | [1..=u32::MAX]) => {
            rule.length = numbers.first().copied();
            Type::Text
        }
        ("char" | "character", [] | [1..=u32::MAX]) => {
            (rule.length, rule.is_char) = (Some(numbers.first().copied().unwrap_or(1)), true);
            Type::Text
        }
        ("bytea", []) => Type::Bytea,
        ("date", []) => Type::Date,
        ("time" | "time without time zone", [] | [0..=6]) => Type::Time,
        ("timestamp" | "timestamp without time zone", [] | [0..=6]) => Type::Timestamp,
        ("timestamptz" | "timestamp with time zone", [] | [0..=6]) => Type::TimestampTz,
        ("interval", []) => Type::Interval,
        ("json", []) if !is_array => Type::Json,
        ("jsonb", []) if !is_array => Type::Jsonb,
        _ => return Err(lacking()),
    };
    let data_type = match (kind, numbers.first(), numbers.get(1).copied().unwrap_or(0)) {
        (Type::Numeric, Some(&precision), scale) if scale > precision => return Err(lacking()),
        (Type::Numeric, Some(&precision), scale) => DataType::Decimal128(precision as u8, scale as i8),
        _ => convert::storage_type(kind),
    };
    if matches!(kind, Type::Time | Type::Timestamp | Type::TimestampTz) {
        rule.precision = numbers.first().copied().filter(|digits| *digits < 6);
    }
    if is_array && (rule.length.is_some() || rule.precision.is_some()) {
        return Err(lacking());
    }
    let data_type = if is_array { DataType::new_list(data_type, true) } else { data_type };
    Ok((convert::field(column, kind, data_type), rule))
}
