"""The game's background processes. Usage: workers.py URLS GAME mail|prizes

Each subscribes, then finds its overdue work in the game's state, and then follows the stream. In this order it misses
nothing, and work that it sees twice is harmless because the handlers are idempotent. It stores no cursor, which a
restore or the end of the retention would invalidate.
"""

import sys
import time
from collections.abc import Callable

from backend import Backend

import galoo

RESTART_DELAY_SECONDS = 1

PARCELS_WITHOUT_LETTER = """SELECT player_id FROM parcels
    WHERE player_id NOT IN (SELECT 'parcel:' || qualifier FROM state WHERE family = 'mail') LIMIT 1000"""
WEEKS_WITH_WINNER = """SELECT (extract(epoch FROM period_start) * 1000)::bigint FROM leaderboards
    WHERE leaderboard = 'weekly' AND rank <= 1"""


def return_expired_mail(backend: Backend) -> None:
    with backend.game.watch(families=["mail"]) as batches:
        while overdue := backend.game.sql(PARCELS_WITHOUT_LETTER).rows:
            for (parcel,) in overdue:
                backend.return_parcel(parcel.removeprefix("parcel:"))

        for batch in batches:
            for change in batch.changes:
                if change.kind == "expiry" and change.qualifier:
                    backend.return_parcel(change.qualifier)


def pay_prizes(backend: Backend) -> None:
    with backend.game.subscribe(event_types=[galoo.LEADERBOARD_PERIOD_ENDED]) as batches:
        for (start_ms,) in backend.game.sql(WEEKS_WITH_WINNER):
            backend.pay_weekly_prizes(start_ms)

        for batch in batches:
            for event in batch.events:
                if event.properties["leaderboard_name"] == "weekly":
                    backend.pay_weekly_prizes(event.properties["leaderboard_start_ms"])


def keep_running(worker: Callable[[Backend], None], backend: Backend) -> None:
    """Starts the worker again after an error that the SDK does not retry, as when the game is dropped and restored."""
    while True:
        try:
            worker(backend)
        except galoo.Rejected, galoo.Unauthenticated, galoo.PermissionDenied:
            # These need a change of the code or of the credentials.
            raise
        except galoo.GalooError as error:
            print(f"{worker.__name__} starts again after {error}", file=sys.stderr)
        time.sleep(RESTART_DELAY_SECONDS)


WORKERS = {"mail": return_expired_mail, "prizes": pay_prizes}

if __name__ == "__main__":
    if len(sys.argv) != 4 or sys.argv[3] not in WORKERS:
        sys.exit(__doc__)
    with galoo.connect(sys.argv[1], sys.argv[2]) as connection:
        keep_running(WORKERS[sys.argv[3]], Backend(connection))
