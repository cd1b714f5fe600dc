//! The columns and constraints of a lookup table or temporary table.

use std::{collections::HashSet, sync::Arc};

use datafusion::arrow::datatypes::{Field, Schema, SchemaRef};
use galoo_pgtypes::sqlstate;
use galoo_query::semantics::UniqueKey;
use serde::{Deserialize, Serialize};

use crate::SqlError;

/// Maximum number of columns in a table.
const COLUMNS_MAX: usize = 256;
/// Maximum number of primary keys and unique constraints of a table.
const KEYS_MAX: usize = 16;

/// A table's columns and constraints. `NOT NULL` is the nullability of a field.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Definition {
    pub(crate) schema: SchemaRef,
    pub(crate) constraints: Constraints,
}

/// The parts of a definition that an Arrow schema lacks. A lookup table stores them as JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Constraints {
    /// One rule per column.
    pub(crate) rules: Vec<Rule>,
    pub(crate) keys: Vec<Key>,
    /// The position of the column whose player's erasure removes a row.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) player_column: Option<usize>,
}

impl Constraints {
    /// Returns the keys as the catalog shows them.
    pub(crate) fn unique_keys(&self) -> Vec<UniqueKey> {
        let shown = |key: &Key| {
            let kind = key.kind.unwrap_or_else(|| KeyKind::of_default_name(&key.name));
            UniqueKey {
                name: key.name.clone(),
                columns: key.columns.clone(),
                is_primary: kind == KeyKind::Primary,
                is_index: kind == KeyKind::Index,
            }
        };
        self.keys.iter().map(shown).collect()
    }

    /// Returns the column names of the first key that identifies every row, or none.
    pub(crate) fn primary_key(&self, schema: &Schema) -> Vec<String> {
        let key = self.keys.iter().find(|key| key.columns.iter().all(|at| !schema.field(*at).is_nullable()));
        key.map(|key| key.columns.iter().map(|at| schema.field(*at).name().clone()).collect()).unwrap_or_default()
    }
}

/// The default and the length limit of a column.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rule {
    /// The text of the `DEFAULT` expression.
    pub(crate) default: Option<String>,
    /// The maximum number of characters.
    pub(crate) length: Option<u32>,
    /// Whether the type is `char(n)`, whose trailing spaces are removed.
    pub(crate) is_char: bool,
    /// The fractional digits to which a time is rounded, if fewer than six.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) precision: Option<u32>,
}

/// A primary key or unique constraint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) name: String,
    /// The positions of its columns.
    pub(crate) columns: Vec<usize>,
    /// It is `None` in a table that an earlier version stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kind: Option<KeyKind>,
}

/// How a key was declared. Only the catalog distinguishes the kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum KeyKind {
    Primary,
    Unique,
    Index,
}

impl KeyKind {
    /// Returns the kind whose keys get names like `name` by default.
    fn of_default_name(name: &str) -> Self {
        match name.rsplit('_').next() {
            Some("pkey") => Self::Primary,
            Some("idx") => Self::Index,
            _ => Self::Unique,
        }
    }
}

/// Fails with 42701 if a column is named twice.
pub(crate) fn check_distinct<'a>(names: impl IntoIterator<Item = &'a String>) -> Result<(), SqlError> {
    let mut seen = HashSet::new();
    match names.into_iter().find(|name| !seen.insert(*name)) {
        Some(name) => {
            Err(SqlError::new(sqlstate::DUPLICATE_COLUMN, format!("column \"{name}\" specified more than once")))
        }
        None => Ok(()),
    }
}

impl Definition {
    /// Creates a definition without keys.
    pub(crate) fn new(fields: Vec<Field>, rules: Vec<Rule>) -> Result<Self, SqlError> {
        if !(1..=COLUMNS_MAX).contains(&fields.len()) {
            let message = format!("a table must have 1 to {COLUMNS_MAX} columns, but this one has {}", fields.len());
            return Err(SqlError::new(sqlstate::TOO_MANY_COLUMNS, message));
        }
        check_distinct(fields.iter().map(Field::name))?;
        let constraints = Constraints { rules, keys: Vec::new(), player_column: None };
        Ok(Self { schema: Arc::new(Schema::new(fields)), constraints })
    }

    pub(crate) fn add_key(&mut self, key: Key) -> Result<(), SqlError> {
        if self.constraints.keys.len() >= KEYS_MAX {
            return Err(SqlError::new(
                sqlstate::PROGRAM_LIMIT_EXCEEDED,
                format!("a table may have at most {KEYS_MAX} unique constraints"),
            ));
        }
        self.constraints.keys.push(key);
        Ok(())
    }

    /// Returns the positions of the named columns.
    pub(crate) fn positions(&self, table: &str, names: &[String]) -> Result<Vec<usize>, SqlError> {
        check_distinct(names)?;
        let missing = |name: &str| format!("column \"{name}\" of relation \"{table}\" does not exist");
        names
            .iter()
            .map(|name| {
                self.schema.index_of(name).map_err(|_| SqlError::new(sqlstate::UNDEFINED_COLUMN, missing(name)))
            })
            .collect()
    }
}
