"""Collects the measurements and the faults of the soak's client threads between two samples."""

import threading
from collections import defaultdict


class Observations:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._values: defaultdict[str, list[float]] = defaultdict(list)
        self._faults: list[str] = []

    def record(self, name: str, value: float) -> None:
        with self._lock:
            self._values[name].append(value)

    def fault(self, message: str) -> None:
        with self._lock:
            self._faults.append(message)

    def take(self) -> tuple[dict[str, list[float]], list[str]]:
        """Returns the values and the faults since the previous call."""
        with self._lock:
            taken = (self._values, self._faults)
            self._values = defaultdict(list)
            self._faults = []
        return taken
