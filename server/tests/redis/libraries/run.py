"""Tests one library that backends build on Redis, unmodified, with its clients spread over several nodes.

Usage: run.py NAME ADDRESS,ADDRESS,ADDRESS
       run.py --install

`.ci/setup full` installs the libraries, and calls `--install` for those of Node.js and Go. Every test also passes
against a real Redis, whose address is then given three times. A test's keys have a random prefix, so it can be
repeated on one cluster, but `django-cache` flushes database 1.
"""

import argparse
import contextlib
import os
import pathlib
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))

import node_packages  # noqa: E402
from resp import CACHE  # noqa: E402

TEST_SECONDS_MAX = 420


def python(script: str, *arguments: str, interpreter: object = CACHE / "redis-libraries/bin/python"):
    return lambda scratch: [interpreter, HERE / script, *arguments]


def node(script: str):
    def prepare(scratch: pathlib.Path) -> list:
        # Node.js looks for packages beside the script that imports them.
        (scratch / "node_modules").symlink_to(node_packages.install(HERE / "node") / "node_modules")
        for source in [HERE / "node/package.json", *HERE.glob("node/*.js")]:
            shutil.copy(source, scratch)
        return ["node", scratch / script]

    return prepare


def go(module: str):
    def prepare(scratch: pathlib.Path) -> list:
        command = ["go", "build", "-buildvcs=false", "-o", scratch / module, "."]
        subprocess.run(command, cwd=HERE / module, env=os.environ | {"GOWORK": "off"}, check=True)
        return [scratch / module]

    return prepare


def redisson(scratch: pathlib.Path) -> list:
    return ["java", "-cp", CACHE / "redisson/libs/*", HERE / "WithRedisson.java"]


# Each function prepares a scratch directory, and returns a command that takes the addresses and the key prefix.
TESTS = {
    "redis-py-lock": python("with_redis_py.py", "lock", interpreter=sys.executable),
    "redis-py-pipeline": python("with_redis_py.py", "pipeline", interpreter=sys.executable),
    "celery": python("with_celery.py"),
    "rq": python("with_rq.py"),
    "django-cache": python("with_django_cache.py"),
    "django-channels": python("with_django_channels.py"),
    "bullmq": node("bullmq.js"),
    "colyseus": node("colyseus.js"),
    "node-redis-scan": node("scan.js"),
    "rate-limiter-flexible": node("rate-limiter.js"),
    "redlock": node("redlock.js"),
    "socket.io": node("socket-io.js"),
    "redsync": go("redsync"),
    "redisson": redisson,
}


def run(command: list, scratch: pathlib.Path) -> int:
    """Runs a test in its own process group, so that its workers and servers end with it."""
    environment = os.environ | {"PYTHONPATH": f"{HERE}:{HERE.parent}", "PYTHONDONTWRITEBYTECODE": "1"}
    with subprocess.Popen(command, cwd=scratch, env=environment, stdin=subprocess.DEVNULL, process_group=0) as test:
        try:
            return test.wait(TEST_SECONDS_MAX)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(test.pid, signal.SIGKILL)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--install", action="store_true")
    parser.add_argument("name", nargs="?", choices=TESTS)
    parser.add_argument("addresses", nargs="?")
    options = parser.parse_args()
    if not options.install and len((options.addresses or "").split(",")) != 3:
        parser.error("give a name and three addresses, separated by commas")

    # The default action would skip the cleanup.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as directory:
        scratch = pathlib.Path(directory)
        if options.install:
            node_packages.install(HERE / "node")
            for module in ("asynq", "redsync"):
                go(module)(scratch)
            return
        command = [*TESTS[options.name](scratch), options.addresses, f"t{secrets.token_hex(4)}"]
        started = time.monotonic()
        if status := run(command, scratch):
            sys.exit(f"{options.name} failed with status {status}")
    print(f"{options.name} passed in {time.monotonic() - started:.1f} s")


if __name__ == "__main__":
    main()
