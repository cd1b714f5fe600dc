"""The setting of a game client's scenario: a new game, a relay, a device's directory, and runs of the client."""

import contextlib
import itertools
import json
import os
import signal
import ssl
import subprocess
import tempfile
import unittest
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from game_console import Console
from game_relay import GameRelay

from galoo_nodes import KILL_WITH_PARENT, LOG_SHOWN_BYTES_MAX, WAIT_SECONDS_MAX, Cluster, expect, wait_until

Json = dict[str, Any]
# A string is a command without fields.
Command = str | Json

BUILD = "1.2.3"
_GAME_NUMBERS = itertools.count(1)


@dataclass(frozen=True)
class Client:
    """A game client, and the directory with its `driver` and `sample`."""

    name: str
    directory: Path
    has_files: bool


class Run:
    """One process of a driver or a sample game. `directory` receives its script, its output and its log."""

    def __init__(self, program: Path, directory: Path, commands: list[Json], **variables: str) -> None:
        self._commands = commands
        self._output = directory / "output"
        self._log = directory / "log"
        self._output.touch()
        script = directory / "script"
        script.write_text("".join(json.dumps(command, ensure_ascii=False) + "\n" for command in commands), "utf-8")
        environment = os.environ | variables | {"GALOO_SCRIPT": str(script), "GALOO_OUTPUT": str(self._output)}
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [*KILL_WITH_PARENT, program],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                process_group=0,
            )
        self._is_killed = False

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def lines(self, member: str) -> list[Json]:
        """Returns the complete output lines that have a member, such as "done"."""
        lines = [json.loads(line) for line in self._output.read_bytes().split(b"\n")[:-1]]
        return [line for line in lines if member in line]

    def errors(self, code: str) -> list[Json]:
        return [line for line in self.lines("error") if line["error"] == code]

    def lost(self, code: str) -> int:
        """Returns the number of events that the client has reported as lost with an error code."""
        return sum(int(error["events"]) for error in self.errors(code))

    def wait(self, condition: Callable[[], object], subject: str) -> None:
        """Waits for a condition, and fails early if the process exits without it."""

        def holds() -> bool:
            has_exited = self._process.poll() is not None
            is_met = bool(condition())
            expect(is_met or not has_exited, "the client exited")
            return is_met

        try:
            wait_until(holds, subject, poll_seconds=0.1)
        except AssertionError as error:
            output = self._output.read_text(errors="replace")[-LOG_SHOWN_BYTES_MAX:]
            error.add_note(f"waiting for {subject}\noutput:\n{output}\nlog:\n{self.log()[-LOG_SHOWN_BYTES_MAX:]}")
            raise

    def results(self) -> list[Json]:
        """Waits for the end of the script, and returns the result of each command."""
        self.wait(lambda: len(self.lines("done")) == len(self._commands), "the end of the script")
        return self.lines("done")

    def exit_status(self) -> int:
        self.wait(lambda: self._process.poll() is not None, "the exit of the client")
        return self._process.wait()

    def kill(self) -> None:
        """Kills the process and its children, as a crash would."""
        if not self._is_killed:
            self._is_killed = True
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


