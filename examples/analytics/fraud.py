"""Detects aimbots and lopsided trades with SQL. An alert calls a webhook, whose consumer flags the accounts.

Planted in the synthetic data: two aimbots and a gold buyer. A lucky newcomer, a small gift and expensive but fair
trades look similar, and must not be flagged.
"""

import contextlib
import random

from checks import check, confirm, finish
from sandbox import Webhook, temporary_game, temporary_webhook, time_ms, wait_for

import galoo

PRICES = {"potion": 10, "sword": 400, "dragon": 20_000}

# The median and the median absolute deviation (MAD) are robust: cheaters cannot hide by shifting the average.
# For normally distributed values, 1.4826 MADs are one standard deviation.
SUSPECTS = """
CREATE VIEW suspects AS
WITH aim AS (
    SELECT player_id, sum(hits)::float8 / sum(shots) AS accuracy FROM events
    WHERE event_type = 'match' GROUP BY 1 HAVING sum(shots) >= 200
), center AS (
    SELECT median(accuracy) AS typical FROM aim
), spread AS (
    SELECT median(abs(accuracy - typical)) AS mad FROM aim, center
)
SELECT player_id, 'aimbot' AS reason FROM aim, center, spread WHERE accuracy > typical + 5 * 1.4826 * mad
UNION
SELECT unnest(ARRAY[player_id, buyer]), 'lopsided_trade' FROM events JOIN prices USING (item)
WHERE event_type = 'trade' AND greatest(paid, price) > 10 * least(paid, price) AND abs(paid - price) >= 5000
"""
UNFLAGGED = """SELECT player_id, reason FROM suspects
               EXCEPT SELECT player_id, qualifier FROM state WHERE family = 'flags'"""

rng = random.Random(4)


def match(player: str, accuracy: float) -> galoo.Event:
    hits = sum(rng.random() < accuracy for _ in range(50))
    return galoo.Event(player, "match", {"shots": 50, "hits": hits}, time_ms(0, rng.randrange(86_400)))


def trade(seller: str, buyer: str, item: str, paid: int) -> galoo.Event:
    return galoo.Event(seller, "trade", {"buyer": buyer, "item": item, "paid": paid}, time_ms(0, rng.randrange(86_400)))


skills = {f"p{number:03}": rng.gauss(0.3, 0.05) for number in range(150)}
honest = [match(player, skill) for player, skill in skills.items() for _ in range(6)]
for item in rng.choices(list(PRICES), k=300):
    seller, buyer = rng.sample(list(skills), 2)
    honest.append(trade(seller, buyer, item, round(PRICES[item] * rng.uniform(0.6, 1.5))))
honest += [match("p150", 1.0), trade("p001", "p002", "sword", 0)]

cheating = [match(player, 0.9) for player in ("p151", "p152") for _ in range(6)]
cheating += [trade("p153", "p042", "dragon", 1), trade("p042", "p154", "potion", 50_000)]
PLANTED = sorted([(p, "aimbot") for p in ("p151", "p152")] + [(p, "lopsided_trade") for p in ("p042", "p153", "p154")])


def consume(game: galoo.Game, webhook: Webhook) -> bool:
    """Flags accounts while an incident is open, and returns whether it is resolved.

    An alert notifies once per incident, with at most 100 rows. The consumer therefore queries the suspects itself.
    """
    for player, reason in game.sql(UNFLAGGED):
        tx = game.transaction()
        tx.player(player).require_absent("flags", reason).put("flags", reason, True).event(
            "flagged", {"reason": reason}
        )
        # A rejection means that another consumer has flagged the account.
        with contextlib.suppress(galoo.Rejected):
            tx.commit()
    return bool(webhook.received("alert.resolved"))


with temporary_webhook() as webhook, temporary_game("--webhook-allow", webhook.url) as (_, game):
    game.append(honest)
    game.sql("CREATE TABLE prices (item text PRIMARY KEY, price bigint NOT NULL)")
    for row in PRICES.items():
        game.sql("INSERT INTO prices VALUES ($1, $2)", row)
    game.sql(SUSPECTS)
    game.sql(f"""CREATE ALERT cheating WHEN ({UNFLAGGED}) EVERY '1 second'
                 TO WEBHOOK '{webhook.url}' WITH (secret = '{webhook.secret}')""")
    check("How many suspects does honest play produce?", game.sql("SELECT count(*) FROM suspects"), [(0,)])

    game.append(cheating)
    check("Who is suspect after the cheaters arrive?", game.sql("SELECT * FROM suspects ORDER BY 1"), PLANTED)
    incident = wait_for("the alert", lambda: webhook.received("alert.firing"))[0]
    # The alert may fire while only some shards have stored their part of the batch.
    named = {(row["player_id"], row["reason"]) for row in incident["rows"]}
    confirm("The alert reached the webhook, and names only cheaters.", bool(named) and named <= set(PLANTED))

    wait_for("the end of the incident", lambda: consume(game, webhook))
    check(
        "Which accounts did the consumer flag?",
        game.sql("SELECT player_id, qualifier FROM state WHERE family = 'flags' ORDER BY 1"),
        PLANTED,
    )
    check(
        "How many audit events did it store?",
        game.sql("SELECT count(*) FROM events WHERE event_type = 'flagged'"),
        [(len(PLANTED),)],
    )

finish()
