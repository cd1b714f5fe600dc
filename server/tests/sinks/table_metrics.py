"""Usage: table_metrics.py GALOO

Reads views as Prometheus metrics, checks the text with promtool, and lets a real Prometheus scrape them.
"""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

import httpx

from galoo_nodes import expect, expect_equal, reserve_ports, running, spawn, wait_until
from galoo_nodes.http_api import Api, client

PROMETHEUS = Path(os.environ.get("GALOO_CACHE", Path.home() / ".cache/galoo")) / "prometheus/bin"
STORES = {"steam": 2, 'a\\"} 1\nother{b="\\n é🎲': 1}
VIEWS = {
    "sales": "SELECT store, sum(orders) AS orders_total, 0.5 AS share FROM hourly GROUP BY 1",
    "floats": "SELECT 'NaN'::float8 AS nan, '-Infinity'::float8 AS low, 1e300::float8 AS big, NULL::bigint AS gap",
    "full_size": "SELECT n AS k, n AS v FROM generate_series(1, 10000) AS t(n)",
    "too_large": "SELECT n::text AS k, n AS v FROM generate_series(1, 10001) AS t(n)",
    "repeated": "SELECT store, cents FROM events",
    "slow": "SELECT count(*) AS n FROM generate_series(1, 100000000000) AS t(n) WHERE n % 7 = 3",
}


def prepare(shop):
    stores = [store for store, count in STORES.items() for _ in range(count)]
    events = [{"player_id": "ann", "event_type": "buy", "properties": {"store": store, "cents": 5}} for store in stores]
    expect_equal(shop.call("POST", "events", events)["failed"], 0, "failed events")
    rollup = "SELECT time_bucket('1 hour', event_time) AS bucket, store, count(*) AS orders FROM events GROUP BY 1, 2"
    shop.sql(f"CREATE ROLLUP hourly AS {rollup}")
    for name, query in VIEWS.items():
        shop.sql(f"CREATE VIEW {name} AS {query}")


def start_prometheus(stack, directory, target, key):
    """Starts a Prometheus that scrapes three views with an API key. Returns its URL."""
    common = {"static_configs": [{"targets": [target]}], "authorization": {"credentials": key}}
    views = ["sales", "floats", "repeated"]
    jobs = [{"job_name": view, "metrics_path": f"/v1/games/shop/prometheus/{view}", **common} for view in views]
    config = directory / "prometheus.yml"
    config.write_text(json.dumps({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs}))
    [port] = reserve_ports(stack, 1)
    flags = [
        f"--config.file={config}",
        f"--storage.tsdb.path={directory}/tsdb",
        f"--web.listen-address=127.0.0.1:{port}",
    ]
    log = stack.enter_context((directory / "prometheus.log").open("wb"))
    process = stack.enter_context(spawn([str(PROMETHEUS / "prometheus"), *flags], subprocess.DEVNULL, log, log))
    stack.callback(process.kill)
    return f"http://127.0.0.1:{port}"


def check_responses(shop, ingest_key):
    for path, samples in [("sales", 4), ("floats", 3), ("hourly?label=bucket", 2), ("full_size?label=k", 10_000)]:
        response = shop.send("GET", f"prometheus/{path}")
        expect(response.is_success, f"{path}: {response.text}")
        expect_equal(response.headers["content-type"], "text/plain; version=0.0.4; charset=utf-8", "the content type")
        expect_equal(sum(not line.startswith("#") for line in response.text.splitlines()), samples, path)
        command = [PROMETHEUS / "promtool", "check", "metrics"]
        checked = subprocess.run(command, input=response.content, capture_output=True)
        expect(checked.returncode == 0, f"{path}: {checked}")

    for path, status, reason in [
        ("too_large", 400, "more than 10000 series"),
        ("full_size", 400, "more than 10000 series"),
        ("repeated", 400, "the same labels"),
        ("hourly", 400, "label=bucket"),
        ("sales?label=missing", 400, "not a column"),
        ("sales?timeout_ms=0", 400, "timeout_ms"),
        ("sales%22", 400, "not a valid Prometheus name"),
        ("missing", 404, "does not exist"),
        ("slow?timeout_ms=200", 503, "timeout_ms"),
    ]:
        response = shop.send("GET", f"prometheus/{path}")
        expect(response.status_code == status and reason in response.text, f"{path}: {response.text[:500]}")
    active = "SELECT query FROM pg_stat_activity WHERE query LIKE 'SELECT * FROM public.%slow%'"
    wait_until(lambda: not shop.sql(active), "the cancellation of the slow query")
    denied = shop.send("GET", "prometheus/sales", headers={"authorization": f"Bearer {ingest_key}"})
    expect_equal(denied.status_code, 403, "the status for an ingest key")


def check_scrapes(prometheus_url):
    def values(expression, label):
        with contextlib.suppress(httpx.TransportError):
            response = client().get(f"{prometheus_url}/api/v1/query", params={"query": expression})
            if response.is_success:
                return {series["metric"][label]: series["value"][1] for series in response.json()["data"]["result"]}
        return None

    for expression, label, expected in [
        ("up", "job", {"sales": "1", "floats": "1", "repeated": "0"}),
        ('sales_orders_total{game="shop"}', "store", {store: str(count) for store, count in STORES.items()}),
        ('{__name__=~"floats_.*"}', "__name__", {"floats_nan": "NaN", "floats_low": "-Inf", "floats_big": "1e+300"}),
    ]:
        wait_until(lambda case=(expression, label), expected=expected: values(*case) == expected, expression)


def main():
    with running(sys.argv[1], 1) as cluster, contextlib.ExitStack() as stack:
        [node] = cluster.nodes
        cluster.cli("game", "create", "shop", "--shards", "2")
        keys = {role: cluster.cli("key", "create", "shop", "--scope", role)["key"] for role in ["viewer", "ingest"]}
        shop = Api(node, "shop")
        prepare(shop)
        # Prometheus takes some seconds until its first scrape, so the other checks run meanwhile.
        prometheus_url = start_prometheus(stack, cluster.scratch, node.address("http"), keys["viewer"])
        check_responses(shop, keys["ingest"])
        check_scrapes(prometheus_url)


if __name__ == "__main__":
    main()
