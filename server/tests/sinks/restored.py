"""Usage: restored.py GALOO

Restores sinks and an alert to an earlier time, while the original cluster's later output exists. The restored pipes
write to the same directory and receiver, and must repeat no file name, message id or event id.
"""

import collections
import json
import sys

from outputs import delivered, read_parquet

from galoo_nodes import Cluster, expect, expect_equal, wait_until
from galoo_nodes.webhooks import Rig, running

PIPES = [("SINK", "lake"), ("SINK", "hook"), ("ALERT", "odd")]


def notifications(rig):
    """Counts the alert's notifications, even if they share an id. A retry does not count."""
    return len({json.dumps(request.body) for request in rig.requests("odd")})


def write(rig, numbers):
    """Stores each event in a batch of its own. Every event also starts or ends an incident."""
    for n in numbers:
        before = notifications(rig)
        rig.append([n])
        rig.wait_for("SELECT sum(lag)::bigint FROM galoo.sinks", [[0]])
        wait_until(lambda before=before: notifications(rig) > before, "a notification")


def resume(rig):
    for kind, name in PIPES:
        rig.sql(f"ALTER {kind} {name} RESUME")


def files(rig):
    return {path: path.read_bytes() for path in rig.copies.glob("lake/date=*/*.parquet")}


def expect_distinct_output(rig, earlier_files, numbers):
    expect_equal([path for path, content in earlier_files.items() if path.read_bytes() != content], [], "changed files")
    bodies = collections.defaultdict(set)
    for request in rig.requests("hook") + rig.requests("odd"):
        bodies[request.id].add(json.dumps(request.body))
    expect_equal([id for id, distinct in bodies.items() if len(distinct) > 1], [], "message ids with several bodies")
    for subject, events in [("the files", read_parquet(rig.copies / "lake")), ("the webhook", delivered(rig, "hook"))]:
        expect_equal(sorted(event["properties"]["n"] for event in events), numbers, f"the events of {subject}")
        expect_equal(len({event["id"] for event in events}), len(events), f"the distinct event ids of {subject}")
    expect_equal(len(rig.messages("odd")), len(numbers), "the notifications")


def main():
    binary = sys.argv[1]
    with running(binary, 1) as rig:
        rig.use("rpg")
        rig.sql("CREATE SINK lake TO FILES 'lake' WITH (flush_interval = '100 ms')")
        rig.sql(f"CREATE SINK hook {rig.hook('hook')}")
        odd = "SELECT n FROM (SELECT count(*) AS n FROM events) AS t WHERE n % 2 = 1"
        rig.sql(f"CREATE ALERT odd WHEN ({odd}) EVERY '100 ms' {rig.hook('odd')}")
        # All of these numbers belong to one player, so a rewound sequence number would repeat an event id.
        numbers = list(range(0, 70, 7))
        write(rig, numbers[:2])
        repository = str(rig.cluster.scratch / "repository")
        rig.cluster.cli("backup", "create", "--to", repository)
        write(rig, numbers[2:4])
        expect(len(files(rig)) == 4, f"the files: {list(files(rig))}")

        # Two drills must also differ from each other.
        for end in [6, 8]:
            with Cluster(binary, 1, config=rig.cluster.config.read_text()) as cluster:
                cluster.form()
                drill = Rig(cluster, rig.receiver)
                drill.game = rig.game
                earlier_files = files(rig)
                cluster.cli("backup", "restore", "--from", repository, "--successor")
                resume(drill)
                write(drill, numbers[end - 2 : end])
                expect_distinct_output(rig, earlier_files, numbers[:end])

        earlier_files = files(rig)
        rig.cluster.cli("game", "drop", rig.game)
        rig.cluster.cli("backup", "restore", "--from", repository, "--game", rig.game)
        resume(rig)
        write(rig, numbers[8:])
        expect_distinct_output(rig, earlier_files, numbers)


if __name__ == "__main__":
    main()
