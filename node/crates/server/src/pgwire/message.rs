//! Decoding and encoding of the messages of protocol version 3.
//!
//! This module has no connection state and no SQL. Every length is validated before it is used.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The maximum size of a client message, enough for the rows of one append.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// A message that a client sends after startup.
#[derive(Debug, PartialEq, Eq)]
pub enum Frontend {
    /// A simple query with one or more statements.
    Query(String),
    /// Prepares a named statement, with the parameter types that the client specifies.
    Parse {
        name: String,
        sql: String,
        types: Vec<u32>,
    },
    /// Binds values to a prepared statement, creating a portal.
    Bind {
        portal: String,
        statement: String,
        formats: Vec<i16>,
        values: Vec<Option<Bytes>>,
        result_formats: Vec<i16>,
    },
    /// Requests the parameter and result types of a statement or portal.
    Describe(Target),
    /// Fetches up to `max_rows` rows from a portal, or all rows if it is 0.
    Execute {
        portal: String,
        max_rows: i32,
    },
    /// Closes a statement or portal.
    Close(Target),
    /// Requests that buffered output be sent.
    Flush,
    /// Ends a sequence of extended query messages.
    Sync,
    /// Closes the connection.
    Terminate,
    /// A SASL response.
    Proof(Bytes),
    CopyData(Bytes),
    CopyDone,
    CopyFail(String),
    /// A message of an unknown type.
    Unknown(u8),
}

/// The object of a `Describe` or `Close` message.
#[derive(Debug, PartialEq, Eq)]
pub enum Target {
    Statement(String),
    Portal(String),
}

/// A protocol violation.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0}")]
pub struct ProtocolError(pub &'static str);

/// Removes and decodes one message of at most `bytes_max` bytes. Returns `None` if the input holds
/// no complete message.
pub fn take(input: &mut BytesMut, bytes_max: usize) -> Result<Option<Frontend>, ProtocolError> {
    let Some(head) = input.get(..5) else {
        return Ok(None);
    };
    let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]);
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if bytes_max == MESSAGE_BYTES_MAX && bytes_max < length {
        return Err(ProtocolError(
            "a message exceeds the limit of 16 MiB; send less at once, or use COPY",
        ));
    }
    if !(4..=bytes_max).contains(&length) {
        return Err(ProtocolError("invalid message length"));
    }
    if input.len() < 1 + length {
        return Ok(None);
    }
    let kind = head[0];
    let mut body = input.split_to(1 + length).freeze();
    body.advance(5);
    read(kind, Fields(body)).map(Some)
}

/// Returns whether `input` reaches a `Sync` before any message that leads to another statement, or
/// `None` if the client has yet to send what decides that.
pub fn reaches_sync(mut input: &[u8]) -> Option<bool> {
    let mut is_flushed = false;
    while let Some((&[kind, a, b, c, d], _)) = input.split_first_chunk::<5>() {
        match kind {
            b'H' => is_flushed = true,
            b'D' | b'C' => {}
            _ => return Some(kind == b'S'),
        }
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).ok()?;
        input = input[1..].get(length..)?;
    }
    // After a `Flush`, the client waits for results before it sends more.
    is_flushed.then_some(false)
}

fn read(kind: u8, mut fields: Fields) -> Result<Frontend, ProtocolError> {
    Ok(match kind {
        b'Q' => Frontend::Query(fields.text()?),
        b'P' => {
            let (name, sql) = (fields.text()?, fields.text()?);
            let types = fields.many(|fields| Ok(fields.int()?.cast_unsigned()))?;
            Frontend::Parse { name, sql, types }
        }
        b'B' => Frontend::Bind {
            portal: fields.text()?,
            statement: fields.text()?,
            formats: fields.many(Fields::short)?,
            values: fields.many(Fields::value)?,
            result_formats: fields.many(Fields::short)?,
        },
        b'D' => Frontend::Describe(fields.target()?),
        b'E' => Frontend::Execute { portal: fields.text()?, max_rows: fields.int()? },
        b'C' => Frontend::Close(fields.target()?),
        b'H' => Frontend::Flush,
        b'S' => Frontend::Sync,
        b'X' => Frontend::Terminate,
        b'p' => Frontend::Proof(fields.0),
        b'd' => Frontend::CopyData(fields.0),
        b'c' => Frontend::CopyDone,
        b'f' => Frontend::CopyFail(fields.text()?),
        other => Frontend::Unknown(other),
    })
}

/// A cursor over the fields of a message body.
struct Fields(Bytes);

impl Fields {
    fn text(&mut self) -> Result<String, ProtocolError> {
        let end = self.0.iter().position(|byte| *byte == 0);
        let text = self.0.split_to(end.ok_or(ProtocolError("unterminated string in message"))?);
        self.0.advance(1);
        String::from_utf8(text.to_vec()).map_err(|_| ProtocolError("invalid UTF-8 in message"))
    }

