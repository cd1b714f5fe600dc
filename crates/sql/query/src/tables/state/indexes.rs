//! Finds the rows of a scan through the indexes on player state.
//!
//! The scan's filters are applied afterwards, so an index may yield further rows, but must never miss one. SQL and an
//! index see values differently, and each condition therefore becomes the *spans* of all values that could pass it:
//!
//! - A row has an entry only if every column of the index has a value, so each column needs a condition.
//! - SQL shows numbers, booleans and JSON as text beside strings, and casts strings to numbers. An index has types.
//! - SQL's `lower` and an index that ignores case disagree about a few letters.
//!
//! Both compare strings by their bytes, and both omit the cells that have expired at the view's read time.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use galoo_proto::{
    index::{Bound, Index, QueryIndexRequest},
    value::{Value, value::Kind},
};
use galoo_storage::{
    index::{query::Selection, ready_indexes},
    properties::Kinds,
    view::{Ids, View},
};

use super::conditions::{Condition, Operand, Reading, Test};

/// The most rows that are read through an index. Each takes a seek, so a scan is preferred for more.
pub(super) const ROWS_MAX: usize = if cfg!(test) { 100 } else { 10_000 };
/// The most key ranges that a lookup reads. Each takes a seek in every shard.
const RANGES_MAX: usize = 256;

/// The rows that an index has found.
pub(super) struct Found {
    pub(super) index: String,
    pub(super) ids: Vec<String>,
}

/// Values of one column of an index.
enum Span {
    Point(Kind),
    /// The values of the bounds' type between them, or all values if there is no bound.
    Range(Option<Bound>, Option<Bound>),
}

/// Returns a superset of the rows of `table` that pass `conditions`, from the index that yields the fewest. Returns
/// `None` if none yields at most `rows_max`. `views` are all shards of the game. Blocks, also on other nodes.
pub(super) fn look_up(
    views: &[View],
    table: &Ids,
    conditions: &[Condition],
    rows_max: usize,
) -> galoo_storage::Result<Option<Found>> {
    if conditions.is_empty() {
        return Ok(None);
    }
    let mut indexes = ready_indexes(views)?;
    // A small result limits the work on the later indexes.
    indexes.sort_by_key(|index| !index.unique);

    let mut best: Option<Found> = None;
    'indexes: for index in indexes {
        let Some(selections) = selections(&index, table, conditions) else { continue };
        let too_many = best.as_ref().map_or(rows_max + 1, |best| best.ids.len());
        let mut ids = BTreeSet::new();
        for selection in selections {
            // A row has at most one entry, so a list that was cut off always ends the attempt.
            ids.extend(selection.locations(views, too_many)?.into_iter().map(|location| location.player_id));
            if ids.len() >= too_many {
                continue 'indexes;
            }
        }
        best = Some(Found { index: index.name, ids: ids.into_iter().filter(|id| table.contains(id)).collect() });
    }
    Ok(best)
}

/// Returns ranges of `index` that have an entry of every row of `table` that passes `conditions`, if there are such.
fn selections(index: &Index, table: &Ids, conditions: &[Condition]) -> Option<Vec<Selection>> {
    let common_prefix = if let Ids::With(prefix) = table { prefix.as_str() } else { "" };
    if index.is_per_cell() || !common_prefix.starts_with(&index.id_prefix) {
        return None;
    }
    let columns = (0..index.columns.len()).map(|position| column_spans(index, position, conditions));
    let columns: Vec<Vec<Span>> = columns.collect::<Option<_>>()?;

    // A point can be narrowed by the next column, and a range cannot.
    let mut points: Vec<Vec<Value>> = vec![Vec::new()];
    let mut queries = Vec::new();
    for (position, spans) in columns.iter().enumerate() {
        if queries.len() + points.len() * spans.len() > RANGES_MAX {
            if position == 0 {
                return None;
            }
            break;
        }
        for leading in std::mem::take(&mut points) {
            for span in spans {
                let mut equals = leading.clone();
                match span {
                    Span::Point(kind) => {
                        equals.push(Value { kind: Some(kind.clone()) });
                        points.push(equals);
                    }
                    Span::Range(lower, upper) => queries.push(query(equals, lower.clone(), upper.clone())),
                }
            }
        }
    }
    queries.extend(points.into_iter().map(|equals| query(equals, None, None)));

    // This fails for a bound that is longer than the part of a string by which the index is ordered.
    queries.iter().map(|query| Selection::new(index, query).ok()).collect()
}