class GameTest(unittest.TestCase):
    """The base class of the scenarios. All runs of one scenario share a device's directory."""

    maxDiff = 2000

    def __init__(self, name: str, cluster: Cluster, client: Client) -> None:
        super().__init__(name)
        self.cluster = cluster
        self.client = client

    def __str__(self) -> str:
        return f"{self.client.name}: {self._testMethodName}"

    def setUp(self) -> None:
        self.create_game(f"game{next(_GAME_NUMBERS)}")
        self.relay = GameRelay(self.cluster.nodes[0].ports["ingest"])
        self.addCleanup(self.relay.close)
        self.scratch = Path(self.enterContext(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        self.device = self.scratch / "device"

    def create_game(self, name: str) -> None:
        """Creates a game, which all later runs and requests use."""
        self.game = name
        self.cluster.cli("game", "create", self.game, "--shards", "2")
        self.ingest_key: str = self.cluster.cli("key", "create", self.game, "--scope", "ingest")["key"]
        # Without certificates, a request without credentials may do everything, including DDL.
        self._headers = {"Content-Type": "application/json"}
        if self.cluster.ca_file:
            key = self.cluster.cli("key", "create", self.game, "--scope", "backend")["key"]
            self._headers["Authorization"] = f"Bearer {key}"

    def start(self, *commands: Command, **options: Any) -> Run:
        """Starts the driver. An option of None is left out of `open`."""
        defaults = {
            "op": "open",
            "url": self.relay.url,
            "game": self.game,
            "directory": str(self.device),
            "ingest_key": self.ingest_key,
            "build": BUILD,
            "send_interval_ms": 200,
            "skew_ms": 0,
        }
        opening = {name: value for name, value in (defaults | options).items() if value is not None}
        script = [opening, *({"op": command} if isinstance(command, str) else command for command in commands)]
        return self._launch("driver", script)

    def play(self, *commands: Command, **options: Any) -> Run:
        """Runs a script to its end, and then kills the driver."""
        run = self.start(*commands, **options)
        run.results()
        run.kill()
        self.relay.wait_until_idle()
        return run

    def play_offline(self, *commands: Command, **options: Any) -> Run:
        """Runs a script without a network, flushes, and kills the driver. The network is back afterwards."""
        self.relay.mode = "offline"
        run = self.play(*commands, "flush", **options)
        self.relay.mode = "online"
        return run

    def start_sample(self) -> Run:
        """Starts the sample game, and waits until it has played."""
        variables = {"GALOO_URL": self.relay.url, "GALOO_GAME": self.game, "GALOO_INGEST_KEY": self.ingest_key}
        run = self._launch("sample", [], GALOO_DIRECTORY=str(self.device), **variables)
        run.wait(lambda: "game over" in run.log(), "the end of the sample game")
        return run

    def _launch(self, program: str, script: list[Json], **variables: str) -> Run:
        run = Run(self.client.directory / program, Path(tempfile.mkdtemp(dir=self.scratch)), script, **variables)
        self.addCleanup(run.kill)
        return run

    def open_console(self) -> Console:
        console = Console(self.cluster.urls[0], self.game, Path(tempfile.mkdtemp(dir=self.scratch)))
        self.addCleanup(console.close)
        return console

    def device_bytes(self, part: str = "") -> bytes:
        """Returns the contents of all files in a part of the device, which a running client may be replacing."""
        contents = []
        for directory, _, names in os.walk(self.device / part):
            for path in (Path(directory, name) for name in names):
                with contextlib.suppress(FileNotFoundError):
                    contents.append(path.read_bytes() if path.is_file() else b"")
        return b"".join(contents)

    def request(self, route: str, body: Json, method: str = "POST") -> Any:
        """Calls the game's HTTP API as its backend."""
        url = f"{self.cluster.urls[0]}/v1/games/{self.game}/{route}"
        request = urllib.request.Request(url, json.dumps(body).encode() if body else None, self._headers, method=method)
        context = ssl.create_default_context(cafile=self.cluster.ca_file) if self.cluster.ca_file else None
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(0, context))
        try:
            with opener.open(request, timeout=WAIT_SECONDS_MAX) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{method} {route}: {error.read().decode()}") from None

    def sql(self, query: str) -> list[list[Any]]:
        return list(self.request("sql", {"query": query})["rows"])

    def token(self, player_id: str, anonymous_id: str | None = None, **fields: int) -> str:
        return str(self.request(f"players/{player_id}/tokens", {"anonymous_id": anonymous_id, **fields})["token"])

    def events(self, event_type: str | None = None) -> list[Json]:
        """Returns the stored events from one snapshot, in the order of the sessions view."""
        time_ms = "(extract(epoch FROM event_time) * 1000)::bigint"
        rows = self.sql(f"SELECT player_id, event_type, {time_ms}, properties FROM events ORDER BY event_time, seq")
        return [
            {"player_id": player_id, "type": stored_type, "time_ms": stored_ms, "properties": json.loads(properties)}
            for player_id, stored_type, stored_ms, properties in rows
            if event_type in (None, stored_type)
        ]

    def history(self) -> list[tuple[str, str]]:
        """Returns the player and the type of each stored event."""
        return [(event["player_id"], event["type"]) for event in self.events()]

    def numbers(self, event_type: str) -> list[int]:
        """Returns the sorted values of the property `i` in the stored events of a type."""
        return sorted(event["properties"]["i"] for event in self.events(event_type))

    def sessions(self) -> list[tuple[str, int]]:
        """Creates the game metrics without options, and returns each session's player and number of events."""
        self.sql("CREATE GAME METRICS")
        return [(row[0], row[1]) for row in self.sql("SELECT player_id, events FROM sessions ORDER BY started")]
