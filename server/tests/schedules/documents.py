"""Usage: documents.py GALOO changes|durability

Stores dashboards and saved queries over HTTP, as the console does.
"""

from concurrent.futures import ThreadPoolExecutor

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, running
from galoo_nodes.http_api import Api, is_unavailable

DASHBOARD = {"kind": "dashboard", "title": 'Launch "week" <b>', "body": {"tiles": []}}


def api(node, game="rpg"):
    """All of these requests are idempotent, so they are repeated while the cluster is unavailable."""
    return Api(node, game, retry_if=is_unavailable)


def changes(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "rpg", "--shards", "1")
        [node] = cluster.nodes
        created = api(node).call("PUT", "documents/a", DASHBOARD)
        expect_equal(api(node).call("PUT", "documents/a", DASHBOARD), created, "a repeated request")
        expect_equal(api(node).call("GET", "documents/a"), created | DASHBOARD, "the document")

        # Of several editors of one version, exactly one wins.
        edits = [DASHBOARD | {"title": str(n), "version": created["version"]} for n in range(4)]
        with ThreadPoolExecutor() as pool:
            responses = list(pool.map(lambda edit: api(node).send("PUT", "documents/a", edit), edits))
        expect_equal(sorted(response.status_code for response in responses), [200, 409, 409, 409], "the edits")
        [edited] = [response.json() for response in responses if response.is_success]
        conflict = api(node).call("DELETE", "documents/a", params={"version": created["version"]}, status=409)
        expect_equal(conflict["error"]["found_version"], edited["version"], "the conflicting version")

        body = '{"n": 1.10, "large": 123456789012345678901234567890}'
        api(node).call("PUT", "documents/b", content=f'{{"kind": "query", "title": "Q", "body": {body}}}')
        expect(api(node).send("GET", "documents/b").text.endswith(f'"body":{body}}}'), "the body has changed")
        expect_equal(
            api(node).call("GET", "documents", params={"kind": "dashboard"}), {"documents": [edited]}, "the dashboards"
        )

        for invalid in [{"body": []}, {"body": {"a": "x" * 65_536}}, {"title": ""}, {"kind": "A"}, {"version": "0"}]:
            api(node).call("PUT", "documents/c", DASHBOARD | invalid, 400)
        api(node).call("PUT", "documents/a.b", DASHBOARD, 400)
        api(node).call("PUT", "documents/a", DASHBOARD | {"kind": "query", "version": edited["version"]}, 400)

        expect_equal(
            [api(node).call("DELETE", "documents/a")["deleted"] for _ in range(2)], [True, False], "the deletions"
        )
        api(node).call("GET", "documents/a", status=404)
        api(node).call("PUT", "documents/a", DASHBOARD | {"version": edited["version"]}, 409)


def durability(binary):
    with running(binary, 3) as cluster:
        first, second, third = cluster.nodes
        cluster.cli("game", "create", "rpg", "--shards", "1")
        stored = api(first).call("PUT", "documents/a", DASHBOARD) | DASHBOARD
        cluster.kill(first)
        expect_equal(api(second).call("GET", "documents/a"), stored, "the document on another node")
        cluster.restart(first)

        repository = str(cluster.scratch / "repository")
        cluster.cli("backup", "create", "--to", repository)
        cluster.cli("game", "drop", "rpg")
        cluster.cli("game", "create", "rpg", "--shards", "1")
        expect_equal(
            api(third).call("GET", "documents"), {"documents": []}, "the documents of a new game with the same name"
        )
        cluster.cli("backup", "restore", "--from", repository, "--game", "rpg", "--as", "earlier")
        expect_equal(api(third, "earlier").call("GET", "documents/a"), stored, "the document of the restored game")

        with Cluster(binary, 1) as other:
            other.form()
            other.cli("backup", "restore", "--from", repository, "--successor")
            [node] = other.nodes
            expect_equal(api(node).call("GET", "documents/a"), stored, "the document of the restored cluster")
            api(node).call("PUT", "documents/a", DASHBOARD | {"title": "Next", "version": stored["version"]})


if __name__ == "__main__":
    run_scenarios(changes, durability)
