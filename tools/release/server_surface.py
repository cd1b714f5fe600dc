"""Lists the configuration keys, HTTP routes, metrics and system table columns of a release."""

import http.client
import json
import re
import socket
import time
from contextlib import closing
from pathlib import Path

import json_surface
import scenarios
from nodes import HOST, TIMEOUT_S, Deployment, RecordingError, execute, require
from source_tree import product_code, product_files

# A valid value for each configuration key: the first pattern that matches the whole key applies.
CONFIG_VALUES: list[tuple[str, object]] = [
    ("data_dir", "{dir}/node1"),
    ("certs_dir", "{dir}/certs"),
    ("grpc_advertise", "{closed}"),
    ("grpc|pg|http|ingest|kafka.listen|redis.listen", "127.0.0.1:0"),
    ("http_allow_origin", "*"),
    ("zone", "zone-a"),
    ("encryption_key_file", "{dir}/galoo.keys"),
    ("join|webhook_allow|geoip.databases", []),
    ("geoip.trusted_proxies", ["127.0.0.0/8"]),
    ("memory_bytes", 1 << 30),
    ("cluster.balance", False),
    ("cluster.player_requests_per_second", 1_000),
    ("cold.location", "{dir}/cold"),
    ("cold.previous_location", "{dir}/previous-cold"),
    ("kafka.advertise", "127.0.0.1:9092"),
    ("kafka.auto_create_topics", False),
    ("kafka.partitions", 2),
    ("redis.game", "cache"),
    ("shutdown_delay_ms", 1),
    ("query.write_p99_target_ms", 100),
    ("cores|storage.apply_threads", 2),
    ("query.copy_folder", "{dir}/copies"),
    ("iceberg.folder", "lake"),
    ("tls.certificate", "{dir}/certificate.pem"),
    ("tls.key", "{dir}/key.pem"),
    (".*_percent", 50),
    (".*_bytes.*", 32 << 20),
    (".*_ms(_max)?", 600_000),
    (".*_(max|events|writes)", 1_000),
]

# Values for the parameters of HTTP routes. The exit code scenario creates them.
ROUTE_PARAMETERS = {"{game}": "g", "{table}": "days", "{file}": "console.js"}
# The routes that do not return 200 on a standalone node, which cannot stop without making its shards unavailable.
ROUTE_STATUSES = {"/safe-to-stop": 503}

COLUMNS_QUERY = (
    "SELECT table_schema, table_name, column_name, udt_name FROM information_schema.columns "
    "WHERE table_schema = 'galoo' OR table_name IN ('events', 'state', 'state_versions', 'players') "
    "ORDER BY table_schema, table_name, ordinal_position"
)


def config_keys(binary: Path, scratch: Path, table: str = "") -> list[str]:
    """Returns the keys in a table of the configuration file, which the server lists when it rejects an unknown key."""
    prefix = f"{table}." if table else ""
    probe = scratch / "probe.toml"
    probe.write_text(f"{prefix}no_such_key = 1\n")
    # Without a data directory the server cannot start, even if it accepts the file.
    error = execute(binary, ["server", "--config", str(probe)]).stderr
    listed = re.search(r"unknown field `no_such_key`, expected (.*)", error)
    if listed is None:
        require(table, f"the server did not list its configuration keys: {error}")
        return [table]
    return [key for name in re.findall(r"`(\w+)`", listed[1]) for key in config_keys(binary, scratch, prefix + name)]


def config_line(key: str) -> str:
    for pattern, value in CONFIG_VALUES:
        if re.fullmatch(pattern, key):
            return f"{key} = {json.dumps(value)}"
    raise RecordingError(f"no value for the configuration key {key}; add one to CONFIG_VALUES")


