//! A node wired to its protocols and to SQL, with the threads that they run on.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, anyhow};
use futures::{FutureExt, future::select};
use galoo_flight::{QueryGate, QueryThreads};
use galoo_node::{
    ConnectionLimits, Node, NodeHandle, QueryMemory, Workers,
    transport::listener::{Listener, Protocol, keep_alive},
};
use galoo_query::{
    Spill,
    distributed::{self, Cluster},
};
use galoo_sql::{NodeCluster, NodeSql};
use thread_priority::{ThreadPriority, ThreadPriorityValue, set_current_thread_priority};
use tokio::{
    net::TcpListener,
    runtime::{Builder, Handle, Runtime},
    sync::watch,
    task::JoinSet,
};
use tracing::{debug, warn};

use crate::{
    config::{Config, Iceberg, Kafka, Redis},
    http_sql::HttpSql,
    telemetry,
};

/// How long a shutdown waits for running requests, and then for background tasks.
const STOP_WAIT: Duration = Duration::from_secs(10);
/// How long a shutdown waits for the query and background threads to release the node.
const THREADS_WAIT: Duration = Duration::from_secs(1);
/// The priority of background threads on a scale of 0 to 99, which is a niceness of 14 on Linux.
const BACKGROUND_PRIORITY: u8 = 12;
/// Maximum blocking threads of the request pool: Tokio's default of 512, plus one for each scan that may be stalled.
const REQUEST_BLOCKING_THREADS_MAX: usize = 512 + galoo_grpc::SCANS_MAX + galoo_http::STREAMS_MAX;

/// The thread pools of a server. They are separate so that a query or a compaction never blocks a write's thread.
pub struct Threads {
    queries: Pool,
    background: Pool,
    /// Dropped last: the other pools may be waiting for its tasks.
    requests: Runtime,
}

/// A runtime whose shutdown does not wait indefinitely for blocking tasks.
struct Pool {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Pool {
    fn new(runtime: Runtime) -> Self {
        Self { handle: runtime.handle().clone(), runtime: Some(runtime) }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // The last holder of the node closes RocksDB, which must not happen while the process exits.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(THREADS_WAIT);
        }
    }
}

impl Threads {
    /// Starts the pools. Create and drop them outside any async context.
    pub fn new() -> anyhow::Result<Self> {
        let runtime = |name: &str, on_start: fn(), stack_bytes: Option<usize>| {
            let mut builder = Builder::new_multi_thread();
            if let Some(bytes) = stack_bytes {
                builder.thread_stack_size(bytes);
            }
            let built = builder.thread_name(name).on_thread_start(on_start).enable_all().build();
            built.with_context(|| format!("cannot start the {name} threads"))
        };
        let mut requests = Builder::new_multi_thread();
        requests.thread_name("galoo").max_blocking_threads(REQUEST_BLOCKING_THREADS_MAX).enable_all();
        let requests = requests.build().context("cannot start the request threads")?;
        Ok(Self {
            requests,
            queries: Pool::new(runtime("sql", || (), Some(galoo_query::limits::STACK_BYTES))?),
            background: Pool::new(runtime("background", lower_priority, None)?),
        })
    }

    /// Runs a future on the pool that serves reads and writes. Call the methods of [`Server`] from here.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.requests.block_on(future)
    }
}

fn lower_priority() {
    let priority = ThreadPriorityValue::try_from(BACKGROUND_PRIORITY).map(ThreadPriority::Crossplatform);
    if let Ok(Err(error)) = priority.map(set_current_thread_priority) {
        debug!(?error, "cannot lower the priority of a background thread");
    }
}

