"""Numbered idempotency keys, `galoo-slot:SLOT:N`, for which a shard keeps one row per slot instead of one per write.

A shard keeps only a slot's latest outcome. A slot therefore has one write in flight, and is never used again once an
attempt may still be applied. That write's key stays the slot's latest, so its caller can repeat it.
"""

import os
from collections import deque

# At the limit, the slot that has been idle longest is discarded.
IDLE_SLOTS_MAX = 4096

_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def _process() -> tuple[int, int]:
    # Neither suffices alone: process ids are reused, and servers that fork in C, such as uWSGI, do not run the hook.
    return os.getpid(), _forks


class Slot:
    """A sequence of numbered keys. It belongs to one process, and to one write at a time."""

    def __init__(self) -> None:
        self.process = _process()
        self.is_reusable = True
        """False during an attempt, and permanently after an unknown outcome or a key conflict."""
        self._id = os.urandom(16).hex()
        self._writes = 0

    def next_key(self) -> str:
        """Returns the key of the slot's next write."""
        self._writes += 1
        return f"galoo-slot:{self._id}:{self._writes}"


class Slots:
    """A client's idle slots. Thread-safe without a lock, because a deque's `pop` and `append` are atomic."""

    def __init__(self) -> None:
        self.is_enabled = False
        """Whether a response has shown that every node understands numbered keys."""
        self._idle: deque[Slot] = deque(maxlen=IDLE_SLOTS_MAX)

    def __reduce__(self) -> tuple[type[Slots], tuple[()]]:
        # A copy starts empty, because it would otherwise repeat the original's keys.
        return Slots, ()

    def acquire(self) -> Slot:
        """Returns the slot that was released last, so that the shards store and cache few of them, or a new one."""
        while True:
            try:
                slot = self._idle.pop()
            except IndexError:
                return Slot()
            if slot.process == _process():
                return slot

    def release(self, slot: Slot) -> None:
        """Ends a slot's write."""
        if slot.is_reusable:
            self._idle.append(slot)
