"""Player state, and the features that derive from it or change it."""

from deployment import GAME, PLAYERS, retry

from galoo_nodes import expect_equal
from galoo_nodes.sdk import galoo

from .events import expect_events, read_until
from .feature import Feature, by_player, expect_rows, refusal, totals


def commit(game, writes, **options):
    """Commits tuples of a player, the name of a mutation and its arguments."""
    transaction = game.transaction()
    for player, mutation, *arguments in writes:
        getattr(transaction.player(player), mutation)(*arguments)
    return transaction.commit(**options)


def expect_cells(game, family, values):
    """Requires the integers of a family with one qualifier, by player."""
    expect_rows(game, f"SELECT player_id, value::bigint FROM state WHERE family = '{family}'", values.items())


class State(Feature):
    """Each row stands for one round of a player, which appends to a list, replaces a cell and moves another."""

    def define(self, cluster):
        cluster.cli("family", "set", "--game", GAME, "save", "--versions", "3")

    def write(self, cluster, round):
        for player in cluster.players:
            transaction = cluster.game.transaction()
            write = transaction.player(player).append("save", "rounds", round).put("save", "last", {"round": round})
            write.delete("save", f"slot{round - 1}").put("save", f"slot{round}", bytes([255, round % 256]))
            transaction.commit()
            self.rows.append((player, round))

    def check(self, cluster):
        for player in cluster.game.get_many(PLAYERS, family="save", versions=3):
            rounds = [round for owner, round in self.rows if owner == player.player_id]
            expected = {}
            for last in rounds[-1:]:
                expected["save"] = {"rounds": rounds, "last": {"round": last}, f"slot{last}": bytes([255, last % 256])}
            expect_equal(player.state, expected, f"the state of {player.player_id}")
            versions = [cell.value["round"] for cell in player.cells if cell.qualifier == "last"]
            expect_equal(versions, rounds[::-1][:3], f"the versions of {player.player_id}")


class Transactions(Feature):
    """Each player pays the next one. The rows are the changes of their gold, and each has an event."""

    def define(self, cluster):
        cluster.cli("invariant", "set", GAME, "gold", "--cell", "wallet:gold", "--floor", "0", "--conserved")
        self.pay(cluster, [(player, 1_000_000) for player in PLAYERS], sources=["gold"])

    def pay(self, cluster, changes, **options):
        writes = [(player, "increment", "wallet", "gold", n) for player, n in changes]
        commit(cluster.game, writes + [(player, "event", "paid", {"n": n}) for player, n in changes], **options)
        self.rows += changes

    def write(self, cluster, round):
        for index, payee in enumerate(cluster.players):
            amount = 10 * round + index + 1
            self.pay(cluster, [(cluster.players[index - 1], -amount), (payee, amount)])

    def check(self, cluster):
        overdraft = totals(self.rows)["ann"] + 1
        for changes in [[("ann", -overdraft), ("bob", overdraft)], [("ann", 1), ("bob", 1)]]:
            error = refusal(galoo.Rejected, lambda changes=changes: self.pay(cluster, changes))
            expect_equal(error.invariant, "gold", "the violated invariant")
        expect_cells(cluster.game, "wallet", totals(self.rows))
        expect_events(cluster.game, "paid", self.rows)


class IdempotencyKeys(Feature):
    """A repeat returns its first result and changes nothing. It does not bring a forgotten player back either."""

    def define(self, cluster):
        self.results = {}

    def send(self, cluster, round, players):
        appended = cluster.game.append([galoo.Event(p, "reward", {"n": round}) for p in players], key=f"events-{round}")
        committed = commit(cluster.game, [(p, "increment", "gems", "gems") for p in players], key=f"gems-{round}")
        return appended.duplicate and committed.duplicate, committed.results

    def write(self, cluster, round):
        players = tuple(cluster.players)
        self.rows += [(player, round) for player in players]
        self.results[round, players] = [[round + 1]] * len(players)
        expect_equal(self.send(cluster, round, players)[1], self.results[round, players], "the first result")

    def check(self, cluster):
        for (round, players), results in self.results.items():
            expect_equal(self.send(cluster, round, players), (True, results), f"the repeat of round {round}")
        expect_cells(cluster.game, "gems", totals((player, 1) for player, _ in self.rows))
        expect_events(cluster.game, "reward", self.rows)