fn query(equals: Vec<Value>, lower: Option<Bound>, upper: Option<Bound>) -> QueryIndexRequest {
    QueryIndexRequest { equals, lower, upper, ..QueryIndexRequest::default() }
}

/// Returns the values that the rows that pass `conditions` have in a column, or `None` if one of them may have none.
fn column_spans(index: &Index, position: usize, conditions: &[Condition]) -> Option<Vec<Span>> {
    let column = &index.columns[position];
    let conditions: Vec<&Condition> =
        conditions.iter().filter(|condition| condition.operand.column == *column).collect();
    let equal = conditions.iter().find_map(|condition| match &condition.test {
        Test::OneOf(values) => equal_spans(index, &condition.operand, values),
        _ => None,
    });
    let ranged = || conditions.iter().find_map(|condition| range_spans(index, &condition.operand, &conditions));

    // Any condition shows that there is a value. Reading a whole index is worthwhile only if the filter asks for that.
    let proves_value = |condition: &&Condition| {
        !shows_json_cells(&condition.operand) && (position > 0 || matches!(condition.test, Test::NotNull))
    };
    equal.or_else(ranged).or_else(|| conditions.iter().any(proves_value).then(|| vec![Span::Range(None, None)]))
}

/// Returns whether an operand may be the text of a JSON cell. `null` then has no entry, and `"a"` that of the string.
fn shows_json_cells(operand: &Operand) -> bool {
    operand.column.path.is_empty() && Kinds::NESTED.within(operand.kinds)
}

fn has_only_strings(operand: &Operand) -> bool {
    operand.column.path.is_empty() && operand.kinds.within(Kinds::STRING.with(Kinds::NULL))
}

fn equal_spans(index: &Index, operand: &Operand, values: &[Kind]) -> Option<Vec<Span>> {
    let mut spans = Vec::new();
    for value in values {
        match (operand.reading, value) {
            (Reading::Bool | Reading::Number, _) => spans.push(Span::Point(value.clone())),
            (Reading::Converted, Kind::Float(number)) => spans.push(around(*number)),
            (Reading::Text, Kind::String(text)) => spans.extend(text_spans(operand, text)?),
            (Reading::LowerText, Kind::String(text)) if index.ignore_case && text.chars().all(folds_alike) => {
                spans.extend(text_spans(operand, text)?);
                // SQL turns `İ` into `i`, and the index into `i` and a combining dot. The first one ends a range.
                spans.extend(text.match_indices('i').map(|(at, _)| {
                    let followed_by = |mark: char| inclusive(Kind::String(format!("{}{mark}", &text[..=at])));
                    Span::Range(followed_by('\u{307}'), followed_by('\u{308}'))
                }));
            }
            _ => return None,
        }
    }
    spans.extend((operand.reading == Reading::Converted).then(all_strings));
    Some(spans)
}

/// Returns whether an index that ignores case equates `lower` with every character that SQL turns into it, except `İ`.
fn folds_alike(lower: char) -> bool {
    !lower.is_lowercase() || matches!(lower, '\0'..='\u{17f}' | '\u{370}'..='\u{58f}' | '\u{1e00}'..='\u{1fff}')
}

