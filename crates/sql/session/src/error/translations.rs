//! DataFusion's and Arrow's messages that have an equivalent in PostgreSQL.

use galoo_pgtypes::sqlstate::*;

use super::{
    SqlError, read_only,
    wording::{between, presentable},
};

/// A phrase of the original message, the SQLSTATE, and PostgreSQL's message. The first match applies.
#[rustfmt::skip]
const FIXED: &[(&str, &str, &str)] = &[
    ("Divide by zero", DIVISION_BY_ZERO, "division by zero"),
    ("ivision by zero", DIVISION_BY_ZERO, "division by zero"),
    ("negative count not allowed", SUBSTRING_ERROR, "negative substring length not allowed"),
    ("the node is stopping", CANNOT_CONNECT_NOW, "the node is stopping"),
    ("Aggregate functions are not allowed in the WHERE", GROUPING_ERROR, "aggregate functions are not allowed in WHERE"),
    ("Aggregate function calls cannot be nested", GROUPING_ERROR, "aggregate function calls cannot be nested"),
    ("cannot contain window function calls", GROUPING_ERROR, "aggregate function calls cannot contain window function calls"),
    ("Window function calls cannot be nested", WINDOWING_ERROR, "window function calls cannot be nested"),
    ("logical expression AggregateFunction", GROUPING_ERROR, "aggregate functions are not allowed in WHERE, GROUP BY or JOIN conditions"),
    ("logical expression WindowFunction", WINDOWING_ERROR, "window functions are not allowed in WHERE, GROUP BY, HAVING or JOIN conditions"),
    ("logical expression ScalarSubquery", FEATURE_NOT_SUPPORTED, "a subquery is not supported in this position"),
    ("logical expression InSubquery", FEATURE_NOT_SUPPORTED, "a subquery is not supported in this position"),
    ("logical expression Exists", FEATURE_NOT_SUPPORTED, "a subquery is not supported in this position"),
    ("must appear in the GROUP BY", GROUPING_ERROR, "a column must appear in the GROUP BY clause or be used in an aggregate function"),
    ("Order by index starts at 1", INVALID_COLUMN_REFERENCE, "ORDER BY position 0 is not in select list"),
    ("For SELECT DISTINCT, ORDER BY", INVALID_COLUMN_REFERENCE, "for SELECT DISTINCT, ORDER BY expressions must appear in select list"),
    ("DISTINCT ON expressions must match", INVALID_COLUMN_REFERENCE, "SELECT DISTINCT ON expressions must match initial ORDER BY expressions"),
    ("names given as column alias", INVALID_COLUMN_REFERENCE, "the number of column aliases does not match the number of columns"),
    ("UNION queries have different number", SYNTAX_ERROR, "each UNION query must have the same number of columns"),
    ("Union schemas have different number", SYNTAX_ERROR, "each UNION query must have the same number of columns"),
    ("recursive term must have the same number", SYNTAX_ERROR, "each UNION query must have the same number of columns"),
    ("INTERSECT queries have different number", SYNTAX_ERROR, "each INTERSECT query must have the same number of columns"),
    ("EXCEPT queries have different number", SYNTAX_ERROR, "each EXCEPT query must have the same number of columns"),
    ("INTERSECT/EXCEPT query must have", SYNTAX_ERROR, "each INTERSECT or EXCEPT query must have the same number of columns"),
    ("Inconsistent data length across values", SYNTAX_ERROR, "VALUES lists must all be the same length"),
    ("Inconsistent data type across values", DATATYPE_MISMATCH, "VALUES types cannot be matched"),
    ("Incompatible inputs for Union", DATATYPE_MISMATCH, "UNION types cannot be matched"),
    ("Scalar subquery should only return one column", SYNTAX_ERROR, "subquery must return only one column"),
    ("should only return one column", SYNTAX_ERROR, "subquery has too many columns"),
    ("Too many columns!", SYNTAX_ERROR, "subquery has too many columns"),
    ("SELECT * with no tables", SYNTAX_ERROR, "SELECT * with no tables specified is not valid"),
    ("LIMIT must be >=", INVALID_ROW_COUNT_IN_LIMIT_CLAUSE, "LIMIT must not be negative"),
    ("OFFSET must be >=", INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE, "OFFSET must not be negative"),
    ("to be an integer or null", DATATYPE_MISMATCH, "argument of LIMIT or OFFSET must be type bigint"),
    ("non-boolean predicate", DATATYPE_MISMATCH, "argument of WHERE or HAVING must be type boolean"),
    ("egular expression did not compile", INVALID_REGULAR_EXPRESSION, "invalid regular expression"),
    ("regex parse error", INVALID_REGULAR_EXPRESSION, "invalid regular expression"),
    ("Invalid regex", INVALID_REGULAR_EXPRESSION, "invalid regular expression"),
    ("Compiled regex exceeds", INVALID_REGULAR_EXPRESSION, "invalid regular expression: regular expression is too complex"),
    ("Invalid window frame", WINDOWING_ERROR, "invalid window frame"),
    ("RANGE requires exactly one ORDER BY", WINDOWING_ERROR, "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column"),
    ("GROUPS requires an ORDER BY", WINDOWING_ERROR, "GROUPS mode requires an ORDER BY clause"),
    ("is defined multiple times", WINDOWING_ERROR, "a window is defined more than once"),
    ("WITHIN GROUP is only supported", WRONG_OBJECT_TYPE, "WITHIN GROUP requires an ordered-set aggregate"),
    ("unique expression names", DUPLICATE_COLUMN, "two result columns have the same name: give one of them an alias"),
    ("orrelated scalar subquery", FEATURE_NOT_SUPPORTED, "this correlated subquery is not supported"),
    ("outer reference", FEATURE_NOT_SUPPORTED, "this correlated subquery is not supported"),
    ("Invalid placeholder", UNDEFINED_PARAMETER, "there is no parameter $0"),
    ("Unknown placeholder", SYNTAX_ERROR, "syntax error: a parameter is written as $1, $2 and so on"),
    ("No field named", UNDEFINED_COLUMN, "a column does not exist"),
];

