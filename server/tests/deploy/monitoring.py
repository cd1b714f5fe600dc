"""Scrapes the Compose cluster with deploy/prometheus, and runs every query of the dashboard.

Usage: monitoring.py GALOO
"""

import base64
import json
import re
import shutil
import ssl
import time
import urllib.parse

import confluent_kafka as kafka
from compose import NODES, Compose
from files import PROMETHEUS, alert_rules, dashboard, metrics_in, panel_queries, succeed
from machines import DEPLOY, Network, Program, get, isolate, wait_for

PASSWORD = "example-password"
# Metrics of the alert rules that appear only after an event.
RARE = {"galoo_retention_holds_total"}


def start_cluster(network: Network) -> Compose:
    config = network.scratch / "galoo.toml"
    config.write_text("[cluster]\nbalance = false\n")
    variables = {"GALOO_CONFIG": str(config), "GALOO_KAFKA": "0.0.0.0:9092"}
    cluster = Compose(network, lambda name: variables | {"GALOO_KAFKA_ADVERTISE": f"{name}:9092"})
    cluster.up()
    for user in ["prometheus", "admin"]:
        cluster.galoo("user", "set", user, stdin=PASSWORD)
    cluster.galoo("user", "grant", "prometheus", "monitor")
    cluster.galoo("user", "grant", "admin", "operator")
    return cluster


def start_prometheus(network: Network, cluster: Compose) -> None:
    directory = shutil.copytree(DEPLOY / "prometheus", network.scratch / "prometheus")
    shutil.copy(cluster.certificates / "ca.crt", directory / "galoo-ca.crt")
    (directory / "galoo-password").write_text(f"{PASSWORD}\n")
    config = directory / "prometheus.yml"
    succeed(PROMETHEUS / "promtool", "check", "config", config)
    config.write_text(config.read_text().replace("15s", "2s"))
    options = [f"--config.file={config}", f"--storage.tsdb.path={directory}/data"]
    network.start("prometheus", Program([str(PROMETHEUS / "prometheus"), *options]))


