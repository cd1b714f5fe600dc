"""The scenarios that every game client passes. docs/backends/game-clients.md specifies the behaviour."""

import itertools
import json
import random
import time
from typing import Any

from game_fixture import BUILD, Command, GameTest, Json, Run

MINUTE_MS = 60_000
DAY_MS = 24 * 60 * MINUTE_MS
SEGMENT_BYTES_MAX = 64 << 10
COMPRESSED_BYTES_MIN = 1 << 10
# With this interval, only `open` and the script start deliveries.
NEVER_MS = DAY_MS


def record(event_type: str, count: int | None = None, **properties: Any) -> Json:
    return {"op": "record", "type": event_type, "properties": properties} | ({"count": count} if count else {})


def login(player_id: str, token: str | None = None) -> Json:
    return {"op": "login", "player_id": player_id} | ({"token": token} if token else {})


def clock(skew_ms: int) -> Json:
    return {"op": "clock", "skew_ms": skew_ms}


def sleep(ms: int) -> Json:
    return {"op": "sleep", "ms": ms}


def anonymous_id(run: Run) -> str:
    """Returns the anonymous id that a run had when it opened the client."""
    return str(run.results()[0]["anonymous_id"])


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def noisy_events() -> list[Command]:
    """Returns 100 events of the type `step` around one of 16 KB. Compression shrinks them by only a half."""
    noise = random.Random(1)
    steps: list[Command] = [record("step", i=i, noise=noise.randbytes(200).hex()) for i in range(100)]
    return [*steps[:50], record("huge", noise=noise.randbytes(8100).hex()), *steps[50:]]


