//! Loopback TCP proxies between the nodes: one for each ordered pair, so that the runner knows both ends of a
//! connection.
//!
//! A proxy cannot drop packets, so it reproduces what TCP makes of that. A blocked link holds its bytes and delivers
//! them when it heals. A lossy link stalls for a retransmission, and sometimes loses the connection.

use std::{collections::BTreeMap, io, net::SocketAddr, time::Duration};

use galoo_workload::Rng;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

/// The size of one read, and the number of reads that a connection buffers in each direction.
const CHUNK_BYTES: usize = 16 << 10;
const CHUNKS_MAX: usize = 256;
/// Linux's minimum retransmission timeout.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// On a lossy link, one chunk in this many is retransmitted, and one in `CLOSE_ONE_IN` closes the connection.
const STALL_ONE_IN: u64 = 10;
const CLOSE_ONE_IN: u64 = 100;

/// The sending and the receiving node.
pub(super) type Link = (usize, usize);
type Conditions = BTreeMap<Link, Condition>;

/// The fault of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Blocked,
    Lossy,
    Delayed(Duration),
    /// Each connection carries at most this many bytes per second.
    Throttled(u32),
}

/// The proxies. Dropping it closes them and their connections.
#[derive(Default)]
pub(super) struct Network {
    conditions: watch::Sender<Conditions>,
    proxies: JoinSet<()>,
}

impl Network {
    /// Starts the proxy of `link`, whose receiving node listens on `target`. Returns the proxy's port.
    ///
    /// `latency` delays each direction, in addition to any fault.
    pub(super) async fn add_proxy(
        &mut self,
        link: Link,
        target: SocketAddr,
        latency: Duration,
        seed: u64,
    ) -> io::Result<u16> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (port, conditions) = (listener.local_addr()?.port(), self.conditions.subscribe());
        self.proxies.spawn(async move {
            let (mut connections, mut rng) = (JoinSet::new(), Rng::new(seed));
            while let Ok((stream, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(connect(stream, target, link, latency, conditions.clone(), rng.next_u64()));
            }
        });
        Ok(port)
    }

    /// Applies `condition` to `links`, and heals all others.
    pub(super) fn impair(&self, links: impl IntoIterator<Item = Link>, condition: Condition) {
        self.conditions.send_replace(links.into_iter().map(|link| (link, condition)).collect());
    }

    pub(super) fn heal(&self) {
        self.conditions.send_replace(Conditions::new());
    }
}

async fn unblocked(conditions: &mut watch::Receiver<Conditions>, link: Link) -> io::Result<()> {
    let open = conditions.wait_for(|conditions| conditions.get(&link) != Some(&Condition::Blocked)).await;
    open.map(drop).map_err(io::Error::other)
}

async fn connect(
    mut caller: TcpStream,
    target: SocketAddr,
    link: Link,
    latency: Duration,
    mut conditions: watch::Receiver<Conditions>,
    seed: u64,
) -> io::Result<()> {
    unblocked(&mut conditions, link).await?;
    let mut callee = TcpStream::connect(target).await?;
    caller.set_nodelay(true)?;
    callee.set_nodelay(true)?;
    let ((from_caller, to_caller), (from_callee, to_callee)) = (caller.split(), callee.split());
    let requests = forward(from_caller, to_callee, link, latency, &conditions, Rng::new(seed));
    let responses = forward(from_callee, to_caller, (link.1, link.0), latency, &conditions, Rng::new(!seed));
    tokio::try_join!(requests, responses).map(drop)
}

/// Copies one direction of a connection. Reading runs ahead of writing, so that a delay does not limit the throughput.
async fn forward(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    link: Link,
    latency: Duration,
    conditions: &watch::Receiver<Conditions>,
    mut rng: Rng,
) -> io::Result<()> {
    let (sender, mut chunks) = mpsc::channel(CHUNKS_MAX);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        // A reset counts as the end of the stream, so that it does not cross a blocked link.
        while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
            let condition = conditions.borrow().get(&link).copied();
            let delay = match condition {
                Some(Condition::Lossy) if rng.next_below(CLOSE_ONE_IN) == 0 => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                Some(Condition::Lossy) if rng.next_below(STALL_ONE_IN) == 0 => Some(RETRANSMISSION),
                Some(Condition::Delayed(delay)) => Some(delay),
                _ => None,
            };
            let delay = delay.unwrap_or_default() + latency;
            let due = (!delay.is_zero()).then(|| Instant::now() + delay);
            sender.send((due, buffer[..bytes].to_vec())).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let write = async {
        let mut conditions = conditions.clone();
        while let Some((due, bytes)) = chunks.recv().await {
            if let Some(due) = due {
                sleep_until(due).await;
            }
            unblocked(&mut conditions, link).await?;
            to.write_all(&bytes).await?;
            let condition = conditions.borrow().get(&link).copied();
            if let Some(Condition::Throttled(bytes_per_second)) = condition {
                sleep(Duration::from_secs(bytes.len() as u64) / bytes_per_second).await;
            }
        }
        unblocked(&mut conditions, link).await?;
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blocked_link_holds_one_direction_until_it_heals() -> io::Result<()> {
        let (listener, mut network) = (TcpListener::bind("127.0.0.1:0").await?, Network::default());
        let port = network.add_proxy((0, 1), listener.local_addr()?, Duration::ZERO, 1).await?;
        let mut caller = TcpStream::connect(("127.0.0.1", port)).await?;
        let (mut callee, _) = listener.accept().await?;

        network.impair([(1, 0)], Condition::Blocked);
        callee.write_u8(1).await?;
        caller.write_u8(2).await?;
        assert_eq!(callee.read_u8().await?, 2);
        drop(callee);
        assert!(tokio::time::timeout(Duration::from_millis(100), caller.read_u8()).await.is_err());

        network.heal();
        let mut received = Vec::new();
        caller.read_to_end(&mut received).await?;
        assert_eq!(received, [1]);
        Ok(())
    }
}
