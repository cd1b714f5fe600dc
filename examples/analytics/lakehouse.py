"""Publishes synthetic purchases to an Iceberg table in two steps, and reads it with Spark after Galoo has stopped.

The second step has late events for the first day, and a property that the table does not have yet.
"""

import os
import random
import shutil
import sys
import tempfile
from pathlib import Path

from checks import check, finish
from pyspark.sql import SparkSession
from sandbox import CACHE, date_of, temporary_game, time_ms

import galoo

JAR = Path(os.environ.get("GALOO_ICEBERG_JAR") or CACHE / "jars/iceberg-spark-runtime.jar")
JAVA_17 = CACHE / "toolchains/java-17"
PUBLISH = "COPY events TO 'events' (FORMAT iceberg)"

if not JAR.is_file():
    sys.exit(f"Spark's Iceberg runtime {JAR} was not found: run `make example-lakehouse`, or set GALOO_ICEBERG_JAR")
# Spark 4.1 does not start on Java 25.
if JAVA_17.is_dir():
    os.environ["JAVA_HOME"] = str(JAVA_17)
elif not shutil.which("java") and "JAVA_HOME" not in os.environ:
    sys.exit("Java was not found: Spark needs Java 17 or 21, on PATH or in JAVA_HOME")

rng = random.Random(10)
first = [(rng.randrange(2), rng.choice([99, 499, 999])) for _ in range(600)]
second = [(rng.choice([0, 2]), rng.choice([49, 249])) for _ in range(400)]


def purchase(day: int, **properties: object) -> galoo.Event:
    return galoo.Event(f"p{rng.randrange(100):03}", "purchase", properties, time_ms(day, rng.randrange(86_400)))


with tempfile.TemporaryDirectory(prefix="galoo-example-") as lake:
    configuration = Path(lake, "galoo.toml")
    configuration.write_text(f"[query]\ncopy_folder = '{lake}'\n")
    with temporary_game("--config", str(configuration)) as (_, game):
        game.append(purchase(day, cents=cents) for day, cents in first)
        game.sql(PUBLISH)
        game.append(purchase(day, cents=cents, coupon="spring") for day, cents in second)
        game.sql(PUBLISH)
        # Only new events are published, so a repeat adds nothing.
        game.sql(PUBLISH)

    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    options = {
        "spark.jars": str(JAR),
        "spark.log.level": "ERROR",
        "spark.sql.shuffle.partitions": "1",
        "spark.sql.warehouse.dir": f"{lake}/warehouse",
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
    }
    with SparkSession.builder.master("local[1]").config(map=options).getOrCreate() as spark:
        table = f"{lake}/events"
        spark.read.format("iceberg").load(table).createTempView("events")
        by_day = {day: [cents for sold_on, cents in first + second if sold_on == day] for day in range(3)}
        check(
            "What are the daily sales according to Spark? (day, purchases, cents)",
            spark.sql("SELECT date(event_time), count(*), sum(cents) FROM events GROUP BY 1 ORDER BY 1").collect(),
            [(date_of(day), len(amounts), sum(amounts)) for day, amounts in by_day.items()],
        )
        check(
            "How many purchases used a coupon? (the column is null in older files)",
            spark.sql("SELECT coupon, count(*) FROM events GROUP BY 1 ORDER BY 1").collect(),
            [(None, len(first)), ("spring", len(second))],
        )
        oldest = spark.read.format("iceberg").load(f"{table}#snapshots").where("parent_id IS NULL").first()
        past = spark.read.format("iceberg").option("versionAsOf", oldest.snapshot_id).load(table)
        check(
            "What did the first snapshot hold? (purchases, cents)",
            past.selectExpr("count(*)", "sum(cents)").collect(),
            [(len(first), sum(cents for _, cents in first))],
        )

finish()
