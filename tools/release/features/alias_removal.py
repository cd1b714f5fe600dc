"""Removed aliases, the aliases of an import, expired records of moves, and the tie keys of moved and updated events."""

import json

from feature_steps import START_MS, Step, galoo

from features.feature import Feature, Steps, append, event, query

GAME = "vault"
IMPORT = f"import --game {GAME} devices.ndjson --anonymous-id-field device"
OWNERS = "SELECT turn, player_id FROM events WHERE turn IS NOT NULL ORDER BY 1"
# The events of each player have the same time, so only their tie keys order them.
FUNNEL = (
    "SELECT step, players FROM analyze_funnel(steps => ARRAY['first', 'second', 'third'], "
    "from_time => '2024-01-01', to_time => '2024-01-02') ORDER BY 1"
)


def owner(turn: int, player: str) -> Step:
    """Waits until an event has moved to a player."""
    return query(GAME, f"SELECT player_id FROM events WHERE turn = {turn}", [[player]], waits=True)


def remove(device: str) -> Step:
    return galoo(f"alias --game {GAME} --remove {device}", [{}], is_partial=True)


class AliasRemoval(Feature):
    row_patterns = ("has_former_aliases: true", r'^identity .*source: "[^"]', r"tie_keys: \[-?\d")

    def backed_up_writes(self) -> Steps:
        yield append(GAME, *(event(f"phone-{turn}", "first", 1, turn=turn) for turn in range(1, 7)))
        for turn, player in enumerate(["ann", "bob", "cid", "dee", "eve", "fay"], 1):
            yield append(GAME, event(player, "second", 1, turn=10 + turn), event(player, "third", 1, turn=20 + turn))
            yield galoo(f"alias --game {GAME} phone-{turn} {player}")
            yield owner(turn, player)
        yield query(GAME, "UPDATE events SET turn = turn + 100 WHERE turn = 11", [])
        yield remove("phone-2")

        line = {"event_type": "imported", "ts_ms": START_MS, "device": "tablet"}
        lines = [line | {"player_id": "hal", "turn": 31}, line | {"turn": 32}]
        (self.original.directory / "devices.ndjson").write_text("".join(json.dumps(line) + "\n" for line in lines))
        yield galoo(IMPORT, [{"events_stored": 2, "aliases": {"created": 1}}], is_partial=True)
        yield owner(32, "hal")

    def archived_writes(self) -> Steps:
        yield remove("phone-3")
        # The record of the alias's move expires with the erasure.
        yield galoo(f"forget --game {GAME} fay")

    def unflushed_writes(self) -> Steps:
        yield remove("phone-4")

    def new_writes(self, is_restored: bool) -> Steps:
        yield remove("phone-5")
        yield galoo(f"alias --game {GAME} phone-2 cid", [{}], is_partial=True)
        yield owner(2, "cid")
        yield galoo(IMPORT, [{"events_stored": 0}], is_partial=True)
        yield galoo(f"{IMPORT} --undo --remove-aliases", [{"events": 2}], is_partial=True)
        # Only an id that is no alias can have state.
        yield galoo(f"put --game {GAME} tablet seen:once true", [{}], is_partial=True)

    def reads(self) -> Steps:
        yield query(GAME, OWNERS)
        yield query(GAME, FUNNEL)
