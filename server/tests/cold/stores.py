"""The object stores of the cold storage tests: a directory, and SeaweedFS as an S3 store."""

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
from pathlib import Path

from galoo_nodes import spawn, wait_until


class Directory:
    def __init__(self, scratch):
        self.root = scratch / "store"
        self.location = str(self.root)

    def names(self):
        return {
            str(Path(parent, name).relative_to(self.root)) for parent, _, names in os.walk(self.root) for name in names
        }

    def read(self, name):
        return (self.root / name).read_bytes()

    @contextlib.contextmanager
    def outage(self):
        """Removes the directory, as if its file system were not mounted."""
        aside = self.root.rename(self.root.with_name("unmounted"))
        yield
        aside.rename(self.root)


class Bucket:
    location = "s3://games/cold"

    def __init__(self, stack, scratch, weed, ports):
        keys = [{"accessKey": "key", "secretKey": "secret"}]
        identities = {"identities": [{"name": "g", "credentials": keys, "actions": ["Admin"]}]}
        (scratch / "s3.json").write_text(json.dumps(identities))
        (scratch / "objects").mkdir()
        command = [weed, "server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", "-master.volumeSizeLimitMB=64"]
        command += [f"-dir={scratch / 'objects'}", f"-s3.config={scratch / 's3.json'}"]
        flags = [f"{part}.port{kind}" for part in ["master", "volume", "filer", "s3"] for kind in ["", ".grpc"]]
        command += [f"-{flag}={port}" for flag, port in zip(flags, ports, strict=True)]
        with open(scratch / "weed.log", "wb") as log:
            self.process = spawn(command, subprocess.DEVNULL, log, log)
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)
        self.filer_port, s3_port = ports[4], ports[6]

        def is_ready():
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", s3_port)):
                # A directory below the filer's `/buckets` is an S3 bucket.
                return self.filer("POST", "/buckets/games/")[0] in (201, 409)

        wait_until(is_ready, "SeaweedFS to start")
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(AWS_ENDPOINT=f"http://127.0.0.1:{s3_port}", AWS_ALLOW_HTTP="true")
        os.environ.update(AWS_ACCESS_KEY_ID="key", AWS_SECRET_ACCESS_KEY="secret")

    def filer(self, method, path):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.filer_port)) as connection:
            connection.request(method, path, headers={"Accept": "application/json"})
            response = connection.getresponse()
            return response.status, response.read()

    def names(self, path="/buckets/games/cold"):
        status, body = self.filer("GET", f"{path}/?limit=10000")
        names = set()
        for entry in (json.loads(body)["Entries"] or []) if status == 200 else []:
            is_directory = entry["Mode"] >> 31
            name = entry["FullPath"]
            names |= self.names(name) if is_directory else {name.removeprefix("/buckets/games/cold/")}
        return names

    def read(self, name):
        return self.filer("GET", f"/buckets/games/cold/{name}")[1]

    @contextlib.contextmanager
    def outage(self):
        """Pauses the store, so that requests get no response."""
        self.process.send_signal(signal.SIGSTOP)
        yield
        self.process.send_signal(signal.SIGCONT)
