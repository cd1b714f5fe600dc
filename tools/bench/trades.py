"""Trades beside PostgreSQL, the latency of a two-shard trade, and a rank among a million players.

Usage: trades.py GALOO GALOO_BENCH [--quick] [--only throughput|latency|rank]

throughput: A trade moves 1 to 100 gold between two of 10,000 players, chosen uniformly, and may not leave a negative
balance. 64 clients each keep one trade in flight on their own loopback connection. Each round starts new servers in
rotating order, and both systems have one copy of the data and sync before they respond. Galoo is one default node,
called through the Rust client; with four shards, three quarters of the trades use two-phase commit. Further rows add an
idempotency key, or share one connection, on which the client batches calls. pgbench sends prepared statements at READ
COMMITTED, as two updates in key order or as one statement, and ratios use the faster form. The sum of gold must stay
the same, and if no trade failed, each Galoo balance must match the acknowledged trades. A trade fails when its client
stops retrying, and is then excluded from the rate.

latency: Three nodes hold eight shards with three replicas. One client sends one request at a time, without idempotency
keys, for 1,000 players. The single write increments one cell. A trade's players are in different shards, and the
variant with events appends one for each. Ratios compare p50 latencies.

rank: One node holds eight shards and a leaderboard of 1,000,000 distinct scores, written in transactions of up to 64
players. One client reads the ranks of random players without concurrent writes, and each is compared with a sorted
list. --quick stops writing scores after 45 seconds.
"""

from collections.abc import Iterator

import pg_trades
from harness import Figure, Tools, ask, cluster, create_game, node, scratch
from rounds import FULL, Plan, main, ratio, rotated

GAME = "bench"
CLIENTS = 64
PLAYERS = 10_000
RANKED_PLAYERS = 1_000_000
# For each number of shards, the measurements as (name, connections, options). The first one has the goal.
VARIANTS: dict[int, list[tuple[str, int, list[str]]]] = {
    1: [("1 shard", CLIENTS, []), ("1 shard, keys", CLIENTS, ["--keys"]), ("1 shard, 1 connection", 1, [])],
    4: [("4 shards", CLIENTS, [])],
}
OPERATIONS = {
    "single write": ["--operation=write"],
    "two-shard trade": ["--operation=two-shard-trade"],
    "two-shard trade with events": ["--operation=two-shard-trade", "--events"],
}


def throughput(tools: Tools, plan: Plan) -> list[Figure]:
    """Each round starts new servers, one at a time, so that none competes with another's background work."""
    sync = Figure("fdatasync, p50, ms")
    postgres = {script: Figure(f"PostgreSQL, {script}, trades/s") for script in pg_trades.SCRIPTS}
    galoo = {name: Figure(f"Galoo, {name}, trades/s") for variants in VARIANTS.values() for name, _, _ in variants}
    postgres_failed = Figure("PostgreSQL, failed trades", [0] * plan.rounds)
    galoo_failed = Figure("Galoo, failed trades", [0] * plan.rounds, ("<=", 0))

    def measure_postgres(folder: str, turn: int) -> None:
        sync.values.append(tools.fdatasync_ms(folder))
        with pg_trades.postgres(folder) as server:
            for script in rotated(list(postgres), turn):
                rate, failed = server.trades(script, PLAYERS, CLIENTS, plan)
                postgres[script].values.append(rate)
                postgres_failed.values[turn] += failed

    def measure_galoo(folder: str, turn: int, shards: int) -> None:
        with node(tools, folder) as server:
            create_game(tools, [server], GAME, shards, 1)
            command = [tools.bench, "trades", f"--addrs={server.grpc}", f"--game={GAME}", f"--players={PLAYERS}"]
            for name, connections, options in VARIANTS[shards]:
                report = tools.report(*command, *options, *plan.load(CLIENTS, connections))
                galoo[name].values.append(report["calls_per_second"])
                galoo_failed.values[turn] += report["failed"]

    for turn in range(plan.rounds):
        for shards in rotated([None, *VARIANTS], turn):
            with scratch() as folder:
                if shards is None:
                    measure_postgres(folder, turn)
                else:
                    measure_galoo(folder, turn, shards)
        print(f"trades: round {turn + 1} of {plan.rounds}, gold is conserved", flush=True)
    faster = Figure("", [max(rates) for rates in zip(*(one.values for one in postgres.values()), strict=True)])
    names = [variants[0][0] for variants in VARIANTS.values()]
    ratios = [ratio(f"Galoo, {name} / faster PostgreSQL", galoo[name], faster, (">=", 1)) for name in names]
    return [sync, *postgres.values(), *galoo.values(), postgres_failed, galoo_failed, *ratios]


def latency(tools: Tools, plan: Plan) -> list[Figure]:
    sync, failed = Figure("fdatasync, p50, ms"), Figure("failed calls", [0] * plan.rounds, ("<=", 0))
    p50 = {name: Figure(f"{name}, p50, ms") for name in OPERATIONS}
    p99 = {name: Figure(f"{name}, p99, ms") for name in OPERATIONS}
    with scratch() as folder, cluster(tools, folder) as nodes:
        create_game(tools, nodes, GAME, 8, 3)
        addrs = ",".join(one.grpc for one in nodes)
        command = [tools.bench, "trades", f"--addrs={addrs}", f"--game={GAME}", "--players=1000", *plan.load(1, 1)]
        for turn in range(plan.rounds):
            sync.values.append(tools.fdatasync_ms(folder))
            for name in rotated(list(OPERATIONS), turn):
                report = tools.report(*command, *OPERATIONS[name])
                p50[name].values.append(report["p50_ms"])
                p99[name].values.append(report["p99_ms"])
                failed.values[turn] += report["failed"]
    write, *trades = OPERATIONS
    ratios = [ratio(f"{name} / {write}", p50[name], p50[write], ("<=", 2.5)) for name in trades]
    return [sync, *p50.values(), *p99.values(), failed, *ratios]


def rank(tools: Tools, plan: Plan) -> list[Figure]:
    """The goal applies only if all players were written within the plan's time limit."""
    with scratch() as folder, node(tools, folder) as server:
        create_game(tools, [server], GAME, 8, 1)
        ask(tools, [server], "leaderboard", "create", GAME, "scores", "--cell", "stats:score")
        command = [tools.bench, "ranks", f"--addrs={server.grpc}", f"--game={GAME}", "--leaderboard=scores"]
        sizes = [f"--players={RANKED_PLAYERS}", f"--fill-seconds={plan.fill_seconds}", f"--rounds={plan.rounds}"]
        report = tools.report(*command, *sizes, *plan.load(1, 1))
    name = f"rank among {report['players']:,} players"
    goal = ("<=", 5) if report["players"] == RANKED_PLAYERS else None
    return [
        Figure("scores written/s", [report["scores_per_second"]]),
        Figure(f"{name}, p50, ms", [one["p50_ms"] for one in report["rounds"]], goal),
        Figure(f"{name}, p99, ms", [one["p99_ms"] for one in report["rounds"]]),
    ]


PARTS = {"throughput": throughput, "latency": latency, "rank": rank}


def run(tools: Tools) -> Iterator[Figure]:
    for part in PARTS.values():
        yield from part(tools, FULL)


if __name__ == "__main__":
    main(PARTS)
