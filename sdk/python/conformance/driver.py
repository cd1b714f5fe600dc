"""The conformance driver of both clients. sdk/conformance/README.md describes its protocol.

Usage: driver.py sync|async GAME ADDRESS[,ADDRESS...]
"""

import asyncio
import dataclasses
import inspect
import json
import os
import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import galoo

Request = dict[str, Any]

SELECTION = {"from": "from_qualifier", "to": "to_qualifier"}


def tag(value: Any) -> list[Any]:
    match value:
        case None:
            return ["null"]
        case bool():
            return ["bool", value]
        case int():
            return ["int", str(value)]
        case float():
            return ["float", json.dumps(value)]
        case str():
            return ["string", value]
        case bytes():
            return ["bytes", value.hex()]
    return ["json", json.dumps(value)]


def untag(tagged: list[Any]) -> Any:
    parsers: dict[str, Any] = {"int": int, "float": float, "bytes": bytes.fromhex, "json": json.loads}
    return None if tagged[0] == "null" else parsers.get(tagged[0], lambda same: same)(tagged[1])


def fill(tx: galoo.Writes, request: Request) -> None:
    """Adds the writes of a `transact` request."""
    for fields in request["writes"]:
        write = tx.player(fields["player_id"])
        for prefix, kind in (("require_", "preconditions"), ("", "mutations")):
            for step in fields.get(kind, []):
                op = step.pop("op")
                if "value" in step:
                    step[{"increment": "amount", "merge_patch": "patch"}.get(op, "value")] = untag(step.pop("value"))
                if "version" in step:
                    step["version"] = int(step["version"])
                getattr(write, prefix + op)(**step)
        for event in fields.get("events", []):
            write.event(event["event_type"], event.get("properties"), event_time_ms=event.get("event_time_ms"))


def arguments(request: Request, *consumed: str) -> dict[str, Any]:
    """Returns the remaining fields of a request, which have the names of the SDK's parameters."""
    return {SELECTION.get(name, name): value for name, value in request.items() if name not in ("op", *consumed)}


def tally(players: dict[str, galoo.Player], tx: galoo.Writes) -> None:
    for player in players.values():
        tx.player(player.player_id).put("tally", "cells", len(player.cells))


def transfer(request: Request) -> Callable[[dict[str, galoo.Player], galoo.Writes], None]:
    def decide(players: dict[str, galoo.Player], tx: galoo.Writes) -> None:
        for player, amount in ((request["from"], -request["amount"]), (request["to"], request["amount"])):
            tx.player(player).put("wallet", "gold", players[player].get("wallet", "gold", 0) + amount)

    return decide


def cell_update(game: galoo.Game | galoo.AsyncGame, request: Request, decisions: list[None]) -> Any:
    def decide(players: dict[str, galoo.Player], tx: galoo.Writes) -> None:
        decisions.append(None)
        cell = request["family"], request["qualifier"]
        for player in players.values():
            tx.player(player.player_id).put(*cell, player.get(*cell, 0) + 1)

    return game.update(decide=decide, per_cell=True, **arguments(request, "count", "workers"))


def increment(tx: galoo.Writes, request: Request) -> None:
    for player in request["player_ids"]:
        tx.player(player).increment("stats", "n")


def buffered(request: Request) -> list[galoo.Event]:
    players = request["player_ids"]
    return [galoo.Event(players[i % len(players)], request["event_type"], {"i": i}) for i in range(request["count"])]


def tagged_cells(state: dict[str, dict[str, Any]]) -> dict[str, Any]:
    return {f"{f}:{q}": tag(value) for f, values in state.items() for q, value in values.items()}


