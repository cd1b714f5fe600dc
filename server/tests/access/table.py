"""Runs every operation of every protocol with each role, another game's credentials and no credentials.

Usage: table.py GALOO [MODULE...]

Each `MODULE_operations.py` has `operations(world)`, which returns a list of `Operation` and fails if the server has an
operation that the list lacks.
"""

import functools
import importlib
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from world import Denied, expect, running

MODULES = ["grpc", "sql", "http", "kafka", "redis"]


def mismatch(operation, identity):
    """Runs an operation, and returns a message if its outcome differs from the table."""
    subject, is_allowed = f"{operation.protocol} {operation.name} as {identity}", identity.role in operation.allowed
    try:
        operation.run(identity)
    except Denied as denial:
        return f"{subject}: denied: {denial}" if is_allowed else None
    except Exception as error:
        return f"{subject}: {error!r:.300}"
    return None if is_allowed else f"{subject}: PERMITTED"


def mismatches(world, pool, operation):
    identities = [identity for identity in world.identities if identity.kind in operation.kinds]
    run = functools.partial(mismatch, operation)
    # Each denial waits for a read barrier, which concurrent requests share. Permitted runs could conflict.
    denied = pool.map(run, [one for one in identities if one.role not in operation.allowed])
    return filter(None, [*(run(one) for one in identities if one.role in operation.allowed), *denied])


def main(binary, *modules):
    with running(binary) as world, ThreadPoolExecutor(len(world.identities)) as pool:
        failures = []
        for module in modules or MODULES:
            began = time.monotonic()
            operations = importlib.import_module(f"{module}_operations").operations(world)
            failures += [failure for operation in operations for failure in mismatches(world, pool, operation)]
            print(f"{module}: {len(operations)} operations ({time.monotonic() - began:.1f} s)", flush=True)
        logs = world.logs()
        failures += [f"the secret of {one} is logged" for one in world.identities if one.secret and one.secret in logs]
        expect(not failures, "\n".join([f"{len(failures)} failures:", *failures[:100]]))


if __name__ == "__main__":
    main(*sys.argv[1:])
