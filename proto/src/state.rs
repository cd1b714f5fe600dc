//! Properties of cell values and of requests on player state, on which clients, nodes and shards must agree.

use crate::{
    changes::RETENTION_MS_DEFAULT,
    data::GetRequest,
    value::{Cell, FamilyDefinition, Mutation, PutResult, Value, ValueKind, value::Kind},
};

/// 2^53. From here on, a float may be the rounded form of several integers.
const EXACT_FLOAT_END: f64 = 9_007_199_254_740_992.0;

/// Returns the integer that a float such as 15.0 stands for. Some clients have no other way to write an integer.
pub fn exact_integer(float: f64) -> Option<i64> {
    (float.fract() == 0.0 && float.abs() < EXACT_FLOAT_END).then_some(float as i64)
}

impl Mutation {
    /// Returns whether the mutation has a condition of its own, so that its response is a [`PutResult`].
    pub fn is_conditional(&self) -> bool {
        self.if_absent || self.unless_erased
    }
}

impl From<PutResult> for Value {
    fn from(result: PutResult) -> Self {
        Self { kind: Some(Kind::Int(i32::from(result).into())) }
    }
}

impl Value {
    /// Parses text as a value of `kind`. Bytes are hexadecimal digits, optionally after `\x` or `0x`.
    ///
    /// Returns `None` if the text is not of that kind, and for [`ValueKind::Any`].
    pub fn parse_as(text: &str, kind: ValueKind) -> Option<Self> {
        let kind = match kind {
            ValueKind::Any => return None,
            ValueKind::Bool => Kind::Bool(text.trim().parse().ok()?),
            ValueKind::Int => Kind::Int(text.parse().ok()?),
            ValueKind::Float => Kind::Float(text.parse().ok()?),
            ValueKind::String => Kind::String(text.to_owned()),
            ValueKind::Bytes => {
                Kind::Bytes(hex::decode(text.strip_prefix("\\x").or(text.strip_prefix("0x")).unwrap_or(text)).ok()?)
            }
            ValueKind::Json => {
                serde_json::from_str::<serde_json::Value>(text).ok()?;
                Kind::Json(text.to_owned())
            }
        };
        Some(Self { kind: Some(kind) })
    }

    /// Reads the response to a [conditional](Mutation::is_conditional) put.
    pub fn as_put_result(&self) -> Option<PutResult> {
        PutResult::try_from(i32::try_from(self.as_integer()?).ok()?).ok()
    }

    /// Returns the value of an integer, or of a float that is an [`exact_integer`].
    pub fn as_integer(&self) -> Option<i64> {
        match self.kind {
            Some(Kind::Int(int)) => Some(int),
            Some(Kind::Float(float)) => exact_integer(float),
            _ => None,
        }
    }
}

/// Returns the name of a value's kind in SQL.
pub fn kind_name(kind: &Kind) -> &'static str {
    match kind {
        Kind::Null(_) => "null",
        Kind::Bool(_) => "bool",
        Kind::Int(_) => "int",
        Kind::Float(_) => "float",
        Kind::String(_) => "string",
        Kind::Bytes(_) => "bytes",
        Kind::Json(_) => "json",
    }
}

/// Returns the [summand](crate::value::Mutation::summand) with which a `sum` leaderboard follows the change of a number.
#[expect(clippy::cast_precision_loss, reason = "a sum that has a float is a float")]
pub fn summand(old: Option<&Kind>, new: Option<&Kind>) -> Option<f64> {
    let number = |kind: Option<&Kind>| match kind? {
        Kind::Int(int) => Some(*int as f64),
        Kind::Float(float) => Some(*float),
        _ => None,
    };
    Some(number(new)? - number(old)?).filter(|difference| difference.is_finite())
}

impl FamilyDefinition {
    /// Returns the declaration that equals the behaviour of an undeclared family.
    pub fn undeclared(name: &str) -> Self {
        Self { name: name.to_owned(), versions_max: 1, ..Self::default() }
    }

    /// Tracks the family's changes for `retention_ms`, or stops if that is 0. Without a time, a tracked family keeps
    /// its own, and another one gets the default.
    #[must_use]
    pub fn tracked(self, retention_ms: Option<u64>) -> Self {
        let current_ms = Some(self.changes_retention_ms).filter(|current_ms| *current_ms > 0);
        Self { changes_retention_ms: retention_ms.or(current_ms).unwrap_or(RETENTION_MS_DEFAULT), ..self }
    }
}

impl GetRequest {
    /// Returns whether the request has a limit, a cursor or the reverse order.
    pub fn is_paged(&self) -> bool {
        self.limit > 0 || self.reverse || !self.cursor.is_empty()
    }

    /// Returns whether the request reads all current cells of a row, whose version the response then has.
    pub fn is_of_current_row(&self) -> bool {
        self.family.is_empty() && self.as_of == 0 && !self.is_paged()
    }

    /// Returns the cursor that continues this read after the cell `last`.
    ///
    /// It names only that cell, so it stays valid on any node and after any change. Its bytes are the direction, the
    /// family's length, the family and the qualifier, as hexadecimal digits.
    pub fn cursor_after(&self, last: &Cell) -> String {
        let family_bytes = u8::try_from(last.family.len()).expect("a family's name has at most 64 bytes");
        let head = [u8::from(self.reverse), family_bytes];
        hex::encode([head.as_slice(), last.family.as_bytes(), last.qualifier.as_bytes()].concat())
    }

    /// Returns the family and the qualifier in the cursor, unless it is empty, malformed or of the other direction.
    pub fn cursor_cell(&self) -> Option<(String, String)> {
        let bytes = hex::decode(&self.cursor).ok()?;
        let (family_bytes, names) = bytes.strip_prefix(&[u8::from(self.reverse)])?.split_first()?;
        let (family, qualifier) = names.split_at_checked(usize::from(*family_bytes))?;
        Some((String::from_utf8(family.to_vec()).ok()?, String::from_utf8(qualifier.to_vec()).ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_floats_that_name_one_integer_are_integers() {
        for (float, integer) in [
            (15.0, Some(15)),
            (-0.0, Some(0)),
            (1.0 - EXACT_FLOAT_END, Some(1 - (1 << 53))),
            (EXACT_FLOAT_END, None),
            (15.5, None),
            (f64::NAN, None),
            (f64::INFINITY, None),
        ] {
            assert_eq!(exact_integer(float), integer, "{float}");
        }
    }

    #[test]
    fn a_cursor_names_a_cell_and_a_direction() {
        let last = Cell { family: "a:".into(), qualifier: "\0é".into(), ..Cell::default() };
        let with = |reverse, cursor: &str| GetRequest { reverse, cursor: cursor.to_owned(), ..GetRequest::default() };
        let cursor = with(true, "").cursor_after(&last);
        assert_eq!(cursor, "0102613a00c3a9");
        assert_eq!(with(true, &cursor).cursor_cell(), Some((last.family, last.qualifier)));
        for invalid in [cursor.as_str(), "", "x", "00", "000261", "0001ff"] {
            assert_eq!(with(false, invalid).cursor_cell(), None, "{invalid}");
        }
    }
}
