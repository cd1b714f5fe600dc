"""The scripted week on the console's pages, whose numbers must also equal the script's own counts."""

import datetime
import json
from collections import defaultdict

from game_console import Console
from game_scenarios import DAY_MS, now_ms
from game_week import Session, Week

FUNNEL = ["login", "level_complete", "purchase"]
# The console's own defaults, and the options of the week.
METRICS = f"""CREATE GAME METRICS WITH (time_zone = 'UTC', platform = 'platform', build = 'build', price = 'price',
    funnel = '{", ".join(FUNNEL)}')"""
ANY_EVENT = {"type": "", "filters": []}


def day_of(text: str) -> int:
    """Returns the days since 1970 of a date, which a time may follow."""
    return (datetime.date.fromisoformat(text[:10]) - datetime.date(1970, 1, 1)).days


def data(console: Console, title: str) -> list[list[str]]:
    """Returns the unrounded rows behind a panel's picture."""
    console.click(f'section[aria-label="{title}"] header button')
    return console.table(title)


def explore(console: Console, **analysis: object) -> None:
    # Leaving the page discards its result, which the next one could be mistaken for.
    console.visit("overview")
    console.tile("Sessions")
    console.visit("explore", q=json.dumps({"analysis": analysis, "filters": [], "breakdown": "", "activityOnly": True}))


class WeekInConsole(Week):
    def check_sessions_and_revenue(self, sessions: list[Session]) -> None:
        super().check_sessions_and_revenue(sessions)
        self.sql("DROP GAME METRICS")
        self.sql(METRICS)
        console = self.open_console()
        console.visit("overview")

        days: dict[int, list[Session]] = defaultdict(list)
        for session in sessions:
            days[session.day].append(session)
        active = {day: {session.player for session in days[day]} for day in sorted(days)}
        new = {day: active[day].difference(*(active[old] for old in active if old < day)) for day in active}
        revenue = {day: sum(session.price for session in days[day]) for day in days}
        players = len({session.player for session in sessions})

        tiles = [console.tile(title) for title in ("New players", "Monthly actives", "Sessions", "Total revenue")]
        self.assertEqual(tiles, [f"{count:,}" for count in (players, players, len(sessions), sum(revenue.values()))])
        shown = {day_of(day): (int(daily), int(first)) for day, daily, _, first in data(console, "Active players")}
        self.assertEqual(shown, {day: (len(active[day]), len(new[day])) for day in days})
        self.assertEqual({day_of(row[0]): float(row[1]) for row in data(console, "Revenue")}, revenue)
        self.check_play_time(console, days)

        # A cohort's day 1 is shown once it is over.
        finished = [day for day in new if new[day] and day + 1 < now_ms() // DAY_MS]
        retained = {day: 100 * len(new[day] & active.get(day + 1, set())) / len(new[day]) for day in finished}
        self.check_retention(console.table("Retention"), 2, retained)
        steps = [sessions, [s for s in sessions if s.has_won], [s for s in sessions if s.price]]
        funnel = [str(len({session.player for session in step})) for step in steps]
        self.assertEqual([row[1] for row in data(console, "Funnel")], funnel)

        options = {"unit": "day", "periods": "7", "unbounded": False, "newOnly": True}
        explore(console, kind="Retention", start=ANY_EVENT, returning=ANY_EVENT, **options)
        self.check_retention(console.table("Result"), 3, retained)
        explore(console, kind="Funnel", steps=[ANY_EVENT | {"type": name} for name in FUNNEL], within="7 days")
        self.assertEqual([row[3] for row in data(console, "Result")], funnel)

    def check_play_time(self, console: Console, days: dict[int, list[Session]]) -> None:
        """A session also lasts as long as its commands took, which `Week` allows to be half a minute."""
        rows = data(console, "Sessions and play time")
        self.assertEqual({day_of(day): int(count) for day, count, _ in rows}, {day: len(days[day]) for day in days})
        for day, count, hours in rows:
            minutes = sum(session.minutes for session in days[day_of(day)])
            self.assertAlmostEqual(60 * float(hours), minutes, delta=int(count) / 2)
        total = sum(float(hours) for _, _, hours in rows)
        self.assertAlmostEqual(float(console.tile("Play time").removesuffix(" h")), total, delta=0.01)

    def check_retention(self, table: list[list[str]], column: int, percents: dict[int, float]) -> None:
        shown = {day_of(row[0]): row[column] for row in table[1:]}
        for day, percent in percents.items():
            self.assertAlmostEqual(float(shown[day].removesuffix("%")), percent, delta=0.06)
