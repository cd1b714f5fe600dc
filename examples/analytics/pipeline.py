"""The AWS Game Analytics Pipeline on one node: its events API, eleven saved questions, four live metrics and an alert.

The synthetic events cover four minutes around the end of February, so they span two days and two months.
"""

import random
import uuid
from collections import Counter
from datetime import UTC, datetime
from statistics import fmean
from typing import Any

import httpx
from checks import check, confirm, finish
from sandbox import WAIT_SECONDS, date_of, temporary_node, temporary_webhook, time_ms, wait_for

import galoo

MIDNIGHT = time_ms(0) // 1000
WIN_RATES = {"cave": 0.9, "forest": 0.6, "tower": 0.2}
rng = random.Random(1)


def event(player: int, second: int, kind: str, **data: object) -> dict[str, Any]:
    return {
        "event_id": str(uuid.UUID(int=rng.getrandbits(128), version=4)),
        "event_type": kind,
        "event_name": kind,
        "event_timestamp": MIDNIGHT + second,
        "event_data": {"user_id": f"p{player:03}", **data},
    }


events = []
for player in range(200):
    start, level = rng.randrange(-120, 110), rng.choice(list(WIN_RATES))
    outcome = "level_completed" if rng.random() < WIN_RATES[level] else "level_failed"
    session = [
        (0.3, event(player, start, "user_registration")),
        (1.0, event(player, start + 1, "login")),
        (1.0, event(player, start + 2, "level_started", level_id=level)),
        (0.8, event(player, start + 3, "user_knockout", spell_id=rng.choice(["fire", "frost"]))),
        (0.9, event(player, start + 4, outcome, level_id=level)),
        (0.3, event(player, start + 5, "iap_transaction", currency_type=rng.choice(["EUR", "USD"]))),
        (0.5, event(player, start + 6, "user_sentiment", user_rating=rng.randint(1, 5))),
        (0.1, event(player, start + 7, "user_report", report_reason=rng.choice(["afk", "cheating", "spam"]))),
    ]
    events += [step for probability, step in session if rng.random() < probability]


def select(kind: str | None) -> list[dict[str, Any]]:
    """Returns the data and time buckets of the generated events of a type, or of all types."""
    rows = []
    for sent in events:
        if kind in (None, sent["event_type"]):
            minute = datetime.fromtimestamp(sent["event_timestamp"], UTC).replace(second=0)
            rows.append(sent["event_data"] | {"minute": minute, "day": minute.date(), "month": f"{minute:%Y-%m}"})
    return rows


def tally(kind: str | None, *keys: str) -> list[tuple[Any, ...]]:
    """Counts the generated events in Python, as the truth for a GROUP BY."""
    counts = Counter(tuple(row[key] for key in keys) for row in select(kind))
    return sorted((*group, count) for group, count in counts.items())


def ask_saved_questions(game: galoo.Game, application: str) -> None:
    """Uses Athena's functions. Galoo also has each key of `event_data` as a column, which the live metrics use."""
    check(
        "1. What are the latest events?",
        game.sql("SELECT event_timestamp, event_id, event_type FROM events ORDER BY 1 DESC, 2 DESC LIMIT 3"),
        sorted(((e["event_timestamp"], e["event_id"], e["event_type"]) for e in events), reverse=True)[:3],
    )
    check(
        "2. How many events does the application have?",
        game.sql("SELECT count(*) FROM events WHERE application_id = $1", [application]),
        [(len(events),)],
    )
    groups = {
        "month": "to_char(date_trunc('month', from_unixtime(event_timestamp)), 'YYYY-MM')",
        "level_id": "json_extract_scalar(event_data, '$.level_id')",
        "report_reason": "json_extract_scalar(event_data, '$.report_reason')",
    }
    for question, kind, key in [
        ("3. How many events are there per month?", None, "month"),
        ("4. How many purchases are there per month?", "iap_transaction", "month"),
        ("5. How many new users are there per month?", "user_registration", "month"),
        ("6. Why are players reported?", "user_report", "report_reason"),
        ("7. How often is each level played?", "level_started", "level_id"),
        ("8. How often is it failed?", "level_failed", "level_id"),
        ("9. How often is it completed?", "level_completed", "level_id"),
    ]:
        query = f"""SELECT {groups[key]}, count(*) FROM events
                    WHERE $1::text IS NULL OR event_type = $1 GROUP BY 1 ORDER BY 1"""
        check(question, game.sql(query, [kind]), tally(kind, key))
    plays = dict(tally("level_started", "level_id"))
    check(
        "10. What share of its plays is completed?",
        game.sql("""SELECT json_extract_scalar(event_data, '$.level_id'),
                           CAST(count(*) FILTER (WHERE event_type = 'level_completed') AS DOUBLE)
                           / count(*) FILTER (WHERE event_type = 'level_started')
                    FROM events WHERE event_type IN ('level_started', 'level_completed') GROUP BY 1 ORDER BY 1"""),
        [(level, count / plays[level]) for level, count in tally("level_completed", "level_id")],
    )
    ratings = select("user_sentiment")
    check(
        "11. What is the average rating per day?",
        game.sql("""SELECT date(from_unixtime(event_timestamp)),
                           avg(CAST(json_extract_scalar(event_data, '$.user_rating') AS DOUBLE))
                    FROM events WHERE event_type = 'user_sentiment' GROUP BY 1 ORDER BY 1"""),
        [(day, fmean(row["user_rating"] for row in ratings if row["day"] == day)) for day in map(date_of, (-1, 0))],
    )


