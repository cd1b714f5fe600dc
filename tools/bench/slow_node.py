"""Measures how rank reads and writes delay each other, beside a slow node and on busy nodes.

Usage: slow_node.py GALOO [slow-3|slow-9|busy|saturated ...]

slow       The last of three or nine nodes runs for 3 ms at a time, with stops of 5 to 15 ms. It leads some groups.
           Clients of the other nodes write 300 cells a second to the shards that it does not lead, and read 20 ranks.
busy       Clients of three nodes write 1,500 cells and read 100 ranks a second.
saturated  The same, with the nodes and the clients on one core.

The ranks go either to the written game or to an equal game without writes. Both variants run in each round, in
alternating order. A latency counts from the time at which its call was due.
"""

import asyncio
import contextlib
import json
import multiprocessing
import os
import random
import signal
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from harness import Figure, Tools, table
from rounds import ratio

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "harness/python"))
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "sdk/python/src"))
import galoo
from galoo._token import token_of
from galoo_nodes import Cluster, running, wait_until

ROUNDS = 5
SECONDS = 6
PLAYERS = 600
GAMES = ["written", "quiet"]


@dataclass(frozen=True)
class Load:
    nodes: int
    writes_per_second: int
    ranks_per_second: int
    has_slow_node: bool = False
    has_one_core: bool = False


LOADS = {
    "slow-3": Load(3, 300, 20, has_slow_node=True),
    "slow-9": Load(9, 300, 20, has_slow_node=True),
    "busy": Load(3, 1_500, 100),
    "saturated": Load(3, 1_500, 100, has_one_core=True),
}
BUSY_GOALS = {"rank p50, ms": ("<=", 4.0), "write p50, ms": ("<=", 1.3)}


def stutter(process_id: int) -> None:
    while True:
        os.kill(process_id, signal.SIGSTOP)
        time.sleep(random.uniform(0.005, 0.015))
        os.kill(process_id, signal.SIGCONT)
        time.sleep(0.003)


async def at_rate(per_second: int, call: Callable[[], Awaitable[object]]) -> list[float]:
    """Starts calls on a fixed schedule, and returns their latencies in milliseconds. Fails if any call does."""

    async def timed(due: float) -> float:
        await call()
        return (time.monotonic() - due) * 1e3

    began, calls = time.monotonic(), []
    for number in range(per_second * SECONDS):
        due = began + number / per_second
        await asyncio.sleep(due - time.monotonic())
        calls.append(asyncio.create_task(timed(due)))
    return list(await asyncio.gather(*calls))


