"""Usage: documents.py GALOO changes|durability

Stores dashboards and saved queries over HTTP, as the console does.
"""

from concurrent.futures import ThreadPoolExecutor

import httpx

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, running, wait_until

HTTP = httpx.Client(trust_env=False, timeout=60)
DASHBOARD = {"kind": "dashboard", "title": 'Launch "week" <b>', "body": {"tiles": []}}


def send(node, method, path="", game="rpg", **options):
    """Sends a request, and repeats it while the cluster is unavailable. All of these requests are idempotent."""
    responses = []

    def is_served():
        responses.append(HTTP.request(method, f"{node.url}/v1/games/{game}/documents{path}", **options))
        return responses[-1].status_code not in (503, 504)

    wait_until(is_served, f"a response to {method} {path}")
    return responses[-1]


def call(node, status, method, path="", **options):
    response = send(node, method, path, **options)
    expect_equal(response.status_code, status, f"{method} {path}: {response.text}")
    return response.json()


def changes(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "rpg", "--shards", "1")
        [node] = cluster.nodes
        created = call(node, 200, "PUT", "/a", json=DASHBOARD)
        expect_equal(call(node, 200, "PUT", "/a", json=DASHBOARD), created, "a repeated request")
        expect_equal(call(node, 200, "GET", "/a"), created | DASHBOARD, "the document")

        # Of several editors of one version, exactly one wins.
        edits = [DASHBOARD | {"title": str(n), "version": created["version"]} for n in range(4)]
        with ThreadPoolExecutor() as pool:
            responses = list(pool.map(lambda edit: send(node, "PUT", "/a", json=edit), edits))
        expect_equal(sorted(response.status_code for response in responses), [200, 409, 409, 409], "the edits")
        [edited] = [response.json() for response in responses if response.is_success]
        conflict = call(node, 409, "DELETE", "/a", params={"version": created["version"]})
        expect_equal(conflict["error"]["found_version"], edited["version"], "the conflicting version")

        body = '{"n": 1.10, "large": 123456789012345678901234567890}'
        call(node, 200, "PUT", "/b", content=f'{{"kind": "query", "title": "Q", "body": {body}}}')
        expect(send(node, "GET", "/b").text.endswith(f'"body":{body}}}'), "the body has changed")
        expect_equal(call(node, 200, "GET", params={"kind": "dashboard"}), {"documents": [edited]}, "the dashboards")

        for invalid in [{"body": []}, {"body": {"a": "x" * 65_536}}, {"title": ""}, {"kind": "A"}, {"version": "0"}]:
            call(node, 400, "PUT", "/c", json=DASHBOARD | invalid)
        call(node, 400, "PUT", "/a.b", json=DASHBOARD)
        call(node, 400, "PUT", "/a", json=DASHBOARD | {"kind": "query", "version": edited["version"]})

        expect_equal([call(node, 200, "DELETE", "/a")["deleted"] for _ in range(2)], [True, False], "the deletions")
        call(node, 404, "GET", "/a")
        call(node, 409, "PUT", "/a", json=DASHBOARD | {"version": edited["version"]})


def durability(binary):
    with running(binary, 3) as cluster:
        first, second, third = cluster.nodes
        cluster.cli("game", "create", "rpg", "--shards", "1")
        stored = call(first, 200, "PUT", "/a", json=DASHBOARD) | DASHBOARD
        cluster.kill(first)
        expect_equal(call(second, 200, "GET", "/a"), stored, "the document on another node")
        cluster.restart(first)

        repository = str(cluster.scratch / "repository")
        cluster.cli("backup", "create", "--to", repository)
        cluster.cli("game", "drop", "rpg")
        cluster.cli("game", "create", "rpg", "--shards", "1")
        expect_equal(call(third, 200, "GET"), {"documents": []}, "the documents of a new game with the same name")
        cluster.cli("backup", "restore", "--from", repository, "--game", "rpg", "--as", "earlier")
        expect_equal(call(third, 200, "GET", "/a", game="earlier"), stored, "the document of the restored game")

        with Cluster(binary, 1) as other:
            other.form()
            other.cli("backup", "restore", "--from", repository)
            [node] = other.nodes
            expect_equal(call(node, 200, "GET", "/a"), stored, "the document of the restored cluster")
            call(node, 200, "PUT", "/a", json=DASHBOARD | {"title": "Next", "version": stored["version"]})


if __name__ == "__main__":
    run_scenarios(changes, durability)
