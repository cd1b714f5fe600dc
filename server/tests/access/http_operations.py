"""The HTTP rows of the access table: every operation of the OpenAPI document, and the ingest listener."""

import collections
import contextlib
import functools
import json
import ssl
from http.client import HTTPSConnection

from world import ANALYZE, ANYONE, APPEND, DEFINE, GAME, LOGIN, NOBODY, OPERATE, READ, WRITE, Denied, Operation, expect

WAIT_SECONDS = 60
# By port. A TLS handshake costs more than most requests, and a connection must not remember its last credentials.
IDLE_CONNECTIONS = collections.defaultdict(collections.deque)
EVENT = {"player_id": "ann", "event_type": "login"}
PIPELINE_EVENT = {"event_id": "e", "event_type": "login", "event_name": "login", "event_timestamp": 1_700_000_000}
PUT = {"mutations": [{"op": "put", "family": "bag", "qualifier": "a", "value": 1}]}
# Nothing has these names, so the management routes change nothing.
PATH_VALUES = {"game": GAME, "player": "ann", "name": "missing", "table": "missing", "id": "missing", "key": "missing"}
PATH_VALUES |= {"file": "icon.svg", "kind": "missing", "property": "missing", "index": "missing"}
PATH_VALUES |= {"document": "missing"}

# Each operation's roles and request body.
TABLE = {
    "appendEvents": (APPEND, EVENT),
    "appendPipelineEvents": (APPEND, {"events": [PIPELINE_EVENT]}),
    "aliasPlayer": (WRITE, {"to": "ann"}),
    "listEntityKinds": (READ, None),
    "declareEntityKind": (DEFINE, {"name": "Invalid"}),
    "dropEntityKind": (DEFINE, None),
    **dict.fromkeys(["listDocuments", "getDocument"], (READ, None)),
    "putDocument": (ANALYZE, {}),
    "deleteDocument": (ANALYZE, None),
    "issuePlayerToken": (WRITE, {}),
    "revokePlayerTokens": (WRITE, None),
    "mutatePlayer": (WRITE, PUT),
    "transact": (WRITE, {"writes": [{"player_id": "ann", **PUT}]}),
    "scanEvents": (READ, {}),
    "listPropertyIndexes": (READ, None),
    **dict.fromkeys(["createPropertyIndex", "dropPropertyIndex"], (WRITE, None)),
    "listIndexes": (READ, None),
    "queryIndex": (READ, {}),
    "declareIndex": (DEFINE, {}),
    "dropIndex": (DEFINE, None),
    "watchChanges": (READ, None),
    "readPlayers": (READ, {"player_ids": ["ann"]}),
    "queryLeaderboard": (READ, {"top": {}}),
    **dict.fromkeys(["listLeaderboards", "readEntries"], (READ, None)),
    "declareLeaderboard": (WRITE, {}),
    "dropLeaderboard": (WRITE, None),
    "removeLeaderboardEntries": (WRITE, {"player_id": "ann"}),
    "runSql": (READ, {"query": "SELECT count(*) FROM events"}),
    **dict.fromkeys(["listEvents", "listPlayerEvents", "streamEvents", "readPlayer"], (READ, None)),
    **dict.fromkeys(["readTop", "readRank", "watchRollup", "scrapeTable"], (READ, None)),
    **dict.fromkeys(["checkLiveness", "checkReadiness", "checkSafeToStop"], (ANYONE, None)),
    **dict.fromkeys(["readConsole", "readConsoleFile"], (ANYONE, None)),
    **dict.fromkeys(["readMetrics", "readOpenApi"], (LOGIN, None)),
    **dict.fromkeys(["createApplication", "putApplication", "createAuthorization", "putAuthorization"], (OPERATE, {})),
    **dict.fromkeys(["listApplications", "getApplication", "deleteApplication"], (OPERATE, None)),
    **dict.fromkeys(["listAuthorizations", "getAuthorization", "deleteAuthorization"], (OPERATE, None)),
}


@functools.cache
def tls(ca):
    return ssl.create_default_context(cafile=ca)


@contextlib.contextmanager
def request(world, identity, method, path, body=None, headers=(), listener="http"):
    """Sends a request to the first node, and yields the response. Reading all its body frees the connection."""
    headers = {"Content-Type": "application/json", **dict(headers)}
    if identity.authorization:
        headers["Authorization"] = identity.authorization
    port, body = world.ports[listener], body if isinstance(body, bytes | None) else json.dumps(body)

    def send(connection):
        connection.request(method, path, body, headers)
        return connection, connection.getresponse()

    try:
        connection, response = send(IDLE_CONNECTIONS[port].popleft())
    except IndexError, ConnectionError, ssl.SSLEOFError:
        # No connection is idle, or the node has closed it.
        connection, response = send(HTTPSConnection("127.0.0.1", port, timeout=WAIT_SECONDS, context=tls(world.ca)))
    try:
        yield response
    finally:
        if response.isclosed():
            IDLE_CONNECTIONS[port].append(connection)
        else:
            connection.close()


def run(world, method, path, body, listener, identity):
    with request(world, identity, method, path, body, listener=listener) as response:
        if response.status in (401, 403):
            is_unknown = identity.role in ("none", "wrong") or (listener, identity.kind) == ("ingest", "user")
            expect(response.status == (401 if is_unknown else 403), f"the status is {response.status}")
            expect(is_unknown == ("WWW-Authenticate" in response.headers), "only a 401 has a challenge")
            raise Denied(response.read().decode())
        is_probe = path in ("/readyz", "/safe-to-stop")
        expect(response.status in (200, 400, 404) or is_probe, f"the status is {response.status}")
        if response.headers.get_content_type() != "text/event-stream":
            response.read()


def operations(world):
    with request(world, world.identity("operator"), "GET", "/v1/openapi.json") as response:
        document = json.load(response)
    rows, names = [], set()

    def add(allowed, method, path, body, kinds=("user", "key", "none"), listener="http"):
        call = functools.partial(run, world, method.upper(), path, body, listener)
        rows.append(Operation("http", f"{method} {path} on {listener}", allowed, call, kinds))

    for template, item in document["paths"].items():
        for method in sorted(item.keys() - {"servers", "parameters"}):
            name = item[method]["operationId"]
            if name == "callGrpcWeb":
                # The gRPC table has a row for each method of this route.
                continue
            expect(name in TABLE, f"the access table lacks the HTTP operation {name}")
            names.add(name)
            allowed, body = TABLE[name]
            for server in item.get("servers", document["servers"]):
                values = PATH_VALUES | ({"id": GAME} if allowed == APPEND else {})
                if name == "aliasPlayer":
                    values["player"] = "device"
                path = server["url"].rstrip("/") + template.format_map(values)
                if name == "readMetrics":
                    add(allowed, method, path, body, ("user", "none"))
                    add(allowed - {"ingest"}, method, path, body, ("key",))
                else:
                    add(allowed, method, path, body)
                if allowed == APPEND:
                    add(allowed, method, path, body, ("key", "none"), "ingest")
                    add(NOBODY, method, path, body, ("user",), "ingest")
    expect(names == set(TABLE), f"the document lacks {sorted(set(TABLE) - names)}")
    add(NOBODY, "get", "/v1/games/_system/players/audit/events", None)
    add(OPERATE, "get", "/v1/games/missing/events", None)
    return rows
