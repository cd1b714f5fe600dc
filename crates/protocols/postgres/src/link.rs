//! Socket I/O of a connection, interrupted by cancellation, timeout, shutdown or disconnection.
//!
//! Between statements, a connection waits for input or for server shutdown. During a statement, it waits for the query
//! engine or for the socket to accept rows, and also for any event that ends the statement early: a cancel request,
//! `statement_timeout`, a revocation, shutdown or a client disconnect. Pipelined messages that arrive meanwhile are
//! buffered up to [`AHEAD_BYTES_MAX`]. Beyond that limit, input stays in the kernel, and a disconnect is detected only
//! after the statement.

use std::{future::Future, panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use galoo_pgtypes::sqlstate;
use galoo_sql::{
    SqlError,
    cancel::{canceled, until},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf},
    net::TcpStream,
    sync::watch,
    time::Instant,
};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::{
    slots::Slots,
    wire::{self, Outbox},
};

/// At the connection limit, a new session may replace one that has sent nothing for this long.
const EVICTABLE_AFTER: Duration = Duration::from_secs(30);

/// Limit on input buffered while a statement runs.
const AHEAD_BYTES_MAX: usize = 64 << 10;

/// Outbox size at which row encoding pauses until the outbox has been flushed.
const OUTBOX_BYTES_MAX: usize = 64 << 10;

/// A client connection: plain TCP or TLS.
pub(super) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The error with which the connection must close, once its client has lost a permission.
pub(super) type Revocation = watch::Receiver<Option<SqlError>>;

/// Why a statement or a connection ends.
#[derive(Debug)]
pub(super) enum Failure {
    /// The statement failed. The error is sent to the client, and the connection stays open.
    Statement(SqlError),
    /// The error is sent to the client, and the connection is closed.
    Fatal(SqlError),
    /// The client has disconnected.
    Disconnected,
}

impl From<SqlError> for Failure {
    fn from(error: SqlError) -> Self {
        Self::Statement(error)
    }
}

impl From<std::io::Error> for Failure {
    fn from(_: std::io::Error) -> Self {
        Self::Disconnected
    }
}

/// The read half of a connection, with the signals that can interrupt a statement.
pub(super) struct ConnectionReader {
    reader: ReadHalf<Stream>,
    inbox: BytesMut,
    message_bytes_max: usize,
    cancels: watch::Receiver<u64>,
    shutdown: watch::Receiver<bool>,
    revocation: Revocation,
    sessions: Arc<Slots>,
    deadline: Option<Instant>,
}

/// The write half of a connection.
pub(super) struct ConnectionWriter {
    pub(super) outbox: Outbox,
    writer: WriteHalf<Stream>,
}

/// Splits a connection after the handshake. `inbox` holds the bytes already read past the handshake.
pub(super) fn split(
    stream: Stream,
    inbox: BytesMut,
    message_bytes_max: usize,
    cancels: watch::Receiver<u64>,
    shutdown: watch::Receiver<bool>,
    revocation: Revocation,
    sessions: Arc<Slots>,
) -> (ConnectionReader, ConnectionWriter) {
    let (reader, writer) = tokio::io::split(stream);
    (
        ConnectionReader { reader, inbox, message_bytes_max, cancels, shutdown, revocation, sessions, deadline: None },
        ConnectionWriter { outbox: Outbox::default(), writer },
    )
}

impl ConnectionReader {
    /// Returns the next frame, or a fatal error at shutdown or when the idle session is evicted.
    ///
    /// Cancel-safe: a frame is consumed only when it is complete.
    pub(super) async fn next_frame(&mut self) -> Result<(u8, Bytes), Failure> {
        loop {
            if *self.shutdown.borrow() {
                return Err(terminated());
            }
            if let Some(error) = self.revocation.borrow().clone() {
                return Err(Failure::Fatal(error));
            }
            match wire::next_frame(&mut self.inbox, self.message_bytes_max) {
                Ok(Some(frame)) => return Ok(frame),
                Ok(None) => {}
                Err(error) => return Err(Failure::Fatal(error)),
            }
            tokio::select! {
                changed = self.shutdown.changed() => if changed.is_err() { return Err(Failure::Disconnected) },
                read = self.reader.read_buf(&mut self.inbox) => if read? == 0 { return Err(Failure::Disconnected) },
                failure = revoked(&mut self.revocation) => return Err(failure),
                failure = evicted(&self.sessions) => return Err(failure),
            }
        }
    }

