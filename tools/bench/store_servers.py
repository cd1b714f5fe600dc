"""The servers of the benchmarks that use the load generator. All listen on loopback and can be restarted."""

import abc
import contextlib
import glob
import math
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Self

import processes
from harness import Tools, ask, free_ports, wait_until
from peer_servers import CACHE, JAVA, KAFKA_PROPERTIES, REDIS_BIN

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "harness/python"))
from galoo_nodes import Cluster

GAME = "bench"
# The load generator's drivers for the Go SDK, and for GET and SET of plain strings.
SDK_DRIVER = "galoo-sdk"
STRINGS_DRIVER = "redis-strings"
START_SECONDS_MAX = 600
RESUME_SECONDS_MAX = 5
# Some hosts reclaim the page cache of idle files. That would penalise the system that was paused the longest.
PAGE_CACHE_REFRESH_SECONDS = 20
# The write-ahead logs of Galoo, PostgreSQL, Redis and Cassandra, which no request reads.
LOG_DIRECTORIES = frozenset({"log", "pg_wal", "appendonlydir", "commitlog"})


def output_of(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def accepts(host: str, port: int) -> bool:
    with contextlib.suppress(ConnectionError), socket.create_connection((host, port)):
        return True
    return False


def jar_version(directory: str, artifact: str) -> str:
    jars = sorted((CACHE / directory / "libs").glob(f"{artifact}-[0-9]*.jar"))
    if not jars:
        raise SystemExit(f"{artifact} is not installed: run .ci/setup bench")
    return jars[-1].stem.removeprefix(f"{artifact}-")


class Server(abc.ABC):
    """One system with all its nodes. As a context manager, it starts them and finally kills them."""

    # The value of the load generator's -system.
    driver: str
    # What the system supports: "log" (appends), "database" (cells and reads) and "economy" (trades and ranks).
    features = frozenset({"log", "database", "economy"})
    is_jvm = False
    stop_signal = signal.SIGTERM

    def __init__(self, name: str, parent: str) -> None:
        self.name = name
        self.directory = Path(parent, name)
        self.directory.mkdir()
        self.addresses: list[str] = []
        # The addresses for each further driver that can reach the system.
        self.other_drivers: dict[str, list[str]] = {}
        self.children: list[subprocess.Popen[bytes]] = []
        self.files_cached_at = -math.inf

    @abc.abstractmethod
    def describe(self) -> str:
        """Returns the version, the durability and the cache sizes."""

    @abc.abstractmethod
    def start(self) -> None:
        """Starts the nodes on their existing data, if any, and returns once they accept requests."""

    @abc.abstractmethod
    def settle(self) -> None:
        """Brings the written data into its long-term form."""

    @property
    def pids(self) -> list[int]:
        return [child.pid for child in self.children if child.returncode is None]

    def spawn(self, command: Sequence[str], log: str) -> None:
        # If a process group with a paused member is orphaned, as when the shell that started a benchmark exits, the
        # kernel sends SIGHUP to the whole group. Each server therefore has a group of its own.
        with open(self.directory / log, "a") as output:
            child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=self.directory, process_group=0
            )
        self.children.append(child)

    def failure(self, message: str) -> SystemExit:
        """Returns an error with the exit codes and the ends of the logs, which are deleted with the directory."""
        codes = [child.returncode for child in self.children if child.poll() is not None]
        paths = sorted([*self.directory.glob("*.log"), *self.directory.glob("node*/log")])
        logs = [path.read_text(errors="replace")[-3_000:] for path in paths]
        return SystemExit("\n".join([*logs, f"{self.name}: {message}" + (f"; exit codes {codes}" if codes else "")]))

    def await_start(self, is_ready: Callable[[], bool]) -> None:
        def check() -> bool:
            if any(child.poll() is not None for child in self.children):
                raise self.failure("a process exited during the start")
            return is_ready()

        wait_until(check, START_SECONDS_MAX, f"the start of {self.name}")

    def stop(self) -> None:
        for child in self.children:
            child.send_signal(self.stop_signal)
        for child in self.children:
            child.wait(START_SECONDS_MAX)
        self.children = []

    def pause(self) -> None:
        processes.send(self.pids, signal.SIGSTOP)

    @contextlib.contextmanager
    def resumed(self) -> Iterator[None]:
        """Runs a paused system for one turn.

        The turn starts with the system's files in the page cache, and after the work that became due during the pause.
        """
        if time.monotonic() - self.files_cached_at > PAGE_CACHE_REFRESH_SECONDS:
            processes.load_into_page_cache(self.directory, LOG_DIRECTORIES)
            self.files_cached_at = time.monotonic()
        processes.send(self.pids, signal.SIGCONT)
        processes.await_quiet(self.pids, RESUME_SECONDS_MAX)
        yield
        self.pause()

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        # A child of a killed process gets another parent, so the tree is listed while it is paused.
        self.pause()
        for pid in reversed(processes.with_descendants(self.pids)):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for child in self.children:
            child.wait()


