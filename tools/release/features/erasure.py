"""The erasure of `gus`, who has an alias, a claim, a score, state changes and table rows from the other features."""

from feature_steps import Step, galoo

from features.feature import Feature, Steps, change, saga, write

TRACES = (
    "SELECT (SELECT count(*) FROM events WHERE player_id = 'gus'), "
    "(SELECT count(*) FROM state WHERE player_id = 'gus'), "
    "(SELECT count(*) FROM leaderboards WHERE player_id = 'gus'), "
    "(SELECT count(*) FROM marts.visits WHERE player_id = 'gus')"
)


class Erasure(Feature):
    def new_writes(self, is_restored: bool) -> Steps:
        yield galoo("forget --game saga gus", [{}], is_partial=True)
        yield saga(TRACES, [[0, 0, 0, 0]])
        yield write("hal", change("account:name", "GUS"))

    def effects(self, is_restored: bool) -> Steps:
        delivered = [["state.put", "welcome", None, "unread"], ["state.erasure", None, None, None]]
        yield Step(["topic_changes", "mails", "gus"], delivered, waits=True)
