//! Converts a SQL result to the Prometheus text format, version 0.0.4.
//!
//! Each numeric column becomes the metric `TABLE_COLUMN`, and the other columns become its labels. A result that does
//! not fit fails as a whole, because a partial one would make sums and alert rules silently wrong.

use std::{borrow::Cow, collections::HashSet};

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::error::{ApiError, ErrorCode};

/// Maximum series of a scrape, counted as rows times value columns.
pub(super) const SERIES_MAX: usize = 10_000;
const LABEL_VALUE_BYTES_MAX: usize = 1 << 10;
/// Maximum size of the SQL result and of the response.
const TEXT_BYTES_MAX: usize = 8 << 20;
/// The label that every series has.
const GAME_LABEL: &str = "game";
const NUMERIC_TYPES: [&str; 6] = ["smallint", "integer", "bigint", "real", "double precision", "numeric"];

/// The result of a [`crate::SqlRunner`]. Values keep their text, so numbers keep their digits.
#[derive(Deserialize)]
struct Table<'a> {
    columns: Vec<Column>,
    #[serde(borrow)]
    rows: Vec<Vec<&'a RawValue>>,
}

#[derive(Deserialize)]
struct Column {
    name: String,
    r#type: String,
}

/// The indexes of a table's columns, by their role.
#[derive(Default)]
struct Roles {
    labels: Vec<usize>,
    values: Vec<usize>,
}

/// Checks that the name of a table or a column can be a label's name or a part of a metric's name.
pub(super) fn check_name(noun: &str, name: &str) -> Result<(), ApiError> {
    let is_valid = name.starts_with(|first: char| !first.is_ascii_digit())
        && !name.starts_with("__")
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_valid {
        return Ok(());
    }
    Err(ApiError::invalid(format!(
        "{noun} {name:?} is not a valid Prometheus name: use ASCII letters, digits and underscores, and do not start \
         with a digit or two underscores"
    )))
}