/// A node with all its listeners. Call [`Server::open`], [`Server::start`] and finally [`Server::stop`].
pub struct Server {
    config: Config,
    node_handle: Arc<NodeHandle>,
    queries: Handle,
    background: Handle,
    query_gate: QueryGate,
    http_sql: Arc<HttpSql>,
    /// Bound by `open`, and served from `start` on.
    postgres: Option<TcpListener>,
    kafka: Option<(TcpListener, galoo_kafka::Config)>,
    redis: Option<(TcpListener, galoo_redis::Config)>,
    services: galoo_grpc::Services,
    /// The gRPC listener. It also serves the other nodes, so it ends after the rest.
    grpc: JoinSet<anyhow::Result<()>>,
    listeners: JoinSet<anyhow::Result<()>>,
    workers: Option<Workers>,
    stop: watch::Sender<bool>,
}

impl Server {
    /// Binds the ports, opens the data directory, and serves gRPC and HTTP. Clients get `UNAVAILABLE` until `start`
    /// returns.
    ///
    /// Port 0 picks a free port; the configuration of [`Server::node_handle`] has the bound addresses.
    pub async fn open(mut config: Config, threads: &Threads) -> anyhow::Result<Self> {
        let mut limits = ConnectionLimits::after_raising_open_files(&config.node.memory)
            .context("cannot read the limit on open files")?;
        let front = &mut config.queries.limits;
        front.handshakes_max = limits.postgres_handshakes;
        front.connections_max = front.connections_max.min(limits.postgres_sessions);
        let security = config.node.security.clone();
        let listener = |socket, protocol, limit| Listener::new(socket, protocol, limit, security.clone());
        // Ports come first: a node that cannot be reached must not open its data.
        let ingest = match &mut config.node.ingest {
            Some(addr) => Some(listener(bind("ingest", addr).await?, Protocol::Ingest, limits.reserve_ingest())),
            None => None,
        };
        let (mut kafka, mut redis) = (None, None);
        if let Some(Kafka { listen, advertise, auto_create_topics }) = &mut config.kafka {
            let (auto_create_topics, connections_max) = (*auto_create_topics, limits.reserve_protocol());
            kafka = Some((bind("Kafka", listen).await?, galoo_kafka::Config { auto_create_topics, connections_max }));
            config.node.kafka_advertised = Some(advertise.clone().unwrap_or((listen.ip().to_string(), listen.port())));
        }
        if let Some(Redis { listen, game }) = &mut config.redis {
            let (game, connections_max) = (game.clone(), limits.reserve_protocol());
            redis = Some((bind("Redis", listen).await?, galoo_redis::Config { game, connections_max }));
        }
        let grpc = listener(bind("gRPC", &mut config.node.grpc).await?, Protocol::Grpc, limits.grpc);
        let postgres = bind("the Postgres protocol", &mut config.node.pg).await?;
        let http = listener(bind("HTTP", &mut config.node.http).await?, Protocol::Http, limits.http);
        let metrics = telemetry::start_metrics()?;
        galoo_node::trace::log_requests_from(config.slow_request);
        let stop = watch::Sender::new(false);
        let node_handle = Arc::new(NodeHandle::open(config.node.clone(), stop.subscribe())?);
        let (query_gate, mut listeners) = (QueryGate::default(), JoinSet::new());
        let flight = galoo_flight::routes(node_handle.clone(), query_gate.clone());
        let routes = galoo_backup::add_routes(flight, &node_handle);
        let routes = routes.add_service(crate::debug::service::service(node_handle.clone(), &config));
        let services = galoo_grpc::Services::new(node_handle.clone(), routes)?;
        let grpc = JoinSet::from_iter([galoo_grpc::serve(services.clone(), grpc)]);
        if let Some(ingest) = ingest {
            let ingest = galoo_http::serve_ingest(node_handle.clone(), ingest, stopped(&stop).boxed());
            listeners.spawn(async { Ok(ingest.await?) });
        }
        let (origin, http_sql) = (config.http_allow_origin.clone(), Arc::new(HttpSql::default()));
        let web = services.clone();
        let rpc: galoo_http::RpcRunner =
            Arc::new(move |client, origin, request| Box::pin(web.clone().call_web(client, origin, request)));
        let http = galoo_http::serve(
            node_handle.clone(),
            http,
            metrics,
            origin,
            http_sql.clone(),
            rpc,
            stopped(&stop).boxed(),
        );
        listeners.spawn(async { Ok(http.await?) });
        let (queries, background) = (threads.queries.handle.clone(), threads.background.handle.clone());
        Ok(Self {
            config,
            node_handle,
            queries,
            background,
            query_gate,
            http_sql,
            postgres: Some(postgres),
            kafka,
            redis,
            services,
            grpc,
            listeners,
            workers: None,
            stop,
        })
    }

