"""Columns that have regained their type, the removed name of a cell, and expired cells that have been retired."""

import time

from feature_steps import Step, galoo

from features.feature import Feature, Steps, append, change, event, put_cells, query

GAME = "vault"
# A read reports a row for retirement once it passes 256 expired cells.
EMBERS = 256
TYPES = (
    "SELECT (SELECT pg_typeof(depth)::text FROM events LIMIT 1), (SELECT pg_typeof(floors)::text FROM players LIMIT 1)"
)
MINER = Step(["http", "operator", f"{GAME}/players/miner"], volatile=("version",))


class Recounts(Feature):
    row_patterns = (
        "^property property=depth .*live_kinds: Some",
        "removed_column_hlc: [1-9]",
        "^past value family=ember",
    )

    def backed_up_writes(self) -> Steps:
        yield append(GAME, *(event("miner", "dive", n, depth=depth) for n, depth in enumerate([9, 100, "boss"])))
        yield put_cells(GAME, {"miner": {"mine:floors": 9}, "caver": {"mine:floors": "all"}})
        yield put_cells(GAME, {"leaver": {"invited:friend": True}})
        yield query(GAME, TYPES, [["text", "text"]])

    def archived_writes(self) -> Steps:
        yield query(GAME, "DELETE FROM events WHERE event_type = 'dive' AND event_time = '2024-01-01 02:00'", [])
        yield put_cells(GAME, {"caver": {"mine:floors": 100}})
        yield galoo(f"forget --game {GAME} leaver")
        embers = [change(f"ember:{number}", 1, ttl_ms=1) for number in range(EMBERS)]
        yield Step(["http", "operator", f"{GAME}/players/miner/mutate", {"mutations": embers}])
        time.sleep(0.1)
        yield MINER
        yield query(GAME, TYPES, [["bigint", "bigint"]], waits=True)

    def new_writes(self, is_restored: bool) -> Steps:
        yield append(GAME, event("miner", "dive", 3, depth=20))
        yield put_cells(GAME, {"miner": {"ember:7": 2}})

    def reads(self) -> Steps:
        yield query(GAME, TYPES, [["bigint", "bigint"]])
        yield query(GAME, "SELECT depth FROM events WHERE event_type = 'dive' ORDER BY depth")
        yield query(GAME, "SELECT player_id, floors FROM players WHERE floors IS NOT NULL ORDER BY floors")
        yield MINER
