//! The names of a segment's columns. They are part of the segment format, which [`crate::segment`] documents.

/// The names of a segment's fixed columns.
pub mod names {
    /// The player's token.
    pub const TOKEN: &str = "token";
    /// The player.
    pub const PLAYER_ID: &str = "player_id";
    /// Unix milliseconds.
    pub const EVENT_TIME: &str = "event_time";
    /// The event's type.
    pub const EVENT_TYPE: &str = "event_type";
    /// Sequence number.
    pub const SEQ: &str = "seq";
    /// Commit HLC.
    pub const INGEST_HLC: &str = "ingest_hlc";
    /// Properties without a column: those beyond the column limit, and values that do not fit their declared type.
    pub const EXTRA: &str = "extra";
}

/// The kind of values that a property's column holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PropertyTag {
    /// `b:`
    Bool,
    /// `i:`
    Int,
    /// `f:`
    Float,
    /// `s:`
    String,
    /// `j:`
    Json,
}

impl PropertyTag {
    fn letter(self) -> char {
        match self {
            Self::Bool => 'b',
            Self::Int => 'i',
            Self::Float => 'f',
            Self::String => 's',
            Self::Json => 'j',
        }
    }

    /// Returns the name of the column that holds a property's values of this kind.
    pub fn column(self, property: &str) -> String {
        format!("{}:{property}", self.letter())
    }

    /// Returns the kind of values in a property column, or `None` for a fixed column.
    pub fn of(column: &str) -> Option<Self> {
        Self::property(column)?;
        let tags = [Self::Bool, Self::Int, Self::Float, Self::String, Self::Json];
        tags.into_iter().find(|tag| column.starts_with(tag.letter()))
    }

    /// Returns the property that a column belongs to, or `None` for a fixed column.
    pub fn property(column: &str) -> Option<&str> {
        column.get(2..).filter(|_| column.as_bytes()[1] == b':')
    }
}