/// Encodes the JSON text of a result. `labels` names the columns that are labels whatever their type.
pub(super) fn encode(game: &str, table: &str, labels: &[String], result: &str) -> Result<String, ApiError> {
    check_size(result.len())?;
    let Table { columns, rows } = serde_json::from_str(result)
        .map_err(|error| ApiError::new(ErrorCode::Internal, format!("invalid SQL result: {error}")))?;
    let roles = Roles::of(&columns, labels)?;
    if rows.len() * roles.values.len() > SERIES_MAX {
        return Err(ApiError::invalid(format!(
            "{table:?} has more than {SERIES_MAX} series, counted as rows times value columns; filter or aggregate it \
             in a view"
        )));
    }

    let mut label_sets = Vec::with_capacity(rows.len());
    let mut label_bytes = 0;
    for row in &rows {
        let mut label_set = format!(r#"{GAME_LABEL}="{}""#, escape(game));
        for &index in &roles.labels {
            let name = &columns[index].name;
            label_set.push_str(&format!(r#",{name}="{}""#, label_value(name, row[index])?));
        }
        label_bytes += label_set.len();
        check_size(label_bytes)?;
        label_sets.push(label_set);
    }
    // Prometheus would keep one of two samples with the same labels.
    let mut seen = HashSet::new();
    if let Some(repeated) = label_sets.iter().find(|label_set| !seen.insert(label_set.as_str())) {
        return Err(ApiError::invalid(format!(
            "two rows of {table:?} have the same labels; aggregate them in a view, or name a numeric key with the \
             parameter label: {{{repeated}}}"
        )));
    }

    // The format requires the samples of a metric to be consecutive.
    let mut text = String::new();
    for &index in &roles.values {
        let column = &columns[index].name;
        let metric = format!("{table}_{column}");
        let kind = if metric.ends_with("_total") { "counter" } else { "gauge" };
        text.push_str(&format!("# HELP {metric} Column {column} of {table}.\n# TYPE {metric} {kind}\n"));
        for (row, label_set) in rows.iter().zip(&label_sets) {
            if let Some(value) = sample_value(column, row[index])? {
                text.push_str(&format!("{metric}{{{label_set}}} {value}\n"));
                check_size(text.len())?;
            }
        }
    }
    Ok(text)
}

fn check_size(bytes: usize) -> Result<(), ApiError> {
    if bytes <= TEXT_BYTES_MAX {
        return Ok(());
    }
    Err(ApiError::invalid(format!("the metrics exceed {TEXT_BYTES_MAX} bytes; select fewer or shorter labels")))
}

impl Roles {
    fn of(columns: &[Column], labels: &[String]) -> Result<Self, ApiError> {
        if let Some(label) = labels.iter().find(|label| columns.iter().all(|column| column.name != **label)) {
            return Err(ApiError::invalid(format!("query parameter label is {label:?}, which is not a column")));
        }
        let mut roles = Self::default();
        for (index, Column { name, r#type: kind }) in columns.iter().enumerate() {
            check_name("column", name)?;
            let is_named = labels.contains(name);
            if !is_named && NUMERIC_TYPES.contains(&kind.as_str()) {
                roles.values.push(index);
            } else if name == GAME_LABEL {
                return Err(ApiError::invalid(format!("every series has the label {GAME_LABEL}; rename that column")));
            } else if !is_named && (kind == "date" || kind.starts_with("timestamp")) {
                // A rollup's bucket is the usual case. It would work at first, and reach the limit days later.
                return Err(ApiError::invalid(format!(
                    "column {name:?} is a time, which would start new series forever; aggregate over it in a view, or \
                     pass label={name}"
                )));
            } else {
                roles.labels.push(index);
            }
        }
        if roles.values.is_empty() {
            return Err(ApiError::invalid("no numeric column is left to become a metric"));
        }
        Ok(roles)
    }
}

/// Returns a label's escaped value. Null is empty, which Prometheus treats as an absent label.
fn label_value(column: &str, value: &RawValue) -> Result<String, ApiError> {
    let text = match value.get() {
        "null" => Cow::Borrowed(""),
        json => serde_json::from_str::<String>(json).map_or(Cow::Borrowed(json), Cow::Owned),
    };
    if text.len() > LABEL_VALUE_BYTES_MAX {
        return Err(ApiError::invalid(format!(
            "a value of label {column:?} has {} bytes, and the limit is {LABEL_VALUE_BYTES_MAX}",
            text.len()
        )));
    }
    Ok(escape(&text))
}

fn escape(text: &str) -> String {
    text.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}

/// Returns the text of a sample's value, or `None` for null.
fn sample_value<'a>(column: &str, value: &'a RawValue) -> Result<Option<&'a str>, ApiError> {
    match value.get() {
        "null" => Ok(None),
        r#"{"$float":"NaN"}"# => Ok(Some("NaN")),
        r#"{"$float":"Infinity"}"# => Ok(Some("+Inf")),
        r#"{"$float":"-Infinity"}"# => Ok(Some("-Inf")),
        number if number.parse::<f64>().is_ok_and(f64::is_finite) => Ok(Some(number)),
        _ => Err(ApiError::invalid(format!("a value of column {column:?} does not fit a 64-bit float"))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Encodes the table `t`. `columns` has the form `name:type,name:type`.
    fn encoded(columns: &str, rows: &Value, labels: &[&str]) -> Result<String, String> {
        let columns = columns.split(',').map(|column| column.split_once(':').unwrap());
        let columns: Vec<Value> = columns.map(|(name, kind)| json!({ "name": name, "type": kind })).collect();
        let labels: Vec<String> = labels.iter().map(|label| (*label).to_owned()).collect();
        encode("g", "t", &labels, &json!({ "columns": columns, "rows": rows }).to_string())
            .map_err(|error| error.message)
    }

    #[test]
    fn numeric_columns_become_metrics_and_the_others_labels() {
        let rows = json!([["a\\\"\n", 1, 7, { "$float": "-Infinity" }], [null, 2, null, 0.5]]);
        let expected = [
            "# HELP t_n_total Column n_total of t.",
            "# TYPE t_n_total counter",
            r#"t_n_total{game="g",k="a\\\"\n",level="1"} 7"#,
            "# HELP t_x Column x of t.",
            "# TYPE t_x gauge",
            r#"t_x{game="g",k="a\\\"\n",level="1"} -Inf"#,
            r#"t_x{game="g",k="",level="2"} 0.5"#,
            "",
        ];
        let text = encoded("k:text,level:integer,n_total:bigint,x:double precision", &rows, &["level"]);
        assert_eq!(text.unwrap(), expected.join("\n"));
    }

    #[test]
    fn the_limit_counts_rows_times_value_columns() {
        let rows = |count: usize| (0..count).map(|key| json!([key, 1, 2])).collect::<Value>();
        let columns = "k:bigint,a:bigint,b:bigint";
        assert_eq!(encoded(columns, &rows(SERIES_MAX / 2), &["k"]).unwrap().lines().count(), SERIES_MAX + 4);
        assert!(encoded(columns, &rows(SERIES_MAX / 2 + 1), &["k"]).unwrap_err().contains("more than 10000 series"));
    }

    #[test]
    fn a_result_that_does_not_fit_fails_as_a_whole() {
        for (columns, rows, reason) in [
            ("k:text,n:bigint", json!([["", 1], [null, 2]]), r#"{game="g",k=""}"#),
            ("n:bigint", json!([[1], [2]]), "the same labels"),
            ("k:text,n:bigint", json!([["x".repeat(1_025), 1]]), "the limit is 1024"),
            ("k:text", json!([]), "no numeric column"),
            ("count(*):bigint", json!([]), "not a valid Prometheus name"),
            ("__name__:text,n:bigint", json!([]), "not a valid Prometheus name"),
            ("game:text,n:bigint", json!([]), "rename"),
            ("bucket:timestamp without time zone,n:bigint", json!([]), "pass label=bucket"),
        ] {
            let error = encoded(columns, &rows, &[]).unwrap_err();
            assert!(error.contains(reason), "{columns}: {error}");
        }
        assert!(encoded("n:bigint", &json!([]), &["k"]).unwrap_err().contains("not a column"));
    }
}
