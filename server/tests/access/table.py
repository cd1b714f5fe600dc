"""Runs every operation of every protocol with each role, another game's credentials and no credentials.

Usage: table.py GALOO [MODULE...]

Each `MODULE_operations.py` has `operations(world)`, which returns a list of `Operation` and fails if the server has an
operation that the list lacks.
"""

import importlib
import sys

from world import Denied, expect, running

MODULES = ["grpc", "sql", "http", "kafka", "redis"]


def mismatches(world, operation):
    for identity in world.identities:
        if identity.kind not in operation.kinds:
            continue
        subject = f"{operation.protocol} {operation.name} as {identity}"
        try:
            operation.run(identity)
        except Denied as denial:
            if identity.role in operation.allowed:
                yield f"{subject}: denied: {denial}"
        except Exception as error:
            yield f"{subject}: {error!r:.300}"
        else:
            if identity.role not in operation.allowed:
                yield f"{subject}: PERMITTED"


def main(binary, *modules):
    with running(binary) as world:
        failures = []
        for module in modules or MODULES:
            operations = importlib.import_module(f"{module}_operations").operations(world)
            failures += [failure for operation in operations for failure in mismatches(world, operation)]
            print(f"{module}: {len(operations)} operations", flush=True)
        logs = world.logs()
        failures += [f"the secret of {one} is logged" for one in world.identities if one.secret and one.secret in logs]
        expect(not failures, "\n".join([f"{len(failures)} failures:", *failures[:100]]))


if __name__ == "__main__":
    main(*sys.argv[1:])
