//! The options of `COPY ... TO STDOUT`, whose rows the [`encoder`] writes, and of `COPY ... FROM STDIN`, which is in
//! [`crate::write`]. [`export`] writes files.

pub mod encoder;
pub mod export;

/// The output options of `COPY ... TO STDOUT`.
#[derive(Debug, Clone, PartialEq)]
pub struct Copy {
    /// The `FORMAT` option.
    pub format: Format,
    /// Whether the first line lists the column names.
    pub has_header: bool,
    /// The column separator.
    pub delimiter: char,
    /// The text that represents a null value.
    pub null: String,
    /// The CSV quote character.
    pub quote: char,
}

/// The output format of `COPY ... TO STDOUT`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Format {
    /// Delimited text with backslash escapes.
    Text,
    /// Comma-separated values.
    Csv,
    /// The Postgres binary format.
    Binary,
}
