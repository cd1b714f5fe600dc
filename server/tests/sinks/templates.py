"""Usage: templates.py GALOO NODES SCENARIO...

Runs webhooks with custom headers and body templates against a local receiver, including the recipes of the manual.
"""

import base64
import hmac
import http.server
import json
import os
import re
import sys
import urllib.parse
from dataclasses import dataclass
from email.message import Message
from pathlib import Path

from galoo_nodes import expect, expect_equal, wait_until
from galoo_nodes.webhooks import KEY, SECRET, running

MANUAL = Path(__file__).resolve().parents[3] / "docs/moving-data/webhook-templates.md"
# Stands for every secret in a header, a template or a path.
PRIVATE = "private-value"
# A player's text with the special characters of every format.
AWKWARD = 'a"},"x":["\\ &x=%2\r\n{{game}} é🎲'
BANS = """CREATE VIEW recent_bans AS SELECT player_id, reason FROM events WHERE event_type = 'ban'
    AND player_id NOT IN (SELECT player_id FROM events WHERE event_type = 'pardon') ORDER BY player_id"""


@dataclass
class Request:
    path: str
    id: str
    headers: Message
    body: str
    status: int


class Handler(http.server.BaseHTTPRequestHandler):
    """Accepts any signed body. A request is filed under the first path segment after `/allowed`."""

    def do_POST(self):
        length = int(self.headers["content-length"])
        body = self.rfile.read(length)
        if len(body) < length:
            return
        message, timestamp = self.headers["webhook-id"], self.headers["webhook-timestamp"]
        digest = hmac.digest(KEY, f"{message}.{timestamp}.".encode() + body, "sha256")
        expect_equal(self.headers["webhook-signature"], "v1," + base64.b64encode(digest).decode(), "the signature")
        path = urllib.parse.urlsplit(self.path).path.split("/")[2]
        [status] = self.server.statuses.get(path, [204])
        self.server.requests.append(Request(path, message, self.headers, body.decode(), status))
        self.send_response(status)
        self.end_headers()

    def log_message(self, *_):
        pass


def store(rig, player, event_type, **properties):
    response = rig.post("events", [{"player_id": player, "event_type": event_type, "properties": properties}])
    expect(response.is_success and response.json()["failed"] == 0, response.text)


def accepted(rig, path, count):
    """Waits for `count` accepted messages, and returns one request of each."""

    def requests():
        return list({request.id: request for request in rig.requests(path) if request.status == 204}.values())

    wait_until(lambda: len(requests()) >= count, f"{count} messages to {path}")
    return requests()


def expect_nothing_private(rig):
    tables = ["sinks", "alerts", "dead_letters", "alert_history"]
    shown = [rig.sql(f"SELECT * FROM galoo.{table}") for table in tables]
    shown += [rig.cluster.cli(kind, "list", "--game", rig.game) for kind in ["sink", "alert"]]
    shown += [node.log() for node in rig.cluster.nodes]
    expect(PRIVATE not in str(shown), f"a secret in {shown}")


def recipes(rig):
    store(rig, "ann", "ban", reason=AWKWARD)
    store(rig, "bob", "ban", reason="x" * 5_000)
    rig.sql(BANS)
    for recipe in re.findall(r"```sql no-run\n(.*?);\n```", MANUAL.read_text(), re.DOTALL):
        name = recipe.split()[2]
        local = f"EVERY '100 ms' TO WEBHOOK '{rig.origin}/allowed/{name}/{PRIVATE}'"
        recipe, count = re.subn(r"TO WEBHOOK '[^']*'", local, recipe)
        expect(count == 1 and "https:" not in recipe, f"a recipe keeps its destination: {recipe}")
        rig.sql(recipe.replace("RANDOM_TEXT", SECRET).replace("ROUTING_KEY", PRIVATE))
    names = ["slack", "discord", "teams", "pagerduty"]
    for name in names:
        accepted(rig, name, 1)
    for player in ["ann", "bob"]:
        store(rig, player, "pardon")
    bodies = {name: [json.loads(request.body) for request in accepted(rig, name, 2)] for name in names}

    rows = [{"player_id": "ann", "reason": AWKWARD}, {"player_id": "bob", "reason": "x" * 5_000}]
    text = json.dumps(rows, separators=(",", ":"), ensure_ascii=False)
    for index, state in enumerate(["firing", "resolved"]):
        title = f"is {state} in recipes"
        block = {"type": "section", "text": {"type": "plain_text", "text": f"slack {title}\n{text[:2499]}…"}}
        expect_equal(bodies["slack"][index], {"text": f"slack {title}", "blocks": [block]}, "Slack's body")
        discord = {"content": f"discord {title}\n{text[:1699]}…", "allowed_mentions": {"parse": []}}
        expect_equal(bodies["discord"][index], discord, "Discord's body")
        heading, details = bodies["teams"][index]["attachments"][0]["content"]["body"]
        expect_equal([heading["text"], details["inlines"][0]["text"]], [f"teams {title}", f"{text[:3999]}…"], "a card")

    trigger, resolve = bodies["pagerduty"]
    [[incident]] = rig.sql("SELECT incident FROM galoo.alert_history WHERE alert = 'pagerduty' AND state = 'firing'")
    expect_equal(resolve, {"routing_key": PRIVATE, "event_action": "resolve", "dedup_key": incident}, "the resolution")
    expect_equal(trigger.pop("payload")["custom_details"], {"rows": rows}, "the details")
    expect_equal(trigger, resolve | {"event_action": "trigger"}, "the trigger")


