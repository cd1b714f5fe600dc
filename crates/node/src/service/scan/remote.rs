//! Runs the scan of a remote shard on the node that holds it, because only that node has the shard's property indexes.

use galoo_proto::{
    Keyspace, Seq, ShardId,
    data::{ScanGameRequest, ScanResponse},
    peer::FindEventsRequest,
};
use galoo_storage::{Error, view::RemoteLocation};
use tonic::Status;

use super::{Pager, Pages, direction, filter::scanned, scan, scan_shard};
use crate::{LocalNode, NodeError, Reads, cluster::replication::DriverError};

/// Like [`scan_shard`], for a shard in a read snapshot on another node. Blocks.
pub(super) fn find_events(
    pager: &mut Pager<'_>,
    local: &LocalNode,
    (shard, at): (ShardId, RemoteLocation),
    after: Option<Seq>,
    request: &ScanGameRequest,
    cursor: impl Fn(Seq) -> Vec<u8>,
) -> Result<bool, NodeError> {
    let peer = local
        .transport()
        .peer(at.node)
        .ok_or(NodeError::Unavailable { shard, reason: DriverError::REPLICAS_UNREACHABLE })?;
    let failed = |status: Status| Error::Remote(format!("remote read on {} failed: {}", at.node, status.message()));
    let request = FindEventsRequest {
        snapshot_id: at.snapshot_id,
        keyspace: at.keyspace.0,
        after_seq: after.map(|seq| seq.0),
        scan: Some(ScanGameRequest { limit: pager.left, cursor: Vec::new(), ..request.clone() }),
    };
    let mut pages = local.runtime().block_on(peer.find_events(request)).map_err(failed)?;

    let sink = pager.sink;
    loop {
        let next = local.runtime().block_on(async {
            tokio::select! {
                page = pages.message() => Some(page),
                () = sink.closed() => None,
            }
        });
        let Some(page) = next else { return Ok(false) };
        // Only a page without a cursor marks the end, so a broken scan cannot pass for a complete one.
        let page = page.map_err(failed)?.ok_or_else(|| failed(Status::unavailable("the scan was interrupted")))?;
        let ScanResponse { events, cursor: resumes_at, .. } = page;
        for event in events {
            if !pager.push(event, |event| cursor(Seq(event.seq))) {
                return Ok(false);
            }
        }
        if resumes_at.is_empty() {
            return Ok(true);
        }
    }
}

impl Reads {
    /// Scans one shard of a read snapshot that this node holds for another node.
    pub(crate) fn find_served_events(&self, request: FindEventsRequest) -> Result<Pages, NodeError> {
        let FindEventsRequest { snapshot_id, keyspace, after_seq, scan: requested } = request;
        let ScanGameRequest { filter, projection, newest_first, limit, .. } = requested.unwrap_or_default();
        let (filter, columns) = scanned(filter, projection.as_ref())?;
        let view = self.served_views(snapshot_id, &[Keyspace(keyspace)])?.remove(0);
        Ok(scan(move |sink| {
            let mut pager = Pager::new(sink, limit);
            let cursor = |seq: Seq| seq.0.to_be_bytes().to_vec();
            if scan_shard(&mut pager, &view, after_seq.map(Seq), &filter, &columns, direction(newest_first), cursor)? {
                pager.flush(Vec::new());
            }
            Ok(())
        }))
    }
}
