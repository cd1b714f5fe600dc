"""The scenarios in which ordinary player behaviour must not distort the game metrics."""

from game_fixture import Command, GameTest
from game_scenarios import MINUTE_MS, NEVER_MS, anonymous_id, clock, login, record, sleep


def play_silently(from_ms: int, minutes: int) -> list[Command]:
    """Lets time pass in the foreground. The client sees each step, as it would not if the device were asleep."""
    steps = [*range(20, minutes, 20), minutes]
    return [command for step in steps for command in (clock(from_ms + step * MINUTE_MS), "flush")]


class Logins(GameTest):
    def merges(self) -> list[str]:
        return [exchange.path for exchange in self.relay.exchanges if exchange.path.endswith("/alias")]

    def test_a_prompt_login_without_a_backend_counts_one_player(self) -> None:
        script: list[Command] = [sleep(1500), login("steam-1"), record("purchase"), "flush", "drain"]
        self.play(*script, send_interval_ms=NEVER_MS)

        self.assertEqual(self.history(), [("steam-1", "login"), ("steam-1", "purchase")])
        self.sql("CREATE GAME METRICS WITH (funnel = 'login, purchase')")
        self.assertEqual(self.sql("SELECT sum(new_players)::bigint FROM daily_players"), [[1]])
        self.assertEqual(self.sql("SELECT players FROM funnel ORDER BY step"), [[1], [1]])

    def test_open_takes_the_player(self) -> None:
        self.play(record("match"), "drain", player_id="ann")
        run = self.play(record("match"), "drain", player_id="bob")

        self.assertEqual(run.results()[0]["player_id"], "bob")
        self.assertEqual(self.history(), [(player, name) for player in ("ann", "bob") for name in ("login", "match")])
        run = self.start(player_id="x" * 257)
        self.assertNotEqual(run.exit_status(), 0)
        self.assertEqual([line["error"] for line in run.lines("error")], ["invalid_argument"])

    def test_a_prompt_login_on_the_device_of_another_player_counts_only_the_new_one(self) -> None:
        self.play(login("ann"), "flush", "drain", send_interval_ms=NEVER_MS)
        self.play(login("bob"), "flush", "drain", send_interval_ms=NEVER_MS)
        self.play("logout", login("cy"), "flush", "drain", send_interval_ms=NEVER_MS)
        self.assertEqual(self.history(), [("ann", "login"), ("bob", "login"), ("cy", "login")])

    def test_a_prompt_login_needs_no_alias(self) -> None:
        # The anonymous id is new after an installation, a logout, a logout in an earlier run, and an opt-in.
        signed_in: list[Command] = [login("ann", self.token("ann")), record("match"), "flush", "drain"]
        first = self.play(*signed_in, "logout", *signed_in, "logout", "flush", "drain", send_interval_ms=NEVER_MS)
        second = self.play(*signed_in, "opt_out", "opt_in", *signed_in, sleep(500), send_interval_ms=NEVER_MS)

        self.assertEqual([self.merges(), first.lines("error"), second.lines("error")], [[], [], []])
        self.assertEqual(self.sessions(), [("ann", 3), ("ann", 3), ("ann", 2), ("ann", 2)])

    def test_a_guest_who_records_nothing_is_counted(self) -> None:
        run = self.play("drain")
        self.assertEqual(self.history(), [(anonymous_id(run), "login")])

    def test_an_erased_player_who_signs_out_stays_erased(self) -> None:
        self.check_erasure(tokens=[])

    def test_an_erased_player_stays_erased_if_the_game_only_passes_a_token_to_login(self) -> None:
        self.check_erasure(tokens=None)

    def check_erasure(self, tokens: list[str] | None) -> None:
        signed_in = login("ann", self.token("ann"))
        self.play(signed_in, record("match"), "drain", tokens=tokens)
        self.cluster.cli("forget", "--game", self.game, "ann")

        # The next run has no token, and delivers the oldest segments first.
        self.play_offline(signed_in, record("account_deleted"), "logout", record("guest"), tokens=tokens)
        run = self.start(record("later"), tokens=tokens)
        run.wait(lambda: self.events("later"), "the guest's events")
        self.assertEqual(self.history(), [(anonymous_id(run), name) for name in ("login", "guest", "login", "later")])


class PlayTime(GameTest):
    def minutes(self) -> list[int]:
        """Delivers the queue, and returns the length of each session before that run's."""
        self.play("flush", "drain")
        self.sql("CREATE GAME METRICS")
        rows = self.sql("SELECT extract(epoch FROM ended - started)::float8 FROM sessions ORDER BY started")
        return [round(seconds / 60) for (seconds,) in rows[:-1]]

    def test_a_match_without_events_is_one_session(self) -> None:
        # Only the client's own timer sees this step, and the session has no logout that would bridge the gap.
        match: list[Command] = [record("match_start"), clock(-20 * MINUTE_MS), sleep(2500), clock(0)]
        self.play_offline(*match, record("match_end"), skew_ms=-40 * MINUTE_MS)

        self.assertEqual(self.minutes(), [40])
        self.assertEqual([event["properties"].get("idle") for event in self.events("pause")], [True])

    def test_sleep_the_background_and_an_abandoned_game_are_not_play_time(self) -> None:
        start_ms = -400 * MINUTE_MS
        asleep: list[Command] = [record("first"), clock(start_ms + 40 * MINUTE_MS), record("second")]
        hidden: list[Command] = ["pause", *play_silently(start_ms + 40 * MINUTE_MS, 40), "resume", record("third")]
        abandoned = [*play_silently(start_ms + 80 * MINUTE_MS, 130), record("fourth")]
        played: list[Command] = [*play_silently(start_ms + 210 * MINUTE_MS, 110), "pause"]
        self.play_offline(*asleep, *hidden, *abandoned, *played, skew_ms=start_ms)

        self.assertEqual(self.minutes(), [0, 0, 0, 110])
