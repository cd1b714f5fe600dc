#!/usr/bin/env python3
"""The time to load a table of players with five cells each, and then to change one cell of each player.

Galoo does both with `galoo import --state`, and again with SQL: `COPY` into a temporary table and `INSERT`, then
`UPDATE`, as jobs without a rate limit. PostgreSQL runs `COPY` into a table with a primary key, and `UPDATE`. Each
measurement has a new server, which syncs before it responds, and ends with a check of the sum of the changed column.
"""

import argparse
import random
import signal
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from harness import Figure, Tools, ask, create_game, node, psql, scratch, table
from load_generator import positive_integer
from postgres_server import postgres
from rounds import ratio, rotated

PLAYERS, ROUNDS = 1_000_000, 3
GAME = "bulk"
COLUMNS = "player_id text, gold bigint, level bigint, name text, rating double precision, region text"
CELLS = ", ".join(f'"profile:{name}"' for name in ("gold", "level", "name", "rating", "region"))
UPDATING = ("--on-conflict", "update")
UPDATE = "UPDATE players SET gold = gold + 100 WHERE true"
LOAD, CHANGE, BOTH = "load", "update", "both"

Seconds = dict[str, float]


def write_tables(directory: Path, players: int) -> int:
    """Writes players.csv and gold.csv, which has the changed cells. Returns the final sum of gold."""
    rng = random.Random(1)
    gold = [rng.randrange(100_000) for _ in range(players)]
    with open(directory / "players.csv", "w") as file:
        file.write("player_id,gold,level,name,rating,region\n")
        for number, amount in enumerate(gold):
            rest = f"{rng.randrange(100)},hero{rng.getrandbits(40):x},{rng.uniform(0, 3000):.1f}"
            file.write(f"player{number},{amount},{rest},{rng.choice(['eu', 'us', 'asia'])}\n")
    lines = (f"player{number},{amount + 100}\n" for number, amount in enumerate(gold))
    (directory / "gold.csv").write_text("player_id,gold\n" + "".join(lines))
    return sum(gold) + 100 * players


def timed(load: Callable[[], object], change: Callable[[], object]) -> Seconds:
    started = time.monotonic()
    load()
    loaded = time.monotonic()
    change()
    ended = time.monotonic()
    return {LOAD: loaded - started, CHANGE: ended - loaded, BOTH: ended - started}


def job(name: str, statement: str) -> list[str]:
    return [f"CREATE JOB {name} WITH (rows_per_second = 1000000) AS {statement}", f"WAIT FOR JOB {name}"]


def in_galoo(tools: Tools, uses_sql: bool, tables: Path) -> tuple[Seconds, str]:
    with scratch() as directory, node(tools, directory) as server:
        create_game(tools, [server], GAME, shards=8, replicas=1)
        sql = partial(psql, server.pg, GAME)
        if uses_sql:
            copy = [f"CREATE TEMP TABLE t ({COLUMNS})", f"\\copy t FROM '{tables}/players.csv' CSV HEADER"]
            insert = job("load", f"INSERT INTO players (player_id, {CELLS}) SELECT * FROM t")
            seconds = timed(partial(sql, *copy, *insert), partial(sql, *job("change", UPDATE)))
        else:
            load = partial(ask, tools, [server], "import", "--state", "--game", GAME, "--family", "profile")
            seconds = timed(partial(load, f"{tables}/players.csv"), partial(load, *UPDATING, f"{tables}/gold.csv"))
        return seconds, sql("SELECT sum(gold) FROM players")


def in_postgres(tables: Path) -> tuple[Seconds, str]:
    with scratch() as directory, postgres(directory) as server:
        server.sql(f"CREATE TABLE players ({COLUMNS}, PRIMARY KEY (player_id))")
        copy = f"\\copy players FROM '{tables}/players.csv' CSV HEADER"
        seconds = timed(partial(server.sql, copy), partial(server.sql, UPDATE))
        return seconds, server.sql("SELECT sum(gold) FROM players")


def run(tools: Tools, players: int = PLAYERS, rounds: int = ROUNDS, baseline: str | None = None) -> list[Figure]:
    cases: dict[str, Callable[[Path], tuple[Seconds, str]]] = {
        "import": partial(in_galoo, tools, False),
        "SQL": partial(in_galoo, tools, True),
        "PostgreSQL": in_postgres,
    }
    if baseline:
        cases["baseline's SQL"] = partial(in_galoo, Tools(baseline, None, None, None), True)
    steps = (LOAD, CHANGE, BOTH)
    figures = {(case, step): Figure(f"{case}, {step}, seconds") for case in cases for step in steps}
    with scratch() as directory:
        expected = write_tables(Path(directory), players)
        for turn in range(rounds):
            for case in rotated(list(cases), turn):
                seconds, total = cases[case](Path(directory))
                if int(total) != expected:
                    raise SystemExit(f"{case}: the sum of gold is {total}; expected {expected}")
                for step in steps:
                    figures[case, step].values.append(seconds[step])
                print(f"bulk_state: round {turn + 1} of {rounds}, {case}: {seconds[BOTH]:.1f} s", flush=True)

    pairs = [("import", "PostgreSQL"), ("SQL", "PostgreSQL")]
    if baseline:
        pairs += [("baseline's SQL", "import"), ("baseline's SQL", "SQL")]
    ratios = [
        ratio(f"{first} / {second}, {step}", figures[first, step], figures[second, step], None)
        for first, second in pairs
        for step in steps
    ]
    return [*figures.values(), *ratios]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("galoo", help="path of the galoo binary")
    parser.add_argument("--baseline", help="path of another galoo binary, which joins the rounds")
    parser.add_argument("--players", type=positive_integer, default=PLAYERS, help="rows of the table")
    parser.add_argument("--rounds", type=positive_integer, default=ROUNDS, help="number of rounds")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    table(run(Tools(args.galoo, None, None, None), args.players, args.rounds, args.baseline))


if __name__ == "__main__":
    main()
