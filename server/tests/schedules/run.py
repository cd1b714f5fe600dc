"""Usage: run.py GALOO NODES SCENARIO...

Runs scenarios of schedules on one cluster, each in a game of its own.
"""

import datetime
import itertools
import sys
import time

from galoo_nodes import expect, expect_equal, wait_until
from galoo_nodes.webhooks import SECRET, TOKEN, running

TICK = "INSERT INTO events (player_id, event_type, event_time) VALUES ('clock', '{}', scheduled_time())"
ENDLESS = "SELECT count(*) AS n FROM generate_series(1, 1000000000000) AS s(n) WHERE n % 7 = 9"
SECOND = datetime.timedelta(seconds=1)


def history(rig, name):
    columns = ["scheduled_for", "state", "node", "missed", "result", "error"]
    rows = rig.sql(f"SELECT {', '.join(columns)} FROM galoo.schedule_history WHERE schedule = '{name}'")
    return [dict(zip(columns, row, strict=True)) for row in rows]


def first_run(rig, name):
    return next((run for run in history(rig, name) if run["state"] != "missed"), None)


def runs(rig, name, state):
    return [run for run in history(rig, name) if run["state"] == state]


def wait_for_runs(rig, name, state, count=1):
    wait_until(lambda: len(runs(rig, name, state)) >= count, f"{count} runs of {name} that are {state}")
    return runs(rig, name, state)


def ticks(rig, name):
    return [at for [at] in rig.sql(f"SELECT event_time FROM events WHERE event_type = '{name}' ORDER BY 1")]


def instant(text):
    return datetime.datetime.fromisoformat(text).replace(tzinfo=None)


def expect_complete_history(rig, name):
    """Checks that each occurrence of a paused schedule of every second has exactly one outcome."""
    seconds = []
    for run in history(rig, name):
        count = {"missed": run["missed"], "restarted": 0}.get(run["state"], 1)
        seconds += [instant(run["scheduled_for"]) + index * SECOND for index in range(count)]
    expect_equal({later - earlier for earlier, later in itertools.pairwise(sorted(seconds))}, {SECOND}, name)


def expect_ticks_match_history(rig, name):
    """Checks that each successful run has stored its event once, and that only an unknown one has stored another."""
    stored = ticks(rig, name)
    expect_equal(len(set(stored)), len(stored), f"the distinct events of {name}")

    def is_explained():
        succeeded, unknown = ({run["scheduled_for"] for run in runs(rig, name, s)} for s in ("succeeded", "unknown"))
        return succeeded <= set(ticks(rig, name)) <= succeeded | unknown

    # The run that a pause has interrupted is recorded shortly after it.
    wait_until(is_explained, f"the history of {name} to explain its events")


def refusals(rig):
    rig.sql("CREATE TABLE t (n bigint)")
    for clauses, reason in [
        ("CRON '61 * * * *' AS (TRUNCATE t)", "the minute"),
        ("CRON '0 0 30 2 *' AS (TRUNCATE t)", "matches no time"),
        ("EVERY '1 ms' AS (TRUNCATE t)", "1 second to 366 days"),
        ("EVERY '1h' TIME ZONE 'Mars' AS (TRUNCATE t)", "IANA"),
        ("EVERY '1h' AS (TRUNCATE t) WITH (timeout = '2 days')", "24 hours"),
        ("EVERY '1h' AS (INSERT INTO missing VALUES (1))", "does not exist"),
        ("EVERY '1h' AS (SELECT 1)", "needs TO WEBHOOK"),
        ("EVERY '1h' AS (DROP USER ann)", "can run only"),
        (f"EVERY '1h' AS (TRUNCATE t) {rig.hook('r')}", "one SELECT"),
        ("EVERY '1h' AS (SELECT 1 AS n) " + rig.hook("r", ", body = '[{{rows.0.m}}]'"), "names no column"),
        (f"EVERY '1h' AS (SELECT 1) TO WEBHOOK '{rig.origin}/other' WITH (secret = '{SECRET}')", "allow list"),
    ]:
        rig.refused(f"CREATE SCHEDULE s {clauses}", reason)
    expect_equal(rig.sql("SHOW SCHEDULES"), [], "the schedules")

    rig.sql("CREATE SCHEDULE s CRON '30 6 1 1 *' TIME ZONE 'Asia/Tokyo' AS (TRUNCATE t)")
    [[state, next_run]] = rig.sql("SELECT state, next_run FROM galoo.schedules")
    expect_equal((state, instant(next_run).strftime("%m-%d %H:%M")), ("waiting", "12-31 21:30"), "the next run")
    rig.refused("CREATE SCHEDULE s EVERY '1h' AS (TRUNCATE t)", "already exists")
    rig.refused("DROP ALERT s", "does not exist")


