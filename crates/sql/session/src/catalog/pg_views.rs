//! The `pg_catalog` schema: the tables of `datafusion-pg-catalog`, plus the views that it lacks.
//!
//! The added views describe a running server, such as its settings, locks and sessions. Tools often join them without
//! needing their rows, so most exist but are empty. This module also wraps `public`: as in Postgres, a name that is not
//! a table of the game is looked up in `pg_catalog`.

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use datafusion::{
    arrow::datatypes::DataType,
    catalog::{SchemaProvider, TableProvider},
    common::ScalarValue,
    datasource::{ViewTable, provider_as_source},
    error::Result,
    logical_expr::{Expr, LogicalPlanBuilder, ident, lit},
};

use crate::{
    access::Access,
    activity::{Activity, Session},
    boxed::forward_async,
    catalog::{
        OWNER,
        objects::Objects,
        pg_proc,
        relation::{Relation, Row, table_of},
    },
};

/// The views and their columns. The `relation` module defines the type prefixes, such as `#`.
const VIEWS: &[Relation] = &[
    (
        "pg_settings",
        &[
            "name",
            "setting",
            "unit",
            "category",
            "short_desc",
            "extra_desc",
            "context",
            "vartype",
            "source",
            "min_val",
            "max_val",
            "enumvals",
            "boot_val",
            "reset_val",
            "sourcefile",
            "#sourceline",
            "pending_restart",
        ],
    ),
    // The crate's `pg_index` and `pg_constraint` store column lists as text, which cannot be unnested.
    (
        "pg_index",
        &[
            "#indexrelid",
            "#indrelid",
            "#indnatts",
            "#indnkeyatts",
            "?indisunique",
            "?indnullsnotdistinct",
            "?indisprimary",
            "?indisexclusion",
            "?indimmediate",
            "?indisclustered",
            "?indisvalid",
            "?indcheckxmin",
            "?indisready",
            "?indislive",
            "?indisreplident",
            "@indkey",
            "@indcollation",
            "@indclass",
            "@indoption",
            "indexprs",
            "indpred",
        ],
    ),
    (
        "pg_constraint",
        &[
            "#oid",
            "#tableoid",
            "conname",
            "#connamespace",
            "contype",
            "?condeferrable",
            "?condeferred",
            "?convalidated",
            "#conrelid",
            "#contypid",
            "#conindid",
            "#conparentid",
            "#confrelid",
            "confupdtype",
            "confdeltype",
            "confmatchtype",
            "?conislocal",
            "#coninhcount",
            "?connoinherit",
            "@conkey",
            "@confkey",
            "@conpfeqop",
            "@conppeqop",
            "@conffeqop",
            "@confdelsetcols",
            "@conexclop",
            "conbin",
        ],
    ),
    ("pg_user", &["usename", "#usesysid", "usecreatedb", "usesuper", "userepl", "usebypassrls", "passwd", "valuntil"]),
    ("pg_group", &["groname", "#grosysid", "grolist"]),
    ("pg_shadow", &["usename", "#usesysid", "usecreatedb", "usesuper", "passwd"]),
    ("pg_indexes", &["schemaname", "tablename", "indexname", "tablespace", "indexdef"]),
    ("pg_sequences", &["schemaname", "sequencename", "sequenceowner", "data_type"]),
    ("pg_rules", &["schemaname", "tablename", "rulename", "definition"]),
    ("pg_policies", &["schemaname", "tablename", "policyname", "permissive", "roles", "cmd", "qual", "with_check"]),
    ("pg_stats", &["schemaname", "tablename", "attname", "inherited", "null_frac", "avg_width", "n_distinct"]),
    (
        "pg_stat_activity",
        &[
            "#datid",
            "datname",
            "#pid",
            "#usesysid",
            "usename",
            "application_name",
            "client_addr",
            "client_hostname",
            "#client_port",
            "~backend_start",
            "~xact_start",
            "~query_start",
            "~state_change",
            "wait_event_type",
            "wait_event",
            "state",
            "backend_xid",
            "backend_xmin",
            "query",
            "backend_type",
        ],
    ),
    (
        "pg_stat_all_tables",
        &["#relid", "schemaname", "relname", "#seq_scan", "#idx_scan", "#n_live_tup", "#n_dead_tup"],
    ),
    ("pg_stat_user_indexes", &["#relid", "#indexrelid", "schemaname", "relname", "indexrelname", "#idx_scan"]),
    ("pg_stat_database", &["#datid", "datname", "#numbackends", "#xact_commit", "#xact_rollback"]),
    ("pg_statio_user_tables", &["#relid", "schemaname", "relname", "#heap_blks_read", "#heap_blks_hit"]),
    ("pg_stat_replication", &["#pid", "usename", "application_name", "client_addr", "state"]),
    ("pg_stat_ssl", &["#pid", "ssl", "version", "cipher", "#bits"]),
    (
        "pg_locks",
        &[
            "locktype",
            "#database",
            "#relation",
            "#page",
            "virtualxid",
            "transactionid",
            "#classid",
            "#objid",
            "virtualtransaction",
            "#pid",
            "mode",
            "granted",
            "fastpath",
        ],
    ),
    ("pg_prepared_statements", &["name", "statement", "prepare_time", "parameter_types", "from_sql"]),
    ("pg_prepared_xacts", &["transaction", "gid", "prepared", "owner", "database"]),
    ("pg_cursors", &["name", "statement", "is_holdable", "is_binary", "is_scrollable", "creation_time"]),
    ("pg_available_extensions", &["name", "default_version", "installed_version", "comment"]),
    ("pg_timezone_names", &["name", "abbrev", "utc_offset", "is_dst"]),
    ("pg_timezone_abbrevs", &["abbrev", "utc_offset", "is_dst"]),
    ("pg_parameter_acl", &["#oid", "parname", "paracl"]),
    ("pg_transform", &["#oid", "#trftype", "#trflang", "trffromsql", "trftosql"]),
];

