"""Clients of the three SQL protocols that raise `Denied` when the server refuses their credentials or grants."""

import contextlib
import json
from pathlib import Path

import psycopg
import pyarrow
from http_operations import request
from pyarrow import flight
from world import GAME, Denied


def connect(world, identity, database=GAME, node=0, **options):
    options = {"sslmode": "verify-full", "sslrootcert": world.ca, "autocommit": True, **options}
    user, port = identity.user or "galoo", world.nodes[node].ports["pg"]
    try:
        return psycopg.connect(
            host="127.0.0.1", port=port, dbname=database, user=user, password=identity.secret, **options
        )
    except psycopg.OperationalError as error:
        # libpq reports no SQLSTATE for a failed connection.
        if any(phrase in str(error) for phrase in ["permission denied", "authentication failed", "no password"]):
            raise Denied(error) from error
        raise


@contextlib.contextmanager
def postgres_denials():
    try:
        yield
    except psycopg.errors.InsufficientPrivilege as error:
        raise Denied(error) from error


def sqlstate(connection, statement):
    """Returns the SQLSTATE of a statement, or None if it succeeds."""
    try:
        connection.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate or str(error)
    return None


def post(world, identity, statement, game=GAME):
    """Runs a statement over HTTP. Returns the status and the JSON body."""
    with request(world, identity, "POST", f"/v1/games/{game}/sql", {"query": statement}) as response:
        if response.status in (401, 403):
            raise Denied(response.read())
        return response.status, json.load(response)


def field(number, value):
    """Encodes a length-delimited field of Protocol Buffers."""
    value = value.encode() if isinstance(value, str) else value
    length, rest = b"", len(value)
    while rest >= 128:
        length, rest = length + bytes([rest & 127 | 128]), rest >> 7
    return bytes([number << 3 | 2]) + length + bytes([rest]) + value


def command(name, body=b""):
    """Encodes a Flight SQL message as `google.protobuf.Any`."""
    return field(1, f"type.googleapis.com/arrow.flight.protocol.sql.{name}") + field(2, body)


def handle(statement):
    """Returns the field with a statement's handle, which a client can write itself."""
    return field(1, field(1, statement))


class Flight:
    """Makes single Flight calls, so that each is checked on its own."""

    def __init__(self, world, identity, game=GAME, node=0):
        files = {"tls_root_certs": "ca.crt"}
        if identity.kind == "certificate":
            files |= {"cert_chain": "operator.crt", "private_key": "operator.key"}
        tls = {option: Path(world.certs / name).read_bytes() for option, name in files.items()}
        self.client = flight.FlightClient(f"grpc+tls://localhost:{world.nodes[node].ports['grpc']}", **tls)
        self.identity, self.game, self.authorization = identity, game, identity.authorization

    @contextlib.contextmanager
    def _call(self):
        headers = [(b"database", self.game.encode())]
        if self.authorization:
            headers.append((b"authorization", self.authorization.encode()))
        try:
            yield flight.FlightCallOptions(headers=headers, timeout=60)
        except (flight.FlightUnauthenticatedError, flight.FlightUnauthorizedError) as error:
            raise Denied(error) from error

    def handshake(self):
        """Returns the value of the Authorization header for later calls."""
        with self._call():
            return self.client.authenticate_basic_token(self.identity.user, self.identity.secret)[1].decode()

    def info(self, message):
        with self._call() as options:
            return self.client.get_flight_info(flight.FlightDescriptor.for_command(message), options)

    def get(self, message):
        with self._call() as options:
            return self.client.do_get(flight.Ticket(message), options).read_all()

    def stream(self, statement):
        """Yields the batches of a statement."""
        with self._call() as options:
            yield from self.client.do_get(flight.Ticket(command("TicketStatementQuery", handle(statement))), options)

    def run(self, statement):
        return self.get(command("TicketStatementQuery", handle(statement)))

    def put(self, message):
        with self._call() as options:
            writer, _ = self.client.do_put(flight.FlightDescriptor.for_command(message), pyarrow.schema([]), options)
            writer.close()

    def action(self, name, body):
        with self._call() as options:
            return list(self.client.do_action(flight.Action(name, command(f"Action{name}Request", body)), options))
