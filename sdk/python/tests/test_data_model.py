"""The behaviour that a healthy, current cluster cannot show: older servers, lost responses, conflicts and waits."""

import asyncio
import copy
import dataclasses
import gzip
import json
import pickle
from unittest import mock

import galoo
from server import COMMITTED, DROP, Case, Gzipped, Stream, error

TOO_LARGE = (400, {"error": {"code": "failed_precondition", "message": "the response limit is 4194304"}})
NO_ROWS = {"columns": [], "rows": []}


def row(version, *qualifiers, cursor=None, player="a"):
    cells = [{"family": "f", "qualifier": q, "value": i, "version": "1"} for i, q in enumerate(qualifiers)]
    return {"players": [{"player_id": player, "version": str(version), "state": {}, "cells": cells, "cursor": cursor}]}


def index(ready, *duplicates):
    fields = {"name": "i", "unique": True, "ignore_case": False, "id_prefix": None, "ready": ready}
    columns = [{"family": "f", "qualifier": "q", "path": []}]
    equal = [{"player_id": player, "qualifier": None} for player in duplicates]
    return fields | {"columns": columns, "duplicates": [equal] if equal else []}


def job(state, rejected=0, dry_run=False):
    values = ["j", state, dry_run, 2, 2 - rejected, 0, 0, rejected, 0, 0, None]
    return {"columns": [{"name": "c", "type": "text"}] * len(values), "rows": [values]}


def changes(cursor, *fields, caught_up=False):
    common = {"player_id": "a", "family": "f", "qualifier": "q", "expires_ms": None, "version": "7", "seq": 1}
    data = {"changes": [common | change for change in fields], "cursor": cursor, "caught_up": caught_up}
    return f"event: changes\nid: {cursor}\ndata: {json.dumps(data)}\n\n"


def requests(server):
    return [f"{seen.method} {seen.path.removeprefix('/v1/games/g')}" for seen in server.seen]


