"""Iceberg tables follow the removal of events. Usage: published.py GALOO SCENARIO ..."""

import contextlib
import json

from pyiceberg.table import StaticTable

from galoo_nodes import NO_BALANCER, Cluster, expect, expect_equal, run_scenarios, wait_until
from galoo_nodes.faults import outage
from galoo_nodes.sql import Session

COLUMNS = ("player_id", "seq", "event_time", "event_type", "price")
# An Iceberg table has its times in UTC, without a zone.
EVENTS = "SELECT player_id, seq, event_time::timestamp, event_type, price FROM events"
INSERT = "INSERT INTO events (player_id, event_time, event_type, price)"
PURCHASES = f"{INSERT} SELECT 'p' || n, now(), 'purchase', 500 FROM generate_series(0, 9) AS n"
OLD_LOGINS = f"{INSERT} SELECT 'old' || n, now() - interval '3 days', 'login', 0 FROM generate_series(0, 9) AS n"


class Lake(Session):
    """A session on a game that it publishes to one table."""

    def __init__(self, cluster, node):
        super().__init__(node)
        self.directory = cluster.scratch / "copies" / "lake"

    def scan(self):
        return StaticTable.from_metadata(str(self.directory)).scan()

    def files(self):
        return {task.file.file_path for task in self.scan().plan_files()}

    def rows(self):
        return sorted(tuple(row[name] for name in COLUMNS) for row in self.scan().to_arrow().to_pylist())

    def publish(self, added, expired=()):
        """Publishes, and requires that the table has exactly the game's events and the `expired` ones."""
        for count in (added, 0):
            self.check(("COPY events TO 'lake' (FORMAT iceberg)", f"COPY {count}"))
            events = self.run(EVENTS)
            expect_equal(self.rows(), sorted([*events, *expired]), "the table")
        expect(not any(task.delete_files for task in self.scan().plan_files()), "the table has delete files")

    def wait_for_events(self, count, condition="true"):
        query = f"SELECT count(*) FROM events WHERE {condition}"
        wait_until(lambda: self.run(query) == [(count,)], f"{count} events where {condition}")


@contextlib.contextmanager
def started(binary, nodes=1, shards=4):
    with Cluster(binary, nodes) as cluster:
        cluster.config.write_text(f'{NO_BALANCER}\n[query]\ncopy_folder = "{cluster.scratch / "copies"}"\n')
        cluster.form()
        cluster.cli("game", "create", "g", "--shards", str(shards), "--groups", str(shards))
        yield cluster, Lake(cluster, cluster.nodes[0])


def wait_for_purge(cluster, lake, events):
    """Waits until the shards no longer store the removed events."""
    cluster.cli("compact", "--game", "g")
    wait_until(lambda: lake.run("SELECT sum(events) FROM galoo.segments") == [(events,)], "the files' rewrite")


def corrections(binary):
    with started(binary) as (cluster, lake):
        lake.check((OLD_LOGINS, "INSERT 0 10"))
        lake.publish(10)
        untouched = lake.files()
        lake.check((PURCHASES, "INSERT 0 10"))
        lake.publish(10)

        lake.check(("UPDATE events SET price = 5 WHERE event_type = 'purchase'", "UPDATE 10"))
        expect_equal(lake.warnings, [], "the receipt")
        lake.publish(10)
        prices = [price for *_, event_type, price in lake.rows() if event_type == "purchase"]
        expect_equal((len(prices), sum(prices)), (10, 50), "the purchases")

        lake.check(("DELETE FROM events WHERE player_id IN ('p0', 'p1')", "DELETE 2"))
        wait_for_purge(cluster, lake, 18)
        lake.publish(0)

        # A player who returns keeps the later event.
        cluster.cli("forget", "--game", "g", "p2")
        lake.check((f"{INSERT} VALUES ('p2', now(), 'login', 0)", "INSERT 0 1"))
        lake.publish(1)

        file = cluster.scratch / "orders.ndjson"
        order = {"ts": "2025-03-01T19:00:00Z", "event": "purchase", "price": 7}
        file.write_text("".join(json.dumps({"player_id": f"p{n}", **order}) + "\n" for n in range(20)))
        cluster.cli("import", "--game", "g", str(file))
        # The order of p2 is dated before her erasure.
        lake.publish(19)
        cluster.cli("import", "--game", "g", "--undo", str(file))
        lake.publish(0)
        expect(untouched <= lake.files(), "a file without removed events was rewritten")

        lake.check(("DELETE FROM events WHERE true", "DELETE 18"))
        lake.publish(0)


