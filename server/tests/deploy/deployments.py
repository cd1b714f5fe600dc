"""Runs the command lines, variables and probes of one deployment in deploy/ with the real binary.

Usage: deployments.py GALOO compose|kubernetes|replacement|systemd
"""

import json
import re
import shlex
import shutil
import ssl
import sys
from dataclasses import replace

import yaml
from compose import NODES, Compose, container
from machines import DEPLOY, Network, Program, get, isolate, wait_for

NAMESPACE = "games"


def write_through(network: Network, cli: Program, host: str, value: str) -> None:
    network.output(cli.running("galoo", "put", "--game", "rpg", "ann", "bag:gold", value, "--addr", f"{host}:7400"))


def check_cluster(network: Network, cli: Program, hosts: list[str], value: str) -> None:
    """Waits until every node reaches every other, and checks that each serves `value` and requires credentials."""

    def is_connected(host: str) -> bool:
        done = network.run(cli.running("galoo", "status", "--json", "--addr", f"{host}:7400"))
        return done.returncode == 0 and sum(node["reachable"] for node in json.loads(done.stdout)["nodes"]) == len(
            hosts
        )

    for host in hosts:
        wait_for(f"{host} to reach all nodes", lambda host=host: is_connected(host))
        read = ["galoo", "get", "--game", "rpg", "ann", "--addr", f"{host}:7400"]
        assert value in network.output(cli.running(*read))
        anonymous = {"GALOO_CA_CERT": f"{cli.environment['GALOO_CERTS_DIR']}/ca.crt"}
        assert network.run(replace(cli, command=read, environment=anonymous)).returncode == 3


def create_game(network: Network, cli: Program, hosts: list[str]) -> None:
    network.output(cli.running("galoo", "game", "create", "rpg", "--shards", "2"))
    write_through(network, cli, hosts[0], "4711")
    check_cluster(network, cli, hosts, "4711")


def compose(network: Network) -> None:
    cluster = Compose(network)
    cluster.up()
    create_game(network, cluster.cli(), NODES)
    assert "galoo-3:7400" in network.output(cluster.program("cli"))
    assert sorted(file.name for file in network.volume("certs").iterdir()) == ["ca.crt", "node.crt", "node.key"]
    network.stop("galoo-2", "galoo-3")
    wait_for("the health check to fail without a quorum", lambda: not cluster.is_healthy("galoo-1"))
    # `docker compose down` and `up` give every container a new address, and repeat the one-shot services.
    network.stop("galoo-1")
    cluster.up()
    check_cluster(network, cluster.cli(), NODES, "4711")


class Kubernetes:
    """The pods of the StatefulSet and the job, with the secrets of docs/operating/deployment.md."""

    def __init__(self, network: Network):
        self.network = network
        objects = {item["kind"]: item for item in yaml.safe_load_all((DEPLOY / "kubernetes/galoo.yaml").read_text())}
        self.set = objects["StatefulSet"]["spec"]
        self.founders = [self.host(ordinal) for ordinal in range(self.set["replicas"])]
        certificates = network.volume("certs")
        hosts = f"*.galoo.{NAMESPACE}.svc,galoo-client.{NAMESPACE}.svc"
        network.output(Program(["galoo", "cert", "init", "--certs-dir", str(certificates), "--hosts", hosts]))
        for role in ["node", "operator"]:
            # The kubelet mounts a secret as symbolic links, and the manifest makes its files readable by the group.
            data = network.volume(f"galoo-{role}/..data")
            for file in ["ca.crt", f"{role}.crt", f"{role}.key"]:
                shutil.copy(certificates / file, data)
                (data / file).chmod(0o440)
                (data.parent / file).symlink_to(f"..data/{file}")
        self.job = self.program(objects["Job"]["spec"]["template"]["spec"], "job")

    def host(self, ordinal: int) -> str:
        return f"galoo-{ordinal}.{self.set['serviceName']}.{NAMESPACE}.svc"

    def program(self, pod: dict, name: str) -> Program:
        [spec] = pod["containers"]
        environment = {}
        pod_name = name.split(".")[0]
        fields = {
            "metadata.namespace": NAMESPACE,
            "metadata.name": pod_name,
            "metadata.labels['topology.kubernetes.io/zone']": f"zone-of-{pod_name}",
        }
        for variable in spec["env"]:
            value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            environment[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], value)
        sources = {claim["metadata"]["name"]: f"data-{name}" for claim in self.set["volumeClaimTemplates"]}
        sources |= {volume["name"]: volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume}
        mounts = {
            mount["mountPath"]: (self.network.volume(sources[mount["name"]]), mount.get("readOnly", False))
            for mount in spec["volumeMounts"]
            if mount["mountPath"] != "/tmp"
        }
        return container(spec.get("command"), spec["args"], environment, mounts)

    def start(self, *hosts: str) -> None:
        for host in hosts:
            self.network.start(host, self.program(self.set["template"]["spec"], host))
        wait_for("the startup probes", lambda: all(self.probe("startupProbe", host) for host in hosts))

    def probe(self, kind: str, host: str) -> bool:
        """Probes like the kubelet: at the pod's address, without credentials, and trusting any certificate."""
        [spec] = self.set["template"]["spec"]["containers"]
        request = spec[kind]["httpGet"]
        [port] = [port["containerPort"] for port in spec["ports"] if port["name"] == request["port"]]
        url = f"{request['scheme'].lower()}://{self.network.addresses[host]}:{port}{request['path']}"
        return get(url, ssl._create_unverified_context(), timeout=spec[kind]["timeoutSeconds"])[0] == 200

    def run_pre_stop(self, host: str) -> None:
        pod = self.set["template"]["spec"]
        hook = self.program(pod, host).running(*pod["containers"][0]["lifecycle"]["preStop"]["exec"]["command"])
        assert self.network.run(hook, inside=host).stdout == "ok\n"

    def wait_until_ready(self, *hosts: str) -> None:
        wait_for(f"the readiness of {hosts}", lambda: all(self.probe("readinessProbe", host) for host in hosts))

    def reschedule(self, *hosts: str) -> None:
        self.network.stop(*hosts)
        self.start(*hosts)
        self.wait_until_ready(*hosts)

    def up(self) -> None:
        first, *others = self.founders
        self.start(first)
        assert self.probe("livenessProbe", first) and not self.probe("readinessProbe", first)
        assert self.network.run(self.job).returncode != 0, "the job must be retried until all pods exist"
        self.start(*others)
        self.network.output(self.job)
        self.wait_until_ready(*self.founders)
        assert "already initialized" in self.network.output(self.job)
        create_game(self.network, self.job, self.founders)


