"""Runs curl, kcat, the Kafka clients and the Redis clients against a secure cluster.

Usage: secure_clients.py GALOO [CHECK...]
"""

import dataclasses
import os
import subprocess
import sys
from pathlib import Path

import confluent_kafka
import redis
from world import GAME, OTHER_TOPIC, expect, expect_equal, running

sys.path.append(str(Path(__file__).parents[1] / "kafka"))
sys.path.append(str(Path(__file__).parents[1] / "redis"))
from apache import CACHE, JAVA
from resp import PROGRAMS

WAIT_SECONDS = 120
SCRAM, PLAIN = "SCRAM-SHA-256", "PLAIN"
KAFKA_PYTHON = """
import sys, kafka
servers, ca, mechanism, user, secret, topic = sys.argv[1:]
options = dict(bootstrap_servers=servers, security_protocol="SASL_SSL", ssl_cafile=ca, sasl_mechanism=mechanism,
               sasl_plain_username=user, sasl_plain_password=secret)
kafka.KafkaProducer(**options).send(topic, b"hello").get(60)
consumer = kafka.KafkaConsumer(topic, group_id=topic, auto_offset_reset="earliest", **options)
print(next(consumer).value.decode())
consumer.close()
"""


def run(command, text="", environment=()):
    """Returns the output and the errors of a program."""
    env = os.environ | dict(environment)
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=WAIT_SECONDS, env=env)
    return done.stdout + done.stderr


def contains(text, part):
    expect(part in text, f"{part!r} is not in:\n{text}")


def servers(world):
    return f"localhost:{world.ports['kafka']}"


def logins(world, name):
    """Yields a mechanism, an identity with the backend role and a new topic."""
    for mechanism, kind in [(SCRAM, "user"), (PLAIN, "user"), (PLAIN, "key")]:
        topic = f"{GAME}.{name}.{mechanism}.{kind}"
        world.cli("topic", "create", topic)
        yield mechanism, world.identity("backend", kind), topic


def librdkafka(world, mechanism, identity):
    tls = {"bootstrap.servers": servers(world), "security.protocol": "SASL_SSL", "ssl.ca.location": world.ca}
    return tls | {"sasl.mechanism": mechanism, "sasl.username": identity.user, "sasl.password": identity.secret}


def with_curl(world):
    def curl(*options):
        url = f"https://localhost:{world.ports['http']}/v1/games/{GAME}/players/ann"
        return run(["curl", "-sSi", "--noproxy", "*", "--cacert", world.ca, *options, url])

    user, key = world.identity("analyst"), world.identity("analyst", "key")
    contains(curl(), " 401")
    contains(curl("--anyauth", "--user", f"{user.user}:{user.secret}"), '"player_id":"ann"')
    contains(curl("--oauth2-bearer", key.secret), '"player_id":"ann"')


def with_kcat(world):
    def kcat(mechanism, identity, *options, text=""):
        settings = [f"-X{name}={value}" for name, value in librdkafka(world, mechanism, identity).items()]
        return run(["kcat", *settings, *options], text)

    for mechanism, identity, topic in logins(world, "kcat"):
        expect_equal(kcat(mechanism, identity, "-P", "-t", topic, text="hello\n"), "", "the producer")
        contains(kcat(mechanism, identity, "-C", "-t", topic, "-c1"), "hello")
    user = world.identity("backend")
    contains(kcat(SCRAM, user, "-C", "-t", OTHER_TOPIC, "-c1"), "Topic authorization failed")
    contains(kcat(SCRAM, dataclasses.replace(user, secret="wrong"), "-L", "-m1"), "the password is wrong")


