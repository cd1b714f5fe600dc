"""The node and the game of the soak. Everything that is stored expires, or is bounded by the number of players.

- Events, past state, changes, the sink's topic and the buckets of the live rollup last one retention period, and event
  ids up to two.
- Segments move to cold storage after a third of a period, and expire there.
- A backup is taken every half period. Backups and the log archive are kept for three quarters of one.
- The game metrics have a row per player and UTC day, so they grow at midnight. Their summary of sessions gains a row
  per shard and minute, which is too little to measure.
"""

from dataclasses import dataclass
from pathlib import Path

from overview import METRICS
from soak_http import Client
from store_servers import GAME, Galoo

RETENTIONS_PER_RUN = 12
RETENTION_SECONDS_MIN = 20
# The events fill one period, the oldest backup is up to one and a half periods older, and deletions are delayed.
RETENTIONS_UNTIL_STEADY = 3
# The default memory budget gives the default of storage.log_bytes.
MEMORY_BYTES_PER_LOG_BYTE = 4
# Smaller than the cold data at the default rate, so that the cache fills and evicts.
COLD_CACHE_BYTES = 16 * 2**20
TRACKED_FAMILY = "wallet"
SINK_EVENT_TYPE = "login"
LIVE_ROLLUP = "live"
LIVE_BUCKET_SECONDS = 10


@dataclass(frozen=True)
class Setup:
    directory: Path
    retention_seconds: int

    @property
    def cold(self) -> Path:
        return self.directory / "cold"

    @property
    def backups(self) -> Path:
        return self.directory / "backups"

    def config(self, memory_bytes: int) -> str:
        retention_ms = self.retention_seconds * 1000
        # Cold segments are not merged. A shard must therefore build the eight segments of a merge well before the
        # first of them is old enough to move, or the soak would never merge.
        seal_age_ms = max(1000, retention_ms // 60)
        return f"""memory_bytes = {memory_bytes}
[storage]
log_bytes = {memory_bytes // MEMORY_BYTES_PER_LOG_BYTE}
seal_age_ms = {seal_age_ms}
segment_age_ms = {seal_age_ms // 10}
[cold]
location = "{self.cold}"
after_ms = {retention_ms // 3}
cache_bytes = {COLD_CACHE_BYTES}
"""

    def enable_features(self, server: Galoo) -> None:
        period = f"{self.retention_seconds}s"
        windows = [f"--{flag}={period}" for flag in ("retention", "history-retention", "event-id-window")]
        server.command("game", "alter", GAME, *windows)
        server.command("family", "track", "--game", GAME, TRACKED_FAMILY, "--retention", period)
        server.command("topic", "create", "logins", "--retention", period)
        with Client(server) as client:
            client.sql(METRICS)
            client.sql(f"""CREATE ROLLUP {LIVE_ROLLUP} AS
                SELECT time_bucket('{LIVE_BUCKET_SECONDS} seconds', event_time) AS bucket, event_type,
                    count(*) AS events, count(DISTINCT player_id) AS players
                FROM events GROUP BY 1, 2 WITH (retention = '{self.retention_seconds} seconds')""")
            client.sql(f"CREATE SINK logins WHERE event_type = '{SINK_EVENT_TYPE}' TO TOPIC logins")
        every = f"{self.retention_seconds // 2}s"
        # With a multiple of the interval, the duration of a backup would decide how many backups are kept.
        keep = f"{self.retention_seconds * 3 // 4}s"
        server.command("backup", "schedule", "--to", str(self.backups), "--every", every, "--keep", keep)


def retention_seconds(run_seconds: float) -> int:
    return max(RETENTION_SECONDS_MIN, round(run_seconds / RETENTIONS_PER_RUN))
