"""The interface between the scenario and a feature."""

from typing import ClassVar

from deployment import retry

from galoo_nodes import expect_equal


class Feature:
    """Uses one feature, and keeps the expected results in its attributes. Only handles, such as cursors, come
    from the server.

    The scenario copies the attributes at the time to which it restores, so they hold no connections. The features run
    concurrently, so each has its own event types, families, tables and topics.
    """

    # The subclasses that the scenario runs.
    ALL: ClassVar = []

    def __init_subclass__(cls, is_abstract=False):
        if not is_abstract:
            Feature.ALL.append(cls)

    def __init__(self):
        # Tuples that start with a player id. Most features need no other expectation.
        self.rows = []

    def define(self, cluster):
        """Creates the definitions, before the first round."""

    def write(self, cluster, round):
        """Writes for `cluster.players`. A shard can split, and a node can die, at any point.

        Rounds count from 0. A restore rewinds them, so keys and ids that the restore has undone are used again.
        """
        raise NotImplementedError

    def check(self, cluster):
        """Compares the cluster with the expectations. No write runs meanwhile."""
        raise NotImplementedError

    def before_backup(self, cluster):
        """Leaves unfinished work for the backup to contain."""

    def forget(self, player):
        """Changes the expectations as an erasure of the player does."""
        self.rows = [row for row in self.rows if row[0] != player]

    def after_restore(self, cluster):
        """Checks the documented effects of a restore, and adjusts the expectations to them."""


def execute(game, *statements):
    """Runs idempotent statements."""
    for statement in statements:
        retry(lambda statement=statement: game.sql(statement))


def expect_rows(game, query, rows):
    """Requires these rows, in any order."""
    expect_equal(sorted(game.sql(query)), sorted(rows), query)


def refusal(error_type, attempt):
    """Returns the error with which an attempt must fail."""
    try:
        result = attempt()
    except error_type as error:
        return error
    raise AssertionError(f"got {result!r}, expected {error_type.__name__}")


def totals(pairs):
    """Returns the sum of the values of each key."""
    sums = {}
    for key, value in pairs:
        sums[key] = sums.get(key, 0) + value
    return sums


def by_player(rows):
    """Sorts rows by their player, and keeps the order of each player's."""
    return sorted(rows, key=lambda row: row[0])