/// Columns that tools query but the crate's tables lack. They are always null, and are integers (`#`) or text lists.
const MORE_COLUMNS: &[Relation] = &[
    ("pg_class", &["relacl", "reloptions", "#tableoid"]),
    ("pg_collation", &["colliculocale"]),
    ("pg_language", &["#tableoid"]),
    ("pg_namespace", &["#tableoid"]),
    ("pg_opclass", &["#tableoid"]),
    ("pg_operator", &["#tableoid"]),
    ("pg_opfamily", &["#tableoid"]),
    ("pg_proc", &["#tableoid"]),
    ("pg_rewrite", &["#tableoid"]),
    ("pg_trigger", &["#tableoid"]),
    ("pg_type", &["#tableoid"]),
];

fn with_more_columns(name: &str, table: Arc<dyn TableProvider>, more: &[&str]) -> Result<Arc<dyn TableProvider>> {
    let present = table.schema();
    let scan = LogicalPlanBuilder::scan(name, provider_as_source(table), None)?;
    let mut columns: Vec<Expr> = present.fields().iter().map(|field| ident(field.name())).collect();
    columns.extend(more.iter().filter_map(|column| {
        let (name, null) = match column.strip_prefix('#') {
            Some(name) => (name, ScalarValue::Int32(None)),
            None => (*column, ScalarValue::new_null_list(DataType::Utf8, true, 1)),
        };
        present.field_with_name(name).is_err().then(|| lit(null).alias(name))
    }));
    Ok(Arc::new(ViewTable::new(scan.project(columns)?.build()?, None)))
}

/// `pg_catalog` as one connection sees it.
#[derive(Debug)]
pub(crate) struct PgCatalog {
    pub(crate) tables: Arc<dyn SchemaProvider>,
    pub(crate) objects: Arc<Objects>,
    pub(crate) settings: Vec<(String, String)>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) access: Access,
}