    fn short(&mut self) -> Result<i16, ProtocolError> {
        self.0.try_get_i16().map_err(|_| ProtocolError("a message is too short"))
    }

    fn int(&mut self) -> Result<i32, ProtocolError> {
        self.0.try_get_i32().map_err(|_| ProtocolError("a message is too short"))
    }

    /// Reads a 16-bit count followed by that many items.
    fn many<T>(
        &mut self,
        one: impl Fn(&mut Fields) -> Result<T, ProtocolError>,
    ) -> Result<Vec<T>, ProtocolError> {
        let count = self.short()?.cast_unsigned();
        (0..count).map(|_| one(self)).collect()
    }

    fn value(&mut self) -> Result<Option<Bytes>, ProtocolError> {
        let length = self.int()?;
        if length == -1 {
            return Ok(None);
        }
        match usize::try_from(length) {
            Ok(length) if length <= self.0.len() => Ok(Some(self.0.split_to(length))),
            _ => Err(ProtocolError("a value is longer than its message")),
        }
    }

    fn target(&mut self) -> Result<Target, ProtocolError> {
        let kind = self.0.try_get_u8().map_err(|_| ProtocolError("a message is too short"))?;
        match kind {
            b'S' => Ok(Target::Statement(self.text()?)),
            b'P' => Ok(Target::Portal(self.text()?)),
            _ => Err(ProtocolError("invalid Describe or Close target")),
        }
    }
}

/// A column in a `RowDescription`.
#[derive(Clone, Debug)]
pub struct FieldDescription<'a> {
    pub name: &'a str,
    pub oid: u32,
    pub size: i16,
    pub modifier: i32,
    pub format: i16,
}

/// A buffer of encoded messages for the client.
#[derive(Debug, Default)]
pub struct Backend {
    pub bytes: BytesMut,
}

impl Backend {
    /// Writes one message: its type, its length, and the bytes that `body` writes.
    pub fn message(&mut self, kind: u8, body: impl FnOnce(&mut BytesMut)) {
        self.bytes.put_u8(kind);
        let at = self.bytes.len();
        self.bytes.put_u32(0);
        body(&mut self.bytes);
        let length = u32::try_from(self.bytes.len() - at).expect("a message is below 4 GiB");
        self.bytes[at..at + 4].copy_from_slice(&length.to_be_bytes());
    }

    pub fn authentication_ok(&mut self) {
        self.message(b'R', |body| body.put_i32(0));
    }

    pub fn parameter_status(&mut self, name: &str, value: &str) {
        self.message(b'S', |body| {
            put_text(body, name);
            put_text(body, value);
        });
    }

    /// Writes a SASL message. `kind` is 10 for the mechanism list, 11 for the challenge and 12 for
    /// the final message.
    pub fn authentication(&mut self, kind: i32, data: &[u8]) {
        self.message(b'R', |body| {
            body.put_i32(kind);
            body.put_slice(data);
        });
    }

    pub fn key(&mut self, process: i32, secret: i32) {
        self.message(b'K', |body| {
            body.put_i32(process);
            body.put_i32(secret);
        });
    }

    /// Writes `NegotiateProtocolVersion` with the newest supported version, 3.0, and the
    /// unrecognized options.
    pub fn negotiate(&mut self, options: &[String]) {
        self.message(b'v', |body| {
            body.put_i32(3 << 16);
            body.put_i32(i32::try_from(options.len()).unwrap_or(0));
            options.iter().for_each(|option| put_text(body, option));
        });
    }

    /// Writes `ReadyForQuery`. `status` is `I` (idle), `T` (in a transaction) or `E` (in a failed
    /// transaction).
    pub fn ready(&mut self, status: u8) {
        self.message(b'Z', |body| body.put_u8(status));
    }

    pub fn complete(&mut self, tag: &str) {
        self.message(b'C', |body| put_text(body, tag));
    }

    /// Writes a message without a body.
    pub fn bare(&mut self, kind: u8) {
        self.message(kind, |_| {});
    }

    pub fn parameters(&mut self, oids: &[u32]) {
        self.message(b't', |body| {
            body.put_u16(u16::try_from(oids.len()).unwrap_or(u16::MAX));
            oids.iter().for_each(|oid| body.put_u32(*oid));
        });
    }

