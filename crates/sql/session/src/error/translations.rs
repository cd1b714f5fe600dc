//! DataFusion's and Arrow's messages that have an equivalent in PostgreSQL.

use super::{
    SqlError, read_only,
    wording::{between, presentable},
};

/// A phrase of the original message, the SQLSTATE, and PostgreSQL's message. The first match applies.
#[rustfmt::skip]
const FIXED: &[(&str, &str, &str)] = &[
    ("Divide by zero", "22012", "division by zero"),
    ("ivision by zero", "22012", "division by zero"),
    ("negative count not allowed", "22011", "negative substring length not allowed"),
    ("the node is stopping", "57P03", "the node is stopping"),
    ("Aggregate functions are not allowed in the WHERE", "42803", "aggregate functions are not allowed in WHERE"),
    ("Aggregate function calls cannot be nested", "42803", "aggregate function calls cannot be nested"),
    ("cannot contain window function calls", "42803", "aggregate function calls cannot contain window function calls"),
    ("Window function calls cannot be nested", "42P20", "window function calls cannot be nested"),
    ("logical expression AggregateFunction", "42803", "aggregate functions are not allowed in WHERE, GROUP BY or JOIN conditions"),
    ("logical expression WindowFunction", "42P20", "window functions are not allowed in WHERE, GROUP BY, HAVING or JOIN conditions"),
    ("logical expression ScalarSubquery", "0A000", "a subquery is not supported in this position"),
    ("logical expression InSubquery", "0A000", "a subquery is not supported in this position"),
    ("logical expression Exists", "0A000", "a subquery is not supported in this position"),
    ("must appear in the GROUP BY", "42803", "a column must appear in the GROUP BY clause or be used in an aggregate function"),
    ("Order by index starts at 1", "42P10", "ORDER BY position 0 is not in select list"),
    ("For SELECT DISTINCT, ORDER BY", "42P10", "for SELECT DISTINCT, ORDER BY expressions must appear in select list"),
    ("DISTINCT ON expressions must match", "42P10", "SELECT DISTINCT ON expressions must match initial ORDER BY expressions"),
    ("names given as column alias", "42P10", "the number of column aliases does not match the number of columns"),
    ("UNION queries have different number", "42601", "each UNION query must have the same number of columns"),
    ("Union schemas have different number", "42601", "each UNION query must have the same number of columns"),
    ("recursive term must have the same number", "42601", "each UNION query must have the same number of columns"),
    ("INTERSECT queries have different number", "42601", "each INTERSECT query must have the same number of columns"),
    ("EXCEPT queries have different number", "42601", "each EXCEPT query must have the same number of columns"),
    ("INTERSECT/EXCEPT query must have", "42601", "each INTERSECT or EXCEPT query must have the same number of columns"),
    ("Inconsistent data length across values", "42601", "VALUES lists must all be the same length"),
    ("Inconsistent data type across values", "42804", "VALUES types cannot be matched"),
    ("Incompatible inputs for Union", "42804", "UNION types cannot be matched"),
    ("Scalar subquery should only return one column", "42601", "subquery must return only one column"),
    ("should only return one column", "42601", "subquery has too many columns"),
    ("Too many columns!", "42601", "subquery has too many columns"),
    ("SELECT * with no tables", "42601", "SELECT * with no tables specified is not valid"),
    ("LIMIT must be >=", "2201W", "LIMIT must not be negative"),
    ("OFFSET must be >=", "2201X", "OFFSET must not be negative"),
    ("to be an integer or null", "42804", "argument of LIMIT or OFFSET must be type bigint"),
    ("non-boolean predicate", "42804", "argument of WHERE or HAVING must be type boolean"),
    ("egular expression did not compile", "2201B", "invalid regular expression"),
    ("regex parse error", "2201B", "invalid regular expression"),
    ("Invalid regex", "2201B", "invalid regular expression"),
    ("Compiled regex exceeds", "2201B", "invalid regular expression: regular expression is too complex"),
    ("Invalid window frame", "42P20", "invalid window frame"),
    ("RANGE requires exactly one ORDER BY", "42P20", "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column"),
    ("GROUPS requires an ORDER BY", "42P20", "GROUPS mode requires an ORDER BY clause"),
    ("is defined multiple times", "42P20", "a window is defined more than once"),
    ("WITHIN GROUP is only supported", "42809", "WITHIN GROUP requires an ordered-set aggregate"),
    ("unique expression names", "42701", "two result columns have the same name: give one of them an alias"),
    ("orrelated scalar subquery", "0A000", "this correlated subquery is not supported"),
    ("outer reference", "0A000", "this correlated subquery is not supported"),
    ("Invalid placeholder", "42P02", "there is no parameter $0"),
    ("Unknown placeholder", "42601", "syntax error: a parameter is written as $1, $2 and so on"),
    ("No field named", "42703", "a column does not exist"),
];

