//! Message framing and buffering for a PostgreSQL connection.

use std::io;
use std::time::Duration;

use alluvium_net::connection::identity::ConnectionInfo;
use alluvium_net::connection::{Conn, ListenerKind};
use alluvium_net::tls::Tls;
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::message::{self, Backend, Frontend, MESSAGE_BYTES_MAX};

/// The output buffer size that triggers a flush.
pub const OUTPUT_BYTES: usize = 64 << 10;

/// The capacity reserved for each read, enough for all messages of a lookup or many rows of a
/// `COPY`. A full buffer would otherwise grow by 64 bytes at a time.
const READ_BYTES: usize = 8 << 10;

/// The maximum input read ahead while a statement runs.
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// The time limit for receiving a message once it has begun.
const MESSAGE_MAX: Duration = Duration::from_secs(120);

/// The longest wait for a `Sync` that has not arrived together with its `Execute`.
const SYNC_WAIT_MAX: Duration = Duration::from_millis(10);

/// A buffered connection that reads and writes protocol messages.
#[derive(Debug)]
pub struct Wire {
    stream: Conn,
    input: BytesMut,
    /// Messages that are encoded but not yet sent.
    pub out: Backend,
}

impl Wire {
    pub fn new(stream: Conn) -> Wire {
        Wire { stream, input: BytesMut::new(), out: Backend::default() }
    }

    /// Returns information about the remote end.
    pub fn caller(&self) -> &ConnectionInfo {
        self.stream.caller()
    }

    /// Returns true if the connection uses TLS.
    pub fn is_encrypted(&self) -> bool {
        self.caller().is_encrypted
    }

    /// Returns true if the client starts a TLS handshake directly, without an `SSLRequest`.
    pub async fn begins_encrypted(&self) -> io::Result<bool> {
        const HANDSHAKE: u8 = 22;
        Ok(self.stream.first_byte().await? == Some(HANDSHAKE))
    }

    /// Performs the TLS handshake. Fails if plaintext input is buffered, because an attacker could
    /// have injected it.
    pub async fn encrypt(self, tls: &Tls) -> io::Result<Wire> {
        let plain = self.stream.into_plain().filter(|_| self.input.is_empty());
        let (stream, caller, place) = plain.ok_or(io::ErrorKind::InvalidData)?;
        Ok(Wire::new(tls.encrypt(stream, caller.remote, place, ListenerKind::Postgres).await?))
    }

    /// Reads the next message. Returns `None` if the client has disconnected.
    pub async fn next(&mut self) -> io::Result<Option<Frontend>> {
        self.next_within(MESSAGE_BYTES_MAX).await
    }

    /// Reads the next message, which may have at most `bytes_max` bytes.
    pub async fn next_within(&mut self, bytes_max: usize) -> io::Result<Option<Frontend>> {
        // There is no timeout between messages.
        if self.input.is_empty() && self.read().await? == 0 {
            return Ok(None);
        }
        if let Some(message) = self.take(bytes_max)? {
            return Ok(Some(message));
        }
        tokio::time::timeout(MESSAGE_MAX, self.begun(bytes_max)).await?
    }

    /// Returns the next message if all of it has been read already.
    pub fn take(&mut self, bytes_max: usize) -> io::Result<Option<Frontend>> {
        message::take(&mut self.input, bytes_max)
            .map_err(|broken| io::Error::new(io::ErrorKind::InvalidData, broken))
    }

    /// Returns true if no further statement precedes the next `Sync`, and false if one may.
    pub async fn is_sync_next(&mut self) -> io::Result<bool> {
        if let Some(is_next) = message::reaches_sync(&self.input) {
            return Ok(is_next);
        }
        if let Ok(read) = tokio::time::timeout(SYNC_WAIT_MAX, self.read()).await {
            read?;
        }
        Ok(message::reaches_sync(&self.input) == Some(true))
    }

    /// Reads the rest of a message whose first bytes are buffered.
    async fn begun(&mut self, bytes_max: usize) -> io::Result<Option<Frontend>> {
        loop {
            let taken = self.take(bytes_max)?;
            if taken.is_some() || self.read().await? == 0 {
                return Ok(taken);
            }
        }
    }

    /// Reads the available bytes and returns their count, or 0 if the client has disconnected.
    async fn read(&mut self) -> io::Result<usize> {
        self.input.reserve(READ_BYTES);
        self.stream.read_buf(&mut self.input).await
    }

    /// Reads exactly `count` bytes. Used for startup packets, which have no type byte.
    pub async fn bytes(&mut self, count: usize) -> io::Result<BytesMut> {
        while self.input.len() < count {
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(self.input.split_to(count))
    }

    /// Sends the buffered output. The connection times out by itself if the client stops reading.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.out.bytes).await?;
        // The TLS layer may still hold buffered data.
        self.stream.flush().await
    }

    /// Sends the buffered output if it has reached [`OUTPUT_BYTES`].
    pub async fn flush_if_long(&mut self) -> io::Result<()> {
        if self.out.bytes.len() < OUTPUT_BYTES {
            return Ok(());
        }
        self.flush().await
    }

    /// Completes when the client disconnects. Input that arrives meanwhile is buffered.
    pub async fn gone(&mut self) -> io::Error {
        loop {
            if AHEAD_BYTES_MAX < self.input.len() {
                return std::future::pending().await;
            }
            match self.read().await {
                Ok(0) => return io::ErrorKind::UnexpectedEof.into(),
                Ok(_) => {}
                Err(error) => return error,
            }
        }
    }
}