/// Returns the values that SQL may show as `text`, or `None` if that may be bytes, or JSON in another spelling.
fn text_spans(operand: &Operand, text: &str) -> Option<Vec<Span>> {
    let mut spans = vec![Span::Point(Kind::String(text.to_owned()))];
    if has_only_strings(operand) {
        return Some(spans);
    }
    let text = text.trim_ascii();
    let is_delimited = text.starts_with(['{', '[', '"']) && text.ends_with(['}', ']', '"']);
    if is_delimited || text == "null" || text.starts_with("\\x") {
        return None;
    }
    spans.extend(text.parse().ok().map(|value: bool| Span::Point(Kind::Bool(value))));
    spans.extend(text.parse().ok().map(around));
    Some(spans)
}

/// Returns the values within the first lower and upper bound that `conditions` have for `operand`.
fn range_spans(index: &Index, operand: &Operand, conditions: &[&Condition]) -> Option<Vec<Span>> {
    let tests = || conditions.iter().filter(|condition| condition.operand == *operand).map(|condition| &condition.test);
    let lower = tests().find_map(|test| if let Test::Above(bound) = test { Some(bound.clone()) } else { None });
    let upper = tests().find_map(|test| if let Test::Below(bound) = test { Some(bound.clone()) } else { None });
    if lower.is_none() && upper.is_none() {
        return None;
    }

    // All NaNs sort last in an index, but a negative one passes a filter's upper bound.
    let nan = Span::Point(Kind::Float(f64::NAN));
    match operand.reading {
        Reading::Number if Kinds::FLOAT.within(operand.kinds) => Some(vec![Span::Range(lower, upper), nan]),
        Reading::Bool | Reading::Number => Some(vec![Span::Range(lower, upper)]),
        Reading::Converted => {
            let number = |bound: Option<Bound>| match bound?.value?.kind? {
                Kind::Float(number) => Some(number),
                _ => None,
            };
            let numbers = Span::Range(number(lower).and_then(lower_bound), number(upper).and_then(upper_bound));
            Some(vec![numbers, nan, all_strings()])
        }
        Reading::Text if !index.ignore_case && !shows_json_cells(operand) => {
            let mut spans = vec![Span::Range(lower, upper)];
            if !has_only_strings(operand) {
                // The text of any other value may be within the bounds.
                let array = || inclusive(Kind::Json("[]".to_owned()));
                spans.extend([
                    Span::Range(inclusive(Kind::Bool(false)), None),
                    Span::Range(inclusive(Kind::Float(f64::NEG_INFINITY)), None),
                    Span::Range(None, array()),
                    Span::Range(array(), None),
                ]);
            }
            Some(spans)
        }
        Reading::Text | Reading::LowerText | Reading::Json => None,
    }
}

fn inclusive(kind: Kind) -> Option<Bound> {
    Some(Bound { value: Some(Value { kind: Some(kind) }), exclusive: false })
}

/// Returns the span of the values from which a cast may parse any number.
fn all_strings() -> Span {
    Span::Range(inclusive(Kind::String(String::new())), None)
}

/// Returns the span of the numbers that a conversion may round to `number`.
fn around(number: f64) -> Span {
    Span::Range(lower_bound(number), upper_bound(number))
}

fn lower_bound(number: f64) -> Option<Bound> {
    inclusive(Kind::Float(widened(number, -1.0)))
}

/// Returns no bound for the largest numbers, because NaN and the JSON numbers that overflow sort after infinity.
fn upper_bound(number: f64) -> Option<Bound> {
    Some(widened(number, 1.0)).filter(|limit| limit.is_finite()).and_then(|limit| inclusive(Kind::Float(limit)))
}

/// Moves a number in the direction of `sign`, by more than the rounding error of a float or of a `numeric`.
fn widened(number: f64, sign: f64) -> f64 {
    let finite = if number.is_nan() { f64::MAX } else { number.clamp(f64::MIN, f64::MAX) };
    finite + sign * (finite.abs() * 1e-14 + 1e-30)
}
