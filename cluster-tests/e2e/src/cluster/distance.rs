//! Nodes that stand far from each other: what they say arrives late.
//!
//! The kernels that we test on cannot hold packets back, so a relay of this process does it. In the
//! namespace of each node, connections to the peer port of a node elsewhere are led to an address
//! of the bridge that stands for that node, and the relay goes on from the one that stands for the
//! caller. Both ends see by the address who it is, so links are cut here as anywhere
//! ([`super::faults`]).
//!
//! Only what nodes say to each other is late: clients speak to the nodes beside them.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Cluster;
use super::network::{PEER_PORT, stand_in};

/// Bytes that are read at once.
const PIECE_BYTES: usize = 16 << 10;

/// Pieces that may be under way in one direction: with 60 ms there and back, more than a link of
/// 1 Gbit/s holds.
const PIECES_MAX: usize = 1_024;

/// Our table of a node's namespace.
const TABLE: &str = "ip distance";

impl Cluster {
    /// Puts each of these sites so far from the others that a message and its answer take
    /// `round_trip`. For nodes that were prepared and do not run yet.
    pub async fn move_apart(&mut self, sites: &[Vec<usize>], round_trip: Duration) -> Result<()> {
        let net = self.namespaces()?;
        let mut relays = JoinSet::new();
        for &node in sites.iter().flatten() {
            let at = SocketAddr::new(net.add_stand_in(node)?, PEER_PORT);
            let listener =
                TcpListener::bind(at).await.with_context(|| format!("listen at {at}"))?;
            let called = SocketAddr::new(net.address(node), PEER_PORT);
            relays.spawn(relay(listener, called, round_trip / 2));
        }
        for site in sites {
            let mut script = format!(
                "add table {TABLE}; \
                 add chain {TABLE} output {{ type nat hook output priority -100; }}; "
            );
            for &far in sites.iter().flatten().filter(|node| !site.contains(node)) {
                let (address, relay) = (net.address(far), stand_in(net.address(far)));
                script += &format!(
                    "add rule {TABLE} output ip daddr {address} tcp dport {PEER_PORT} \
                     dnat to {relay}; "
                );
            }
            for &node in site {
                net.nft(node, &script)?;
            }
        }
        self.relays = relays;
        Ok(())
    }
}

/// Takes connections to a node from afar until it is dropped.
async fn relay(listener: TcpListener, called: SocketAddr, one_way: Duration) {
    let mut connections = JoinSet::new();
    loop {
        // Who gave up before it was taken is gone.
        let Ok((caller, from)) = listener.accept().await else { continue };
        while connections.try_join_next().is_some() {}
        connections.spawn(connect(caller, from.ip(), called, one_way));
    }
}

async fn connect(
    caller: TcpStream,
    from: IpAddr,
    called: SocketAddr,
    one_way: Duration,
) -> io::Result<()> {
    // The caller's kernel greeted the relay alone: the way to the node and back is made up for.
    tokio::time::sleep(2 * one_way).await;
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::new(stand_in(from), 0))?;
    let called = socket.connect(called).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    let (from_caller, to_caller) = caller.into_split();
    let (from_called, to_called) = called.into_split();
    tokio::join!(carry(from_caller, to_called, one_way), carry(from_called, to_caller, one_way));
    Ok(())
}

/// Hands on what comes, each piece so much later, until either end is gone.
async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, one_way: Duration) {
    let (sender, mut pieces) = mpsc::channel(PIECES_MAX);
    let take = async move {
        loop {
            let mut piece = BytesMut::with_capacity(PIECE_BYTES);
            match from.read_buf(&mut piece).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
            if sender.send((Instant::now() + one_way, piece)).await.is_err() {
                return;
            }
        }
    };
    let give = async move {
        while let Some((due, piece)) = pieces.recv().await {
            tokio::time::sleep_until(due).await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
        // The other end may have gone before.
        let _ = to.shutdown().await;
    };
    tokio::join!(take, give);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_answer_comes_after_the_way_there_and_back() {
        let one_way = Duration::from_millis(20);
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (called, at) = (node.local_addr().unwrap(), listener.local_addr().unwrap());
        let mut relays = JoinSet::new();
        relays.spawn(relay(listener, called, one_way));
        let begun = Instant::now();
        let mut caller = TcpStream::connect(at).await.unwrap();
        let (mut taken, from) = node.accept().await.unwrap();
        assert_eq!(from.ip(), stand_in(at.ip()));
        assert!(2 * one_way <= begun.elapsed(), "greeted too soon");
        for word in [*b"ping", *b"pong"] {
            let sent = Instant::now();
            caller.write_all(&word).await.unwrap();
            let mut heard = [0; 4];
            taken.read_exact(&mut heard).await.unwrap();
            taken.write_all(&heard).await.unwrap();
            let mut answer = [0; 4];
            caller.read_exact(&mut answer).await.unwrap();
            assert_eq!(answer, word);
            assert!(2 * one_way <= sent.elapsed(), "answered too soon");
        }
        drop(caller);
        assert_eq!(taken.read(&mut [0; 4]).await.unwrap(), 0, "whoever hangs up is heard to");
    }
}
