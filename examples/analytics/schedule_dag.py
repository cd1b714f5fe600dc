"""An Airflow DAG that imports each day's events into Galoo, and then reports that day's sales.

It reads EXPORTS_DIR/DAY.ndjson and writes REPORTS_DIR/DAY.csv. The workers need those two variables, GALOO_ADDR, and
`galoo` on PATH or in GALOO_BIN. Both tasks are idempotent, so retries and backfills are safe.
"""

import os
import subprocess
import sys
import tempfile
from datetime import UTC, date, datetime
from pathlib import Path

from airflow.sdk import DAG, CronDataIntervalTimetable, get_current_context, task

REPORT = """
-- Sales by item
SELECT item, count(*) AS purchases, sum(cents) AS cents FROM events
WHERE event_type = 'purchase' AND event_time >= date '{day}' AND event_time < date '{day}' + 1
GROUP BY 1 ORDER BY 1;
"""


def galoo(*arguments: str) -> str:
    command = [os.environ.get("GALOO_BIN", "galoo"), *arguments, "--game", "arena"]
    return subprocess.check_output(command, text=True, timeout=3600)


@task
def import_events() -> str:
    day = f"{get_current_context()['data_interval_start']:%Y-%m-%d}"
    path = f"{os.environ['EXPORTS_DIR']}/{day}.ndjson"
    rejected = f"{os.environ['REPORTS_DIR']}/{day}.rejected.ndjson"
    # An invalid line fails the command, and with it the task.
    galoo("import", path, "--source", f"daily-{day}", "--rejected", rejected)
    return day


@task
def report_sales(day: str) -> None:
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as queries:
        print(REPORT.format(day=date.fromisoformat(day)), file=queries, flush=True)
        report = galoo("report", queries.name, "--format", "csv")
    Path(os.environ["REPORTS_DIR"], f"{day}.csv").write_text(report)


# Each run starts at midnight, and covers the day that has just ended.
with DAG(
    "daily_sales",
    schedule=CronDataIntervalTimetable("0 0 * * *", timezone="UTC"),
    start_date=datetime(2025, 3, 1, tzinfo=UTC),
    catchup=False,
) as dag:
    report_sales(import_events())

# `python schedule_dag.py TIME...` runs the DAG without a scheduler, as if it were triggered at each of those times.
if __name__ == "__main__":
    for time in map(datetime.fromisoformat, sys.argv[1:]):
        if dag.test(logical_date=time, run_after=time).state != "success":
            sys.exit(f"the run at {time} failed")
