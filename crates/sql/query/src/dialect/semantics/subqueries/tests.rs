//! Compares subqueries and `LATERAL` with results recorded from PostgreSQL, and checks plan shapes and refusals.

use arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::{
    error::{DataFusionError, Result},
    physical_plan::collect,
    prelude::SessionContext,
};

use crate::{fixture::Fixture, limits::TOO_COMPLEX};

const TABLES: &str = "WITH \
    o(id, k, x) AS (VALUES (1, 1, 10), (2, 1, 15), (3, 2, 7), (4, 3, NULL), (5, NULL, 20), (6, 4, 40)), \
    i(k, v, s) AS (VALUES (1, 10, 'a'), (1, 20, 'b'), (2, 5, 'c'), (2, NULL, 'd'), (NULL, 25, 'e'), (4, 40, 'f'))";

async fn rows(context: &SessionContext, sql: &str) -> Result<String> {
    let session = context.state();
    let plan = crate::dialect::syntax::plan(&session, &format!("{TABLES} {sql}")).await?;
    let batches = collect(crate::physical_plan(&session, &plan).await?, session.task_ctx()).await?;
    let (options, mut rows) = (FormatOptions::new().with_null("-"), Vec::new());
    for batch in &batches {
        for row in 0..batch.num_rows() {
            let mut values = Vec::new();
            for column in batch.columns() {
                let text = ArrayFormatter::try_new(column.as_ref(), &options)?.value(row).to_string();
                values.push(text.replace("true", "t").replace("false", "f"));
            }
            rows.push(values.join(","));
        }
    }
    rows.sort();
    Ok(rows.join(" "))
}

/// Returns a statement's rows or error in the notation of `cases.txt`.
async fn outcome(context: &SessionContext, sql: &str) -> String {
    rows(context, sql).await.unwrap_or_else(|error| {
        let code = match error.find_root() {
            DataFusionError::External(cause) => cause.downcast_ref::<galoo_pgtypes::Error>().map(|cause| cause.code),
            _ => None,
        };
        code.map_or_else(|| error.to_string(), |code| format!("error {code}"))
    })
}

#[tokio::test]
async fn results_are_those_of_postgresql() {
    let fixture = Fixture::new();
    let (context, mut differences) = (fixture.context(), Vec::new());
    let mut lines = include_str!("cases.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    while let Some(sql) = lines.next() {
        let expected = lines.next().and_then(|line| line.strip_prefix("=>")).expect("a result").trim();
        let actual = outcome(&context, sql).await;
        if actual != expected {
            differences.push(format!("{sql}\n  expected: {expected}\n  actual:   {actual}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test]
async fn forms_without_a_reliable_result_are_refused() {
    let fixture = Fixture::new();
    for sql in [
        "SELECT (SELECT s FROM i WHERE i.k = o.k ORDER BY random() LIMIT 1) FROM o",
        "SELECT (SELECT count(*) FROM i WHERE v > p.r) FROM (SELECT random() AS r FROM o) p",
        "SELECT (SELECT count(*) FROM i WHERE v > p.r) FROM (SELECT sum(sqrt(x)) AS r FROM o GROUP BY k) p",
        "SELECT (SELECT max(o.x) FROM i LIMIT 1) FROM o",
        "SELECT id FROM o, LATERAL (SELECT count(*) AS n FROM i WHERE i.k = o.k GROUP BY ROLLUP (s)) l",
    ] {
        assert_eq!(outcome(&fixture.context(), sql).await, "error 0A000", "{sql}");
    }
}

#[tokio::test]
async fn common_forms_read_the_outer_table_once() {
    let fixture = Fixture::new();
    let session = fixture.context().state();
    for (sql, scans) in [
        ("SELECT (SELECT count(*) FROM events e WHERE e.player_id = o.player_id) FROM events o", 2),
        ("SELECT (SELECT item FROM events e WHERE e.player_id = o.player_id ORDER BY price LIMIT 1) FROM events o", 2),
        ("SELECT 1 FROM events o WHERE EXISTS (SELECT 1 FROM events e WHERE e.item = o.item AND e.price > o.price)", 2),
        ("SELECT e FROM events o, LATERAL (SELECT unnest(make_array(o.price, 1)) AS e) l", 1),
        ("SELECT e FROM events o LEFT JOIN LATERAL (SELECT unnest(make_array(o.price, 1)) AS e) l ON true", 1),
    ] {
        let plan = session.optimize(&crate::dialect::syntax::plan(&session, sql).await.unwrap()).unwrap();
        let text = plan.display_indent().to_string();
        assert_eq!(text.matches("TableScan").count(), scans, "{text}");
        assert_eq!(text.matches("Join").count(), scans - 1, "{text}");
    }
}

#[test]
fn repeated_domains_are_limited() {
    let mut sql = "SELECT x FROM o".to_owned();
    for _ in 0..12 {
        sql = format!("SELECT (SELECT count(*) FROM i WHERE v > p.x) AS x FROM ({sql}) p");
    }
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { outcome(&Fixture::new().context(), &sql).await })
    };
    let thread = std::thread::Builder::new().stack_size(crate::limits::STACK_BYTES).spawn(run).unwrap();
    let error = thread.join().unwrap();
    assert!(error.contains(TOO_COMPLEX) && error.contains("subqueries repeat"), "{error}");
}
