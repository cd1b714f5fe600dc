//! Connects the HTTP server to the node's [`Listener`], which limits connections and closes idle ones.

use std::{io, net::SocketAddr};

use axum::{
    extract::{ConnectInfo, Request, connect_info::Connected},
    middleware::Next,
    response::Response,
    serve::IncomingStream,
};
use galoo_node::transport::listener::{Connection, Listener, Socket};

/// A [`Listener`] for [`axum::serve()`].
pub(super) struct HttpListener(pub(super) Listener);

impl axum::serve::Listener for HttpListener {
    type Io = Socket;
    /// No handler needs the client's address.
    type Addr = Option<SocketAddr>;

    async fn accept(&mut self) -> (Socket, Self::Addr) {
        (self.0.accept().await, None)
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.0.local_addr().map(Some)
    }
}

/// The connection on which a request arrived.
#[derive(Clone)]
pub(super) struct Client(pub(super) Connection);

impl Connected<IncomingStream<'_, HttpListener>> for Client {
    fn connect_info(stream: IncomingStream<'_, HttpListener>) -> Self {
        Self(stream.io().connection())
    }
}

/// Restarts the connection's idle time at each request.
pub(super) async fn touch(ConnectInfo(client): ConnectInfo<Client>, request: Request, next: Next) -> Response {
    client.0.touch();
    next.run(request).await
}
