"""Waits for the background work that `CREATE GAME METRICS` causes."""

import time

import processes
from harness import Node, psql, wait_until

# PAUSE_MAX in crates/sql/session/src/backend/summarizer.rs.
SUMMARIZER_PAUSE_SECONDS_MAX = 60
IDLE_SECONDS = 5


def await_summaries(server: Node, game: str) -> None:
    """Waits until the rollups are materialized and summarized. Until then, queries measure a slower fallback."""
    behind = "SELECT max(events_behind) FROM galoo.rollups"
    wait_until(lambda: int(psql(server.pg, game, behind)) == 0, 1_200, "the rollups are materialized")

    # A node does not report its summaries. The current pass may have missed events, so wait for the next one too.
    processes.await_idle([server.process.pid], IDLE_SECONDS)
    time.sleep(SUMMARIZER_PAUSE_SECONDS_MAX)
    processes.await_idle([server.process.pid], IDLE_SECONDS)