def occurrences(rig):
    rig.sql("CREATE TABLE t (n bigint)")
    rig.sql("INSERT INTO t VALUES (1)")
    rig.receiver.statuses["report"] = [503, 204]
    every = "EVERY '1 second' AS"
    rig.sql(f"CREATE SCHEDULE tick {every} ({TICK.format('tick')})")
    rig.sql(f"CREATE SCHEDULE broken {every} $$ TRUNCATE t; INSERT INTO t SELECT 1 / 0 $$")
    template = """, body = '{"at": "{{scheduled_for}}", "rows": {{rows}}}'"""
    rig.sql(f"CREATE SCHEDULE report {every} (SELECT n, scheduled_time() AS due FROM t) {rig.hook('report', template)}")

    # A failure rolls back the writes before it, and does not stop the schedule.
    error = wait_for_runs(rig, "broken", "failed", 2)[0]["error"]
    expect_equal(error, "statement 2: division by zero", "the error")
    rig.sql("DROP SCHEDULE broken")
    expect_equal(rig.sql("SELECT n FROM t"), [[1]], "the table")

    wait_until(lambda: len(rig.messages("report")) >= 2, "two reports")
    first, retry, *_ = rig.requests("report")
    expect_equal((retry.id, retry.body), (first.id, first.body), "the retry")
    for message in rig.messages("report"):
        [row] = message["rows"]
        expect_equal((row["n"], instant(row["due"])), (1, instant(message["at"])), "a report")
    listed = str([rig.sql("SHOW SCHEDULES"), rig.cluster.cli("schedule", "list", "--game", rig.game)])
    expect("EVERY '1s'" in listed and TOKEN not in listed and SECRET not in listed, listed)
    rig.cluster.cli("schedule", "drop", "report", "--game", rig.game)

    expect_equal(wait_for_runs(rig, "tick", "succeeded", 2)[0]["result"], "INSERT 0 1", "the result")
    rig.sql("ALTER SCHEDULE tick PAUSE")
    expect_ticks_match_history(rig, "tick")
    expect_complete_history(rig, "tick")

    # An occurrence during the pause neither runs nor counts as missed.
    skipped = instant(rig.sql("SELECT now()")[0][0]).replace(microsecond=0) + SECOND
    wait_until(lambda: instant(rig.sql("SELECT now()")[0][0]) > skipped, "an occurrence during the pause")
    done = len(runs(rig, "tick", "succeeded"))
    rig.sql("ALTER SCHEDULE tick RESUME")
    wait_for_runs(rig, "tick", "succeeded", done + 1)
    expect(skipped not in [instant(run["scheduled_for"]) for run in history(rig, "tick")], "it ran during the pause")
    rig.sql("DROP SCHEDULE tick")


