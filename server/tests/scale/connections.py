"""The HTTP port holds as many connections as the descriptors and the memory allow."""

import resource
import socket

from galoo_nodes import expect_equal, run_scenarios, running
from galoo_nodes.metrics import counters

EVENT = b'{"player_id":"ann","event_type":"login"}'
APPEND = b"POST /v1/games/g/events HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"


def status(connection):
    with connection.makefile("rb") as response:
        code = int(response.readline().split()[1])
        headers = dict(line.lower().split(b":", 1) for line in iter(response.readline, b"\r\n"))
        response.read(int(headers[b"content-length"]))
        return code


def many_connections(binary):
    """Each of 2,000 connections stores two events, and none is closed. The node needs 20,000 descriptors for them."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 20_000), hard))
    count = 2_000 if hard >= 20_000 else hard // 16
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "1")
        [node] = cluster.nodes
        address, connections = ("127.0.0.1", node.ports["http"]), []
        request = APPEND + b"Content-Length: %d\r\n\r\n%s" % (len(EVENT), EVENT)
        for is_new in [True, False]:
            for first in range(0, count, 100):
                if is_new:
                    connections += [socket.create_connection(address, 30) for _ in range(min(100, count - first))]
                for connection in connections[first : first + 100]:
                    connection.sendall(request)
                expect_equal(
                    {status(connection) for connection in connections[first : first + 100]}, {200}, "the codes"
                )
        expect_equal(counters([node], "galoo_connections_shed_total").total(), 0, "the closed connections")
        expect_equal(sum(shard["events"] for shard in cluster.shards("g")), 2 * count, "the events")

        # Release 0.2.0 accepts long headers. Only the connections beyond its limit have a smaller read buffer.
        def status_with_long_headers():
            with socket.create_connection(address, 30) as connection:
                connection.sendall(request.replace(b"Host:", b"Padding: " + b"x" * (65 << 10) + b"\r\nHost:"))
                return status(connection)

        expect_equal(status_with_long_headers(), 200, "the code for long headers")
        if count == 2_000:
            connections += [socket.create_connection(address, 30) for _ in range(60)]
            expect_equal(status_with_long_headers(), 431, "the code for long headers on a further connection")


if __name__ == "__main__":
    run_scenarios(many_connections)
