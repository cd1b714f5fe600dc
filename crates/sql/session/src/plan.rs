//! The path of a query through DataFusion: [`plan`] and [`execute`].
//!
//! | module | responsibility |
//! |---|---|
//! | `planner` | authorization, the read snapshot and the logical plan |
//! | `single_player` | detection of queries that read one player |
//! | `cache` | the plan cache of a prepared statement |
//! | `warnings` | warnings about property types and omitted values |
//! | `executor` | the physical plan and the stream of rows |
//! | `coalesce` | one execution for identical concurrent queries |
//! | `cooperative` | yield points, so that a query can be cancelled |

mod cache;
pub(crate) mod coalesce;
mod cooperative;
mod executor;
mod planner;
mod retry;
mod single_player;
mod warnings;

pub(crate) use self::cache::PlanCache;
pub use self::{
    executor::execute,
    planner::{Planned, plan},
};

/// The schema of the system tables.
pub(crate) const SYSTEM: &str = "galoo";

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;
    use datafusion::{
        arrow::{
            array::RecordBatch,
            util::display::{ArrayFormatter, FormatOptions},
        },
        prelude::SessionContext,
    };
    use futures::TryStreamExt;

    use super::*;
    use crate::{PgLimits, SessionRequest, Shared, SqlBackend, SqlError, access::Access, parse, session::Identity};

    /// A backend without games.
    struct NoGames;

    #[async_trait]
    impl SqlBackend for NoGames {
        fn games(&self) -> Vec<String> {
            Vec::new()
        }

        async fn context(&self, game: &str, _: SessionRequest) -> Result<SessionContext, SqlError> {
            Err(SqlError::new("3D000", format!("no game {game}")))
        }
    }

    /// Runs a query in an empty database, and returns each row with its cells joined by `|`.
    async fn query_rows(sql: &str) -> Result<Vec<String>, SqlError> {
        let shared = Shared::new(Arc::new(NoGames), Arc::default(), PgLimits::default());
        let identity = Identity {
            user: "galoo".to_owned(),
            database: "postgres".to_owned(),
            is_game: false,
            pid: 1,
            access: Access::unchecked(),
        };
        let parsed =
            parse::select(sql, galoo_query::limits::Grammar::Current, || parse::syntax_error("expected a query"))?;
        let planned = plan(&shared, &identity, &Arc::default(), &parsed, true).await?;
        let batches: Vec<RecordBatch> = execute(&shared, planned).await?.try_collect().await?;
        let options = FormatOptions::default().with_null("null");
        let mut rows = Vec::new();
        for batch in &batches {
            let columns = batch.columns().iter().map(|column| ArrayFormatter::try_new(column.as_ref(), &options));
            let columns: Vec<ArrayFormatter<'_>> = columns.collect::<Result<_, _>>()?;
            let cells = |row: usize| columns.iter().map(move |column| column.value(row).to_string());
            rows.extend((0..batch.num_rows()).map(|row| cells(row).collect::<Vec<_>>().join("|")));
        }
        Ok(rows)
    }

    #[tokio::test]
    async fn catalog_subqueries_return_correct_results() {
        let counted = "select relname, (select count(*) from pg_attribute a where a.attrelid = c.oid) from pg_class c
            where relname in ('pg_namespace', 'pg_class') order by 1";
        let joined = "select c.relname, count(*) from pg_class c join pg_attribute a on a.attrelid = c.oid
            where c.relname in ('pg_namespace', 'pg_class') group by 1 order by 1";
        let counts = query_rows(counted).await.unwrap();
        assert_eq!(counts.len(), 2);
        assert_eq!(counts, query_rows(joined).await.unwrap());
        let named = "select relname, (select nspname from pg_namespace n where n.oid = c.relnamespace) from pg_class c
            where relname in ('pg_class', 'tables') order by 1";
        assert_eq!(query_rows(named).await.unwrap(), ["pg_class|pg_catalog", "tables|information_schema"]);
        for (condition, found) in [("true", "select count(*) > 0 from pg_tables"), ("false", "select false")] {
            let exists = format!("select exists(select 1 from pg_tables where {condition})");
            assert_eq!(query_rows(&exists).await.unwrap(), query_rows(found).await.unwrap());
        }
        let each = "select exists(select 1 from pg_attribute a where a.attrelid = c.oid),
            not exists(select 1 from pg_namespace n where n.oid = c.relnamespace) from pg_class c
            where relname = 'pg_class'";
        assert_eq!(query_rows(each).await.unwrap(), ["true|false"]);
    }

    #[tokio::test]
    async fn correlated_subqueries_return_a_result_or_an_error_instead_of_null() {
        let of_class = |subquery: &str| format!("select ({subquery}) from pg_class c where relname = 'pg_class'");
        let many = of_class("select attname from pg_attribute a where a.attrelid = c.oid");
        assert_eq!(query_rows(&many).await.unwrap_err().code, "21000");
        let limited = of_class("select attname from pg_attribute a where a.attrelid = c.oid order by attnum limit 1");
        assert_eq!(query_rows(&limited).await.unwrap(), ["oid"]);
        let unequal = of_class("select count(*) > 0 from pg_namespace n where n.oid < c.oid");
        assert_eq!(query_rows(&unequal).await.unwrap(), ["true"]);
        assert_eq!(query_rows("select array(select relname from pg_class)").await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn the_column_query_of_psql_is_supported() {
        let columns = "SELECT a.attname, pg_catalog.format_type(a.atttypid, a.atttypmod),
              (SELECT pg_catalog.pg_get_expr(d.adbin, d.adrelid, true) FROM pg_catalog.pg_attrdef d
               WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum AND a.atthasdef),
              a.attnotnull,
              (SELECT c.collname FROM pg_catalog.pg_collation c, pg_catalog.pg_type t
               WHERE c.oid = a.attcollation AND t.oid = a.atttypid AND a.attcollation <> t.typcollation) AS attcollation
            FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_class r ON a.attrelid = r.oid
            WHERE r.relname = 'pg_namespace' AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum";
        let rows = query_rows(columns).await.unwrap();
        assert!(rows.iter().any(|row| row.starts_with("nspname|")), "{rows:?}");
        assert!(rows.iter().all(|row| row.split('|').nth(2) == Some("null") && row.ends_with("|null")), "{rows:?}");
    }
}
