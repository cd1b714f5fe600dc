"""Runs command scenarios against a release and records their exit codes and JSON keys as transcripts.

A step is `MODE EXIT_CODE ARGUMENTS`. server/tests/process/compat/transcript.rs documents the modes and the
placeholders, and replays the transcripts. Every client command gets `--addr {addr}` unless it has an address.
"""

import json
import shlex
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from nodes import HOST, Deployment, environment, execute, json_lines, read_line, require

# Every command that prints JSON, on a new three-node cluster. The game's shards are s2 and s3.
JSON_SCENARIO = """
    run 0 cluster init --json
    poll 0 node list --json
    run 0 node safe-to-stop n2 --wait 1m --json
    run 0 node drain n3 --dry-run --json
    run 0 node drain n3 --cancel --json
    run 0 node remove n3 --dry-run --json
    run 0 game create g --shards 2 --replicas 3 --json
    run 0 game alter g --event-id-window 2h --json
    run 0 game list --json
    run 0 family set --game g ranks --versions 3 --ttl 30d --kind int --json
    run 0 family list --game g --json
    run 0 property declare --game g level int --json
    write 0 events.ndjson '{"player_id":"ann","ts_ms":1704067200000,"event_type":"login","id":"a","level":1}'
    run 0 import --game g {dir}/events.ndjson --id-field id --json
    run 0 append --game g bob login --time 1704067200001 --json \
        --properties '{"b":true,"f":0.5,"s":"x","o":[1],"n":18446744073709551616}'
    run 0 append --game g cid login --time 1704067200002 --json
    run 0 append --game g dee login --time 1704067200003 --json
    run 0 put --game g ann ranks:ladder 1 --json
    run 0 get --game g ann --json
    run 0 scan --game g --player ann --json
    run 0 tail --game g --from-start --until-now --json
    run 0 property list --game g --json
    run 0 sql --game g -c "CREATE ROLLUP days AS SELECT time_bucket('1 day', event_time) AS day, player_id, \
        count(*) AS events FROM events GROUP BY 1, 2"
    run 0 sql --game g --json -c "SELECT 1 AS i, 0.5::float8 AS f, true AS b, 'x' AS s, NULL AS n"
    run 0 rollup list --game g --json
    run 0 rollup verify --game g days --from 1704067200000 --to 1704153600000 --json
    stream 0 rollup watch --game g days --from 1704067200000 --json
    run 0 export --game g ann --json
    run 0 checksum --game g --json
    run 0 compact --game g --json
    poll 0 status --json
    poll 0 shard list --json
    poll 0 shard transfer-leader s2 --to n2 --json
    run 0 shard move s2 --cancel --dry-run --json
    poll 0 shard split s2 --at 4000000000000000 --dry-run --json
    run 0 shard merge s3 --into s2 --dry-run --json
    run 0 append --game g dee login --time 1704067200004
    run 0 forget --game g dee --json
    poll 0 forget --game g --pending --json
    run 0 property drop --game g level --json
    run 0 family drop --game g ranks --json
    run 0 bench append --game b --batch 1 --connections 1 --in-flight 1 --seconds 0.5 --warm-up-seconds 0 --json
    run 0 bench get --game b --players 1 --connections 1 --in-flight 1 --seconds 0.5 --warm-up-seconds 0 --json
    run 0 game drop b --json
    password 0 user set admin --operator --json
    write 0 password password
    password 0 user set analyst --json --user admin --password-file {dir}/password
    run 0 user list --json --user admin --password-file {dir}/password
    run 0 user drop analyst --json --user admin --password-file {dir}/password
    stop 0
    run 0 debug shards {dir}/node1 --json
    run 0 debug sources {dir}/node1 --shard 2 --json
    run 0 debug rows {dir}/node1 --shard 2 --family meta --limit 1 --json
    run 0 debug events {dir}/node1 --shard 2 --json
    run 0 debug checksum {dir}/node1 --json
    run 0 debug log {dir}/node1 --json
    run 0 debug check {dir}/node1 --json
    stream 0 server --data-dir {dir}/alone --grpc 127.0.0.1:0 --pg 127.0.0.1:0 --http 127.0.0.1:0 --json
"""

DEMO_SCENARIO = "run 0 demo --once --events 20000 --dir {dir} --json"

