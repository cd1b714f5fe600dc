"""The asyncio client. `generate_sync.py` derives the blocking client from this file."""

import contextlib
import functools
import ssl
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Literal, Self, Unpack

from . import _declarations, _jobs, _operations, _state
from ._backlog import Backlog, OnError
from ._buffer import AsyncEventBuffer
from ._declarations import LeaderboardOptions
from ._indexes import IndexQueries, QueryOptions
from ._leaderboards import LeaderboardQueries
from ._models import (
    Aliased,
    Appended,
    Committed,
    EntityKind,
    Entry,
    Event,
    IndexColumn,
    IndexEntry,
    IndexPage,
    IndexStatus,
    JobRejection,
    JobStatus,
    LeaderboardStatus,
    Player,
    PlayerToken,
    PropertyIndexStatus,
    Ranking,
    StoredEvent,
    Table,
    events_frame,
)
from ._operations import ScanOptions
from ._protocol import Endpoint
from ._security import Credentials, FilePath, tls_context
from ._state import ReadOptions, Selection
from ._stream import ChangeStream, EventStream
from ._subscription import AsyncFollower, AsyncSubscription, AsyncWatch
from ._transport import AsyncTransport
from ._values import Parameter, Value
from ._writes import Writes

if TYPE_CHECKING:
    import pandas


def connect_async(
    addresses: str | Sequence[str],
    game: str,
    *,
    api_key: str | None = None,
    auth: tuple[str, str] | None = None,
    ca_file: FilePath | None = None,
    timeout: float = 60.0,
    attempt_timeout: float = 25.0,
    tls: ssl.SSLContext | None = None,
    allow_plaintext_credentials: bool = False,
) -> AsyncGame:
    """Returns a client that the tasks of one event loop can share. It opens connections when it first needs them.

    `addresses` are the HTTP URLs of any nodes, as a list or separated by commas. `timeout` limits a request with all
    its retries, and `attempt_timeout` one attempt, in seconds.

    The credentials are `api_key`, which may be a player token, or `auth=(user, password)`. They go only to `https` or
    loopback addresses, unless `allow_plaintext_credentials` is set. `ca_file` names the trusted CA certificates; `tls`
    replaces all TLS settings.
    """
    credentials = Credentials(api_key, auth, allow_plaintext_credentials)
    endpoint = Endpoint(addresses, game, credentials, timeout, attempt_timeout, needs_tls=ca_file is not None)
    return AsyncGame(endpoint, AsyncTransport(tls_context(tls, ca_file)))


