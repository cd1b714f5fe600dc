"""Simulates several machines with Linux namespaces, so that the files in deploy/ run with their own paths and ports.

`isolate` moves the script into a private network that has no route to any other, with its own /etc and /var/lib. It
needs no privileges, and every process in it ends with the script.
"""

import itertools
import os
import shlex
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"
WAIT_SECONDS_MAX = 120
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True)
class Program:
    """A command line, with the environment and the mounts of its container or service."""

    command: list[str]
    environment: dict[str, str] = field(default_factory=dict)
    # The source of each mount point, and whether it is read-only.
    mounts: dict[str, tuple[Path, bool]] = field(default_factory=dict)

    def running(self, *command: str) -> Program:
        return replace(self, command=list(command))


def wait_for(what: str, condition: Callable):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)
    return result


def get(url: str, context: ssl.SSLContext | None = None, headers: dict | None = None, timeout=10) -> tuple[int, str]:
    """Returns the status and the body of a response, or status 0 if there is none."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    try:
        with opener.open(urllib.request.Request(url, headers=headers or {}), timeout=timeout) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True, env={"PATH": PATH})


class Network:
    """The machines that run, and their names."""

    def __init__(self, scratch: Path, binary: Path):
        self.scratch = scratch
        self.addresses: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen] = {}
        self.numbers = itertools.count(2)
        (scratch / "bin").mkdir()
        (scratch / "bin/galoo").symlink_to(binary)
        etc = scratch / "etc"
        for directory in ["galoo/certs", "galoo/operator", "ssl/certs"]:
            (etc / directory).mkdir(parents=True)
        for file in ["passwd", "group", "ld.so.cache", "ssl/certs/ca-certificates.crt"]:
            if Path("/etc", file).exists():
                shutil.copy(Path("/etc", file), etc / file)
        (etc / "nsswitch.conf").write_text("hosts: files\n")
        self.publish_names()
        shell(f"""
            mount --bind {shlex.quote(str(etc))} /etc
            mount -t tmpfs none /var/lib
            mkdir /var/lib/galoo
            ip link set lo up
            ip link add switch address 02:00:00:00:00:01 type bridge
            ip address add 10.0.0.1/24 dev switch
            ip link set switch up
        """)

    def publish_names(self) -> None:
        lines = [f"{address} {name}\n" for name, address in {"localhost": "127.0.0.1", **self.addresses}.items()]
        (self.scratch / "etc/hosts.new").write_text("".join(lines))
        (self.scratch / "etc/hosts.new").replace(self.scratch / "etc/hosts")

    def volume(self, name: str) -> Path:
        path = self.scratch / "volumes" / name
        path.mkdir(parents=True, exist_ok=True)
        return path

    def _options(self, program: Program, before: str = "") -> dict:
        mounts = "".join(
            f"mount --bind {'-o ro ' * is_read_only}{shlex.quote(str(source))} {target}\n"
            for target, (source, is_read_only) in program.mounts.items()
        )
        script = f'{before}\n{mounts}cd /var/lib/galoo\nexec "$@"'
        return {
            "args": ["unshare", "--mount", "sh", "-ec", script, "sh", *program.command],
            "env": {"PATH": f"{self.scratch}/bin:{PATH}", **program.environment},
        }

    def start(self, name: str, program: Program) -> None:
        """Starts a machine at an address that was never used, with `program` as its only process."""
        number = next(self.numbers)
        # The machine creates its link and passes one end to process 1, this script, which connects it.
        link = f"""
            ip link set lo up
            ip link add eth0 type veth peer name port{number} netns 1
            ip address add 10.0.0.{number}/24 dev eth0
            ip link set eth0 up
            echo
            read -r _
        """
        options = self._options(program, f"{link}\nexec >&2")
        options["args"].insert(1, "--net")
        with open(self.scratch / f"{name}.log", "a") as log:
            process = subprocess.Popen(**options, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        assert process.stdout.readline(), f"{name} has no network"
        shell(f"ip link set port{number} master switch up")
        self.addresses[name], self.processes[name] = f"10.0.0.{number}", process
        self.publish_names()
        process.stdin.write(b"\n")
        process.stdin.close()

    def stop(self, *names: str, kill: bool = False) -> None:
        """Ends machines, and checks that they exit cleanly unless they are killed."""
        for name in names:
            self.processes[name].kill() if kill else self.processes[name].terminate()
        for name in names:
            code = self.processes.pop(name).wait(WAIT_SECONDS_MAX)
            assert kill or code == 0, f"{name} exited with {code}"
            del self.addresses[name]
        self.publish_names()

    def run(self, program: Program, inside: str | None = None, stdin: str = "") -> subprocess.CompletedProcess:
        """Runs a program to its end, on the machine `inside` or else on the script's own."""
        options = self._options(program)
        if inside:
            options["args"][:0] = ["nsenter", f"--net=/proc/{self.processes[inside].pid}/ns/net"]
        return subprocess.run(**options, input=stdin, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)

    def output(self, program: Program, stdin: str = "") -> str:
        """Runs a program that must succeed."""
        done = self.run(program, stdin=stdin)
        assert done.returncode == 0, f"{program.command} exited with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout


def isolate(test: Callable[[Network], None]) -> None:
    """Runs `test` in a private network. The script's first argument is the galoo binary."""
    if os.getpid() != 1:
        namespaces = ["--user", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--mount-proc"]
        os.execvp("unshare", ["unshare", *namespaces, "--kill-child", sys.executable, *sys.argv])
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        network = Network(Path(scratch), Path(sys.argv[1]).resolve())
        try:
            test(network)
        except BaseException:
            for log in sorted(network.scratch.glob("*.log")):
                print(f"--- {log.name} ends with:\n{log.read_text()[-4000:]}")
            raise
        finally:
            network.stop(*network.processes, kill=True)
