//! The wire encoding of a scan: the snapshot, the shards, and the columns and filters to read.

use std::{fmt, sync::Arc};

use datafusion::{
    error::{DataFusionError, Result},
    execution::TaskContext,
    physical_plan::ExecutionPlan,
};
use datafusion_proto::physical_plan::{PhysicalExtensionCodec, PhysicalProtoConverterExtension};
use galoo_proto::{Hlc, Keyspace, peer::TableScan};
use galoo_storage::view::View;
use prost::Message;

use super::Cluster;
use crate::{
    external,
    tables::scan::{self, TableExec},
};

/// Encodes scans of another node's shards, and decodes scans of snapshots that this node serves.
pub(super) struct ScanCodec(pub(super) Arc<dyn Cluster>);

impl fmt::Debug for ScanCodec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScanCodec")
    }
}

/// Maximum number of partitions that another node may request for one scan.
const PARTITIONS_MAX: u32 = 1_024;

impl PhysicalExtensionCodec for ScanCodec {
    fn try_decode(
        &self,
        bytes: &[u8],
        _: &[Arc<dyn ExecutionPlan>],
        _: &TaskContext,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let scan = TableScan::decode(bytes).map_err(|error| DataFusionError::External(Box::new(error)))?;
        let table = scan.table.ok_or_else(|| DataFusionError::Plan("the scan names no table".to_owned()))?;
        let keyspaces: Vec<_> = scan.keyspaces.iter().copied().map(Keyspace).collect();
        let mut views = self.0.served(scan.cut, &keyspaces).map_err(external)?;
        if let Some(read_hlc) = scan.read_hlc {
            views = views.into_iter().map(|view| view.at(Hlc(read_hlc))).collect();
        }
        let partitions = scan.partitions.min(PARTITIONS_MAX) as usize;
        let rows_max = scan.rows_max.and_then(|rows| usize::try_from(rows).ok());
        Ok(Arc::new(scan::read(&Arc::new(table), &views.into(), partitions, rows_max)?))
    }

    fn try_encode(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        bytes: &mut Vec<u8>,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        let table = plan.downcast_ref::<TableExec>();
        let of_one_cut = table.and_then(|table| Some((table, table.shards()?)));
        let Some((table, shards)) = of_one_cut else {
            return Err(DataFusionError::Internal(format!("cannot encode {}: not a shard scan", plan.name())));
        };
        let remote_location: Vec<_> = shards.views.iter().filter_map(View::remote_location).collect();
        let Some(first) = remote_location.first().filter(|_| remote_location.len() == shards.views.len()) else {
            return Err(DataFusionError::Internal("cannot send a scan of local shards to another node".to_owned()));
        };
        let scan = TableScan {
            cut: first.snapshot_id,
            keyspaces: remote_location.iter().map(|shard| shard.keyspace.0).collect(),
            partitions: u32::try_from(shards.partitions).unwrap_or(PARTITIONS_MAX),
            rows_max: table.fetch().map(|rows| rows as u64),
            // A shard with a later read time has it from its own timestamps, which the other node sees too.
            read_hlc: shards.views.iter().map(|view| view.read_time().0).min(),
            table: Some(shards.table.as_ref().clone()),
        };
        scan.encode(bytes).map_err(|error| DataFusionError::External(Box::new(error)))
    }
}
