"""The scenarios of a game client in a browser: several tabs, and the lifecycle of a page."""

from game_fixture import Command, GameTest, Json
from game_scenarios import DAY_MS, NEVER_MS, anonymous_id, login, noisy_events, now_ms, record, sleep


def select_tab(index: int) -> Json:
    return {"op": "select_tab", "tab": index}


class Browser(GameTest):
    def test_tabs_share_an_id_and_store_each_event_once(self) -> None:
        turns: list[Command] = [select_tab(0), record("first", 400), select_tab(1), record("second", 400)]
        run = self.start("new_tab", *turns, "drain", select_tab(0), "drain")
        run.results()

        self.assertEqual([self.numbers("first"), self.numbers("second")], [list(range(400))] * 2)
        self.assertEqual({player for player, _ in self.history()}, {anonymous_id(run)})
        self.assertEqual(len({event["properties"]["session_id"] for event in self.events()}), 2)
        self.assertEqual(run.lines("error"), [])
        # Only one tab sends at a time, so no event is sent twice.
        sent = [event["event_id"] for exchange in self.relay.exchanges for event in exchange.events]
        self.assertEqual(len(sent), len(set(sent)))

    def test_a_closing_tab_delivers_its_last_events(self) -> None:
        # Five events are in IndexedDB, two are in the buffer, and one is recorded while the page closes.
        farewell = record("farewell") | {"op": "record_at_pagehide"}
        script: list[Command] = ["flush", "drain", farewell, record("written", 5), sleep(2000), record("buffered", 2)]
        run = self.start(*script, "close_tab", send_interval_ms=NEVER_MS)
        run.results()
        types = ["login", *["written"] * 5, *["buffered"] * 2, "farewell", "pause"]
        run.wait(lambda: sorted(name for _, name in self.history()) == sorted(types), "the events of the closed tab")

    def test_a_later_visit_repeats_a_closing_request_and_its_events_are_stored_once(self) -> None:
        later = {"op": "new_tab", "skew_ms": 2 * DAY_MS}
        self.play("flush", "drain", record("last"), "close_tab", later, "flush", "drain", send_interval_ms=NEVER_MS)
        sent = [event["event_type"] for exchange in self.relay.exchanges for event in exchange.events]
        self.assertEqual([sent.count("last"), len(self.events("last"))], [2, 1])

    def test_a_failed_closing_request_is_repeated_after_the_event_id_window(self) -> None:
        later = {"op": "new_tab", "skew_ms": 40 * DAY_MS}
        script: list[Command] = ["flush", "drain", sleep(3000), record("last"), "close_tab", later, "flush", "drain"]
        run = self.start(*script, send_interval_ms=NEVER_MS)
        run.wait(lambda: self.events("login"), "the first delivery")
        # Only the later visit reaches the node.
        self.relay.sent_at_ms_min = now_ms() + DAY_MS
        run.results()

        attempts = [sent for sent in self.relay.exchanges if any(e["event_type"] == "last" for e in sent.events)]
        self.assertEqual([{attempt.status for attempt in attempts}, len(self.events("last"))], [{0, 200}, 1])

    def test_a_failed_closing_request_is_repeated_by_the_next_visit(self) -> None:
        script: list[Command] = ["flush", "drain", sleep(3000), record("last"), "close_tab", "new_tab"]
        run = self.start(*script, send_interval_ms=NEVER_MS)
        run.wait(lambda: self.events("login"), "the first delivery")
        self.relay.mode = "offline"
        run.results()
        self.relay.mode = "online"
        run.wait(lambda: self.events("last"), "the event of the closed tab")

    def test_a_413_that_the_page_may_read_gives_smaller_batches(self) -> None:
        self.relay.body_bytes_max = 8 << 10
        self.relay.refusal_headers.append(("Access-Control-Allow-Origin", "*"))
        run = self.play(*noisy_events(), "flush", "drain", send_interval_ms=NEVER_MS)
        self.assertEqual([self.numbers("step"), run.errors("unavailable")], [list(range(100)), []])

    def test_a_hidden_tab_records_a_pause_and_delivers(self) -> None:
        run = self.start("flush", "drain", "new_tab", "flush", "drain", send_interval_ms=NEVER_MS)
        run.wait(lambda: self.events("pause"), "the pause of the first tab")
        first_login = self.events("login")[0]
        self.assertEqual([event["properties"] for event in self.events("pause")], [first_login["properties"]])

    def test_a_login_and_an_opt_out_reach_the_other_tabs(self) -> None:
        # The first tab stays hidden and idle, so only a message can inform it.
        in_first: list[Command] = [select_tab(0) | {"is_hidden": True}, "wait_for_ids"]
        script: list[Command] = ["flush", "new_tab", "flush", login("ann"), *in_first, select_tab(1), "opt_out"]
        results = self.play(*script, *in_first, record("secret"), send_interval_ms=NEVER_MS).results()
        self.assertEqual(results[6]["player_id"], "ann")
        self.assertEqual([results[-1]["is_opted_out"], results[-1]["accepted"]], [True, 0])

    def test_a_page_that_closes_or_navigates_loses_no_event(self) -> None:
        farewell = record("farewell", 2) | {"op": "record_at_pagehide"}
        closing: list[Command] = ["new_tab", farewell, record("closed", 5), "close_tab"]
        leaving: list[Command] = [select_tab(0), record("left", 5), login("ann"), "navigate"]
        result = self.play(*closing, *leaving, "flush", "drain", send_interval_ms=NEVER_MS).results()[-1]

        self.assertEqual([self.numbers(name) for name in ("closed", "left")], [list(range(5))] * 2)
        self.assertEqual(self.numbers("farewell"), [0, 1])
        self.assertEqual([len(self.events("login")), result["player_id"], result["spills"]], [3, "ann", 0])

    def test_a_page_from_the_back_forward_cache_continues_its_session(self) -> None:
        self.play(record("before", 3), "navigate", "back", record("after", 3), "flush", "drain")
        self.assertEqual([self.numbers("before"), self.numbers("after")], [[0, 1, 2]] * 2)
        events = self.events("before") + self.events("after")
        self.assertEqual(len({event["properties"]["session_id"] for event in events}), 1)

    def test_a_new_tab_keeps_the_clock_offset_of_an_open_one(self) -> None:
        # The first tab's clock is set back by a day, and both tabs then see the same device clock.
        set_back = {"op": "clock", "skew_ms": -DAY_MS}
        run = self.start(set_back, record("first"), "drain", {"op": "new_tab", "skew_ms": -DAY_MS}, "drain")
        run.results()
        # Each tab may send the other's events, so their times must come from one clock.
        times = [event["event_time_ms"] for exchange in self.relay.exchanges for event in exchange.events]
        self.assertLess(max(times) - min(times), DAY_MS // 2)
        self.assertEqual(len(self.events("login")), 2)

    def test_cleared_site_data_starts_a_new_anonymous_id(self) -> None:
        run = self.play("drain", "clear_site_data", "wait_for_ids", record("after"), "drain")
        new_id = run.results()[-1]["anonymous_id"]
        self.assertEqual(self.history(), [(anonymous_id(run), "login"), (new_id, "login"), (new_id, "after")])
        self.assertNotEqual(new_id, anonymous_id(run))
