"""Tests game clients against real nodes, which this script starts and stops. See README.md."""

import argparse
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/harness/python"))

from game_browser import Browser
from game_fixture import Client, GameTest
from game_metrics import Logins, PlayTime
from game_releases import Recording, Releases
from game_scenarios import Clocks, Copies, Delivery, Players, Queue, SecureMode, Sessions
from game_week_console import WeekInConsole

from galoo_nodes import Cluster, expect

SDK_DIRECTORY = Path(__file__).resolve().parent.parent
BUILD_SECONDS_MAX = 1800

# Each client's build command, relative to sdk/, and whether its queue is in files. Otherwise it is in a browser.
CLIENTS = {
    "typescript": ("typescript/game-driver", False),
    "csharp": ("csharp/game-driver", True),
    "godot": ("godot/game-driver", True),
    "cpp": ("cpp/game-driver", True),
}

# The scenarios for an insecure node and for a secure one.
SCENARIOS: dict[bool, list[type[GameTest]]] = {
    False: [Sessions, Delivery, Queue, Copies, Clocks, Players, Logins, PlayTime, Browser, Releases, WeekInConsole],
    True: [SecureMode],
}


def build(argument: str, scratch: Path) -> Client:
    """Builds a client's driver and sample game. `NAME=DIR` selects a directory that already has them."""
    name, _, built = argument.partition("=")
    expect(name in CLIENTS, f"unknown client {name!r}; use one of {list(CLIENTS)}")
    command, has_files = CLIENTS[name]
    if built:
        return Client(name, Path(built).resolve(), has_files)
    directory = scratch / name
    directory.mkdir()
    subprocess.run([SDK_DIRECTORY / command, directory], check=True, timeout=BUILD_SECONDS_MAX)
    return Client(name, directory, has_files)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the galoo binary")
    parser.add_argument("clients", nargs="+", metavar="CLIENT[=DIR]", help=", ".join(CLIENTS))
    parser.add_argument("-k", dest="words", action="append", help="run only the scenarios whose name has this text")
    parser.add_argument("--record", metavar="RELEASE", help="write the clients' archives to devices/RELEASE instead")
    arguments = parser.parse_args()
    Recording.release = arguments.record
    scenarios = {False: [Recording]} if arguments.record else SCENARIOS
    loader = unittest.TestLoader()
    loader.testNamePatterns = [f"*{word}*" for word in arguments.words or [""]]

    results = []
    with tempfile.TemporaryDirectory() as scratch:
        clients = [build(argument, Path(scratch)) for argument in arguments.clients]
        for is_secure, classes in scenarios.items():
            if not any(loader.getTestCaseNames(tests) for tests in classes):
                continue
            with Cluster(arguments.binary, 1, listeners=["ingest"], is_secure=is_secure, is_standalone=True) as cluster:
                cluster.form()
                suite = unittest.TestSuite(
                    tests(name, cluster, client)
                    for client in clients
                    for tests in classes
                    if tests is not Browser or not client.has_files
                    for name in loader.getTestCaseNames(tests)
                )
                results.append(unittest.TextTestRunner(verbosity=2).run(suite))
    expect(results, "no scenario has such a name")
    expect(all(result.wasSuccessful() for result in results), "some scenarios failed")
    print(f"game clients: {', '.join(client.name for client in clients)} passed")


if __name__ == "__main__":
    main()
