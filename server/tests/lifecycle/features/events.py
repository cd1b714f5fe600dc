"""Events, and the features that derive from them or change them."""

import collections
import os
import threading

from deployment import GAME, PLAYERS, eventually

from galoo_nodes import WAIT_SECONDS_MAX, expect, expect_equal, wait_until
from galoo_nodes.sdk import galoo

from .feature import Feature, by_player, execute, expect_rows, totals

JANUARY_2024_MS = 1_704_067_200_000
DAY_MS = 86_400_000
DAY = "time_bucket('1 day', event_time)"


def append(game, event_type, rows, **options):
    """Stores an event for each pair of a player and the property `n`."""
    game.append([galoo.Event(player, event_type, {"n": n}, **options) for player, n in rows])


def expect_events(game, event_type, rows):
    expect_rows(game, f"SELECT player_id, n FROM events WHERE event_type = '{event_type}'", rows)


def read_until(follower, is_last):
    """Returns the batches of a subscription or a watch, up to the first for which `is_last(batches)` holds."""
    batches, timeout = [], threading.Timer(WAIT_SECONDS_MAX, follower.close)
    timeout.start()
    try:
        for batch in follower:
            batches.append(batch)
            if is_last(batches):
                return batches
        raise AssertionError(f"timed out after {batches}")
    finally:
        timeout.cancel()
        follower.close()


class EventIds(Feature):
    """Each round sends all earlier events again, in a new request."""

    def write(self, cluster, round):
        self.rows += [(player, round) for player in cluster.players]
        cluster.game.append([galoo.Event(player, "login", {"n": n}, event_id=f"login-{n}") for player, n in self.rows])

    def check(self, cluster):
        expect_events(cluster.game, "login", self.rows)
        scanned = [(event.player_id, event.properties["n"]) for event in cluster.game.scan(event_types=["login"])]
        expect_equal(sorted(scanned), sorted(self.rows), "the scan")


class Subscriptions(Feature):
    """A subscriber resumes from its cursor, and gets each player's events once and in order."""

    def define(self, cluster):
        self.cursor, self.unread = None, []

    def write(self, cluster, round):
        rows = [(player, 2 * round + n) for n in range(2) for player in cluster.players]
        append(cluster.game, "move", rows)
        self.rows += rows
        self.unread += rows

    def check(self, cluster):
        def rows(batches):
            return [(event.player_id, event.properties["n"]) for batch in batches for event in batch.events]

        if self.unread:
            subscription = cluster.game.subscribe(self.cursor, from_start=not self.cursor, event_types=["move"])
            batches = read_until(subscription, lambda batches: len(rows(batches)) >= len(self.unread))
            expect_equal(by_player(rows(batches)), by_player(self.unread), "the delivered events")
            self.cursor, self.unread = batches[-1].cursor, []

    def forget(self, player):
        super().forget(player)
        self.unread = [row for row in self.unread if row[0] != player]

    def after_restore(self, cluster):
        self.cursor, self.unread = None, list(self.rows)


class Rollups(Feature):
    def define(self, cluster):
        loot = "count(*) AS events, sum(n) AS total FROM events WHERE event_type = 'loot'"
        execute(
            cluster.game,
            f"CREATE ROLLUP player_loot AS SELECT {DAY} AS day, player_id, {loot} GROUP BY 1, 2",
            f"CREATE ROLLUP daily_loot AS SELECT {DAY} AS day, {loot} GROUP BY 1 WITH (erasure = 'subtract')",
        )

    def write(self, cluster, round):
        rows = [(player, 10 * round + index) for index, player in enumerate(cluster.players)]
        append(cluster.game, "loot", rows, event_time_ms=JANUARY_2024_MS + round % 2 * DAY_MS)
        self.rows += rows

    def check(self, cluster):
        query = "SELECT player_id, sum(total)::bigint FROM player_loot GROUP BY 1"
        expect_rows(cluster.game, query, totals(self.rows).items())
        query = "SELECT sum(events)::bigint, sum(total)::bigint FROM daily_loot"
        expect_rows(cluster.game, query, [(len(self.rows), sum(n for _, n in self.rows))])


class GameMetrics(Feature):
    """Each round is one day of 2023, on which no other feature has events."""

    def define(self, cluster):
        execute(cluster.game, "CREATE GAME METRICS WITH (price = 'n')")

    def write(self, cluster, round):
        rows = [(player, round + 1) for player in cluster.players[round % 3 :]]
        append(cluster.game, "purchase", rows, event_time_ms=JANUARY_2024_MS - (round + 1) * DAY_MS)
        self.rows += rows

    def check(self, cluster):
        expect_rows(cluster.game, "SELECT player_id, revenue::bigint FROM player_revenue", totals(self.rows).items())
        query = (
            "SELECT DATE '2024-01-01' - day::date, players FROM daily_players WHERE day < '2024-01-01' AND players > 0"
        )
        expect_rows(cluster.game, query, collections.Counter(n for _, n in self.rows).items())


