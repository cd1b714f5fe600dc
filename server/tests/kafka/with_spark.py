"""Checks Spark's Kafka source in batch and streaming queries. See checks.py."""

import json
import os
import tempfile

from apache import CACHE
from checks import CODECS, RECORDS, check, equal, main, until
from pyspark.sql import SparkSession
from wire import batch, new_topic

COLUMNS = ["partition", "offset", "unix_millis(timestamp)", "key", "value", "headers"]


def session():
    # Spark 4.1 does not start on Java 25.
    os.environ["JAVA_HOME"] = str(CACHE / "toolchains/java-17")
    # Spark's own jars come first on the class path.
    jars = ",".join(str(jar) for jar in (CACHE / "spark-kafka/libs").glob("*.jar"))
    options = {"spark.jars": jars, "spark.ui.enabled": "false", "spark.ui.showConsoleProgress": "false"}
    options |= {"spark.log.level": "ERROR"}
    return SparkSession.builder.master("local[2]").config(map=options).getOrCreate()


def fill(connection, topic):
    """Appends a batch with each codec, and returns the rows that Spark should read."""
    expected = []
    for codec in [0, *CODECS.values()]:
        partition, records = codec % 2, [(1000 * (10 * codec + i), *record) for i, record in enumerate(RECORDS)]
        base = connection.produce(topic, batch(records, codec), partition).base_offset
        expected += [(partition, base + i, *record) for i, record in enumerate(records)]
    return sorted(expected)


def source(reader, servers, topic, **options):
    options |= {"kafka.bootstrap.servers": servers, "subscribe": topic, "includeHeaders": True}
    return reader.format("kafka").options(**options).load()


def rows(frame):
    return sorted((*row[:5], [tuple(h) for h in row[5] or []]) for row in frame.selectExpr(*COLUMNS).collect())


@check
def batch_queries(servers, topic):
    expected = fill(new_topic(servers, topic, 2), topic)
    equal(rows(source(session().read, servers, topic)), expected)
    bounds = {"startingOffsets": {topic: {0: 2, 1: 2}}, "endingOffsets": {topic: {0: 9, 1: 9}}}
    bounded = source(session().read, servers, topic, **{name: json.dumps(value) for name, value in bounds.items()})
    equal(rows(bounded), [row for row in expected if 2 <= row[1] < 9])
    recent = source(session().read, servers, topic, startingTimestamp=21_500)
    equal(rows(recent), [row for row in expected if row[2] >= 21_500])


@check
def a_stream_resumes_from_its_checkpoint(servers, topic):
    connection, expected = new_topic(servers, topic, 2), []
    with tempfile.TemporaryDirectory() as directory:
        for _ in range(2):
            expected += fill(connection, topic)
            stream = source(session().readStream, servers, topic, startingOffsets="earliest", maxOffsetsPerTrigger=20)
            query = stream.writeStream.start(f"{directory}/rows", "parquet", checkpointLocation=f"{directory}/state")
            query.processAllAvailable()
            expected += fill(connection, topic)

            def has_caught_up(query=query, expected=expected):
                query.processAllAvailable()
                return session().read.parquet(f"{directory}/rows").count() >= len(expected)

            until("the stream", has_caught_up)
            query.stop()
        equal(rows(session().read.parquet(f"{directory}/rows")), sorted(expected))


if __name__ == "__main__":
    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    main(threads=1)