class Sessions(GameTest):
    def test_the_sample_game_is_killed_offline_and_stores_each_event_once(self) -> None:
        self.relay.mode = "offline"
        self.start_sample().kill()
        self.assertEqual(self.events(), [])

        # The node stores the first batch, and the client has to send it again.
        self.relay.mode = "lossy"
        run = self.start_sample()
        run.wait(self.events, "a batch whose response is lost")
        self.relay.mode = "online"
        run.wait(lambda: len(self.events("level_complete")) >= 6, "the events of both runs")
        run.kill()

        levels = [(event_type, level) for level in (1, 2, 3) for event_type in ("level_start", "level_complete")]
        events = self.events()
        stored = [(event["type"], event["properties"].get("level")) for event in events]
        self.assertEqual(stored, [("login", None), *levels] * 2)
        self.assertEqual(self.sessions(), [(events[0]["player_id"], 7)] * 2)
        self.assertEqual(self.sql("SELECT max(players), sum(new_players)::bigint FROM daily_players"), [[1, 1]])
        self._check_console(events)

    def _check_console(self, events: list[Json]) -> None:
        """Requires that the console shows the sample game's player, with both sessions and each event once."""
        player_id = events[0]["player_id"]
        console = self.open_console()
        console.visit("overview")
        self.assertEqual(console.tile("Daily actives"), "1")

        console.visit("players", id=player_id)
        timeline = [(event_type, json.loads(properties)) for _, event_type, properties in console.table("Timeline")]
        self.assertEqual(timeline, [(event["type"], event["properties"]) for event in reversed(events)])
        self.assertEqual(len({properties["session_id"] for _, properties in timeline}), 2)

        console.visit("sql", query="SELECT player_id, events FROM sessions")
        console.click(".workbench button.primary")
        self.assertEqual(console.table("Result"), [[player_id, "7"]] * 2)

    def test_events_have_their_own_and_the_automatic_properties(self) -> None:
        properties: Json = {"text": 'a "b" \\ \n\t é 剣 \' %s {x}', "level": -7, "ratio": 0.25, "won": True, 'é"': ""}
        run = self.start(record("a b/é", **properties), record("own", platform="arcade"), "drain", "close")
        self.assertEqual(run.exit_status(), 0)

        device = anonymous_id(run)
        self.assertRegex(device, r"^device-[0-9a-f]{32}$")
        # `close` has two seconds, which a busy machine can miss. The next run then delivers the logout.
        self.play("drain")
        self.assertEqual(self.history(), [(device, name) for name in ("login", "a b/é", "own", "logout", "login")])
        start, first, own, end, restart = (event["properties"] for event in self.events())
        self.assertEqual(sorted(start), ["build", "locale", "platform", "session_id"])
        self.assertEqual(start["build"], BUILD)
        self.assertRegex(start["platform"], r"^(linux|web)$")
        self.assertRegex(start["locale"], r"^[a-z]{2,3}(-[A-Za-z0-9]+)*$")
        self.assertRegex(start["session_id"], r"^[0-9a-f]{32}$")
        self.assertEqual([first, own, end], [start | properties, start | {"platform": "arcade"}, start])
        self.assertNotEqual(restart["session_id"], start["session_id"])
        self.assertEqual(run.lines("error"), [])

    def test_a_session_survives_a_short_pause_but_not_a_long_one(self) -> None:
        # The first login is a batch of its own, and its corrected time includes that batch's latency.
        short: list[Command] = ["flush", sleep(2000), "pause", clock(29 * MINUTE_MS), "resume", record("same")]
        long: list[Command] = ["pause", clock(60 * MINUTE_MS), "resume", record("next")]
        # The device has slept and the session has expired, so the last pause records nothing.
        device = anonymous_id(self.play_offline(*short, *long, clock(91 * MINUTE_MS), "pause"))
        self.play("drain", skew_ms=91 * MINUTE_MS)

        types = ["login", "pause", "same", "pause", "login", "next", "login"]
        self.assertEqual(self.history(), [(device, name) for name in types])
        ids = [event["properties"]["session_id"] for event in self.events()]
        self.assertEqual([len(list(group)) for _, group in itertools.groupby(ids)], [4, 2, 1])
        self.assertEqual(self.sessions(), [(device, 4), (device, 2), (device, 1)])

    def test_an_opt_out_clears_everything_and_lasts(self) -> None:
        before: list[Command] = [record("secret"), login("ann-secret"), record("secret"), "flush", record("secret")]
        self.relay.mode = "offline"
        run = self.play(*before, "opt_out", record("secret"), "flush")
        old_id = anonymous_id(run)
        self.assertEqual(run.results()[-2]["accepted"], 0)
        if self.client.has_files:
            self.assertNotRegex(self.device_bytes(), b"secret|device-")

        results = self.play(login("bob"), record("secret"), "pause", "resume", "drain", sleep(1000)).results()
        for result in results:
            self.assertTrue(result["is_opted_out"] and not result["anonymous_id"] and not result["player_id"], result)
        # Only the first run may have tried to send anything.
        sent = [event for exchange in self.relay.exchanges for event in exchange.events]
        self.assertLessEqual({event["player_id"] for event in sent}, {old_id, "ann-secret"})

        self.relay.mode = "online"
        new_id = self.play("opt_in", record("back"), "drain").results()[-1]["anonymous_id"]
        self.assertNotEqual(new_id, old_id)
        self.assertEqual(self.history(), [(new_id, "login"), (new_id, "back")])


