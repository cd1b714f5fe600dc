"""Usage: failures.py GALOO SCENARIO...

Checks retries, pauses and replays for webhooks that reject requests. Each scenario has a game of its own.
"""

import json
import sys
import time

from outputs import delivered, expect_events, incidents

from galoo_nodes import expect, expect_equal, wait_until
from galoo_nodes.webhooks import running

# An alert that fires while the game has an event.
HAS_EVENTS = "WHEN (SELECT 1 FROM events LIMIT 1) EVERY '100 ms'"
PAYLOAD_BYTES_MAX = 16 << 10


def replay(rig, kind, name, *flags):
    result = rig.cluster.cli(kind, "replay", name, "--game", rig.game, *flags)
    return result["replayed"], result["skipped"]


def expect_refused_replay(rig, kind, name, reason):
    rig.cluster.refused(3, reason, kind, "replay", name, "--game", rig.game)


def not_found(rig):
    """A receiver that responds with 404 during a deployment loses nothing."""
    rig.receiver.statuses.update(moved=[404], moved_alert=[404])
    rig.sql(f"CREATE SINK moved {rig.hook('moved', ', batch_events = 5')}")
    rig.sql(f"CREATE ALERT moved_alert {HAS_EVENTS} {rig.hook('moved_alert')}")
    rig.append(range(50))

    def has_failed_for_seconds():
        expect_equal(rig.sql("SELECT count(*) FROM galoo.dead_letters"), [[0]], "the dead letters")
        sent = [rig.requests(path) for path in ["moved", "moved_alert"]]
        return all(requests and requests[-1].at - requests[0].at >= 2 for requests in sent)

    wait_until(has_failed_for_seconds, "two seconds of attempts")
    rig.receiver.statuses.update(moved=[204], moved_alert=[204])
    rig.wait_for("SELECT delivered, dead_letters FROM galoo.sinks", [[50, 0]])
    expect_events(delivered(rig, "moved"), range(50), "moved")
    wait_until(lambda: rig.messages("moved_alert"), "the notification")
    rig.sql("DROP ALERT moved_alert")


def gone(rig):
    """410 pauses a pipe, even on its last attempt, and the message waits until the pipe is resumed."""
    pipes = {"sink": "gone", "alert": "gone_alert"}
    rig.receiver.statuses.update(gone=[410], gone_alert=[410])
    rig.sql(f"CREATE SINK gone {rig.hook('gone', ', batch_events = 5, attempts = 1')}")
    rig.sql(f"CREATE ALERT gone_alert {HAS_EVENTS} {rig.hook('gone_alert', ', attempts = 1')}")
    rig.append(range(20))

    def are_paused():
        expect_equal(rig.sql("SELECT count(*) FROM galoo.dead_letters"), [[0]], "the dead letters")
        return all(rig.sql(f"SELECT state FROM galoo.{kind}s") == [["paused"]] for kind in pipes)

    wait_until(are_paused, "the pipes to pause")
    rig.append(range(20, 30))
    rig.wait_for("SELECT lag, delivered FROM galoo.sinks", [[30, 0]])
    for kind, name in pipes.items():
        expect_equal(len(rig.requests(name)), 1, f"the requests of the paused {kind}")
        [[error]] = rig.sql(f"SELECT error FROM galoo.{kind}s")
        expect("410" in (error or ""), f"the {kind} does not show the reason for its pause: {error!r}")
        rig.receiver.statuses[name] = [204]
        rig.sql(f"ALTER {kind} {name} RESUME")
        wait_until(lambda name=name: rig.messages(name), f"a message of the resumed {kind}")
        rejected, accepted, *_ = rig.requests(name)
        expect_equal((accepted.id, accepted.body), (rejected.id, rejected.body), f"the {kind}'s first message")
    rig.wait_for("SELECT delivered, dead_letters FROM galoo.sinks", [[30, 0]])
    expect_events(delivered(rig, "gone"), range(30), "gone")
    rig.sql("DROP ALERT gone_alert")


def quick_resume(rig):
    """A pipe that is resumed before its node has noticed the pause tries again, instead of pausing at once."""
    rig.receiver.statuses.update(quick=[410], quick_alert=[410])
    rig.sql(f"CREATE SINK quick {rig.hook('quick')}")
    rig.sql(f"CREATE ALERT quick_alert {HAS_EVENTS} {rig.hook('quick_alert')}")
    rig.append(range(5))
    for kind, name in {"sink": "quick", "alert": "quick_alert"}.items():
        for pauses in range(1, 6):
            # The resumption must follow the pause closely, so this loop does not sleep.
            deadline = time.monotonic() + 60
            while rig.sql(f"SELECT state FROM galoo.{kind}s") != [["paused"]]:
                expect(time.monotonic() < deadline, f"the {kind} did not pause")
            expect_equal(len(rig.requests(name)), pauses, f"the requests of the {kind} before pause {pauses}")
            rig.sql(f"ALTER {kind} {name} RESUME")
        rig.sql(f"DROP {kind} {name}")


