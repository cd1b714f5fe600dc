//! Support for implementing the async methods of DataFusion's providers without `#[async_trait]`.
//!
//! The macro builds each method's future under lifetime where-clauses, where rustc does not use its global trait cache.
//! It then proves again for every method that `Expr`, `LogicalPlan` and every other type in the future is `Send`, which
//! is slow. The providers of this crate therefore spell out the signature that the macro would generate, and forward to
//! a function without where-clauses, whose proofs are cached. DataFusion's own providers do the same.

use std::{future, sync::Arc};

use datafusion::{catalog::TableProvider, error::Result, physical_plan::ExecutionPlan};
use futures::future::BoxFuture;

/// The future of `SchemaProvider::table`.
pub(crate) type TableFuture<'a> = BoxFuture<'a, Result<Option<Arc<dyn TableProvider>>>>;

/// The future of `TableProvider::scan`.
pub(crate) type ScanFuture<'a> = BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>>;

/// Returns a future that is ready with `plan`.
pub(crate) fn ready_scan(plan: Result<Arc<dyn ExecutionPlan>>) -> ScanFuture<'static> {
    Box::pin(future::ready(plan))
}

/// Defines `TableProvider::scan` as a call of the synchronous method `$method(projection, filters, limit)`.
macro_rules! forward_scan {
    ($method:ident) => {
        fn scan<'table: 'future, 'session: 'future, 'projection: 'future, 'filters: 'future, 'future>(
            &'table self,
            _: &'session dyn datafusion::catalog::Session,
            projection: Option<&'projection Vec<usize>>,
            filters: &'filters [datafusion::logical_expr::Expr],
            limit: Option<usize>,
        ) -> $crate::tables::provider_methods::ScanFuture<'future> {
            $crate::tables::provider_methods::ready_scan(self.$method(projection, filters, limit))
        }
    };
}

/// Defines `SchemaProvider::table` as a call of the method `$method(name)`, which returns a [`TableFuture`].
macro_rules! forward_table {
    ($method:ident) => {
        fn table<'schema: 'future, 'name: 'future, 'future>(
            &'schema self,
            name: &'name str,
        ) -> $crate::tables::provider_methods::TableFuture<'future> {
            self.$method(name)
        }
    };
}

pub(crate) use {forward_scan, forward_table};
