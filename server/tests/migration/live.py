"""A game moves from another store while its backend writes, as the guide says. Usage: live.py GALOO SCENARIO ..."""

import contextlib
import csv
import io
import json
import random
import threading

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.http_api import Api
from galoo_nodes.sql import Session

PLAYERS = [f"p{number}" for number in range(1_500)]
ITEMS = ["Gold", "sword", "potion", "shield"]
# The query of the guide.
CHECK = """SELECT qualifier, count(*), sum(value::numeric) FROM state_cells
           WHERE family = 'bag' AND kind <> 'null' GROUP BY 1 ORDER BY 1"""


def old_store(rng):
    return {(player, item): rng.randint(1, 99) for player in PLAYERS for item in ITEMS if rng.random() < 0.8}


def as_csv(cells):
    text = io.StringIO()
    csv.writer(text).writerows([("player_id", "item", "count"), *((*cell, count) for cell, count in cells.items())])
    return text.getvalue()


def load(cluster, text, *options, source="inventory"):
    words = ["import", "--state", "--game", "g", "--family", "bag", "--qualifier-field", "item", "--source", source]
    done = cluster.attempt(*words, *options, "--json", "-", stdin=text)
    return done.returncode, json.loads(done.stdout)


def write(api, player, mutations, preconditions=()):
    writes = [{"player_id": player, "mutations": mutations, "preconditions": list(preconditions)}]
    api.call("POST", "transactions", {"writes": writes})


def put(item, value, family="bag"):
    return {"op": "put", "family": family, "qualifier": item, "value": value}


@contextlib.contextmanager
def playing(action):
    """Calls `action` in a loop, from some time before the block until some time after it."""
    stop, calls, errors = threading.Event(), [0], []

    def play():
        try:
            while not stop.is_set():
                action()
                calls[0] += 1
        except Exception as error:
            errors.append(error)

    def wait_for_calls():
        wanted = calls[0] + 100
        wait_until(lambda: errors or calls[0] >= wanted, "the backend's writes")

    thread = threading.Thread(target=play)
    thread.start()
    try:
        wait_for_calls()
        yield wait_for_calls
        wait_for_calls()
    finally:
        stop.set()
        thread.join()
    expect_equal(errors, [], "the backend's errors")


def verify(session, ledger):
    def totals(item):
        counts = [count for (_, name), count in ledger.items() if name == item]
        return item, len(counts), sum(counts)

    expected = [totals(item) for item in sorted(ITEMS)]
    expect_equal(session.run(CHECK), expected, "the check of the guide")
    session.run("DELETE FROM state_cells WHERE family = 'bag' AND kind = 'null'")
    stored = session.run("SELECT player_id, qualifier, value::int FROM state_cells WHERE family = 'bag'")
    expect_equal({(player, item): count for player, item, count in stored}, ledger, "the cells")

    player, item = next(iter(ledger))
    session.run(f"DELETE FROM state_cells WHERE player_id = '{player}' AND qualifier = '{item}'")
    expect(session.run(CHECK) != expected, "the check does not notice a lost cell")


def both_stores(binary):
    """The backend writes each new value to both stores, and a deletion as null."""
    rng = random.Random(1)
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "3")
        api, ledger, lock = Api(cluster.nodes[0]), old_store(rng), threading.Lock()

        def act():
            player, item, value = rng.choice(PLAYERS), rng.choice(ITEMS), rng.choice([None, rng.randint(100, 999)])
            with lock:
                ledger.pop((player, item), None)
                ledger.update({(player, item): value} if value else {})
            write(api, player, [put(item, value)])

        with playing(act) as wait_for_calls:
            with lock:
                text = as_csv(ledger)
            wait_for_calls()
            code, first = load(cluster, text)
            expect(code == 3 and first["conflicts"] > 0 and first["unchanged"] > 0, f"the import: {code}, {first}")
            code, second = load(cluster, text, "--on-conflict", "keep")
            expect_equal((code, second["stored"], second["duplicates"]), (0, 0, first["stored"]), "the repetition")
        verify(Session(cluster.nodes[0]), ledger)


def copy_at_login(binary):
    """The backend copies a player with a marker before its first increment, and the import skips such players."""
    rng = random.Random(2)
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "3")
        api, old, moved = Api(cluster.nodes[0]), old_store(rng), set()
        ledger = dict(old)

        def act():
            player = rng.choice(PLAYERS)
            if player not in moved:
                copies = [put(item, old[player, item]) for item in ITEMS if (player, item) in old]
                write(api, player, [*copies, put("moved", True, "migration")])
                moved.add(player)
            increment = {"op": "increment", "family": "bag", "qualifier": "Gold", "value": 1}
            write(api, player, [increment, {"op": "delete", "family": "bag", "qualifier": "sword"}])
            ledger[player, "Gold"] = ledger.get((player, "Gold"), 0) + 1
            ledger.pop((player, "sword"), None)

        with playing(act):
            code, report = load(cluster, as_csv(old), "--unless-cell", "migration:moved")
            expect(code == 0 and report["marked"] > 0 and report["stored"] > 0, f"the import: {code}, {report}")
        verify(Session(cluster.nodes[0]), ledger)


def refusals(binary):
    """An import stores no cell that is given twice, and brings no erased player back."""
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        session = Session(cluster.nodes[0])
        text = as_csv({("ann", "sword"): 1, ("ann", "potion"): 2, ("bob", "sword"): 3})
        done = cluster.attempt("import", "--state", "--game", "g", "--family", "bag", "--source", "s", "-", stdin=text)
        expect(done.returncode == 3 and "--qualifier-field" in done.stderr, f"several rows of a player: {done}")
        session.check(("SELECT count(*) FROM state", [(0,)]))

        load(cluster, text)
        cluster.cli("forget", "--game", "g", "ann")
        for source, options in (("again", []), ("update", ["--on-conflict", "update"])):
            code, report = load(cluster, text, *options, source=source)
            expect_equal((code, report["erased"]), (0, 2), f"the import {source}")
        session.check(("SELECT player_id FROM state", [("bob",)]))

        logins = "user_id,device_id,ts,type\nann,d1,1740823200,login\nbob,d2,1740823200,login\n"
        words = ["import", "--game", "g", "--anonymous-id-field", "device_id", "--source", "logins", "-"]
        aliases = cluster.cli(*words, stdin=logins)["aliases"]
        expect_equal((aliases["created"], aliases["refused"]), (1, 1), "the aliases of an import")


if __name__ == "__main__":
    run_scenarios(both_stores, copy_at_login, refusals)