def sink_replay(rig):
    """A replay sends each complete event once, with its original id, unless its player has been forgotten."""
    rig.receiver.statuses.update(dead=[500])
    rig.sql(f"CREATE SINK dead {rig.hook('dead', ', batch_events = 5, attempts = 1')}")
    rig.append(range(20))
    large = {"player_id": 'a","event_type":"b', "event_type": "buy", "properties": {"n": 20, "text": "é" * 20_000}}
    expect(rig.post("events", [large]).is_success, "the large event was rejected")
    rig.wait_for("SELECT delivered, dead_letters FROM galoo.sinks", [[0, 21]])
    [[longest]] = rig.sql("SELECT max(octet_length(payload)) FROM galoo.dead_letters")
    expect(PAYLOAD_BYTES_MAX - 8 < longest < PAYLOAD_BYTES_MAX + 8, f"the longest payload has {longest} bytes")
    failed = rig.requests("dead")
    originals = {event["id"]: event for request in failed for event in request.body["data"]["events"]}

    expect_refused_replay(rig, "sink", "dead", "500")
    expect_refused_replay(rig, "alert", "dead", "dead")
    rig.cluster.cli("forget", "--game", rig.game, "p3")
    rig.receiver.statuses.update(dead=[204])
    expect_equal(replay(rig, "sink", "dead", "--last", "1ms"), (0, 0), "a replay of the last millisecond")
    expect_equal(replay(rig, "sink", "dead"), (18, 3), "the replay")
    events = delivered(rig, "dead")
    expect_events(events, [n for n in range(21) if n % 7 != 3], "the replayed events")
    expect_equal(events, [originals[event["id"]] for event in events], "the contents of the replayed events")
    accepted = [request for request in rig.requests("dead") if request.status == 204]
    expect(all(len(request.body["data"]["events"]) <= 5 for request in accepted), "a batch is too large")
    expect(not {request.id for request in accepted} & {request.id for request in failed}, "a message id was reused")

    # The record of a replay survives a restart.
    rig.cluster.kill(*rig.cluster.nodes)
    rig.cluster.restart(*rig.cluster.nodes)
    count = len(rig.requests("dead"))
    expect_equal(replay(rig, "sink", "dead")[0], 0, "the second replay")
    expect_equal(len(rig.requests("dead")), count, "the requests after the second replay")

    rig.sql("CREATE SINK lake TO FILES 'lake'")
    expect_refused_replay(rig, "sink", "lake", "retries forever")


def alert_replay(rig):
    """A replay sends each notification once, in order, with its original id and body."""
    rig.receiver.statuses.update(missed=[500])
    odd = "SELECT n FROM (SELECT count(*) AS n FROM events) AS t WHERE n % 2 = 1"
    rig.sql(f"CREATE ALERT missed WHEN ({odd}) EVERY '100 ms' {rig.hook('missed', ', attempts = 1')}")
    for count in [1, 2]:
        rig.append([count])
        rig.wait_for("SELECT dead_letters FROM galoo.alerts", [[count]])
    failed = [(request.id, json.dumps(request.body)) for request in rig.requests("missed")]

    expect_refused_replay(rig, "alert", "missed", "500")
    rig.receiver.statuses.update(missed=[204])
    expect_equal([replay(rig, "alert", "missed") for _ in range(2)], [(2, 0), (0, 0)], "the replays")
    accepted = [(request.id, json.dumps(request.body)) for request in rig.requests("missed") if request.status == 204]
    expect_equal(accepted, failed, "the replayed notifications")
    expect_equal([kind for kind, _ in incidents(rig, "missed")], ["alert.firing", "alert.resolved"], "their types")
    rig.sql("DROP ALERT missed")


def main():
    binary, *names = sys.argv[1:]
    scenarios = {scenario.__name__: scenario for scenario in [not_found, gone, quick_resume, sink_replay, alert_replay]}
    with running(binary, 1) as rig:
        for name in names:
            rig.use(name)
            scenarios[name](rig)
            print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main()