def kubernetes(network: Network) -> None:
    cluster = Kubernetes(network)
    cluster.up()
    hosts = cluster.founders
    cluster.run_pre_stop(hosts[0])
    cluster.reschedule(hosts[0])
    write_through(network, cluster.job, hosts[0], "4712")
    check_cluster(network, cluster.job, hosts, "4712")
    # A pod that joins later is not in the list of founders.
    hosts = [*hosts, cluster.host(len(hosts))]
    cluster.start(hosts[-1])
    cluster.wait_until_ready(hosts[-1])
    cluster.reschedule(hosts[-1])
    check_cluster(network, cluster.job, hosts, "4712")
    cluster.reschedule(*hosts)
    check_cluster(network, cluster.job, hosts, "4712")


def replacement(network: Network) -> None:
    """A pod loses its volume and rejoins under a new id. It must still survive changes of address."""
    cluster = Kubernetes(network)
    cluster.up()
    hosts = cluster.founders
    network.stop(hosts[2], kill=True)
    shutil.rmtree(network.volume(f"data-{hosts[2]}"))
    cluster.start(hosts[2])
    cluster.wait_until_ready(hosts[2])
    network.output(cluster.job.running("galoo", "node", "remove", "n3", "--dead"))
    for moved in [hosts[2:], hosts]:
        cluster.reschedule(*moved)
        check_cluster(network, cluster.job, hosts, "4711")


def systemd(network: Network) -> None:
    def settings(path) -> dict[str, str]:
        return dict(re.findall(r"^(\w+)=(.*)$", path.read_text(), re.MULTILINE))

    unit, environment = settings(DEPLOY / "systemd/galoo.service"), settings(DEPLOY / "systemd/galoo.env")
    assert unit["EnvironmentFile"] == "-/etc/galoo/galoo.env"
    command = shlex.split(unit["ExecStart"].replace("$GALOO_OPTIONS", environment.get("GALOO_OPTIONS", "")))
    authority = network.volume("authority")
    cli = Program([], {"GALOO_CERTS_DIR": str(authority), "GALOO_ADDR": "galoo-1:7400"})
    network.output(cli.running("galoo", "cert", "init"))
    for name in NODES:
        etc = network.volume(f"etc-{name}")
        shutil.copy(DEPLOY.parent / "deploy/packaging/galoo.toml", etc)
        network.output(cli.running("galoo", "cert", "node", "--hosts", name, "--out", str(etc / "certs")))
        mounts = {"/etc/galoo": (etc, True), f"/var/lib/{unit['StateDirectory']}": (network.volume(name), False)}
        network.start(name, Program([command[0].removeprefix("/usr/bin/"), *command[1:]], environment, mounts))
    wait_for("cluster init", lambda: network.run(cli.running("galoo", "cluster", "init")).returncode == 0)
    wait_for("readiness", lambda: network.run(cli.running("galoo", "status", "--check")).returncode == 0)
    create_game(network, cli, NODES)
    network.stop(*NODES)


if __name__ == "__main__":
    isolate({test.__name__: test for test in [compose, kubernetes, replacement, systemd]}[sys.argv[2]])
