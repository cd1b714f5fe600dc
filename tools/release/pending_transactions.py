"""Leaves transactions between their prepare and their resolution in the game `bank`, and proves that they are there.

Pairs of players transfer gold concurrently, and the node that coordinates the transfers is killed. Transfer number N of
a pair moves one gold, sets the cell `wallet:transfers` of both players to N and stores an event for each. The release
is not modified, so the recorder repeats the crash until it has interrupted transactions on both sides of their commit.
"""

import contextlib
import random
import re
import signal
import time
from typing import Any

from feature_client import Client, Request
from feature_site import SecureDeployment
from feature_steps import START_MS, Step, increment
from nodes import require

GAME = "bank"
PAIRS = 16
GOLD = 1_000
# Time for the surviving replicas to commit the coordinator's last commands. Recovery starts only after two seconds.
REPLICATION_S = 0.5

BALANCES = (
    "SELECT player_id, transfers, gold, (SELECT count(*) FROM events WHERE events.player_id = players.player_id) "
    "FROM players ORDER BY 1"
)


def players_of(pair: int) -> list[str]:
    return [f"payee{pair:02}", f"payer{pair:02}"]


def put_count(number: int) -> dict[str, Any]:
    return {"op": "put", "family": "wallet", "qualifier": "transfers", "value": number}


def transfer(pair: int, number: int) -> Request:
    events = [{"event_type": "transfer", "event_time_ms": START_MS + number, "properties": {"transfer": number}}]
    writes = [
        {"player_id": player, "mutations": [increment("wallet", "gold", amount), put_count(number)], "events": events}
        for player, amount in zip(players_of(pair), (1, -1), strict=True)
    ]
    return ["http", "operator", f"{GAME}/transactions", {"writes": writes}, f"transfer-{number}"]


def open_accounts(client: Client) -> None:
    mutations = [increment("wallet", "gold", GOLD), put_count(0)]
    writes = [{"player_id": player, "mutations": mutations} for pair in range(PAIRS) for player in players_of(pair)]
    request = ["http", "operator", f"{GAME}/transactions", {"writes": writes, "source": True}]
    client.check(request, {"duplicate": False}, poll=False)


def transfer_counts(client: Client) -> list[int]:
    """Returns the number of committed transfers of each pair."""
    return [row[1] for row in client.run(["sql", GAME, BALANCES])[:PAIRS]]


def balances(counts: list[int]) -> Step:
    """Returns a read which requires that both players of each pair have exactly the given number of transfers."""
    rows = [
        [player, count, GOLD + sign * count, count]
        for pair, count in enumerate(counts)
        for player, sign in zip(players_of(pair), (1, -1), strict=True)
    ]
    return Step(["sql", GAME, BALANCES], sorted(rows))


def shard_ids(deployment: SecureDeployment) -> list[str]:
    return [str(shard["shard"]) for shard in deployment.galoo("shard", "list", "--game", GAME)[0]]


def crash_during_transfers(deployment: SecureDeployment, keys: dict[str, str]) -> None:
    """Ends all nodes while the first one coordinates transfers.

    In a cluster, the last node leads the shards. It outlives the coordinator, so the fate of each command does not
    depend on the next election. It also stops cleanly, so it has the intents in RocksDB and the others in their logs.
    """
    client, last = Client(deployment, keys), len(deployment.nodes) - 1
    if last:
        for shard in shard_ids(deployment):
            deployment.galoo("shard", "transfer-leader", shard, "--to", str(last + 1))
    counts = transfer_counts(client)

    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(client.connect_http()) for _ in range(PAIRS)]

        def start_transfers() -> None:
            for pair, connection in enumerate(connections):
                counts[pair] += 1
                client.send_http(connection, *transfer(pair, counts[pair])[1:])

        # The first round completes, and shows how long the second one is in progress.
        start_transfers()
        started = time.monotonic()
        for connection in connections:
            response = connection.getresponse()
            body = response.read()
            require(response.status == 200, f"a transfer failed: {body!r}")
        duration_s = time.monotonic() - started
        start_transfers()
        time.sleep(random.uniform(0, duration_s))
        deployment.end(0, signal.SIGKILL)
    if last:
        time.sleep(REPLICATION_S)
        deployment.end(1, signal.SIGKILL)
        deployment.end(last, signal.SIGTERM)
    deployment.kill()


def stored_intents(deployment: SecureDeployment, shards: list[str]) -> list[dict[str, Any]]:
    """Lists the intents in the stopped last node's RocksDB, and whether their home shard has a record of the commit."""
    rows = deployment.stored_rows(shards, ["meta", "producers"])
    records = {(row["key"]["started"], row["key"]["nonce"]) for row in rows if row["kind"] == "transaction"}
    lock_tables = "".join(row["value"] for row in rows if row["kind"] == "locks")
    locks = re.findall(r'started: (\d+), nonce: (\d+).*?player_id: "(\w+)"', lock_tables)
    is_committed = {player: (started, nonce) in records for started, nonce, player in locks}
    intents = {row["key"]["player"]: row["value"] for row in rows if row["kind"] == "intent"}
    return [
        {
            "player": player,
            "pair": int(player[-2:]),
            "transfer": int(re.findall(r"Put\(.*?Int\((\d+)\)", intent)[0]),
            "committed": is_committed[player],
        }
        for player, intent in sorted(intents.items())
    ]


def flush_without_recovery(deployment: SecureDeployment, keys: dict[str, str]) -> None:
    """Replays a crashed node's log and stops the node before it resolves any lock, so that `debug rows` sees them."""
    deployment.launch()
    # A read waits until its shard has applied the log. These players have no locks, and cover both shards.
    for number in range(8):
        Client(deployment, keys).run(["http", "operator", f"{GAME}/players/stranger{number}"])
    deployment.stop()


def repeats(intents: list[dict[str, Any]]) -> list[Step]:
    """Returns the retries of the interrupted transfers. Only those that were aborted take effect."""
    return [
        Step(
            transfer(intent["pair"], intent["transfer"]),
            {"duplicate": intent["committed"]},
            volatile=() if intent["committed"] else ("version",),
        )
        for intent in intents
    ]