    /// Returns the next frame of a `COPY FROM STDIN`, which a cancel request or the statement's deadline interrupts.
    pub(super) async fn next_copy_frame(&mut self) -> Result<(u8, Bytes), Failure> {
        let mut cancels = self.cancels.clone();
        let deadline = self.deadline;
        tokio::select! {
            biased;
            Ok(()) = cancels.changed() => Err(canceled("user request").into()),
            () = until(deadline) => Err(canceled("statement timeout").into()),
            frame = self.next_frame() => frame,
        }
    }

    /// Runs `work`, which waits for the client, and drops it if a permission is revoked.
    pub(super) async fn unless_revoked(
        &mut self,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        tokio::select! {
            biased;
            done = work => done,
            failure = revoked(&mut self.revocation) => Err(failure),
        }
    }

    /// Whether another complete frame is buffered, in which case the flush can be deferred to batch responses.
    pub(super) fn is_ahead(&self) -> bool {
        wire::has_frame(&self.inbox)
    }

    /// Starts a statement: discards earlier cancel requests and sets the deadline.
    pub(super) fn begin_statement(&mut self, timeout: Option<Duration>) {
        self.cancels.mark_unchanged();
        self.deadline = timeout.map(|timeout| Instant::now() + timeout);
    }

    /// Runs `work`, and drops it on a cancel request, at the deadline, at shutdown or when the client disconnects.
    ///
    /// A panic in `work` fails the statement with XX000 and does not affect the server.
    pub(super) async fn guard<T>(&mut self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
        loop {
            tokio::select! {
                biased;
                changed = self.cancels.changed() => {
                    return Err(if changed.is_ok() { canceled("user request").into() } else { Failure::Disconnected });
                }
                stop = self.shutdown.wait_for(|stop| *stop) => {
                    return Err(if stop.is_ok() { terminated() } else { Failure::Disconnected });
                }
                failure = revoked(&mut self.revocation) => return Err(failure),
                () = until(self.deadline) => return Err(canceled("statement timeout").into()),
                done = &mut work => return done.unwrap_or_else(|panic| Err(panicked(&*panic))),
                read = self.reader.read_buf(&mut self.inbox), if self.inbox.len() < AHEAD_BYTES_MAX => {
                    if read? == 0 {
                        return Err(Failure::Disconnected);
                    }
                }
            }
        }
    }
}

impl ConnectionWriter {
    /// Whether the outbox must be flushed before more rows are encoded.
    pub(super) fn is_full(&self) -> bool {
        self.outbox.bytes.len() >= OUTBOX_BYTES_MAX
    }

    /// Writes the whole outbox. Cancel-safe: exactly the unwritten bytes remain in the outbox.
    pub(super) async fn flush(&mut self) -> Result<(), Failure> {
        while !self.outbox.bytes.is_empty() {
            if self.writer.write_buf(&mut self.outbox.bytes).await? == 0 {
                return Err(Failure::Disconnected);
            }
        }
        // The TLS layer may still buffer some of the bytes.
        Ok(self.writer.flush().await?)
    }

    /// Flushes the outbox and shuts down the write half.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.flush().await?;
        Ok(self.writer.shutdown().await?)
    }
}

async fn revoked(revocation: &mut Revocation) -> Failure {
    let error = revocation.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
    error.map_or(Failure::Disconnected, Failure::Fatal)
}

/// Waits until a new session needs the slot of this idle one, and returns the fatal error (57P05) for that.
async fn evicted(sessions: &Slots) -> Failure {
    tokio::time::sleep(EVICTABLE_AFTER).await;
    sessions.evicted().await;
    Failure::Fatal(SqlError::new(
        sqlstate::IDLE_SESSION_TIMEOUT,
        "terminating idle connection because the connection limit was reached",
    ))
}

/// Returns the fatal error (57P01) for server shutdown.
fn terminated() -> Failure {
    Failure::Fatal(SqlError::new(sqlstate::ADMIN_SHUTDOWN, "terminating connection due to administrator command"))
}

fn panicked(panic: &(dyn std::any::Any + Send)) -> Failure {
    let text = panic
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_default();
    tracing::error!(panic = text, "a statement panicked");
    Failure::Statement(SqlError::new(sqlstate::INTERNAL_ERROR, format!("internal error: {text}")))
}
