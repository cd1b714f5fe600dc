//! Snapshot transfer between simulated nodes: export and offer on the sender, fetch and install on the receiver.

use bytes::Bytes;
use galoo_cluster::driver::{self, Relocation};
use galoo_consensus::{
    GroupId, StateMachine,
    log_store::GroupRecord,
    raft_loop::{SnapshotFetch, SnapshotOffer},
};
use galoo_proto::{Keyspace, ShardId};
use galoo_storage::{
    compaction::destroy_keyspace,
    engine::{Direction, Family, WriteBatch},
    key,
    snapshot::Import,
};

use super::{
    Bug, Violation, World,
    network::{Endpoint, Packet},
    node::META,
};

/// Block sizes to draw from, so that a simulated shard takes anything from one block to many.
const BLOCK_BYTES: [usize; 4] = [2_000, 8_000, 32_000, 128_000];
const RETRY_MS: u64 = 400;
const TRIES_MAX: u64 = 6;

/// A fetched snapshot that is waiting to replace a replica's state.
pub(crate) struct Rebuild {
    pub(crate) group: GroupId,
    index: u64,
    pub(crate) keyspace: Keyspace,
    at: u64,
}

/// A snapshot that is being imported into a new keyspace.
pub(crate) struct SnapshotTransfer {
    from: u64,
    offer: u64,
    index: u64,
    pub(crate) keyspace: Keyspace,
    import: Import,
    request_at: u64,
    tries: u64,
}

impl World {
    /// Exports a snapshot of a group between two commands and offers it to followers.
    pub(crate) fn freeze(&mut self, at: usize, group: GroupId) -> Result<(), Violation> {
        let block_bytes = self.scenario_state.block_bytes_min.max(*self.rng.of(&BLOCK_BYTES));
        let node = &mut self.nodes[at];
        let number = node.disk.number();
        let Some(process) = &mut node.process else { return Ok(()) };
        let Some(machine) = process.machines.get(&group) else { return Ok(()) };
        if process.exports.values().any(|(of, _)| *of == group) {
            return Ok(());
        }
        let export =
            machine.export_snapshot(node.disk.engine.as_ref(), &node.disk.files).expect("engine read succeeds");
        let offer = SnapshotOffer { index: machine.applied(), data: Bytes::copy_from_slice(&number.to_le_bytes()) };
        if process.raft.offer(group, offer).is_err() {
            return Ok(());
        }
        process.exports.insert(number, (group, export.with_block_bytes(block_bytes)));
        self.check(at, group)
    }

    /// Rebuilds a random group's replica from another node, as after corruption. The snapshot is fetched immediately
    /// and installed after a random delay.
    pub(crate) fn rebuild(&mut self, at: usize, from: usize) {
        let delay = self.rng.next_below(8);
        let Some(process) = &self.nodes[from].process else { return };
        let groups: Vec<GroupId> = process.machines.keys().copied().collect();
        let group = groups[usize::try_from(self.rng.next_below(groups.len() as u64)).unwrap_or_default()];
        let (machine, disk) = (&process.machines[&group], &self.nodes[from].disk);
        let (export, index) =
            (machine.export_snapshot(disk.engine.as_ref(), &disk.files).expect("export succeeds"), machine.applied());
        let node = &mut self.nodes[at];
        let keyspace = Keyspace(node.disk.number());
        let files = (group != META).then(|| node.disk.files.clone());
        let export = export.with_block_bytes(*self.rng.of(&BLOCK_BYTES));
        let mut import = Import::new(node.disk.engine.clone(), keyspace, files).expect("the keyspace is empty");
        while let Some(cursor) = import.cursor().map(<[u8]>::to_vec) {
            import.take(&export.block(&cursor).expect("block read succeeds")).expect("the next block imports");
        }
        import.finish().expect("the snapshot is complete");
        let Some(process) = &mut node.process else { return };
        process.raft.retain_log_from(group, Some(index));
        process.rebuilds.push(Rebuild { group, index, keyspace, at: self.now + delay * 100 });
    }