impl PgCatalog {
    fn rows(&self, view: &str) -> Vec<Row> {
        match view {
            "pg_settings" => self
                .settings
                .iter()
                .map(|(name, value)| {
                    let fixed =
                        [("category", "Galoo"), ("context", "user"), ("vartype", "string"), ("source", "default")];
                    let mut row: Row = fixed.map(|(column, value)| (column, value.to_owned())).to_vec();
                    row.extend([("name", name.clone()), ("setting", value.clone()), ("reset_val", value.clone())]);
                    row
                })
                .collect(),
            "pg_stat_activity" => self.access.visible_sessions(self.activity.sessions()).iter().map(row_of).collect(),
            "pg_user" => vec![vec![("usename", OWNER.to_owned()), ("#usesysid", "10".to_owned())]],
            other => self.objects.rows(other),
        }
    }

    /// Implements [`SchemaProvider::table`].
    async fn find_table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        if let Some((name, columns)) = VIEWS.iter().find(|(view, _)| *view == name) {
            return table_of(columns, &self.rows(name)).map(Some);
        }
        let table = match name {
            "pg_proc" => Some(pg_proc::table()?),
            "pg_class" | "pg_attribute" => Some(self.objects.corrected(self.tables.as_ref(), name).await?),
            _ => self.tables.table(name).await?,
        };
        match (table, MORE_COLUMNS.iter().find(|(table, _)| *table == name)) {
            (Some(table), Some((_, more))) => with_more_columns(name, table, more).map(Some),
            (table, _) => Ok(table),
        }
    }
}

/// Returns a connection's row in `pg_stat_activity`.
fn row_of(session: &Session) -> Row {
    let micros = |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros().to_string();
    let mut row = vec![
        ("datname", session.database.clone()),
        ("#pid", session.pid.to_string()),
        ("usename", session.user.clone()),
        ("application_name", session.application.clone()),
        ("client_addr", session.client.ip().to_string()),
        ("#client_port", session.client.port().to_string()),
        ("~backend_start", micros(session.connected_at)),
        ("backend_type", "client backend".to_owned()),
    ];
    let state = match &session.statement {
        Some(statement) if statement.duration.is_none() => "active",
        _ => "idle",
    };
    row.push(("state", state.to_owned()));
    if let Some(statement) = &session.statement {
        let changed_at = statement.began_at + statement.duration.unwrap_or_default();
        row.extend([("query", statement.text.clone()), ("~query_start", micros(statement.began_at))]);
        row.push(("~state_change", micros(changed_at)));
    }
    row
}

impl SchemaProvider for PgCatalog {
    fn table_names(&self) -> Vec<String> {
        let mut names = self.tables.table_names();
        names.extend(VIEWS.iter().map(|(name, _)| (*name).to_owned()));
        names.sort();
        names.dedup();
        names
    }

    forward_async!(fn table<'a>(name: &'a str) -> Result<Option<Arc<dyn TableProvider>>> => PgCatalog::find_table);

    fn table_exist(&self, name: &str) -> bool {
        VIEWS.iter().any(|(view, _)| *view == name) || self.tables.table_exist(name)
    }
}

/// The `public` schema, with a fallback to `pg_catalog` for names that start with `pg_`.
#[derive(Debug)]
pub(crate) struct Public {
    pub(crate) tables: Arc<dyn SchemaProvider>,
    pub(crate) fallback: Arc<PgCatalog>,
}

impl Public {
    /// Implements [`SchemaProvider::table`].
    async fn find_table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        match self.tables.table(name).await? {
            None if name.starts_with("pg_") => self.fallback.table(name).await,
            table => Ok(table),
        }
    }
}

impl SchemaProvider for Public {
    fn table_names(&self) -> Vec<String> {
        self.tables.table_names()
    }

    forward_async!(fn table<'a>(name: &'a str) -> Result<Option<Arc<dyn TableProvider>>> => Public::find_table);

    fn table_exist(&self, name: &str) -> bool {
        self.tables.table_exist(name) || (name.starts_with("pg_") && self.fallback.table_exist(name))
    }
}
