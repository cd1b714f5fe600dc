"""Copies the keys that match a pattern between two servers of the Redis protocol, and verifies each key.

Usage: copy_redis_keys.py FROM_URL TO_URL PATTERN

docs/moving-data/migration.md describes the cut-over. Stop the writers first. The script needs redis-py and Redis 7,
and is safe to repeat.
"""

import sys
from typing import Any

from redis import Redis

ELEMENTS_PER_COMMAND = 500


def read(server: Any, key: bytes) -> tuple[str | None, list[tuple[Any, ...]]]:
    """Returns the command that writes a key's type, and the arguments of each element."""
    match server.type(key):
        case b"none":
            return None, []
        case b"string":
            return "SET", [(value,) for value in [server.get(key)] if value is not None]
        case b"hash":
            return "HSET", sorted(server.hgetall(key).items())
        case b"list":
            return "RPUSH", [(element,) for element in server.lrange(key, 0, -1)]
        case b"set":
            return "SADD", [(member,) for member in sorted(server.smembers(key))]
        case b"zset":
            return "ZADD", [(score, member) for member, score in server.zrange(key, 0, -1, withscores=True)]
        case other:
            sys.exit(f"{key!r} has the unsupported type {other!r}")


def copy(source: Any, target: Any, key: bytes) -> None:
    expiry_ms = source.pexpiretime(key)
    command, elements = read(source, key)

    target.delete(key)
    for start in range(0, len(elements), ELEMENTS_PER_COMMAND):
        batch = elements[start : start + ELEMENTS_PER_COMMAND]
        target.execute_command(command, key, *(part for element in batch for part in element))
    if elements and read(target, key) != (command, elements):
        sys.exit(f"{key!r} differs")

    # The expiry comes last, so that the key cannot disappear during the comparison.
    if expiry_ms > 0:
        target.pexpireat(key, expiry_ms)


def main() -> None:
    from_url, to_url, pattern = sys.argv[1:]
    source = Redis.from_url(from_url)
    target = Redis.from_url(to_url)
    for key in source.scan_iter(pattern, count=1000):
        copy(source, target, key)
    print(source.dbsize(), "keys in the source,", target.dbsize(), "in the target")


if __name__ == "__main__":
    main()
