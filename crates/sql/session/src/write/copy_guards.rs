//! Judges the header and the first rows of a `COPY events` by the rules of `galoo import`.
//!
//! `COPY` splits its data into fields as PostgreSQL does. Numbers and booleans are then read by the importer's code.

use std::collections::BTreeMap;

use galoo_import::{
    fields::Role,
    format::{Cell, Column, trimmed},
    names::role_of,
};
use galoo_pgtypes::{Type, Value, sqlstate};

use super::{
    convert::Datum,
    events::{DEFAULT_COLUMNS, EventColumns},
    records::malformed,
};
use crate::SqlError;

const HINT: &str = "load the file with galoo import, or list the columns: COPY events (player_id, ...)";

/// The fields of a record. `None` is null.
pub(super) type Row = Vec<Option<String>>;

/// Returns whether a header names the columns. Otherwise it is ignored, and the columns are the default ones.
pub(super) fn names_columns(header: &[String]) -> Result<bool, SqlError> {
    let refuse = |message: String| Err(malformed(message).with_hint(HINT));
    if header.iter().any(|name| name == "player_id") {
        for name in header {
            let meant = name.trim().to_lowercase();
            if DEFAULT_COLUMNS.contains(&meant.as_str()) && !header.contains(&meant) {
                return refuse(format!("the header has \"{name}\" instead of {meant}"));
            }
        }
        return Ok(true);
    }

    // Any other header is ignored, as in PostgreSQL, unless it shows that the first column is not the player.
    if header.iter().position(|name| role_of(name) == Some(Role::Player)).is_some_and(|position| position > 0) {
        let columns = DEFAULT_COLUMNS.join(", ");
        return refuse(format!("the header has no player_id, and its columns are not in the order {columns}"));
    }
    Ok(false)
}

/// The readers of the properties whose cells are numbers or booleans, by the position of their columns.
#[derive(Default)]
pub(super) struct Readers(BTreeMap<usize, Column>);

fn ambiguous(message: String) -> SqlError {
    SqlError::new(sqlstate::INVALID_TEXT_REPRESENTATION, message).with_hint("that is an option of galoo import")
}

impl Readers {
    /// Decides how to read each property, from the first `rows`.
    pub(super) fn choose(columns: &mut EventColumns, rows: &[(usize, Row)], delimiter: char) -> Result<Self, SqlError> {
        let (positions, names): (Vec<usize>, Vec<String>) = columns.properties().unzip();
        let cells =
            |position: &usize| rows.iter().filter_map(|(_, row)| row[*position].as_deref()).map(trimmed).collect();
        let samples: Vec<Vec<&str>> = positions.iter().map(cells).collect();
        let all = Column::of_table(names, &samples, None, delimiter as u8).map_err(ambiguous)?;

        let mut readers = BTreeMap::new();
        for (position, reader) in positions.into_iter().zip(all) {
            if reader.is_text() && columns.is_untyped(position) {
                columns.set_text(position);
            } else if !reader.is_text() && (columns.is_untyped(position) || columns.kind(position) != Some(Type::Text))
            {
                readers.insert(position, reader);
            }
        }
        Ok(Self(readers))
    }

    /// Returns the value of a field. If it stays text, the column's type decides whether it is valid.
    pub(super) fn read(&mut self, position: usize, field: Option<String>) -> Result<Datum<'static>, SqlError> {
        let Some(field) = field else { return Ok((Value::Null, Type::AnyAsText)) };
        let Some(reader) = self.0.get_mut(&position) else { return Ok((field.into(), Type::AnyAsText)) };
        Ok(match reader.read(trimmed(&field)).map_err(ambiguous)? {
            None | Some(Cell::NonFinite) => (Value::Null, Type::AnyAsText),
            Some(Cell::Json(json)) => (json.into(), Type::Json),
            Some(Cell::Text) => (field.into(), Type::AnyAsText),
        })
    }

    /// Returns the warnings about the fields that have been read.
    pub(super) fn warnings(&self) -> impl Iterator<Item = SqlError> {
        self.0.values().flat_map(Column::warnings).map(|message| SqlError::new(sqlstate::WARNING, message))
    }
}