class Delivery(GameTest):
    def test_events_are_batched_and_compressed(self) -> None:
        self.play(record("step", 2000), "flush", "drain", send_interval_ms=NEVER_MS)

        self.assertEqual(self.numbers("step"), list(range(2000)))
        self.assertLess(len(self.relay.exchanges), 30)
        for exchange in self.relay.exchanges:
            self.assertLessEqual(len(exchange.body), SEGMENT_BYTES_MAX)
            if len(exchange.body) >= COMPRESSED_BYTES_MIN:
                self.assertEqual(exchange.headers.get("content-encoding"), "gzip")

    def test_lost_responses_and_a_kill_store_each_event_once(self) -> None:
        self.play_offline(record("step", 600))
        self.relay.mode = "lossy"
        run = self.start()
        run.wait(lambda: sum(exchange.status == 200 for exchange in self.relay.exchanges) >= 2, "two lost responses")
        run.kill()

        self.relay.mode = "online"
        self.play("drain")
        self.assertEqual(self.numbers("step"), list(range(600)))

    def test_a_captive_portal_loses_nothing_and_the_client_backs_off(self) -> None:
        self.relay.mode = "portal"
        run = self.start(record("step", 5), "drain")
        run.wait(lambda: len(self.relay.exchanges) >= 3, "three attempts")
        self.relay.mode = "online"
        run.results()

        self.assertEqual([len(self.events("login")), self.numbers("step")], [1, list(range(5))])
        first, second, third = (exchange.arrived_seconds for exchange in self.relay.exchanges[:3])
        self.assertGreater(second - first, 0.45)
        self.assertGreater(third - second, 0.95)
        self.assertEqual([(error["error"], error["events"]) for error in run.lines("error")], [("unavailable", 0)])

    def test_a_proxy_with_a_small_limit_gets_smaller_batches(self) -> None:
        self.relay.body_bytes_max = 8 << 10
        run = self.start(*noisy_events(), "flush", "drain", send_interval_ms=NEVER_MS)
        run.results()
        run.wait(lambda: run.errors("rejected"), "the report of the event that fits in no request")

        self.assertEqual([self.numbers("step"), self.events("huge"), run.lost("rejected")], [list(range(100)), [], 1])
        sent = [event["event_id"] for exchange in self.relay.exchanges for event in exchange.events]
        self.assertEqual(len(sent), len(set(sent)))

    def test_a_rate_limit_delays_the_next_request(self) -> None:
        device = anonymous_id(self.play_offline(record("menu"), login("ann"), record("step", 500)))
        token = self.token("ann", device, operations_per_second=50)
        self.relay.exchanges.clear()
        self.play("drain", tokens=[token], ingest_key=None)

        self.assertEqual(self.numbers("step"), list(range(500)))
        limited = [pair for pair in itertools.pairwise(self.relay.exchanges) if pair[0].status == 429]
        self.assertTrue(limited)
        for refused, following in limited:
            delay_seconds = json.loads(refused.response)["error"]["retry_after_ms"] / 1000
            self.assertGreater(following.arrived_seconds - refused.arrived_seconds, delay_seconds - 0.05)

    def test_a_rejected_event_is_reported_and_blocks_no_other(self) -> None:
        self.sql("CREATE EVENT TYPE purchase (price bigint NOT NULL MIN 0)")
        self.sql("ALTER INGEST SET (on_violation = reject, on_unknown_type = allow)")
        run = self.start(*(record("purchase", price=price) for price in (1, -2, 3)), "drain", record("later"), "drain")
        run.results()
        run.wait(lambda: run.errors("rejected"), "the report")

        self.assertEqual([event["properties"]["price"] for event in self.events("purchase")], [1, 3])
        self.assertEqual([len(self.events("later")), run.lost("rejected")], [1, 1])
        self.assertIn("price", run.errors("rejected")[0]["message"])

    def test_invalid_calls_are_reported_and_do_nothing(self) -> None:
        invalid = [record(""), record("é" * 129), record("galoo.rollback"), record("big", text="x" * (16 << 10))]
        logins = [login(""), login("x" * 257), login("ann", "two\r\nlines")]
        run = self.start(*invalid, *logins, record("é" * 128, text="x" * 16_000), "drain")
        results = run.results()
        run.wait(lambda: len(run.errors("invalid_argument")) == 7, "seven reports")

        self.assertEqual([result["accepted"] for result in results if result["done"] == "record"], [0, 0, 0, 0, 1])
        self.assertEqual(run.lost("invalid_argument"), 4)
        self.assertEqual(self.history(), [(anonymous_id(run), "login"), (anonymous_id(run), "é" * 128)])

    def test_nan_loses_only_its_property(self) -> None:
        run = self.start(record("purchase", price=499) | {"nan": "discount"}, "drain")
        self.assertEqual(run.results()[1]["accepted"], 1)
        run.wait(lambda: run.errors("invalid_argument"), "the report")

        (purchase,) = self.events("purchase")
        self.assertEqual([purchase["properties"][name] for name in ("price", "discount")], [499, None])
        self.assertEqual(run.lost("invalid_argument"), 0)

    def test_an_invalid_option_fails_the_start(self) -> None:
        for options in ({"game": "Not/a game"}, {"queue_bytes_max": 1000}):
            run = self.start(**options)
            self.assertNotEqual(run.exit_status(), 0)
            self.assertEqual([line["error"] for line in run.lines("error")], ["invalid_argument"])

    def test_a_wrong_key_keeps_the_events(self) -> None:
        run = self.start(record("step", 5), "flush", ingest_key="wrong")
        run.results()
        run.wait(lambda: run.errors("denied"), "the report")
        run.kill()

        self.play("drain")
        self.assertEqual(self.numbers("step"), list(range(5)))


