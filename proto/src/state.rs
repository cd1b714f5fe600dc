//! Properties of cell values and of requests on player state, on which clients, nodes and shards must agree.

use crate::{
    data::{GetRequest, MutateRequest, TransactRequest},
    value::{Cell, Mutation, Precondition, Value, mutation::Change, precondition::Test, value::Kind},
};

/// 2^53. From here on, a float may be the rounded form of several integers.
const EXACT_FLOAT_END: f64 = 9_007_199_254_740_992.0;

/// Returns the integer that a float such as 15.0 stands for. Some clients have no other way to write an integer.
pub fn exact_integer(float: f64) -> Option<i64> {
    (float.fract() == 0.0 && float.abs() < EXACT_FLOAT_END).then_some(float as i64)
}

impl Value {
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

/// Returns the [summand](Mutation::summand) with which a `sum` leaderboard follows the change of a number.
#[expect(clippy::cast_precision_loss, reason = "a sum that has a float is a float")]
pub fn summand(old: Option<&Kind>, new: Option<&Kind>) -> Option<f64> {
    let number = |kind: Option<&Kind>| match kind? {
        Kind::Int(int) => Some(*int as f64),
        Kind::Float(float) => Some(*float),
        _ => None,
    };
    Some(number(new)? - number(old)?).filter(|difference| difference.is_finite())
}

/// Returns the name of the first feature that is used.
fn first_used<const COUNT: usize>(features: [(&'static str, bool); COUNT]) -> Option<&'static str> {
    features.into_iter().find_map(|(name, is_used)| is_used.then_some(name))
}

fn feature_of_write(preconditions: &[Precondition], mutations: &[Mutation]) -> Option<&'static str> {
    let of_mutation = |mutation: &Mutation| {
        first_used([
            ("min or max", matches!(mutation.change, Some(Change::Min(_) | Change::Max(_)))),
            ("a merge patch", matches!(mutation.change, Some(Change::MergePatch(_)))),
            ("a clamp", mutation.clamp),
            ("an absolute expiry", mutation.expires_at_ms.is_some()),
            ("keeping an expiry", mutation.keep_expiry),
        ])
    };
    if preconditions.iter().any(|condition| matches!(condition.test, Some(Test::LastWrite(_)))) {
        return Some("a precondition on the last write");
    }
    mutations.iter().find_map(of_mutation)
}

impl Mutation {
    /// Names a feature of the mutation that needs cluster version 4. An older replica would ignore it.
    pub fn version_4_feature(&self) -> Option<&'static str> {
        first_used([
            ("skipping periodic leaderboards", self.skips_periodic_leaderboards),
            ("a summand", self.summand.is_some()),
            ("the time of a restored value", self.restored_from_ms.is_some()),
        ])
    }
}

impl MutateRequest {
    /// Names a feature of the request that needs cluster version 3. An older node would ignore or misread it.
    pub fn version_3_feature(&self) -> Option<&'static str> {
        feature_of_write(&self.preconditions, &self.mutations)
    }
}

impl TransactRequest {
    /// Names a feature of the request that needs cluster version 3. An older node would ignore or misread it.
    pub fn version_3_feature(&self) -> Option<&'static str> {
        if !self.sources.is_empty() || !self.sinks.is_empty() {
            return Some("a source or sink of one invariant");
        }
        self.writes.iter().find_map(|write| feature_of_write(&write.preconditions, &write.mutations))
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

    /// Names a feature of the request that needs cluster version 3. An older node would ignore it.
    pub fn version_3_feature(&self) -> Option<&'static str> {
        first_used([
            ("a read with a limit, a cursor or the reverse order", self.is_paged()),
            ("the row's version in a partial read", self.with_row_version),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::PlayerWrite;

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

    #[test]
    fn every_new_field_of_a_write_needs_version_3() {
        let of = |mutation| {
            let write = PlayerWrite { mutations: vec![Mutation::default(), mutation], ..Default::default() };
            TransactRequest { writes: vec![write], ..Default::default() }
        };
        let change = |change| of(Mutation { change: Some(change), ..Default::default() });
        let released = TransactRequest { source: true, omit_put_values: true, ..change(Change::Increment(1)) };
        assert_eq!(released.version_3_feature(), None);
        for request in [
            change(Change::Min(Value::default())),
            change(Change::Max(Value::default())),
            change(Change::MergePatch(Value::default())),
            of(Mutation { clamp: true, ..Default::default() }),
            of(Mutation { keep_expiry: true, ..Default::default() }),
            of(Mutation { expires_at_ms: Some(1), ..Default::default() }),
            TransactRequest { sources: vec!["gold".into()], ..Default::default() },
            TransactRequest { sinks: vec!["gold".into()], ..Default::default() },
        ] {
            assert!(request.version_3_feature().is_some(), "{request:?}");
        }
    }
}
