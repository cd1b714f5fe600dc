//! Opens a node's storage and its connections, and starts the Raft thread with the meta group.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, AtomicU64},
};

use galoo_cluster::{
    META_GROUP,
    machine::{META_KEYSPACE, Machine, MetaMachine},
};
use galoo_consensus::{
    GroupId,
    log_store::{GroupRecord, LogStore, shared::SharedLog},
    members::Members,
    raft_loop::Timing,
};
use galoo_proto::{ClusterVersion, Keyspace, NodeId, ShardId};
use galoo_storage::shard::keyspace_of_child;
use tokio::sync::{mpsc, watch};

use crate::{
    LocalNode, NodeHandle, blocking,
    cluster::{
        placement::location,
        replication::{Driver, Options, StateEvent, Store, transfer},
    },
    config::Memory,
    lifecycle::{data_dir::Identity, old_peers},
    node::KEYSPACES_PER_GROUP,
    runtime::{
        query_limit::QueryLimit,
        resources::{backlog::CompactionBacklog, disk::Disk, memory::Memtables},
        throttle::Throttle,
    },
    transport::Transport,
};

impl LocalNode {
    /// Opens the log, the segment files and the meta group, in that order. No shard is open yet.
    ///
    /// Also returns the events of the apply threads, which [`crate::Transfers`] must follow.
    pub(crate) async fn open(
        node_handle: &NodeHandle,
        identity: Identity,
        found: Vec<(NodeId, String)>,
    ) -> anyhow::Result<(Arc<Self>, mpsc::UnboundedReceiver<StateEvent>)> {
        let config = node_handle.config().clone();
        let engine = node_handle.engine().clone();
        let disk = Arc::new(Disk::new(&config.data_dir, config.disk_reserve_bytes));
        let memtables = Memtables::new(engine.clone(), config.memory.memtables);
        let log = Arc::new(SharedLog::open(&node_handle.dir().join("log"), config.log_bytes)?);
        let Memory { segment_pages, segment_readers, .. } = config.memory;
        let (files, cold) = crate::cold::open_files(&config, &identity)?;
        let files = files.with_pages(segment_pages - config.memory.state_columns());
        let files = Arc::new(files.with_readers(segment_readers));
        node_handle.dir().sync()?;

        let records = log.groups()?;
        let keyspace_of = |(_, record): &(GroupId, GroupRecord)| record.keyspace;
        // Child shards of splits use a separate range of keyspace ids.
        let numbered = records.iter().map(keyspace_of).filter(|keyspace| *keyspace < keyspace_of_child(ShardId(0)).0);
        let next_keyspace = AtomicU64::new(numbered.max().unwrap_or(META_KEYSPACE.0) + KEYSPACES_PER_GROUP);
        let stored_meta_keyspace = records.iter().find(|(group, _)| *group == GroupId(META_GROUP)).map(keyspace_of);
        let meta_keyspace = stored_meta_keyspace.map_or(META_KEYSPACE, Keyspace);

        // Open the meta state and remove orphans in parallel, because both take longer with more shards.
        let meta_engine = engine.clone();
        let opening = blocking(move || MetaMachine::open(meta_engine, meta_keyspace));
        transfer::remove_orphans(&engine, &files, &records)?;
        let (machine, meta) = opening.await??;

        let me = identity.node();
        let addr = match &config.grpc_advertised {
            Some(advertised) => advertised.clone(),
            None => location::own_addr(&meta.borrow(), me, config.grpc).await,
        };
        let nodes = location::addrs(&meta.borrow());
        // Up to here, the node has written nothing that would keep the release of its data from starting again.
        if identity.version() < ClusterVersion::OLDEST {
            let state = meta.borrow().clone();
            let others = nodes.iter().chain(&found).filter(|(node, _)| *node != me && !state.was_removed(*node));
            let addrs: Vec<String> = others.map(|(_, addr)| addr.clone()).collect();
            old_peers::check_members(addrs, &identity.cluster_id, &config.security).await?;
        }
        let lineage = node_handle.begin_run(&identity, &log, nodes).await?;
        let security = config.security.clone();
        let supervisor = node_handle.supervisor();
        let cluster_id = identity.cluster_id.clone();
        let transport = Arc::new(Transport::with_lineage(cluster_id, me, addr, lineage, security, supervisor.clone()));
        transport.set_nodes(location::addrs(&meta.borrow()));
        transport.found(found);

        let throttle = Arc::new(Throttle::new(config.background_bytes_per_second));
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let query_limit = Arc::new(QueryLimit::new(config.query_cpu_percent_min, config.write_p99_target, cpus));
        let timing = Timing { seed: rand::random(), epoch: rand::random(), ..Timing::default() };
        let (moves, state_events) = mpsc::unbounded_channel();
        let store = Arc::new(Store::new(engine.clone(), files.clone(), moves));
        let options = Options { apply_threads: config.apply_threads, log_bytes: config.log_bytes };
        let driver = Driver::start(me.0, log.clone(), timing, options, transport.clone(), store.clone(), disk.clone())?;
        // The node leads only after its clock has been checked.
        driver.set_may_lead(false);

        // A node admitted after bootstrap has records of the other nodes only, and joins the meta group without voters.
        let is_first = meta.borrow().node(me).is_some();
        let voters = meta.borrow().nodes().map(|node| node.id).filter(|_| is_first).collect();
        let record = GroupRecord { keyspace: meta_keyspace.0, members: Members::voting(voters), ..Default::default() };
        driver.open(GroupId(META_GROUP), Some(record), Machine::Meta(Box::new(machine))).await?;

        let local = Self {
            keyless_clients: Default::default(),
            recorded_version: AtomicU32::new(identity.version().number()),
            compaction_backlog: CompactionBacklog::new(config.backlog_bytes),
            memory_budget: node_handle.memory_budget().clone(),
            watchdog: crate::Watchdog::new(config.process_bytes_max, config.release_freed_memory),
            identity,
            config,
            engine,
            log,
            files,
            cold,
            transport,
            driver,
            store,
            next_keyspace,
            meta,
            router: watch::Sender::default(),
            runtime: tokio::runtime::Handle::current(),
            supervisor,
            throttle,
            query_limit,
            disk,
            memtables,
            health: Default::default(),
            removed: AtomicBool::new(false),
            engine_corruption: watch::Sender::new(None),
        };
        Ok((Arc::new(local), state_events))
    }
}
