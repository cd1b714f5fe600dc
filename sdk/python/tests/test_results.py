"""Values on the wire, paging, SQL types and pandas output."""

import inspect
from datetime import UTC, date, datetime
from decimal import Decimal

import galoo
from server import COMMITTED, Case, stored

WIRE_FORMS = [
    (None, "null"),
    (1.0, "1.0"),
    (-(2**63), "-9223372036854775808"),
    (float("-inf"), '{"$float":"-Infinity"}'),
    (b"\xff", '{"$bytes":"/w=="}'),
    ({"$bytes": "x"}, '{"$json":{"$bytes":"x"}}'),
    ([{"$float": "NaN"}, 2.0], '[{"$float":"NaN"},2.0]'),
]


class Results(Case):
    async def test_values_have_their_wire_forms_in_both_directions(self):
        for value, wire in WIRE_FORMS:
            server = self.serve('{"version":"1","duplicate":false,"results":[{"values":[' + wire + "]}]}")
            tx = self.connect(server).transaction()
            tx.player("a").put("f", "q", value)
            self.assertEqual(repr((await self.do(tx.commit)).results), repr([[value]]))
            self.assertIn(f'"value":{wire}', server.seen[0].body.decode())

    async def test_a_compact_row_has_the_same_cells(self):
        state = '{"f":{"a":{"$bytes":"/w=="},"b":{"x":1}},"g":{"a":2}}'
        server = self.serve('{"players":[{"player_id":"p","cells":[],"versions":"7,8@99,9","state":' + state + "}]}")
        player = await self.do(self.connect(server).get, "p")
        self.assertEqual(player.state, {"f": {"a": b"\xff", "b": {"x": 1}}, "g": {"a": 2}})
        player.state["f"].clear()
        expected = [("f", "a", b"\xff", 7, None), ("f", "b", {"x": 1}, 8, 99), ("g", "a", 2, 9, None)]
        self.assertEqual(player.cells, [galoo.Cell(*cell) for cell in expected])

    async def test_values_are_checked_and_copied_when_they_are_added(self):
        server = self.serve(COMMITTED)
        tx = self.connect(server).transaction()
        write, cyclic, changing = tx.player("a"), [], {"a": [1]}
        cyclic.append(cyclic)
        for value in (2**63, [float("nan")], {"a": b""}, {1, 2}, cyclic, ["\ud800"]):
            await self.fails(galoo.GalooError, write.put, "f", "q", value)
        write.put("f", "q", changing).event("t", changing)
        changing["a"].append(2)
        await self.do(tx.commit)
        self.assertEqual(server.seen[0].body.count(b'{"a":[1]}'), 2)

    async def test_a_scan_continues_past_an_empty_page(self):
        pages = [([stored(1, n=2**53 + 1)], "x"), ([], "y"), ([stored(2, seq="own")], None)]
        server = self.serve(*({"events": events, "cursor": cursor} for events, cursor in pages))
        scan = self.connect(server).scan("a", where=[("n", "in", [1]), ("m", "absent")], page_size=5)
        frame = await self.do(scan.to_pandas)
        self.assertEqual((list(frame["seq"]), int(frame["n"][0]), frame["prop.seq"][1]), ([1, 2], 2**53 + 1, "own"))
        self.assertEqual(frame["event_time"][1], datetime(1970, 1, 1, 0, 0, 0, 2000, UTC))
        where = [{"property": "n", "op": "in", "value": [1]}, {"property": "m", "op": "absent"}]
        self.assertEqual(server.seen[2].json, {"player_id": "a", "cursor": "y", "limit": 5, "where": where})

    async def test_a_special_value_does_not_affect_the_rest_of_its_column(self):
        columns = [{"name": "c", "type": name} for name in ("date", "real", "bigint")]
        rows = [["2026-01-02", 1, None], ["infinity", {"$float": "Infinity"}, 2], [None, None, 3]]
        server = self.serve({"columns": columns, "rows": rows}, {"columns": [], "rows": [[], []]})
        game = self.connect(server)
        expected = [(date(2026, 1, 2), 1.0, None), ("infinity", float("inf"), 2), (None, None, 3)]
        self.assertEqual(repr((await self.do(game.sql, "SELECT")).rows), repr(expected))
        self.assertEqual((await self.do(game.sql, "SELECT")).rows, [(), ()])

    async def test_sql_values_are_native(self):
        cases = [
            ("numeric", "0.12345678901234567890123", Decimal("0.12345678901234567890123")),
            ("numeric[]", "[1,null]", [Decimal(1), None]),
            ("double precision", "0.1", 0.1),
            ("jsonb", '{"$bytes":[0.5]}', {"$bytes": [0.5]}),
            ("timestamp with time zone", '"2026-01-02T03:04:05Z"', datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)),
            ("timestamp without time zone", '"infinity"', "infinity"),
            ("date", '"2026-01-02"', date(2026, 1, 2)),
            ("bytea", '"\\\\x00ff"', b"\0\xff"),
        ]
        columns = ",".join(f'{{"name":"c","type":"{name}"}}' for name, _, _ in cases)
        server = self.serve(f'{{"columns":[{columns}],"rows":[[{",".join(wire for _, wire, _ in cases)}]]}}')
        table = await self.do(self.connect(server).sql, "q", [Decimal("1.10"), date(2026, 1, 2)], auth=("u", "p"))
        self.assertEqual(repr(table.rows), repr([tuple(value for _, _, value in cases)]))
        self.assertEqual(table.to_pandas().shape, (1, len(cases)))
        [seen] = server.seen
        self.assertEqual(
            (seen.json["parameters"], seen.headers["Authorization"]), (["1.10", "2026-01-02"], "Basic dTpw")
        )

    async def test_sql_parameters_keep_their_meaning(self):
        server = self.serve({"columns": [], "rows": []})
        game = self.connect(server)
        await self.do(game.sql, "q", [datetime.fromisoformat("2026-01-02T03:00+09:00"), datetime(2026, 1, 2)])
        self.assertEqual(server.seen[0].json["parameters"], ["2026-01-01T18:00:00+00:00", "2026-01-02T00:00:00"])
        for parameters in ("ann", {"name": "ann"}, {1, 2}):
            await self.fails(galoo.GalooError, game.sql, "q", parameters)

    async def test_mixed_and_empty_columns_have_useful_dtypes(self):
        events = [stored(1, price=5, id=2**53 + 1), stored(2, price=4.5, id=0.5), stored(3)]
        table = {"columns": [{"name": "n", "type": "bigint"}], "rows": [[None]]}
        game = self.connect(self.serve({"events": events, "cursor": None}, {"events": [], "cursor": None}, table))
        frame = await self.do(game.scan().to_pandas)
        self.assertEqual((frame["price"].dtype, frame["price"].sum(), frame["id"][0]), ("float64", 9.5, 2**53 + 1))
        self.assertEqual(len((await self.do(game.scan().to_pandas))["event_time"].dt.date), 0)
        self.assertEqual((await self.do(game.sql, "q")).to_pandas()["n"].dtype, "Int64")

    async def test_leaderboards(self):
        entry = {"rank": 3, "player_id": "a", "score": 1.5, "achieved_ms": 0}
        server = self.serve({"entries": [entry], "total": 9}, {"entries": [], "total": 9})
        board = self.connect(server).leaderboard("a/b", at_ms=0)
        self.assertEqual(await self.do(board.rank, "a"), galoo.Entry(**entry))
        self.assertIsNone(await self.do(board.rank, "b"))
        self.assertEqual(list((await self.do(board.top)).to_pandas()), ["rank", "player_id", "score", "achieved"])
        self.assertEqual(server.seen[0].path, "/v1/games/g/leaderboards/a%2Fb/query")
        self.assertEqual(server.seen[0].json, {"at_ms": 0, "around": {"player_id": "a", "before": 0, "after": 0}})

    async def test_leaderboard_staleness_is_sent_only_if_set(self):
        server = self.serve({"entries": [], "total": 0})
        game = self.connect(server)
        for options in ({}, {"max_staleness_ms": 5000}, {"max_staleness_ms": 1, "including": ("a", 2**64 - 1)}):
            await self.do(game.leaderboard("l", **options).among, ["b"])
        includes = {"player_id": "a", "version": "18446744073709551615"}
        expected = [{}, {"max_staleness_ms": 5000}, {"max_staleness_ms": 1, "includes": includes}]
        self.assertEqual([seen.json for seen in server.seen], [{"among": ["b"]} | fields for fields in expected])
        for including in ("a7", 7, ("a",), ("a", None), (7, "a")):
            await self.fails(galoo.GalooError, game.leaderboard, "l", including=including)

    async def test_sql_staleness_is_sent_only_if_set(self):
        server = self.serve({"columns": [], "rows": []})
        game = self.connect(server)
        await self.do(game.sql, "q")
        await self.do(game.sql, "q", max_staleness_ms=5000)
        plain = {"query": "q", "parameters": []}
        self.assertEqual([seen.json for seen in server.seen], [plain, plain | {"max_staleness_ms": 5000}])


class AsyncResults(Results):
    is_async = True

    def test_both_clients_have_the_same_methods(self):
        def methods(name):
            members = inspect.getmembers(getattr(galoo, name), inspect.isfunction)
            public = {name: member for name, member in members if name[0] != "_"}
            parameters = {name: inspect.signature(member).parameters.values() for name, member in public.items()}
            return {name: [(p.name, p.kind, p.default) for p in listed] for name, listed in parameters.items()}

        for name in (
            "Game",
            "Transaction",
            "Scan",
            "Leaderboard",
            "EventBuffer",
            "Subscription",
            "Watch",
            "Index",
            "Job",
        ):
            self.assertEqual(methods(name), methods(f"Async{name}"))