class Queue(GameTest):
    def test_events_reach_the_disk_without_a_flush(self) -> None:
        # After the first delivery, no other one starts, so only the periodic write can save the event.
        run = self.start("flush", "drain", sleep(1500), record("unflushed"), send_interval_ms=NEVER_MS)
        run.results()
        run.wait(lambda: b'"unflushed"' in self.device_bytes(), "the event in a file")
        # A database may still have to commit the bytes that it has written.
        time.sleep(1)
        run.kill()

        self.play("drain")
        self.assertEqual(len(self.events("unflushed")), 1)

    def test_a_full_queue_drops_its_oldest_events(self) -> None:
        bytes_max = 256 << 10
        self.relay.mode = "offline"
        run = self.start(record("step", 1000, padding="x" * 700), "flush", sleep(1000), queue_bytes_max=bytes_max)
        run.results()
        run.wait(lambda: run.errors("queue_full"), "the report")
        run.kill()
        if self.client.has_files:
            self.assertLessEqual(sum(path.stat().st_size for path in self.device.rglob("*.queue")), bytes_max)

        self.relay.mode = "online"
        self.play("drain")
        kept = self.numbers("step")
        # An event has about 1,000 bytes, and the queue drops whole segments.
        self.assertTrue(170 <= len(kept) <= 280, len(kept))
        self.assertEqual(kept, list(range(1000 - len(kept), 1000)))
        # The first run's login is the oldest event.
        self.assertEqual(run.lost("queue_full"), 1 + 1000 - len(kept))

    def test_a_torn_or_corrupt_line_loses_only_its_event(self) -> None:
        if not self.client.has_files:
            self.skipTest("the queue is in a transactional database")
        self.play_offline(record("step", 5), record("flipped", gold=1111), record("step_after", 5), record("torn"))
        for path in self.device.rglob("*.queue"):
            # The changed line is still valid JSON, so only its checksum reveals the change.
            content = path.read_bytes().replace(b'"flipped"', b'"flopped"')
            path.write_bytes(content[:-20] if b'"torn"' in content else content)

        run = self.start(record("next", 5), "drain")
        run.results()
        run.wait(lambda: run.lost("corrupt") >= 2, "the reports")
        self.assertEqual({name for _, name in self.history()}, {"login", "step", "step_after", "next"})
        self.assertEqual([self.numbers(name) for name in ("step", "step_after", "next")], [list(range(5))] * 3)
        self.assertEqual(run.lost("corrupt"), 2)

    def test_a_corrupt_state_and_a_segment_of_garbage_keep_the_other_events(self) -> None:
        if not self.client.has_files:
            self.skipTest("the queue is in a transactional database")
        old_id = anonymous_id(self.play_offline(record("step")))
        (state,) = self.device.rglob("state.v1")
        state.write_bytes(bytes(100))
        state.with_name("0000000900.v1.queue").write_bytes(bytes(range(256)) * 4)
        state.with_name("0000000901.v1.queue").touch()

        run = self.start("drain")
        new_id = anonymous_id(run)
        run.wait(lambda: run.errors("corrupt"), "the report")
        self.assertNotEqual(new_id, old_id)
        self.assertEqual(self.history(), [(old_id, "login"), (old_id, "step"), (new_id, "login")])


