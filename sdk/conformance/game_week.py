"""A scripted week of 50 people, whose game metrics must equal the script's own counts.

A person's past days take one run without a network, in which the option `clock` moves from session to session. Each
person also has one of the habits that can distort the metrics.
"""

import random
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from game_fixture import Command, GameTest, Run
from game_metrics import play_silently
from game_scenarios import DAY_MS, MINUTE_MS, NEVER_MS, clock, login, now_ms, record, sleep

PEOPLE = 50
DAYS = 7
HABITS = ["none", "option", "borrows", "signs_out", "long_matches", "nan", "moves_clock", "erased", "two", "verbose"]


@dataclass(frozen=True)
class Session:
    player: str
    day: int
    """Days since 1970."""
    minutes: int
    has_won: bool
    price: int
    """It is 0 without a purchase, which only follows a win."""


@dataclass
class Person:
    name: str
    habit: str
    sessions: list[Session] = field(default_factory=list)


def plan_people(today: int) -> list[Person]:
    """Returns the people with their sessions before today. The plan is the same in every run."""
    rng = random.Random(1)
    people = [Person(f"steam-{number}", HABITS[number % len(HABITS)]) for number in range(PEOPLE)]
    for person in people:
        first = today - rng.randint(1, DAYS)
        for day in range(first, today):
            for _ in range(rng.randint(1, 2) if day == first or rng.random() < 0.5 else 0):
                minutes = 40 if person.habit == "long_matches" else rng.randint(3, 20)
                has_won = rng.random() < 0.6
                price = rng.choice([0, 99, 499]) if has_won else 0
                person.sessions.append(Session(person.name, day, minutes, has_won, price))
    return people


def match_commands(person: Person, session: Session, skew_ms: int) -> list[Command]:
    """Returns the commands of a session between its login and its end."""
    commands: list[Command] = [record("level_start")]
    if person.habit == "verbose":
        noise = random.Random(session.day)
        commands += [record("trace", noise=noise.randbytes(1000).hex()) for _ in range(10)]
    commands += play_silently(skew_ms, session.minutes)
    commands.append(record("level_complete" if session.has_won else "level_fail"))
    if session.price:
        commands.append(record("purchase", price=session.price) | ({"nan": "rate"} if person.habit == "nan" else {}))
    return commands


