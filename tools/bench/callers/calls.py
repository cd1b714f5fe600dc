"""The Python caller of breadth.py. calls.js and loadgen/calls have the same interface.

Each line of standard input is a JSON request, which gets one line in response. A request has these members:

    client      sdk, sql (prepared), sql-text (literals), cli, psql or redis. Only this caller has sql-text, cli and
                psql, and only the Go caller has redis.
    addresses   the servers; `game` and `program` complete them for the clients that need it
    call        for sdk, a `verb` with its options; for SQL, `statements`; for cli and redis, `words`
    columns     files with JSON arrays. In call number i, `$1` is element i of the first array, modulo its length.
    first       the number of the first call
    count       makes this many calls, one at a time. The response is {"results": [...]}.
    seconds     without `count`: makes calls for this long, and at least one. The response is {"calls": 5000,
                "per_second": 2500, "p50_ms": 0.2, "p99_ms": 0.5}.
    clients     the number of concurrent calls. This caller supports only one.
    rate        if positive, the calls per second of an open loop. Only the Go caller supports it.

If a call fails, the response is {"error": "..."}.
"""

import json
import re
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Sequence
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Any

import psycopg
from psycopg.sql import quote

import galoo

PLACEHOLDER = re.compile(r"\$(\d)")
SELECTION = ("family", "qualifier", "prefix", "limit", "reverse")
MUTATION_OPTIONS = ("floor", "max_elements", "ttl_ms")

Json = dict[str, Any]
# Makes a call with the given arguments.
Call = Callable[[Sequence[Any]], object]


@cache
def column(path: str) -> list[Any]:
    values: list[Any] = json.loads(Path(path).read_text())
    return values


@cache
def open_game(addresses: tuple[str, ...], name: str) -> galoo.Game:
    return galoo.connect(addresses, name)


@cache
def open_connection(address: str) -> psycopg.Connection[Any]:
    return psycopg.connect(address, autocommit=True, cursor_factory=psycopg.RawCursor)


def bound(template: object) -> Callable[[Sequence[Any]], Any]:
    """Returns a function from the arguments to the one that a placeholder names, or else to the template itself."""
    if isinstance(template, str) and (found := PLACEHOLDER.fullmatch(template)):
        index = int(found[1]) - 1
        return lambda arguments: arguments[index]
    return lambda arguments: template


def as_list(players: str | list[str]) -> list[str]:
    return [players] if isinstance(players, str) else players


def subset(options: Json, names: Sequence[str]) -> Json:
    return {name: options[name] for name in names if name in options}


def bound_step(step: Json) -> Callable[[galoo.PlayerWrite, Sequence[Any]], object]:
    value = bound(step["value"])
    if step["op"] == "event":
        return lambda write, arguments: write.event("jump", {"height": value(arguments)})
    method, options = getattr(galoo.PlayerWrite, step["op"]), subset(step, MUTATION_OPTIONS)
    family, qualifier = step["family"], step["qualifier"]
    if step["value"] is None:
        return lambda write, arguments: method(write, family, qualifier)
    return lambda write, arguments: method(write, family, qualifier, value(arguments), **options)


def commit_call(game: galoo.Game, call: Json) -> Call:
    """With `is_repeated`, the call commits twice with one key, and returns the outcome that the server has stored."""
    writes = [(bound(write["player"]), [bound_step(step) for step in write["steps"]]) for write in call["writes"]]

    def commit(arguments: Sequence[Any], key: str | None = None) -> object:
        tx = game.transaction()
        for players, steps in writes:
            for player in as_list(players(arguments)):
                write = tx.player(player)
                for step in steps:
                    step(write, arguments)
        return tx.commit(key=key).results

    def repeat(arguments: Sequence[Any]) -> object:
        key = uuid.uuid4().hex
        commit(arguments, key)
        return commit(arguments, key)

    return repeat if call.get("is_repeated") else commit


def update_call(game: galoo.Game, call: Json) -> Call:
    """Increments a cell after reading it. With `ttl_ms`, it also writes a cell that expires."""
    player, family, qualifier = bound(call["player"]), call["family"], call["qualifier"]
    options = subset(call, (*SELECTION, "per_cell"))

    def decide(players: Any, tx: Any) -> None:
        for player_id, state in players.items():
            write = tx.player(player_id).put(family, qualifier, state.get(family, qualifier) + 1)
            if "ttl_ms" in call:
                write.put("buffs", "shield", 1, ttl_ms=call["ttl_ms"])

    return lambda arguments: game.update([player(arguments)], decide, **options)


