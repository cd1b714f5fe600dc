"""Usage: passwords.py GALOO

Starts a secure node, and logs in with passwords outside ASCII. Galoo normalizes a password with SASLprep, as PostgreSQL
does. Kafka's clients compute a SCRAM proof from the password as it is.
"""

import sys

from confluent_kafka import KafkaError, Producer
from kafka import KafkaAdminClient

from galoo_nodes import Cluster, expect, expect_equal, wait_until

SCRAM = "SCRAM-SHA-256"
# SASLprep leaves this one as it is.
ORDINARY = "pässwörd-ключ-密码"
# SASLprep rejects this one, and Galoo then uses it as it is.
PROHIBITED = "password-\N{GRINNING FACE}"
# A no-break space, a ligature and a combining accent, and what SASLprep makes of them.
CHANGED = "pass\u00a0\ufb01ve\u0301-word"
NORMALIZED = "pass fiv\u00e9-word"


def librdkafka_logs_in(cluster, mechanism, user, password):
    errors = []
    tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(cluster.ca_file)}
    login = {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}
    address = cluster.nodes[0].address("kafka")
    producer = Producer({"bootstrap.servers": address, "error_cb": errors.append, "log_level": 0, **tls, **login})
    # The user has no role, so this error proves the login.
    producer.produce("t", b"", on_delivery=lambda error, _: errors.append(error))

    def verdicts():
        producer.poll(0.05)
        return {error.code() for error in errors} & {KafkaError._AUTHENTICATION, KafkaError.TOPIC_AUTHORIZATION_FAILED}

    wait_until(verdicts, "the result of the login")
    has_logged_in = KafkaError._AUTHENTICATION not in verdicts()
    producer.purge()
    producer.flush(0)
    return has_logged_in


def kafka_python_logs_in(cluster, user, password):
    tls = {"security_protocol": "SASL_SSL", "ssl_cafile": str(cluster.ca_file)}
    login = {"sasl_mechanism": SCRAM, "sasl_plain_username": user, "sasl_plain_password": password}
    admin = KafkaAdminClient(bootstrap_servers=cluster.nodes[0].address("kafka"), **tls, **login)
    expect_equal(admin.list_topics(), [], "the topics")
    admin.close()


def main():
    with Cluster(sys.argv[1], 1, listeners=["kafka"], is_secure=True) as cluster:
        cluster.form()
        for user, password in {"ordinary": ORDINARY, "prohibited": PROHIBITED, "changed": CHANGED}.items():
            cluster.cli("user", "set", user, stdin=password)
            expect(librdkafka_logs_in(cluster, "PLAIN", user, password), f"PLAIN refused the {user} password")
        for user, password in {"ordinary": ORDINARY, "prohibited": PROHIBITED, "changed": NORMALIZED}.items():
            expect(librdkafka_logs_in(cluster, SCRAM, user, password), f"SCRAM refused the {user} password")
            kafka_python_logs_in(cluster, user, password)
        expect(not librdkafka_logs_in(cluster, SCRAM, "changed", CHANGED), "the manual says that this login fails")


if __name__ == "__main__":
    main()