/// The text before and after a name or number, the SQLSTATE, and PostgreSQL's message with `{}` in its place. An empty
/// text after the name stands for the end of the line.
#[rustfmt::skip]
const NAMED: &[(&str, &str, &str, &str)] = &[
    ("While expanding wildcard, column \"", "\" must appear", "42803", "column \"{}\" must appear in the GROUP BY clause or be used in an aggregate function"),
    ("Order by column out of bounds, specified: ", ",", "42P10", "ORDER BY position {} is not in select list"),
    ("Cannot find column with position ", " ", "42P10", "GROUP BY position {} is not in select list"),
    ("WITH query name \"", "\" specified", "42712", "WITH query name \"{}\" specified more than once"),
    ("The window ", " is not defined", "42704", "window \"{}\" does not exist"),
    ("There is no window function named ", "", "42809", "OVER specified, but {} is not a window function nor an aggregate function"),
    ("Invalid qualifier ", "", "42P01", "missing FROM-clause entry for table \"{}\""),
    ("placeholder with id ", "", "42P02", "there is no parameter {}"),
    ("placeholder with name ", "", "42P02", "there is no parameter {}"),
    ("not provided a value for execution: '", "'", "42P02", "there is no parameter {}"),
    ("Placeholder '", "' was not provided", "42P02", "there is no parameter {}"),
    ("Unsupported SQL type ", "", "42704", "type {} is not supported"),
];

/// Returns PostgreSQL's error for a message, if it is known.
pub(super) fn find(text: &str) -> Option<SqlError> {
    if let Some(error) = of_cast(text) {
        return Some(error);
    }
    // DataFusion's message names one of its own settings, which a Galoo user cannot change.
    if text.contains("max_temp_directory_size") {
        let error = SqlError::new("53400", "query exceeds both its memory limit and its disk spill limit");
        return Some(
            error.with_hint("read fewer rows or columns, or increase query.spill_bytes if the disk has free space"),
        );
    }
    if text.contains("DDL not supported") || text.contains("DML not supported") {
        return Some(read_only("this statement"));
    }
    if text.contains("calar subquery") && text.contains("more than one row") {
        return Some(SqlError::new("21000", "more than one row returned by a subquery used as an expression"));
    }
    let named = NAMED.iter().find_map(|&(before, after, code, message)| {
        let name = between(text, before, after)?;
        Some(match presentable(name) {
            Some(_) => SqlError::new(code, message.replace("{}", name)),
            None => SqlError::new(code, message.replace(" \"{}\"", "").replace(" {}", "")),
        })
    });
    let fixed = || FIXED.iter().find(|(phrase, ..)| text.contains(*phrase));
    named.or_else(|| fixed().map(|&(_, code, message)| SqlError::new(code, message)))
}

/// Recognizes the failures of Arrow's casts.
fn of_cast(text: &str) -> Option<SqlError> {
    if let Some(value) = between(text, "Cannot cast string '", "' to value of ") {
        let to = between(text, "' to value of ", " type").and_then(presentable);
        let error = galoo_pgtypes::Error::invalid_input("22P02", to.as_deref().unwrap_or("numeric"), value);
        return Some(error.into());
    }
    if text.contains("Can't cast value ") {
        let to = between(text, " to type ", "").and_then(presentable);
        return Some(SqlError::new("22003", format!("{} out of range", to.as_deref().unwrap_or("value"))));
    }
    let types =
        between(text, "Unsupported CAST from ", "").or_else(|| between(text, "Casting from ", " not supported"))?;
    let message = presentable(&format!("cannot cast type {types}"));
    Some(SqlError::new("42846", message.unwrap_or_else(|| "cannot cast between these types".to_owned())))
}
