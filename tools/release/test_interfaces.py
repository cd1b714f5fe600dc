"""Shows that each guard of interfaces.py fails on a removal or an incompatible change, and passes on an addition.

Usage: test_interfaces.py GALOO
"""

import shutil
import sys
import tempfile
import unittest
from pathlib import Path

import http_surface
import interfaces
import protocol_surface
import signatures

COMPATIBLE = [
    ("function (a: int) -> int | None", "function (a: int | str, b: int = 1, *, c: int = 2) -> int"),
    ("function (a: int, /) -> int", "function (renamed: int = 1) -> int"),
    ("function (*, a: int = 1, b: int = 1) -> int", "function (b: int = 1, a: int = 1) -> int"),
    ("function (a: Sequence[tuple[str, 'x']]) -> int", "function (a: Iterable[tuple[str, 'x' | 'y']]) -> int"),
    ("function (f: ((a: A) => B | C), /) -> D", "function (g: ((a: A) => B | C), /) -> D"),
    ('accepts "a" | integer', "accepts number | string"),
    ("provides absent | string", "provides string"),
    ("requires a | b", "requires"),
    ("range 1..9", "range 0..inf"),
]
INCOMPATIBLE = [
    ("function (a: int) -> int", "function (renamed: int) -> int"),
    ("function (a: int, b: int) -> int", "function (b: int, a: int) -> int"),
    ("function (a: int) -> int", "function (*, a: int) -> int"),
    ("function (a: int) -> int", "function (a: int, /) -> int"),
    ("function (a: int = 1) -> int", "function (a: int) -> int"),
    ("function (a: int = 1) -> int", "function (a: int = 2) -> int"),
    ("function () -> int", "function (*, a: int) -> int"),
    ("function () -> int", "function () -> Awaitable[int]"),
    ("function (*a: int) -> int", "function (a: int = 1) -> int"),
    ("function (a: Iterable[int]) -> int", "function (a: Sequence[int]) -> int"),
    ("accepts integer | string", "accepts string"),
    ("provides string", "provides absent | string"),
    ("provides any", "provides absent | any"),
    ("requires", "requires a"),
    ("range 0..9", "range 1..9"),
    ("range 0..inf", "range 0..9"),
    ("field int", "field int64"),
]


