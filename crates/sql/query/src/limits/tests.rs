//! Tests that the guards and the chain planner leave results unchanged. The process tests of the server cover the
//! limits themselves, because those need its stack size.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, RecordBatch},
    compute::concat_batches,
    datatypes::DataType,
};
use datafusion::{
    logical_expr::{ColumnarValue, Volatility, create_udf},
    physical_plan::collect,
    prelude::SessionContext,
};

use super::*;

const WHOLE_FRAME: &str = "ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING";

/// Runs a query with the limits.
async fn limited(context: &SessionContext, sql: &str) -> Result<Vec<ArrayRef>> {
    let mut session = context.state();
    install(&mut session)?;
    let plan = crate::physical_plan(&session, &session.create_logical_plan(sql).await?).await?;
    Ok(columns(&collect(plan, session.task_ctx()).await?))
}

fn columns(batches: &[RecordBatch]) -> Vec<ArrayRef> {
    concat_batches(&batches[0].schema(), batches).unwrap().columns().to_vec()
}

/// Compares a select list over `rows` values of `n` with DataFusion's own result.
fn assert_unchanged(items: &str, rows: usize) {
    let sql = format!("SELECT {items} FROM generate_series(1, {rows}) AS t(n) ORDER BY n");
    let compare = async move {
        let context = SessionContext::new();
        let expected = columns(&context.sql(&sql).await.unwrap().collect().await.unwrap());
        assert_eq!(limited(&context, &sql).await.unwrap(), expected, "{sql}");
    };
    let run = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(compare);
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run).unwrap().join().unwrap();
}

#[test]
fn long_chains_keep_their_order_of_evaluation_and_their_types() {
    for (first, step) in [
        ("1e16", " + 1.0 - n"),
        ("n::int", " + n::smallint - 1::int"),
        ("n", " * 7 / 2 % 1000"),
        ("n::decimal(10, 2)", " + 1 - 0.25::decimal(4, 2)"),
        ("nullif(n, 2)", " + n + 0.5"),
        ("date '2026-01-01'", " + interval '1 day'"),
        ("n = 1", " OR nullif(n, 2) > 3"),
        ("n > 1", " AND nullif(n, 2) < 4"),
    ] {
        assert_unchanged(&format!("{first}{} AS v", step.repeat(35)), 4);
    }
}

#[test]
fn guarded_expressions_return_the_same_values() {
    assert_unchanged("repeat('ab', n) || '-' || lpad(n::text, 4, '0') AS a, concat_ws('-', 'a', 'b', n) AS b", 5);
    assert_unchanged("range(n) AS a, array_resize([n], 3, 0) AS b, 'x1' LIKE 'x' || n AS c, coalesce(n, 0) AS d", 5);
    assert_unchanged("string_agg(n::text, ',') OVER (ORDER BY n) AS a, repeat('x', 5000) AS b, (SELECT 'x') AS c", 5);
    // 40 MB in one batch, which is evaluated in slices.
    assert_unchanged("octet_length(repeat('x', 1000000 + n)) AS a", 40);
}

#[test]
fn guarded_window_functions_return_the_same_values() {
    let (text, sparse) = ("n::text", "nullif(n % 3, 0)::text");
    for items in [
        format!("lag({text}, 1, 'none') OVER (ORDER BY n) AS a, lead({sparse}) IGNORE NULLS OVER (ORDER BY n) AS b"),
        format!("lag({sparse}) IGNORE NULLS OVER (ORDER BY n) AS a, count(*) OVER (ORDER BY n {WHOLE_FRAME}) AS b"),
        format!("first_value({text}) OVER (ORDER BY n DESC) AS a, nth_value([n], 2) OVER (ORDER BY n) AS b"),
        format!("max({text}) OVER (PARTITION BY n % 2) AS a, min({text}) OVER (ORDER BY n ROWS 2 PRECEDING) AS b"),
        format!("max({text}) FILTER (WHERE n < 4) OVER (PARTITION BY n % 2) AS a"),
        format!("array_agg(n) FILTER (WHERE n > 5) OVER (ORDER BY n {WHOLE_FRAME}) AS a"),
    ] {
        assert_unchanged(&items, 7);
    }
}

#[tokio::test]
async fn a_panic_in_a_function_is_an_error() {
    let context = SessionContext::new();
    let panics = Arc::new(|_: &[ColumnarValue]| -> Result<ColumnarValue> { panic!("planted") });
    context.register_udf(create_udf("panics", vec![DataType::Int64], DataType::Int64, Volatility::Immutable, panics));
    let error = limited(&context, "SELECT panics(1)").await.unwrap_err();
    assert!(error.to_string().contains("function panics panicked"), "{error}");
}