class Copies(GameTest):
    """Two processes of a game on one device. game_browser.py has the scenarios of several tabs."""

    def setUp(self) -> None:
        if not self.client.has_files:
            self.skipTest("the copies of a page are tabs")
        super().setUp()

    def test_two_copies_record_for_one_id_and_a_later_run_delivers_for_both(self) -> None:
        self.relay.mode = "offline"
        first = self.start(record("first", 5), "flush")
        device = anonymous_id(first)
        second = self.play(record("second", 5), "flush")
        first.kill()
        self.assertEqual(anonymous_id(second), device)

        self.relay.mode = "online"
        run = self.play("drain")
        self.assertEqual([self.numbers("first"), self.numbers("second")], [list(range(5))] * 2)
        self.assertEqual([{player for player, _ in self.history()}, run.lines("error")], [{device}, []])

    def test_two_copies_deliver_at_once(self) -> None:
        steps: list[Command] = [command for i in range(20) for command in (record("first", i=i), sleep(100))]
        first = self.start("flush", *steps, "drain", player_id="ann")
        first.wait(lambda: self.events("first"), "the first copy's events")
        second = self.start(record("second", 5), "drain")
        first.results()
        second.results()

        self.assertEqual([self.numbers("first"), self.numbers("second")], [list(range(20)), list(range(5))])
        self.assertEqual({player for player, _ in self.history()}, {"ann"})
        self.assertEqual(first.lines("error") + second.lines("error"), [])

    def test_an_opt_out_in_one_copy_reaches_the_other(self) -> None:
        self.relay.mode = "offline"
        steps: list[Command] = [command for _ in range(600) for command in (record("secret"), sleep(200))]
        first = self.start("flush", *steps)
        first.wait(lambda: len(first.lines("done")) > 3, "the first copy's events")
        self.play(record("secret"), "flush", "opt_out")
        first.wait(lambda: first.lines("done")[-1]["is_opted_out"], "the opt-out of the first copy")
        first.wait(lambda: b"secret" not in self.device_bytes(), "the deletion of the events")
        first.kill()
        self.assertTrue(self.play().results()[0]["is_opted_out"])


