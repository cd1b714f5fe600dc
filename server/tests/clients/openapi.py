"""Checks the OpenAPI document that a node serves against the node's behaviour.

Usage: openapi.py HOST:PORT

The node must have the game `rpg`, with the leaderboard `arena` on `scores:arena` and the rollup `per_hour`.
"""

import json
import re
import sys
import time
import uuid
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from urllib.parse import urlencode

from jsonschema import Draft202012Validator
from openapi_spec_validator import OpenAPIV31SpecValidator

ADDRESS = sys.argv[1]
JSON = "application/json"
METHODS = ("get", "post", "put", "delete", "patch")
TIMEOUT_SECONDS = 60
# The examples of the other operations rely on these, in this order.
FIRST = ["appendEvents", "mutatePlayer", "transact", "declareIndex", "putDocument", "declareEntityKind"]
FIRST += ["createApplication", "putApplication", "createAuthorization", "appendPipelineEvents"]


def connect():
    return closing(HTTPConnection(ADDRESS, timeout=TIMEOUT_SECONDS))


def fetch(method, url):
    with connect() as connection:
        connection.request(method.upper(), url)
        response = connection.getresponse()
        return response.status, response.read()


DOCUMENT = json.loads(fetch("get", "/v1/openapi.json")[1])
# The values of the path parameters. The AWS routes replace `id` and `key` with those that they create.
path_values = {name: parameter.get("example") for name, parameter in DOCUMENT["components"]["parameters"].items()}


def resolve(node):
    if "$ref" not in node:
        return node
    _, _, kind, name = node["$ref"].split("/")
    return DOCUMENT["components"][kind][name]


def validator(schema):
    return Draft202012Validator({**schema, "components": DOCUMENT["components"]})


def prefixes(item):
    return [server["url"].rstrip("/") for server in item.get("servers", DOCUMENT["servers"])]


def fill(path, **values):
    return path.format_map(path_values | values)


@dataclass
class Operation:
    """A method of a path, below one of the path's servers."""

    method: str
    path: str
    spec: dict
    has_succeeded: bool = False

    def parameters(self):
        return [resolve(parameter) for parameter in self.spec.get("parameters", [])]

    def examples(self):
        """Returns the media type and the body of each request example."""
        content = self.spec.get("requestBody", {}).get("content")
        if content is None:
            return [(None, None)]
        return [(kind, example["value"]) for kind, media in content.items() for example in media["examples"].values()]

    def call(self, status, body=None, headers=None, query="", **values):
        """Sends a request, checks the response against `status` and the document, and returns its body."""
        url = fill(self.path, **values) + (f"?{query}" if query else "")
        text = body if body is None or isinstance(body, str) else json.dumps(body)
        label = f"{self.method.upper()} {url} {headers} {text!s:.200}"
        with connect() as connection:
            defaults = {} if text is None else {"Content-Type": JSON}
            connection.request(self.method.upper(), url, text, defaults | (headers or {}))
            response = connection.getresponse()
            try:
                assert response.status == status, f"got {response.status}, not {status}: {response.read1(2000)}"
                result = check_response(resolve(self.spec["responses"][str(status)]), response)
            except Exception as error:
                error.add_note(label)
                raise
        self.has_succeeded |= status == 200
        return result


def check_response(documented, response):
    for name, header in documented.get("headers", {}).items():
        assert not header.get("required") or name in response.headers, f"no header {name}"
    kind = response.headers["Content-Type"].split(";")[0]
    media = documented["content"][kind]
    if kind == "text/event-stream":
        return check_stream(media["x-messages"], response)
    if kind == "application/grpc-web+proto":
        frames = response.read()
        assert re.search(rb"grpc-status: ?0\r\n", frames), (response.headers.items(), frames)
        return frames
    body = json.load(response) if kind == JSON else response.read().decode()
    validator(media["schema"]).validate(body)
    return body