class Guards(unittest.TestCase):
    binary: Path

    def setUp(self):
        self.scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def assert_reported(self, name, before, after, *expected):
        """Requires a regression for each expected text, and no others."""
        problems = signatures.regressions(before, after)
        for text in expected:
            self.assertTrue(any(text in problem for problem in problems), f"{text!r} is not in {problems}")
        self.assertEqual([problem for problem in problems if not any(text in problem for text in expected)], [])
        self.assertTrue(interfaces.regressions(name, after), "the recordings do not notice the change")

    def assert_edits_reported(self, language, edits, *expected):
        """Applies replacements, each a file, an old text and a new text, to a copy of an SDK."""
        directory = shutil.copytree(
            interfaces.REPOSITORY / "sdk" / language,
            self.scratch / "sdk" / language,
            ignore=shutil.ignore_patterns("node_modules"),
        )
        for file, old, new in edits:
            text = (directory / file).read_text()
            self.assertIn(old, text, f"update this test's edit of {file}")
            (directory / file).write_text(text.replace(old, new))
        name = f"sdk-{language}"
        before, after = (interfaces.FROM_SOURCE[name](source) for source in (interfaces.REPOSITORY, self.scratch))
        self.assert_reported(name, before, after, *expected)

    def test_rules(self):
        for pairs, count in [(COMPATIBLE, 0), (INCOMPATIBLE, 1)]:
            for released, current in pairs:
                with self.subTest(released=released, current=current):
                    self.assertEqual(len(signatures.regressions([f"x: {released}"], [f"x: {current}"])), count)

    def test_a_rename_needs_an_alias(self):
        released = ["Old: class", "Old.next: provides Old | None"]
        renamed = ["New: class", "New.next: provides New | None"]
        self.assertEqual(len(signatures.regressions(released, renamed)), 2)
        self.assertEqual(signatures.regressions(released, [*renamed, "Old: alias New"]), [])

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

    def test_python(self):
        edits = [
            ("src/galoo/__init__.py", '    "Column",\n', ""),
            ("src/galoo/_models.py", "path: Sequence[str] = ()", "path: Sequence[str] = ('changed',)"),
            ("src/galoo/_writes.py", "def delete_row(", "def remove_row("),
            ("src/galoo/_writes.py", "def delete_family(self, family: str", "def delete_family(self, name: str"),
            (
                "src/galoo/_writes.py",
                "def player(self, player_id: str",
                "def player(self, player_id: str, new: int = 0",
            ),
        ]
        expected = ["removed: Column", "removed: PlayerWrite.delete_row", "renamed the parameter family"]
        expected += ["IndexColumn.__init__ changed the default of path"]
        self.assert_edits_reported("python", edits, *expected)

    @unittest.skipUnless(shutil.which("npm"), "npm is not installed")
    def test_typescript(self):
        edits = [
            ("src/index.ts", "export { Float, float,", "export { Float,"),
            ("src/client/game-client.ts", "  optIn(", "  consent("),
            ("src/transactions.ts", "  deleteRow(", "  removeRow("),
            ("src/transactions.ts", "interface CellOptions {", "interface CellOptions { readonly added?: number;"),
            ("src/security.ts", "interface User {", "interface User { readonly added: number;"),
            ("src/sql.ts", "interface SqlResult {", "interface SqlResult { readonly added: number;"),
            ("src/errors.ts", "type ErrorCode =", 'type ErrorCode = "added"'),
        ]
        expected = ["removed: float", "removed: PlayerWrite.deleteRow", "User now requires added"]
        expected += ["removed: GameClient.optIn"]
        self.assert_edits_reported("typescript", edits, *expected)

    @unittest.skipUnless(shutil.which("go"), "go is not installed")
    def test_go(self):
        edits = [
            ("transaction.go", ") DeleteRow(", ") RemoveRow("),
            ("transaction.go", ") DeleteFamily(", ") DeleteFamily(added int, "),
            ("sql.go", "type Table struct {", "type Table struct {\nAdded int"),
        ]
        self.assert_edits_reported("go", edits, "removed: (*Write).DeleteRow", "(*Write).DeleteFamily changed")

    def test_csharp(self):
        additions = [
            ("src/ClientOptions.cs", "    public string? User {", "    public int Added;\n    public string? User {"),
            ("src/Game/GameClient.cs", "public void Logout()", "public void Logout(bool added = false)"),
            ("src/Game/GameClient.cs", "SetToken(string playerId, string ", "SetToken(string playerId,\nstring? "),
            ("src/Game/Lines.cs", "Encode(byte[] json)", "Internal(byte[] json)"),
            ("src/State/Changes.cs", "    Oldest,\n", "    Oldest,\n    Added = 1 << 4,\n"),
        ]
        changes = [
            ("src/State/PlayerWrite.cs", " DeleteRow(", " RemoveRow("),
            ("src/State/PlayerWrite.cs", "DeleteFamily(string family", "DeleteFamily(string name"),
            ("src/State/PlayerWrite.cs", "long amount = 1", "long amount = 2"),
            ("src/State/Reads.cs", "public class CellSelection", "public sealed class CellSelection"),
            ("src/ClientOptions.cs", "FromSeconds(60)", "FromSeconds(61)"),
            ("src/ClientOptions.cs", "Password { get; set; }", "Password { get; internal set; }"),
            ("src/Values/Value.cs", "operator Value(byte value)", "operator Value(sbyte value)"),
            ("src/Queries/Leaderboard.cs", '"galoo.leaderboard_period_ended"', '"changed"'),
            ("src/Protocol/Transport.cs", "    Tls,\n", "    Inserted,\n    Tls,\n"),
            ("src/Protocol/Transport.cs", "abstract void Close()", "abstract void Close(int added = 0)"),
            ("src/Protocol/Transport.cs", "class Transport\n{", "class Transport\n{ public abstract void Added();"),
            ("unity/Runtime/GalooUnity.cs", "public static GameClient Open", "internal static GameClient Open"),
        ]
        expected = [
            "removed: Galoo.PlayerWrite.DeleteRow",
            "DeleteFamily lost, moved or renamed the parameter family",
            "Increment changed the default of amount",
            "CellSelection modifiers now requires sealed",
            "ClientOptions.Timeout changed",
            "removed: Galoo.ClientOptions.Password",
            "no longer accepts byte for value",
            "PeriodEndedEventType changed",
            "TransportFailure.Tls changed",
            "TransportReader.Close changed",
            "Transport now requires Added",
            "removed: static Galoo.GalooUnity.Open",
        ]
        self.assert_edits_reported("csharp", additions + changes, *expected)

    def test_cpp(self):
        additions = [
            ("error.h", "    unavailable,\n", "    unavailable,\n    added,\n"),
            ("error.h", "events = 0;", "events = 0;\n    int added = 0;"),
            ("game_client.h", "void logout();", "void logout(bool added = false);\n    void added();"),
            ("game_client.h", "record(std::string_view type,", "record(std::string_view renamed,\n"),
            ("game_client.h", "bool flush();", "bool flush() const noexcept;"),
            ("properties.h", "names_;", "private_names_;"),
        ]
        changes = [
            ("error.h", "    denied,\n    /// The node cannot", "    forbidden,\n    /// The node cannot"),
            ("game_client.h", "void pause();", "void suspend();"),
            ("game_client.h", "void resume();", "void resume(int added);"),
            ("game_client.h", "token = {}", 'token = "changed"'),
            ("game_client.h", "pending() const", "pending()"),
            ("game_client.h", "10'000", "20'000"),
            ("properties.h", "    Value(const char* text)", "    explicit Value(const char* text)"),
            ("token_issuer.h", "revoke(std::string_view player_id", "revoke(int player_id"),
            ("transport.h", "    bool is_untrusted", "    int inserted;\n    bool is_untrusted"),
            ("transport.h", "{4} << 20", "{2} << 20"),
        ]
        expected = [
            "removed: galoo.ErrorCode.denied",
            "removed: galoo.GameClient.pause",
            "resume has the new required parameter added",
            "login changed the default of token",
            "removed: const galoo.GameClient.pending",
            "send_interval_ms changed",
            "implicit galoo.Value.Value no longer accepts const char*",
            "revoke no longer accepts std::string_view",
            "is_untrusted changed",
            "date_ms changed",
            "response_bytes_max changed",
        ]
        edits = [(f"include/galoo/{file}", old, new) for file, old, new in additions + changes]
        self.assert_edits_reported("cpp", edits, *expected)

    def test_godot(self):
        additions = [
            ("client.gd", "func logout()", "func logout(added := false)"),
            ("client.gd", "func record(type: String", "func record(renamed: String"),
            ("client.gd", "func _are_valid(", "func _private("),
            ("result.gd", 'var code := ""', 'signal added\nenum Added { A }\nvar code: String = ""'),
            ("player.gd", '\t"prefix": TYPE_STRING,', '\t"added": TYPE_INT,\n\t"prefix": TYPE_STRING,'),
        ]
        changes = [
            ("client.gd", "func pause()", "func suspend()"),
            ("client.gd", "func resume()", "func resume(added: int)"),
            ("client.gd", "16 << 10", "8 << 10"),
            ("client.gd", "\t\t_worker.set_opted_out(true)", "\t\tawait _worker.set_opted_out(true)"),
            ("result.gd", "var values := []", "var values := {}"),
            ("write.gd", "elements_max := 0", "elements_max := 1"),
            ("internal/endpoint.gd", '"ca_file": TYPE', '"ca_path": TYPE'),
            ("internal/client_options.gd", "10_000", "20_000"),
        ]
        expected = [
            "removed: GalooClient.pause",
            "resume has the new required parameter added",
            "PROPERTIES_BYTES_MAX changed",
            "opt_out can now return Awaitable",
            "GalooResult.values changed",
            "append changed the default of elements_max",
            "removed: GalooClient.open ca_file",
            "removed: GalooPlayer._init ca_file",
            "send_interval_ms changed",
        ]
        edits = [(f"addons/galoo/{file}", old, new) for file, old, new in additions + changes]
        self.assert_edits_reported("godot", edits, *expected)


if __name__ == "__main__":
    Guards.binary = Path(sys.argv.pop(1)).resolve()
    unittest.main()
