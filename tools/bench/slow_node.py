"""Measures how much rank reads delay writes while one node is slow.

Usage: slow_node.py GALOO [NODES ...]

The last node runs for 3 ms at a time, with stops of 5 to 15 ms. It leads some groups. Clients of the other nodes write
300 cells a second to the shards that it does not lead, and read 20 ranks a second. The ranks go either to the written
game or to an equal game without writes. Both variants run in each round, in alternating order. The writers' latency
counts from the time at which each write was due.
"""

import asyncio
import json
import multiprocessing
import os
import random
import signal
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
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
WRITES_PER_SECOND = 300
RANKS_PER_SECOND = 20
PLAYERS = 600
NODE_COUNTS = (3, 9)
GAMES = ["written", "quiet"]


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


async def measure(ports: list[int], players: list[str], ranked_game: str) -> dict[str, float]:
    nodes = [Connections(port) for port in ports]

    async def write() -> None:
        put = {"op": "put", "family": "stats", "qualifier": "score", "value": random.randrange(1 << 30)}
        path = f"written/players/{random.choice(players)}/mutate"
        await random.choice(nodes).request("POST", path, json.dumps({"mutations": [put]}))

    async def rank() -> None:
        await random.choice(nodes).request("GET", f"{ranked_game}/leaderboards/top/players/{random.choice(players)}")

    writes, ranks = await asyncio.gather(at_rate(WRITES_PER_SECOND, write), at_rate(RANKS_PER_SECOND, rank))
    for node in nodes:
        for _, writer in node.idle:
            writer.close()
    return {
        "write p50, ms": statistics.median(writes),
        "write p99, ms": statistics.quantiles(writes, n=100)[-1],
        "rank p50, ms": statistics.median(ranks),
    }


def create_games(cluster: Cluster) -> list[str]:
    """Fills both games, and returns the players whose shards the last node does not lead."""
    count, slow = len(cluster.nodes), cluster.nodes[-1]
    players = [f"p{number}" for number in range(PLAYERS)]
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
    led = [shard for shard in cluster.shards("written") if shard["leader"] == slow.id]
    ranges = [range(int(shard["start"], 16), int(shard["end"], 16) or 1 << 64) for shard in led]
    return [player for player in players if not any((token_of(player) or 0) in tokens for tokens in ranges)]


def compare(binary: str, count: int) -> Iterator[Figure]:
    with running(binary, count) as cluster:
        players, slow = create_games(cluster), cluster.nodes[-1].process
        assert slow is not None
        ports = [node.ports["http"] for node in cluster.nodes[:-1]]
        stutterer = multiprocessing.Process(target=stutter, args=(slow.pid,), daemon=True)
        stutterer.start()
        runs: dict[str, list[dict[str, float]]] = {name: [] for name in GAMES}
        try:
            asyncio.run(measure(ports, players, "quiet"))
            for number in range(ROUNDS):
                for name in GAMES[:: 1 if number % 2 else -1]:
                    runs[name].append(asyncio.run(measure(ports, players, name)))
        finally:
            stutterer.kill()
            stutterer.join()
            slow.send_signal(signal.SIGCONT)
    for name in runs["quiet"][0]:
        quiet = Figure(f"{count} nodes, ranks of another game, {name}", [result[name] for result in runs["quiet"]])
        written = Figure(f"{count} nodes, ranks of the same game, {name}", [result[name] for result in runs["written"]])
        yield from (
            quiet,
            written,
            ratio(f"{count} nodes, same / another, {name.removesuffix(', ms')}", written, quiet, None),
        )


def run(tools: Tools, counts: Sequence[int] = NODE_COUNTS) -> Iterator[Figure]:
    for count in counts:
        yield from compare(tools.galoo, count)


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    counts = [int(count) for count in sys.argv[2:]]
    table(list(run(Tools(sys.argv[1], None, None, None), counts or NODE_COUNTS)))


if __name__ == "__main__":
    main()