def sdk_call(game: galoo.Game, call: Json) -> Call:
    player, value, limit = bound(call.get("player")), bound(call.get("value")), call.get("limit", 0)
    selection, board = subset(call, SELECTION), game.leaderboard("scores")

    def get_as_of(arguments: Sequence[Any]) -> object:
        return game.get(player(arguments), as_of_ms=time.time_ns() // 10**6 - call["as_of_ago_ms"])

    def append(arguments: Sequence[Any]) -> object:
        events = [galoo.Event(each, "jump", {"height": value(arguments)}) for each in as_list(player(arguments))]
        return game.append(events).stored

    match call["verb"]:
        case "get" if "as_of_ago_ms" in call:
            return get_as_of
        case "get":
            return lambda arguments: game.get(player(arguments), **selection)
        case "get_many":
            return lambda arguments: game.get_many(player(arguments), **selection)
        case "find":
            return lambda arguments: game.index(call["index"]).find(value(arguments), families=[call["family"]])
        case "query":
            index = game.index(call["index"])
            return lambda arguments: index.query(value(arguments), families=[call["family"]]).entries
        case "top":
            return lambda arguments: board.top(limit).entries
        case "rank":
            return lambda arguments: board.rank(player(arguments))
        case "around":
            return lambda arguments: board.around(player(arguments), before=limit, after=limit).entries
        case "among":
            return lambda arguments: board.among(player(arguments)).entries
        case "scan":
            newest: Json = {"newest_first": True, "page_size": limit}
            return lambda arguments: list(islice(game.scan(player(arguments), **newest), limit))
        case "scan_where":
            return lambda arguments: list(game.scan(where=[(call["index"], "eq", value(arguments))]))
        case "append":
            return append
        case "alias":
            return lambda arguments: game.alias(value(arguments), player(arguments)).player_id
        case "commit":
            return commit_call(game, call)
        case "update":
            return update_call(game, call)
        case verb:
            raise ValueError(f"unknown verb {verb!r}")


def with_literals(statement: Json) -> Callable[[Sequence[Any]], str]:
    parameters = [bound(parameter) for parameter in statement["parameters"]]
    template = PLACEHOLDER.sub(lambda found: f"{{{int(found[1]) - 1}}}", statement["text"])
    return lambda arguments: template.format(*(quote(parameter(arguments)) for parameter in parameters))


def sql_call(address: str, statements: Sequence[Json], is_prepared: bool) -> Call:
    """Returns the rows of the last statement, or the number of rows that it has changed."""
    if open_connection(address).closed:
        open_connection.cache_clear()
    cursor = open_connection(address).cursor()
    prepared = [(each["text"], [bound(parameter) for parameter in each["parameters"]]) for each in statements]
    texts = [with_literals(each) for each in statements]

    def execute_prepared(arguments: Sequence[Any]) -> object:
        for text, parameters in prepared:
            cursor.execute(text, [parameter(arguments) for parameter in parameters], prepare=True)
            result = cursor.rowcount if cursor.rownumber is None else cursor.fetchall()
        return result

    def execute_text(arguments: Sequence[Any]) -> object:
        for text in texts:
            cursor.execute(text(arguments).encode(), prepare=False)
            result = cursor.rowcount if cursor.rownumber is None else cursor.fetchall()
        return result

    return execute_prepared if is_prepared else execute_text


def output_of(command: Sequence[str]) -> str:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"exit code {done.returncode}: {done.stderr.strip()}")
    return done.stdout


def substituted(word: str, arguments: Sequence[Any]) -> str:
    def text(found: re.Match[str]) -> str:
        argument = arguments[int(found[1]) - 1]
        return argument if isinstance(argument, str) else json.dumps(argument)

    return PLACEHOLDER.sub(text, word)


def call_of(request: Json) -> Call:
    call, addresses = request["call"], request["addresses"]
    match request["client"]:
        case "sdk":
            return sdk_call(open_game(tuple(addresses), request["game"]), call)
        case "sql" | "sql-text":
            return sql_call(addresses[0], call["statements"], request["client"] == "sql")
        case "cli":
            words = [request["program"], *call["words"], "--game", request["game"], "--addr", ",".join(addresses)]
            return lambda arguments: output_of([substituted(word, arguments) for word in words])
        case "psql":
            psql = [request["program"], "-XAtq", "-vON_ERROR_STOP=1", addresses[0]]
            texts = [with_literals(statement) for statement in call["statements"]]
            return lambda arguments: output_of([*psql, *(f"-c{text(arguments)}" for text in texts)])
        case client:
            raise ValueError(f"unknown client {client!r}")


def comparable(result: object) -> object:
    """Returns the members of an SDK's object that PostgreSQL also has."""
    match result:
        case galoo.Player() | galoo.IndexEntry():
            cells = [{"qualifier": cell.qualifier, "value": cell.value} for cell in result.cells]
            return {"id": result.player_id, "cells": cells}
        case galoo.Entry():
            return [result.rank, result.player_id, result.score]
        case galoo.StoredEvent():
            return [result.player_id, result.event_type, result.properties]
        case _:
            return str(result)


def respond(request: Json) -> Json:
    if request["clients"] != 1 or request.get("rate"):
        raise ValueError("the Python caller makes one call at a time, in a closed loop")
    call, columns, first = call_of(request), [column(path) for path in request["columns"]], request["first"]

    def arguments(number: int) -> list[Any]:
        return [values[(first + number) % len(values)] for values in columns]

    if "count" in request:
        return {"results": [call(arguments(number)) for number in range(request["count"])]}

    latencies: list[float] = []
    start = ended = time.perf_counter()
    while ended < start + request["seconds"]:
        current = arguments(len(latencies))
        began = time.perf_counter()
        call(current)
        ended = time.perf_counter()
        latencies.append(ended - began)
    latencies.sort()
    p50, p99 = (1e3 * latencies[(len(latencies) - 1) * percent // 100] for percent in (50, 99))
    return {"calls": len(latencies), "per_second": len(latencies) / (ended - start), "p50_ms": p50, "p99_ms": p99}


def main() -> None:
    for line in sys.stdin:
        try:
            response = respond(json.loads(line))
        except Exception as error:
            response = {"error": f"{type(error).__name__}: {error}"}
        print(json.dumps(response, default=comparable), flush=True)


if __name__ == "__main__":
    main()