# The documented exit codes, on a new standalone node. It also creates the game `g` and the rollup `days`, which the
# HTTP, SQL and metric lists are recorded against.
EXIT_CODE_SCENARIO = """
    run 0 game create g --shards 2
    run 0 append --game g ann login --time 1704067200000
    run 0 put --game g ann inventory:gold 10
    run 0 get --game g nobody
    run 0 sql --game g -c "CREATE ROLLUP days AS SELECT time_bucket('1 day', event_time) AS day, \
        count(*) AS events FROM events GROUP BY 1"
    run 0 rollup verify --game g days
    run 1 report --game g {dir}/missing.sql
    run 2 no-such-command
    run 2 status --no-such-flag
    run 2 get ann
    run 2 scan --game g --limit many
    run 2 put --game g ann inventory:gold 1 --if-absent --if-exists
    run 3 game create g
    run 3 game create 'Not a name'
    run 3 game drop missing
    run 3 get --game missing ann
    run 3 append --game g ann login --properties '[1]'
    run 3 put --game g ann inventory:gold 1 --if-absent
    run 3 put --game g ann inventory:gold --increment -11 --floor 0
    run 3 import --game g {dir}/missing.ndjson
    run 3 sql --game g -c 'SELECT * FROM missing'
    run 3 sql --game g -c 'NOT SQL'
    run 3 rollup verify --game g missing
    run 3 index query g missing
    run 3 job wait --game g missing
    run 3 watch --game g --family inventory --until-now
    run 3 alias --game g ann ann
    run 3 shard split s99
    run 3 debug check {dir}
    run 3 debug check {dir}/node1
    write 0 unknown.toml 'no_such_key = 1'
    run 3 server --config {dir}/unknown.toml --data-dir {dir}/node1 \
        --grpc 127.0.0.1:0 --pg 127.0.0.1:0 --http 127.0.0.1:0
    run 3 server --data-dir {dir}/node1 --grpc 127.0.0.1:0 --pg 127.0.0.1:0 --http 127.0.0.1:0
    run 4 status --addr {closed}
    poll 0 status --check
    run 2 status --check --addr {closed}
"""

LOCAL_COMMANDS = {"cert", "debug", "demo", "recover", "server"}
JSON_TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}


def key_paths(value: Any, path: str = "$") -> Iterator[tuple[str, str]]:
    """Yields the path and the type of a value and of everything in it. The type of null is `any`."""
    yield path, JSON_TYPES.get(type(value), "any")
    if isinstance(value, dict):
        for key, member in value.items():
            yield from key_paths(member, f"{path}.{key}")
    elif isinstance(value, list):
        for element in value:
            yield from key_paths(element, f"{path}[]")


def first_line(binary: Path, arguments: list[str]) -> str:
    """Returns the first line that a long-running command prints, and kills the command."""
    pipe, discard = subprocess.PIPE, subprocess.DEVNULL
    with subprocess.Popen([binary, *arguments], stdout=pipe, stderr=discard, env=environment(), bufsize=0) as process:
        try:
            return read_line(process)
        finally:
            process.kill()


def run_step(deployment: Deployment, mode: str, exit_code: int, arguments: list[str]) -> str:
    """Runs one step whose placeholders are filled in, and returns its standard output."""
    if mode == "stop":
        deployment.stop()
        return ""
    if mode == "write":
        (deployment.directory / arguments[0]).write_text(arguments[1] + "\n")
        return ""
    if mode == "stream":
        line = first_line(deployment.binary, arguments)
        require(line, f"galoo {shlex.join(arguments)} printed nothing")
        return line
    if mode == "poll":
        # The replay polls for the recorded keys. The recorder has no such condition, so it lets the cluster settle.
        time.sleep(2)
    result = execute(deployment.binary, arguments, "password\n" if mode == "password" else "")
    require(
        result.returncode == exit_code,
        f"galoo {shlex.join(arguments)} exited with {result.returncode} instead of {exit_code}: {result.stderr}",
    )
    return result.stdout


def record(deployment: Deployment, scenario: str) -> list[str]:
    """Runs a scenario and returns its transcript."""
    lines = ["# See server/tests/process/compat/transcript.rs for the format."]
    with socket.socket() as closed:
        # A socket that is bound but does not listen refuses connections, and no other process can take its port.
        closed.bind((HOST, 0))
        placeholders = {"{dir}": str(deployment.directory), "{closed}": f"{HOST}:{closed.getsockname()[1]}"}
        if deployment.nodes:
            placeholders["{addr}"] = deployment.nodes[0].grpc
        for step in scenario.strip().splitlines():
            mode, exit_code, *arguments = shlex.split(" ".join(step.split()))
            if mode not in ("stop", "write") and arguments[0] not in LOCAL_COMMANDS and "--addr" not in arguments:
                arguments += ["--addr", "{addr}"]
            lines.append(f"{mode} {exit_code} {json.dumps(arguments)}")
            for placeholder, value in placeholders.items():
                arguments = [argument.replace(placeholder, value) for argument in arguments]
            output = run_step(deployment, mode, int(exit_code), arguments)
            if "--json" in arguments:
                paths = {path for value in json_lines(output) for path in key_paths(value)}
                require(paths, f"{step.strip()} printed no JSON")
                lines += [f"  {kind} {path}" for path, kind in sorted(paths)]
    return lines


def record_json(binary: Path, scratch: Path) -> list[str]:
    """Returns the `json` transcript."""
    with Deployment(binary, scratch, 3) as deployment:
        deployment.start()
        return record(deployment, JSON_SCENARIO)


def record_demo(binary: Path, scratch: Path) -> list[str]:
    """Returns the `demo` transcript. The demo starts its own nodes."""
    return record(Deployment(binary, scratch, 0), DEMO_SCENARIO)
