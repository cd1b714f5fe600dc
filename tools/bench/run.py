#!/usr/bin/env python3
"""Runs the figures of docs/benchmarks.md and ends with a table; exit code 1 when one is missed.

Usage: run.py GALOO GALOO_BENCH GALOO_WORKLOAD DATA [ONLY]    (duckdb, chdb and psycopg from PyPI, psql, PostgreSQL and etcd from Debian; Linux)
"""

import sys

import actives
import balancer
import catchup
import elastic
import elsewhere
import failover
import funnels
import growth
import http_ingest
import idle
import load
import overview
import protocols
import query
import reads
import rollup
import simulator
import soak
import storage
import stores
import syncs
import timelines
import tls
import trades
import writes
from harness import Tools, table

BENCHMARKS = {
    "load": load,
    "rollup": rollup,
    "actives": actives,
    "query": query,
    "reads": reads,
    "writes": writes,
    "tls": tls,
    "trades": trades,
    "http_ingest": http_ingest,
    "protocols": protocols,
    "stores": stores,
    "growth": growth,
    "timelines": timelines,
    "overview": overview,
    "funnels": funnels,
    "storage": storage,
    "simulator": simulator,
    "balancer": balancer,
    "catchup": catchup,
    "elastic": elastic,
    "elsewhere": elsewhere,
    "failover": failover,
    "idle": idle,
    "syncs": syncs,
}
DEFAULT = list(BENCHMARKS)
BENCHMARKS["soak"] = soak
# Names of several.
GROUPS = {"cluster": ["balancer", "catchup", "elastic", "elsewhere", "failover", "idle", "syncs"]}


def main():
    galoo, bench, workload, data, *asked = sys.argv[1:]
    only = [name for one in asked for name in GROUPS.get(one, [one])]
    unknown = [name for name in only if name not in BENCHMARKS]
    if unknown:
        raise SystemExit(f"no benchmark {unknown[0]!r}; there are {', '.join([*BENCHMARKS, *GROUPS])}")
    tools = Tools(galoo, bench, workload, data)
    figures = []
    for name in only or DEFAULT:
        print(f"{name}: {BENCHMARKS[name].__doc__.strip().splitlines()[0]}", flush=True)
        figures += BENCHMARKS[name].run(tools)
    sys.exit(1 if table(figures) else 0)


if __name__ == "__main__":
    main()