    /// Returns the node's lifecycle state and configuration.
    pub fn node_handle(&self) -> &Arc<NodeHandle> {
        &self.node_handle
    }

    /// Returns the configuration, with the bound addresses.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Waits until the node belongs to a cluster, starts it, and begins to serve clients.
    pub async fn start(&mut self) -> anyhow::Result<()> {
        let postgres = self.postgres.take().context("the server was already started")?;
        let node_handle = self.node_handle.clone();
        let node = tokio::select! {
            node = node_handle.start_node() => node?,
            failure = self.failed() => return Err(failure),
        };
        let sql = self.start_sql(&node, postgres)?;
        self.listeners.spawn(telemetry::prune_metrics(node.clone(), self.stop.subscribe()).map(Ok));
        self.workers = Some(Workers::spawn(&node, &self.background, Some(sql), &self.stop.subscribe()));
        if let Some((listener, config)) = self.kafka.take() {
            self.listeners.spawn(galoo_kafka::serve(node.clone(), listener, config, self.stop.subscribe()).map(Ok));
        }
        if let Some((listener, config)) = self.redis.take() {
            self.listeners.spawn(galoo_redis::serve(node.clone(), listener, config, self.stop.subscribe()).map(Ok));
        }
        self.node_handle.serve();
        Ok(())
    }

    /// Starts the query engine and serves it over the Postgres protocol, Flight SQL and HTTP. Also starts
    /// the pipes, whose alerts run queries.
    fn start_sql(&mut self, node: &Arc<Node>, postgres: TcpListener) -> anyhow::Result<Arc<dyn QueryMemory>> {
        let (config, threads) = (&self.config, &self.queries);
        let options = galoo_query::Options {
            memory_bytes_max: config.node.memory.queries,
            memory_bytes_each: config.queries.memory_bytes_each,
            partitions: galoo_query::partitions_for(config.node.cores, config.queries.memory_bytes_each),
            cores: config.node.cores,
            spill: Some(Spill::new(&config.node.data_dir.join("spill"), config.queries.spill_bytes_max)?),
            ..Default::default()
        };
        let engine =
            galoo_query::Engine::new(options, node.reads().rollup_cache().clone(), vec![galoo_sql::to_char()])?;
        let cluster: Arc<dyn Cluster> = Arc::new(NodeCluster(node.clone()));
        let (engine, worker) = engine.in_cluster(&cluster);
        // The sweeper holds the node, so `stop` must wait for it as it does for the listeners.
        let sweeper = select(distributed::sweep(worker.clone()).boxed(), stopped(&self.stop).boxed());
        self.listeners.spawn_on(sweeper.map(|_| Ok(())), threads);
        let (engine, activity) = (Arc::new(engine), Arc::new(galoo_sql::Activity::default()));
        let sql = Arc::new(NodeSql::new(node.clone(), engine.clone(), activity.clone(), &config.queries));
        if let Some(Iceberg { dir, every }) = config.iceberg.clone() {
            let publisher = sql.share().run(None, galoo_sql::publish(sql.clone(), dir, every, self.stop.subscribe()));
            node.local().supervisor().spawn_on("iceberg_publisher", threads, publisher);
        }
        // Not supervised: without the summarizer and the warmer, queries are only slower.
        threads.spawn(galoo_sql::summarizer::run(node.clone(), self.stop.subscribe()));
        threads.spawn(galoo_sql::warmer::run(node.clone(), sql.share().clone(), self.stop.subscribe()));
        let limits = config.queries.limits.clone();
        let flight = galoo_sql::Queries::new(sql.clone(), activity.clone(), limits.clone());
        self.query_gate.open(QueryThreads::new(worker, flight, threads.clone(), sql.share().clone()));
        let http = galoo_sql::Shared::new(sql.clone(), activity.clone(), limits.clone());
        self.http_sql.open(http, threads.clone(), self.stop.subscribe());
        let host = galoo_sql::pipe_host(sql.clone(), activity.clone(), limits.clone(), threads.clone());
        self.listeners.spawn(galoo_pipes::run(node.clone(), host, self.stop.subscribe()).map(Ok));
        let jobs = galoo_sql::run_jobs(sql.clone(), activity.clone(), limits.clone(), self.stop.subscribe());
        self.listeners.spawn_on(jobs.map(Ok), threads);
        self.listeners.spawn(galoo_backup::run(node.clone(), self.stop.subscribe()).map(Ok));
        let serving = galoo_postgres::serve(postgres, sql, activity, stopped(&self.stop), limits, config.tls.clone());
        self.listeners.spawn_on(async { Ok(serving.await?) }, threads);
        Ok(Arc::new(EngineMemory(engine)))
    }