# A live metric is a rollup. Each entry has its query and its truth.
PER_MINUTE = "SELECT time_bucket('1 minute', event_time) AS bucket"
LIVE_METRICS = {
    "total_events": (f"{PER_MINUTE}, count(*) AS total FROM events GROUP BY 1", tally(None, "minute")),
    "logins": (
        f"{PER_MINUTE}, count(*) AS total FROM events WHERE event_type = 'login' GROUP BY 1",
        tally("login", "minute"),
    ),
    "knockouts_by_spell": (
        f"{PER_MINUTE}, spell_id, count(*) AS total FROM events WHERE event_type = 'user_knockout' GROUP BY 1, 2",
        tally("user_knockout", "minute", "spell_id"),
    ),
    "purchases_by_currency": (
        f"""{PER_MINUTE}, currency_type, count(*) AS total FROM events
            WHERE event_type = 'iap_transaction' GROUP BY 1, 2""",
        tally("iap_transaction", "minute", "currency_type"),
    ),
}

with (
    temporary_webhook() as webhook,
    temporary_node("--webhook-allow", webhook.url) as node,
    httpx.Client(base_url=f"http://{node.addresses['http']}", timeout=WAIT_SECONDS, trust_env=False) as api,
):
    application = api.post("/live/applications", json={"Name": "Arena"}).raise_for_status().json()["ApplicationId"]
    route = f"/live/applications/{application}"
    key = api.post(f"{route}/authorizations", json={"Name": "clients"}).raise_for_status().json()["ApiKeyValue"]

    def post(batch: list[dict[str, Any]]) -> None:
        response = api.post(f"{route}/events", json={"events": batch}, headers={"Authorization": key})
        if response.raise_for_status().json()["FailedRecordCount"]:
            raise RuntimeError(f"some events were not stored: {response.text}")

    with galoo.connect(f"http://{node.addresses['http']}", game=application) as game:
        post(events[:500])
        for name, (query, _) in LIVE_METRICS.items():
            game.sql(f"CREATE ROLLUP {name} AS {query}")
        # With real traffic, compare `bucket` with now(). The synthetic events have fixed times.
        game.sql(f"""CREATE ALERT login_storm WHEN (
                         SELECT to_char(bucket, 'HH24:MI') AS began FROM logins
                         WHERE total >= 150 AND bucket = (SELECT max(bucket) FROM total_events)
                     ) EVERY '500 ms' TO WEBHOOK '{webhook.url}' WITH (secret = '{webhook.secret}')""")
        # The batches overlap, as after a client's retry. Each event id is stored once.
        post(events[400:])

        ask_saved_questions(game, application)
        for name, (_query, truth) in LIVE_METRICS.items():
            check(f"Live metric: {name}", game.sql(f"SELECT * FROM {name} ORDER BY 1, 2"), truth)

        post([event(player, 120, "login") for player in range(200)])
        fired = wait_for("the alert", lambda: webhook.received("alert.firing"))[0]
        check(
            "Which alert reached the webhook?",
            [(fired["alert"], fired["rows"])],
            [("login_storm", [{"began": "00:02"}])],
        )
        post([event(0, 180, "login")])
        resolved = wait_for("the recovery", lambda: webhook.received("alert.resolved"))[0]
        confirm("A quiet minute resolved the incident.", resolved["incident"] == fired["incident"])

finish()