/// The text before and after a name or number, the SQLSTATE, and PostgreSQL's message with `{}` in its place. An empty
/// text after the name stands for the end of the line.
#[rustfmt::skip]
const NAMED: &[(&str, &str, &str, &str)] = &[
    ("While expanding wildcard, column \"", "\" must appear", GROUPING_ERROR, "column \"{}\" must appear in the GROUP BY clause or be used in an aggregate function"),
    ("Order by column out of bounds, specified: ", ",", INVALID_COLUMN_REFERENCE, "ORDER BY position {} is not in select list"),
    ("Cannot find column with position ", " ", INVALID_COLUMN_REFERENCE, "GROUP BY position {} is not in select list"),
    ("WITH query name \"", "\" specified", DUPLICATE_ALIAS, "WITH query name \"{}\" specified more than once"),
    ("The window ", " is not defined", UNDEFINED_OBJECT, "window \"{}\" does not exist"),
    ("There is no window function named ", "", WRONG_OBJECT_TYPE, "OVER specified, but {} is not a window function nor an aggregate function"),
    ("Invalid qualifier ", "", UNDEFINED_TABLE, "missing FROM-clause entry for table \"{}\""),
    ("placeholder with id ", "", UNDEFINED_PARAMETER, "there is no parameter {}"),
    ("placeholder with name ", "", UNDEFINED_PARAMETER, "there is no parameter {}"),
    ("not provided a value for execution: '", "'", UNDEFINED_PARAMETER, "there is no parameter {}"),
    ("Placeholder '", "' was not provided", UNDEFINED_PARAMETER, "there is no parameter {}"),
    ("Unsupported SQL type ", "", UNDEFINED_OBJECT, "type {} is not supported"),
];

/// Returns PostgreSQL's error for a message, if it is known.
pub(super) fn find(text: &str) -> Option<SqlError> {
    if let Some(error) = of_cast(text) {
        return Some(error);
    }
    // DataFusion's message names one of its own settings, which a Galoo user cannot change.
    if text.contains("max_temp_directory_size") {
        let error =
            SqlError::new(CONFIGURATION_LIMIT_EXCEEDED, "query exceeds both its memory limit and its disk spill limit");
        return Some(
            error.with_hint("read fewer rows or columns, or increase query.spill_bytes if the disk has free space"),
        );
    }
    if text.contains("DDL not supported") || text.contains("DML not supported") {
        return Some(read_only("this statement"));
    }
    if text.contains("calar subquery") && text.contains("more than one row") {
        return Some(SqlError::new(
            CARDINALITY_VIOLATION,
            "more than one row returned by a subquery used as an expression",
        ));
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
        let error =
            galoo_pgtypes::Error::invalid_input(INVALID_TEXT_REPRESENTATION, to.as_deref().unwrap_or("numeric"), value);
        return Some(error.into());
    }
    if text.contains("Can't cast value ") {
        let to = between(text, " to type ", "").and_then(presentable);
        return Some(SqlError::new(
            NUMERIC_VALUE_OUT_OF_RANGE,
            format!("{} out of range", to.as_deref().unwrap_or("value")),
        ));
    }
    let types =
        between(text, "Unsupported CAST from ", "").or_else(|| between(text, "Casting from ", " not supported"))?;
    let message = presentable(&format!("cannot cast type {types}"));
    Some(SqlError::new(CANNOT_COERCE, message.unwrap_or_else(|| "cannot cast between these types".to_owned())))
}
