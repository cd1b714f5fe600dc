//! The names and types of a segment's columns. They are part of the format, which [`crate::segment`] documents.

use arrow::datatypes::DataType;

use crate::properties::Property;

/// The positions of the columns with which every segment starts.
pub(super) mod fixed {
    pub(crate) const TOKEN: usize = 0;
    pub(crate) const PLAYER_ID: usize = 1;
    pub(crate) const EVENT_TIME: usize = 2;
    pub(crate) const EVENT_TYPE: usize = 3;
    pub(crate) const SEQ: usize = 4;
    pub(crate) const INGEST_HLC: usize = 5;
    /// Their names, by position.
    pub(crate) const NAMES: [&str; 6] = ["token", "player_id", "event_time", "event_type", "seq", "ingest_hlc"];
}

/// The name of the column for values that have no other one.
pub(super) const EXTRA: &str = "extra";

/// The kind of values in a column of properties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tag {
    Bool,
    Int,
    Float,
    String,
    Json,
}

impl Tag {
    /// All kinds, in the order of their discriminants.
    pub(super) const ALL: [Self; 5] = [Self::Bool, Self::Int, Self::Float, Self::String, Self::Json];

    /// Returns the letter with which the names of such columns start.
    pub(super) fn letter(self) -> char {
        ['b', 'i', 'f', 's', 'j'][self as usize]
    }

    /// Returns the kind of a slot or of a property's own column.
    pub(super) fn of_column(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|tag| name.starts_with(tag.letter()))
    }

    /// Returns the kind of column that holds a value.
    pub(super) fn of_value(value: &Property<'_>) -> Self {
        match value {
            Property::Bool(_) => Self::Bool,
            Property::Int(_) => Self::Int,
            Property::Float(_) => Self::Float,
            Property::String(_) => Self::String,
            Property::Null | Property::Json(_) => Self::Json,
        }
    }

    /// Returns the Arrow type as which such a column is written.
    pub(super) fn data_type(self) -> DataType {
        match self {
            Self::Bool => DataType::Boolean,
            Self::Int => DataType::Int64,
            Self::Float => DataType::Float64,
            Self::String | Self::Json => DataType::Utf8,
        }
    }
}
