"""Sources and imports read what sinks write, and a pipe's options change. Usage: streams.py GALOO SCENARIO ..."""

import contextlib
import gzip
import json

from galoo_nodes import expect, expect_equal, run_scenarios, wait_until
from galoo_nodes.pipes import GAME, KafkaCluster

EVENTS = "SELECT player_id, event_time, event_type, properties FROM events ORDER BY 2"


@contextlib.contextmanager
def with_kafka(binary):
    with KafkaCluster(binary, 1) as cluster:
        cluster.form()
        cluster.cli("game", "create", GAME, "--shards", "2")
        yield cluster


def round_trips(binary):
    with with_kafka(binary) as cluster:
        # As in Kinesis, the keys are random and the records have their own players and times.
        cluster.sql("CREATE SOURCE load FROM TOPIC raw")
        records = [
            {"userId": f"p{n % 3}", "ts": 1_740_823_200 + n * 9_000, "event": "buy", "id": n, "game": None}
            for n in range(30)
        ]
        values = [json.dumps(record).encode() for record in records]
        values[::2] = map(gzip.compress, values[::2])
        cluster.produce("raw", [(f"key{n}", value) for n, value in enumerate(values)])
        cluster.wait_for("source", "load", lag=0, loaded=30, dead_letters=0)
        original = cluster.sql(EVENTS)
        found = [(player, time.timestamp(), kind) for player, time, kind, _ in original]
        expect_equal(found, [(record["userId"], record["ts"], "buy") for record in records], "the events")

        formats = {"parquet": "", "ndjson": ", format = ndjson", "gz": ", format = ndjson, compression = gzip"}
        for name, options in formats.items():
            options = f"start = 'earliest', flush_interval = '1 second'{options}"
            cluster.sql(f"CREATE SINK {name} TO FILES '{name}' WITH ({options})")
        for name in formats:
            cluster.wait_for("sink", name, delivered=30)
            [directory] = cluster.scratch.glob(f"**/copies/{name}")
            expect(list(directory.glob(f"*/*.{name}")), f"no files in {directory}")
            cluster.cli("import", "--game", name, str(directory))
            expect_equal(cluster.sql(EVENTS, name), original, f"the events from {name}")

        cluster.sql("CREATE SINK out TO TOPIC out WITH (start = 'earliest')")
        for game, options in (("detected", ""), ("named", " WITH (from = 'galoo')")):
            cluster.cli("game", "create", game, "--shards", "1")
            cluster.sql(f"CREATE SOURCE load FROM TOPIC out{options}", game)
            cluster.wait_for("source", "load", game, loaded=30, dead_letters=0)
            expect_equal(cluster.sql(EVENTS, game), original, f"the events of {game}")


def alterations(binary):
    with with_kafka(binary) as cluster:
        cluster.sql("CREATE SOURCE load FROM TOPIC raw WITH (player = 'buyer')")
        cluster.sql("CREATE SINK archive TO FILES 'archive' WITH (flush_interval = '1 hour')")
        for number, options in enumerate(["player_field = 'seller'", "player = ''", "type = 'buyer'"]):
            cluster.produce("raw", [("key", json.dumps({"buyer": "ann", "seller": "bob", "n": number}))])
            cluster.wait_for("source", "load", lag=0, loaded=number + 1)
            cluster.sql(f"ALTER SOURCE load SET ({options})")
        players = cluster.sql("SELECT player_id FROM events ORDER BY n")
        expect_equal(players, [("ann",), ("bob",), ("key",)], "the players")
        expect_equal(cluster.status("source", "load")["mapping"], {"type_field": "buyer"}, "the mapping")

        cluster.sql("ALTER SINK archive SET (flush_interval = '1 second')")
        wait_until(lambda: cluster.status("sink", "archive")["delivered"] == 3, "the events from before the change")
        for statement, reason in (
            ("ALTER SINK archive SET (format = ndjson)", "is not recognized"),
            ("ALTER SOURCE load SET (time_zone = 'Mars')", "unknown time zone"),
            ("ALTER SOURCE archive SET (player = 'a')", "archive"),
        ):
            cluster.refused(3, reason, "sql", "--game", GAME, "-c", statement)


if __name__ == "__main__":
    run_scenarios(round_trips, alterations)
