"""Observes and pauses the server processes that a benchmark started, together with their descendants. Needs Linux."""

import contextlib
import os
import signal
import time
from collections.abc import Collection, Sequence
from pathlib import Path

QUIET_CORES = 0.25
QUIET_SAMPLE_SECONDS = 0.2
IDLE_CORES = 0.05
IDLE_WAIT_SECONDS_MAX = 1_200


def stat_fields(pid: int) -> list[str]:
    """Returns the fields of /proc/PID/stat after the command name, or none if the process has exited."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return []


def with_descendants(roots: Sequence[int]) -> list[int]:
    children: dict[int, list[int]] = {}
    for name in os.listdir("/proc"):
        if name.isdigit() and (fields := stat_fields(int(name))):
            children.setdefault(int(fields[1]), []).append(int(name))
    found = list(roots)
    for pid in found:
        found += children.get(pid, [])
    return found


def cpu_seconds(roots: Sequence[int]) -> float:
    """Returns the user and system time, including that of reaped children."""
    ticks = sum(int(field) for pid in with_descendants(roots) for field in stat_fields(pid)[11:15])
    return ticks / os.sysconf("SC_CLK_TCK")


def precise_cpu_seconds(pid: int) -> float:
    """Returns the CPU time of one process. `cpu_seconds` counts ticks of 10 ms, which is longer than many queries."""
    # This is the clock that clock_getcpuclockid(3) returns on Linux. Python does not expose that function.
    return time.clock_gettime(~pid << 3 | 2)


def written_bytes(pid: int) -> int:
    """Returns the bytes that one process has caused to be written to disk."""
    lines = Path(f"/proc/{pid}/io").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))


def send(roots: Sequence[int], number: signal.Signals) -> None:
    # The roots go first, so that a paused server cannot fork a child that the scan misses.
    for pid in roots:
        os.kill(pid, number)
    for pid in with_descendants(roots)[len(roots) :]:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def await_quiet(roots: Sequence[int], seconds_max: float) -> None:
    """Waits until the processes use less than a quarter of a core, or for the time limit."""
    end = time.monotonic() + seconds_max
    while time.monotonic() < end:
        before = cpu_seconds(roots)
        time.sleep(QUIET_SAMPLE_SECONDS)
        if cpu_seconds(roots) - before < QUIET_CORES * QUIET_SAMPLE_SECONDS:
            return


def await_idle(roots: Sequence[int], seconds: float) -> None:
    """Waits for a period without background work. It must be longer than the pauses of a throttled worker."""
    end = time.monotonic() + IDLE_WAIT_SECONDS_MAX
    while True:
        before = cpu_seconds(roots)
        time.sleep(seconds)
        cores = (cpu_seconds(roots) - before) / seconds
        if cores < IDLE_CORES:
            return
        if time.monotonic() > end:
            raise SystemExit(f"a server without load still uses {cores:.2f} cores after {IDLE_WAIT_SECONDS_MAX} s")


def load_into_page_cache(directory: Path, skipped: Collection[str]) -> None:
    """Reads a directory's files, except for those below a directory whose name is in `skipped`."""
    buffer = bytearray(1 << 20)
    for parent, subdirectories, names in os.walk(directory):
        subdirectories[:] = [name for name in subdirectories if name not in skipped]
        for path in filter(Path.is_file, (Path(parent, name) for name in names)):
            with contextlib.suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
                while file.readinto(buffer):
                    pass


def evict_from_page_cache(directory: Path) -> None:
    """Evicts a directory's files, except for the pages that a running process has mapped."""
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError), open(os.path.join(parent, name), "rb") as file:
                # The kernel keeps dirty pages.
                os.fdatasync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def disk_read_bytes(roots: Sequence[int]) -> int | None:
    """Returns the bytes read from disk and not from the page cache, or None without permission to see them."""
    total = 0
    for pid in with_descendants(roots):
        try:
            lines = Path(f"/proc/{pid}/io").read_text().splitlines()
        except PermissionError:
            return None
        except FileNotFoundError, ProcessLookupError:
            continue
        total += sum(int(line.split()[1]) for line in lines if line.startswith("read_bytes:"))
    return total
