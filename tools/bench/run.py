#!/usr/bin/env python3
"""Runs the figures of docs/benchmarks.md and prints a table after each benchmark; exit code 1 when one is missed, 2 when a benchmark fails.

Usage: run.py GALOO GALOO_BENCH GALOO_WORKLOAD DATA [ONLY]    (duckdb, chdb and psycopg from PyPI, psql, PostgreSQL and etcd from Debian; Linux)
"""

import importlib
import multiprocessing
import signal
import sys
import time
import traceback

from harness import Tools, table

DEFAULT = [
    "scans",
    "wide_ingest",
    "bulk_state",
    "writes",
    "tls",
    "protocols",
    "sdks",
    "breadth",
    "stores",
    "growth",
    "overview",
    "funnels",
    "backup",
    "snapshots",
    "slow_node",
    "simulator",
    "balancer",
    "catchup",
    "elastic",
    "elsewhere",
    "failover",
    "idle",
    "syncs",
]
BENCHMARKS = [*DEFAULT, "dashboards", "soak"]
# Names of several.
GROUPS = {"cluster": ["balancer", "catchup", "elastic", "elsewhere", "failover", "idle", "syncs"]}
MET, MISSED, FAILED = 0, 1, 2


def measure(name: str, tools: Tools) -> None:
    """Runs one benchmark and exits with its result. The figures that it yielded before a failure are printed too."""
    figures = []
    has_failed = False
    try:
        benchmark = importlib.import_module(name)
        print(f"{name}: {benchmark.__doc__.strip().splitlines()[0]}", flush=True)
        for figure in benchmark.run(tools):
            figures.append(figure)
    except BaseException as failure:
        # `OPTIONS=--help` exits successfully.
        has_failed = not (isinstance(failure, SystemExit) and failure.code == 0)
        if has_failed:
            traceback.print_exc()
    try:
        has_missed = bool(figures) and table(figures)
    except Exception:
        # Python's own exit code for an exception would be taken for MISSED.
        traceback.print_exc()
        sys.exit(FAILED)
    sys.exit(FAILED if has_failed else MISSED if has_missed else MET)


def measure_in_process(name: str, tools: Tools) -> int:
    """Returns the result of one benchmark, whose libraries, memory and crashes then cannot affect the others."""
    process = multiprocessing.get_context("fork").Process(target=measure, args=(name, tools))
    process.start()
    try:
        process.join()
    except SystemExit:
        process.terminate()
        raise
    finally:
        # An interrupted benchmark still has to stop its servers.
        process.join()
    return process.exitcode if process.exitcode in (MET, MISSED) else FAILED


def main():
    galoo, bench, workload, data, *asked = sys.argv[1:]
    only = [name for one in asked for name in GROUPS.get(one, [one])]
    unknown = [name for name in only if name not in BENCHMARKS]
    if unknown:
        raise SystemExit(f"no benchmark {unknown[0]!r}; there are {', '.join([*BENCHMARKS, *GROUPS])}")
    tools = Tools(galoo, bench, workload, data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    sys.stdout.reconfigure(line_buffering=True)
    results = []
    for name in only or DEFAULT:
        began = time.monotonic()
        result = measure_in_process(name, tools)
        verdict = {MET: "completed", MISSED: "missed a goal", FAILED: "FAILED"}[result]
        results.append((result, f"{name:14}{(time.monotonic() - began) / 60:6.1f} min  {verdict}"))
        print()
    print(*(line for _, line in results), sep="\n")
    sys.exit(max(result for result, _ in results))


if __name__ == "__main__":
    main()
