"""The gRPC and gRPC-Web rows of the access table. A destructive call names an object that does not exist."""

import functools

import grpc
from google.protobuf import json_format, message_factory
from grpc_client import DENIALS, GrpcClient
from http_operations import request
from world import (
    ANALYZE,
    ANYONE,
    APPEND,
    DEFINE,
    GAME,
    LOGIN,
    MONITOR,
    NOBODY,
    OPERATE,
    OTHER_TOPIC,
    READ,
    TOPIC,
    WRITE,
    Denied,
    Operation,
    expect,
)

KINDS = ("user", "key", "certificate", "none")
# The services that only nodes may call.
NODE_SERVICES = ("Peer", "BackupPeer")
# Errors that show that the call was let through.
REJECTIONS = (
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.NOT_FOUND,
    grpc.StatusCode.ALREADY_EXISTS,
    grpc.StatusCode.FAILED_PRECONDITION,
)

IN_GAME = {"game": GAME}
PLAYER = {"game": GAME, "player_id": "ann"}
MISSING = {"game": GAME, "name": "missing"}
BATCH = {"game": GAME, "events": [{"player_id": "ann", "event_type": "login", "event_time_ms": 1}]}


def pipe(**definition):
    # The name is invalid, so nothing is created.
    return {"pipe": {"game": GAME, "name": "", **definition}}


def table():
    yield from [
        ("Health.Check", ANYONE, {}),
        ("Health.Watch", ANYONE, {}),
        ("ServerReflection.ServerReflectionInfo", LOGIN, {"list_services": ""}),
        ("Access.WhoAmI", LOGIN, {}),
        ("Access.IssuePlayerToken", WRITE, PLAYER),
        ("Access.RevokePlayerTokens", WRITE, PLAYER),
        ("Data.Append", APPEND, BATCH),
        ("Data.Append", OPERATE, {**BATCH, "game": "_system"}),
        ("Data.AppendStream", APPEND, BATCH),
        ("Data.Calls", APPEND, {"calls": [{"append": BATCH}]}),
        ("Data.Calls", WRITE, {"calls": [{"mutate": PLAYER}]}),
        ("Data.Calls", WRITE, {"calls": [{"transact": IN_GAME}]}),
        ("Data.Calls", READ, {"calls": [{"get": PLAYER}]}),
        ("Data.RegisterProducer", APPEND, {"game": GAME, "producer_id": "p"}),
        ("Data.RegisterProducer", WRITE, {"game": GAME, "producer_id": "source:p"}),
        ("Data.Append", WRITE, {**BATCH, "producer": {"producer_id": "file:p:1:1"}}),
        ("Data.AppendStream", WRITE, {**BATCH, "producer": {"producer_id": "source:q"}}),
        ("Data.ListProducers", WRITE, {"game": GAME, "group": "p"}),
        ("Data.Mutate", WRITE, PLAYER),
        ("Data.Transact", WRITE, IN_GAME),
        ("Data.Alias", WRITE, IN_GAME),
        ("Data.Get", READ, PLAYER),
        ("Data.Get", OPERATE, {"game": "_system", "player_id": "audit"}),
        ("Data.Get", OPERATE, {"game": "missing", "player_id": "ann"}),
        ("Data.GetMany", READ, {"of_each": IN_GAME, "player_ids": ["ann"]}),
        ("Data.QueryIndex", READ, IN_GAME),
        ("Admin.ListIndexes", READ, IN_GAME),
        ("Admin.CreateIndex", DEFINE, IN_GAME),
        ("Admin.DropIndex", DEFINE, MISSING),
        ("Data.ReadLeaderboard", READ, IN_GAME),
        ("Data.ScanPlayer", READ, PLAYER),
        ("Data.ExportPlayer", READ, PLAYER),
        ("Data.ExportState", READ, IN_GAME),
        ("Data.ScanGame", READ, IN_GAME),
        ("Data.Tail", READ, {"game": GAME, "from_start": True}),
        ("Data.WatchRollup", READ, IN_GAME),
        ("Admin.DeclareLeaderboard", DEFINE, IN_GAME),
        ("Admin.RemoveLeaderboardEntries", WRITE, {**PLAYER, "leaderboard": "missing"}),
        ("Data.Watch", READ, IN_GAME),
        ("Admin.PlayerHistory", READ, PLAYER),
        ("Admin.VerifyRollup", ANALYZE, IN_GAME),
        ("Admin.RollbackPlayer", WRITE, {"game": GAME, "player_id": "missing"}),
        ("Admin.EditCell", WRITE, {"game": GAME, "player_id": "missing"}),
        ("Admin.ForgetPlayer", WRITE, {"game": GAME, "player_id": "missing"}),
        ("Admin.UndoImport", OPERATE, {"game": GAME, "producer_ids": ["source:missing"]}),
        ("Admin.RemoveAlias", OPERATE, {"game": GAME, "alias": "nobody"}),
        ("Admin.AlterGame", OPERATE, {"name": GAME}),
        ("Admin.SetGameReplicas", OPERATE, {"game": GAME}),
        ("Pipes.ReplayDeadLetters", DEFINE, {"game": GAME, "name": "missing"}),
        ("Admin.CreateGame", OPERATE, {"name": GAME}),
        ("Admin.DropGame", OPERATE, {"name": "missing"}),
        ("Admin.CreateApiKey", OPERATE, {"game": GAME, "scope": 9}),
        ("Pipes.ListTopics", LOGIN, {}),
        ("Pipes.CreateTopic", DEFINE, {"name": TOPIC}),
        ("Pipes.AlterTopic", DEFINE, {"name": TOPIC}),
        ("Pipes.DropTopic", DEFINE, {"name": "rpg.missing"}),
        ("Pipes.ListPipes", READ, IN_GAME),
        ("Pipes.CreatePipe", DEFINE, pipe(source={"topic": TOPIC})),
        ("Pipes.CreatePipe", OPERATE, pipe(source={"topic": OTHER_TOPIC})),
        ("Pipes.CreatePipe", WRITE, pipe(sink={"topic": TOPIC})),
        ("Pipes.CreatePipe", OPERATE, pipe(sink={"topic": OTHER_TOPIC})),
        ("Pipes.CreatePipe", OPERATE, pipe(sink={"files": {"location": "daily"}})),
        ("Pipes.CreatePipe", OPERATE, pipe(sink={"webhook": {"url": "invalid"}})),
    ]
    for name in ["SetPipePaused", "DropPipe"]:
        yield f"Pipes.{name}", ANALYZE, {**MISSING, "kind": "PIPE_KIND_SINK"}
        yield f"Pipes.{name}", ANALYZE, {**MISSING, "kind": "PIPE_KIND_SCHEDULE"}
        yield f"Pipes.{name}", DEFINE, MISSING
    for allowed, fields, names in [
        (LOGIN, {}, "Topology ListGames Readiness"),
        (READ, IN_GAME, "ListInvariants ListFamilies ListLeaderboards ListProperties ListErasures ListRollups"),
        (DEFINE, IN_GAME, "SetInvariant DefineFamily CreateLeaderboard DeclareProperty"),
        (READ, IN_GAME, "ListEntityKinds"),
        (DEFINE, IN_GAME, "DeclareEntityKind"),
        (DEFINE, MISSING, "DropEntityKind"),
        (DEFINE, MISSING, "DropInvariant DropFamily DropLeaderboard"),
        (READ, IN_GAME, "ListPropertyIndexes"),
        (DEFINE, IN_GAME, "SetPropertyIndex"),
        (OPERATE, IN_GAME, "SetHistoryRetention ConfigureGame Checksum Compact ListApiKeys EnableApiKey RevokeApiKey"),
        (OPERATE, {}, "InitCluster UpgradeCluster ConfirmClock SkipCatchUp SetUser ListUsers DropUser SetNodeState"),
        (MONITOR, {}, "Status"),
        (OPERATE, {}, "TransferLeader SetReplicas SplitShard CancelSplit MergeShard CancelMerge PlanDrain Activity"),
    ]:
        yield from ((f"Admin.{name}", allowed, fields) for name in names.split())
    for service, names in [
        ("Access", "ChangeAccess ListAccess"),
        ("Diagnostics", "Collect Verify"),
        ("Backup", "CreateBackup CancelBackup ListBackups VerifyBackups SetBackupSchedule ReleaseRepository"),
        ("Backup", "DeleteBackup"),
        ("Backup", "GetBackupStatus"),
        ("Restore", "StartRestore GetRestore CancelRestore ResumeRetention"),
    ]:
        yield from ((f"{service}.{name}", OPERATE, {}) for name in names.split())


