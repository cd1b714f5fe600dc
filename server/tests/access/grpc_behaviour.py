"""Checks revocation, listings, rate limits, login throttling and the audit log over gRPC.

Usage: grpc_behaviour.py GALOO
"""

import dataclasses
import json
import os
import queue
import subprocess
import sys

import grpc
from grpc_client import GrpcClient
from grpc_operations import BATCH, PLAYER
from world import GAME, OTHER_GAME, TOPIC, Denied, expect, expect_equal, running, wait_until


def code(call):
    try:
        call()
    except Denied:
        return "denied"
    except grpc.RpcError as error:
        return error.code()
    return "ok"


def revocation_ends_open_streams(world, client):
    reader, (writer, key_id) = world.user("reader", "analyst"), world.key("ingest")
    tail = client.stream(reader, "Data.Tail", [{"game": GAME, "from_start": True}])
    batches = queue.Queue()
    appends = client.stream(writer, "Data.AppendStream", iter(batches.get, None))
    batches.put(BATCH)
    next(tail), next(appends)
    world.cli("user", "revoke", "reader", "analyst", "--game", GAME, node=world.nodes[1])
    expect_equal(code(lambda: list(tail)), grpc.StatusCode.PERMISSION_DENIED, "the tail")
    world.cli("key", "revoke", GAME, key_id, node=world.nodes[1])
    wait_until(lambda: code(lambda: client.call(writer, "Data.Append", BATCH)) == "denied", "the revocation")
    batches.put(BATCH)
    expect_equal(code(lambda: next(appends)), grpc.StatusCode.UNAUTHENTICATED, "the append stream")
    batches.put(None)


def an_open_call_does_not_outlast_the_operator_role(world, client):
    user, name = world.user("retired", "operator"), "Backup.GetBackupStatus"
    late_request, late_end = queue.Queue(), queue.Queue()
    late_end.put({})
    calls = [client.stream(user, name, iter(requests.get, None)) for requests in (late_request, late_end)]
    client.call(user, name)
    world.cli("user", "revoke", "retired", "operator", node=world.nodes[0])
    for requests, message in [(late_request, {}), (late_request, None), (late_end, None)]:
        requests.put(message)
    for call in calls:
        expect_equal(code(call.next), grpc.StatusCode.PERMISSION_DENIED, "a request after the revocation")


def a_dropped_game_leaves_no_grants(world, client):
    world.cli("game", "create", "brief", "--shards", "1")
    user = world.user("brief", "backend", "brief")
    read = {"game": "brief", "player_id": "ann"}
    client.call(user, "Data.Get", read)
    world.cli("game", "drop", "brief")
    world.cli("game", "create", "brief", "--shards", "1")
    expect_equal(code(lambda: client.call(user, "Data.Get", read)), "denied", "a new game with the same name")


def listings_show_only_granted_objects(world, client):
    analyst = world.identity("analyst", "key")
    for method in ["Admin.ListGames", "Admin.Topology"]:
        expect_equal([game.name for game in client.call(analyst, method).games], [GAME], method)
    expect_equal([one.topic.name for one in client.call(analyst, "Pipes.ListTopics").topics], [TOPIC], "the topics")


def sql(world, user, statement):
    command = [world.binary, "sql", "--addr", world.nodes[0].grpc, "--game", GAME, "--user", user.user, "-c", statement]
    return subprocess.run(command, env={**os.environ, "GALOO_PASSWORD": user.secret}, capture_output=True, text=True)


def resuming_a_sink_needs_its_destination(world, client):
    user, sink = world.user("exporter", "analyst"), {"game": GAME, "name": "daily", "kind": "PIPE_KIND_SINK"}
    webhook = {"url": f"{world.hook}/daily", "secret": "0123456789abcdef"}
    world.cli("user", "grant", "exporter", "export", "--destination", webhook["url"])
    client.call(user, "Pipes.CreatePipe", {"pipe": {"game": GAME, "name": "daily", "sink": {"webhook": webhook}}})
    client.call(user, "Pipes.SetPipePaused", sink)
    world.cli("user", "revoke", "exporter", "export", "--destination", webhook["url"])
    client.call(user, "Pipes.SetPipePaused", {**sink, "paused": True})
    expect_equal(code(lambda: client.call(user, "Pipes.SetPipePaused", sink)), "denied", "resuming")
    done = sql(world, user, "ALTER SINK daily RESUME")
    expect("an export grant" in done.stderr, str(done))


def a_creator_resumes_its_sink_however_the_directory_is_spelled(world, client):
    user = world.user("archiver", "analyst")
    world.cli("user", "grant", "archiver", "export", "--destination", "granted")
    exports = world.nodes[0].data / "copies"
    for number, directory in enumerate([f"{exports}/granted/a", f"{exports}/granted/b/", f"{exports}/granted/c/d"]):
        sink = {"game": GAME, "name": f"files{number}", "kind": "PIPE_KIND_SINK"}
        for change in [f"CREATE SINK {{}} TO FILES '{directory}'", "ALTER SINK {} PAUSE", "ALTER SINK {} RESUME"]:
            done = sql(world, user, change.replace("{}", sink["name"], 1))
            expect(done.returncode == 0, str(done))
        for is_paused in [True, False]:
            client.call(user, "Pipes.SetPipePaused", {**sink, "paused": is_paused})
        client.call(user, "Pipes.DropPipe", sink)


