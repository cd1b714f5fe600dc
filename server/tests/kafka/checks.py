"""The runner that the scripts in this directory share.

    SCRIPT HOST:PORT[,HOST:PORT...] [CHECK...]

runs a script's checks concurrently against a Galoo or Kafka cluster. Each check receives the addresses and a new name
for its topic and group, so a script can run many times against one cluster.
"""

import faulthandler
import sys
import time
import traceback
import uuid
from concurrent.futures import ThreadPoolExecutor

WAIT_SECONDS = 60
CODECS = {"gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}
# (key, value, headers), with the cases that a broker could confuse: null and empty, invalid UTF-8, repeated headers.
RECORDS = [
    (None, b'{"event_type": "sword purchased"}', []),
    (None, b'{"event_type": "sword purchased"}', []),
    (b"", b"", [("empty", b"")]),
    (b"tombstone", None, []),
    (bytes(range(256)), bytes(reversed(range(256))), [("a", b"\x00\xff"), ("a", b"again"), ("ключ", b"\r\n")]),
    (b"large", bytes(range(251)) * 400, []),
]

_checks = []


def check(function):
    _checks.append(function)
    return function


def equal(actual, expected):
    assert actual == expected, f"\n     got {actual!r:.2000}\nexpected {expected!r:.2000}"


def until(description, condition):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.02)
    return result


def main(threads=8):
    servers, *names = sys.argv[1:]
    selected = [function for function in _checks if not names or function.__name__ in names]
    assert selected and len(selected) >= len(names), f"unknown check in {names}"
    # Some clients retry forever. This shows where.
    faulthandler.dump_traceback_later(8 * WAIT_SECONDS, exit=True)

    def passes(function):
        started, failure = time.monotonic(), ""
        try:
            function(servers, f"{function.__name__}-{uuid.uuid4().hex[:8]}")
        except Exception:
            failure = traceback.format_exc()
        outcome = "FAILED" if failure else "ok"
        print(f"{outcome} {function.__name__} ({time.monotonic() - started:.1f} s)\n{failure}", end="", flush=True)
        return not failure

    with ThreadPoolExecutor(threads) as pool:
        results = list(pool.map(passes, selected))
    sys.exit(0 if all(results) else 1)