def outage(rig):
    """Kills the running node, and then the whole cluster."""
    cluster = rig.cluster
    names = {"latest": "", "every": "WITH (catch_up = 'all')"}
    for name, options in names.items():
        rig.sql(f"CREATE SCHEDULE {name} EVERY '1 second' AS ({TICK.format(name)}) {options}")
    cluster.lead_all("_system", cluster.nodes[2])

    def wait_for_present():
        now = instant(rig.sql("SELECT now()")[0][0])
        for name in names:
            wait_until(lambda name=name: any(instant(at) > now for at in ticks(rig, name)), f"{name} to catch up")

    wait_for_present()
    cluster.kill(cluster.nodes[2])
    wait_for_present()
    cluster.kill(*cluster.live_nodes())
    stopped = time.monotonic()
    wait_until(lambda: time.monotonic() > stopped + 3, "occurrences during the outage")
    cluster.restart(*cluster.nodes)
    wait_for_present()

    for name in names:
        rig.sql(f"ALTER SCHEDULE {name} PAUSE")
        expect_ticks_match_history(rig, name)
        expect_complete_history(rig, name)
    expect(runs(rig, "latest", "missed") and not runs(rig, "every", "missed"), "the missed occurrences")


def start_endless_run(rig, name, clauses):
    """Creates a schedule, and returns the node on which its first occurrence is running."""
    runner = rig.cluster.nodes[2]
    rig.cluster.lead_all("_system", runner)
    rig.sql(f"CREATE SCHEDULE {name} EVERY '1 second' AS {clauses}")
    rig.wait_for(f"SELECT state FROM galoo.schedules WHERE name = '{name}'", [["running"]])
    return runner


def transfer(rig):
    """The timeout is longer than a new leader waits for a heartbeat."""
    rig.sql("CREATE TABLE t (n bigint)")
    runner = start_endless_run(rig, "slow", f"(INSERT INTO t {ENDLESS}) WITH (timeout = '20s')")
    rig.cluster.lead_all("_system", rig.cluster.nodes[1])
    wait_until(lambda: first_run(rig, "slow"), "the end of the run")
    first = first_run(rig, "slow")
    expect_equal((first["state"], first["node"]), ("failed", runner.id), "the first run")
    expect("timeout" in first["error"], first["error"])

    # The next occurrence runs on the new leader, until the pause.
    rig.wait_for("SELECT state FROM galoo.schedules", [["running"]])
    rig.sql("ALTER SCHEDULE slow PAUSE")
    [second] = wait_for_runs(rig, "slow", "unknown")
    expect_equal(second["node"], rig.cluster.nodes[1].id, "the node of the second run")


def death(rig):
    rig.sql("CREATE TABLE t (n bigint)")
    expected = {"once": "unknown", "again": "restarted", "report": "restarted"}
    start_endless_run(rig, "once", f"(INSERT INTO t {ENDLESS})")
    start_endless_run(rig, "again", f"(INSERT INTO t {ENDLESS}) WITH (idempotent = true)")
    runner = start_endless_run(rig, "report", f"({ENDLESS}) {rig.hook('never')}")
    rig.cluster.kill(runner)
    for name, state in expected.items():
        wait_for_runs(rig, name, state)
        first = first_run(rig, name)
        expect_equal((first["state"], first["node"]), (state, runner.id), f"the first run of {name}")
        rig.sql(f"DROP SCHEDULE {name}")
    rig.cluster.restart(runner)


def replay(rig):
    rig.receiver.statuses["down"] = [500]
    rig.sql(f"CREATE SCHEDULE report EVERY '1 second' AS (SELECT 1 AS n) {rig.hook('down', ', attempts = 1')}")
    rig.wait_for("SELECT dead_letters > 0 FROM galoo.schedules", [[True]])
    rig.sql("ALTER SCHEDULE report PAUSE")
    failed = rig.requests("down")[0]
    rig.receiver.statuses["down"] = [204]
    rig.cluster.cli("schedule", "replay", "report", "--game", rig.game)
    accepted = [(request.id, request.body) for request in rig.requests("down") if request.status == 204]
    expect((failed.id, failed.body) in accepted, f"the replayed reports: {accepted}")


def main():
    binary, count, *names = sys.argv[1:]
    scenarios = {scenario.__name__: scenario for scenario in [refusals, occurrences, outage, transfer, death, replay]}
    with running(binary, int(count)) as rig:
        for name in names:
            rig.use(name)
            scenarios[name](rig)


if __name__ == "__main__":
    main()