def check_stream(schemas, response):
    """Validates messages up to the first one that has content."""
    deadline, kind = time.monotonic() + TIMEOUT_SECONDS, None
    for line in response:
        assert time.monotonic() < deadline, "the stream has no content"
        field, _, value = line.decode().partition(":")
        if field == "event":
            kind = value.strip()
        elif field == "data":
            data = json.loads(value)
            validator(schemas[kind]).validate(data)
            assert kind != "failed", data
            if data:
                return data
    raise AssertionError("the stream ended")


def check_examples(node):
    """Validates every example in the document against the schema beside it."""
    if isinstance(node, dict) and "schema" in node:
        examples = [example["value"] for example in node.get("examples", {}).values()]
        for example in examples + ([node["example"]] if "example" in node else []):
            validator(node["schema"]).validate(example)
    elif isinstance(node, dict | list):
        for child in node.values() if isinstance(node, dict) else node:
            check_examples(child)


def check_routes():
    """Checks that no method is served besides the documented ones."""
    documented = {prefix + path: item for path, item in DOCUMENT["paths"].items() for prefix in prefixes(item)}
    for path, item in documented.items():
        for method in set(METHODS) - set(item):
            status, body = fetch(method, fill(path))
            assert status == 405, f"{method} {path} is not documented, but returns {status}"
            validator(DOCUMENT["components"]["schemas"]["ErrorResponse"]).validate(json.loads(body))


def load_operations(prefix):
    """Returns the operations below a prefix by id, in the order in which their examples can run."""
    items = [(path, item) for path, item in DOCUMENT["paths"].items() if prefix in prefixes(item)]
    found = [Operation(key, prefix + path, item[key]) for path, item in items for key in item if key in METHODS]
    ordered = [one for one in found if one.method != "delete"] + [one for one in found[::-1] if one.method == "delete"]
    by_id = {operation.spec["operationId"]: operation for operation in ordered}
    return {name: by_id[name] for name in FIRST if name in by_id} | by_id


def send_examples(operations):
    api_key = None
    for name, operation in operations.items():
        parameters = operation.parameters()
        examples = {one["name"]: one["example"] for one in parameters if one["in"] == "query" and "example" in one}
        query = urlencode({key: json.dumps(x) if isinstance(x, bool) else x for key, x in examples.items()}, True)
        for kind, body in operation.examples():
            headers = {"Content-Type": kind} if kind else {}
            if any(parameter["name"] == "Idempotency-Key" for parameter in parameters):
                headers["Idempotency-Key"] = str(uuid.uuid4())
            if name == "appendPipelineEvents":
                headers["Authorization"] = api_key
            # The example player has state, so it cannot become an alias.
            values = {"player": "device-7"} if name == "aliasPlayer" else {}
            result = operation.call(200, body, headers, query, **values)
            if name == "createApplication":
                path_values["id"] = result["ApplicationId"]
            elif name == "createAuthorization":
                path_values["key"], api_key = result["ApiKeyId"], result["ApiKeyValue"]
            elif name in ("appendEvents", "appendPipelineEvents"):
                assert not result.get("failed") and not result.get("FailedRecordCount"), result


def send_common_failures(operation):
    """Sends the invalid requests that all data routes, or all AWS routes, must refuse."""
    body = operation.examples()[0][1]
    is_data = operation.path.startswith("/v1/games/")
    if is_data or "/applications" in operation.path:
        operation.call(403, body, {"Origin": "https://other.example"})
        operation.call(403, body, {"Host": "rebound.example"})
        operation.call(403, body, {"Authorization": "Bearer gk_" + "0" * 64})
    if not is_data:
        return
    operation.call(404, body, game="missing")
    if body is None:
        operation.call(400, query="misspelled=1")
        # The error names the first parameter that the handler has not taken.
        for name in (one["name"] for one in operation.parameters() if one["in"] == "query"):
            message = operation.call(400, query=f"{name}=1&misspelled=1")["error"]["message"]
            assert message != f'unknown query parameter "{name}"', f"{operation.path} does not take {name}"
        return
    misspelled = body | {"misspelled": 1}
    assert not validator(operation.spec["requestBody"]["content"][JSON]["schema"]).is_valid(misspelled), operation.path
    operation.call(400, misspelled)
    operation.call(400, "{")
    operation.call(415, body, {"Content-Type": "text/xml"})


