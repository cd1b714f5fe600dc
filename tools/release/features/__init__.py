"""The contents of the feature fixtures from cluster version 3 on, with one module for each kind of stored data.

The game `saga` has state, tables and game metrics. The game `lab` has the events that are screened and corrected,
because a correction would invalidate the summaries of the metrics.
"""

from feature_site import SecureDeployment

from features.aliases import Aliases
from features.changes import Changes
from features.corrections import Corrections
from features.documents import Documents
from features.entities import Entities
from features.erasure import Erasure
from features.feature import Feature
from features.indexes import Indexes
from features.jobs import Jobs
from features.leaderboards import Leaderboards
from features.metrics import Metrics
from features.player_tokens import PlayerTokens
from features.quarantine import Quarantine
from features.redis_keys import RedisKeys
from features.schedules import Schedules
from features.tables import Tables
from features.topics import Topics

GAMES = ["saga", "lab"]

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
    Erasure,
]


def create(original: SecureDeployment, keys: dict[str, str]) -> list[Feature]:
    """Creates the games, and returns the features of one recording."""
    for game in GAMES:
        original.galoo("game", "create", game, "--shards", "2", "--replicas", str(len(original.nodes)))
    return [feature(original, keys) for feature in FEATURES]