class Clocks(GameTest):
    def setUp(self) -> None:
        super().setUp()
        self.started_ms = now_ms()

    def check_times(self, *types: str) -> None:
        """Requires that exactly these events are stored, with times during the scenario."""
        events = self.events()
        self.assertCountEqual([event["type"] for event in events], types)
        for event in events:
            self.assertTrue(self.started_ms - 1000 <= event["time_ms"] <= now_ms() + 1000, event)

    def test_a_clock_that_is_days_ahead_is_corrected(self) -> None:
        self.play_offline(record("offline"), skew_ms=3 * DAY_MS)
        self.play("drain", skew_ms=3 * DAY_MS)
        self.check_times("login", "offline", "login")

    def test_a_clock_in_1970_is_corrected(self) -> None:
        # The node rejects the times of this month, which look like seconds.
        self.play(record("early"), "drain", skew_ms=40 * DAY_MS - now_ms())
        self.check_times("login", "early")

    def test_a_clock_that_is_set_back_during_a_run_is_corrected(self) -> None:
        self.play_offline(record("before"), clock(-DAY_MS), record("after"), skew_ms=DAY_MS)
        self.play("drain", skew_ms=-DAY_MS)
        self.check_times("login", "before", "after", "login")

    def test_a_clock_that_jumps_years_ahead_during_a_run_is_corrected(self) -> None:
        self.play_offline(record("before"), clock(0), record("after"), skew_ms=-3000 * DAY_MS)
        self.play("drain")
        self.check_times("login", "before", "after", "login")

    def test_a_clock_that_is_moved_ahead_while_online_is_corrected(self) -> None:
        first: list[Command] = [record("unsent"), clock(7 * DAY_MS), record("after"), "flush", "drain"]
        second: list[Command] = [record("unsent"), clock(8 * DAY_MS), "flush", "drain"]
        # The first change precedes all responses, and the second one follows some.
        self.play(login("ann", self.token("ann")), "drain", send_interval_ms=NEVER_MS)
        self.play(*first, *second, send_interval_ms=NEVER_MS, tokens=[self.token("ann")])
        self.check_times("login", "login", "unsent", "login", "after", "unsent")

    def test_sleep_with_a_wrong_clock_is_not_taken_for_a_change_of_the_clock(self) -> None:
        # The device's clock is a day ahead throughout, and the first event is two hours old when it wakes.
        script: list[Command] = [record("old"), clock(DAY_MS), "flush", "drain"]
        self.play(*script, skew_ms=DAY_MS - 120 * MINUTE_MS, send_interval_ms=NEVER_MS)
        (event,) = self.events("old")
        self.assertTrue(self.started_ms - 1000 <= event["time_ms"] + 120 * MINUTE_MS <= now_ms() + 1000, event)

    def test_a_clock_that_is_set_back_between_runs_dates_no_event_in_the_future(self) -> None:
        self.play_offline(record("before"), skew_ms=3 * DAY_MS)
        self.play("drain")
        self.check_times("login", "before", "login")

    def test_days_offline_keep_the_times_of_a_correct_clock(self) -> None:
        self.play_offline(record("old"), skew_ms=-5 * DAY_MS)
        self.play("drain")
        (event,) = self.events("old")
        self.assertTrue(self.started_ms - 1000 <= event["time_ms"] + 5 * DAY_MS <= now_ms(), event)


