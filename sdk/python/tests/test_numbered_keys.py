"""Numbered idempotency keys: when a client uses them, and when it uses a slot again."""

import asyncio
import copy
import os
import pickle
import re
import signal
import threading
import warnings
from typing import Any
from unittest import mock

import galoo
from server import COMMITTED, DROP, Case, Seen, appended, error

WAIT_SECONDS = 20
RANDOM = r"^[0-9a-f]{32}$"
UNAVAILABLE = error(503, "unavailable", True)
REJECTED = error(409, "precondition_failed", write=0, index=0)


def commit(game: Any) -> Any:
    tx = game.transaction()
    tx.player("a").increment("f", "q").event("t")
    return tx.commit


def numbers(server: Any) -> list[str]:
    """Returns the numbered keys that a server has seen, such as `a1`, with a letter for each slot."""
    matches = [re.fullmatch(r"galoo-slot:([0-9a-f]{32}):([1-9][0-9]*)", seen.key or "") for seen in server.seen]
    keys = [match.groups() for match in matches if match]
    slots = list(dict.fromkeys(slot for slot, _ in keys))
    return [chr(ord("a") + slots.index(slot)) + number for slot, number in keys]


class NumberedKeys(Case):
    async def enabled(self, *script: object, **options: float) -> tuple[Any, Any]:
        """Returns a server with this script, and a client that has seen its header."""
        server = self.serve(COMMITTED, *script, numbered_keys="1")
        game = self.connect(server, **options)
        await self.do(commit(game))
        return server, game

    async def commit_at_once(self, server: Any, game: Any, count: int) -> None:
        """Commits `count` transactions, of which the server answers none until it has all."""
        barrier = threading.Barrier(count, timeout=WAIT_SECONDS)

        def reply(_: Seen) -> object:
            barrier.wait()
            return COMMITTED

        server.script = [reply]
        await asyncio.gather(
            *(commit(game)() if self.is_async else asyncio.to_thread(commit(game)) for _ in range(count))
        )

    async def test_keys_are_random_until_a_success_has_the_header(self) -> None:
        server = self.serve(COMMITTED, COMMITTED, REJECTED, COMMITTED)
        game = self.connect(server)
        await self.do(commit(game))
        server.numbered_keys = "0"
        await self.do(commit(game))
        server.numbered_keys = "1"
        await self.fails(galoo.Rejected, commit(game))
        await self.do(commit(game))
        for seen in server.seen:
            self.assertRegex(seen.key, RANDOM)

        server.numbered_keys = None
        for _ in range(2):
            await self.do(commit(game))
        self.assertEqual(numbers(server), ["a1", "a2"])

    async def test_appends_and_keys_of_the_caller_use_no_slot(self) -> None:
        server, game = await self.enabled(appended(None), COMMITTED)
        await self.do(game.append, galoo.Event("a", "t"))
        await self.do(commit(game), key="mine")
        await self.fails(galoo.GalooError, commit(game), key="")
        await self.do(commit(game))
        self.assertRegex(server.seen[1].key, RANDOM)
        self.assertEqual((server.seen[2].key, numbers(server)), ("mine", ["a1"]))

    async def test_a_second_commit_of_a_transaction_is_a_new_write(self) -> None:
        server, game = await self.enabled(COMMITTED)
        same = commit(game)
        for _ in range(2):
            await self.do(same)
        self.assertEqual(numbers(server), ["a1", "a2"])
        self.assertEqual(len({seen.body for seen in server.seen}), 1)

    async def test_update_decides_again_with_the_next_number(self) -> None:
        read = {"players": [{"player_id": "a", "version": "1", "cells": []}]}
        server, game = await self.enabled(read, REJECTED, read, COMMITTED)
        await self.do(game.update, ["a"], lambda _, tx: tx.player("a").put("f", "q", 1))
        self.assertEqual(numbers(server), ["a1", "a2"])

    async def test_a_definite_failure_frees_the_slot(self) -> None:
        server, game = await self.enabled(UNAVAILABLE, COMMITTED, REJECTED, error(403, "permission_denied"), COMMITTED)
        await self.do(commit(game))
        await self.fails(galoo.Rejected, commit(game))
        await self.fails(galoo.PermissionDenied, commit(game))
        await self.do(commit(game))
        self.assertEqual(numbers(server), ["a1", "a1", "a2", "a3", "a4"])

    async def test_an_unknown_attempt_retires_the_slot_even_if_a_retry_settles_the_write(self) -> None:
        for unknown in (DROP, error(504, "outcome_unknown", True), (502, ""), (503, "<html>"), "{truncated"):
            with self.subTest(unknown=str(unknown)):
                server, game = await self.enabled(unknown, UNAVAILABLE, COMMITTED, unknown, REJECTED, COMMITTED)
                await self.do(commit(game))
                await self.fails(galoo.Rejected, commit(game))
                await self.do(commit(game))
                self.assertEqual(numbers(server), ["a1", "a1", "a1", "b1", "b1", "c1"])

    async def test_a_timeout_retires_the_slot(self) -> None:
        server, game = await self.enabled(lambda _: server.ended.wait(), COMMITTED, attempt_timeout=0.5)
        for _ in range(2):
            await self.do(commit(game))
        self.assertEqual(numbers(server), ["a1", "a1", "b1"])

    async def test_a_key_conflict_retires_the_slot(self) -> None:
        server, game = await self.enabled(error(422, "idempotency_key_conflict"), COMMITTED)
        await self.fails(galoo.GalooError, commit(game))
        await self.do(commit(game))
        self.assertEqual(numbers(server), ["a1", "b1"])

    async def test_the_key_of_an_unknown_outcome_stays_the_latest_of_its_slot(self) -> None:
        server, game = await self.enabled(error(500, "internal"), COMMITTED)
        unknown = await self.fails(galoo.OutcomeUnknown, commit(game))
        await self.do(commit(game))
        await self.do(commit(game), key=unknown.key)
        await self.do(commit(game))
        self.assertEqual(numbers(server), ["a1", "b1", "a1", "b2"])

    async def test_an_interruption_retires_the_slot(self) -> None:
        def interrupt(_: Seen) -> None:
            if self.is_async:
                loop.call_soon_threadsafe(call.cancel)
            else:
                signal.pthread_kill(main_thread, signal.SIGUSR1)
            server.ended.wait()

        # The test runner's event loop handles SIGINT itself.
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, signal.default_int_handler))
        loop = asyncio.get_running_loop()
        main_thread = threading.get_ident()
        server, game = await self.enabled(COMMITTED, interrupt, COMMITTED)
        await self.do(commit(game))
        with self.assertRaises(asyncio.CancelledError if self.is_async else KeyboardInterrupt):
            call = asyncio.ensure_future(commit(game)())
            await call
        await self.do(commit(game))
        self.assertEqual(numbers(server), ["a1", "a2", "b1"])

    async def test_concurrent_writes_have_their_own_slots_and_few_stay_idle(self) -> None:
        self.enterContext(mock.patch("galoo._slots.IDLE_SLOTS_MAX", 2))
        server, game = await self.enabled(COMMITTED)
        await self.commit_at_once(server, game, 3)
        self.assertEqual(numbers(server), ["a1", "b1", "c1"])
        await self.commit_at_once(server, game, 3)
        second = numbers(server)[3:]
        self.assertEqual((len(set(second)), sorted(key[1] for key in second)), (3, ["1", "2", "2"]))

    async def test_a_forked_child_has_its_own_slots(self) -> None:
        server, game = await self.enabled(COMMITTED)
        await self.do(commit(game))
        parent = os.getpid()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            pid = os.fork()
        if pid == 0:
            try:
                signal.alarm(WAIT_SECONDS)
                # A descendant can get the process id of an ancestor that has exited.
                with mock.patch("galoo._slots.os", wraps=os, getpid=lambda: parent):
                    asyncio.run(self.do(commit(game)))
                os._exit(0)
            finally:
                os._exit(1)
        self.assertEqual(os.waitpid(pid, 0)[1], 0)
        await self.do(commit(game))
        self.assertEqual(numbers(server), ["a1", "b1", "a2"])

    async def test_a_fork_without_hooks_discards_a_slot_that_was_in_flight(self) -> None:
        def fork(_: Seen) -> object:
            module.getpid = lambda: os.getpid() + 1
            return COMMITTED

        module = self.enterContext(mock.patch("galoo._slots.os", wraps=os))
        server, game = await self.enabled(fork, COMMITTED)
        for _ in range(3):
            await self.do(commit(game))
        self.assertEqual(numbers(server), ["a1", "b1", "b2"])

    async def test_a_copy_never_repeats_a_key(self) -> None:
        server, game = await self.enabled(COMMITTED)
        await self.do(commit(game))
        await self.do(commit(copy.copy(game)))
        # A client's TLS context prevents a deep copy or a pickle, but its endpoint allows both.
        for endpoint in (copy.deepcopy(game._endpoint), pickle.loads(pickle.dumps(game._endpoint))):
            for _ in range(2):
                await self.do(commit(type(game)(endpoint, game._transport)))
        await self.do(commit(game))
        self.assertEqual(numbers(server), ["a1", "a2", "b1", "c1", "a3"])


class AsyncNumberedKeys(NumberedKeys):
    is_async = True
