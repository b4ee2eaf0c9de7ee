//! HTTP/2 by hand (RFC 9113), to say what no library would.

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// The greeting of HTTP/2, and empty settings.
pub const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The kind of frame that carries messages.
pub const DATA: u8 = 0;
/// The one that begins a call or its answer.
pub const HEADERS: u8 = 1;
/// The one that ends a call before its time.
pub const RST_STREAM: u8 = 3;
/// The one that says limits.
pub const SETTINGS: u8 = 4;
/// The one that asks whether the other end is there.
pub const PING: u8 = 6;
/// The one that lets the other end send more.
pub const WINDOW_UPDATE: u8 = 8;

/// One frame of HTTP/2 with the length it says it has.
pub fn frame(length: u32, kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    let [_, length @ ..] = length.to_be_bytes();
    [&length[..], &[kind, flags], &stream.to_be_bytes(), body].concat()
}

/// The headers of a call, by the numbers that HTTP/2 has for them: POST, http, and a path.
pub fn headers(stream: u32) -> Vec<u8> {
    let path = b"/alluvium.v1.Query/Query";
    let kind = b"application/grpc";
    let mut block = vec![0x83, 0x86, 0x04, path.len() as u8];
    block.extend(path);
    // Not indexed, with the name of number 31: the content's type.
    block.extend([0x0f, 0x10, kind.len() as u8]);
    block.extend(kind);
    frame(block.len() as u32, HEADERS, 4, stream, &block)
}

/// So many calls, each taken back at once.
pub fn resets(count: u32) -> Vec<u8> {
    let calls = (0..count).map(|call| 2 * call + 1);
    calls
        .flat_map(|stream| {
            [headers(stream), frame(4, RST_STREAM, 0, stream, &[0, 0, 0, 8])].concat()
        })
        .collect()
}

/// The body of the next frame of this kind; none when the connection ends before.
pub async fn next(connection: &mut TcpStream, kind: u8) -> Option<Vec<u8>> {
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await.ok()?;
        let mut body = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        connection.read_exact(&mut body).await.ok()?;
        if head[3] == kind {
            return Some(body);
        }
    }
}
