//! Protocol-neutral SQL in the Postgres dialect: sessions, planning, the catalog, DDL and `COPY`.
//!
//! A database is a game. Each statement gets its own DataFusion context from the [`SqlBackend`], over one
//! read snapshot, and returns a stream of record batches. This crate has no socket or message
//! code.
//!
//! A protocol without connection state calls [`Queries`]. A protocol with sessions uses the steps directly:
//! [`parse::statements`], [`plan::plan`] and [`plan::execute`].
//!
//! | module | responsibility |
//! |---|---|
//! | [`parse`] | text to statements |
//! | `search_path`, `trees` | the schemas of unqualified names; the queries that writes and exports stand for |
//! | [`session`] | settings and transaction state of one connection; utility statements |
//! | [`transaction`] | isolation levels and the snapshot of a transaction |
//! | [`plan`] | planning and execution; plan caching and coalescing of identical queries |
//! | [`copy`] | `COPY` options and exports to files |
//! | [`mod@write`] | `INSERT`, `COPY FROM`, temporary tables and lookup tables |
//! | `definitions` | views, schemas and comments, and a transaction's edits to them |
//! | [`pipes`] | statements about topics, sources, sinks and alerts |
//! | [`ingest`] | statements about event types, ingest rules and the quarantine |
//! | [`access`] | logins, the permissions of statements, revocation and audit entries |
//! | [`activity`] | the registry of connections, running statements and slow statements |
//! | [`cancel`] | cancellation errors and deadlines |
//! | `columns` | names and types of result columns |
//! | `catalog` | `pg_catalog` and `information_schema` |
//! | `functions` | Postgres functions that DataFusion lacks |
//! | `queries` | the stateless query interface |
//! | `json_query` | one-statement sessions with JSON results, for the HTTP API |
//! | `backend` | [`SqlBackend`] and its implementation over a node: DDL, system tables, Iceberg publishing |
//! | `shared` | state that the sessions of one protocol share |
//! | `boxed` | boxed futures that keep type checking fast |
//! | `config` | limits |
//! | `error` | [`SqlError`] and the mapping to SQLSTATE codes |

pub mod access;
pub mod activity;
mod backend;
mod boxed;
pub mod cancel;
mod catalog;
mod columns;
mod config;
pub mod copy;
mod definitions;
mod error;
mod functions;
pub mod ingest;
mod json_query;
pub mod parse;
pub mod pipes;
pub mod plan;
mod queries;
mod scalars;
mod search_path;
pub mod session;
mod shared;
pub mod transaction;
mod trees;
pub mod write;

pub use galoo_pgtypes::sqlstate;

pub use crate::{
    activity::Activity,
    backend::{
        Defined, NodeCluster, NodeSql, SessionRequest, SnapshotScope, SqlBackend, pipe_host, publish, summarizer,
        warmer,
    },
    catalog::EMPTY_DATABASES,
    columns::Columns,
    config::{PgLimits, QueryConfig},
    error::SqlError,
    functions::to_char::to_char,
    json_query::{JsonQueries, JsonStatement},
    parse::plain_form,
    queries::{Queries, QueryCaller, QueryDescription, TableInfo},
    shared::Shared,
    write::run_jobs,
};
