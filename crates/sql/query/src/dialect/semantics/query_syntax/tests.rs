//! Compares rewritten statements with the results of PostgreSQL 15 for the same events.

use arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::{
    error::Result,
    physical_plan::collect,
    sql::sqlparser::ast::{ObjectName, Statement},
};

use super::{Catalog, rewrite};
use crate::fixture::{Fixture, event};

/// A catalog in which every table has these columns.
struct SameColumns(Option<Vec<String>>);

impl Catalog for SameColumns {
    fn columns(&self, _: &ObjectName) -> Option<Vec<String>> {
        self.0.clone()
    }

    fn key(&self, _: &ObjectName) -> Vec<String> {
        Vec::new()
    }

    fn is_scalar_function(&self, _: &str) -> bool {
        false
    }
}

fn fixture() -> Fixture {
    let at = |hour: i64| (24 + hour) * 3_600_000;
    let mut fixture = Fixture::empty();
    fixture.append(vec![
        event("a", at(0), "buy", r#"{"item":"sword","price":10}"#),
        event("a", at(1), "buy", r#"{"item":"bow","price":20}"#),
        event("b", at(1), "buy", r#"{"item":"sword","price":20}"#),
        event("b", at(4), "buy", r#"{"price":50}"#),
        event("c", at(5), "login", "{}"),
    ]);
    fixture
}

fn parse(sql: &str) -> Statement {
    crate::limits::parser(sql).and_then(|mut parser| parser.parse_statement()).expect(sql)
}

/// Returns the rows separated by `;`, and their values by `|`.
async fn run(fixture: &Fixture, sql: &str) -> Result<String> {
    let session = fixture.context().state();
    let plan = crate::semantics::plan(&session, parse(sql)).await?;
    let plan = crate::physical_plan(&session, &plan).await?;
    let (options, mut rows) = (FormatOptions::default(), Vec::new());
    for batch in collect(plan, session.task_ctx()).await? {
        let columns = batch.columns().iter().map(|column| ArrayFormatter::try_new(column.as_ref(), &options));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        for row in 0..batch.num_rows() {
            rows.push(columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join("|"));
        }
    }
    Ok(rows.join(";"))
}

async fn check(cases: &[(&str, &str)]) {
    let (fixture, mut failures) = (fixture(), Vec::new());
    for (sql, expected) in cases {
        let actual = run(&fixture, sql).await.unwrap_or_else(|error| error.to_string());
        if actual != *expected {
            failures.push(format!("{sql}\n  expected {expected}\n  got      {actual}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn names_and_sort_keys_resolve_as_in_postgresql() {
    check(&[
        ("select price, price::int from events where price < 30 order by 1", "10|10;20|20;20|20"),
        ("select event_time::date from events order by event_time limit 1", "1970-01-02"),
        ("select price::int from events order by events.price desc nulls last limit 2", "50;20"),
        ("select count(*), count(*), 1 a, 2 a from events", "5|5|1|2"),
        ("select *, x from (values (1, 2)) t(x, y)", "1|2|1"),
        ("select item, count(*) from events group by item order by count desc, item", "sword|2;|2;bow|1"),
        ("select upper(item), count(*) from events group by upper order by upper", "BOW|1;SWORD|2;|2"),
        ("select -price as price from events order by price + 0", "-10;-20;-20;-50;"),
        (
            "select item, sum(price) as price from events group by 1 having sum(price) > 20 order by min(price)",
            "sword|30;|50",
        ),
        ("select price::int, count(*) from events group by price, price::int order by 1", "10|1;20|2;50|1;|1"),
        ("select sum(price), sum(price::int) from events", "100|100"),
        ("select distinct price + 1 as p from events order by price + 1", "11;21;51;"),
        ("select distinct on (1) item, price from events order by 1, 2 desc", "bow|20;sword|20;|"),
        (
            "select distinct on (price, item) item, price from events where item is not null order by item",
            "bow|20;sword|10;sword|20",
        ),
        ("select count, max from (select count(*), max(price) from events) t", "5|50"),
        ("select price from (select price::int from events) t order by 1 limit 1", "10"),
        ("select 1 a, 2 b union all select price, price from events where price = 50 order by 1", "1|2;50|50"),
        ("select count(*) from events union all select 1 order by count", "1;5"),
        ("select a, column2 from (values (1, 2)) t(a)", "1|2"),
        ("select (select min(price) from events), (select max(price) from events)", "10|50"),
        (r#"select item from events order by item collate "C" using > limit 3"#, ";;sword"),
    ])
    .await;
}

#[tokio::test]
async fn clauses_return_the_rows_of_postgresql() {
    check(&[
        ("with t as materialized (select 1 x) table t", "1"),
        ("select count(*) from only events", "5"),
        ("with a as (select 1 x) select * from a, (with a as (select 2 y) select * from a) b", "1|2"),
        ("with recursive t(n) as (select 1 union select n + 1 from t where n < 3) select * from t order by 1", "1;2;3"),
        ("with recursive t(n) as (select 1 union all select 2 order by 1 desc limit 1) select * from t", "2"),
        ("select price from events intersect all values (20), (20), (20), (10), (null) order by 1", "10;20;20;"),
        ("select price from events except all values (20), (null) order by 1", "10;20;50"),
        (
            "select * from (values (1, 2), (2, 3)) b(x, k) full join (values (3, 4), (5, 6)) a(k, y) using (k) \
             order by k",
            "2|1|;3|2|4;5||6",
        ),
        ("select * from (values (1, 2), (2, 3)) b(x, k) natural left join (values (3, 4)) a(k, y) where k < 3", "2|1|"),
        ("select k from (values (1)) a(k) right join (values (2)) b(k) using (k)", "2"),
        (
            "select k from (values (1)) a(k) full join (values (2)) b(k) using (k) full join (values (2)) c(k) \
             using (k) order by 1",
            "1;2",
        ),
        ("select price from events order by price fetch first row only", "10"),
        ("select price from events order by price fetch next (1 + 1) rows only offset 2", "20;50"),
        ("select player_id from events order by price fetch first 2 rows with ties", "a;a;b"),
        ("select price from events union all select 10 order by 1 fetch first 1 row with ties", "10;10"),
        ("select price from events order by price limit all offset 3 rows", "50;"),
        ("select count(*) from events group by ()", "5"),
        ("select 1 from events having true", "1"),
        (
            "select player_id, event_type, count(*) from events group by (player_id, event_type) order by 1",
            "a|buy|2;b|buy|2;c|login|1",
        ),
        ("select event_type, count(*) from events group by rollup (1) order by 1", "buy|4;login|1;|5"),
        (
            "select event_type, count(*) from events group by distinct rollup (event_type), rollup (event_type) \
             order by 1",
            "buy|4;login|1;|5",
        ),
        (
            "select count(*) from events group by grouping sets (rollup ((player_id, event_type)), ()) order by 1",
            "1;2;2;5;5",
        ),
        (
            "select sum(price) over (w order by price) from events window w as (partition by player_id) order by 1",
            "10;20;30;70;",
        ),
        ("select price from events window w as (order by price desc) order by rank() over w limit 2", ";50"),
        ("select * from (select player_id from events order by price desc nulls last) t limit 1", "b"),
        (
            "select string_agg(item, ',') from (select item from events order by event_time desc, price, item) t",
            "bow,sword,sword",
        ),
        ("select array_to_string(array(select price from events where price > 10 order by -price), ',')", "50,20,20"),
        ("select cardinality(array(select price from events where false))", "0"),
        ("select 2 between symmetric 3 and 1, 2 not between symmetric 3 and 1", "true|false"),
        ("select count(*) from events where item is distinct from 'bow' and price = 20 or price isnull", "2"),
    ])
    .await;
}

#[tokio::test]
async fn rows_compare_field_by_field() {
    check(&[
        (
            "select (1, null) = (1, null), (1, null) = (2, null), (1, 2) <> (1, 3), row(1, 2) = row(1, 2)",
            "|false|true|true",
        ),
        ("select (1, 2) < (1, 3), (1, 2) >= (1, 2), (2, null) > (1, 5), (1, null) < (1, 5)", "true|true|true|"),
        ("select (1, 2) in ((1, 2), (3, 4)), (1, 2) not in ((1, null)), (1, 2) not in ((2, null))", "true||true"),
        ("select (1, null) is distinct from (1, null), (1, null) is null, (1, null) is not null", "false|false|false"),
        ("select count(*) from events where (item, price) in (select item, max(price) from events group by 1)", "2"),
        ("select count(*) from events where (item, price) not in (select 'bow', 20)", "3"),
        (
            "select (item, price) in (select 'bow', 20) from events order by player_id, event_time",
            "false;true;false;false;",
        ),
        ("select count(*) from events where (price, item) > (select 20, 'bow')", "2"),
        ("select count(distinct (price + 1, event_type)) from events", "4"),
    ])
    .await;
}

#[tokio::test]
async fn set_returning_functions_return_rows() {
    check(&[
        ("select generate_series(1, 3) * 2 order by 1", "2;4;6"),
        ("select generate_series(min(price), max(price), 20) from events order by 1", "10;30;50"),
        ("select generate_series(1, 2) n, count(*) from events group by n order by n", "1|5;2|5"),
        (
            "select generate_series(1, 2) * 0 + price from events where price < 30 order by event_time, 1 limit 3",
            "10;10;20",
        ),
        ("select g, g.g from generate_series(1, 2) g order by 1", "1|1;2|2"),
        ("select * from generate_series(5, 6) with ordinality t(n) order by 2", "5|1;6|2"),
        ("select count(*) from events, generate_series(1, price / 10) n", "10"),
        ("select count(*), count(n) from events left join generate_series(2, price / 10) n on true", "8|6"),
        ("select * from unnest(array[7, 8], array['a']) with ordinality t(n, s, i) order by i", "7|a|1;8||2"),
        (r#"select p ->> 'a', value ->> 'a' from jsonb_array_elements('[{"a": 1}]') p"#, "1|1"),
        (r#"select * from jsonb_each_text('{"a": 1, "b": "x"}') order by key"#, "a|1;b|x"),
        (r#"select * from jsonb_to_recordset('[{"a": 1, "b": "x"}, {"a": 2}]') t(a int, b text) order by a"#, "1|x;2|"),
        ("select m[1] from regexp_matches('a1b2', '[0-9]', 'g') m order by 1", "1;2"),
        ("select row_to_json(t)::jsonb ->> 'count' from (select count(*) from events) t", "5"),
    ])
    .await;
}

/// PostgreSQL lacks these functions. The results follow TimescaleDB's documentation.
#[tokio::test]
async fn gaps_are_filled() {
    let bucket = "time_bucket_gapfill('1 hour', event_time)";
    let range = "event_time >= '1970-01-02 00:00:00' and event_time < '1970-01-02 07:00:00'";
    let all = |value: &str| {
        format!("select v from (select {bucket} b, {value} v from events where {range} group by b) t order by b")
    };
    let by_player = "select v from (select player_id, time_bucket_gapfill('2 hours', event_time, \
        '1970-01-02 00:00:00', '1970-01-02 04:00:00') b, locf(max(price)) v from events group by 1, 2) t \
        order by player_id, b";
    check(&[
        (all("coalesce(count(*), 0)").as_str(), "1;2;0;0;1;1;0"),
        (all("locf(max(price))").as_str(), "10;20;20;20;50;;"),
        (all("locf(max(price), treat_null_as_missing => true)").as_str(), "10;20;20;20;50;50;50"),
        (all("interpolate(max(price))::int").as_str(), "10;20;30;40;50;;"),
        (by_player, "20;20;20;20;50;;;"),
    ])
    .await;
}

#[tokio::test]
async fn the_names_and_extensions_of_datafusion_keep_working() {
    check(&[
        (r#"select "count(*)" from (select count(*) from events) t"#, "5"),
        ("select value from generate_series(1, 2) g order by 1", "1;2"),
        ("select g, value from generate_series(1, 1) g", "1|1"),
        ("select unnest(generate_series(1, 2)) order by 1", "1;2"),
        ("select item, sum(price) as total from events group by all having total > 20 order by 1", "sword|30;|50"),
        ("select price, rank() over (order by price) r from events qualify r = 1", "10|1"),
        ("select count(table) from (select 1 as table) t", "1"),
    ])
    .await;
}

#[test]
fn statements_that_would_be_misread_are_refused() {
    let nested = (0..20).fold("1".to_owned(), |inner, _| format!("({inner}, 1) < (1, 1)"));
    let nested = format!("select {nested}");
    for (sql, message) in [
        ("select * from events tablesample bernoulli (1)", "TABLESAMPLE is not supported"),
        (r#"select item collate "en_US" from events"#, "collation"),
        ("select (1, 2) = (1, 2, 3)", "unequal number of entries"),
        ("select 1 fetch first 1 row with ties", "without ORDER BY"),
        ("select * from events except all select * from events", "list the columns"),
        ("select * from events a natural full join events b", "use ON"),
        ("with r as (select random() x) select * from r a, r b", "volatile"),
        ("select time_bucket_gapfill('1 hour', event_time) from events group by 1", "a start and a finish"),
        (nested.as_str(), "too complex"),
    ] {
        let error = rewrite(&mut parse(sql), &SameColumns(None)).expect_err(sql).to_string();
        assert!(error.contains(message), "{sql}: {error}");
    }
    let error = crate::limits::parser("select sum(x) over (rows unbounded preceding exclude ties)").err();
    assert!(error.is_some_and(|error| error.to_string().contains("EXCLUDE")));
}

#[test]
fn the_columns_of_tables_are_used_if_known() {
    let mut statement = parse("select to_json(t) from t");
    rewrite(&mut statement, &SameColumns(Some(vec!["a".to_owned()]))).unwrap();
    assert_eq!(statement.to_string(), r#"SELECT to_json("row.json"('a', "t"."a")) FROM t"#);
}

#[test]
fn an_ordinary_query_is_not_rewritten() {
    let sql = "select item, count(*) from events e where price > 1 group by 1 having count(*) > 1 limit 3";
    let mut statement = parse(sql);
    rewrite(&mut statement, &SameColumns(None)).unwrap();
    assert_eq!(statement, parse(sql));
}
