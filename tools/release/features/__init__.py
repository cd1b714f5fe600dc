"""The contents of the feature fixtures from cluster version 3 on, with one module for each kind of stored data.

| Game | Contents |
|---|---|
| `saga` | State, tables and the extended metrics |
| `lab` | Events that are screened and corrected, which would invalidate summaries in `saga` |
| `arcade` | The basic metrics |
| `atlas` | Stored SQL |
| `vault` | Protection, removed aliases and recounted columns. It has no rollups. |
| `brief`, `revived` | A delayed retention, and the restored copy of that game |
"""

from feature_site import SecureDeployment

from features.alias_removal import AliasRemoval
from features.aliases import Aliases
from features.basic_metrics import BasicMetrics
from features.cell_updates import CellUpdates
from features.changes import Changes
from features.corrections import Corrections
from features.documents import Documents
from features.entities import Entities
from features.erasure import Erasure
from features.feature import Feature
from features.game_settings import GameSettings
from features.indexes import Indexes
from features.jobs import Jobs
from features.leaderboards import Leaderboards
from features.metrics import Metrics
from features.player_tokens import PlayerTokens
from features.quarantine import Quarantine
from features.recounts import Recounts
from features.redis_keys import RedisKeys
from features.schedules import Schedules
from features.segments import Segments
from features.stored_sql import StoredSql
from features.tables import Tables
from features.topics import Topics

# The number of shards, by game.
GAMES = {"saga": 2, "lab": 2, "arcade": 1, "atlas": 1, "vault": 2, "brief": 1}

# Each stage runs the features in this order.
FEATURES: list[type[Feature]] = [
    Entities,
    Indexes,
    Jobs,
    Changes,
    Leaderboards,
    Tables,
    Aliases,
    Metrics,
    Documents,
    PlayerTokens,
    Schedules,
    Corrections,
    Quarantine,
    RedisKeys,
    Topics,
    BasicMetrics,
    StoredSql,
    GameSettings,
    Segments,
    AliasRemoval,
    CellUpdates,
    Recounts,
    Erasure,
]


def create(original: SecureDeployment, keys: dict[str, str]) -> list[Feature]:
    """Creates the games, and returns the features of one recording."""
    for game, shards in GAMES.items():
        original.galoo("game", "create", game, "--shards", str(shards), "--replicas", str(len(original.nodes)))
    return [feature(original, keys) for feature in FEATURES]