class Connections:
    """Keep-alive connections to one node. The SDK's pool would use more CPU than the nodes at this rate."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def request(self, method: str, path: str, body: str = "") -> None:
        reader, writer = self.idle.pop() if self.idle else await asyncio.open_connection("127.0.0.1", self.port)
        head = f"Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
        writer.write(f"{method} /v1/games/{path} HTTP/1.1\r\n{head}\r\n\r\n{body}".encode())
        response = (await reader.readuntil(b"\r\n\r\n")).lower()
        content = await reader.readexactly(int(response.split(b"content-length: ")[1].split()[0]))
        assert response.startswith(b"http/1.1 200"), content
        self.idle.append((reader, writer))


async def measure(load: Load, ports: list[int], players: list[str], ranked_game: str) -> dict[str, float]:
    nodes = [Connections(port) for port in ports]

    async def write() -> None:
        put = {"op": "put", "family": "stats", "qualifier": "score", "value": random.randrange(1 << 30)}
        path = f"written/players/{random.choice(players)}/mutate"
        await random.choice(nodes).request("POST", path, json.dumps({"mutations": [put]}))

    async def rank() -> None:
        await random.choice(nodes).request("GET", f"{ranked_game}/leaderboards/top/players/{random.choice(players)}")

    writes, ranks = await asyncio.gather(at_rate(load.writes_per_second, write), at_rate(load.ranks_per_second, rank))
    for node in nodes:
        for _, writer in node.idle:
            writer.close()
    return {
        "write p50, ms": statistics.median(writes),
        "write p99, ms": statistics.quantiles(writes, n=100)[-1],
        "rank p50, ms": statistics.median(ranks),
    }


def create_games(cluster: Cluster, load: Load) -> list[str]:
    """Fills both games, and returns the players whose shards no slow node leads."""
    count, slow = len(cluster.nodes), cluster.nodes[-1]
    players = [f"p{number}" for number in range(PLAYERS)]
    cluster.bare_because = "rollups would change the measurement"
    for name in GAMES:
        cluster.cli("game", "create", name, "--shards", str(count), "--groups", str(count))
        cluster.cli("leaderboard", "create", name, "top", "--cell", "stats:score", "--mode", "latest")
        with galoo.connect(cluster.urls, name) as game:
            for player in players:
                transaction = game.transaction()
                transaction.player(player).put("stats", "score", 0)
                transaction.commit()
        shard = next(shard for shard in cluster.shards(name) if slow.id in shard["voters"])
        cluster.cli("shard", "transfer-leader", f"s{shard['shard']}", "--to", f"n{slow.id}")
    wait_until(lambda: all(cluster.cli("leaderboard", "list", name)[0]["ready"] for name in GAMES), "the leaderboards")
    led = [shard for shard in cluster.shards("written") if load.has_slow_node and shard["leader"] == slow.id]
    ranges = [range(int(shard["start"], 16), int(shard["end"], 16) or 1 << 64) for shard in led]
    return [player for player in players if not any((token_of(player) or 0) in tokens for tokens in ranges)]


def compare(binary: str, label: str) -> Iterator[Figure]:
    load = LOADS[label]
    with contextlib.ExitStack() as cleanup:
        if load.has_one_core:
            cores = os.sched_getaffinity(0)
            os.sched_setaffinity(0, [min(cores)])
            cleanup.callback(os.sched_setaffinity, 0, cores)
        cluster = cleanup.enter_context(running(binary, load.nodes))
        players = create_games(cluster, load)
        ports = [node.ports["http"] for node in cluster.nodes]
        if load.has_slow_node:
            slow = cluster.nodes[-1].process
            assert slow is not None
            ports.pop()
            # A fork server would import the main module again, and the measurement would start before the stops.
            stutterer = multiprocessing.get_context("fork").Process(target=stutter, args=(slow.pid,), daemon=True)
            stutterer.start()
            cleanup.callback(slow.send_signal, signal.SIGCONT)
            cleanup.callback(stutterer.join)
            cleanup.callback(stutterer.kill)

        runs: dict[str, list[dict[str, float]]] = {name: [] for name in GAMES}
        asyncio.run(measure(load, ports, players, "quiet"))
        for number in range(ROUNDS):
            for name in GAMES[:: 1 if number % 2 else -1]:
                runs[name].append(asyncio.run(measure(load, ports, players, name)))
    for name in runs["quiet"][0]:
        quiet = Figure(f"{label}, ranks of another game, {name}", [result[name] for result in runs["quiet"]])
        written = Figure(f"{label}, ranks of the same game, {name}", [result[name] for result in runs["written"]])
        goal = None if load.has_slow_node else BUSY_GOALS.get(name)
        yield from (quiet, written)
        yield ratio(f"{label}, same / another, {name.removesuffix(', ms')}", written, quiet, goal)


def run(tools: Tools, labels: Sequence[str] = tuple(LOADS)) -> Iterator[Figure]:
    for label in labels:
        yield from compare(tools.galoo, label)


def main() -> None:
    if len(sys.argv) < 2 or not LOADS.keys() >= set(sys.argv[2:]):
        sys.exit(__doc__)
    table(list(run(Tools(sys.argv[1], None, None, None), sys.argv[2:] or tuple(LOADS))))


if __name__ == "__main__":
    main()
