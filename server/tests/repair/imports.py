"""galoo import --undo, and the aliases of imports. Usage: imports.py GALOO SCENARIO ..."""

import json

from corrections import Purchases, filled, wait_for_rebuild

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import outage
from galoo_nodes.sql import Session


def write(cluster, name, records):
    path = cluster.scratch / name
    path.write_text("".join(json.dumps(record) + "\n" for record in records))
    return str(path)


def orders(cluster, name, numbers):
    """Writes a purchase with the price 10 and a local time for each order number."""
    common = {"ts": "2025-03-01 19:00", "event": "purchase", "price": 10}
    return write(cluster, name, [{"player_id": f"p{number % 20}", "order": number, **common} for number in numbers])


def load(cluster, *words, game="g"):
    return cluster.cli("import", "--game", game, "--rejected", str(cluster.scratch / "rejected"), *words)


def options(binary):
    with filled(binary, 1) as (cluster, session):
        ids = ("--id-field", "order")
        tokyo = (*ids, "--time-zone", "Asia/Tokyo")
        first = orders(cluster, "first.ndjson", range(40))
        second = orders(cluster, "second.ndjson", range(30, 60))
        cluster.refused(3, "was not imported", "import", "--game", "g", "--undo", first, *ids)
        expect_equal(load(cluster, first, second, *ids)["events_stored"], 60, "the import")
        cluster.refused(3, "the options of the import", "import", "--game", "g", "--undo", second, *tokyo)

        # The ten orders that both files have belong to the first.
        dry = load(cluster, "--undo", "--dry-run", second, *ids)
        expect_equal((dry["events"], dry["receipt"]), (20, []), "the dry run")
        session.check_totals(260, 2600)
        expect_equal(load(cluster, "--undo", second, *ids)["events"], 20, "the undo")
        session.check_totals(240, 2400)
        expect(load(cluster, "--undo", second, *ids)["files"][0]["already_undone"], "the repeated undo")
        for stored in (20, 0):
            expect_equal(load(cluster, second, *tokyo)["events_stored"], stored, "the corrected import")
        session.check(("SELECT count(*) FROM events WHERE event_time = '2025-03-01 10:00:00'", [(20,)]))
        expect_equal(load(cluster, "--undo", second, *tokyo)["events"], 20, "the second undo")

        cluster.cli("topic", "create", "out")
        session.check(
            ("CREATE SINK forward TO TOPIC out", "CREATE SINK"),
            ('UPDATE events SET price = 5 WHERE "order" = 0', "UPDATE 1"),
        )
        receipt = load(cluster, "--undo", first, *ids)["receipt"]
        expect_equal([entry.split()[:2] for entry in receipt], [["sink", '"forward"']], "receipt")
        session.check_totals(200, 2000)
        wait_for_rebuild(cluster)


def aliases(binary):
    with running(binary, 1) as cluster:
        common = {"type": "track", "event": "play", "timestamp": "2025-03-01T10:00:00Z"}
        ids = [(None, "tablet"), ("kim", "tablet"), ("lee", "tablet"), (None, "phone")]
        records = [{"userId": user, "anonymousId": device, **common} for user, device in ids]
        export = write(cluster, "export.ndjson", records)
        players = "SELECT player_id, count(*) FROM events GROUP BY 1 ORDER BY 1"

        def results(*words):
            counts = load(cluster, export, *words)["aliases"]
            return [counts[name] for name in ("created", "existing", "refused")]

        expect_equal(results("--no-aliases"), [0, 0, 0], "without aliases")
        session = Session(cluster.nodes[0])
        session.check((players, [("kim", 1), ("lee", 1), ("phone", 1), ("tablet", 1)]))

        # The lines are already stored, and the tablet's first player wins.
        expect_equal(results(), [1, 0, 1], "with aliases")
        merged = [("kim", 2), ("lee", 1), ("phone", 1)]
        wait_until(lambda: session.run(players) == merged, "the moved event")

        # An undo also finds the events that an update, or the removal of their alias, has replaced.
        session.check(("UPDATE events SET level = 1 WHERE player_id = 'kim'", "UPDATE 2"))
        cluster.cli("alias", "--game", "g", "--remove", "tablet")
        expect_equal(load(cluster, "--undo", export)["receipt"], [], "the undo")
        session.check((players, []))
        expect_equal(results(), [1, 0, 1], "after the removal")
        wait_until(lambda: session.run(players) == merged, "the moved event")

        undone = load(cluster, "--undo", export)
        expect_equal((undone["events"], undone["aliases_removed"], undone["receipt"]), (4, 1, []), "the undo")
        session.check((players, []))
        cluster.cli("put", "--game", "g", "tablet", "wallet:gold", "5")
        session.check(("DELETE FROM players WHERE player_id = 'tablet'", "DELETE 1"))
        expect_equal(results(), [1, 0, 1], "after the undo")
        wait_until(lambda: session.run(players) == merged, "the moved event")

        # An alias with another event stays, so the next import stores the anonymous event after its alias exists.
        session.check(("INSERT INTO events (player_id, event_type) VALUES ('tablet', 'play')", "INSERT 0 1"))
        wait_until(lambda: session.run(players)[0] == ("kim", 3), "the move of the other event")
        undone = load(cluster, "--undo", "--remove-aliases", export)
        expect(undone["aliases_removed"] == 0 and "alias --remove" in undone["receipt"][0], f"the undo: {undone}")
        session.check((players, [("kim", 1)]))
        expect_equal(results(), [0, 1, 1], "after the second undo")
        wait_until(lambda: session.run(players) == [("kim", 3), *merged[1:]], "the forwarded event")


def faults(binary):
    with filled(binary, 4) as (cluster, session):
        file = orders(cluster, "orders.ndjson", range(100))
        load(cluster, file)
        cluster.cli("forget", "--game", "g", "p1")
        repository = schedule(cluster)
        now_ms = wait_for_archived_time(cluster, repository)
        restore_copy(cluster, repository, now_ms)
        expect_equal(load(cluster, "--undo", file, game="copy")["events"], 100, "the undo in the copy")
        Purchases(cluster.nodes[0], "copy").check_totals(190, 1900)
        session.check(("SELECT count(*) FROM events", [(285,)]))

        with outage(cluster, cluster.nodes[3], compare="g"):
            load(cluster, "--undo", file)
            session.check_totals(190, 1900)
        wait_for_rebuild(cluster)


if __name__ == "__main__":
    run_scenarios(options, aliases, faults)
