//! Moves bytes between a socket and its [`Session`], with backpressure.
//!
//! Input is read only when no complete command is left, so a fast client is slowed down. A client may also send a whole
//! pipeline before it reads. Once its replies pile up, execution pauses and input is buffered instead.

use std::io::{self, ErrorKind};

use bytes::BytesMut;
use tokio::{
    io::{AsyncWriteExt, Interest},
    net::TcpStream,
    sync::watch,
    time::timeout,
};

use crate::{
    command::is,
    limits::{CONNECTION_BYTES_FREE, INPUT_BYTES_PAUSE, OUTPUT_BYTES_PAUSE, STALL_TIMEOUT},
    memory::{Budget, OUT_OF_MEMORY},
    reply::Reply,
    resp::Decoder,
    session::Session,
};

const READ_BYTES: usize = 16 << 10;

/// A client's connection.
pub(crate) struct Connection {
    stream: TcpStream,
    session: Session,
    decoder: Decoder,
    input: BytesMut,
    /// The largest size of the input since its buffer was allocated.
    input_bytes_peak: usize,
    is_input_closed: bool,
    output: Vec<u8>,
    /// The length of the output's prefix that has been sent.
    sent: usize,
}

impl Connection {
    pub fn new(stream: TcpStream, session: Session) -> Self {
        let (decoder, input, output) = Default::default();
        Self { stream, session, decoder, input, input_bytes_peak: 0, is_input_closed: false, output, sent: 0 }
    }

    /// Serves the client until it leaves. After `stopped`, it completes the commands that it has accepted.
    pub async fn run(mut self, budget: Budget, mut stopped: watch::Receiver<bool>) -> io::Result<()> {
        let mut charge = budget.charge(0);
        loop {
            if *stopped.borrow() {
                self.session.close(None);
            }
            self.accept_commands();
            let retained = self.input_bytes_peak + self.decoder.buffered_bytes() + self.session.bytes();
            charge.set(retained + self.output.capacity());
            if retained > CONNECTION_BYTES_FREE && budget.is_exhausted() && !self.session.is_closing() {
                self.close("memory", Some(OUT_OF_MEMORY.into()));
            }
            let pause_at = if budget.is_exhausted() { CONNECTION_BYTES_FREE } else { OUTPUT_BYTES_PAUSE };
            if self.session.has_pending() && self.output.len() - self.sent < pause_at {
                self.session.step(&mut self.output).await;
                self.send()?;
                // A pipeline of commands that never wait must not occupy the thread.
                tokio::task::coop::consume_budget().await;
                continue;
            }
            if self.session.is_closing() && self.output.is_empty() {
                return self.stream.shutdown().await;
            }
            self.transfer(&mut stopped).await?;
        }
    }

    fn accept_commands(&mut self) {
        while self.session.has_capacity() {
            match self.decoder.decode(&mut self.input) {
                // A web page can make a browser send commands in the body of an HTTP request.
                Ok(Some(args)) if is(&args[0], "post") || is(&args[0], "host:") => self.close("http", None),
                Ok(Some(args)) => self.session.accept(args),
                Ok(None) if self.is_input_closed => self.session.close(None),
                Ok(None) => break,
                Err(error) => self.close("protocol", Some(Reply::Error(error.to_string().into()))),
            }
        }
        if self.input_bytes_peak > 4 * READ_BYTES && self.input.len() < self.input_bytes_peak / 4 {
            (self.input_bytes_peak, self.input) = (self.input.len(), BytesMut::from(&self.input[..]));
        }
    }

    fn close(&mut self, reason: &'static str, last: Option<Reply>) {
        count_closed(reason);
        self.session.close(last);
        self.decoder = Decoder::default();
    }

    /// Waits until the socket is ready, then reads and writes what it can.
    async fn transfer(&mut self, stopped: &mut watch::Receiver<bool>) -> io::Result<()> {
        let is_closing = self.session.is_closing();
        if is_closing {
            // The input is discarded, so that a client that is still sending gets to read its replies.
            (self.input, self.input_bytes_peak) = (BytesMut::new(), 0);
        }
        let may_read = !self.is_input_closed && self.input.len() < INPUT_BYTES_PAUSE;
        let interest = match (may_read, self.output.is_empty()) {
            (true, true) => Interest::READABLE,
            (true, false) => Interest::READABLE | Interest::WRITABLE,
            (false, _) => Interest::WRITABLE,
        };
        let is_idle = self.output.is_empty() && self.input.is_empty() && self.decoder.buffered_bytes() == 0;
        let ready = async {
            let ready = self.stream.ready(interest);
            if is_idle {
                ready.await
            } else {
                timeout(STALL_TIMEOUT, ready).await.inspect_err(|_| count_closed("stalled"))?
            }
        };
        let ready = tokio::select! {
            ready = ready => ready?,
            changed = stopped.changed(), if !is_closing => return changed.map_err(io::Error::other),
        };
        if may_read && ready.is_readable() {
            self.input.reserve(READ_BYTES);
            match self.stream.try_read_buf(&mut self.input) {
                Ok(count) => self.is_input_closed = count == 0,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            self.input_bytes_peak = self.input_bytes_peak.max(self.input.len());
        }
        self.send()
    }

    /// Writes as much output as the socket accepts without waiting.
    fn send(&mut self) -> io::Result<()> {
        while self.sent < self.output.len() {
            match self.stream.try_write(&self.output[self.sent..]) {
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        if self.sent > self.output.len() / 2 {
            self.output.drain(..std::mem::take(&mut self.sent));
            self.output.shrink_to(READ_BYTES.max(self.output.len()));
        }
        Ok(())
    }
}

/// Counts a connection that the node closes or refuses.
pub(crate) fn count_closed(reason: &'static str) {
    metrics::counter!("galoo_redis_connections_closed_total", "reason" => reason).increment(1);
}