class Players(GameTest):
    def wait_for_players(self, run: Run, *players: str) -> None:
        """Waits for the end of the script, and until the stored events belong to exactly these players."""
        run.results()
        run.wait(lambda: {player for player, _ in self.history()} == set(players), f"only the players {players}")

    def credentials(self, player_id: str) -> set[str]:
        """Returns the credentials with which the node has accepted a player's events."""
        accepted = [exchange for exchange in self.relay.exchanges if exchange.status == 200 and exchange.events]
        return {exchange.credential for exchange in accepted if exchange.events[0]["player_id"] == player_id}

    def test_a_login_merges_the_anonymous_id_and_continues_the_session(self) -> None:
        device = anonymous_id(self.play(record("tutorial"), "drain"))
        token = self.token("ann", device)
        run = self.start(record("menu"), login("ann", token), record("match"), "drain")
        self.wait_for_players(run, "ann")

        self.assertEqual([name for _, name in self.history()], ["login", "tutorial", "login", "menu", "match"])
        self.assertEqual(self.sessions(), [("ann", 2), ("ann", 3)])
        self.assertEqual(self.credentials("ann"), {token})
        self.assertEqual(run.lines("error"), [])

    def test_a_login_and_its_merge_survive_a_kill_without_an_ingest_key(self) -> None:
        first = self.play_offline(record("menu"), login("ann", "gp_secret"), record("match"), ingest_key=None)
        device = anonymous_id(first)
        if self.client.has_files:
            self.assertNotIn(b"gp_secret", self.device_bytes())

        run = self.start("drain", ingest_key=None, tokens=[self.token("ann", device)])
        self.wait_for_players(run, "ann")
        self.assertEqual(run.results()[0]["player_id"], "ann")
        self.assertEqual(run.lines("token_needed"), [{"token_needed": "ann", "anonymous_id": device}])
        self.assertEqual([name for _, name in self.history()], ["login", "menu", "match", "login"])

    def test_an_expired_token_is_replaced(self) -> None:
        device = anonymous_id(self.play("drain"))
        expired = self.token("ann", device, ttl_ms=1000)
        time.sleep(1.5)
        fresh = self.token("ann", device)
        run = self.start(login("ann", expired), record("step", 5), "drain", tokens=[fresh])
        self.wait_for_players(run, "ann")

        self.assertEqual(self.numbers("step"), list(range(5)))
        self.assertEqual(
            [exchange.credential for exchange in self.relay.exchanges if exchange.status == 401], [expired]
        )
        self.assertEqual(self.credentials("ann"), {fresh})
        self.assertEqual(len(run.lines("token_needed")), 1)

    def test_a_logout_separates_the_players_of_a_device(self) -> None:
        device = anonymous_id(self.play("drain"))
        ann = self.token("ann", device)
        run = self.start(login("ann", ann), record("first"), "logout", record("guest"), "drain")
        guest = run.results()[-1]["anonymous_id"]
        self.assertNotEqual(guest, device)
        self.wait_for_players(run, "ann", guest)
        run.kill()

        run = self.start(login("bob", self.token("bob", guest)), record("second"), "drain")
        self.wait_for_players(run, "ann", "bob")
        of_ann = [("ann", name) for name in ("login", "login", "first", "logout")]
        self.assertEqual(self.history(), of_ann + [("bob", name) for name in ("login", "guest", "login", "second")])

    def test_the_events_of_an_earlier_player_wait_and_block_no_others(self) -> None:
        script = [record("guest"), login("ann"), record("of_ann"), login("bob"), record("of_bob")]
        first = self.play_offline(*script, ingest_key=None)
        of_ann, of_bob = anonymous_id(first), first.results()[-1]["anonymous_id"]
        run = self.start(ingest_key=None, tokens=[self.token("bob", of_bob)])
        run.wait(lambda: self.events("of_bob"), "the events of bob")
        self.wait_for_players(run, "bob")
        run.kill()

        run = self.start(login("ann", self.token("ann", of_ann)), ingest_key=None)
        expected = [("ann", name) for name in ("login", "guest", "of_ann", "logout")]
        run.wait(lambda: self.history()[:4] == expected, "her events")
        for exchange in self.relay.exchanges:
            self.assertLessEqual(len({event["player_id"] for event in exchange.events}), 1)

    def test_a_token_without_the_anonymous_id_blocks_and_loses_nothing(self) -> None:
        run = self.start(record("menu"), login("ann", self.token("ann")), record("match"), "flush", ingest_key=None)
        device = anonymous_id(run)
        run.wait(lambda: self.events("match") and run.errors("denied"), "the player's event and the report")
        run.kill()
        self.assertEqual([exchange.status for exchange in self.relay.exchanges].count(403), 1)

        run = self.start("drain", ingest_key=None, tokens=[self.token("ann", device)])
        self.wait_for_players(run, "ann")
        self.assertEqual([name for _, name in self.history()], ["login", "menu", "match", "login"])

    def test_a_login_without_a_token_uses_the_ingest_key(self) -> None:
        player = 'ann/"é"'
        device = anonymous_id(self.play(record("menu"), login(player), record("match"), "drain"))
        self.assertEqual(self.history(), [(device, "login"), (device, "menu"), (player, "match")])
        self.assertEqual(self.credentials(player), {self.ingest_key})


class SecureMode(GameTest):
    def test_a_secure_node_needs_its_ca_and_accepts_a_key_and_a_token(self) -> None:
        url = f"https://localhost:{self.cluster.nodes[0].ports['ingest']}"
        run = self.start(record("untrusted"), "flush", url=url)
        device = anonymous_id(run)
        run.wait(lambda: run.errors("unavailable"), "the report of the unknown certificate")
        run.kill()
        self.assertEqual(self.events(), [])

        script: list[Command] = ["drain", login("ann", self.token("ann", device)), record("match"), "drain"]
        run = self.start(*script, url=url, ca_file=str(self.cluster.ca_file))
        run.results()
        expected = [("ann", name) for name in ("login", "untrusted", "login", "match")]
        run.wait(lambda: self.history() == expected, "the merged events")