    /// Replaces a replica's state with a fetched snapshot whose delay has passed.
    pub(crate) fn relocate(&mut self, at: usize) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        let Some(process) = &mut node.process else { return };
        let Some(Rebuild { group, index, keyspace, .. }) = process.rebuilds.pop_if(|rebuild| now >= rebuild.at) else {
            return;
        };
        let relocated = driver::relocate(&mut process.raft, node.disk.engine.as_ref(), group, index, keyspace);
        process.raft.retain_log_from(group, None);
        let Relocation::Done(unknown) = relocated.expect("log write succeeds") else {
            destroy_keyspace(&node.disk.engine, keyspace).expect("engine write succeeds");
            return;
        };
        process.proposals.retain(|ticket, _| !unknown.contains(ticket));
        process.exports.retain(|_, (of, _)| *of != group);
        // Raft redelivers all entries after the snapshot. The proposers of queued entries get no response.
        process.queue.retain(|(of, _)| *of != group);
        if group == META {
            // Metadata that is replayed after the rebuild must not be mistaken for current.
            process.current_from = process.current_from.max(process.machines[&META].applied());
        }
        process.applier().install(group, keyspace, index);
        process.raft.open(group, GroupRecord::default(), index).expect("the group opens");
        node.handle_events();
        self.trace.report.rebuilds += 1;
        self.trace.note(now, ("rebuilt", at, group.0, index));
        node.reconcile();
    }

    pub(crate) fn begin_transfer(&mut self, at: usize, group: GroupId, fetch: &SnapshotFetch) {
        self.trace.note(self.now, ("fetches", at, group.0, fetch.index));
        let node = &mut self.nodes[at];
        let keyspace = Keyspace(node.disk.number());
        let files = (group != META).then(|| node.disk.files.clone());
        let import = Import::new(node.disk.engine.clone(), keyspace, files).expect("the keyspace is empty");
        let offer = fetch.data.as_ref().try_into().map(u64::from_le_bytes).unwrap_or_default();
        let Some(process) = &mut node.process else { return };
        let transfer =
            SnapshotTransfer { from: fetch.from, offer, index: fetch.index, keyspace, import, request_at: 0, tries: 0 };
        assert!(
            process.transfers.insert(group, transfer).is_none(),
            "a snapshot transfer is already running for this group"
        );
    }

    /// Requests the next block of each transfer, and retries after a timeout.
    pub(crate) fn continue_transfers(&mut self, at: usize) {
        let Some(process) = &self.nodes[at].process else { return };
        let groups: Vec<GroupId> = process.transfers.keys().copied().collect();
        for group in groups {
            self.request_block(at, group);
        }
    }

    fn request_block(&mut self, at: usize, group: GroupId) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        let Some(process) = &mut node.process else { return };
        let Some(transfer) = process.transfers.get_mut(&group).filter(|transfer| now >= transfer.request_at) else {
            return;
        };
        transfer.tries += 1;
        if transfer.tries > TRIES_MAX {
            self.give_up(at, group);
            return;
        }
        transfer.request_at = now + RETRY_MS;
        let Some(cursor) = transfer.import.cursor().map(<[u8]>::to_vec) else { return };
        let (from, to) = (Endpoint::Node(node.id), Endpoint::Node(transfer.from));
        self.network.send(
            now,
            from,
            to,
            Packet::SnapshotRequest { group, offer: transfer.offer, cursor },
            &mut self.rng,
        );
    }

    fn give_up(&mut self, at: usize, group: GroupId) {
        self.trace.note(self.now, ("abandons fetch", at, group.0));
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else { return };
        if let Some(transfer) = process.transfers.remove(&group) {
            process.raft.abandon_fetch(group);
            destroy_keyspace(&node.disk.engine, transfer.keyspace).expect("engine write succeeds");
        }
    }

    /// Serves a block of an exported snapshot.
    pub(crate) fn serve_block(&mut self, at: usize, to: Endpoint, group: GroupId, offer: u64, cursor: Vec<u8>) {
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else { return };
        let block = process.exports.get(&offer).map(|(_, export)| export.block(&cursor).expect("block read succeeds"));
        if block.is_some() {
            process.raft.renew_offer(group);
        }
        let packet = Packet::SnapshotBlock { group, offer, cursor, block };
        self.network.send(self.now, Endpoint::Node(node.id), to, packet, &mut self.rng);
    }

    /// Imports a block of the snapshot that the sender identifies as `offer`.
    pub(crate) fn take_block(
        &mut self,
        at: usize,
        from: Endpoint,
        (group, offer): (GroupId, u64),
        cursor: &[u8],
        block: Option<Bytes>,
    ) {
        let is_corrupt = self.faults && self.rng.one_in(30);
        let bit = self.rng.next();
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else { return };
        let is_requested =
            |transfer: &SnapshotTransfer| Endpoint::Node(transfer.from) == from && transfer.offer == offer;
        let awaited = |transfer: &SnapshotTransfer| is_requested(transfer) && transfer.import.cursor() == Some(cursor);
        if !process.transfers.get(&group).is_some_and(awaited) {
            return;
        }
        let (Some(block), Some(transfer)) = (block, process.transfers.get_mut(&group)) else {
            self.give_up(at, group);
            return;
        };
        if is_corrupt {
            let mut corrupted = block.to_vec();
            let byte = usize::try_from(bit % corrupted.len() as u64).unwrap_or_default();
            corrupted[byte] ^= 1 << (bit >> 61);
            assert!(transfer.import.take(&corrupted).is_err(), "P7: a corrupt snapshot block was accepted");
            return;
        }
        transfer.import.take(&block).expect("the next block imports");
        (transfer.request_at, transfer.tries) = (0, 0);
        if transfer.import.cursor().is_some() {
            return;
        }
        let Some(transfer) = process.transfers.remove(&group) else { return };
        if self.bug == Bug::SnapshotWithoutProducers {
            let mut batch = WriteBatch::default();
            batch.delete_range(Family::Producers, key::keyspace_range(transfer.keyspace));
            node.disk.engine.write(batch).expect("engine write succeeds");
        }
        if self.bug == Bug::SnapshotWithoutTail {
            let range = key::keyspace_range(transfer.keyspace);
            let mut rows = node.disk.engine.rows(Family::Cells, &range.start..&range.end, Direction::Backward);
            let last = rows.as_mut().ok().and_then(|rows| rows.next().ok().flatten().map(|(key, _)| key.to_vec()));
            drop(rows);
            let mut batch = WriteBatch::default();
            last.into_iter().for_each(|key| batch.delete(Family::Cells, key));
            node.disk.engine.write(batch).expect("engine write succeeds");
        }
        let finished = match group {
            META => transfer.import.finish(),
            GroupId(shard) => transfer.import.finish_shard(ShardId(shard), transfer.index),
        };
        finished.expect("the snapshot is complete");
        process.raft.install(group, transfer.index, transfer.keyspace.0).expect("the group is open");
    }
}
