//! Waiting: for a message, or for work under cancel, timeout and hang-up.
//!
//! A connection waits in two ways only. Between statements it waits for bytes or for the server's shutdown. Within one it
//! waits for the engine or for the socket to take rows, and at the same time for what may end the statement early: a
//! cancel request, `statement_timeout`, the server's shutdown, or the client hanging up. Bytes that arrive meanwhile
//! (pipelined messages) are kept, up to [`AHEAD_BYTES_MAX`]; over it the client's next bytes wait in the kernel, and a
//! hang-up behind them is seen only after the statement.

use std::{future::Future, panic::AssertUnwindSafe, pin::pin, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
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

use super::wire::{self, Outbox};

/// Bytes read ahead while a statement runs.
const AHEAD_BYTES_MAX: usize = 64 << 10;

/// Bytes that wait in the outbox before they are written. Rows over it wait until the socket has taken what is there.
const OUTBOX_BYTES_MAX: usize = 64 << 10;

/// What a client is reached through: its socket, or an encrypted channel over it.
pub(super) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Why a statement or a connection ends.
#[derive(Debug)]
pub(super) enum Failure {
    /// The statement failed; its client is told, and the connection goes on.
    Statement(SqlError),
    /// The connection cannot go on; its client is told why.
    Fatal(SqlError),
    /// The client is gone.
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

/// The reading half of a connection, and what may interrupt it.
pub(super) struct ConnectionReader {
    reader: ReadHalf<Stream>,
    inbox: BytesMut,
    message_bytes_max: usize,
    cancels: watch::Receiver<u64>,
    shutdown: watch::Receiver<bool>,
    deadline: Option<Instant>,
}

/// The writing half of a connection.
pub(super) struct ConnectionWriter {
    pub(super) outbox: Outbox,
    writer: WriteHalf<Stream>,
}

/// Splits a client's stream after its startup. `inbox` is what was read beyond the startup.
pub(super) fn split(
    stream: Stream,
    inbox: BytesMut,
    message_bytes_max: usize,
    cancels: watch::Receiver<u64>,
    shutdown: watch::Receiver<bool>,
) -> (ConnectionReader, ConnectionWriter) {
    let (reader, writer) = tokio::io::split(stream);
    (
        ConnectionReader { reader, inbox, message_bytes_max, cancels, shutdown, deadline: None },
        ConnectionWriter { outbox: Outbox::default(), writer },
    )
}

impl ConnectionReader {
    /// Returns the next frame, and ends at shutdown.
    ///
    /// Cancel-safe: a frame is taken only when it is whole.
    pub(super) async fn next_frame(&mut self) -> Result<(u8, Bytes), Failure> {
        loop {
            if *self.shutdown.borrow() {
                return Err(terminated());
            }
            match wire::next_frame(&mut self.inbox, self.message_bytes_max) {
                Ok(Some(frame)) => return Ok(frame),
                Ok(None) => {}
                Err(error) => return Err(Failure::Fatal(error)),
            }
            tokio::select! {
                changed = self.shutdown.changed() => if changed.is_err() { return Err(Failure::Disconnected) },
                read = self.reader.read_buf(&mut self.inbox) => if read? == 0 { return Err(Failure::Disconnected) },
            }
        }
    }

    /// Whether a next frame is already here, so that answers can wait to be written together.
    pub(super) fn is_ahead(&self) -> bool {
        wire::has_frame(&self.inbox)
    }

    /// Marks the beginning of a statement: older cancel requests do not count, and its time starts.
    pub(super) fn begin_statement(&mut self, timeout: Option<Duration>) {
        self.cancels.mark_unchanged();
        self.deadline = timeout.map(|timeout| Instant::now() + timeout);
    }

    /// Waits for `work`, and drops it at a cancel request, at the deadline, at shutdown or when the client hangs up.
    ///
    /// A panic of `work` is an error (XX000) of the statement, not of the server.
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
    /// Whether rows should wait for the socket.
    pub(super) fn is_full(&self) -> bool {
        self.outbox.bytes.len() >= OUTBOX_BYTES_MAX
    }

    /// Writes all that waits. Cancel-safe: what was written is gone from the outbox, what was not is still in it.
    pub(super) async fn flush(&mut self) -> Result<(), Failure> {
        while !self.outbox.bytes.is_empty() {
            if self.writer.write_buf(&mut self.outbox.bytes).await? == 0 {
                return Err(Failure::Disconnected);
            }
        }
        // An encrypted channel may still hold some of it.
        Ok(self.writer.flush().await?)
    }

    /// Writes all that waits, and says that nothing follows.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.flush().await?;
        Ok(self.writer.shutdown().await?)
    }
}

/// The end of a connection whose server stops.
fn terminated() -> Failure {
    Failure::Fatal(SqlError::new("57P01", "terminating connection due to administrator command"))
}

fn panicked(panic: &(dyn std::any::Any + Send)) -> Failure {
    let text = panic
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_default();
    tracing::error!(panic = text, "a statement panicked");
    Failure::Statement(SqlError::new("XX000", format!("internal error: {text}")))
}
