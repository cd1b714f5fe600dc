"""The scenarios of small operations, large rows, indexes, entities, changes, jobs, partitions and player tokens."""

import time
from typing import Any

from drivers import Driver
from scenarios import Scenarios, event, op, tag, untag, write

from galoo_nodes import wait_until


def values(cells: dict[str, Any]) -> dict[str, Any]:
    return {cell: untag(value) for cell, value in cells.items()}


class DataModel(Scenarios):
    """Adds to the inherited tests, so that all share one game and one driver. Every test uses its own families."""

    def pages(self, operation: str, member: str, **fields: Any) -> list[list[Any]]:
        """Follows the cursor of an operation, and returns `member` of each page."""
        results = [self.driver.ok(operation, **fields)]
        while cursor := results[-1].get("cursor"):
            results.append(self.driver.ok(operation, cursor=cursor, **fields))
        return [result[member] for result in results]

    def check_drop(self, kind: str, name: str) -> None:
        self.assertIn(name, self.driver.ok("list", kind=kind))
        for existed in (True, False):
            self.assertEqual(self.driver.ok("drop", kind=kind, name=name), {"dropped": existed})
        self.assertNotIn(name, self.driver.ok("list", kind=kind))

    def test_clamps_extremes_and_patches(self) -> None:
        mutations = [op("increment", "small:energy", 70, ceiling=50, clamp=True)]
        mutations += [op("min", "small:lap", 31.5), op("min", "small:lap", 40), op("max", "small:top", 7)]
        mutations += [op("max", "small:top", 9), op("put", "small:save", {"a": 1, "b": {"c": 2}})]
        mutations += [op("merge_patch", "small:save", {"a": None, "b": {"d": 3}})]
        [results] = self.commit(write("small", *mutations))["results"]
        self.assertEqual([untag(value) for value in results], [50, 31.5, 31.5, 7, 9, {"a": 1, "b": {"c": 2}}, None])
        self.assertEqual(self.observer.get("small").get("small", "save"), {"b": {"c": 2, "d": 3}})

    def test_an_expiry_is_absolute_kept_or_replaced(self) -> None:
        end_ms = int(time.time() + 3600) * 1000
        self.commit(write("quests", *(op("put", f"quest:{name}", 1, expires_at_ms=end_ms) for name in "abc")))
        kept = op("increment", "quest:a", 1, expires_at_ms=end_ms + 1000, keep_expiry=True)
        self.commit(write("quests", kept, op("increment", "quest:b", 1), op("put", "quest:c", 1)))
        self.assertEqual([cell.expires_ms for cell in self.observer.get("quests").cells], [end_ms, end_ms, None])

    def test_a_source_or_sink_names_its_invariant(self) -> None:
        mint, spend = (write("shopper", op("increment", "vault:gems", amount)) for amount in (5, -2))
        self.rejected("invariant_violated", mint, sources=["other"], sinks=["gems"])
        self.commit(mint, sources=["gems"])
        self.assertEqual(self.commit(spend, sinks=["gems"])["results"], [[tag(3)]])

    def test_ranges_and_pages_of_a_row(self) -> None:
        def numbers(**selection: Any) -> list[list[int]]:
            pages = self.pages("read", "cells", player_id="mailbox", family="mail", **selection)
            return [[untag(cell["value"]) for cell in page] for page in pages]

        self.commit(write("mailbox", *(op("put", f"mail:m{i}", i) for i in range(5)), op("put", "mailed:m2", 9)))
        self.assertEqual(numbers(**{"from": "m1", "to": "m3"}), [[1, 2]])
        self.assertEqual(numbers(limit=2, reverse=True), [[4, 3], [2, 1], [0]])
        self.driver.ok("tally", player_ids=["mailbox"], family="mail", **{"from": "m2"})
        self.assertEqual(self.observer.get("mailbox").get("tally", "cells"), 3)

    def test_update_reads_a_row_above_the_response_limit(self) -> None:
        save = "0123456789" * 85_000
        self.assertTrue(self.commit(write("hoarder", op("put", "saves:0", save)))["results"] == [[tag(save)]])
        tx = self.observer.transaction()
        for slot in "1234":
            tx.player("hoarder").put("saves", slot, save)
        tx.commit()
        self.driver.ok("tally", player_ids=["hoarder", "minimalist"])
        tallies = self.observer.get_many(["hoarder", "minimalist"], family="tally")
        self.assertEqual([player.get("tally", "cells") for player in tallies], [5, 0])
        [cell] = self.driver.ok("read", player_id="hoarder", family="saves", qualifier="0")["cells"]
        self.assertTrue(cell["value"] == tag(save))

    def test_a_unique_index(self) -> None:
        def rename(player: str, name: str) -> dict[str, Any]:
            return write(player, op("put", "account:name", name))

        columns = [{"family": "account", "qualifier": "name"}]
        index: dict[str, Any] = {"name": "names", "columns": columns, "unique": True, "ignore_case": True}
        self.commit(rename("user-1", "Ann"), rename("user-2", "ANN"), write("user-1", op("put", "wardrobe:hat", 1)))
        self.assertEqual(self.driver.error("declare_index", **index)["code"], "failed_precondition")
        self.commit(rename("user-2", "Bob"))
        self.driver.ok("declare_index", **index)
        self.assertEqual(self.driver.error("declare_index", name="names", columns=columns)["code"], "already_exists")

        error = self.rejected("unique_violated", rename("user-3", "bob"))
        self.assertEqual((error["unique_index"], error["write"], error.get("invariant")), ("names", 0, None))
        [found] = self.driver.ok("find", name="names", equals=[tag("aNN")], families=["wardrobe"])
        self.assertEqual(found["player_id"], "user-1")
        self.assertEqual(values(found["cells"]), {"account:name": "Ann", "wardrobe:hat": 1})
        self.assertEqual(self.driver.ok("find", name="names", equals=[tag("Cy")]), [])
        self.check_drop("index", "names")
        self.assertEqual(self.driver.error("query", name="names", equals=[])["code"], "not_found")

    def test_an_ordered_index(self) -> None:
        def offers(*equals: Any, **query: Any) -> list[list[str]]:
            pages = self.pages("query", "entries", name="offers", equals=[tag(value) for value in equals], **query)
            return [[entry["qualifier"] for entry in page] for page in pages]

        for_sale = {"a": ("sword", 30), "b": ("sword", 0), "c": ("sword", 20.5), "d": ("sword", 10), "e": ("axe", 5)}
        puts = [op("put", f"offer:{name}", {"item": item, "price": price}) for name, (item, price) in for_sale.items()]
        self.commit(write("shop:1", *puts[:2]), write("shop:2", *puts[2:]), write("not a shop", puts[0]))
        columns = [{"family": "offer", "path": [member]} for member in ("item", "price")]
        self.driver.ok("declare_index", name="offers", columns=columns, id_prefix="shop:")
        self.assertEqual(offers("sword", limit=3), [["b", "d", "c"], ["a"]])
        self.assertEqual(offers("sword", gt=tag(0), lte=tag(30), descending=True), [["a", "c", "d"]])
        self.assertEqual(offers("sword", gte=tag(0), lt=tag(20.5)), [["b", "d"]])
        self.assertEqual(offers(prefix="ax"), [["e"]])
        self.assertEqual(self.driver.error("find", name="offers", equals=[tag("sword")])["code"], "failed_precondition")

    def test_property_indexes_and_entity_kinds(self) -> None:
        for _ in range(2):
            self.driver.ok("declare_property_index", name="match id")
            self.driver.ok("declare_entity_kind", name="clans", prefix="clan:")
        self.assertEqual(
            [(index.property, index.ready) for index in self.observer.property_indexes()], [("match id", True)]
        )
        self.assertIn(("clans", "clan:"), [(kind.name, kind.prefix) for kind in self.observer.entity_kinds()])
        self.check_drop("property_index", "match id")
        self.check_drop("entity_kind", "clans")

    def test_a_watch_starts_with_a_snapshot_and_resumes(self) -> None:
        def watch(**fields: Any) -> tuple[list[tuple[Any, ...]], str]:
            result = self.driver.ok("watch", player_ids=["fan &1"], families=["it's live"], **fields)
            names = ("kind", "qualifier", "old_value", "new_value")
            return [tuple(change.get(name) for name in names) for change in result["changes"]], result["cursor"]

        self.commit(write("fan &1", op("put", "it's live:a", b"\xff")))
        self.driver.ok("track_changes", family="it's live", retention_ms=3_600_000)
        changes, cursor = watch(start="snapshot", count=0)
        self.assertEqual(changes, [("snapshot", "a", None, tag(b"\xff"))])
        self.commit(write("fan &1", op("put", "it's live:a", None)), write("fan 2", op("put", "it's live:a", 1)))
        self.commit(write("fan &1", op("delete", "it's live:a")))
        expected = [("put", "a", tag(b"\xff"), tag(None)), ("delete", "a", tag(None), None)]
        self.assertEqual(watch(cursor=cursor, count=2)[0], expected)
        self.assertEqual(watch(count=0)[0], [])
        self.driver.ok("untrack_changes", family="it's live")
        self.assertEqual(self.driver.error("watch", families=["it's live"], count=0)["code"], "failed_precondition")

    def test_a_subscription_is_filtered_by_player_and_type(self) -> None:
        events = [event("spectator", "goal"), event("striker", "foul"), event("striker", "goal")]
        self.driver.ok("append", events=events)
        for filters, expected in (({"event_types": ["foul"]}, events[1:2]), ({"player_ids": ["striker"]}, events[1:])):
            delivered = self.driver.ok("subscribe", count=len(expected), **filters)["events"]
            self.assertEqual([event(stored["player_id"], stored["event_type"]) for stored in delivered], expected)

    def test_a_named_job_runs_once_and_reports_rejected_rows(self) -> None:
        if self.sdk.uses_grpc:
            self.skipTest("the Rust layer has no SQL")
        self.driver.ok("declare_entity_kind", name="guilds")
        for guild, level in (("guilds:1", 1), ("guilds:2", 95)):
            self.commit(write(guild, op("put", "level:guild", level)))
        query = 'UPDATE guilds SET "level:guild" = "level:guild" + $1, "vault:gems" = 5 WHERE true'
        job: dict[str, Any] = {"query": query, "sources": ["gems"]}
        self.driver.ok("start_job", name="trial", parameters=[tag(1)], dry_run=True, **job)
        self.assertEqual(self.driver.ok("job", name="trial", action="wait")["changed"], 2)
        self.assertEqual(
            self.driver.error("start_job", name="trial", parameters=[tag(1)], **job)["code"], "already_exists"
        )

        for _ in range(2):
            self.driver.ok("start_job", name="gift-1", parameters=[tag(10)], **job)
            self.assertEqual(self.driver.error("job", name="gift-1", action="wait")["code"], "failed_precondition")
        self.assertEqual(
            self.state("guilds:1", "guilds:2"), [{"level:guild": 11, "vault:gems": 5}, {"level:guild": 95}]
        )
        status = self.driver.ok("job", name="gift-1", action="status")
        self.assertEqual(
            [status[name] for name in ("state", "selected", "changed", "rejected")], ["completed", 2, 1, 1]
        )
        [rejection] = self.driver.ok("job", name="gift-1", action="rejections")
        self.assertEqual(rejection["player_id"], "guilds:2")
        for action in ("pause", "resume", "cancel"):
            self.assertIn("is completed", self.driver.error("job", name="gift-1", action=action)["message"])
        self.driver.ok("job", name="trial", action="drop")
        self.assertEqual(self.driver.ok("list", kind="job"), ["gift-1"])

    def test_a_partitioned_leaderboard(self) -> None:
        board: dict[str, Any] = {"name": "national", "family": "race", "qualifier": "lap", "order": "asc"}
        board |= {"partition_family": "race", "partition_qualifier": "country"}
        board |= {"metadata_family": "race", "metadata_qualifier": "car"}
        # No run of this test spans the end of a period.
        board |= {"period": "season", "season_start_ms": int(time.time() - 3600) * 1000, "season_length_ms": 86_400_000}
        for _ in range(2):
            self.driver.ok("declare_leaderboard", **board)
        self.assertEqual(self.driver.error("declare_leaderboard", mode="sum", **board)["code"], "already_exists")
        for player, country, lap in (("racer-1", "de", 62), ("racer-2", "fr", 60), ("racer-3", "de", 61)):
            puts = [op("put", "race:country", country), op("put", "race:car", f"car {lap}"), op("put", "race:lap", lap)]
            self.commit(write(player, *puts))

        self.assertEqual(
            self.ranks("top", "national", partition="de", limit=5), [(1, "racer-3", 61), (2, "racer-1", 62)]
        )
        pages = self.pages("page", "entries", leaderboard="national", limit=2)
        listed = [[(entry["partition"], entry["rank"], untag(entry["metadata"])) for entry in page] for page in pages]
        self.assertEqual(listed, [[("de", 1, "car 61"), ("de", 2, "car 62")], [("fr", 1, "car 60")]])
        for scope, removed in (({"partition": "fr"}, 0), ({"all_periods": True}, 1)):
            self.assertEqual(
                self.driver.ok("remove", leaderboard="national", player_id="racer-3", **scope)["removed"], removed
            )
        self.assertEqual(self.ranks("top", "national", partition="de", limit=5), [(1, "racer-1", 62)])
        self.check_drop("leaderboard", "national")

    def test_a_player_token_reaches_only_its_scope_until_it_is_revoked(self) -> None:
        self.driver.ok("track_changes", family="inbox")
        self.commit(write("client", op("put", "inbox:gift", 1)))
        device = "device-" + "1" * 32
        scope = {"read_families": ["inbox"], "write_families": ["settings"], "anonymous_id": device}
        issued = self.driver.ok("issue_token", player_id="client", ttl_ms=7_200_000, **scope)
        self.assertEqual(issued["anonymous_id"], device)
        self.assertAlmostEqual(issued["expires_ms"] / 1000, time.time() + 7200, delta=300)

        with Driver(self.sdk, self.name, self.ports, **self.login | {"GALOO_API_KEY": issued["token"]}) as client:

            def is_revoked() -> bool:
                client.send("read", player_id="client", family="inbox")
                return bool(client.receive().get("error", {}).get("code") == "unauthenticated")

            client.ok("append", events=[event("client", "played")])
            client.ok("transact", writes=[write("client", op("put", "settings:volume", 3))])
            [cell] = client.ok("read", player_id="client", family="settings")["cells"]
            [change] = client.ok("watch", player_ids=["client"], families=["inbox"], start="oldest", count=1)["changes"]
            self.assertEqual((cell["value"], change["new_value"]), (tag(3), tag(1)))
            denied = client.error("transact", writes=[write("client", op("put", "inbox:gift", 99))])
            self.assertEqual(denied["code"], "permission_denied")
            self.driver.ok("revoke_tokens", player_id="client")
            wait_until(is_revoked, "the revocation")