    /// Waits until a listener fails or the node is fenced, and returns the error.
    pub async fn failed(&mut self) -> anyhow::Error {
        let ended = tokio::select! {
            ended = self.grpc.join_next() => ended,
            ended = self.listeners.join_next() => ended,
            failure = self.node_handle.fenced() => return failure,
        };
        match ended {
            Some(Ok(Err(error))) => error,
            _ => anyhow!("a listener stopped unexpectedly"),
        }
    }

    /// Reports that the node is stopping and hands over its leaderships, but keeps serving for the shutdown delay.
    pub async fn drain(&self) {
        let Some(node) = self.node_handle.node().ok().filter(|_| !self.config.shutdown_delay.is_zero()) else { return };
        node.local().announce_stop();
        tokio::join!(node.placement().hand_over(), tokio::time::sleep(self.config.shutdown_delay));
    }

    /// Hands over the node's leaderships. Then stops the listeners, the background tasks and the node, in that order.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        if let Ok(node) = self.node_handle.starting_node() {
            node.local().announce_stop();
            node.placement().hand_over().await;
        }
        self.stop.send_replace(true);
        let drained = async {
            while self.listeners.join_next().await.is_some() {}
            self.services.drain().await;
            self.node_handle.disconnect_peers();
            self.grpc.join_next().await;
        };
        if tokio::time::timeout(STOP_WAIT, drained).await.is_err() {
            warn!(waited = ?STOP_WAIT, "aborting requests that are still running at shutdown");
            self.node_handle.disconnect_peers();
        }
        if let Some(workers) = self.workers {
            let _ = tokio::time::timeout(STOP_WAIT, workers.join()).await;
        }
        if let Ok(node) = self.node_handle.starting_node().cloned() {
            tokio::task::spawn_blocking(move || node.stop()).await?;
        }
        Ok(())
    }
}

/// Binds `addr` with TCP keepalive, and replaces it with the bound address.
async fn bind(protocol: &str, addr: &mut SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind(*addr).await.with_context(|| format!("cannot serve {protocol} on {addr}"))?;
    keep_alive(&listener).with_context(|| format!("cannot enable TCP keepalive on {addr}"))?;
    *addr = listener.local_addr()?;
    Ok(listener)
}

/// Resolves when the server stops.
fn stopped(stop: &watch::Sender<bool>) -> impl Future<Output = ()> + use<> {
    let mut stopped = stop.subscribe();
    async move {
        let _ = stopped.wait_for(|stopped| *stopped).await;
    }
}

/// Reports the query engine's memory to the node.
struct EngineMemory(Arc<galoo_query::Engine>);

impl QueryMemory for EngineMemory {
    fn memory_bytes(&self) -> (usize, usize) {
        self.0.query_memory()
    }

    fn limit_spill(&self, free_bytes: u64) {
        self.0.limit_spill(free_bytes);
    }
}