def run(client, name, fields, identity):
    try:
        # The header of a forwarded request must not help a client.
        response = client.call(identity, name, fields, [("galoo-from", "2")])
    except grpc.RpcError as error:
        if error.code() not in REJECTIONS:
            raise
        return
    if name == "Data.Calls" and response.answers[0].error.code in [code.value[0] for code in DENIALS]:
        raise Denied(response.answers[0].error.message)


def run_web(world, method, fields, identity):
    message = json_format.ParseDict(fields, message_factory.GetMessageClass(method.input_type)()).SerializeToString()
    path, service = f"/v1/rpc/{method.containing_service.full_name}/{method.name}", method.containing_service.name
    headers = {"Content-Type": "application/grpc-web+proto", "galoo-from": "2"}
    with request(world, identity, "POST", path, len(message).to_bytes(5, "big") + message, headers) as response:
        expect(response.status == 200, f"the status is {response.status}")
        # A call that fails before its first message has its status in the headers.
        code = next(code for code in grpc.StatusCode if str(code.value[0]) == response.headers.get("grpc-status", "0"))
        if code != grpc.StatusCode.OK or not method.server_streaming:
            response.read()
        if code in DENIALS or (service in NODE_SERVICES and code == grpc.StatusCode.UNIMPLEMENTED):
            raise Denied(response.headers["grpc-message"])
        expect(code in (grpc.StatusCode.OK, *REJECTIONS), f"{code}: {response.headers['grpc-message']}")


def operations(world):
    client, rows = GrpcClient(world), list(table())
    rows += [(name, NOBODY, {}) for name in client.methods if name.split(".")[0] in NODE_SERVICES]
    missing = set(client.methods) - {name for name, _, _ in rows}
    expect(not missing, f"the access table lacks the gRPC methods {sorted(missing)}")
    calls = [
        (f"{name} {fields}", allowed, functools.partial(run, client, name, fields)) for name, allowed, fields in rows
    ]
    # gRPC-Web has no client streams and no health service.
    web_calls = [
        (f"{name} {fields} over gRPC-Web", allowed, functools.partial(run_web, world, client.methods[name], fields))
        for name, allowed, fields in rows
        if not client.methods[name].client_streaming and not name.startswith("Health.")
    ]
    web = [Operation("grpc", *call, ("user", "key", "none")) for call in web_calls]
    return [Operation("grpc", *call, KINDS) for call in calls] + web
