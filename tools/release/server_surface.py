"""Lists the configuration keys, HTTP routes, metrics and system table columns of a release."""

import http.client
import json
import re
import time
from contextlib import closing
from pathlib import Path

import scenarios
from nodes import TIMEOUT_S, Deployment, RecordingError, execute, require
from source_tree import product_code

# A valid value for each configuration key: the first pattern that matches the whole key applies.
CONFIG_VALUES: list[tuple[str, object]] = [
    ("data_dir", "{dir}/node1"),
    ("grpc|pg|http", "127.0.0.1:0"),
    ("http_allow_origin", "*"),
    ("zone", "zone-a"),
    ("join", []),
    ("memory_bytes", 1 << 30),
    ("cluster.balance", False),
    ("storage.apply_threads", 2),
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
ROUTE_PARAMETERS = {"{game}": "g", "{table}": "days"}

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
    with Deployment(binary, scratch / "configured", 1) as deployment:
        # The standard library cannot generate a certificate, so only the test uses the TLS keys.
        text = "\n".join(line for line in lines if not line.startswith("tls."))
        config = deployment.directory / "galoo.toml"
        config.write_text(text.replace("{dir}", str(deployment.directory)))
        deployment.start(config)
    return ["# A configuration file that sets every key.", *lines]


def record_routes(address: str, code: str) -> list[str]:
    lines = ["# A path, and the status and the media type of the response to GET."]
    for path, method in re.findall(r'\.route\(\s*"([^"]+)",\s*(\w+)', code):
        require(method == "get", f"cannot record the {method} route {path}")
        concrete = re.sub(r"\{\w+}", lambda parameter: ROUTE_PARAMETERS[parameter[0]], path)
        with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
            connection.request("GET", concrete)
            response = connection.getresponse()
            require(response.status == 200, f"GET {concrete} returned {response.status}")
            lines.append(f"{concrete} {response.status} {response.headers.get_content_type()}")
    return lines


def declared_metrics(code: str) -> dict[str, list[str]]:
    """Returns the type and then the label names of each metric in the source, by metric name."""
    metrics = {}
    for call in re.finditer(r'\b(counter|gauge|histogram)!\(\s*"(\w+)"([^;]*)', code):
        kind, name, rest = call.groups()
        labels = re.findall(r'"(\w+)" =>', rest.split(").")[0])
        if variable := re.match(r", &(\w+)", rest):
            definition = code[: call.start()].rsplit(f"let {variable[1]} =", 1)[1].split(";")[0]
            labels = re.findall(r'\("(\w+)",', definition)
        metrics[name] = [kind, *sorted(labels)]
    return metrics


def record_metrics(address: str, code: str) -> list[str]:
    # Several gauges appear only after the first run of a periodic task.
    time.sleep(3)
    with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", "/metrics")
        live = set(re.findall(r"^# TYPE (\w+)", connection.getresponse().read().decode(), re.MULTILINE))
    declared = declared_metrics(code)
    require(live <= declared.keys(), f"metrics that were not found in the source: {live - declared.keys()}")
    lines = ["# live (exported after the exit code transcript) or rare, then the name, the type and the label names."]
    return lines + [
        f"{'live' if name in live else 'rare'} {name} {' '.join(declared[name])}" for name in sorted(declared)
    ]


def record(binary: Path, source: Path, scratch: Path) -> dict[str, list[str]]:
    """Returns the lists that need a running standalone node."""
    code = product_code(source)
    with Deployment(binary, scratch / "node", 1) as deployment:
        deployment.start()
        lists = {"exit-codes": scenarios.record(deployment, scenarios.EXIT_CODE_SCENARIO)}
        lists["http"] = record_routes(deployment.nodes[0].http, code)
        columns = deployment.psql("dbname=g user=galoo", COLUMNS_QUERY)
        lists["columns"] = [f"{schema}.{table}.{column} {kind}" for schema, table, column, kind in columns]
        lists["metrics"] = record_metrics(deployment.nodes[0].http, code)
    lists["config"] = record_config(binary, scratch)
    return lists
