"""Failover, idempotency keys, error classes and the read-decide-commit loop."""

import os
import pickle
import time
from unittest import mock

import galoo
from server import COMMITTED, DROP, Case, appended, error

UNAVAILABLE = error(503, "unavailable", True)
EVENT = galoo.Event("a", "t")


def commit(game):
    tx = game.transaction()
    tx.player("a").increment("f", "q").event("t")
    return tx.commit


def read(*versions):
    players = [{"player_id": f"p{i}", "version": str(v), "state": {}, "cells": []} for i, v in enumerate(versions)]
    return {"players": players}


class Retries(Case):
    async def test_a_write_is_repeated_unchanged_on_the_next_node(self):
        first = self.serve(DROP, error(504, "outcome_unknown", True))
        second = self.serve((502, "<html>"), "{truncated", COMMITTED)
        game = self.connect(self.refusing(), first, second)
        self.assertEqual(await self.do(commit(game)), galoo.Committed(7, [[1]], False))
        [(key, body)] = {(seen.key, seen.body) for seen in first.seen + second.seen}
        self.assertNotIn(b"event_time_ms", body)
        # The client stays with the node that worked, and a new call has a new key.
        await self.do(commit(game))
        self.assertEqual((len(first.seen), len(second.seen)), (3, 4))
        self.assertNotEqual(second.seen[-1].key, key)

    async def test_a_silent_node_is_left_after_the_attempt_timeout(self):
        silent = self.serve(lambda _: silent.ended.wait())
        await self.do(commit(self.connect(silent, self.serve(COMMITTED), attempt_timeout=0.1)))

    async def test_the_error_at_the_deadline_says_whether_the_write_may_have_applied(self):
        for first in (DROP, error(504, "outcome_unknown", True), (502, "")):
            server = self.serve(first, UNAVAILABLE)
            unknown = await self.fails(galoo.OutcomeUnknown, commit(self.connect(server, timeout=0.1)))
            self.assertEqual(pickle.loads(pickle.dumps(unknown)).key, server.seen[0].key)
        await self.fails(galoo.Unavailable, commit(self.connect(self.serve(UNAVAILABLE), self.refusing(), timeout=0.1)))
        await self.fails(galoo.Unavailable, self.connect(self.serve(DROP), timeout=0.1).get, "a")

    async def test_only_a_result_of_the_key_settles_an_earlier_attempt(self):
        denied = error(403, "permission_denied")
        await self.fails(galoo.PermissionDenied, commit(self.connect(self.serve(denied))))
        await self.fails(galoo.OutcomeUnknown, commit(self.connect(self.serve(DROP, denied))))
        await self.fails(galoo.OutcomeUnknown, commit(self.connect(self.serve(error(500, "internal")))))
        conflict = error(409, "cell_conflict", write=0, index=2, found={"$bytes": "AA=="}, found_version="9")
        rejected = await self.fails(galoo.Rejected, commit(self.connect(self.serve(DROP, conflict))))
        self.assertEqual((rejected.write, rejected.index, rejected.found, rejected.found_version), (0, 2, b"\0", 9))

    async def test_an_alias_is_repeated_without_a_key(self):
        server = self.serve(DROP, {"player_id": "ann", "created": False, "pending": True})
        self.assertEqual(await self.do(self.connect(server).alias, "a/b?", "bob"), galoo.Aliased("ann", False, True))
        expected = ("/v1/games/g/players/a%2Fb%3F/alias", None, {"to": "bob"})
        self.assertEqual([(seen.path, seen.key, seen.json) for seen in server.seen], [expected] * 2)

    async def test_the_errors_of_an_alias(self):
        for kind, code, from_id, script in (
            (galoo.Rejected, "alias_refused", "a", [DROP, error(409, "alias_refused")]),
            (galoo.OutcomeUnknown, "outcome_unknown", "a", [DROP, UNAVAILABLE]),
            (galoo.Unavailable, "unavailable", "a", [UNAVAILABLE]),
            (galoo.GalooError, "invalid_argument", "..", [UNAVAILABLE]),
        ):
            game = self.connect(self.serve(*script), timeout=60 if kind is galoo.Rejected else 0.1)
            self.assertEqual((await self.fails(kind, game.alias, from_id, "b")).code, code)

    async def test_only_a_query_is_repeated_after_it_may_have_run(self):
        empty = {"columns": [], "rows": []}
        for statement in ("INSERT INTO t VALUES (1)", "with x as (select 1) delete from t", "DROP TABLE t"):
            server = self.serve(UNAVAILABLE, DROP, empty)
            await self.fails(galoo.OutcomeUnknown, self.connect(server).sql, statement)
            self.assertEqual(len(server.seen), 2)
        await self.do(self.connect(self.serve(DROP, empty)).sql, "\n(SELECT updated_at FROM t)")

    async def test_the_retry_delay_is_honoured(self):
        game = self.connect(self.serve(error(429, "resource_exhausted", True, retry_after_ms=150), COMMITTED))
        started = time.monotonic()
        await self.do(commit(game))
        self.assertGreaterEqual(time.monotonic() - started, 0.15)

    async def test_a_partly_stored_batch_is_repeated_and_refusals_are_reported(self):
        invalid = error(400, "invalid_argument")
        server = self.serve(appended(None, invalid, UNAVAILABLE), appended(None, invalid, None))
        failed = await self.fails(galoo.AppendFailed, self.connect(server).append, [EVENT] * 3, key="k")
        self.assertEqual((list(failed.failures), failed.code), ([1], "invalid_argument"))
        self.assertEqual([(seen.key, seen.body) for seen in server.seen], [("k", server.seen[0].body)] * 2)
        game = self.connect(self.serve(appended(None, UNAVAILABLE)), timeout=0.1)
        await self.fails(galoo.OutcomeUnknown, game.append, [EVENT] * 2)

    async def test_update_checks_every_player_and_decides_again_with_a_new_key(self):
        server = self.serve(read(5, 0), error(409, "precondition_failed", write=1, index=0), read(5, 6), COMMITTED)

        def decide(players, tx):
            tx.player("p0").put("f", "q", 1)
            return players["p1"].version

        self.assertEqual(await self.do(self.connect(server).update, ["p0", "p1", "p0"], decide, sink=True), 6)
        stale, fresh = server.seen[1::2]
        checks = [write["preconditions"] for write in stale.json["writes"][:2]]
        self.assertEqual(checks, [[{"op": "version", "version": "5"}], [{"op": "version", "version": "0"}]])
        self.assertNotEqual(stale.key, fresh.key)
        self.assertEqual((server.seen[0].json["player_ids"], fresh.json["sink"]), (["p0", "p1"], True))

    async def test_update_surfaces_other_rejections_and_gives_up(self):
        def decide(_, tx):
            tx.player("p0").require_exists()

        for write, requests, reported in ((1, 2, 0), (0, 6, None)):
            rejection = error(409, "precondition_failed", write=write, index=0)
            server = self.serve(*[read(1), rejection] * 3)
            rejected = await self.fails(galoo.Rejected, self.connect(server).update, ["p0"], decide, attempts=3)
            self.assertEqual((len(server.seen), rejected.write), (requests, reported))

    async def test_update_per_cell_checks_the_cell_instead_of_the_row(self):
        def decide(_, tx):
            tx.player("p0").require_exists()

        cell = {"family": "f", "qualifier": "q"}
        players = [{"player_id": "p0", "cells": [cell | {"value": 1, "version": "7"}]}]
        found = {"players": [*players, {"player_id": "p1", "cells": []}]}
        conflict, own = (error(409, "precondition_failed", write=write, index=0) for write in (1, 2))
        server = self.serve(found, conflict, found, own, found)
        update = self.connect(server).update
        rejected = await self.fails(galoo.Rejected, update, ["p0", "p1"], decide, per_cell=True, **cell)
        self.assertEqual((rejected.write, server.seen[0].json), (0, {"player_ids": ["p0", "p1"]} | cell))
        checks = [write["preconditions"] for write in server.seen[3].json["writes"][:2]]
        self.assertEqual(checks, [[cell | {"op": "version", "version": version}] for version in "70"])

        # A decision without writes commits nothing.
        await self.do(update, ["p0", "p1"], lambda *_: None, per_cell=True, **cell)
        self.assertEqual(len(server.seen), 5)

    async def test_a_coroutine_decides_only_in_the_asyncio_client(self):
        async def decide(*_):
            return 3

        update = self.connect(self.serve(read(1))).update
        if self.is_async:
            self.assertEqual(await update(["p0"], decide), 3)
        else:
            await self.fails(galoo.GalooError, update, ["p0"], decide)

    async def test_secrets_are_sent_but_never_shown(self):
        server = self.serve(DROP)
        with mock.patch.dict(os.environ, http_proxy=self.refusing(), no_proxy=""):
            game = self.connect(server, api_key="s3cret", timeout=0.1)
            errors = [await self.fails(galoo.OutcomeUnknown, commit(game))]
        self.assertEqual(server.seen[0].headers["Authorization"], "Bearer s3cret")
        errors.append(await self.fails(galoo.GalooError, self.connect, server, api_key="s3cret\n"))
        errors.append(await self.fails(galoo.GalooError, self.connect, server.url.replace("//", "//u:s3cret@")))
        self.assertNotIn("s3cret", repr([game, vars(game), errors, errors[0].__cause__]))

    async def test_invalid_arguments_send_nothing(self):
        server = self.serve(COMMITTED)
        game = self.connect(server)
        for key in ("", "a b", "é", "k" * 129):
            await self.fails(galoo.GalooError, commit(game), key=key)
        await self.fails(galoo.GalooError, game.get_many, "ann")
        await self.fails(galoo.GalooError, game.leaderboard, "..")
        await self.do(game.close)
        await self.fails(galoo.GalooError, game.get, "ann")
        self.assertEqual(server.seen, [])


class AsyncRetries(Retries):
    is_async = True