class Week(GameTest):
    def test_the_metrics_of_a_week_equal_the_script(self) -> None:
        self.relay.body_bytes_max = 8 << 10
        # Days pass in an instant here, so a request of a past day can still be in flight when the network returns.
        self.relay.sent_at_ms_min = now_ms() - 60 * MINUTE_MS
        people = plan_people(now_ms() // DAY_MS)
        for person in people:
            if person.habit != "borrows":
                self.device = self.scratch / person.name
            self.play_person(person)

        self.sql("CREATE GAME METRICS WITH (price = 'price', funnel = 'login, level_complete, purchase')")
        sessions = [session for person in people if person.habit != "erased" for session in person.sessions]
        self.check_players(sessions)
        self.check_sessions_and_revenue(sessions)

    def play_person(self, person: Person) -> None:
        self.play_past(person)

        purchase: list[Command] = ["flush", "drain", record("level_complete"), record("purchase", price=999)]
        if person.habit == "moves_clock":
            self.add_session_today(person, price=999)
            self.play(*purchase, clock(7 * DAY_MS), "flush", "drain", send_interval_ms=NEVER_MS)
        elif person.habit == "two" and self.client.has_files:
            self.add_session_today(person, price=0)
            first = self.start("flush", "drain")
            first.results()
            self.add_session_today(person, price=999)
            second = self.start(*purchase, "flush", "drain")
            second.results()
            second.kill()
            first.kill()
        elif person.habit == "two":
            # In a browser, this person closes the tab before the next delivery instead.
            self.add_session_today(person, price=999)
            run = self.start(*purchase, sleep(2000), "close_tab", send_interval_ms=NEVER_MS)
            run.results()
            bought = f"SELECT 1 FROM events WHERE player_id = '{person.name}' AND properties->>'price' = '999'"
            run.wait(lambda: self.sql(bought), "the last purchase")
            run.kill()
        elif person.habit == "erased":
            self.erase(person)

    def play_past(self, person: Person) -> None:
        """Plays the sessions before today offline, and then delivers them with the true clock."""
        # A day's sessions start at 09:00 and 15:00.
        today_ms = now_ms()
        days = [session.day for session in person.sessions]
        hours = [15 if day in days[:index] else 9 for index, day in enumerate(days)]
        skews_ms = [day * DAY_MS + hour * 60 * MINUTE_MS - today_ms for day, hour in zip(days, hours, strict=True)]

        commands: list[Command] = []
        for session, skew_ms in zip(person.sessions, skews_ms, strict=True):
            commands += [clock(skew_ms), "resume", *([] if person.habit == "option" else [login(person.name)])]
            commands += [
                *match_commands(person, session, skew_ms),
                "logout" if person.habit == "signs_out" else "pause",
            ]
        commands += [clock(0), "flush"]

        self.relay.wait_until_idle()
        self.relay.mode = "offline"
        player_id = person.name if person.habit == "option" else None
        run = self.start(*commands, "drain", skew_ms=skews_ms[0], player_id=player_id, send_interval_ms=NEVER_MS)
        self.deliver_after(run, 1 + len(commands))

    def deliver_after(self, run: Run, commands: int) -> None:
        run.wait(lambda: len(run.lines("done")) >= commands, "the offline part of the script")
        self.relay.mode = "online"
        run.results()
        run.kill()

    def add_session_today(self, person: Person, price: int) -> None:
        """Plans a session that is played now. Just before midnight, it waits, so that the session has one day."""
        remaining_ms = DAY_MS - now_ms() % DAY_MS
        if remaining_ms < MINUTE_MS:
            time.sleep(remaining_ms / 1000 + 1)
        person.sessions.append(Session(person.name, now_ms() // DAY_MS, 0, price > 0, price))

    def erase(self, person: Person) -> None:
        signed_in = login(person.name, self.token(person.name))
        self.cluster.cli("forget", "--game", self.game, person.name)
        self.play(signed_in, record("account_deleted"), "logout", "flush", sleep(2000), tokens=[])

    def by_day(self, columns: str, table: str, day: str = "day") -> dict[int, list[int]]:
        rows = self.sql(f"SELECT floor(extract(epoch FROM {day}) / 86400)::bigint, {columns} FROM {table}")
        return {row[0]: row[1:] for row in rows}

    def check_players(self, sessions: list[Session]) -> None:
        active: dict[int, set[str]] = defaultdict(set)
        first_days: dict[str, int] = {}
        for session in sessions:
            active[session.day].add(session.player)
            first_days[session.player] = min(session.day, first_days.get(session.player, session.day))
        new = {day: {player for player in players if first_days[player] == day} for day, players in active.items()}
        expected = {day: [len(active[day]), len(new[day])] for day in active}
        self.assertEqual(self.by_day("players, new_players", "daily_players WHERE players > 0"), expected)

        for later in (1, 3):
            table = f"retention WHERE day_{later} IS NOT NULL"
            retained = self.by_day(f"round(day_{later} * players / 100)::bigint", table, "cohort")
            self.assertGreaterEqual(len(retained), DAYS - later)
            self.assertEqual(retained, {day: [len(new[day] & active[day + later])] for day in retained})

        steps = [sessions, [s for s in sessions if s.has_won], [s for s in sessions if s.price]]
        funnel = [[len({session.player for session in step})] for step in steps]
        self.assertEqual(self.sql("SELECT players FROM funnel ORDER BY step"), funnel)

    def check_sessions_and_revenue(self, sessions: list[Session]) -> None:
        seconds = "extract(epoch FROM started)::float8, extract(epoch FROM ended - started)::float8"
        rows = self.sql(f"SELECT player_id, {seconds} FROM sessions")
        stored = [(player, int(started // 86400), round(length / 60)) for player, started, length in rows]
        self.assertCountEqual(stored, [(session.player, session.day, session.minutes) for session in sessions])

        revenue: Counter[int] = Counter()
        for session in sessions:
            revenue[session.day] += session.price
        self.assertEqual(self.by_day("revenue::bigint", "daily_revenue"), {day: [revenue[day]] for day in revenue})