def render(result: object) -> Any:
    """Returns the protocol's form of a result."""
    match result:
        case galoo.Committed():
            results = [[tag(value) for value in values] for values in result.results]
            return {"version": str(result.version), "duplicate": result.duplicate, "results": results}
        case galoo.Player():
            return tagged_cells(result.state)
        case galoo.Cell():
            return {"family": result.family, "qualifier": result.qualifier, "value": tag(result.value)}
        case galoo.IndexPage():
            return {"entries": result.entries, "cursor": result.cursor}
        case galoo.IndexEntry():
            return {"player_id": result.player_id, "qualifier": result.qualifier, "cells": tagged_cells(result.state)}
        case galoo.Change():
            old = tag(result.old_value) if result.has_old_value else None
            new = tag(result.new_value) if result.kind in ("put", "snapshot") else None
            return dataclasses.asdict(result) | {"old_value": old, "new_value": new, "version": str(result.version)}
        case galoo.Ranking():
            return result.entries
        case galoo.Entry():
            metadata = None if result.metadata is None else tag(result.metadata)
            return dataclasses.asdict(result) | {"score": tag(result.score), "metadata": metadata}
        case galoo.Table():
            rows = [[tag(value) for value in row] for row in result]
            return {"columns": [column.name for column in result.columns], "rows": rows}
        case galoo.Rejected():
            fields = {"write": result.write, "index": result.index, "invariant": result.invariant}
            if isinstance(result, galoo.UniqueViolation):
                fields["unique_index"] = result.unique_index
            return fields | {"code": result.code, "message": result.message, "found": tag(result.found)}
        case galoo.GalooError():
            return {"code": result.code, "message": result.message}
    if dataclasses.is_dataclass(result) and not isinstance(result, type):
        return dataclasses.asdict(result)
    raise TypeError(f"cannot render {result!r}")


def call(game: galoo.Game | galoo.AsyncGame, request: Request) -> object:
    """Runs an operation that is one call in both clients. The asyncio client's result must be awaited."""
    match request["op"]:
        case "append":
            return game.append([galoo.Event(**event) for event in request["events"]], key=request.get("key"))
        case "transact":
            tx = game.transaction()
            fill(tx, request)
            return tx.commit(**arguments(request, "writes"))
        case "alias":
            return game.alias(request["from"], request["to"])
        case "get":
            return game.get_many(request["player_ids"])
        case "read":
            return game.get(**arguments(request))
        case "tally":
            return game.update(decide=tally, **arguments(request))
        case "top" | "around" | "among" | "page" | "remove":
            board = game.leaderboard(request["leaderboard"], partition=request.get("partition"))
            return getattr(board, request["op"])(**arguments(request, "leaderboard", "partition"))
        case "sql":
            return game.sql(request["query"], [untag(value) for value in request["parameters"]])
        case "declare_index":
            columns = [galoo.IndexColumn(**column) for column in request["columns"]]
            return game.declare_index(columns=columns, **arguments(request, "columns"))
        case "find" | "query":
            options = arguments(request, "name", "equals")
            options |= {bound: untag(request[bound]) for bound in ("gt", "gte", "lt", "lte") if bound in request}
            return getattr(game.index(request["name"]), request["op"])(*map(untag, request["equals"]), **options)
        case "list":
            kind = request["kind"]
            return getattr(game, kind + ("es" if kind.endswith("index") else "s"))()
        case "drop":
            return getattr(game, f"drop_{request['kind']}")(request["name"])
        case "start_job":
            parameters = [untag(value) for value in request["parameters"]]
            options = arguments(request, "query", "parameters")
            return game.start_job(statement=request["query"], parameters=parameters, **options)
        case "job":
            return getattr(game.job(request["name"]), request["action"])()
    # Each remaining operation is the method of the same name.
    return getattr(game, request["op"])(**arguments(request))


def shape(request: Request, result: Any) -> object:
    """Returns the result of `call` in the form of its operation."""
    match request["op"]:
        case "read":
            return {"cells": result.cells, "cursor": result.cursor}
        case "page":
            return {"entries": result.entries, "cursor": result.cursor}
        case "find":
            return [] if result is None else [result]
        case "list":
            return [item.property if request["kind"] == "property_index" else item.name for item in result]
        case "drop":
            return {"dropped": result}
        case "remove":
            return {"removed": result}
        case "start_job":
            return {}
    return {} if result is None else result


def is_counted(request: Request, event: galoo.StoredEvent) -> bool:
    return request.get("event_type") in (None, event.event_type)


def repeat(request: Request, action: Callable[[], object]) -> Request:
    with ThreadPoolExecutor(request["workers"]) as pool:
        return {"done": len(list(pool.map(lambda _: action(), range(request["count"]))))}


