"""Reads the Dockerfile and the Compose file, and runs their programs."""

import json
import shlex
from dataclasses import replace

import yaml
from machines import DEPLOY, Network, Program, wait_for

NODES = ["galoo-1", "galoo-2", "galoo-3"]


def instruction(name: str) -> str:
    """Returns the arguments of an instruction in the Dockerfile's last stage."""
    stage = (DEPLOY / "docker/Dockerfile").read_text().replace("\\\n", " ").rsplit("\nFROM ", 1)[1]
    [arguments] = [line.removeprefix(f"{name} ") for line in stage.splitlines() if line.startswith(f"{name} ")]
    return arguments


def container(entrypoint: list | None, arguments: list | None, environment: dict, mounts: dict) -> Program:
    """Returns the program of a container with the image's defaults."""
    command = (entrypoint or json.loads(instruction("ENTRYPOINT"))) + (arguments or json.loads(instruction("CMD")))
    return Program(command, dict(word.split("=", 1) for word in shlex.split(instruction("ENV"))) | environment, mounts)


class Compose:
    """The cluster of `docker compose up`. `extra` returns additional variables for a node."""

    def __init__(self, network: Network, extra=lambda name: {}):
        self.network, self.extra = network, extra
        self.services = yaml.safe_load((DEPLOY / "docker/compose.yaml").read_text())["services"]
        self.certificates = network.volume("operator")

    def program(self, name: str) -> Program:
        service = self.services[name]
        volumes = [volume.split(":") for volume in service["volumes"]]
        mounts = {target: (self.network.volume(source), mode == ["ro"]) for source, target, *mode in volumes}
        environment = service.get("environment", {}) | (self.extra(name) if name in NODES else {})
        return container(service.get("entrypoint"), service["command"], environment, mounts)

    def is_healthy(self, name: str) -> bool:
        check = json.loads(instruction("HEALTHCHECK").split(" CMD ")[1])
        return self.network.run(replace(self.program(name), command=check), inside=name).returncode == 0

    def up(self) -> None:
        self.network.output(self.program("certs"))
        for name in NODES:
            self.network.start(name, self.program(name))
        wait_for("the init service", lambda: self.network.run(self.program("init")).returncode == 0)
        wait_for("the health checks", lambda: all(map(self.is_healthy, NODES)))

    def cli(self, *arguments: str) -> Program:
        return self.program("cli").running("galoo", *arguments)

    def galoo(self, *arguments: str, stdin: str = "") -> str:
        """Runs `docker compose run cli ARGUMENTS`, which must succeed."""
        return self.network.output(self.cli(*arguments), stdin)
