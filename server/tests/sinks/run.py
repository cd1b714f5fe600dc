"""Usage: run.py GALOO SCENARIO...

Runs scenarios of webhook sinks, file sinks and alerts on one cluster, each in a game of its own.
"""

import collections
import datetime
import json
import sys
import time

import duckdb
from outputs import delivered, expect_events, incidents, read_parquet

from galoo_nodes import expect, expect_equal, wait_until
from galoo_nodes.webhooks import SECRET, TOKEN, running

DAY_MS = 86_400_000
MAY_1_MS = 1_777_593_600_000
# In breach while there are more `up` than `down` events.
BREACH = "SELECT sum(CASE event_type WHEN 'up' THEN n WHEN 'down' THEN -n END) AS level FROM counts"
BREACH = f"SELECT level FROM ({BREACH}) AS t WHERE level > 0"
ROLLUP = """CREATE ROLLUP counts AS SELECT time_bucket('1 hour', event_time) AS bucket, event_type, count(*) AS n
    FROM events GROUP BY 1, 2"""


def history(rig, alert):
    return [state for [state] in rig.sql(f"SELECT state FROM galoo.alert_history WHERE alert = '{alert}'")]


def wait_for_state(rig, alert, state):
    rig.wait_for(f"SELECT state FROM galoo.alerts WHERE name = '{alert}'", [[state]])


def refusals(rig):
    for url, reason in [
        (f"{rig.origin}/other", "allow list"),
        (f"{rig.origin}/allowed2", "allow list"),
        (f"{rig.origin}/allowed/../other", "allow list"),
        (f"{rig.origin.replace('http', 'https')}/allowed", "allow list"),
        (f"{rig.origin.replace('//', '//user@')}/allowed", "user name"),
    ]:
        for pipe in ["SINK s", "ALERT a WHEN (SELECT 1)"]:
            rig.refused(f"CREATE {pipe} TO WEBHOOK '{url}?{TOKEN}' WITH (secret = '{SECRET}')", reason)
    rig.refused(f"CREATE SINK s TO WEBHOOK '{rig.origin}/allowed'", "secret")
    for location in ["../outside", rig.cluster.scratch / "outside"]:
        rig.refused(f"CREATE SINK s TO FILES '{location}'", "export directory")
    rig.refused(f"CREATE ALERT a WHEN (SELECT 1) EVERY '1 ms' {rig.hook('a')}", "minimum")
    rig.refused(
        f"CREATE ALERT a WHEN (INSERT INTO events (player_id, event_type) VALUES ('a', 'b')) {rig.hook('a')}", ""
    )
    expect_equal(rig.sql("SELECT name FROM galoo.sinks UNION ALL SELECT name FROM galoo.alerts"), [], "pipes")


def webhooks(rig):
    rig.append(range(25))
    rig.append([-1], "other")
    rig.receiver.statuses.update(flaky=[503, 429, 204], down=[500], bad=[400, 204])
    for name, options in [
        ("flaky", "batch_events = 10"),
        ("down", "attempts = 2"),
        ("bad", "batch_events = 10, attempts = 1"),
    ]:
        hook = rig.hook(name, f", start = 'earliest', {options}")
        rig.sql(f"CREATE SINK {name} WHERE event_type = 'buy' {hook}")
    status = "SELECT name, state, lag, delivered + dead_letters, dead_letters > 0 FROM galoo.sinks ORDER BY name"
    rig.wait_for(
        status, [["bad", "running", 0, 25, True], ["down", "running", 0, 25, True], ["flaky", "running", 0, 25, False]]
    )

    first, second, third, *_ = rig.requests("flaky")
    expect((first.id, first.body) == (second.id, second.body) == (third.id, third.body), "a retry changed")
    expect(third.at - second.at >= 1, "Retry-After was ignored")
    expect(all(len(message["data"]["events"]) <= 10 for message in rig.messages("flaky")), "a batch is too large")
    expect_events(delivered(rig, "flaky"), range(25), "flaky")

    def dead_letters(pipe, reason):
        rows = rig.sql(f"SELECT reason, payload FROM galoo.dead_letters WHERE pipe = '{pipe}'")
        expect(all(reason in row[0] for row in rows), f"reasons: {rows}")
        return [json.loads(payload) for _, payload in rows]

    expect_events(dead_letters("down", "500"), range(25), "down")
    expect_equal(set(collections.Counter(request.id for request in rig.requests("down")).values()), {2}, "attempts")
    expect_events(dead_letters("bad", "400") + delivered(rig, "bad"), range(25), "bad")
    shown = str([rig.sql(f"SELECT * FROM galoo.{table}") for table in ["sinks", "dead_letters"]])
    shown += str(rig.cluster.cli("sink", "list", "--game", rig.game))
    expect(TOKEN not in shown and SECRET not in shown, f"a secret in {shown}")