def handle(game: galoo.Game, request: Request) -> object:
    match request["op"]:
        case "transfer":
            return repeat(request, lambda: game.update([request["from"], request["to"]], transfer(request)))
        case "increments":
            tx = game.transaction()
            increment(tx, request)
            return repeat(request, tx.commit)
        case "cell_updates":
            decisions: list[None] = []
            return repeat(request, lambda: cell_update(game, request, decisions)) | {"decisions": len(decisions)}
        case "buffer":
            with game.buffer() as buffer:
                for event in buffered(request):
                    buffer.add(event)
            return {}
        case "subscribe":
            events: list[galoo.StoredEvent] = []
            with game.subscribe(from_start=True, **arguments(request, "event_type", "count")) as subscription:
                while len(events) < request["count"]:
                    events += [event for event in next(subscription).events if is_counted(request, event)]
                return {"events": events, "cursor": subscription.cursor}
        case "watch":
            changes: list[galoo.Change] = []
            with game.watch(**arguments(request, "count")) as watch:
                for batch in watch:
                    changes += batch.changes
                    if batch.caught_up and len(changes) >= request["count"]:
                        break
                return {"changes": changes, "cursor": watch.cursor}
        case "scan":
            return list(game.scan(request["player_id"]))
    return shape(request, call(game, request))


async def repeat_async(request: Request, action: Callable[[], Awaitable[object]]) -> Request:
    slots = asyncio.Semaphore(request["workers"])

    async def once() -> None:
        async with slots:
            await action()

    return {"done": len(await asyncio.gather(*(once() for _ in range(request["count"]))))}


async def handle_async(game: galoo.AsyncGame, request: Request) -> object:
    match request["op"]:
        case "transfer":
            return await repeat_async(request, lambda: game.update([request["from"], request["to"]], transfer(request)))
        case "increments":
            tx = game.transaction()
            increment(tx, request)
            return await repeat_async(request, tx.commit)
        case "cell_updates":
            decisions: list[None] = []
            result = await repeat_async(request, lambda: cell_update(game, request, decisions))
            return result | {"decisions": len(decisions)}
        case "buffer":
            async with game.buffer() as buffer:
                for event in buffered(request):
                    await buffer.add(event)
            return {}
        case "subscribe":
            events: list[galoo.StoredEvent] = []
            options = arguments(request, "event_type", "count")
            async with await game.subscribe(from_start=True, **options) as subscription:
                while len(events) < request["count"]:
                    events += [event for event in (await anext(subscription)).events if is_counted(request, event)]
                return {"events": events, "cursor": subscription.cursor}
        case "watch":
            changes: list[galoo.Change] = []
            async with await game.watch(**arguments(request, "count")) as watch:
                async for batch in watch:
                    changes += batch.changes
                    if batch.caught_up and len(changes) >= request["count"]:
                        break
                return {"changes": changes, "cursor": watch.cursor}
        case "scan":
            return [event async for event in game.scan(request["player_id"])]
    pending = call(game, request)
    assert inspect.isawaitable(pending)
    return shape(request, await pending)


def serve(respond: Callable[[Request], object]) -> None:
    for line in sys.stdin.buffer:
        try:
            response = {"ok": respond(json.loads(line))}
        except galoo.GalooError as error:
            response = {"error": error}
        print(json.dumps(response, default=render), flush=True)


def main(mode: str, name: str, addresses: str) -> None:
    user = os.environ.get("GALOO_USER")
    options: dict[str, Any] = {
        "ca_file": os.environ.get("GALOO_CA_CERT"),
        "api_key": os.environ.get("GALOO_API_KEY"),
        "auth": (user, os.environ["GALOO_PASSWORD"]) if user else None,
    }
    if mode == "sync":
        with galoo.connect(addresses, name, **options) as game:
            serve(lambda request: handle(game, request))
    else:
        with asyncio.Runner() as runner:
            async_game = galoo.connect_async(addresses, name, **options)
            serve(lambda request: runner.run(handle_async(async_game, request)))
            runner.run(async_game.close())


if __name__ == "__main__":
    main(*sys.argv[1:])
