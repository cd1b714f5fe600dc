"""Prepared statements whose columns change. Usage: prepared.py GALOO SCENARIO..."""

import os
import socket
import struct

from galoo_nodes import expect, expect_equal, run_scenarios, running
from galoo_nodes.sql import connect


def message(tag, body=b""):
    return tag + struct.pack(">I", len(body) + 4) + body


DESCRIBE_STATEMENT = message(b"D", b"Ss\0")
DESCRIBE_PORTAL = message(b"D", b"P\0")
# No parameters, and results in text.
BIND = message(b"B", b"\0s\0" + bytes(6))
EXECUTE = message(b"E", bytes(5))


def exchange(connection, *messages):
    """Sends messages and a `Sync`, and returns the last body of each kind of response."""
    with socket.socket(fileno=os.dup(connection.pgconn.socket)) as stream:
        stream.settimeout(60)
        stream.sendall(b"".join(messages) + message(b"S"))
        responses, reader = {}, stream.makefile("rb")
        while b"Z" not in responses:
            tag, length = struct.unpack(">cI", reader.read(5))
            responses[tag] = reader.read(length - 4)
        return responses


def changed_columns(binary):
    """pgx describes a statement once and JDBC its first portal, whereas libpq describes every portal."""
    changes = [
        ("SELECT a FROM players WHERE player_id = 'bob'", "f:a", "1.5"),
        ("SELECT b FROM players", "f:b", "abc"),
        ("EXECUTE inner_query", "f:c", "2.5"),
        ("SELECT * FROM players", "f:new", "1"),
    ]
    drivers = {"pgx": [DESCRIBE_STATEMENT], "JDBC": [BIND, DESCRIBE_PORTAL, EXECUTE], "libpq": [BIND, DESCRIBE_PORTAL]}
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g")
        for cell in ("f:a", "f:b", "f:c"):
            cluster.cli("put", "--game", "g", "ann", cell, "5")

        for query, cell, value in changes:
            connections = {driver: connect(cluster.nodes[0]) for driver in drivers}
            for driver, connection in connections.items():
                connection.execute("PREPARE inner_query AS SELECT c FROM players")
                parse = message(b"P", b"s\0" + query.encode() + bytes(3))
                expect(b"E" not in exchange(connection, parse, *drivers[driver], BIND, EXECUTE), f"{driver}: {query}")
            cluster.cli("put", "--game", "g", "bob", cell, value)

            for driver in ("pgx", "JDBC"):
                responses = exchange(connections[driver], BIND, EXECUTE)
                fields = set(responses.get(b"E", b"").split(b"\0"))
                expect({b"C0A000", b"RRevalidateCachedQuery"} <= fields, f"{driver}: {query}: {responses}")
                expect(b"D" not in responses, f"{driver} gets no row")
            responses = exchange(connections["libpq"], BIND, DESCRIBE_PORTAL, EXECUTE)
            expect_equal((b"D" in responses, responses.get(b"E")), (True, None), f"libpq: {query}")
            for connection in connections.values():
                connection.close()


if __name__ == "__main__":
    run_scenarios(changed_columns)
