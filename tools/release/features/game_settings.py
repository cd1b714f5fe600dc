"""A protected game with a leader zone, and a restored game whose retention is paused."""

from feature_site import REPOSITORY
from feature_steps import ZONE, galoo
from nodes import wait_until

from features.feature import Feature, Steps, append, event, query

COUNT = "SELECT count(*) FROM events"
REFUSED = {"exit_code": 3}


class GameSettings(Feature):
    def backed_up_writes(self) -> Steps:
        yield galoo("game alter vault --history-retention 36500d")
        yield galoo(f"game alter vault --protected true --leader-zone {ZONE}")
        yield append("brief", event("ann", "login", 1), event("bob", "login", 2))

    def unflushed_writes(self) -> Steps:
        yield galoo(f"backup restore --from {REPOSITORY} --game brief --as revived")
        yield galoo("game alter revived --retention 6min --protected true")
        # The schedule backs up a restored game. The crash must not interrupt that.
        listing = ["backup", "list", "--from", REPOSITORY]
        wait_until("the restored game has a backup", lambda: len(self.original.galoo(*listing)[0]["backups"]) > 1)

    def new_writes(self, is_restored: bool) -> Steps:
        yield galoo("game drop vault", REFUSED)
        yield galoo("game alter vault --retention 30d", REFUSED)
        if not is_restored:
            yield galoo("game drop revived", REFUSED)

    def local_reads(self) -> Steps:
        # The retention of a restored game stays paused.
        yield query("revived", COUNT, [[2]])