def formats(rig):
    """Sinks from SQL and from the command line send headers, forms and text."""
    headers = f"headers = 'Authorization: Bearer {PRIVATE}\n  User-Agent: {{{{game}}}}'"
    form = "body_format = form, body = 'who={{event.player_id}}&why={{event.properties.reason}}&x=1', batch_events = 1"
    rig.sql(f"CREATE SINK form {rig.hook('form', f', {headers}, {form}')}")
    rig.sql(f"CREATE SINK plain {rig.hook('plain', f', {headers}')}")
    headers_file, body_file = rig.cluster.scratch / "headers", rig.cluster.scratch / "body"
    headers_file.write_text(f"Authorization: Bearer {PRIVATE}\nUser-Agent: {{{{game}}}}\n")
    body_file.write_text("{{sink}}: {{event.properties.reason}}\n")
    flags = ["--headers-file", str(headers_file), "--body-file", str(body_file), "--body-format", "text"]
    flags += ["--webhook", f"{rig.origin}/allowed/text", "--batch-events", "1"]
    expect_equal(rig.cluster.cli("sink", "create", "text", "--game", rig.game, *flags)["paused"], False, "paused")
    store(rig, "ann", "ban", reason=AWKWARD)

    [form], [plain], [text] = (accepted(rig, path, 1) for path in ["form", "plain", "text"])
    expect_equal(urllib.parse.parse_qsl(form.body), [("who", "ann"), ("why", AWKWARD), ("x", "1")], "the form")
    expect_equal(json.loads(plain.body)["data"]["events"][0]["properties"], {"reason": AWKWARD}, "the standard body")
    expect_equal(text.body, "text: " + AWKWARD.replace("\r\n", "  ") + "\n", "the text")
    kinds = ["application/x-www-form-urlencoded", "application/json", "text/plain; charset=utf-8"]
    for request, kind in zip([form, plain, text], kinds, strict=True):
        sent = [request.headers.get_all(name) for name in ["content-type", "authorization", "user-agent"]]
        expect_equal(sent, [[kind], [f"Bearer {PRIVATE}"], ["{{game}}"]], f"the headers of {request.path}")


def refusals(rig):
    alert = "ALERT a WHEN (SELECT 1 AS n)"
    for pipe, options, reason in [
        (alert, f"headers = 'Host: {PRIVATE}'", "reserved"),
        (alert, f"headers = 'Webhook-Signature: {PRIVATE}'", "reserved"),
        ("SINK s", f"headers = 'Content-Length: {PRIVATE}'", "reserved"),
        ("SINK s", f"headers = 'Bearer {PRIVATE}'", "Name: value"),
        (alert, f"body = '{PRIVATE}'", "not valid JSON"),
        (alert, "body = '{{rows.0.m}}'", "no column of the query"),
        (alert, "body = '{{alert}}', resolved_body = '{{alret}}'", "in resolved_body"),
        ("SINK s", """body = '{"{{game}}": 1}'""", "JSON key"),
        ("SINK s", "body = '{{event}}'", "batch_events = 1"),
    ]:
        response = rig.post("sql", {"query": f"CREATE {pipe} {rig.hook('refused', f', {options}')}"})
        is_refused = response.status_code == 400 and reason in response.text
        expect(is_refused and PRIVATE not in response.text, f"{options}: {response.text}")
    expect_equal(rig.sql("SELECT name FROM galoo.sinks UNION ALL SELECT name FROM galoo.alerts"), [], "pipes")


def create_failing_alert(rig, name, options=""):
    rig.receiver.statuses[name] = [503]
    options += f""", headers = 'X-Key: {PRIVATE}', body = '["{PRIVATE}", {{{{rows.0.n}}}}]'"""
    rig.sql(f"CREATE ALERT {name} WHEN (SELECT 7 AS n) {rig.hook(name, options)}")
    wait_until(lambda: rig.requests(name), "the first attempt")


def expect_equal_attempts(rig, name):
    accepted(rig, name, 1)
    sent = {(request.id, request.headers["x-key"], request.body) for request in rig.requests(name)}
    expect_equal([attempt[1:] for attempt in sent], [(PRIVATE, f'["{PRIVATE}", 7]')], "the distinct attempts")


def replay(rig):
    """A dead letter holds the standard body, and its replay uses the template."""
    create_failing_alert(rig, "missed", ", attempts = 1")
    rig.wait_for("SELECT dead_letters FROM galoo.alerts", [[1]])
    [[payload]] = rig.sql("SELECT payload FROM galoo.dead_letters")
    expect_equal(json.loads(payload)["data"]["rows"], [{"n": 7}], "the dead letter")
    rig.receiver.statuses["missed"] = [204]
    rig.cluster.cli("alert", "replay", "missed", "--game", rig.game)
    expect_equal_attempts(rig, "missed")


def failover(rig):
    """Whichever node runs the alert sends the same request."""
    create_failing_alert(rig, "moved")
    for node in rig.cluster.nodes:
        rig.cluster.kill(node)
        count = len(rig.requests("moved"))
        wait_until(lambda count=count: len(rig.requests("moved")) > count, f"an attempt without n{node.id}")
        rig.cluster.restart(node)
    rig.receiver.statuses["moved"] = [204]
    # This ends the backoff.
    for action in ["PAUSE", "RESUME"]:
        rig.sql(f"ALTER ALERT moved {action}")
    expect_equal_attempts(rig, "moved")


def main():
    binary, nodes, *names = sys.argv[1:]
    scenarios = {scenario.__name__: scenario for scenario in [recipes, formats, refusals, replay, failover]}
    os.environ["GALOO_WEBHOOK_SECRET"] = SECRET
    with running(binary, int(nodes)) as rig:
        rig.receiver.RequestHandlerClass = Handler
        for name in names:
            rig.use(name)
            scenarios[name](rig)
            expect_nothing_private(rig)
            print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main()