def with_confluent(world):
    for mechanism, identity, topic in logins(world, "confluent"):
        settings = librdkafka(world, mechanism, identity)
        producer = confluent_kafka.Producer(settings | {"enable.idempotence": True})
        for _ in range(20):
            producer.produce(topic, b"x" * 200_000)
        expect_equal(producer.flush(WAIT_SECONDS), 0, "the unsent records")
        consumer = confluent_kafka.Consumer(settings | {"group.id": topic, "auto.offset.reset": "earliest"})
        consumer.subscribe([topic])
        expect_equal([len(record.value()) for record in consumer.consume(20, WAIT_SECONDS)], [200_000] * 20, "records")
        consumer.commit(asynchronous=False)
        consumer.close()


def with_kafka_python(world):
    # Version 2.0 sends its tokens without SaslAuthenticate.
    for name, path in [("current", ""), ("old", str(CACHE / "kafka-python-2.0"))]:
        for mechanism, identity, topic in logins(world, name):
            arguments = [servers(world), world.ca, mechanism, identity.user, identity.secret, topic]
            contains(run([sys.executable, "-P", "-c", KAFKA_PYTHON, *arguments], "", {"PYTHONPATH": path}), "hello\n")


def with_java(world):
    def tool(name, mechanism, identity, *options, text=""):
        module = "scram.ScramLoginModule" if mechanism == SCRAM else "plain.PlainLoginModule"
        login = f'org.apache.kafka.common.security.{module} required username="{identity.user}"'
        settings = world.scratch / "client.properties"
        settings.write_text(
            f"security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={world.ca}\n"
            f'sasl.mechanism={mechanism}\nsasl.jaas.config={login} password="{identity.secret}";\n'
        )
        connection = ["--bootstrap-server", servers(world), "--command-config", settings]
        return run([*JAVA, f"org.apache.kafka.tools.{name}", *connection, *options], text)

    user, key, topic = world.identity("backend"), world.identity("analyst", "key"), f"{GAME}.java"
    tool("ConsoleProducer", SCRAM, user, "--topic", topic, text="hello\n")
    consume = ["--topic", topic, "--group", "java", "--from-beginning", "--max-messages", "1"]
    contains(tool("consumer.ConsoleConsumer", PLAIN, key, *consume), "hello\n")
    describe = ["consumer.group.ConsumerGroupCommand", SCRAM, world.identity("other"), "--describe", "--group", "java"]
    contains(tool(*describe), "GroupAuthorizationException")


def with_redis_py(world):
    def connect(**options):
        return redis.Redis("localhost", world.ports["redis"], ssl=True, ssl_ca_certs=world.ca, retry=None, **options)

    def error(call):
        try:
            call()
        except redis.RedisError as raised:
            return type(raised).__name__
        return None

    user, key = world.identity("backend"), world.identity("analyst", "key")
    for protocol in [2, 3]:
        connect(protocol=protocol, username=user.user, password=user.secret).pipeline().set("a", protocol).execute()
        reader = connect(protocol=protocol, password=key.secret)
        expect_equal(int(reader.get("a")), protocol, "the value")
        expect_equal(error(lambda reader=reader: reader.set("a", 0)), "NoPermissionError", "an analyst's write")
        for password in [None, "gk_" + "0" * 64]:
            expect_equal(error(connect(protocol=protocol, password=password).ping), "AuthenticationError", "the login")


def with_redis_cli(world):
    command, user = [PROGRAMS / "redis-cli", "-p", str(world.ports["redis"])], world.identity("backend")
    contains(run([*command, "PING"]), "requires TLS")
    command += ["--tls", "--cacert", world.ca]
    contains(run([*command, "PING"]), "NOAUTH")
    contains(run([*command, "--user", user.user, "SET", "a", "1"], "", {"REDISCLI_AUTH": user.secret}), "OK")


CHECKS = [with_curl, with_kcat, with_confluent, with_kafka_python, with_java, with_redis_py, with_redis_cli]


def main(binary, *names):
    selected = [check for check in CHECKS if not names or check.__name__ in names]
    expect(len(selected) >= len(names), f"unknown check in {names}")
    with running(binary) as world:
        for check in selected:
            check(world)
            print(f"ok {check.__name__}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
