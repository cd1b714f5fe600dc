//! Types and values.

use std::{borrow::Cow, cmp::Ordering, fmt};

use bigdecimal::BigDecimal;

/// Maximum size of a value that a function builds. An array element counts as at least 8 bytes.
pub const VALUE_BYTES_MAX: usize = 32 << 20;

/// A PostgreSQL type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    /// `boolean`
    Bool,
    /// `smallint`
    Int2,
    /// `integer`
    Int4,
    /// `bigint`. As a parameter type it accepts every integer type.
    Int8,
    /// `numeric`, without NaN and infinities.
    Numeric,
    /// `real`
    Float4,
    /// `double precision`
    Float8,
    /// `text`, `varchar` and `char`
    Text,
    /// `bytea`
    Bytea,
    /// `date`
    Date,
    /// `time without time zone`
    Time,
    /// `timestamp without time zone`
    Timestamp,
    /// `timestamp with time zone`
    TimestampTz,
    /// `interval`
    Interval,
    /// `json`
    Json,
    /// `jsonb`
    Jsonb,
    /// A one-dimensional array.
    Array(&'static Type),
    /// A parameter that accepts any type. The function receives the value's text form.
    AnyAsText,
    /// A parameter that accepts any type. The function receives the result of `to_json`.
    AnyAsJson,
}

/// The types of values that are not arrays.
static SCALARS: [Type; 16] = [
    Type::Bool,
    Type::Int2,
    Type::Int4,
    Type::Int8,
    Type::Numeric,
    Type::Float4,
    Type::Float8,
    Type::Text,
    Type::Bytea,
    Type::Date,
    Type::Time,
    Type::Timestamp,
    Type::TimestampTz,
    Type::Interval,
    Type::Json,
    Type::Jsonb,
];

impl Type {
    /// Returns the type that is displayed as `name`.
    pub fn named(name: &str) -> Option<Self> {
        let scalar = |name: &str| SCALARS.iter().copied().find(|candidate| candidate.to_string() == name);
        name.strip_suffix("[]").map_or_else(|| scalar(name), |element| scalar(element)?.array())
    }

    /// Returns the type of an array of this type, or `None` if this is an array.
    pub fn array(self) -> Option<Self> {
        SCALARS.iter().find(|candidate| **candidate == self).map(Self::Array)
    }

    /// Returns the element type of an array, or else this type.
    pub fn element(self) -> Self {
        if let Self::Array(element) = self { *element } else { self }
    }

    /// Returns whether this is `smallint`, `integer` or `bigint`.
    pub fn is_integer(self) -> bool {
        matches!(self, Self::Int2 | Self::Int4 | Self::Int8)
    }

    /// Returns whether this is an integer, floating-point or `numeric` type.
    pub fn is_number(self) -> bool {
        self.is_integer() || matches!(self, Self::Numeric | Self::Float4 | Self::Float8)
    }

    /// Returns whether this is `json` or `jsonb`.
    pub fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::Jsonb)
    }
}

impl fmt::Display for Type {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Bool => "boolean",
            Self::Int2 => "smallint",
            Self::Int4 => "integer",
            Self::Int8 => "bigint",
            Self::Numeric => "numeric",
            Self::Float4 => "real",
            Self::Float8 => "double precision",
            Self::Text => "text",
            Self::Bytea => "bytea",
            Self::Date => "date",
            Self::Time => "time without time zone",
            Self::Timestamp => "timestamp without time zone",
            Self::TimestampTz => "timestamp with time zone",
            Self::Interval => "interval",
            Self::Json => "json",
            Self::Jsonb => "jsonb",
            Self::Array(element) => return write!(out, "{element}[]"),
            Self::AnyAsText | Self::AnyAsJson => "\"any\"",
        })
    }
}

/// An interval. Its three fields are independent, because months and days have no fixed length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Interval {
    /// Months.
    pub months: i32,
    /// Days.
    pub days: i32,
    /// Microseconds.
    pub micros: i64,
}

impl Interval {
    /// Returns the length by which intervals are compared, in microseconds. A month counts as 30 days.
    pub fn length_micros(self) -> i128 {
        (i128::from(self.months) * 30 + i128::from(self.days)) * 86_400_000_000 + i128::from(self.micros)
    }
}

/// A value. Several types share a variant, so the type is known from the context.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// SQL null.
    Null,
    /// A `boolean`.
    Bool(bool),
    /// An integer of any width.
    Int(i64),
    /// A `numeric`. Its scale is the number of fractional digits that are displayed.
    Numeric(BigDecimal),
    /// A `real` or `double precision`.
    Float(f64),
    /// A `text`, or the text of a `json` or `jsonb`.
    Text(Cow<'a, str>),
    /// A `bytea`.
    Bytes(Cow<'a, [u8]>),
    /// A `date`, in days since 1970-01-01.
    Date(i32),
    /// A `time`, in microseconds since midnight.
    Time(i64),
    /// A `timestamp`, in microseconds since 1970-01-01 00:00. A `timestamptz` counts from that time in UTC.
    Timestamp(i64),
    /// An `interval`.
    Interval(Interval),
    /// A one-dimensional array.
    Array(Vec<Value<'a>>),
}

impl Value<'_> {
    /// Compares two values of one type. Returns `None` if either is null. NaN is greater than every number.
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        Some(match (self, other) {
            (Self::Bool(left), Self::Bool(right)) => left.cmp(right),
            (Self::Int(left), Self::Int(right))
            | (Self::Time(left), Self::Time(right))
            | (Self::Timestamp(left), Self::Timestamp(right)) => left.cmp(right),
            (Self::Numeric(left), Self::Numeric(right)) => left.cmp(right),
            (Self::Float(left), Self::Float(right)) => {
                left.partial_cmp(right).unwrap_or_else(|| left.is_nan().cmp(&right.is_nan()))
            }
            (Self::Text(left), Self::Text(right)) => left.cmp(right),
            (Self::Bytes(left), Self::Bytes(right)) => left.cmp(right),
            (Self::Date(left), Self::Date(right)) => left.cmp(right),
            (Self::Interval(left), Self::Interval(right)) => left.length_micros().cmp(&right.length_micros()),
            _ => return None,
        })
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::Text(Cow::Owned(text))
    }
}
