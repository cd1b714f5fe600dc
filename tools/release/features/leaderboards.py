"""Leaderboards with partitions, metadata, monthly periods, a finalized season, removals and a page cursor."""

import time

from feature_steps import Step, galoo

from features.feature import Feature, Steps, change, saga, write, write_all

# The first season ends during the recording, and the second one after decades.
SEASON_DAYS = 18_000
SEASON_REST_MS = 15_000
ENTRIES = (
    "SELECT leaderboard, period_start, partition_key, rank, player_id, score, metadata FROM leaderboards "
    "WHERE leaderboard {} ORDER BY 1, 2, 3, 4"
)
END_EVENTS = "SELECT count(*) FROM events WHERE event_type = 'galoo.leaderboard_period_ended'"


def read(route: str, expected: object = None) -> Step:
    return Step(["http", "operator", f"saga/leaderboards/{route}"], expected, volatile=("achieved_ms", "next_cursor"))


class Leaderboards(Feature):
    row_kinds = ("leaderboard entry", "leaderboard metadata", "rank node")

    def backed_up_writes(self) -> Steps:
        self.season_start_ms = time.time_ns() // 1_000_000 + SEASON_REST_MS - SEASON_DAYS * 86_400_000
        season = f"--period season --season-start {self.season_start_ms} --season-length {SEASON_DAYS}d"
        yield galoo(f"leaderboard create saga cup --cell arena:points {season} --end-events")
        yield write_all({"ann": {"arena:points": 30}, "bob": {"arena:points": 20}, "cid": {"arena:points": 99}})
        yield galoo("leaderboard create saga national --cell arena:points --partition-by profile:country")
        yield galoo("leaderboard create saga songs --family songs --metadata replays")
        yield galoo("leaderboard create saga monthly --cell arena:wins --mode sum --period monthly")
        yield write_all(
            {
                "ann": {"profile:country": "de", "songs:polka": 900, "replays:polka": "r1", "songs:waltz": 7.5},
                "bob": {"profile:country": "de", "songs:polka": 950, "replays:polka": "r2", "arena:wins": 2},
                "gus": {"songs:polka": 800, "replays:polka": "r3"},
            }
        )

    def archived_writes(self) -> Steps:
        yield saga(END_EVENTS, [[1]], waits=True)
        yield galoo("leaderboard remove --game saga cup cid --all-periods")
        yield write_all({"bob": {"profile:country": "jp", "arena:points": 25}})

    def unflushed_writes(self) -> Steps:
        yield write_all({"dee": {"profile:country": "jp", "arena:points": 40, "arena:wins": 1}})
        self.cursor = self.client.run(read("songs/entries?limit=1").request)["next_cursor"]

    def new_writes(self, is_restored: bool) -> Steps:
        yield write("ann", change("profile:country", "jp"), change("songs:polka", 10), change("replays:polka", "r4"))
        yield write("cid", change("songs:polka", 925), change("replays:polka", "r5"), change("arena:points", 5))
        yield write("bob", change("arena:wins", 3, "increment"))

    def reads(self) -> Steps:
        yield saga(ENTRIES.format("<> 'monthly'"))
        yield saga(ENTRIES.format("= 'monthly'"), expires=True)
        yield saga(END_EVENTS, [[1]])
        yield read(f"cup/entries?at_ms={self.season_start_ms}", {"finalized": True, "total": 2})
        yield read("national/players/bob?before=2&after=2")

    def local_reads(self) -> Steps:
        yield read(f"songs/entries?cursor={self.cursor}")
