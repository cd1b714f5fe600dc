//! Scans of [large tables](galoo_storage::large_table).
//!
//! A table's parts never change, except by erasure, so a scan does not need the statement's read snapshot. It opens
//! its own views, which also have the parts that its transaction has written since that snapshot.

use std::sync::Arc;

use arrow::{array::RecordBatch, datatypes::SchemaRef};
use datafusion::{
    catalog::{Session, TableProvider},
    common::internal_datafusion_err,
    error::Result,
    logical_expr::{Expr, TableType},
    physical_plan::{ExecutionPlan, streaming::PartitionStream},
};
use futures::{FutureExt, future::BoxFuture};
use galoo_proto::large_table::{Block, TablePart};
use galoo_storage::{
    large_table::{RowSet, decode_block},
    view::{Batches, View},
};

use crate::{
    external,
    tables::{
        provider_methods::{ScanFuture, ready_scan},
        scan::TableExec,
        stream::Partition,
    },
};

/// The future of views of all shards of a game.
pub type ViewsFuture = BoxFuture<'static, Result<Vec<View>>>;

/// The session extension that opens views of the session's game. It fails unless they have the parts with the given ids.
pub struct PartViews(pub Box<dyn Fn(Vec<u64>) -> ViewsFuture + Send + Sync>);

/// A table whose rows are in the shards.
#[derive(Debug)]
pub struct LargeTable {
    /// The table's columns. A further column, if any, is an `Int64` with the [row ids](decode_block).
    pub schema: SchemaRef,
    /// The table's parts.
    pub parts: Vec<TablePart>,
}

/// The description of a scan, which its partitions share.
struct Scan {
    schema: SchemaRef,
    columns: Vec<usize>,
    /// The id and the deleted rows of each part.
    parts: Vec<(u64, RowSet)>,
}

/// The batches of one shard.
struct ShardBatches {
    scan: Arc<Scan>,
    view: View,
    /// The index of the current part.
    part: usize,
    page: std::vec::IntoIter<Block>,
    /// The position of the current part's next page.
    next_page: Option<u64>,
}

impl ShardBatches {
    fn new(scan: Arc<Scan>, view: View) -> Self {
        Self { scan, view, part: 0, page: Vec::new().into_iter(), next_page: Some(0) }
    }

    fn advance(&mut self) -> galoo_storage::Result<Option<RecordBatch>> {
        while let Some((id, deleted)) = self.scan.parts.get(self.part) {
            if let Some(block) = self.page.next() {
                return decode_block(&block, &self.scan.schema, &self.scan.columns, self.part, deleted).map(Some);
            }
            if let Some(from) = self.next_page {
                let (page, next_page) = self.view.table_blocks(*id, from)?;
                self.page = page.into_iter();
                self.next_page = next_page;
            } else {
                self.part += 1;
                self.next_page = Some(0);
            }
        }
        Ok(None)
    }
}

impl Iterator for ShardBatches {
    type Item = galoo_storage::Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().transpose()
    }
}

impl LargeTable {
    fn plan_scan(
        &self,
        session: &dyn Session,
        projection: Option<&Vec<usize>>,
        limit: Option<usize>,
    ) -> Result<ScanFuture<'static>> {
        let columns = projection.cloned().unwrap_or_else(|| (0..self.schema.fields().len()).collect());
        let schema = Arc::new(self.schema.project(&columns)?);
        let mut parts = Vec::new();
        for part in &self.parts {
            parts.push((part.id, RowSet::decode(&part.deleted).map_err(external)?));
        }
        let scan = Arc::new(Scan { schema, columns, parts });
        let rows: u64 = self.parts.iter().map(|part| u64::from(part.rows.saturating_sub(part.deleted_rows))).sum();
        let partitions_max = session.config().target_partitions().max(1);

        let source = session.config().get_extension::<PartViews>();
        let source = source.ok_or_else(|| internal_datafusion_err!("this session cannot read large tables"))?;
        let views = (source.0)(self.parts.iter().map(|part| part.id).collect());
        Ok(views.map(move |views| execution_plan(&scan, &views?, partitions_max, rows, limit)).boxed())
    }
}

fn execution_plan(
    scan: &Arc<Scan>,
    views: &[View],
    partitions_max: usize,
    rows: u64,
    limit: Option<usize>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let mut partitions: Vec<Arc<dyn PartitionStream>> = Vec::new();
    for shards in views.chunks(views.len().div_ceil(partitions_max).max(1)) {
        let shards = shards.to_vec();
        let shared = scan.clone();
        partitions.push(Arc::new(Partition::new(scan.schema.clone(), "large table".to_owned(), move |_| {
            let scan = shared.clone();
            let batches = shards.clone().into_iter().flat_map(move |view| ShardBatches::new(scan.clone(), view));
            Ok(Box::new(batches) as Batches)
        })));
    }
    let details = format!("large table, parts={}", scan.parts.len());
    let details = Arc::new(move || details.clone());
    let exec = TableExec::new(scan.schema.clone(), partitions, None, limit, details, Arc::default())?;
    Ok(Arc::new(exec.with_row_count(rows)))
}

impl TableProvider for LargeTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn scan<'table: 'future, 'session: 'future, 'projection: 'future, 'filters: 'future, 'future>(
        &'table self,
        session: &'session dyn Session,
        projection: Option<&'projection Vec<usize>>,
        _: &'filters [Expr],
        limit: Option<usize>,
    ) -> ScanFuture<'future> {
        self.plan_scan(session, projection, limit).unwrap_or_else(|error| ready_scan(Err(error)))
    }
}