def send_specific_failures(operations):
    append, event = operations["appendEvents"], {"player_id": "ann", "event_type": "login"}
    assert append.call(200, [event, {"player_id": "ann"}])["failed"] == 1
    append.call(413, [event] * 10_001)
    gold = {"family": "wallet", "qualifier": "gold"}
    stale = {"preconditions": [{"op": "equals", **gold, "value": -1}], "mutations": [{"op": "delete_row"}]}
    assert "found" in operations["mutatePlayer"].call(409, stale)["error"]
    assert operations["transact"].call(409, {"writes": [{"player_id": "ann", **stale}]})["error"]["write"] == 0
    for status, amount in [(200, 1), (422, 2)]:
        body = {"mutations": [{"op": "increment", **gold, "value": amount}]}
        operations["mutatePlayer"].call(status, body, {"Idempotency-Key": "reused"})
    assert operations["aliasPlayer"].call(409, {"to": "bob"})["error"]["code"] == "alias_refused"
    assert operations["watchChanges"].call(200, headers={"Accept": "text/event-stream"})["cursor"]
    assert operations["watchChanges"].call(200, query="from=start")["changes"]
    stale_document = {"kind": "query", "title": "Stale", "body": {}, "version": "1"}
    assert operations["putDocument"].call(409, stale_document)["error"]["code"] == "precondition_failed"
    operations["readTop"].call(404, name="missing")
    for status, mode in [(200, "sum"), (200, "sum"), (409, "best")]:
        operations["declareLeaderboard"].call(status, {**gold, "mode": mode}, name="rich")
    names = {"columns": [{"family": "account", "qualifier": "name"}], "unique": True}
    operations["declareIndex"].call(200, names, index="names")
    operations["declareIndex"].call(409, names | {"unique": False}, index="names")
    rename = {"mutations": [{"op": "put", "family": "account", "qualifier": "name", "value": "Ann"}]}
    operations["mutatePlayer"].call(200, rename)
    assert operations["mutatePlayer"].call(409, rename, player="bob")["error"]["unique_index"] == "names"
    assert "sqlstate" in operations["runSql"].call(400, {"query": "SELEC"})["error"]
    operations["runSql"].call(401, {"query": "SELECT 1"}, {"Authorization": "Basic ?"})
    operations["watchRollup"].call(400, query="from_ms=soon")
    operations["watchRollup"].call(404, table="missing")
    operations["createApplication"].call(400, {"Description": "no name"})
    operations["getApplication"].call(404, id="missing")
    operations["getApplication"].call(400, id="%FF")
    operations["getAuthorization"].call(404, key="missing")
    operations["deleteAuthorization"].call(400, key="gk_" + "0" * 64)


def main():
    OpenAPIV31SpecValidator(DOCUMENT).validate()
    check_examples(DOCUMENT)
    check_routes()
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while fetch("get", "/readyz")[0] != 200:
        assert time.monotonic() < deadline, "the node is not ready"
        time.sleep(0.05)
    all_prefixes = sorted({prefix for item in DOCUMENT["paths"].values() for prefix in prefixes(item)})
    by_prefix = {prefix: load_operations(prefix) for prefix in all_prefixes}
    by_prefix[""]["runSql"].call(200, {"query": "ALTER FAMILY wallet TRACK CHANGES"})
    # The only node of a cluster is never safe to stop.
    by_prefix[""].pop("checkSafeToStop").call(503)
    for operations in by_prefix.values():
        send_examples(operations)
        for operation in operations.values():
            assert operation.has_succeeded, f"{operation.method} {operation.path} has no request example"
            send_common_failures(operation)
    send_specific_failures(by_prefix[""])
    print(f"{sum(map(len, by_prefix.values()))} operations match the document")


if __name__ == "__main__":
    main()
