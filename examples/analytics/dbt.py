"""Builds the dbt project in examples/dbt three times while purchases arrive, and generates its documentation.

dbt has a virtual environment of its own, with the unmodified dbt-postgres adapter.
"""

import csv
import json
import os
import random
import shutil
import subprocess
import sys
from collections import Counter
from datetime import datetime, time, timedelta
from pathlib import Path

import psycopg
from checks import check, confirm, finish
from sandbox import CACHE, GAME, Node, date_of, note, temporary_game, wait_for

DBT = CACHE / "dbt/bin/dbt"
PROJECT = Path(__file__).resolve().parents[1] / "dbt"
ITEMS = {row["item"]: row for row in csv.DictReader((PROJECT / "seeds/items.csv").read_text().splitlines())}

if not DBT.exists():
    sys.exit(f"{DBT} was not found: run `make example-dbt`, which installs it")


def dbt(node: Node, *arguments: str, zone: str = "UTC") -> None:
    """Runs dbt in the node's copy of the project from a time zone, and shows its output if it fails."""
    host, port = node.addresses["pg"].split(":")
    # Settings of your own dbt projects must not reach this one.
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("DBT_", "GALOO_"))}
    variables |= {"GALOO_PG_HOST": host, "GALOO_PG_PORT": port, "GALOO_GAME": GAME, "PGTZ": zone}
    note(" ".join(["dbt", *arguments]))
    project = node.directory / "project"
    result = subprocess.run([DBT, *arguments], cwd=project, env=variables, capture_output=True, text=True, timeout=900)
    if result.returncode:
        sys.exit(f"dbt failed:\n{result.stdout[-8000:]}\n{result.stderr[-8000:]}")


def sell(sql: psycopg.Connection[tuple[object, ...]], day: int, players: range) -> list[tuple[str, str]]:
    """Stores a day of purchases, and returns the player and the item of each."""
    rng = random.Random(day)
    purchases = [(f"p{rng.choice(players):03}", rng.choice(list(ITEMS))) for _ in range(300)]
    with sql.cursor().copy("COPY events (player_id, event_time, event_type, item) FROM STDIN") as copy:
        for minute, (player, item) in enumerate(purchases):
            at = datetime.combine(date_of(day), time()) + timedelta(minutes=minute)
            copy.write_row((player, at, "purchase", item))
    return purchases


def check_models(sql: psycopg.Connection[tuple[object, ...]], when: str, purchases: list[tuple[str, str]]) -> None:
    counts = Counter(player for player, _ in purchases)
    by_player: Counter[str] = Counter()
    by_category: Counter[str] = Counter()
    for player, item in purchases:
        by_player[player] += int(ITEMS[item]["cents"])
        by_category[ITEMS[item]["category"]] += int(ITEMS[item]["cents"])
    buyers = Counter(category for _, category in {(player, ITEMS[item]["category"]) for player, item in purchases})

    check(
        f"What has each player spent {when}? (player, purchases, cents)",
        sql.execute("SELECT player_id, purchases, cents FROM analytics.player_spend ORDER BY 1"),
        [(player, counts[player], cents) for player, cents in sorted(by_player.items())],
    )
    check(
        f"What has each category earned {when}? (category, cents, buyers)",
        sql.execute("SELECT category, cents, buyers FROM analytics.categories ORDER BY 1"),
        [(category, cents, buyers[category]) for category, cents in sorted(by_category.items())],
    )


with (
    temporary_game() as (node, _),
    psycopg.connect(f"postgresql://galoo@{node.addresses['pg']}/{GAME}", autocommit=True) as sql,
):
    shutil.copytree(PROJECT, node.directory / "project", ignore=shutil.ignore_patterns("target", "logs"))

    sold = sell(sql, 0, range(60))
    dbt(node, "build")
    check_models(sql, "after the first build", sold)

    # Some players buy again, some do not, and some are new. A colleague in another time zone runs this build.
    sold += sell(sql, 1, range(30, 90))
    dbt(node, "build", zone="America/Los_Angeles")
    check_models(sql, "after an incremental build", sold)

    erased = sold[0][0]
    node.galoo("forget", "--game", GAME, erased)
    of_erased = "SELECT 1 FROM analytics.player_spend WHERE player_id = %s"
    wait_for("the erasure", lambda: not sql.execute(of_erased, [erased]).fetchall())
    dbt(node, "build", "--full-refresh")
    check_models(sql, f"after the erasure of {erased} and a full refresh", [row for row in sold if row[0] != erased])

    check(
        "Which relations remain?",
        sql.execute(
            """SELECT table_schema, table_name, table_type FROM information_schema.tables
            WHERE table_schema LIKE 'analytics%' ORDER BY 1, 2"""
        ),
        [
            ("analytics", "best_category", "VIEW"),
            ("analytics", "categories", "VIEW"),
            ("analytics", "category_buyers", "BASE TABLE"),
            ("analytics", "category_revenue", "BASE TABLE"),
            ("analytics", "items", "BASE TABLE"),
            ("analytics", "player_spend", "BASE TABLE"),
            ("analytics", "purchases", "BASE TABLE"),
            ("analytics_staging", "stg_purchases", "VIEW"),
        ],
    )

    dbt(node, "docs", "generate")
    catalog = json.loads((node.directory / "project/target/catalog.json").read_text())
    confirm(
        "The documentation has all 8 relations and the source.",
        (len(catalog["nodes"]), len(catalog["sources"])) == (8, 1),
    )
    columns = catalog["nodes"]["model.arena.categories"]["columns"].values()
    check(
        "How does it describe the view categories? (column, comment)",
        [(column["name"], column["comment"]) for column in columns],
        [("category", "The category in the price list."), ("cents", None), ("buyers", None)],
    )

finish()
