//! The footer that says where a segment has each property, and which event types are in each run.
//!
//! It is the JSON value of the key `galoo` in the Parquet metadata:
//!
//! ```text
//! {"types": ["login", "purchase"],        named event types, numbered from 1; 0 stands for all others
//!  "fields": [["price", 7, [2], 120]],    property, position of its column, event types, number of values
//!  "runs": [[1], [2]],                    the event types of each row group
//!  "unique_tokens": [[0, 2]]}             half-open ranges of runs in which no two players have the same token
//! ```
//!
//! A *field* is a property's values of one kind. The fields are in the order in which an event's properties are
//! returned. A field that lists no types may occur in any, and has its column to itself. All lists of types are sorted.
//! The footer names only types and properties of events that the segment holds, so an erasure removes names too.

use std::collections::HashMap;

use parquet::file::metadata::{KeyValue, ParquetMetaData};
use serde::{Deserialize, Serialize};

use super::column_names::{EXTRA, Tag, fixed};
use crate::{Error, Result};

const KEY: &str = "galoo";

/// The number of an event type within one segment.
pub(super) type TypeId = u16;
/// Stands for all event types that a segment does not name.
pub(super) const OTHER_TYPE: TypeId = 0;

/// The footer as it is stored.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Footer {
    pub(super) types: Vec<String>,
    pub(super) fields: Vec<(String, usize, Vec<TypeId>, u64)>,
    pub(super) runs: Vec<Vec<TypeId>>,
    #[serde(default)]
    pub(super) unique_tokens: Vec<(usize, usize)>,
}

fn malformed(reason: impl std::fmt::Display) -> Error {
    Error::row("segment", format!("the footer is malformed: {reason}"))
}

impl Footer {
    pub(super) fn encode(&self) -> Result<KeyValue> {
        Ok(KeyValue::new(KEY.to_owned(), serde_json::to_string(self).map_err(malformed)?))
    }

    /// Derives the footer of a segment of format 1 from its columns.
    fn implied_by(file: &ParquetMetaData) -> Self {
        let mut fields = Vec::new();
        let mut first_columns: HashMap<&str, usize> = HashMap::new();
        for (position, column) in file.file_metadata().schema_descr().columns().iter().enumerate() {
            let Some((_, name)) = column.name().split_once(':') else { continue };
            first_columns.entry(name).or_insert(position);
            let values = file.row_groups().iter().map(|run| {
                let nulls = run.column(position).statistics().and_then(|statistics| statistics.null_count_opt());
                run.num_rows().cast_unsigned().saturating_sub(nulls.unwrap_or(0))
            });
            fields.push((name.to_owned(), position, Vec::new(), values.sum()));
        }
        fields.sort_by_key(|(name, ..)| first_columns[name.as_str()]);
        Self { fields, runs: vec![vec![OTHER_TYPE]; file.num_row_groups()], ..Self::default() }
    }
}

/// A property's values of one kind.
pub(super) struct Field {
    pub(super) name: String,
    pub(super) tag: Tag,
    pub(super) column: usize,
    /// The event types that have such values. Empty if any may.
    pub(super) types: Vec<TypeId>,
    pub(super) values: u64,
    /// Whether the column is a slot, which holds other fields for other event types.
    pub(super) is_in_slot: bool,
}

impl Field {
    pub(super) fn occurs_in(&self, event_type: TypeId) -> bool {
        self.types.is_empty() || self.types.binary_search(&event_type).is_ok()
    }
}

/// A validated footer, prepared for lookups.
pub(super) struct Contents {
    pub(super) fields: Vec<Field>,
    /// The positions in `fields`, sorted by name.
    by_name: Vec<usize>,
    types: HashMap<String, TypeId, foldhash::fast::RandomState>,
    /// The event types of each run.
    pub(super) runs: Vec<Vec<TypeId>>,
    unique_tokens: Vec<(usize, usize)>,
    /// The position of the column `extra`.
    pub(super) extra: Option<usize>,
}

impl Contents {
    pub(super) fn read(file: &ParquetMetaData) -> Result<Self> {
        let columns = file.file_metadata().schema_descr().columns();
        if !columns.iter().map(|column| column.name()).take(fixed::NAMES.len()).eq(fixed::NAMES) {
            return Err(malformed("a fixed column is missing"));
        }
        let stored = file.file_metadata().key_value_metadata().into_iter().flatten().find(|entry| entry.key == KEY);
        let footer: Footer = match stored.and_then(|entry| entry.value.as_deref()) {
            Some(json) => serde_json::from_str(json).map_err(malformed)?,
            None => Footer::implied_by(file),
        };
        let lists = footer.runs.iter().chain(footer.fields.iter().map(|(_, _, types, _)| types));
        let has_unknown_type = lists.flatten().any(|id| usize::from(*id) > footer.types.len());
        if has_unknown_type || footer.runs.len() != file.num_row_groups() {
            return Err(malformed("its types or runs do not match the file"));
        }

        let mut fields = Vec::with_capacity(footer.fields.len());
        for (name, column, types, values) in footer.fields {
            let column_name = columns.get(column).filter(|_| column >= fixed::NAMES.len()).map(|column| column.name());
            let tag = column_name.and_then(Tag::of_column).ok_or_else(|| malformed("a property has no column"))?;
            let is_in_slot = column_name.is_some_and(|name| !name.contains(':'));
            fields.push(Field { name, tag, column, types, values, is_in_slot });
        }
        let mut by_name: Vec<usize> = (0..fields.len()).collect();
        by_name.sort_by_key(|field| &fields[*field].name);
        let types = footer.types.into_iter().zip(1..=TypeId::MAX).collect();
        let extra = columns.iter().rposition(|column| column.name() == EXTRA);
        Ok(Self { fields, by_name, types, runs: footer.runs, unique_tokens: footer.unique_tokens, extra })
    }

    /// Returns the positions of a property's fields, in ascending order.
    pub(super) fn fields_of(&self, property: &str) -> &[usize] {
        let name = |field: &usize| self.fields[*field].name.as_str();
        let rest = &self.by_name[self.by_name.partition_point(|field| name(field) < property)..];
        &rest[..rest.iter().take_while(|field| name(field) == property).count()]
    }

    pub(super) fn type_id(&self, event_type: &str) -> TypeId {
        self.types.get(event_type).copied().unwrap_or(OTHER_TYPE)
    }

    /// Returns the end of the runs, starting with `run`, in which a token stands for only one player.
    pub(super) fn unique_tokens_end(&self, run: usize) -> usize {
        self.unique_tokens.iter().find(|(start, end)| (*start..*end).contains(&run)).map_or(run, |(_, end)| *end)
    }

    /// Returns a number above every type's.
    pub(super) fn type_count(&self) -> usize {
        self.types.len() + 1
    }

    /// Returns the approximate memory use in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let fields = self.fields.iter().map(|field| size_of::<Field>() + field.name.len() + 2 * field.types.len());
        let types = self.types.keys().map(|name| 2 * size_of::<String>() + name.len());
        fields.chain(types).sum()
    }
}
