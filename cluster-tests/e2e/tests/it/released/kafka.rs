//! Requests in Kafka's protocol, written by hand in versions that every release serves.

use anyhow::{Context, Result};
use bytes::{Buf, BufMut, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::session::{Session, password};

/// Requests, each as its key and version.
const FETCH: (i16, i16) = (1, 4);
const OFFSET_FETCH: (i16, i16) = (9, 1);
const SASL_HANDSHAKE: (i16, i16) = (17, 1);
const API_VERSIONS: (i16, i16) = (18, 0);
const SASL_AUTHENTICATE: (i16, i16) = (36, 0);

const FETCH_BYTES_MAX: i32 = 1 << 20;

/// Returns the key and version of every request that the node supports.
pub async fn supported(session: &Session) -> Result<Vec<(i16, i16)>> {
    let mut response = call(session, API_VERSIONS, Vec::new()).await?;
    let _error_code = response.try_get_i16()?;
    let mut supported = Vec::new();
    for _ in 0..response.try_get_i32()? {
        let key = response.try_get_i16()?;
        let versions = response.try_get_i16()?..=response.try_get_i16()?;
        supported.extend(versions.map(|version| (key, version)));
    }
    Ok(supported)
}

/// Returns the offset that a consumer group has committed for a partition.
pub async fn committed(session: &Session, group: &str, topic: &str, partition: i32) -> Result<i64> {
    let place = one_partition(topic, partition)?;
    let response = call(session, OFFSET_FETCH, [text(group)?, place.clone()].concat()).await?;
    // The response repeats the topic and the partition before the offset.
    Ok(response.get(place.len()..).context("the response is too short")?.try_get_i64()?)
}

/// Returns the undecoded response to a fetch from the start of a partition.
pub async fn fetch(session: &Session, topic: &str, partition: i32) -> Result<Bytes> {
    let mut body = Vec::new();
    // No replica, a wait of up to 3 s for at least one byte, and no isolation.
    for field in [-1, 3_000, 1, FETCH_BYTES_MAX] {
        body.put_i32(field);
    }
    body.put_i8(0);
    body.extend(one_partition(topic, partition)?);
    body.put_i64(0);
    body.put_i32(FETCH_BYTES_MAX);
    call(session, FETCH, body).await
}

/// Logs in as `admin`, sends one request, and returns the body of its response.
async fn call(session: &Session, request: (i16, i16), body: Vec<u8>) -> Result<Bytes> {
    let mut socket = TcpStream::connect(session.node.kafka_address()?).await?;
    let token = format!("\0admin\0{}", password("admin"));
    let token = [&i32::try_from(token.len())?.to_be_bytes()[..], token.as_bytes()].concat();
    exchange(&mut socket, SASL_HANDSHAKE, text("PLAIN")?).await?;
    exchange(&mut socket, SASL_AUTHENTICATE, token).await?;
    exchange(&mut socket, request, body).await
}

async fn exchange(socket: &mut TcpStream, request: (i16, i16), body: Vec<u8>) -> Result<Bytes> {
    let (key, version) = request;
    let mut frame = Vec::new();
    frame.put_i32(10 + i32::try_from(body.len())?);
    frame.put_i16(key);
    frame.put_i16(version);
    // A correlation id, and no client id.
    frame.put_i32(1);
    frame.put_i16(-1);
    frame.extend(body);
    socket.write_all(&frame).await?;
    let length = socket.read_u32().await?.checked_sub(4).context("an empty response")?;
    let _correlation_id = socket.read_i32().await?;
    let mut response = vec![0; length as usize];
    socket.read_exact(&mut response).await?;
    Ok(response.into())
}

/// Encodes a list of one topic with a list of one partition, up to the partition's number.
fn one_partition(topic: &str, partition: i32) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    bytes.put_i32(1);
    bytes.extend(text(topic)?);
    bytes.put_i32(1);
    bytes.put_i32(partition);
    Ok(bytes)
}

fn text(text: &str) -> Result<Vec<u8>> {
    Ok([&i16::try_from(text.len())?.to_be_bytes()[..], text.as_bytes()].concat())
}
