"""Samples the soak's node: its process, its directories and its metrics."""

import contextlib
import os
import time
import zlib
from collections.abc import Iterator
from pathlib import Path

import processes
from soak_http import Client, Metrics
from soak_samples import Kind, Sample
from soak_setup import Setup
from store_servers import Galoo

MIB = 2**20
# The gauges of backlogs, each with the rise that is too small to count as growth.
BACKLOGS = {
    "apply_lag_entries": 100,
    "compaction_debt_bytes": 4 * MIB,
    "compaction_overdue_bytes": 4 * MIB,
    "rollup_lag_events": 50_000,
    "cold_obsolete_objects": 8,
    "pipe_lag_seconds": 1,
    "oldest_read_seconds": 2,
    "clock_expiry_lag_seconds": 1,
    "memory_waiting_statements": 1,
    "backup_erasures_pending": 1,
    "engine_slowed_to_bytes_per_second": 0,
}
# Gauges of objects that the node must release.
COUNTS = ("segments", "row_files", "cold_segments", "connections", "subscriptions")
COUNT_SLACK = 4
SIZE_SLACK_MIB = 4
# Each of these must stay 0.
FAULTS = (
    "backup_failures",
    "backup_omitted_games",
    "cold_read_failures_total",
    "cold_sweep_failures_total",
    "cold_upload_failures_total",
    "compaction_lagging",
    "damage_found_total",
    "engine_writes_stopped",
    "failed_replicas",
    "memory_cancelled_statements_total",
    "pipe_dead_letters_total",
    "pipe_failures_total",
    "refused_total",
    "row_files_corrupt_total",
    "shards_unavailable",
)
# Compressing this takes about 65 ms on a 2 GHz core.
REFERENCE_INPUT = " ".join(str(number * number) for number in range(50_000)).encode()


def file_stats(directory: Path) -> Iterator[os.stat_result]:
    """Skips the files that the node deletes meanwhile."""
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                yield os.stat(os.path.join(parent, name))


def size_mib(directory: Path) -> float:
    return sum(stat.st_blocks for stat in file_stats(directory)) * 512 / MIB


def oldest_file_time(directory: Path) -> float | None:
    """Ignores empty files, such as the one that identifies a cold store."""
    return min((stat.st_mtime for stat in file_stats(directory) if stat.st_size), default=None)


def machine_busy_seconds() -> float:
    user, nice, system, _idle, _iowait, *others = map(int, Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + sum(others)) / os.sysconf("SC_CLK_TCK")


def reference_work_ms() -> float:
    """Returns the CPU time of constant work, which rises when a shared host slows down."""
    began = time.thread_time()
    # zlib releases the interpreter's lock, so it does not block the clients' threads.
    zlib.compress(REFERENCE_INPUT)
    return (time.thread_time() - began) * 1000