class DataModel(Case):
    async def next(self, watch):
        return await (anext(watch) if self.is_async else asyncio.to_thread(next, watch))

    async def test_unused_options_are_not_sent(self):
        server = self.serve(COMMITTED, row(1))
        game = self.connect(server)
        tx = game.transaction()
        tx.player("a").increment("f", "q", clamp=False, keep_expiry=False, expires_at_ms=None)
        await self.do(tx.commit, sources=[])
        await self.do(game.get, "a", reverse=False, cursor=None)
        await self.do(game.update, ["a"], lambda *_: None)
        writes = [{"player_id": "a", "mutations": [{"op": "increment", "family": "f", "qualifier": "q", "value": 1}]}]
        expected = [{"writes": writes, "source": False, "sink": False}] + [{"player_ids": ["a"]}] * 2
        self.assertEqual([seen.json for seen in server.seen], expected)

    async def test_omitted_copies_are_rebuilt_and_large_bodies_are_compressed(self):
        save = {"map": "x" * 20_000}
        committed = COMMITTED | {"results": [{"values": [None, None, None]}]}
        server = self.serve(committed, Gzipped(gzip.compress(json.dumps(row(1, "q", "q")).encode())))
        game = self.connect(server)
        tx = game.transaction()
        tx.player("a").put("f", "q", save).merge_patch("f", "q", {"a": 1}).put("f", "b", b"\xff")
        self.assertEqual((await self.do(tx.commit)).results, [[save, None, b"\xff"]])
        self.assertEqual((await self.do(game.get, "a", versions=2)).state, {"f": {"q": 0}})
        self.assertEqual([seen.headers["Content-Encoding"] for seen in server.seen], ["gzip", None])
        for seen in server.seen:
            self.assertEqual(
                (seen.headers["Galoo-Omit"], seen.headers["Accept-Encoding"]), ("state, put-values", "gzip")
            )

    async def test_a_player_behaves_like_a_dataclass_before_its_cells_are_built(self):
        response = row(5, "q", "q", "b", "j")
        cells = response["players"][0]["cells"]
        cells[2] |= {"value": {"$bytes": "/w=="}, "expires_ms": 9}
        cells[3] |= {"family": "g", "value": {"$json": {"$float": "NaN"}}}
        fields = [("f", "q", 0, 1, None), ("f", "q", 1, 1, None), ("f", "b", b"\xff", 1, 9)]
        fields.append(("g", "j", {"$float": "NaN"}, 1, None))
        state = {"f": {"q": 0, "b": b"\xff"}, "g": {"j": {"$float": "NaN"}}}
        expected = galoo.Player("a", state, [galoo.Cell(*cell) for cell in fields], 5)

        game = self.connect(self.serve(lambda _: response))
        for convert in (lambda player: player, repr, pickle.dumps, copy.copy, dataclasses.asdict, dataclasses.replace):
            actual = convert(await self.do(game.get, "a"))
            if convert is pickle.dumps:
                self.assertEqual(pickle.loads(actual), expected)
            else:
                self.assertEqual(actual, convert(expected))
        player = await self.do(game.get, "a")
        self.assertIs(player.cells, player.cells)
        self.assertFalse(hasattr(player, "missing"))

    async def test_update_reads_a_selection_with_the_row_version(self):
        server = self.serve(row(5, "q"), COMMITTED)
        update = self.connect(server).update
        await self.do(
            update, ["a"], lambda _, tx: tx.player("a").delete_row(), family="f", to_qualifier="r", sinks=["s"]
        )
        self.assertEqual(server.seen[0].json, {"player_ids": ["a"], "family": "f", "to": "r", "with_row_version": True})
        self.assertEqual(server.seen[1].json["sinks"], ["s"])
        with self.assertRaises(TypeError):
            await self.do(update, ["a"], print, as_of_ms=1)

    async def test_update_starts_again_if_a_row_changes_between_pages(self):
        def decide(players, _):
            decided.append(list(players["a"].state["f"]))

        decided = []
        torn = [TOO_LARGE, row(1, "old", cursor="c"), row(2, "y")]
        server = self.serve(*torn, TOO_LARGE, row(2, "x", cursor="c"), row(2, "y"), row(0, player="b"), COMMITTED)
        await self.do(self.connect(server).update, ["a", "b"], decide)
        self.assertEqual((decided, server.seen[5].json["cursor"]), ([["x", "y"]], "c"))
        # The players were read at different times, so their versions are checked although nothing is written.
        self.assertEqual([write["preconditions"][0]["version"] for write in server.seen[7].json["writes"]], ["2", "0"])
        await self.fails(galoo.Rejected, self.connect(self.serve(*torn * 2)).update, ["a"], decide, attempts=2)

    async def test_a_server_without_pages_reports_the_size_of_the_row(self):
        game = self.connect(self.serve(TOO_LARGE, error(400, "invalid_argument")))
        self.assertIn("response limit", (await self.fails(galoo.GalooError, game.update, ["a"], print)).message)

    async def test_a_unique_violation_is_a_rejection(self):
        tx = self.connect(self.serve(DROP, error(409, "unique_violated", unique_index="i", write=0))).transaction()
        tx.player("a").put("f", "q", 1)
        violation = pickle.loads(pickle.dumps(await self.fails(galoo.UniqueViolation, tx.commit)))
        self.assertIsInstance(violation, galoo.Rejected)
        self.assertEqual((violation.unique_index, violation.write), ("i", 0))

    async def test_a_declaration_is_repeated_and_waits_for_its_build(self):
        server = self.serve(DROP, index(False), {"indexes": [index(False)]}, {"indexes": [index(True)]})
        status = await self.do(self.connect(server).declare_index, "i", [("f", "q")], unique=True)
        self.assertEqual((status.ready, status.columns), (True, [galoo.IndexColumn("f", "q")]))
        self.assertEqual(requests(server), ["PUT /indexes/i"] * 2 + ["GET /indexes"] * 2)
        for kind, code, script in (
            (galoo.GalooError, "already_exists", [DROP, error(409, "already_exists")]),
            (galoo.GalooError, "failed_precondition", [index(False), {"indexes": [index(False, "a", "b")]}]),
            (galoo.GalooError, "not_found", [index(False), {"indexes": []}]),
            (galoo.Unavailable, "unavailable", [index(False), {"indexes": [index(False)]}]),
        ):
            game = self.connect(self.serve(*script), timeout=0.2 if kind is galoo.Unavailable else 60)
            self.assertEqual((await self.fails(kind, game.declare_index, "i", [("f", "q")])).code, code)
        game = self.connect(self.serve(index(False)))
        self.assertFalse((await self.do(game.declare_index, "i", [("f", "q")], wait=False)).ready)

    async def test_a_drop_distinguishes_an_absent_index_from_an_absent_game(self):
        missing = error(404, "not_found")
        self.assertFalse(await self.do(self.connect(self.serve(DROP, missing, {"indexes": []})).drop_index, "i"))
        await self.fails(galoo.GalooError, self.connect(self.serve(missing)).drop_index, "i")

    async def test_only_a_named_job_is_repeated_after_an_interruption(self):
        interrupted = error(504, "outcome_unknown", sqlstate="40003")
        server = self.serve(interrupted, interrupted, NO_ROWS, job("running"), job("paused"), job("completed"))
        game = self.connect(server)
        await self.fails(galoo.OutcomeUnknown, game.sql, "UPDATE t")
        started = await self.do(game.start_job, "j", "UPDATE t", rows_per_second=5, sink=True, sources=["A", "b'"])
        self.assertEqual((await self.do(started.wait)).changed, 2)
        create = (
            "CREATE JOB IF NOT EXISTS 'j' WITH (sink = 'true', sources = 'A,b''', rows_per_second = '5') AS UPDATE t"
        )
        self.assertEqual([seen.json["query"] for seen in server.seen[:3]], ["UPDATE t", create, create])

    async def test_a_selection_may_outlast_the_attempt_timeout(self):
        server = self.serve(lambda _: server.ended.wait(0.3) or NO_ROWS, job("running"))
        await self.do(self.connect(server, attempt_timeout=0.2).start_job, "j", "UPDATE t")
        self.assertEqual(sum(seen.json["query"].startswith("CREATE") for seen in server.seen), 1)

    async def test_waiting_reports_a_job_that_did_not_change_all_its_rows(self):
        for state, rejected in (("completed", 1), ("cancelled", 0), ("failed", 0)):
            failed = await self.fails(galoo.JobFailed, self.connect(self.serve(job(state, rejected))).job("j").wait)
            self.assertEqual(pickle.loads(pickle.dumps(failed)).status.state, state)
        await self.fails(galoo.Unavailable, self.connect(self.serve(job("running"))).job("j").wait, timeout=0)

    async def test_a_watch_resumes_with_its_filters_and_stays_caught_up(self):
        put = {"kind": "put", "old_value": None, "new_value": {"$bytes": "/w=="}}
        server = self.serve(
            Stream(changes("c0") + changes("c1", caught_up=True) + changes("torn", put)[:-2]),
            Stream(changes("c2", put, put | {"kind": "expiry"})),
            error(400, "out_of_range"),
        )
        watch = await self.do(self.connect(server).watch, start="snapshot", player_ids=["a&", "b"], families=["f"])
        batches = [await self.next(watch) for _ in range(3)]
        self.assertEqual(
            [(batch.cursor, batch.caught_up) for batch in batches], [("c0", False), ("c1", True), ("c2", True)]
        )
        self.assertEqual(batches[2].changes[0], galoo.Change("a", "put", "f", "q", None, True, b"\xff", None, 7, 1))
        self.assertEqual((await self.fails(galoo.GalooError, self.next, watch)).code, "out_of_range")
        positions = ("from=snapshot", "cursor=c1", "cursor=c2")
        self.assertEqual(
            requests(server), [f"GET /changes?{at}&player_id=a%26&player_id=b&family=f" for at in positions]
        )

    async def test_a_lasting_connection_without_changes_ends_a_series_of_failures(self):
        game = self.connect(self.serve(Stream(changes("c"))), timeout=0.1)
        with mock.patch("galoo._stream.HEALTHY_SECONDS", 0):
            watch = await self.do(game.watch)
            # These reconnects wait for at least 125 ms in total.
            for _ in range(26):
                await self.next(watch)
        with self.assertRaises(galoo.Unavailable):
            for _ in range(26):
                await self.next(watch)

    async def test_arguments_that_would_select_the_wrong_data_send_nothing(self):
        server = self.serve(DROP)
        game = self.connect(server)
        for function, options in (
            (game.watch, {"player_ids": []}),
            (game.watch, {"families": "mail"}),
            (game.watch, {"start": "later"}),
            (game.watch, {"player_ids": ["x" * 256] * 1000}),
            (game.subscribe, {"event_types": []}),
            (game.transaction().commit, {"sources": "gold"}),
            (game.declare_index, {"name": "i", "columns": ("f", "q")}),
            (game.issue_token, {"player_id": "a", "read_families": "mail"}),
        ):
            self.assertEqual((await self.fails(galoo.GalooError, function, **options)).code, "invalid_argument")
        self.assertEqual(server.seen, [])

    async def test_a_token_is_not_shown(self):
        game = self.connect(self.serve({"token": "gp_s3cret", "expires_ms": 1, "anonymous_id": None}))
        issued = await self.do(game.issue_token, "a")
        self.assertEqual((issued.token, "s3cret" in repr(issued)), ("gp_s3cret", False))

    async def test_a_page_of_a_finished_period(self):
        entry = {"rank": 1, "player_id": "a", "score": 1, "achieved_ms": 0, "partition": "7", "metadata": "red"}
        server = self.serve({"entries": [entry], "total": 1, "finalized": True, "next_cursor": "n"})
        page = await self.do(self.connect(server).leaderboard("l", partition=7, at_ms=5).page)
        self.assertEqual(
            (page.finalized, page.cursor, list(page.to_pandas())[4:]), (True, "n", ["partition", "metadata"])
        )
        self.assertEqual(server.seen[0].json, {"at_ms": 5, "partition": "7", "page": {"limit": 1000}})


class AsyncDataModel(DataModel):
    is_async = True
