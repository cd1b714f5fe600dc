//! Judges the header and the first rows of a `COPY events` by the rules of `galoo import`.
//!
//! `COPY` reads its data as PostgreSQL does. A file that an import would read in another way is refused if its events
//! would be wrong, and otherwise gets a warning.

use galoo_import::{
    fields::Role,
    format::Sampled,
    names::{is_time_column, role_of},
};
use galoo_pgtypes::sqlstate;

use super::{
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

/// Fails if a row has a time under another name than `event_time`. Its event would get the statement's time.
pub(super) fn check_untimed(header: &[String], row: &Row) -> Result<(), SqlError> {
    let mut cells = header.iter().zip(row);
    match cells.find(|(name, cell)| cell.as_deref().is_some_and(|cell| is_time_column(name, cell.trim()))) {
        Some((name, _)) => {
            Err(malformed(format!("the header has the time column \"{name}\", but no event_time")).with_hint(HINT))
        }
        None => Ok(()),
    }
}

/// Decides how to read the properties that have no type yet, from the first `rows`. Returns warnings.
pub(super) fn choose_types(columns: &mut EventColumns, rows: &[(usize, Row)]) -> Vec<SqlError> {
    let mut warnings = Vec::new();
    for (position, name) in columns.untyped() {
        let cells: Vec<&str> = rows.iter().filter_map(|(_, row)| row[position].as_deref()).collect();
        let is_string = |cell: &&str| !matches!(*cell, "true" | "false") && cell.parse::<serde_json::Number>().is_err();
        let message = match Sampled::of(&name, &cells) {
            // `123` beside `007` is a code too.
            Sampled::Text if cells.iter().any(is_string) => {
                columns.set_text(position);
                continue;
            }
            Sampled::Typed(Some(cell)) => {
                let cell: String = cell.chars().take(40).collect();
                format!("column \"{name}\" has numbers or booleans, but values such as {cell:?} are stored as text")
            }
            Sampled::Text | Sampled::Typed(None) => continue,
        };
        warnings.push(SqlError::new(sqlstate::WARNING, message).with_hint("galoo import converts the usual spellings"));
    }
    columns.is_sampled = true;
    warnings
}
