"""Scores the sentiment of chat with the VADER lexicon (Hutto and Gilbert, 2014), and searches chat with SQL.

Planted in the synthetic data: an outage that sours one day, and three players who always complain. The phrases are
model-labelled. VADER is not trained on them, but its accuracy on twelve phrases says little about your players' chat.
"""

import random
from statistics import fmean

from checks import check, confirm, finish
from frames import read_frame, write_scores
from sandbox import date_of, temporary_game, time_ms
from vaderSentiment.vaderSentiment import SentimentIntensityAnalyzer

import galoo

# The last phrase of each list is slang or sarcasm, which a lexicon misreads.
HAPPY = ["I love the {}", "great flag run in the {}", "the {} is 100% fun", "the {} isn't bad", "nice {} :)", "sick {}"]
UNHAPPY = [
    "I hate the {}",
    "terrible lag in the {}",
    "LAG ruined the {}",
    "the {} isn't fun",
    "lost 100 gems in the awful {}",
    "oh great, the {} is down again",
]
OUTAGE_DAY = 4
COMPLAINERS = ["p007", "p019", "p033"]

rng = random.Random(6)
messages = []
for player in (f"p{number:03}" for number in range(40)):
    for day in range(7):
        for second in sorted(rng.sample(range(86_400), 5)):
            is_happy = player not in COMPLAINERS and rng.random() < (0.2 if day == OUTAGE_DAY else 0.75)
            text = rng.choice(HAPPY if is_happy else UNHAPPY).format(rng.choice(["arena", "dungeon", "café"]))
            messages.append((player, time_ms(day, second), text, is_happy))

with temporary_game() as (node, game):
    game.append(galoo.Event(player, "chat", {"message": text}, at) for player, at, text, _ in messages)

    chat = read_frame(node, "SELECT player_id, event_time, message FROM events WHERE event_type = 'chat' ORDER BY 1, 2")
    analyzer = SentimentIntensityAnalyzer()
    chat["sentiment"] = [analyzer.polarity_scores(text)["compound"] for text in chat["message"]]

    labels = [is_happy for *_, is_happy in messages]
    accuracy = fmean((score > 0) == label for score, label in zip(chat["sentiment"], labels, strict=True))
    baseline = max(fmean(labels), 1 - fmean(labels))
    confirm(
        f"VADER labels {accuracy:.0%} of {len(chat)} messages correctly, and beats a constant label ({baseline:.0%}).",
        accuracy > baseline + 0.1,
    )
    by_day = chat.groupby(chat["event_time"].dt.date)["sentiment"].mean()
    check("On which day was the mood worst?", [(by_day.idxmin(),)], [(date_of(OUTAGE_DAY),)])

    moods = chat.groupby("player_id")["sentiment"].mean()
    write_scores(game, "mood", list(zip(moods.index, moods.tolist(), strict=True)))
    check(
        "Who is least happy, according to player state?",
        sorted(game.sql("SELECT player_id, mood FROM players ORDER BY mood LIMIT 3")),
        [(player, moods[player]) for player in COMPLAINERS],
    )

    # There is no text index: a search scans the messages, so give it a time range.
    search = """SELECT player_id, message FROM events
                WHERE event_type = 'chat' AND event_time >= $1::date AND {} ORDER BY player_id, event_time"""
    recent = [(player, text) for player, at, text, _ in messages if at >= time_ms(OUTAGE_DAY)]
    check(
        'Who has used the word "lag" since the outage? ("flag" does not count)',
        game.sql(search.format("message ~* $2"), [date_of(OUTAGE_DAY), r"\ylag\y"]),
        [(player, text) for player, text in recent if "lag" in text.lower().split()],
    )
    # Text from a search box goes into a parameter, and strpos gives no character a special meaning.
    for term in ("100%", "CAFÉ isn't"):
        check(
            f'Which of those days\' messages contain "{term}"?',
            game.sql(search.format("strpos(lower(message), lower($2)) > 0"), [date_of(OUTAGE_DAY), term]),
            [(player, text) for player, text in recent if term.lower() in text.lower()],
        )

finish()
