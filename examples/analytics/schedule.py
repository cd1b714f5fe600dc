"""Runs the Airflow DAG of schedule_dag.py for two days of synthetic purchases, and then repeats the first day.

Airflow has a virtual environment of its own. It runs the tasks without a scheduler, on a temporary SQLite database.
"""

import csv
import json
import os
import random
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

from checks import check, finish
from sandbox import CACHE, GALOO, Node, date_of, note, temporary_game, time_ms

AIRFLOW = CACHE / "airflow/bin"
PRICES = {"potion": 99, "shield": 499, "sword": 999}

if not (AIRFLOW / "airflow").exists():
    sys.exit(f"Airflow was not found in {AIRFLOW}: run `make example-schedule`, which installs it")


def run(node: Node, program: str, *arguments: str) -> None:
    """Runs a program of Airflow's environment, and shows its output if it fails."""
    # Settings of your own Airflow, such as its database, must not reach this one.
    variables = {name: value for name, value in os.environ.items() if not name.startswith("AIRFLOW")} | {
        "AIRFLOW_HOME": str(node.directory),
        "AIRFLOW__CORE__LOAD_EXAMPLES": "false",
        "GALOO_BIN": GALOO,
        "GALOO_ADDR": node.addresses["grpc"],
        "EXPORTS_DIR": str(node.directory / "exports"),
        "REPORTS_DIR": str(node.directory / "reports"),
    }
    note(" ".join([program, *arguments]))
    result = subprocess.run([AIRFLOW / program, *arguments], env=variables, capture_output=True, text=True, timeout=600)
    if result.returncode:
        sys.exit(f"Airflow failed:\n{result.stdout[-8000:]}\n{result.stderr[-8000:]}")


rng = random.Random(9)
sold = {day: rng.choices(list(PRICES), k=count) for day, count in enumerate([200, 300])}

with temporary_game() as (node, game):
    for name in ("dags", "exports", "reports"):
        (node.directory / name).mkdir()
    dag = shutil.copy(Path(__file__).with_name("schedule_dag.py"), node.directory / "dags")
    for day, items in sold.items():
        with (node.directory / f"exports/{date_of(day)}.ndjson").open("w") as export:
            for item in items:
                event = {"player_id": f"p{rng.randrange(100):03}", "ts_ms": time_ms(day, rng.randrange(86_400))}
                print(json.dumps(event | {"event_type": "purchase", "item": item, "cents": PRICES[item]}), file=export)

    run(node, "airflow", "db", "migrate")
    run(node, "python", str(dag), f"{date_of(1)}T00:00Z", f"{date_of(2)}T00:00Z", f"{date_of(1)}T09:00Z")

    for day, items in sold.items():
        check(
            f"What does the report of {date_of(day)} say?",
            csv.reader((node.directory / f"reports/{date_of(day)}.csv").read_text().splitlines()),
            [("item", "purchases", "cents")]
            + [(item, str(count), str(count * PRICES[item])) for item, count in sorted(Counter(items).items())],
        )
    check(
        "How many events are stored, after the first day ran twice?",
        game.sql("SELECT event_time::date, count(*) FROM events GROUP BY 1 ORDER BY 1"),
        [(date_of(day), len(items)) for day, items in sold.items()],
    )

finish()