    pub fn row_description(&mut self, fields: &[FieldDescription<'_>]) {
        self.message(b'T', |body| {
            body.put_u16(u16::try_from(fields.len()).unwrap_or(u16::MAX));
            for field in fields {
                put_text(body, field.name);
                body.put_i32(0);
                body.put_i16(0);
                body.put_u32(field.oid);
                body.put_i16(field.size);
                body.put_i32(field.modifier);
                body.put_i16(field.format);
            }
        });
    }

    /// Writes `CopyInResponse` (`kind` is `G`) or `CopyOutResponse` (`H`).
    pub fn copy_response(&mut self, kind: u8, columns: usize, is_binary: bool) {
        self.message(kind, |body| {
            body.put_u8(u8::from(is_binary));
            body.put_u16(u16::try_from(columns).unwrap_or(u16::MAX));
            (0..columns).for_each(|_| body.put_i16(i16::from(is_binary)));
        });
    }

    pub fn copy_data(&mut self, data: &[u8]) {
        self.message(b'd', |body| body.put_slice(data));
    }

    pub fn error(&mut self, fault: &Fault) {
        self.fields(b'E', fault);
    }

    pub fn notice(&mut self, fault: &Fault) {
        self.fields(b'N', fault);
    }

    fn fields(&mut self, kind: u8, fault: &Fault) {
        self.message(kind, |body| {
            let place = fault.place.map(|place| place.to_string());
            let violation = alluvium_query::Violation::of(fault.state, &fault.message);
            let violation = violation.as_ref();
            let fields = [
                (b'S', Some(fault.severity)),
                (b'V', Some(fault.severity)),
                (b'C', Some(fault.state)),
                (b'M', Some(fault.message.as_str())),
                (b'P', place.as_deref()),
                (b'D', violation.and_then(|violation| violation.detail.as_deref())),
                (b't', violation.map(|violation| violation.table)),
                (b'n', violation.map(|violation| violation.constraint)),
            ];
            for (field, text) in fields {
                if let Some(text) = text {
                    body.put_u8(field);
                    put_text(body, text);
                }
            }
            body.put_u8(0);
        });
    }
}

/// The fields of an `ErrorResponse` or `NoticeResponse`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub severity: &'static str,
    pub state: &'static str,
    pub message: String,
    /// The 1-based character position in the statement.
    pub place: Option<usize>,
}

impl Fault {
    pub fn error(state: &'static str, message: impl Into<String>) -> Fault {
        Fault { severity: "ERROR", state, message: message.into(), place: None }
    }

    pub fn fatal(state: &'static str, message: impl Into<String>) -> Fault {
        Fault { severity: "FATAL", ..Fault::error(state, message) }
    }

    /// Creates a warning about a statement that succeeds.
    pub fn warning(message: impl Into<String>) -> Fault {
        Fault { severity: "WARNING", ..Fault::error("01000", message) }
    }
}

fn put_text(body: &mut BytesMut, text: &str) {
    // A zero byte would terminate the string early and corrupt the message.
    body.extend(text.bytes().filter(|byte| *byte != 0));
    body.put_u8(0);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8]) -> Result<Option<Frontend>, ProtocolError> {
        take(&mut BytesMut::from(bytes), MESSAGE_BYTES_MAX)
    }

    #[test]
    fn a_sync_is_found_behind_messages_that_run_nothing() {
        assert_eq!(reaches_sync(b"C\0\0\0\x06P\0H\0\0\0\x04S\0\0\0\x04"), Some(true));
        assert_eq!(reaches_sync(b"E\0\0\0\x09\0\0\0\0\0S\0\0\0\x04"), Some(false));
        assert_eq!(reaches_sync(b"H\0\0\0\x04"), Some(false));
        assert_eq!(reaches_sync(b"C\xff\xff\xff\xffP"), None);
        assert_eq!(reaches_sync(b""), None);
    }

    #[test]
    fn complete_messages_are_decoded() {
        assert_eq!(parse(b"Q\0\0\0\x0aSELE"), Ok(None));
        let query = Frontend::Query("SELEC".into());
        assert_eq!(parse(b"Q\0\0\0\x0aSELEC\0").unwrap(), Some(query));
        let bind = b"B\0\0\0\x15p\0s\0\0\x01\0\0\0\x01\0\0\0\x01x\0\0";
        let wanted = Frontend::Bind {
            portal: "p".into(),
            statement: "s".into(),
            formats: vec![0],
            values: vec![Some(Bytes::from_static(b"x"))],
            result_formats: vec![],
        };
        assert_eq!(parse(bind).unwrap(), Some(wanted));
    }

    #[test]
    fn invalid_lengths_are_rejected() {
        let error = parse(b"Q\xff\xff\xff\xff").unwrap_err();
        assert!(error.0.contains(&format!("{} MiB", MESSAGE_BYTES_MAX >> 20)));
        assert!(parse(b"Q\0\0\0\x03").is_err());
        assert!(parse(b"Q\0\0\0\x06ab").is_err());
        assert!(parse(b"B\0\0\0\x10p\0s\0\0\0\x7f\xff\0\0\0\x01").is_err());
    }

    #[test]
    fn truncated_messages_do_not_panic() {
        // No message type may panic on a truncated body.
        let body = b"p\0s\0\0\x01\0\0\0\x01\0\0\0\x01x\0\0\0\0\0\0";
        for kind in 0..=255 {
            for length in 0..body.len() {
                let mut bytes = vec![kind];
                bytes.extend(u32::try_from(length + 4).unwrap().to_be_bytes());
                bytes.extend(&body[..length]);
                let _ = parse(&bytes);
            }
        }
    }
}
