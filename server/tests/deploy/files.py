"""Checks the files in deploy/ without running a node.

Usage: files.py GALOO
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml
from compose import instruction
from machines import DEPLOY

PROMETHEUS = Path(os.environ.get("GALOO_CACHE", Path.home() / ".cache/galoo")) / "prometheus/bin"
DOCS = DEPLOY.parent / "docs"


def run(*command, **options) -> subprocess.CompletedProcess:
    return subprocess.run(command, capture_output=True, text=True, **options)


def succeed(*command, **options) -> str:
    done = run(*command, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def catalog() -> dict[str, tuple[str, set[str]]]:
    """Returns the type and the labels of each documented metric."""
    rows = re.findall(
        r"^\| `(galoo_\w+)` \| (\w+) \|([^|]*)\|", (DOCS / "reference/metrics.md").read_text(), re.MULTILINE
    )
    return {name: (kind, set(re.findall(r"\w+", labels))) for name, kind, labels in rows}


def alert_rules() -> dict[str, dict]:
    groups = yaml.safe_load((DEPLOY / "prometheus/alerts.yml").read_text())["groups"]
    return {rule["alert"]: rule for group in groups for rule in group["rules"]}


def dashboard() -> dict:
    return json.loads((DEPLOY / "grafana/galoo.json").read_text())


def panel_queries() -> list[tuple[str, dict]]:
    return [(panel["title"], target) for panel in dashboard()["panels"] for target in panel.get("targets", [])]


def metrics_in(expression: str) -> set[str]:
    return set(re.findall(r"\bgaloo_\w+", expression))


def check_names() -> None:
    """Every query uses only metrics that exist, and only labels that those metrics have."""
    known = catalog()
    known |= {
        f"{name}_bucket": (kind, labels | {"le"}) for name, (kind, labels) in known.items() if kind == "histogram"
    }
    queries = [(name, rule["expr"]) for name, rule in alert_rules().items()]
    for name, expression in queries + [(title, target["expr"]) for title, target in panel_queries()]:
        assert metrics_in(expression) <= known.keys(), f"{name} uses {metrics_in(expression) - known.keys()}"
        labels = {"job", "instance"}.union(*(known[metric][1] for metric in metrics_in(expression)))
        used = set(re.findall(r'(\w+)[=!]~?=?"', expression))
        used |= set(re.findall(r"\w+", " ".join(re.findall(r"by \((.*?)\)", expression))))
        assert used <= labels, f"{name} uses the labels {used - labels}"


def check_lint() -> None:
    """Also lints the names of metrics that appear only after rare events."""
    samples = {"histogram": '{0}_bucket{{le="+Inf"}} 0\n{0}_sum 0\n{0}_count 0\n'}
    text = "".join(
        f"# HELP {name} Help.\n# TYPE {name} {kind}\n" + samples.get(kind, "{0} 0\n").format(name)
        for name, (kind, _) in catalog().items()
    )
    # docs/reference/metrics.md states this exception.
    expected = 'galoo_engine_stalled_milliseconds_total use base unit "seconds" instead of "milliseconds"'
    problems = run(PROMETHEUS / "promtool", "check", "metrics", input=text).stderr
    assert problems.splitlines() == [expected], problems


def check_alerts() -> None:
    rules, runbook = alert_rules(), (DOCS / "operating/monitoring.md").read_text()
    assert re.findall(r"^### (Galoo\w+)$", runbook, re.MULTILINE) == list(rules), "the runbook differs from the rules"
    tests = yaml.safe_load((DEPLOY / "prometheus/alerts.test.yml").read_text())["tests"]
    cases = {(case["alertname"], bool(case["exp_alerts"])) for test in tests for case in test["alert_rule_test"]}
    for name, rule in rules.items():
        assert rule["annotations"]["runbook"] == f"docs/operating/monitoring.md#{name.lower()}", name
        assert {(name, True), (name, False)} <= cases, f"{name} needs a test in which it fires, and a quiet one"
    succeed(PROMETHEUS / "promtool", "check", "rules", "alerts.yml", cwd=DEPLOY / "prometheus")
    succeed(PROMETHEUS / "promtool", "test", "rules", "alerts.test.yml", cwd=DEPLOY / "prometheus")


def check_containers() -> None:
    compose, manifests = DEPLOY / "docker/compose.yaml", DEPLOY / "kubernetes/galoo.yaml"
    succeed(sys.executable, "-m", "check_jsonschema", "--builtin-schema", "vendor.compose-spec", compose)
    report = succeed(sys.executable, "-m", "kubernetes_validate", "--strict", manifests)
    objects = list(yaml.safe_load_all(manifests.read_text()))
    assert report.count(" passed ") == len(objects), report

    version = succeed(sys.argv[1], "--version").split()[1]
    assert set(re.findall(r"image: (.*)", compose.read_text() + manifests.read_text())) == {f"galoo:{version}"}
    user, group = map(int, instruction("USER").split(":"))
    [nodes] = [item["spec"] for item in objects if item["kind"] == "StatefulSet"]
    assert user != 0 and nodes["template"]["spec"]["securityContext"]["fsGroup"] == group
    # Without these, the pods would wait for each other's readiness forever.
    services = {item["metadata"]["name"]: item["spec"] for item in objects if item["kind"] == "Service"}
    headless = services[nodes["serviceName"]]
    assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"]
    assert nodes["podManagementPolicy"] == "Parallel"
    [budget] = [item["spec"] for item in objects if item["kind"] == "PodDisruptionBudget"]
    for selector in [budget["selector"]["matchLabels"], *(service["selector"] for service in services.values())]:
        assert selector == nodes["template"]["metadata"]["labels"]


def check_unit() -> None:
    if not shutil.which("systemd-analyze"):
        print("SKIPPED the check of the systemd unit: no systemd-analyze")
        return
    with tempfile.TemporaryDirectory() as scratch:
        unit, binary = Path(scratch, "galoo.service"), str(Path(sys.argv[1]).resolve())
        unit.write_text((DEPLOY / "systemd/galoo.service").read_text().replace("/usr/bin/galoo", binary))
        # Unknown keys are only warnings.
        report = succeed("systemd-analyze", "verify", "--man=no", unit)
        assert "galoo.service" not in report, report


if __name__ == "__main__":
    for check in [check_names, check_lint, check_alerts, check_containers, check_unit]:
        check()
