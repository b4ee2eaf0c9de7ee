//! Connections on which calls that are ready together leave in one write.
//!
//! gRPC for Go, Java and C does so by itself. The HTTP/2 library below ours makes a system call of
//! each message of more than 256 bytes, and wakes the node for each.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use tokio::io::{BufReader, DuplexStream, Join};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

/// Bytes of one write, at most.
const WRITE_BYTES_MAX: usize = 32 << 10;

/// Makes such connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialer;

type Connection = TokioIo<Join<OwnedReadHalf, DuplexStream>>;

impl Service<Uri> for Dialer {
    type Response = Connection;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Connection>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(dial(uri.authority().map(ToString::to_string).unwrap_or_default()))
    }
}

async fn dial(address: String) -> io::Result<Connection> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let (reading, mut writing) = socket.into_split();
    let (written, held) = tokio::io::duplex(WRITE_BYTES_MAX);
    let mut held = BufReader::with_capacity(WRITE_BYTES_MAX, held);
    // Where it fails, so does the next write to it.
    tokio::spawn(async move { tokio::io::copy_buf(&mut held, &mut writing).await });
    Ok(TokioIo::new(tokio::io::join(reading, written)))
}