def rate_limits_have_a_retry_delay(world, client):
    key, key_id = world.key("backend")
    large = {**BATCH, "events": BATCH["events"] * 1_000}
    for subject, identity in [(["key", "limit", key_id], key), (["game", "limit", GAME], world.identity("backend"))]:
        world.cli(*subject, "1", node=world.nodes[0])
        client.call(identity, "Data.Append", large)
        try:
            client.call(identity, "Data.Get", PLAYER)
            raise AssertionError(f"{subject} has no effect")
        except grpc.RpcError as error:
            expect_equal(error.code(), grpc.StatusCode.RESOURCE_EXHAUSTED, "the status")
            expect(int(dict(error.trailing_metadata())["galoo-retry-after-ms"]) > 500_000, error.details())
        answer = client.call(identity, "Data.Calls", {"calls": [{"get": PLAYER}]}).answers[0]
        expect(answer.error.retry_after_ms > 500_000, str(answer))
        client.call(world.identity("other"), "Data.Get", {**PLAYER, "game": OTHER_GAME})
        world.cli(*subject, "0", node=world.nodes[0])
        client.call(identity, "Data.Get", PLAYER)


def wrong_passwords_are_throttled(world, client):
    user = world.user("guessed", "analyst")
    wrong = dataclasses.replace(user, secret="a-wrong-password")
    codes = []
    wait_until(lambda: codes.append(code(lambda: client.call(wrong, "Data.Get", PLAYER))) or codes[-1] != "denied", "")
    expect(len(codes) > 10 and codes[-1] == grpc.StatusCode.RESOURCE_EXHAUSTED, str(codes))
    client.call(world.identity("analyst"), "Data.Get", PLAYER)


def actions_are_audited_without_secrets(world, client):
    operator, backend = world.identity("operator", "certificate"), world.identity("backend")
    cell = {"game": GAME, "player_id": "erased-player", "family": "wallet", "qualifier": "gold"}
    client.call(backend, "Admin.EditCell", {**cell, "value": {"int": 5}, "reason": "refund for erased-player"})
    client.call(backend, "Admin.ForgetPlayer", {"game": GAME, "player_id": "erased-player"})
    code(lambda: client.call(backend, "Admin.DropGame", {"name": GAME}))
    code(lambda: client.call(world.identity("ingest"), "Data.ExportPlayer", PLAYER))
    misplaced = world.identity("backend", "key").secret
    code(lambda: client.call(operator, "Admin.RevokeApiKey", {"game": misplaced, "id": GAME}))
    code(lambda: client.call(operator, "Admin.DropUser", {"name": misplaced}))
    entries = []

    def has_all():
        pages = client.stream(operator, "Data.ScanPlayer", [{"game": "_system", "player_id": "audit"}])
        entries[:] = [json.loads(stored.event.properties) for page in pages for stored in page.events]
        return {(entry["principal"], entry["action"], entry["game"], entry["outcome"]) for entry in entries} >= {
            ("operator certificate", "create_game", GAME, "ok"),
            ("operator certificate", "change_access", "", "ok"),
            ("user backend", "edit_cell", GAME, "ok"),
            ("user backend", "forget_player", GAME, "ok"),
            ("user backend", "drop_game", GAME, "denied"),
            ("user ingest", "export_player", GAME, "denied"),
            ("operator certificate", "revoke_api_key", "gk_…", "failed"),
            ("operator certificate", "drop_user", "", "failed"),
            ("user guessed", "login", "", "denied"),
        }

    wait_until(has_all, "the audit entries")
    expect(any(entry["detail"].endswith("family wallet: refund for …") for entry in entries), "the reason is missing")
    recorded = (json.dumps(entries, ensure_ascii=False) + world.logs()).replace("gk_…", "")
    for secret in ["erased-player", "a-wrong-password", "password-of-", "gk_", "SCRAM-SHA-256$"]:
        expect(secret not in recorded, f"{secret} is recorded")


def a_cancelled_call_is_audited_if_it_takes_effect(world, client):
    operator, locations = world.identity("operator", "certificate"), []
    # Each call ends at a later point of its work, until one completes.
    for attempt in range(40):
        locations.append(world.scratch / f"cancelled-{attempt:02}")
        request, timeout = {"location": str(locations[-1])}, 0.002 * 1.5**attempt
        call = client.stream(operator, "Backup.CreateBackup", [request], timeout=timeout)
        if code(call.next) not in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED):
            break

    def has_all():
        pages = client.stream(operator, "Data.ScanPlayer", [{"game": "_system", "player_id": "audit"}])
        entries = "".join(stored.event.properties for page in pages for stored in page.events)
        return all(location.name in entries for location in locations if location.exists())

    expect(locations[-1].exists(), "no repository was created")
    wait_until(has_all, "an audit entry for each created repository")


def main(binary):
    with running(binary) as world:
        client = GrpcClient(world)
        revocation_ends_open_streams(world, client)
        an_open_call_does_not_outlast_the_operator_role(world, client)
        a_dropped_game_leaves_no_grants(world, client)
        listings_show_only_granted_objects(world, client)
        resuming_a_sink_needs_its_destination(world, client)
        a_creator_resumes_its_sink_however_the_directory_is_spelled(world, client)
        rate_limits_have_a_retry_delay(world, client)
        wrong_passwords_are_throttled(world, client)
        actions_are_audited_without_secrets(world, client)
        a_cancelled_call_is_audited_if_it_takes_effect(world, client)


if __name__ == "__main__":
    main(*sys.argv[1:])