class NodeSampler:
    def __init__(self, server: Galoo, setup: Setup) -> None:
        self._server = server
        self._setup = setup
        self._faults: dict[str, float] = {}
        self._totals = self._read_totals(self.scrape())

    def scrape(self) -> Metrics:
        with Client(self._server) as client:
            return client.metrics()

    def fill(self, sample: Sample) -> None:
        metrics = self.scrape()
        # A count of requests would only enlarge the file.
        sample.metrics = {name: value for name, value in metrics.series.items() if "_request" not in name}
        self._add_resources(sample, metrics)
        self._add_backlogs(sample, metrics)
        self._add_rates(sample, metrics)
        self._add_activity(sample, metrics)
        for name in FAULTS:
            value = metrics.total(name)
            if value > self._faults.get(name, 0):
                sample.faults.append(f"galoo_{name} is {value:g}")
            self._faults[name] = value

    def _add_resources(self, sample: Sample, metrics: Metrics) -> None:
        process = Path(f"/proc/{self._server.pids[0]}")
        data = self._server.nodes[0].data
        sizes = {
            "RSS": self._server.memory_mib(),
            "anonymous RSS": self._server.memory_mib("RssAnon"),
            "disk": size_mib(data),
            "backups": size_mib(self._setup.backups),
            "cold storage": size_mib(self._setup.cold),
        }
        for name, size in sizes.items():
            sample.add(Kind.RESOURCE, f"{name}, MiB", size, SIZE_SLACK_MIB)
        counts = {
            "file descriptors": len(os.listdir(process / "fd")),
            "threads": len(os.listdir(process / "task")),
            "memory maps": (process / "maps").read_bytes().count(b"\n"),
            "data files": sum(1 for _ in file_stats(data)),
            "backup files": sum(1 for _ in file_stats(self._setup.backups)),
            "metric series": len(metrics.series),
        }
        for name, count in (counts | {name: metrics.total(name) for name in COUNTS}).items():
            sample.add(Kind.RESOURCE, name, count, COUNT_SLACK)

        for name, part in {"segments": "segments", "RocksDB": "data", "Raft log": "log"}.items():
            sample.add(Kind.CONTEXT, f"disk: {name}, MiB", size_mib(data / part))
        for series, value in sorted(metrics.series.items()):
            if series.startswith("galoo_memory_bytes{"):
                part = series.split('"')[1]
                sample.add(Kind.CONTEXT, f"memory: {part}, MiB", value / MIB)

    @staticmethod
    def _add_backlogs(sample: Sample, metrics: Metrics) -> None:
        for name, slack in BACKLOGS.items():
            sample.add(Kind.BACKLOG, name, metrics.total(name), slack)
        for name, gauge in {"log archive": "archive", "newest backup": "last_success"}.items():
            if at := metrics.total(f"backup_{gauge}_timestamp_seconds"):
                sample.add(Kind.BACKLOG, f"age of the {name}, s", time.time() - at, slack=5)

    def _read_totals(self, metrics: Metrics) -> dict[str, float]:
        return {
            "seconds": time.monotonic(),
            "node CPU": processes.cpu_seconds(self._server.pids),
            "machine CPU": machine_busy_seconds(),
            "log writes": metrics.total("log_write_seconds_count"),
            "log seconds": metrics.total("log_write_seconds_sum"),
        }

    def _add_rates(self, sample: Sample, metrics: Metrics) -> None:
        previous = self._totals
        self._totals = self._read_totals(metrics)
        change = {name: total - previous[name] for name, total in self._totals.items()}
        sample.add(Kind.COST, "node CPU, cores", change["node CPU"] / change["seconds"], slack=0.02)
        sample.add(Kind.CONTEXT, "machine CPU, cores", change["machine CPU"] / change["seconds"])
        sample.add(Kind.CONTEXT, "reference work, CPU ms", reference_work_ms())
        sample.add(Kind.CONTEXT, "query CPU limit, %", metrics.total("query_cpu_limit_percent"))
        if change["log writes"]:
            sample.add(Kind.CONTEXT, "log write and sync, ms", 1000 * change["log seconds"] / change["log writes"])

    def _add_activity(self, sample: Sample, metrics: Metrics) -> None:
        backups = self._server.command("backup", "list", "--from", str(self._setup.backups))["backups"]
        sample.faults += [f"backups: {error}" for error in self._schedule_errors()]
        sample.counters |= {
            "backups": metrics.total("backup_last_success_timestamp_seconds"),
            "log archive": metrics.total("backup_archive_timestamp_seconds"),
            "cold uploads": metrics.total("cold_uploaded_bytes_total"),
            "cold reads": metrics.total("cold_cache_misses_total"),
            "sink": metrics.total("pipe_delivered_total", 'kind="sink"'),
        }
        sample.oldest |= {
            "expiry of backups": min((backup["time_ms"] / 1000 for backup in backups), default=None),
            "expiry of the log archive": oldest_file_time(self._setup.backups / "archive"),
            "expiry of cold segments": oldest_file_time(self._setup.cold),
        }

    def _schedule_errors(self) -> list[str]:
        schedule = self._server.command("backup", "status")["schedule"]
        return [error for error in (schedule["archive_error"], schedule["retention_error"]) if error]