def aliases(binary):
    with started(binary) as (cluster, lake):
        lake.check((OLD_LOGINS, "INSERT 0 10"), (PURCHASES, "INSERT 0 10"))
        lake.publish(20)
        for number in range(5):
            cluster.cli("alias", "--game", "g", f"old{number}", f"p{number}")
        lake.publish(5)

        # This event moves before its first publication.
        lake.check((f"{INSERT} VALUES ('old0', now(), 'login', 0)", "INSERT 0 1"))
        lake.wait_for_events(3, "player_id = 'p0'")
        lake.publish(1)

        cluster.cli("alias", "--game", "g", "--remove", "old0")
        lake.publish(2)
        cluster.cli("forget", "--game", "g", "p1")
        lake.publish(0)
        expect_equal(len(lake.rows()), 19, "the rows")


def earlier_release(binary):
    """A table whose progress names no removals has the events as sent, and those that were removed since."""
    with started(binary) as (cluster, lake):
        lake.check((OLD_LOGINS, "INSERT 0 10"), (PURCHASES, "INSERT 0 10"))
        lake.publish(20)
        cluster.cli("alias", "--game", "g", "old0", "p0")
        lake.check(("DELETE FROM events WHERE player_id = 'p1'", "DELETE 1"))

        # Such a release would now have advanced past the moved event's copy, and added no row.
        lake.check(("COPY events TO 'other' (FORMAT iceberg)", "COPY 19"))
        other = StaticTable.from_metadata(str(lake.directory.with_name("other")))
        progress = json.loads(other.properties["galoo.published"])
        del progress["removals"]
        version = lake.directory / "metadata" / "v1.metadata.json"
        metadata = json.loads(version.read_text())
        metadata["properties"]["galoo.published"] = json.dumps(progress)
        version.write_text(json.dumps(metadata))
        lake.publish(1)


def retention(binary):
    with started(binary, shards=1) as (cluster, lake):
        # The events share a day, and so a file. Retention will expire those of its first hours.
        day = "date_trunc('day', now()) - interval '3 days'"
        fill = f"""{INSERT} SELECT 'p' || n, {day} + hour * interval '1 hour', 'purchase', hour
            FROM generate_series(0, 4) AS n, (VALUES (1), (23)) AS hours (hour)"""
        lake.check((fill, "INSERT 0 10"))
        lake.publish(10)
        expect_equal(len(lake.files()), 1, "the files")

        # Retention waits for the next publication, or this deletion would look like an expiry.
        lake.check(("DELETE FROM events WHERE player_id = 'p0' AND price = 1", "DELETE 1"))
        expired = [row for row in lake.rows() if row[-1] == 1 and row[0] != "p0"]
        [(now, noon)] = lake.run(f"SELECT now()::timestamp, ({day} + interval '12 hours')::timestamp")
        cluster.cli("game", "alter", "g", "--retention", f"{int((now - noon).total_seconds()) // 3600}h")
        wait_until(lambda: "retention is waiting" in cluster.nodes[0].log(), "the wait of retention")
        lake.check(("COPY events TO 'lake' (FORMAT iceberg)", "COPY 0"))
        lake.wait_for_events(5)
        lake.publish(0, expired)

        lake.check(("UPDATE events SET price = 5 WHERE player_id = 'p1'", "UPDATE 1"))
        lake.publish(1, expired)

        # An erasure also reaches the expired events.
        cluster.cli("forget", "--game", "g", "p2")
        wait_for_purge(cluster, lake, 4)
        lake.publish(0, [row for row in expired if row[0] != "p2"])


def faults(binary):
    with started(binary, nodes=4) as (cluster, lake):
        lake.check((OLD_LOGINS, "INSERT 0 10"), (PURCHASES, "INSERT 0 10"))
        lake.publish(20)
        lake.check(("UPDATE events SET price = 5 WHERE event_type = 'purchase'", "UPDATE 10"))
        cluster.cli("alias", "--game", "g", "old0", "p0")
        with outage(cluster, cluster.nodes[3], split=cluster.shards("g"), compare="g"):
            lake.wait_for_events(2, "player_id = 'p0'")
            lake.publish(11)
            cluster.cli("forget", "--game", "g", "p1")
            cluster.cli("alias", "--game", "g", "old2", "p2")
            lake.wait_for_events(2, "player_id = 'p2'")
        Lake(cluster, cluster.nodes[3]).publish(1)


if __name__ == "__main__":
    run_scenarios(corrections, aliases, earlier_release, retention, faults)
