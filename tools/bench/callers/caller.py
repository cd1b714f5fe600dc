"""The Python callers of sdks.py, which describes the command line and the output.

`threads` uses the blocking client or psycopg, and `asyncio` uses the asyncio client or asyncpg.
"""

import argparse
import asyncio
import json
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

# `make check` does not install these two packages.
import asyncpg  # type: ignore[import-not-found, import-untyped, unused-ignore]
import psycopg_pool  # type: ignore[import-not-found, unused-ignore]

import galoo

CELL_BYTES = 500
SELECT = "select value from cells where player = {}"
UPSERT = "insert into cells values ({}, {}) on conflict (player) do update set value = excluded.value"
SECURITY: dict[str, Any] = {"ca_file": os.getenv("GALOO_CA_CERT"), "api_key": os.getenv("GALOO_API_KEY")}

Blocking = tuple[Callable[[str], Any], Callable[[str, str], object]]
Asynchronous = tuple[Callable[[str], Awaitable[Any]], Callable[[str, str], Awaitable[object]]]


def open_sdk(address: str) -> Blocking:
    game = galoo.connect(address, "bench", **SECURITY)

    def write(player: str, value: str) -> None:
        tx = game.transaction()
        tx.player(player).put("profile", "data", value)
        tx.commit()

    return lambda player: game.get(player).get("profile", "data"), write


def open_psycopg(address: str, clients: int) -> Blocking:
    options = {"autocommit": True, "prepare_threshold": 0}
    pool: Any = psycopg_pool.ConnectionPool(address, min_size=clients, kwargs=options, open=True)
    pool.wait()
    select, upsert = SELECT.format("%s"), UPSERT.format("%s", "%s")

    def read(player: str) -> Any:
        with pool.connection() as connection:
            return connection.execute(select, [player]).fetchone()[0]

    def write(player: str, value: str) -> None:
        with pool.connection() as connection:
            connection.execute(upsert, [player, value])

    return read, write


def open_async_sdk(address: str) -> Asynchronous:
    game = galoo.connect_async(address, "bench", **SECURITY)

    async def read(player: str) -> Any:
        return (await game.get(player)).get("profile", "data")

    async def write(player: str, value: str) -> None:
        tx = game.transaction()
        tx.player(player).put("profile", "data", value)
        await tx.commit()

    return read, write


async def open_asyncpg(address: str, clients: int) -> Asynchronous:
    # By default, the pool spends a second round trip on resetting each connection that it gets back.
    async def keep_session(_connection: object) -> None:
        pass

    pool = await asyncpg.create_pool(address, min_size=clients, max_size=clients, reset=keep_session)
    select, upsert = SELECT.format("$1"), UPSERT.format("$1", "$2")
    return lambda player: pool.fetchval(select, player), lambda player, value: pool.execute(upsert, player, value)


def new_cell(player: str, text: str) -> str:
    offset = random.randrange(len(text) - CELL_BYTES)
    return f"{player}:{offset}:{text[offset : offset + CELL_BYTES]}"


def verify(player: str, value: str) -> None:
    if not value.startswith(f"{player}:"):
        raise ValueError(f"the cell of {player} is {value!r:.60}")


def report(latencies_by_client: list[list[float]]) -> None:
    latencies = sorted(latency for latencies in latencies_by_client for latency in latencies)
    p50, p99 = (1e3 * latencies[(len(latencies) - 1) * percent // 100] if latencies else 0 for percent in (50, 99))
    print(json.dumps({"calls": len(latencies), "p50_ms": p50, "p99_ms": p99}), flush=True)


def run_threads(args: argparse.Namespace, text: str) -> None:
    read, write = open_psycopg(args.addresses, args.clients) if args.system == "postgres" else open_sdk(args.addresses)

    def client(end: float) -> list[float]:
        latencies = []
        while (began := time.perf_counter()) < end:
            player = f"p{random.randrange(args.players)}"
            if args.workload == "write":
                write(player, new_cell(player, text))
            else:
                verify(player, read(player))
            if (ended := time.perf_counter()) < end:
                latencies.append(ended - began)
        return latencies

    with ThreadPoolExecutor(args.clients) as threads:
        for line in sys.stdin:
            report(list(threads.map(client, [time.perf_counter() + float(line)] * args.clients)))


async def run_asyncio(args: argparse.Namespace, text: str) -> None:
    is_postgres = args.system == "postgres"
    read, write = await open_asyncpg(args.addresses, args.clients) if is_postgres else open_async_sdk(args.addresses)

    async def client(end: float) -> list[float]:
        latencies = []
        while (began := time.perf_counter()) < end:
            player = f"p{random.randrange(args.players)}"
            if args.workload == "write":
                await write(player, new_cell(player, text))
            else:
                verify(player, await read(player))
            if (ended := time.perf_counter()) < end:
                latencies.append(ended - began)
        return latencies

    for line in sys.stdin:
        end = time.perf_counter() + float(line)
        report(await asyncio.gather(*(client(end) for _ in range(args.clients))))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("style", choices=["threads", "asyncio"])
    for name in ("--system", "--addresses", "--workload", "--payloads"):
        parser.add_argument(name, required=True)
    for name in ("--clients", "--players"):
        parser.add_argument(name, required=True, type=int)
    args = parser.parse_args()
    text = Path(args.payloads).read_text()
    if args.style == "threads":
        run_threads(args, text)
    else:
        asyncio.run(run_asyncio(args, text))


if __name__ == "__main__":
    main()
