"""Grants milestone rewards exactly once, although the consumer is killed three times.

The consumer saves its cursor after each batch, so a crash makes it see events again. Each grant is one transaction
that pays the gems and sets a marker, on the condition that the marker is absent. Unlike an idempotency key, the marker
never expires.
"""

import multiprocessing
import os
import random
import signal
from collections.abc import Iterator

from checks import check, confirm, finish
from sandbox import GAME, WAIT_SECONDS, temporary_game, time_ms

import galoo

GEMS_BY_LEVEL = {5: 10, 10: 50, 20: 200}
CONSUMER = "consumer:rewards"


def grant(game: galoo.Game, player: str, level: int) -> bool:
    """Returns False if the player has this reward already."""
    tx = game.transaction()
    write = tx.player(player).require_absent("rewards", f"level_{level}").put("rewards", f"level_{level}", True)
    write.increment("wallet", "gems", GEMS_BY_LEVEL[level]).event("reward", {"level": level})
    try:
        tx.commit()
    except galoo.Rejected as error:
        if error.code != "precondition_failed":
            raise
        return False
    return True


def consume(game: galoo.Game) -> Iterator[bool]:
    """Follows the game's events from the saved cursor, and yields the result of each grant."""
    cursor = game.get(CONSUMER).get("progress", "cursor")
    with game.subscribe(cursor, from_start=cursor is None) as subscription:
        for batch in subscription:
            for event in batch.events:
                if event.event_type == "level_up" and event.properties["level"] in GEMS_BY_LEVEL:
                    yield grant(game, event.player_id, event.properties["level"])
            tx = game.transaction()
            tx.player(CONSUMER).put("progress", "cursor", batch.cursor)
            tx.commit()


def run_consumer(url: str, grants: int, should_crash: bool) -> None:
    """Ends after that many grants. A crash comes at the worst moment: after a payment, before the cursor is saved."""
    with galoo.connect(url, game=GAME) as game:
        for is_granted in consume(game):
            if not is_granted:
                tx = game.transaction()
                tx.player(CONSUMER).increment("progress", "repeats")
                tx.commit()
            grants -= is_granted
            if grants == 0:
                if should_crash:
                    os.kill(os.getpid(), signal.SIGKILL)
                return


def main() -> None:
    rng = random.Random(5)
    levels = {f"p{number:03}": rng.randint(2, 25) for number in range(50)}
    earned = [(player, level) for player, reached in levels.items() for level in GEMS_BY_LEVEL if level <= reached]

    with temporary_game() as (node, game):
        game.append(
            galoo.Event(player, "level_up", {"level": level}, time_ms(level))
            for player, reached in levels.items()
            for level in range(2, reached + 1)
        )
        runs = []
        for grants, should_crash in [(20, True), (20, True), (20, True), (len(earned) - 60, False)]:
            arguments = (f"http://{node.addresses['http']}", grants, should_crash)
            consumer = multiprocessing.get_context("spawn").Process(target=run_consumer, args=arguments, daemon=True)
            consumer.start()
            consumer.join(WAIT_SECONDS)
            [(rewards,)] = game.sql("SELECT count(*) FROM events WHERE event_type = 'reward'")
            runs.append((consumer.exitcode, rewards))
        check(
            "How did each consumer end? (exit code, where -9 is SIGKILL; rewards so far)",
            runs,
            [(-9, 20), (-9, 40), (-9, 60), (0, len(earned))],
        )
        check(
            "Which rewards were granted? (player, level)",
            game.sql("SELECT player_id, level FROM events WHERE event_type = 'reward' ORDER BY 1, 2"),
            earned,
        )
        check(
            "How many gems does each player have?",
            [(player.player_id, player.get("wallet", "gems", 0)) for player in game.get_many(levels)],
            [(player, sum(GEMS_BY_LEVEL[level] for owner, level in earned if owner == player)) for player in levels],
        )
        repeats = game.get(CONSUMER).get("progress", "repeats", 0)
        confirm("The restarted consumers saw paid milestones again, and skipped them.", repeats >= 3)
    finish()


if __name__ == "__main__":
    main()