class GalooCluster(Cluster):
    start_seconds_max = START_SECONDS_MAX
    # `Server.spawn` gives the reason.
    has_process_groups = True
    unverified_because = "a benchmark's data takes too long to compare"
    bare_because = "rollups would change the measurement"


class Galoo(Server):
    """One or three nodes, with a game that has the default shards and groups. `config` is TOML without `[cluster]`.

    The game has a leaderboard unless `leaderboard_mode` is None.
    """

    driver = "galoo"
    # The nodes must not replace each other after a long pause.
    CLUSTER_CONFIG = "\n[cluster]\nreplace_after_ms = 86_400_000\n"

    def __init__(
        self,
        name: str,
        parent: str,
        binary: str,
        count: int = 1,
        config: str = "",
        *,
        has_redis_port: bool = False,
        is_secure: bool = False,
        leaderboard_mode: str | None = "best",
    ) -> None:
        super().__init__(name, parent)
        self.tools = Tools(os.path.abspath(binary), None, None, None)
        listeners = ["redis"] if has_redis_port else []
        self.cluster = GalooCluster(
            binary, count, listeners=listeners, is_secure=is_secure, is_standalone=count == 1, scratch=self.directory
        )
        self.nodes = self.cluster.nodes
        self.addresses = [node.grpc for node in self.nodes]
        self.other_drivers[SDK_DRIVER] = [node.url for node in self.nodes]
        if has_redis_port:
            self.other_drivers[STRINGS_DRIVER] = [node.address("redis") for node in self.nodes]
        self.leaderboard_mode = leaderboard_mode
        self.config = config
        self.configure()

    def configure(self, cluster: str = "") -> None:
        """Writes the configuration of the next start, with further lines for the `[cluster]` table."""
        self.cluster.config.write_text(self.config + self.CLUSTER_CONFIG + cluster)

    def describe(self) -> str:
        synced = "fdatasync" if len(self.addresses) == 1 else "fdatasync on 2 of 3 nodes"
        settings = ", ".join(line for line in self.config.splitlines() if "=" in line)
        settings = settings or "default settings (320 MiB of block cache and page cache)"
        return f"{output_of(self.tools.galoo, '--version')}; acknowledges after {synced}; 8 shards; {settings}"

    def start(self) -> None:
        is_new = not self.nodes[0].process
        try:
            if is_new:
                self.cluster.form()
            else:
                self.cluster.restart(*self.nodes)
        except AssertionError as error:
            self.cluster.print_logs()
            raise SystemExit(f"{self.name}: {error}") from None
        finally:
            self.children = [node.process for node in self.nodes if node.process]
        if is_new:
            self.command("game", "create", GAME, "--replicas", str(len(self.nodes)))
        if is_new and self.leaderboard_mode:
            self.command(
                "leaderboard", "create", GAME, "scores", "--cell", "stats:score", "--mode", self.leaderboard_mode
            )

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        self.cluster.close()

    def memory_mib(self, kind: str = "VmRSS") -> float:
        """Returns a field of the first node's /proc/PID/status."""
        status = Path(f"/proc/{self.children[0].pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in status if line.startswith(kind)) / 1024

    def row_file_bytes(self) -> int:
        """Returns the total size of the first node's row files."""
        total = 0
        for path in (self.nodes[0].data / "segments").glob("*/*.rows"):
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_size
        return total

    def command(self, *words: str) -> Any:
        login = ["--certs-dir", str(self.cluster.ca_file.parent)] if self.cluster.ca_file else []
        return ask(self.tools, self.nodes, *words, *login)

    def settle(self) -> None:
        # The keys of the Redis port are in a game of their own.
        for game in self.command("game", "list"):
            self.command("compact", "--game", game["name"])


class Postgres(Server):
    """The PostgreSQL that `.ci/setup bench` installs, or else the system's. For root, it runs as `postgres`.

    With `ca_file`, clients use TLS, and the server presents the Galoo node certificate from that file's directory.
    """

    driver = "postgres"
    stop_signal = signal.SIGINT
    SETTINGS = (
        "listen_addresses=127.0.0.1",
        "unix_socket_directories=",
        "fsync=on",
        "synchronous_commit=on",
        # As much as Galoo's block cache and page cache together.
        "shared_buffers=320MB",
        "max_wal_size=8GB",
        "max_connections=300",
        "random_page_cost=1.1",
        "jit=off",
        "max_parallel_workers_per_gather=0",
    )

    def __init__(self, name: str, parent: str, ca_file: Path | None = None) -> None:
        super().__init__(name, parent)
        self.as_user: list[str] = []
        self.bin = self.installation()
        (self.port,), password = free_ports(1), secrets.token_hex(16)
        tls = f"sslmode=verify-full&sslrootcert={ca_file}" if ca_file else "sslmode=disable"
        self.addresses = [f"postgresql://bench:{password}@127.0.0.1:{self.port}/postgres?{tls}"]
        self.directory.chmod(0o700)
        (self.directory / "password").write_text(password)
        self.settings: list[str] = [*self.SETTINGS]
        if ca_file:
            certificate, key = (shutil.copy(ca_file.parent / file, self.directory) for file in ("node.crt", "node.key"))
            self.settings += ["ssl=on", f"ssl_cert_file={certificate}", f"ssl_key_file={key}"]
        if os.getuid() == 0:
            self.as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
            os.chmod(parent, 0o755)
            for path in (self.directory, *self.directory.iterdir()):
                shutil.chown(path, "postgres", "postgres")
        login = ["-Ubench", "-Ascram-sha-256", "--pwfile=password"]
        initdb = [f"{self.bin}/initdb", "-Ddata", *login, "--no-locale", "-EUTF8"]
        subprocess.run([*self.as_user, *initdb], check=True, stdout=subprocess.DEVNULL, cwd=self.directory)

    @staticmethod
    def installation() -> str:
        """Returns the directory of the programs."""
        # The user `postgres` cannot read root's home directory.
        cache = Path("/var/cache/galoo") if os.getuid() == 0 else CACHE
        installed = glob.glob(f"{cache}/postgresql/bin/postgres") or glob.glob("/usr/lib/postgresql/*/bin/postgres")
        if not installed:
            raise SystemExit("PostgreSQL is not installed: run .ci/setup bench")
        return os.path.dirname(max(installed))

    def describe(self) -> str:
        version = output_of(f"{self.bin}/postgres", "--version")
        return f"{version}; acknowledges after fdatasync (synchronous_commit on); 320 MiB of shared buffers"

    def start(self) -> None:
        self.start_instance("data", self.port)

    def start_instance(self, data: str, port: int) -> None:
        settings = [f"-c{setting}" for setting in self.settings]
        self.spawn([*self.as_user, f"{self.bin}/postgres", f"-D{data}", f"-p{port}", *settings], f"{data}.log")
        is_ready = [f"{self.bin}/pg_isready", "-q", "-h127.0.0.1", f"-p{port}", "-Ubench"]
        self.await_start(lambda: subprocess.run(is_ready).returncode == 0)

    def add_standbys(self, count: int) -> None:
        """Starts streaming standbys. A commit then waits until one of them has synced it. `start` omits them."""
        # A pause must not end the replication.
        self.sql("alter system set wal_sender_timeout = 0", "alter system set wal_receiver_timeout = 0")
        for index, port in enumerate(free_ports(count)):
            # The copy needs no sync (-N), because a standby syncs its directory when it starts.
            backup = [f"{self.bin}/pg_basebackup", f"-Dstandby{index}", "-RN", "-cfast", f"-d{self.addresses[0]}"]
            subprocess.run([*self.as_user, *backup], check=True, cwd=self.directory)
            self.start_instance(f"standby{index}", port)
        self.sql("alter system set synchronous_standby_names = 'ANY 1 (*)'", "select pg_reload_conf()")
        standbys = "select count(*) from pg_stat_replication where state = 'streaming' and sync_state = 'quorum'"
        self.await_start(lambda: int(self.sql(standbys)) == count)

    def sql(self, *statements: str) -> str:
        """Runs statements in one session of psql, and returns their output."""
        commands = (f"-c{statement}" for statement in statements)
        return output_of(f"{self.bin}/psql", "-XAtq", "-vON_ERROR_STOP=1", *commands, self.addresses[0])

    def settle(self) -> None:
        self.sql("vacuum analyze", "checkpoint")


class Redis(Server):
    driver = "redis"

    def __init__(self, name: str, parent: str) -> None:
        super().__init__(name, parent)
        (self.port,) = free_ports(1)
        self.addresses = [f"127.0.0.1:{self.port}"]
        self.other_drivers[STRINGS_DRIVER] = self.addresses

    def describe(self) -> str:
        version = output_of(f"{REDIS_BIN}/redis-server", "--version").split(" sha=")[0]
        return f"{version}; acknowledges after fdatasync (appendfsync always); all data in memory"

    def persistence(self) -> str:
        command = [f"{REDIS_BIN}/redis-cli", "-h", "127.0.0.1", "-p", str(self.port), "info", "persistence"]
        return subprocess.run(command, capture_output=True, text=True).stdout

    def start(self) -> None:
        listen = ["--bind", "127.0.0.1", "--port", str(self.port)]
        durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
        self.spawn([f"{REDIS_BIN}/redis-server", *listen, *durable], "server.log")
        self.await_start(lambda: "loading:0" in self.persistence().split())

    def settle(self) -> None:
        wait_until(lambda: "aof_rewrite_in_progress:0" in self.persistence(), START_SECONDS_MAX, "Redis's log rewrite")


# The storage settings are those of cassandra_latest.yaml, which Cassandra 5 recommends for new clusters.
CASSANDRA_YAML = """
cluster_name: bench
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
endpoint_snitch: SimpleSnitch
num_tokens: 1
initial_token: {token}
auto_bootstrap: false
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters: [{{seeds: "{seeds}"}}]
listen_address: {host}
rpc_address: {host}
storage_port: {storage_port}
native_transport_port: {native_port}
commitlog_sync: batch
storage_compatibility_mode: NONE
sstable: {{selected_format: bti}}
memtable: {{configurations: {{default: {{class_name: TrieMemtable}}}}}}
memtable_allocation_type: offheap_objects
default_compaction: {{class_name: UnifiedCompactionStrategy, parameters: {{scaling_parameters: T4}}}}
compaction_throughput: 0MiB/s
write_request_timeout: 30s
read_request_timeout: 30s
phi_convict_threshold: 16
"""
CASSANDRA_LOGBACK = """<configuration>
  <appender name="out" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%date %level %msg%n</pattern></encoder>
  </appender>
  <root level="WARN"><appender-ref ref="out"/></root>
</configuration>
"""
# The JDK's internal packages that Cassandra uses, by module.
CASSANDRA_OPENS = {
    "java.base": "java.io java.lang java.lang.module java.lang.reflect java.math java.net java.nio java.util "
    "java.util.concurrent java.util.concurrent.atomic jdk.internal.loader jdk.internal.math jdk.internal.misc "
    "jdk.internal.module jdk.internal.ref jdk.internal.reflect jdk.internal.util.jar sun.nio.ch",
    "java.management": "com.sun.jmx.remote.security",
    "java.management.rmi": "com.sun.jmx.remote.internal.rmi",
    "java.rmi": "sun.rmi.registry sun.rmi.server",
    "java.sql": "java.sql",
    "jdk.management": "com.sun.management.internal",
}


class Cassandra(Server):
    """Three nodes. They have separate loopback addresses, because drivers expect one port on all nodes."""

    driver = "cassandra"
    features = frozenset({"log", "database"})
    is_jvm = True
    HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")

    def __init__(self, name: str, parent: str) -> None:
        super().__init__(name, parent)
        self.version = jar_version("cassandra", "cassandra-all")
        self.port, storage_port, *self.jmx_ports = free_ports(5)
        self.addresses = [f"{host}:{self.port}" for host in self.HOSTS]
        (self.directory / "logback.xml").write_text(CASSANDRA_LOGBACK)
        shared = {"seeds": ",".join(self.HOSTS), "storage_port": storage_port, "native_port": self.port}
        for index, host in enumerate(self.HOSTS):
            text = CASSANDRA_YAML.format(token=-(2**63) + 1 + index * 2**64 // 3, host=host, **shared)
            (self.directory / f"n{index}.yaml").write_text(text)
            (self.directory / f"n{index}/triggers").mkdir(parents=True)

    def describe(self) -> str:
        return (
            f"Cassandra {self.version}; acknowledges after a sync on 2 of 3 nodes (commitlog_sync batch, QUORUM);"
            " 2 GiB of heap per node"
        )

    def java(self, *arguments: str) -> list[str]:
        opens = [
            f"--add-opens={module}/{package}=ALL-UNNAMED"
            for module, packages in CASSANDRA_OPENS.items()
            for package in packages.split()
        ]
        logging = f"-Dlogback.configurationFile={self.directory}/logback.xml"
        # Cassandra 5.0 does not start on Java 25.
        return [f"{CACHE}/toolchains/java-17/bin/java", *opens, logging, "-cp", f"{CACHE}/cassandra/libs/*", *arguments]

    def nodetool(self, index: int, *arguments: str) -> str:
        tool = ["-XX:TieredStopAtLevel=1", f"-Duser.home={self.directory}", "org.apache.cassandra.tools.NodeTool"]
        return output_of(*self.java(*tool, "-h", "127.0.0.1", "-p", str(self.jmx_ports[index]), *arguments))

    def start(self) -> None:
        agent = f"-javaagent:{CACHE}/cassandra/libs/jamm-{jar_version('cassandra', 'jamm')}.jar"
        for index, jmx_port in enumerate(self.jmx_ports):
            properties = [
                f"-Dcassandra.config=file://{self.directory}/n{index}.yaml",
                f"-Dcassandra.storagedir={self.directory}/n{index}",
                f"-Dcassandra.triggers_dir={self.directory}/n{index}/triggers",
                f"-Dcassandra.jmx.local.port={jmx_port}",
                "-Dcassandra-foreground=yes",
                "-Dcassandra.skip_wait_for_gossip_to_settle=0",
                "-Dcassandra.ring_delay_ms=5000",
                "-Djava.net.preferIPv4Stack=true",
            ]
            jvm = ["-Xms2g", "-Xmx2g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=300", agent]
            self.spawn(self.java(*jvm, *properties, "org.apache.cassandra.service.CassandraDaemon"), f"n{index}.log")
        self.await_start(lambda: all(accepts(host, self.port) for host in self.HOSTS))
        self.await_start(lambda: self.nodetool(0, "status").count("\nUN ") == len(self.HOSTS))

    def settle(self) -> None:
        for index in range(len(self.HOSTS)):
            self.nodetool(index, "flush")
            self.nodetool(index, "compact", GAME)


class Kafka(Server):
    """Three brokers, each also a controller."""

    driver = "kafka"
    features = frozenset({"log"})
    is_jvm = True
    # A pause must not fence a broker, shrink the in-sync replicas or start an election.
    TIMEOUTS = ("broker.session.timeout.ms", "replica.lag.time.max.ms", "controller.quorum.fetch.timeout.ms")

    def __init__(self, name: str, parent: str) -> None:
        super().__init__(name, parent)
        self.version = jar_version("kafka", "kafka_2.13")
        ports = free_ports(6)
        self.ports, controllers = ports[:3], ports[3:]
        self.addresses = [f"127.0.0.1:{port}" for port in self.ports]
        voters = ",".join(f"{node}@127.0.0.1:{port}" for node, port in enumerate(controllers))
        for node, (port, controller) in enumerate(zip(self.ports, controllers, strict=True)):
            base = f"{self.directory}/n{node}"
            text = KAFKA_PROPERTIES.format(node=node, port=port, controller=controller, voters=voters, directory=base)
            Path(f"{base}.properties").write_text(text + "".join(f"{key}=3600000\n" for key in self.TIMEOUTS))
            storage = ["kafka.tools.StorageTool", "format", "-t", "Z2Fsb28tcmVmZXJlbmNlMQ", "-c", f"{base}.properties"]
            subprocess.run([*JAVA, *storage], check=True, capture_output=True)

    def describe(self) -> str:
        return (
            f"Kafka {self.version}; acknowledges once 3 brokers have the record in memory (acks=all, NO fsync);"
            " 8 partitions; 1 GiB of heap per broker"
        )

    def start(self) -> None:
        for node in range(len(self.ports)):
            self.spawn([*JAVA, "kafka.Kafka", f"n{node}.properties"], f"n{node}.log")
        self.await_start(lambda: all(accepts("127.0.0.1", port) for port in self.ports))

    def settle(self) -> None:
        """Does nothing, because Kafka has no data set."""