class AsyncGame:
    """The client of one game. `connect_async` creates it."""

    def __init__(self, endpoint: Endpoint, transport: AsyncTransport) -> None:
        self._endpoint = endpoint
        self._transport = transport
        self._subscriptions: weakref.WeakSet[AsyncFollower] = weakref.WeakSet()
        self._buffers: weakref.WeakSet[AsyncEventBuffer] = weakref.WeakSet()

    async def append(self, events: Event | Iterable[Event], *, key: str | None = None) -> Appended:
        """Stores up to 10,000 events exactly once. Raises `AppendFailed` if the server refuses some of them."""
        encoded = [_operations.encode_event(event) for event in ([events] if isinstance(events, Event) else events)]
        return await self._transport.run(_operations.append(self._endpoint, encoded, key))

    def buffer(
        self, *, batch_size: int = 1000, interval: float = 0.1, capacity: int = 100_000, on_error: OnError | None = None
    ) -> AsyncEventBuffer:
        """Returns a buffer of `capacity` events, which sends a batch when it is complete or after `interval` seconds.

        `on_error` is a plain function. The sender calls it with each failed event and its error.
        """
        buffer = AsyncEventBuffer(self._transport, Backlog(self._endpoint, batch_size, interval, capacity, on_error))
        self._buffers.add(buffer)
        return buffer

    async def alias(self, from_id: str, to_id: str) -> Aliased:
        """Moves the past and future events of `from_id`, such as an anonymous id, to the player `to_id`.

        The call is safe to repeat. It raises `Rejected` with the code `alias_refused` if `from_id` has state, has
        aliases, is an alias of another player, or would become its own alias.
        """
        return await self._transport.run(_operations.alias(self._endpoint, from_id, to_id))

    async def get(self, player_id: str, **options: Unpack[ReadOptions]) -> Player:
        """Reads up to 4 MiB of a player's state. With a `limit`, the result's `cursor` leads to the next page."""
        return (await self.get_many([player_id], **options))[0]

    async def get_many(self, player_ids: Iterable[str], **options: Unpack[ReadOptions]) -> list[Player]:
        """Reads up to 1,000 players at one instant, and returns them in the given order."""
        return await self._transport.run(_state.read(self._endpoint, player_ids, options))

    def transaction(self) -> AsyncTransaction:
        """Returns an empty transaction. Nothing is sent or locked until `commit`."""
        return AsyncTransaction(self._endpoint, self._transport)

    async def update[T](
        self,
        player_ids: Iterable[str],
        decide: Callable[[dict[str, Player], Writes], Awaitable[T] | T],
        *,
        source: bool = False,
        sink: bool = False,
        sources: Iterable[str] = (),
        sinks: Iterable[str] = (),
        attempts: int = 50,
        per_cell: bool = False,
        **selection: Unpack[Selection],
    ) -> T:
        """Reads the players, calls `decide(players, tx)`, commits its writes and returns its result.

        If one of the players changes before the commit, this starts again, so `decide` must have no side effects. After
        `attempts` conflicts, the last `Rejected` is raised. An exception from `decide` writes nothing. `decide`
        may be a coroutine function.

        With a selection such as `family`, `decide` sees only those cells, but a write to any cell is still a conflict.
        With `per_cell`, the selection must be exactly `family` and `qualifier`, and only a change of that cell is one.
        """
        marked = _state.marks(source, sink, sources, sinks)
        operation = _state.update(self._endpoint, player_ids, decide, marked, attempts, selection, per_cell)
        result: T = await self._transport.run(operation)
        return result

    def scan(self, player_id: str | None = None, **options: Unpack[ScanOptions]) -> AsyncScan:
        """Selects a player's events in time order, or the game's events shard by shard."""
        return AsyncScan(self._endpoint, self._transport, player_id, options)

    async def subscribe(
        self,
        cursor: str | None = None,
        *,
        from_start: bool = False,
        player_ids: Iterable[str] | None = None,
        event_types: Iterable[str] | None = None,
    ) -> AsyncSubscription:
        """Follows the game's events after `cursor`. Without one, it starts now, or with the oldest retained event.

        The server applies the filters. Resume a cursor with the same ones.
        """
        stream = EventStream(self._endpoint, cursor, from_start, player_ids, event_types)
        subscription = await AsyncSubscription(self._transport, stream)._open()
        self._subscriptions.add(subscription)
        return subscription

    async def track_changes(self, family: str, *, retention_ms: int | None = None) -> None:
        """Logs the changes of a family for `watch`, and keeps them for `retention_ms`, by default one day."""
        await self._transport.run(_declarations.track_changes(self._endpoint, family, retention_ms))

    async def untrack_changes(self, family: str) -> None:
        """Stops logging the changes of a family."""
        await self._transport.run(_declarations.untrack_changes(self._endpoint, family))

    async def watch(
        self,
        cursor: str | None = None,
        *,
        start: Literal["now", "snapshot", "oldest"] = "now",
        player_ids: Iterable[str] | None = None,
        families: Iterable[str] | None = None,
    ) -> AsyncWatch:
        """Follows the changes of tracked families after `cursor`, which needs the same filters as when it was issued.

        Without a cursor, it starts now, with the current cells, or with the oldest retained change. If changes after
        the cursor are no longer retained, it fails with the code `out_of_range`; start again with a snapshot.
        """
        stream = ChangeStream(self._endpoint, cursor, start, player_ids, families)
        watch = await AsyncWatch(self._transport, stream)._open()
        self._subscriptions.add(watch)
        return watch

    async def declare_index(
        self,
        name: str,
        columns: Iterable[IndexColumn | tuple[str, str]],
        *,
        unique: bool = False,
        ignore_case: bool = False,
        id_prefix: str = "",
        wait: bool = True,
    ) -> IndexStatus:
        """Creates an index on up to four cells, each `(family, qualifier)` or an `IndexColumn`, unless it exists.

        `id_prefix` restricts it to some rows. With `wait`, the call returns once the index is ready. It raises
        `Unavailable` after the client's timeout, and fails if existing rows violate a unique index.
        """
        operation = _declarations.declare_index(self._endpoint, name, columns, unique, ignore_case, id_prefix, wait)
        return await self._transport.run(operation)

    async def indexes(self) -> list[IndexStatus]:
        """Lists the indexes on state."""
        return await self._transport.run(_declarations.indexes(self._endpoint))

    async def drop_index(self, name: str) -> bool:
        """Drops an index, but not its cells. Returns False if it did not exist."""
        return await self._transport.run(_declarations.drop_index(self._endpoint, name))

    def index(self, name: str, *, max_staleness_ms: int | None = None) -> AsyncIndex:
        """Selects an index. `max_staleness_ms`, at most 60,000, lets queries read a snapshot of up to that age."""
        return AsyncIndex(IndexQueries(self._endpoint, name, max_staleness_ms), self._transport)

    async def declare_property_index(self, name: str, *, wait: bool = True) -> PropertyIndexStatus:
        """Indexes an event property, unless it is indexed. Scans and SQL use the index for `eq` and `in`."""
        return await self._transport.run(_declarations.declare_property_index(self._endpoint, name, wait))

    async def property_indexes(self) -> list[PropertyIndexStatus]:
        """Lists the indexes on event properties."""
        return await self._transport.run(_declarations.property_indexes(self._endpoint))

    async def drop_property_index(self, name: str) -> bool:
        """Drops the index on an event property. Returns False if it did not exist."""
        return await self._transport.run(_declarations.drop_property_index(self._endpoint, name))

    async def declare_entity_kind(self, name: str, *, prefix: str | None = None) -> EntityKind:
        """Declares that ids with `prefix`, by default `name:`, are not players. They get the SQL table `name`."""
        return await self._transport.run(_declarations.declare_entity_kind(self._endpoint, name, prefix))

    async def entity_kinds(self) -> list[EntityKind]:
        """Lists the kinds of entities."""
        return await self._transport.run(_declarations.entity_kinds(self._endpoint))

    async def drop_entity_kind(self, name: str) -> bool:
        """Drops a kind, whose rows then count as players. Returns False if it did not exist."""
        return await self._transport.run(_declarations.drop_entity_kind(self._endpoint, name))

    async def declare_leaderboard(
        self,
        name: str,
        family: str,
        qualifier: str | None = None,
        *,
        wait: bool = True,
        **options: Unpack[LeaderboardOptions],
    ) -> LeaderboardStatus:
        """Creates a leaderboard on a cell, unless it exists. With `wait`, the call returns once it is ready."""
        operation = _declarations.declare_leaderboard(self._endpoint, name, family, qualifier, options, wait)
        return await self._transport.run(operation)

    async def leaderboards(self) -> list[LeaderboardStatus]:
        """Lists the leaderboards."""
        return await self._transport.run(_declarations.leaderboards(self._endpoint))

    async def drop_leaderboard(self, name: str) -> bool:
        """Drops a leaderboard with all its periods, but not its cells. Returns False if it did not exist."""
        return await self._transport.run(_declarations.drop_leaderboard(self._endpoint, name))

    def leaderboard(
        self,
        name: str,
        *,
        partition: str | int | None = None,
        at_ms: int | None = None,
        max_staleness_ms: int | None = None,
        including: tuple[str, int] | None = None,
    ) -> AsyncLeaderboard:
        """Selects a leaderboard or a partition of it, in the period that contains `at_ms`, by default now.

        `max_staleness_ms`, at most 60,000, lets reads share an earlier snapshot of up to that age. With
        `including=(player_id, version)`, the snapshot must contain the write to that player that returned the version.
        """
        queries = LeaderboardQueries(self._endpoint, name, partition, at_ms, max_staleness_ms, including)
        return AsyncLeaderboard(queries, self._transport)

    async def sql(
        self,
        query: str,
        parameters: Sequence[Parameter] = (),
        *,
        auth: tuple[str, str] | None = None,
        max_staleness_ms: int | None = None,
    ) -> Table:
        """Runs a statement with the parameters `$1`, `$2` and so on. `auth` is a SQL user's name and password.

        `max_staleness_ms`, at most 60,000, lets a query read an earlier snapshot of up to that age. Writes ignore it.
        """
        return await self._transport.run(_operations.sql(self._endpoint, query, parameters, auth, max_staleness_ms))

    async def start_job(
        self,
        name: str,
        statement: str,
        parameters: Sequence[Parameter] = (),
        *,
        dry_run: bool = False,
        rows_per_second: int | None = None,
        source: bool = False,
        sink: bool = False,
        sources: Iterable[str] = (),
        sinks: Iterable[str] = (),
        timeout: float | None = None,
    ) -> AsyncJob:
        """Starts an `UPDATE`, `INSERT` or `DELETE` on state as a job, which changes each selected row exactly once.

        A repeated call returns the existing job, so it is safe. With another statement or parameter, it fails with
        SQLSTATE 42710. `timeout` limits the selection of the rows, in seconds. It defaults to the client's.
        """
        marked = _state.marks(source, sink, sources, sinks)
        operation = _jobs.start(self._endpoint, name, statement, parameters, dry_run, rows_per_second, marked, timeout)
        await self._transport.run(operation)
        return self.job(name)

    def job(self, name: str) -> AsyncJob:
        """Selects a job."""
        return AsyncJob(self._endpoint, self._transport, name)

    async def jobs(self) -> list[JobStatus]:
        """Lists the jobs, oldest first."""
        return await self._transport.run(_jobs.jobs(self._endpoint))

    async def issue_token(
        self,
        player_id: str,
        *,
        read_families: Iterable[str] = (),
        write_families: Iterable[str] = (),
        anonymous_id: str | None = None,
        ttl_ms: int | None = None,
        operations_per_second: int | None = None,
    ) -> PlayerToken:
        """Issues a token with which a game client appends its own events and uses these families of its own row.

        A writable family is also readable. The client may merge `anonymous_id` into its player. By default, the token
        lasts for an hour and permits 100 operations per second.
        """
        operation = _operations.issue_token(
            self._endpoint, player_id, read_families, write_families, anonymous_id, ttl_ms, operations_per_second
        )
        return await self._transport.run(operation)

    async def revoke_tokens(self, player_id: str) -> None:
        """Ends a player's tokens on every node within five seconds. Tokens that are issued later are valid."""
        await self._transport.run(_operations.revoke_tokens(self._endpoint, player_id))

    async def close(self) -> None:
        """Ends the subscriptions and watches, flushes the buffers and closes the connections."""
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self._transport.close)
            for buffer in list(self._buffers):
                stack.push_async_callback(buffer.close)
            for subscription in list(self._subscriptions):
                stack.push_async_callback(subscription.close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncTransaction(Writes):
    """Writes that are applied together or not at all."""

    def __init__(self, endpoint: Endpoint, transport: AsyncTransport) -> None:
        super().__init__()
        self._endpoint = endpoint
        self._transport = transport

    async def commit(
        self,
        *,
        key: str | None = None,
        source: bool = False,
        sink: bool = False,
        sources: Iterable[str] = (),
        sinks: Iterable[str] = (),
    ) -> Committed:
        """Applies the writes exactly once, or raises `Rejected`.

        A call that repeats an earlier `key` gets the first result. `sources` names the conserved invariants whose sums
        may grow, and `sinks` those whose sums may shrink. `source` and `sink` permit that for all invariants.
        """
        marked = _state.marks(source, sink, sources, sinks)
        return await self._transport.run(_state.commit(self._endpoint, self, key, marked))


class AsyncScan:
    """Selected events. Each iteration reads them again, one page at a time."""

    def __init__(
        self, endpoint: Endpoint, transport: AsyncTransport, player_id: str | None, options: ScanOptions
    ) -> None:
        self._page = functools.partial(_operations.scan_page, endpoint, player_id, options)
        self._transport = transport

    async def __aiter__(self) -> AsyncIterator[StoredEvent]:
        cursor = None
        while True:
            events, cursor = await self._transport.run(self._page(cursor))
            for event in events:
                yield event
            if cursor is None:
                return

    async def to_pandas(self) -> "pandas.DataFrame":
        """Reads all events into a frame with a column per property."""
        return events_frame([event async for event in self])


class AsyncIndex:
    """An index on state."""

    def __init__(self, queries: IndexQueries, transport: AsyncTransport) -> None:
        self._queries = queries
        self._transport = transport

    async def find(self, *values: Value, families: Iterable[str] = ()) -> IndexEntry | None:
        """Returns the entry with these values of a unique index, or None. It fails if several entries match."""
        return await self._transport.run(self._queries.find(values, families))

    async def query(self, *values: Value, **options: Unpack[QueryOptions]) -> IndexPage:
        """Returns a page of the entries whose leading columns equal `values`, in the order of the index."""
        return await self._transport.run(self._queries.query(values, options))


class AsyncJob:
    """A bulk change of state, which runs in the cluster and needs no client."""

    def __init__(self, endpoint: Endpoint, transport: AsyncTransport, name: str) -> None:
        self._endpoint = endpoint
        self._transport = transport
        self.name = name

    async def status(self) -> JobStatus:
        """Returns the job's progress."""
        return await self._transport.run(_jobs.status(self._endpoint, self.name))

    async def wait(self, *, timeout: float | None = None) -> JobStatus:
        """Waits until the job has ended. Raises `JobFailed` unless it has completed without rejected rows.

        After `timeout` seconds, if given, it raises `Unavailable` and the job continues.
        """
        return await self._transport.run(_jobs.wait(self._endpoint, self.name, timeout))

    async def rejections(self, limit: int = 1000) -> list[JobRejection]:
        """Returns up to `limit` of the rows that the job could not change."""
        return await self._transport.run(_jobs.rejections(self._endpoint, self.name, limit))

    async def pause(self) -> None:
        """Pauses the job within about a second."""
        await self._transport.run(_jobs.control(self._endpoint, "PAUSE JOB", self.name))

    async def resume(self) -> None:
        """Resumes a paused job."""
        await self._transport.run(_jobs.control(self._endpoint, "RESUME JOB", self.name))

    async def cancel(self) -> None:
        """Ends the job. The rows that it has changed stay changed."""
        await self._transport.run(_jobs.control(self._endpoint, "CANCEL JOB", self.name))

    async def drop(self) -> None:
        """Deletes a job that has ended, if it exists. Its name can then run again."""
        await self._transport.run(_jobs.control(self._endpoint, "DROP JOB IF EXISTS", self.name))


class AsyncLeaderboard:
    """One period of a leaderboard. To submit a score, write the leaderboard's cell."""

    def __init__(self, queries: LeaderboardQueries, transport: AsyncTransport) -> None:
        self._queries = queries
        self._transport = transport

    async def top(self, limit: int = 10, *, offset: int = 0) -> Ranking:
        """Returns the ranks `offset + 1` to `offset + limit`."""
        return await self._transport.run(self._queries.top(limit, offset))

    async def rank(self, player_id: str) -> Entry | None:
        """Returns a player's entry, or None if the player is not ranked."""
        return next(iter(await self.around(player_id, before=0, after=0)), None)

    async def around(self, player_id: str, *, before: int = 5, after: int = 5) -> Ranking:
        """Returns a player's entry and its neighbours, or nothing if the player is not ranked."""
        return await self._transport.run(self._queries.around(player_id, before, after))

    async def among(self, player_ids: Iterable[str]) -> Ranking:
        """Ranks these players among themselves, and omits those without a score."""
        return await self._transport.run(self._queries.among(player_ids))

    async def page(self, limit: int = 1000, *, cursor: str | None = None) -> Ranking:
        """Returns a page of all entries, after the `cursor` of the previous one. Without a partition, it reads all."""
        return await self._transport.run(self._queries.page(limit, cursor))

    async def remove(self, player_id: str, *, all_periods: bool = False) -> int:
        """Removes a player from this period or from all, and returns the number of entries. It is not a ban."""
        return await self._transport.run(self._queries.remove(player_id, all_periods))