class PropertyIndexes(Feature):
    def define(self, cluster):
        cluster.game.declare_property_index("match_id")

    def write(self, cluster, round):
        rows = [(player, f"m{index % 2}", round) for index, player in enumerate(cluster.players)]
        cluster.game.append([galoo.Event(player, "shot", {"match_id": match, "n": n}) for player, match, n in rows])
        self.rows += rows

    def check(self, cluster):
        eventually(lambda: expect(cluster.game.property_indexes()[0].ready, "the index is not ready"))
        query = "SELECT player_id, match_id, n FROM events WHERE match_id = 'm0'"
        expect("index on match_id" in str(cluster.game.sql(f"EXPLAIN {query}").rows), "the query uses no index")
        expect_rows(cluster.game, query, [row for row in self.rows if row[1] == "m0"])


class Aliases(Feature):
    """In each round, a player merges a new device, and the first device sends a late event."""

    def define(self, cluster):
        self.first_rounds = {}

    def write(self, cluster, round):
        players = cluster.players[3:5]
        append(cluster.game, "install", [(f"{player}-device-{round}", round) for player in players])
        for player in players:
            cluster.game.alias(f"{player}-device-{round}", player)
            self.first_rounds.setdefault(player, round)
        append(
            cluster.game, "install", [(f"{player}-device-{self.first_rounds[player]}", -round) for player in players]
        )
        self.rows += [(player, n) for player in players for n in (round, -round)]

    def check(self, cluster):
        # An event is visible once even while it moves.
        expect_rows(cluster.game, "SELECT n FROM events WHERE event_type = 'install'", [(n,) for _, n in self.rows])
        eventually(lambda: expect_events(cluster.game, "install", self.rows))


class Corrections(Feature):
    def define(self, cluster):
        rollup = f"SELECT {DAY} AS day, player_id, sum(n) AS total FROM events GROUP BY 1, 2"
        execute(cluster.second_game, f"CREATE ROLLUP spent AS {rollup}")

    def write(self, cluster, round):
        append(cluster.second_game, "spend", [(player, n) for player in cluster.players for n in (0, -1 - round, 500)])
        execute(cluster.second_game, "DELETE FROM events WHERE n = 0", "UPDATE events SET n = -n WHERE n < 0")
        self.rows += [(player, n) for player in cluster.players for n in (1 + round, 500)]

    def check(self, cluster):
        expect_events(cluster.second_game, "spend", self.rows)
        query = "SELECT player_id, sum(total)::bigint FROM spent GROUP BY 1"
        expect_rows(cluster.second_game, query, totals(self.rows).items())


class Quarantine(Feature):
    """Each row stands for a valid event with `n`, and for a quarantined one with `-n`."""

    def define(self, cluster):
        execute(
            cluster.game,
            "ALTER INGEST SET (on_violation = quarantine, on_unknown_type = allow)",
            "CREATE EVENT TYPE review (n bigint NOT NULL MIN 0)",
        )
        # The other nodes apply a policy once they have replicated it, which a listing waits for.
        for node in cluster.nodes:
            cluster.cli("entity-kind", "list", GAME, node=node)

    def write(self, cluster, round):
        rows = [(player, round + 1) for player in cluster.players]
        append(cluster.game, "review", rows + [(player, -n) for player, n in rows])
        self.rows += rows

    def check(self, cluster):
        expect_events(cluster.game, "review", self.rows)
        query = "SELECT player_id, -(properties::jsonb ->> 'n')::bigint FROM galoo.quarantine"
        expect_rows(cluster.game, query, self.rows)


class ColdSegments(Feature):
    """The oldest events are in the cold store, so a split, an erasure and a backup must read it."""

    def define(self, cluster):
        self.rows += [(player, -n) for player in PLAYERS for n in range(1, 50)]
        append(cluster.game, "quest", self.rows, event_time_ms=JANUARY_2024_MS)
        cluster.cli("compact", "--game", GAME)

    def write(self, cluster, round):
        rows = [(player, round) for player in cluster.players]
        append(cluster.game, "quest", rows, event_time_ms=JANUARY_2024_MS)
        self.rows += rows

    def check(self, cluster):
        def has_marker(node):
            # Unlike a glob, this tolerates directories that disappear meanwhile.
            return any(name.endswith(".cold") for _, _, names in os.walk(node.data / "segments") for name in names)

        wait_until(lambda: all(map(has_marker, cluster.live_nodes())), "a cold segment on each node")
        expect_events(cluster.game, "quest", self.rows)
