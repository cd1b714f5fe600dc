"""Shows that each guard of interfaces.py fails on a removal or an incompatible change, and passes on an addition.

Usage: test_interfaces.py GALOO
"""

import sys
import tempfile
import unittest
from pathlib import Path

import http_surface
import protocol_surface
import recordings
import signatures

COMPATIBLE = [
    ('accepts "a" | integer', "accepts number | string"),
    ("provides absent | string", "provides string"),
    ("requires a | b", "requires"),
    ("range 1..9", "range 0..inf"),
]
INCOMPATIBLE = [
    ("accepts integer | string", "accepts string"),
    ("provides string", "provides absent | string"),
    ("provides any", "provides absent | any"),
    ("requires", "requires a"),
    ("range 0..9", "range 1..9"),
    ("range 0..inf", "range 0..9"),
    ("returns integer", "returns string"),
]


class Guards(unittest.TestCase):
    binary: Path

    def setUp(self):
        self.scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def assert_reported(self, name, before, after, *expected):
        """Requires a regression for each expected text, and no others."""
        problems = [" ".join(regression) for regression in signatures.regressions(before, after)]
        for text in expected:
            self.assertTrue(any(text in problem for problem in problems), f"{text!r} is not in {problems}")
        self.assertEqual([problem for problem in problems if not any(text in problem for text in expected)], [])
        self.assertTrue(
            signatures.regressions(recordings.read_list(name), after), "the recordings do not notice the change"
        )

    def test_rules(self):
        for pairs, count in [(COMPATIBLE, 0), (INCOMPATIBLE, 1)]:
            for released, current in pairs:
                with self.subTest(released=released, current=current):
                    self.assertEqual(len(signatures.regressions([f"x: {released}"], [f"x: {current}"])), count)

    def test_only_the_parts_of_a_removed_item_have_its_name(self):
        released = ["GET /a: requires", "GET /a 200 $: provides {}", "GET /a 200 $.b: provides string"]
        for current, names in [
            ([], {"GET /a"}),
            (released[:1], {"GET /a 200 $"}),
            (["GET /a: requires c", released[1]], {"GET /a", "GET /a 200 $.b"}),
        ]:
            self.assertEqual({regression.name for regression in signatures.regressions(released, current)}, names)

    def test_http(self):
        with protocol_surface.listener(self.binary, self.scratch, "http") as address:
            document = protocol_surface.openapi_document(*address)
        before = http_surface.items(document)
        schemas = document["components"]["schemas"]
        document["paths"]["/new"] = document["paths"].pop("/healthz")
        schemas["AppendResponse"]["properties"]["new"] = schemas["AppendResponse"]["properties"].pop("stored")
        schemas["AppendResponse"]["required"].remove("duplicate")
        schemas["ScanRequest"]["properties"]["limit"]["maximum"] = 5
        schemas["ScanRequest"]["properties"]["new"] = {"type": "string"}
        schemas["ScanRequest"]["required"] = ["cursor"]
        schemas["Condition"]["oneOf"][0]["properties"]["op"]["enum"].append("new")
        self.assert_reported(
            "openapi",
            before,
            http_surface.items(document),
            "removed: GET /healthz",
            "removed: POST /v1/games/{game}/events 200 $.stored",
            "$.duplicate can now be absent",
            "$.limit (integer) has a narrower range",
            "scan $ now requires cursor",
        )

    def test_kafka(self):
        before = protocol_surface.kafka_items(self.binary, self.scratch)
        after = [line for line in before if not line.startswith(("versions of API key 0:", "versions of API key 1:"))]
        after += ["versions of API key 1: range 99..99", "versions of API key 999: range 0..1"]
        self.assert_reported("kafka", before, after, "removed: versions of API key 0", "key 1 has a narrower range")

    def test_redis(self):
        before = protocol_surface.redis_items(self.binary, self.scratch)
        after = [
            line.replace("of GET:", "of NEW:").replace("of DEL: range 1..inf", "of DEL: range 1..1") for line in before
        ]
        self.assert_reported("redis", before, after, "removed: arguments of GET", "keys of GET", "DEL has a narrower")


if __name__ == "__main__":
    Guards.binary = Path(sys.argv.pop(1)).resolve()
    unittest.main()
