"""Real clients of a node: each asks what it is made for, and its answers are checked.

Arguments: the ports of the Postgres protocol and of gRPC, and the folder with the queries that tools send to look around (one file a tool).
A line for each client that did what it should; the first that does not ends the run with its error.
"""

import datetime
import pathlib
import sys

PG, GRPC, FOLDER = int(sys.argv[1]), int(sys.argv[2]), pathlib.Path(sys.argv[3])
GAME = "clients"


def psycopg_reads_and_binds():
    import psycopg

    with psycopg.connect(host="127.0.0.1", port=PG, dbname=GAME, user="galoo") as connection:
        counted = "SELECT event_type, count(*) FROM events WHERE player_id = %s GROUP BY 1 ORDER BY 1"
        # Prepared from the fifth time on.
        for _ in range(7):
            assert connection.execute(counted, ["p1"]).fetchall() == [("buy", 10), ("login", 10)]
        binary = connection.cursor(binary=True).execute("SELECT event_time, price FROM events ORDER BY event_time LIMIT 2")
        start = datetime.datetime(2026, 5, 1, tzinfo=datetime.UTC)
        assert binary.fetchall() == [(start, None), (start + datetime.timedelta(minutes=10), 1.5)]
        with connection.cursor().copy("COPY (SELECT 1 AS a, 'x' AS b) TO STDOUT (FORMAT csv, HEADER)") as copy:
            assert b"".join(copy) == b"a,b\n1,x\n"


def sqlalchemy_reflects_and_asks():
    import sqlalchemy

    engine = sqlalchemy.create_engine(f"postgresql+psycopg://galoo@127.0.0.1:{PG}/{GAME}")
    with engine.connect() as connection:
        tables = sqlalchemy.inspect(engine).get_table_names()
        assert {"events", "players", "state"} <= set(tables), tables
        events = sqlalchemy.Table("events", sqlalchemy.MetaData(), autoload_with=engine)
        count = sqlalchemy.select(sqlalchemy.func.count()).select_from(events).where(events.c.event_type == "buy")
        assert connection.execute(count).scalar() == 100


def pandas_makes_a_frame():
    import pandas
    import sqlalchemy

    engine = sqlalchemy.create_engine(f"postgresql+psycopg://galoo@127.0.0.1:{PG}/{GAME}")
    query = "SELECT time_bucket('1 hour', event_time) AS hour, sum(price) AS revenue FROM events GROUP BY 1 ORDER BY 1"
    frame = pandas.read_sql(query, engine, parse_dates=["hour"])
    assert frame.revenue.sum() == 150.0 and frame.hour.is_monotonic_increasing, frame


def flight_sql_brings_arrow():
    import adbc_driver_flightsql.dbapi as flight

    with flight.connect(f"grpc://127.0.0.1:{GRPC}", db_kwargs={"adbc.flight.sql.rpc.call_header.database": GAME}) as connection:
        with connection.cursor() as cursor:
            cursor.execute("SELECT event_type, count(*) AS n FROM events GROUP BY event_type ORDER BY event_type")
            assert cursor.fetch_arrow_table().to_pydict() == {"event_type": ["buy", "login"], "n": [100, 100]}
            cursor.execute("SELECT count(*) FROM events WHERE player_id = $1 AND price > $2", ("p1", 1.0))
            assert cursor.fetchall() == [(10,)]
            cursor.execute("SELECT * FROM events")
            assert cursor.fetch_arrow_table().num_rows == 200
            try:
                cursor.execute("SELECT nothing FROM events")
                raise AssertionError("a column that is not there was found")
            except flight.Error as error:
                assert "42703" in str(error), error
        objects = connection.adbc_get_objects(depth="tables", catalog_filter=GAME).read_all().to_pylist()
        names = {table["table_name"] for schema in objects[0]["catalog_db_schemas"] for table in schema["db_schema_tables"]}
        assert {"events", "players", "rollups"} <= names, names
        assert connection.adbc_get_info()["vendor_name"] == "Galoo"


def queries(file):
    """The queries of a file, each with its comment."""
    comment, lines = "", []
    for line in file.read_text().splitlines():
        if line.startswith("-- ") and not lines:
            comment = line[3:]
        elif line.strip() or lines:
            lines.append(line)
        if line.rstrip().endswith(";"):
            yield comment, "\n".join(lines)
            lines = []


def tools_look_around():
    import psycopg

    refused = []
    for file in sorted(FOLDER.glob("*.sql")):
        with psycopg.connect(host="127.0.0.1", port=PG, dbname=GAME, user="galoo", autocommit=True) as connection:
            events = connection.execute("SELECT 'events'::regclass::oid").fetchone()[0]
            public = connection.execute("SELECT oid FROM pg_namespace WHERE nspname = 'public'").fetchone()[0]
            seen = set()
            for comment, query in queries(file):
                try:
                    answer = connection.execute(query.replace("16385", str(events)).replace("2200", str(public)))
                    seen.update(str(cell) for row in (answer if answer.description else []) for cell in row)
                except psycopg.Error as error:
                    refused.append(f"{file.stem}, {comment}: {str(error).splitlines()[0]}")
            refused += [f"{file.stem} is not shown {name}" for name in {"events", "event_time"} - seen]
    assert not refused, "\n".join(refused)


for client in [
    psycopg_reads_and_binds,
    sqlalchemy_reflects_and_asks,
    pandas_makes_a_frame,
    flight_sql_brings_arrow,
    tools_look_around,
]:
    skipped = client()
    print(f"{client.__name__}: {skipped or 'ok'}", flush=True)