def api(path: str, **parameters: str):
    status, body = get(f"http://prometheus:9090/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
    assert status in (0, 200, 503), f"{parameters}: {body}"
    return json.loads(body)["data"] if status == 200 else None


def query(expression: str) -> list[tuple[dict, float]]:
    """Returns the labels and the value of each series that has a number."""
    result = (api("query", query=expression) or {}).get("result", [])
    return [(series["metric"], float(series["value"][1])) for series in result if series["value"][1] != "NaN"]


def expect(*expressions: str) -> None:
    for expression in expressions:
        wait_for(expression, lambda expression=expression: query(expression))


def create_objects(cluster: Compose) -> None:
    cluster.galoo("game", "create", "rpg", "--shards", "4")
    cluster.galoo("game", "create", "idle", "--shards", "16")
    cluster.galoo("backup", "create", "--to", str(cluster.network.scratch / "backups"))
    cluster.galoo("topic", "create", "sales", "--partitions", "1")
    rollup = "CREATE ROLLUP hourly AS SELECT time_bucket('1 hour', event_time) AS bucket, count(*) AS events"
    cluster.galoo("sql", "--game", "rpg", "-c", f"{rollup} FROM events GROUP BY 1")
    settings = {
        "bootstrap.servers": "galoo-1:9092",
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(cluster.certificates / "ca.crt"),
        "sasl.mechanism": "PLAIN",
        "sasl.username": "admin",
        "sasl.password": PASSWORD,
    }
    producer = kafka.Producer(settings | {"enable.idempotence": True})
    for _ in range(10):
        producer.produce("sales", b"{}")
    assert producer.flush(60) == 0
    consumer = kafka.Consumer(settings | {"group.id": 'bill"ing'})
    consumer.commit(offsets=[kafka.TopicPartition("sales", 0, 3)], asynchronous=False)
    consumer.close()


def with_variables(expression: str) -> str:
    return expression.replace("$job", "galoo").replace("$instance", ".+").replace("$__rate_interval", "5m")


def check_dashboard(cluster: Compose) -> None:
    pending = panel_queries()

    def load_and_query() -> bool:
        cluster.galoo("append", "--game", "rpg", "ann", "login")
        cluster.galoo("scan", "--game", "rpg", "--limit", "1")
        for title, target in list(pending):
            if series := query(with_variables(target["expr"])):
                legend = set(re.findall(r"{{(\w+)}}", target.get("legendFormat", "")))
                assert all(legend <= labels.keys() for labels, _ in series), f"{title}: the legend's labels are missing"
                pending.remove((title, target))
        time.sleep(0.5)
        return not pending

    try:
        wait_for("data in every panel", load_and_query)
    finally:
        for title, target in pending:
            print(f"no data in {title}: {target['expr']}")
    for variable in dashboard()["templating"]["list"]:
        if variable["type"] == "query":
            selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", with_variables(variable["query"])).groups()
            assert api(f"label/{label}/values", **{"match[]": selector}), variable["name"]


def check_values(cluster: Compose) -> None:
    context = ssl.create_default_context(cafile=cluster.certificates / "ca.crt")
    headers = {"Authorization": "Basic " + base64.b64encode(f"prometheus:{PASSWORD}".encode()).decode()}
    for name in NODES:
        status, text = get(f"https://{name}:7480/metrics", context, headers)
        assert status == 200, text
        # The lint also fails for a metric without help text.
        succeed(PROMETHEUS / "promtool", "check", "metrics", input=text)
    expect(*{metric for rule in alert_rules().values() for metric in metrics_in(rule["expr"])} - RARE)
    expect(
        'sum(galoo_shards_led{game="rpg"}) == 4',
        "sum(galoo_meta_leader) == 1",
        "sum(galoo_peer_up) == 6",
        "sum(galoo_shards_unavailable + galoo_shards_under_replicated) == 0",
        "max(abs(galoo_clock_peer_offset_seconds)) < 0.1",
        r'sum(galoo_kafka_consumer_lag_records{consumer_group="bill\"ing", topic="sales"}) == 7',
        "700 < (min(galoo_certificate_expiry_timestamp_seconds) - time()) / 86400 < 731",
        # Neither the gauges nor the scrapes keep idle groups awake.
        'min(galoo_raft_groups{state="hibernating"}) >= 16',
    )
    rules = [rule for group in api("rules")["groups"] for rule in group["rules"]]
    assert len(rules) == len(alert_rules()) and all(rule["health"] == "ok" for rule in rules), rules
    assert not query('ALERTS{alertstate="firing"}')


def check_failures(network: Network, cluster: Compose) -> None:
    cluster.galoo("game", "drop", "idle")
    cluster.galoo("sql", "--game", "rpg", "-c", "DROP ROLLUP hourly")
    network.stop("galoo-3", kill=True)
    cluster.galoo("append", "--game", "rpg", "ann", "login")
    expect(
        'absent({game="idle"})',
        "absent(galoo_rollup_lag_events)",
        'sum(galoo_replication_lag_entries{peer="n3"}) > 0',
        'ALERTS{alertname="GalooNodeDown", instance="galoo-3:7480"}',
        'min(galoo_shards_under_replicated{game="rpg"}) == 4',
        'max(galoo_shards_unavailable{game="rpg"}) == 0',
    )
    network.stop("galoo-2", kill=True)
    expect(
        'galoo_shards_unavailable{game="rpg", instance="galoo-1:7480"} == 4',
        'ALERTS{alertname="GalooShardsUnavailable", game="rpg"}',
        'ALERTS{alertname="GalooNoMetaLeader"}',
    )


def test(network: Network) -> None:
    cluster = start_cluster(network)
    start_prometheus(network, cluster)
    create_objects(cluster)
    check_dashboard(cluster)
    check_values(cluster)
    check_failures(network, cluster)


if __name__ == "__main__":
    isolate(test)