def files(rig):
    rig.sql(f"CREATE SINK timed TO FILES '{rig.copies}/timed' WITH (flush_interval = '200 ms')")
    options = "format = 'ndjson', flush_bytes = 10000, flush_interval = '1 hour'"
    rig.sql(f"CREATE SINK sized TO FILES '{rig.copies}/sized' WITH ({options})")
    rig.append(range(100), time_ms=lambda n: MAY_1_MS + n // 50 * DAY_MS - 1)
    rig.wait_for("SELECT delivered FROM galoo.sinks WHERE name = 'timed'", [[100]])
    events = read_parquet(rig.copies / "timed")
    expect_events(events, range(100), "timed")
    expect_equal(min(event["event_time"] for event in events).isoformat(), "2026-04-30T23:59:59.999000+00:00", "a time")
    source = f"read_parquet('{rig.copies}/timed/*/*', hive_partitioning = true)"
    days = duckdb.sql(f"SELECT date, count(*) FROM {source} GROUP BY 1 ORDER BY 1").fetchall()
    expect_equal(days, [(datetime.date(2026, 4, 30), 50), (datetime.date(2026, 5, 1), 50)], "days")

    # About 30 events reach the size. The remainder waits for the interval.
    rig.wait_for("SELECT delivered > 70, lag > 0 FROM galoo.sinks WHERE name = 'sized'", [[True, True]])
    [[count]] = rig.sql("SELECT delivered FROM galoo.sinks WHERE name = 'sized'")
    paths = list(rig.copies.glob("sized/date=*/*.ndjson"))
    ids = [json.loads(line)["id"] for path in paths for line in path.read_text().splitlines()]
    expect(len(ids) == len(set(ids)) == count < 100 and set(ids) < {event["id"] for event in events}, f"ids: {ids}")
    expect(all(path.stat().st_size <= 10000 for path in paths), "a file is too large")


def alerts(rig):
    rig.sql(ROLLUP)
    every = "EVERY '100 ms'"
    rig.sql(f"CREATE ALERT held WHEN ({BREACH}) {every} FOR '500 ms' RECOVER AFTER '500 ms' {rig.hook('held')}")
    rig.sql(f"CREATE ALERT patient WHEN ({BREACH}) {every} FOR '1 hour' {rig.hook('patient')}")
    # A boolean, whose query fails while the level is 2.
    level = f"coalesce(({BREACH}), 0)"
    rig.sql(f"CREATE ALERT fragile WHEN (SELECT {level} / (2 - {level}) > 0) {every} {rig.hook('fragile')}")

    def change(event_type):
        at = time.monotonic()
        rig.append([0], event_type)
        return at

    began = change("up")
    for alert, state in [("held", "firing"), ("patient", "pending"), ("fragile", "firing")]:
        wait_for_state(rig, alert, state)
    change("up")
    rig.wait_for("SELECT state, error FROM galoo.alerts WHERE name = 'fragile'", [["failing", "division by zero"]])
    change("down")
    wait_for_state(rig, "fragile", "firing")
    ended = change("down")
    wait_until(lambda: len(rig.requests("held")) == len(rig.requests("fragile")) == 2, "the incidents to end")
    wait_for_state(rig, "patient", "ok")

    firing, resolved = rig.requests("held")
    # A slow evaluation may see a write that was made after it began, so only the next ones bound the waits.
    expect(firing.at - began >= 0.3 and resolved.at - ended >= 0.3, "a wait was too short")
    expect_equal(firing.body["data"]["rows"], [{"level": 1}], "the rows")
    for alert in ["held", "fragile"]:
        [(_, incident), _] = incidents(rig, alert)
        expect_equal(incidents(rig, alert), [("alert.firing", incident), ("alert.resolved", incident)], alert)
    expect_equal(history(rig, "held"), ["pending", "firing", "resolved"], "held")
    expect_equal(history(rig, "fragile"), ["firing", "failing", "restored", "resolved"], "fragile")
    expect_equal((history(rig, "patient"), rig.requests("patient")), (["pending", "ok"], []), "patient")
    for alert in ["held", "patient", "fragile"]:
        rig.sql(f"DROP ALERT {alert}")


def failover(rig):
    """Kills the node that runs the pipes while a batch and a notification are undelivered and a shard splits."""
    cluster, victim = rig.cluster, rig.cluster.nodes[2]
    rig.sql(ROLLUP)
    rig.sql(f"CREATE SINK hook WHERE event_type = 'buy' {rig.hook('hook', ', batch_events = 20')}")
    rig.sql(f"CREATE SINK lake WHERE event_type = 'buy' TO FILES '{rig.copies}/lake' WITH (flush_interval = '100 ms')")
    for alert in ["told", "untold"]:
        rig.sql(f"CREATE ALERT {alert} WHEN ({BREACH}) EVERY '100 ms' {rig.hook(alert)}")
    for game in ["_system", rig.game]:
        cluster.lead_all(game, victim)
    rig.append(range(100))
    wait_until(lambda: len(delivered(rig, "hook")) == 100, "the first events")
    rig.receiver.statuses.update(hook=[503], untold=[503])
    rig.append(range(100, 200))
    rig.append([0], "up")
    wait_until(lambda: rig.requests("hook")[-1].status == 503 and rig.requests("untold"), "failed attempts")
    wait_until(lambda: rig.messages("told"), "the notification")
    rig.wait_for("SELECT state, error <> '' FROM galoo.alerts WHERE name = 'untold'", [["firing", True]])

    shards = cluster.shards(rig.game)
    cluster.cli("shard", "split", f"s{shards[0]['shard']}", "--detach")
    rig.append(range(200, 300))
    cluster.kill(victim)
    rig.receiver.statuses.update(hook=[204], untold=[204])
    rig.append(range(300, 400))
    cluster.restart(victim)
    wait_until(lambda: len(cluster.shards(rig.game)) > len(shards), "the split")
    rig.append(range(400, 500))
    rig.wait_for("SELECT delivered, dead_letters, lag FROM galoo.sinks", [[500, 0, 0]] * 2)
    expect_events(delivered(rig, "hook"), range(500), "hook")
    expect_events(read_parquet(rig.copies / "lake"), range(500), "lake")
    contents = {(r.id, frozenset(e["id"] for e in r.body["data"]["events"])) for r in rig.requests("hook")}
    expect_equal(len(contents), len(rig.messages("hook")), "distinct batches")

    wait_until(lambda: rig.messages("untold"), "the undelivered notification")
    rig.append([0], "down")
    for alert in ["told", "untold"]:
        wait_until(lambda alert=alert: len(rig.messages(alert)) >= 2, f"{alert} to resolve")
        [(_, incident), *_] = incidents(rig, alert)
        expect_equal(incidents(rig, alert), [("alert.firing", incident), ("alert.resolved", incident)], alert)
        expect_equal(len({request.id for request in rig.requests(alert)}), 2, f"message ids of {alert}")
        # The query may fail while the game has no leader.
        states = [state for state in history(rig, alert) if state not in ("failing", "restored")]
        expect_equal(states, ["firing", "resolved"], f"the history of {alert}")


def allow_list(rig):
    """Runs the pipes on a node whose list lacks their URL."""
    cluster, strict = rig.cluster, rig.cluster.nodes[2]
    rig.sql(f"CREATE SINK waiting {rig.hook('waiting', ', attempts = 1')}")
    rig.sql(f"CREATE ALERT muted WHEN (SELECT 1 FROM events) EVERY '100 ms' {rig.hook('muted', ', attempts = 1')}")
    cluster.kill(strict)
    rig.configure([])
    cluster.restart(strict)
    cluster.lead_all("_system", strict)
    # A pause stops the previous runner, even if it has not noticed the transfer.
    for action in ["PAUSE", "RESUME"]:
        rig.sql(f"ALTER SINK waiting {action}")
        rig.sql(f"ALTER ALERT muted {action}")
    rig.append(range(200))
    for table, state in [("sinks", "retrying"), ("alerts", "firing")]:
        rig.wait_for(f"SELECT state, dead_letters, error LIKE '%allow list%' FROM galoo.{table}", [[state, 0, True]])
    expect_equal(rig.requests("waiting") + rig.requests("muted"), [], "requests")
    cluster.kill(strict)
    rig.wait_for("SELECT delivered, dead_letters FROM galoo.sinks", [[200, 0]])
    expect_events(delivered(rig, "waiting"), range(200), "waiting")
    wait_until(lambda: rig.messages("muted"), "the notification")
    data = rig.messages("muted")[0]["data"]
    expect(len(data["rows"]) <= 100 and data["rows_truncated"] == (len(data["rows"]) == 100), f"rows: {data}")
    rig.configure([f"{rig.origin}/allowed"])
    cluster.restart(strict)


def main():
    binary, *names = sys.argv[1:]
    scenarios = {scenario.__name__: scenario for scenario in [refusals, webhooks, files, alerts, failover, allow_list]}
    with running(binary) as rig:
        for name in names:
            began = time.monotonic()
            rig.use(name)
            scenarios[name](rig)
            print(f"{name}: ok in {time.monotonic() - began:.1f} s", flush=True)


if __name__ == "__main__":
    main()