class Leaderboards(Feature):
    """The rows are the submitted scores."""

    def define(self, cluster):
        cluster.game.declare_leaderboard("best", "score", "best")
        cluster.game.declare_leaderboard("leagues", "league", mode="sum", partition_by_qualifier=True)

    def write(self, cluster, round):
        rows = [
            (player, 1000 * ((round + index) % 5) + index, round % 2) for index, player in enumerate(cluster.players)
        ]
        writes = [(player, "put", "score", "best", score) for player, score, _ in rows]
        commit(cluster.game, writes + [(player, "increment", "league", f"l{league}", n) for player, n, league in rows])
        self.rows += rows

    def check(self, cluster):
        boards = {("best", None): {player: score for player, score, _ in sorted(self.rows)}}
        for league in {row[2] for row in self.rows}:
            boards["leagues", f"l{league}"] = totals(row[:2] for row in self.rows if row[2] == league)
        for (name, partition), scores in boards.items():
            top = cluster.game.leaderboard(name, partition=partition).top(100)
            expect_equal({entry.player_id: entry.score for entry in top}, scores, f"the entries of {name}")
            ranks = list(enumerate(sorted(scores.values(), reverse=True), 1))
            expect_equal(([(entry.rank, entry.score) for entry in top], top.total), (ranks, len(ranks)), name)


class StateIndexes(Feature):
    """Each player takes a new unique name, and the heir claims those that a rename or an erasure has released."""

    def define(self, cluster):
        cluster.game.declare_index("names", [galoo.IndexColumn("name")], unique=True)
        self.names, self.released = {}, []

    def write(self, cluster, round):
        names = {player: f"{player}{round}" for player in cluster.players}
        commit(cluster.game, [(player, "put", "name", "name", name) for player, name in names.items()])
        self.released += self.names.values()
        if self.released:
            commit(cluster.game, [("heir", "put", "name", name, name) for name in self.released])
        self.rows += [("heir", name) for name in self.released]
        self.names, self.released = names, []

    def check(self, cluster):
        index, expected = cluster.game.index("names"), [*self.rows, *self.names.items()]
        found = [(entry.player_id, entry.get("name", entry.qualifier)) for entry in index.query(limit=1000)]
        expect_equal(found, sorted(expected, key=lambda row: row[1]), "the entries")
        for name in self.names.values():
            theft = [("thief", "put", "name", "name", name)]
            refusal(galoo.UniqueViolation, lambda theft=theft: commit(cluster.game, theft))

    def forget(self, player):
        self.released.append(self.names.pop(player))


class Changes(Feature):
    """A watcher resumes from its cursor, and gets each player's changes once and in order."""

    def define(self, cluster):
        cluster.game.track_changes("mail")
        self.cursor, self.unread = None, []

    def write(self, cluster, round):
        commit(cluster.game, [(player, "put", "mail", "unread", round) for player in cluster.players])
        rows = [(player, "put", round - 1 if round else None, round) for player in cluster.players]
        self.rows += rows
        self.unread += rows

    def check(self, cluster):
        watch = cluster.game.watch(self.cursor, start="now" if self.cursor else "oldest", families=["mail"])
        batches = read_until(watch, lambda batches: batches[-1].caught_up)
        found = [(c.player_id, c.kind, c.old_value, c.new_value) for batch in batches for c in batch.changes]
        # The aliases of a forgotten player have notices of their own.
        found = [row for row in found if row[0] in PLAYERS or row[1] != "erasure"]
        expect_equal(by_player(found), by_player(self.unread), "the changes")
        self.cursor, self.unread = batches[-1].cursor, []

    def forget(self, player):
        notice = (player, "erasure", None, None)
        self.rows, self.unread = ([r for r in rows if r[0] != player] + [notice] for rows in (self.rows, self.unread))

    def after_restore(self, cluster):
        error = refusal(galoo.GalooError, lambda: cluster.game.watch(self.cursor, families=["mail"]))
        expect_equal(error.code, "out_of_range", "the error for a cursor of the original")
        self.cursor, self.unread = None, list(self.rows)


class Jobs(Feature):
    """A job changes each row once, and its name runs once."""

    def define(self, cluster):
        commit(cluster.game, [(player, "put", "bonus", "points", 0) for player in PLAYERS])
        self.jobs = {}

    def start(self, cluster, name):
        update = "UPDATE players SET points = points + 1 WHERE points IS NOT NULL"
        return retry(lambda: cluster.game.start_job(name, update))

    def write(self, cluster, round):
        self.start(cluster, f"bonus{round}").wait(timeout=120)
        self.jobs[f"bonus{round}"] = ("completed", len(cluster.players))
        self.rows += [(player, 1) for player in cluster.players]

    def check(self, cluster):
        self.start(cluster, "bonus0")
        expect_equal({job.name: (job.state, job.changed) for job in cluster.game.jobs()}, self.jobs, "the jobs")
        expect_cells(cluster.game, "bonus", totals(self.rows))


class Entities(Feature):
    def define(self, cluster):
        cluster.game.declare_entity_kind("guilds", prefix="guild:")

    def write(self, cluster, round):
        rows = [(f"guild:{number}", number + round) for number in range(4)]
        commit(cluster.game, [(guild, "increment", "guild", "fame", fame) for guild, fame in rows])
        self.rows += rows

    def check(self, cluster):
        expect_rows(cluster.game, "SELECT player_id, fame FROM guilds", totals(self.rows).items())
        expect_rows(cluster.game, "SELECT player_id FROM players WHERE player_id LIKE 'guild:%'", [])
