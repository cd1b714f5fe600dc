"""Moves data between Galoo and pandas: queries over Flight SQL, and scores into player state."""

from collections.abc import Sequence

import adbc_driver_flightsql.dbapi as flight
import pandas as pd
from sandbox import GAME, Node

import galoo

TRANSACTION_PLAYERS_MAX = 64


def read_frame(node: Node, query: str, *parameters: object) -> pd.DataFrame:
    """Runs a query with the parameters `$1`, `$2` and so on. The result arrives as Arrow batches."""
    options = {"adbc.flight.sql.rpc.call_header.database": GAME}
    with (
        flight.connect(f"grpc://{node.addresses['grpc']}", db_kwargs=options, autocommit=True) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute(query, parameters or None)
        return cursor.fetch_df()


def write_scores(game: galoo.Game, qualifier: str, scores: Sequence[tuple[str, galoo.Value]]) -> None:
    """Stores each player's value in the cell `scores:QUALIFIER`, where the game's backend can read it."""
    for start in range(0, len(scores), TRANSACTION_PLAYERS_MAX):
        tx = game.transaction()
        for player, score in scores[start : start + TRANSACTION_PLAYERS_MAX]:
            tx.player(player).put("scores", qualifier, score)
        tx.commit()
