"""SQL over the PostgreSQL protocol, on a node that is not in secure mode."""

import sys
from typing import Any

import psycopg

from galoo_nodes import Node, expect_equal


def connect(node: Node, game: str = "g") -> psycopg.Connection[Any]:
    """Returns a connection in autocommit mode."""
    return psycopg.connect(f"postgresql://galoo@{node.address('pg')}/{game}", autocommit=True)


def sql(node: Node, statement: str, *values: object, game: str = "g") -> Any:
    """Runs a statement on a new connection. Returns a query's rows, or another statement's command tag."""
    with connect(node, game) as connection:
        return _result(connection.execute(statement, values or None))


def _result(cursor: psycopg.Cursor[Any]) -> Any:
    return cursor.fetchall() if cursor.description else cursor.statusmessage


class Session:
    """A connection in autocommit mode that collects its warnings."""

    def __init__(self, node: Node, game: str = "g") -> None:
        self.connection = connect(node, game)
        self.warnings: list[str | None] = []
        self.connection.add_notice_handler(lambda notice: self.warnings.append(notice.message_primary))

    def run(self, statement: str, *values: object) -> Any:
        """Returns a query's rows, another statement's command tag, or the SQLSTATE of an error."""
        try:
            cursor = self.connection.execute(statement, values or None)
        except psycopg.Error as error:
            print(f"{statement}: {error}", file=sys.stderr)
            return error.sqlstate
        return _result(cursor)

    def check(self, *steps: tuple[str, object]) -> None:
        """Runs each statement, and compares the result of `run` with the expected one."""
        for statement, expected in steps:
            expect_equal(self.run(statement), expected, statement)
