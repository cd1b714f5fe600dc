"""Sources and sinks. Each has a backlog in the backup, from which it must continue after the restore."""

import json

from deployment import eventually

from galoo_nodes import expect_equal
from galoo_nodes.webhooks import SECRET, TOKEN

from .events import append
from .feature import Feature, by_player, execute, expect_rows
from .kafka_topics import PARTITIONS, Producer, stored


class Pipe(Feature, is_abstract=True):
    """`rows` are the events that have passed the pipe, and `backlog` those that wait while it is paused."""

    kind = name = None

    def __init__(self):
        super().__init__()
        self.backlog, self.count = [], 0

    def send(self, cluster, rows):
        """Writes the pipe's input."""
        raise NotImplementedError

    def write(self, cluster, round):
        rows = [(player, 2 * round + n) for n in range(2) for player in cluster.players]
        self.send(cluster, rows)
        if self.backlog:
            execute(cluster.game, f"ALTER {self.kind} {self.name} RESUME")
        self.rows += self.backlog + rows
        self.count += len(self.backlog + rows)
        self.backlog = []

    def before_backup(self, cluster):
        execute(cluster.game, f"ALTER {self.kind} {self.name} PAUSE")
        self.backlog = [(player, -1) for player in cluster.players]
        self.send(cluster, self.backlog)

    def expect_status(self, cluster, counter, dead_letters=0):
        query = f"SELECT state, {counter}, dead_letters FROM galoo.{self.kind}s WHERE name = '{self.name}'"
        expected = [("paused" if self.backlog else "running", self.count, dead_letters)]
        eventually(lambda: expect_rows(cluster.game, query, expected))


class Sources(Pipe):
    """Each write also has an invalid record."""

    kind, name = "source", "load"

    def define(self, cluster):
        self.producer, self.dead_letters = Producer(cluster, "inbox"), []
        execute(cluster.game, "CREATE SOURCE load FROM TOPIC inbox")

    def before_backup(self, cluster):
        execute(cluster.game, "ALTER SOURCE load PAUSE")
        # A source loads the backlog of a forgotten player too, so this one has other players.
        self.backlog = [("ann", -1), ("bob", -1)]
        self.send(cluster, self.backlog)

    def send(self, cluster, rows):
        for partition in PARTITIONS:
            own = [row for row in rows if ord(row[0][0]) % len(PARTITIONS) == partition]
            self.producer.send(cluster, partition, [(player.encode(), b'{"n": %d}' % n) for player, n in own])

    def write(self, cluster, round):
        self.producer.send(cluster, 0, [(b"ann", b"invalid %d" % round)])
        self.dead_letters.append((f"invalid {round}",))
        super().write(cluster, round)

    def check(self, cluster):
        self.expect_status(cluster, "loaded", len(self.dead_letters))
        found = cluster.game.sql("SELECT player_id, n FROM events WHERE event_type = 'inbox' ORDER BY player_id, seq")
        expect_equal(found.rows, by_player(self.rows), "the loaded events")
        expect_rows(cluster.game, "SELECT payload FROM galoo.dead_letters WHERE pipe = 'load'", self.dead_letters)


class Sink(Pipe, is_abstract=True):
    """The sink's name is also the type of its events."""

    kind = "sink"

    def destination(self, cluster):
        raise NotImplementedError

    def delivered(self, cluster):
        """Returns the events at the destination, in order."""
        raise NotImplementedError

    def define(self, cluster):
        execute(
            cluster.game, f"CREATE SINK {self.name} WHERE event_type = '{self.name}' TO {self.destination(cluster)}"
        )

    def send(self, cluster, rows):
        append(cluster.game, self.name, rows)

    def check(self, cluster):
        self.expect_status(cluster, "delivered")
        events = self.delivered(cluster)
        found = [(event["player_id"], event["properties"]["n"]) for event in events]
        expect_equal(by_player(found), by_player(self.rows), "the delivered events")
        expect_equal(len({event["id"] for event in events}), len(events), "the distinct event ids")

    def forget(self, player):
        # Delivered events stay, and the others are skipped.
        self.backlog = [row for row in self.backlog if row[0] != player]


class TopicSinks(Sink):
    name = "sale"

    def destination(self, cluster):
        return "TOPIC sales"

    def delivered(self, cluster):
        return [json.loads(value) for _, _, value in stored(cluster, "sales")]


class WebhookSinks(Sink):
    name = "report"
    earlier_requests = 0

    def destination(self, cluster):
        url = f"http://127.0.0.1:{cluster.receiver.server_port}/allowed/reports?{TOKEN}"
        return f"WEBHOOK '{url}' WITH (secret = '{SECRET}')"

    def delivered(self, cluster):
        expect_equal(cluster.receiver.faults, [], "the receiver's faults")
        messages = {}
        for request in cluster.receiver.requests[self.earlier_requests :]:
            # After a split, a repeat can have the events of different players in another order.
            events = sorted(request.body["data"]["events"], key=lambda event: event["player_id"])
            expect_equal(messages.setdefault(request.id, events), events, "the events of a repeated request")
        return [event for events in messages.values() for event in events]

    def after_restore(self, cluster):
        self.rows, self.earlier_requests = [], len(cluster.receiver.requests)


class FileSinks(Sink):
    """This sink has no backlog, which shows that the restore pauses it."""

    name = "trace"

    def destination(self, cluster):
        return f"FILES '{cluster.copies}/traces' WITH (format = 'ndjson', flush_interval = '100 ms')"

    def delivered(self, cluster):
        files = sorted(cluster.copies.glob("traces/*/[!.]*"), key=lambda file: file.name)
        return [json.loads(line) for file in files for line in file.read_text().splitlines()]

    def before_backup(self, cluster):
        pass

    def after_restore(self, cluster):
        expect_rows(cluster.game, "SELECT state FROM galoo.sinks WHERE name = 'trace'", [("paused",)])
        execute(cluster.game, "ALTER SINK trace RESUME")
        # The new cluster starts with an empty export directory.
        self.rows = []