def record_config(binary: Path, scratch: Path) -> list[str]:
    """Returns a TOML file that sets every key, after checking that the release starts with it."""
    lines = [config_line(key) for key in config_keys(binary, scratch)]
    with Deployment(binary, scratch / "configured", 1) as deployment, socket.socket() as closed:
        # `{closed}` is an address that refuses connections, and that no other process can take.
        closed.bind((HOST, 0))
        created = execute(binary, ["cert", "init", "--certs-dir", str(deployment.directory / "certs")])
        require(created.returncode == 0, f"galoo cert init: {created.stderr}")
        (deployment.directory / "galoo.keys").write_text("ab" * 32)
        # The standard library cannot generate a certificate, so only the test uses the TLS keys.
        text = "\n".join(line for line in lines if not line.startswith("tls."))
        text = text.replace("{closed}", f"{HOST}:{closed.getsockname()[1]}")
        config = deployment.directory / "galoo.toml"
        config.write_text(text.replace("{dir}", str(deployment.directory)))
        deployment.start(config)
    return ["# A configuration file that sets every key.", *lines]


def record_routes(address: str, code: str) -> list[str]:
    """Returns the GET routes that need no setup. The `openapi` list has all routes and their bodies."""
    lines = ["# A path, and the status and the media type of the response to GET."]
    for path in sorted(set(re.findall(r'\.route\(\s*"([^"]+)",\s*get\(', code))):
        if path.startswith("/v1/games/"):
            continue
        concrete = re.sub(r"\{\w+}", lambda parameter: ROUTE_PARAMETERS[parameter[0]], path)
        with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
            # The test sends the same header.
            connection.request("GET", concrete, headers={"Host": "localhost"})
            response = connection.getresponse()
            require(response.status == ROUTE_STATUSES.get(path, 200), f"GET {concrete} returned {response.status}")
            lines.append(f"{concrete} {response.status} {response.headers.get_content_type()}")
    return lines


def declared_metrics(source: Path) -> dict[str, list[str]]:
    """Returns the type and then the label names of each metric in the manual, which the binary uses as its catalog."""
    pages = "\n".join(path.read_text(encoding="utf-8") for path in sorted((source / "docs").rglob("metrics.md")))
    rows = re.findall(r"^\| `(galoo_\w+)` \| (counter|gauge|histogram) \|([^|]*)\|", pages, re.MULTILINE)
    return {name: [kind, *sorted(re.findall(r"`(\w+)`", labels))] for name, kind, labels in rows}


def record_metrics(address: str, source: Path) -> list[str]:
    # Several gauges appear only after the first run of a periodic task.
    time.sleep(3)
    with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", "/metrics")
        exposition = connection.getresponse().read().decode()
    live = set(re.findall(r"^# TYPE (\w+)", exposition, re.MULTILINE))
    declared, files = declared_metrics(source), product_files(source)
    require(live <= declared.keys(), f"metrics that the manual does not list: {live - declared.keys()}")

    lines = ["# live (exported after the exit code transcript) or rare, then the name, the type and the label names."]
    for name, (kind, *labels) in sorted(declared.items()):
        # These are the test's conditions, which the release itself must satisfy.
        if name in live:
            samples = re.findall(rf"^{name}(?:_bucket)?[ {{].*", exposition, re.MULTILINE)
            is_found = any(all(f"{label}=" in sample for label in labels) for sample in samples)
        else:
            is_found = any(all(f'"{literal}"' in text for literal in [name, *labels]) for text in files)
        require(is_found, f"the metric {name} does not have the labels {labels}")
        lines.append(" ".join(["live" if name in live else "rare", name, kind, *labels]))
    return lines


def record(binary: Path, source: Path, scratch: Path) -> dict[str, list[str]]:
    """Returns the lists that need a running standalone node."""
    code = product_code(source)
    with Deployment(binary, scratch / "node", 1) as deployment:
        deployment.start()
        lists = {"exit-codes": scenarios.record(deployment, scenarios.EXIT_CODE_SCENARIO)}
        lists["http"] = record_routes(deployment.nodes[0].http, code)
        # The test reads the metrics before it connects with psql, which creates more of them.
        lists["metrics"] = record_metrics(deployment.nodes[0].http, source)
        columns = deployment.psql("dbname=g user=galoo", COLUMNS_QUERY)
        lists["columns"] = [f"{schema}.{table}.{column} {kind}" for schema, table, column, kind in columns]
    lists["json-standalone"] = json_surface.record(binary, scratch / "json")
    lists["config"] = record_config(binary, scratch)
    return lists
