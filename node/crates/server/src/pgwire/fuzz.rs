//! A fuzz target for all PostgreSQL client input, including startup and login.

use alluvium_query::settings::{SessionHandle, SessionSettings, SettingValues};
use bytes::{BufMut, Bytes, BytesMut};
use cluster_fuzz::Target;

use super::command::SessionCommand;
use super::message::{MESSAGE_BYTES_MAX, take};
use super::startup::StartupMessage;
use super::{command, login, startup};

/// Encodes a message as its type, length and body.
fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut message = BytesMut::new();
    message.put_u8(kind);
    message.put_u32(u32::try_from(body.len() + 4).unwrap());
    message.extend_from_slice(body);
    message.to_vec()
}

#[test]
fn pg_message() {
    let asked = [
        message(b'P', b"s\0SELECT $1\0\0\x01\0\0\0\x17"),
        message(b'B', b"p\0s\0\0\x01\0\0\0\x01\0\0\0\x01x\0\0"),
        message(b'D', b"Pp\0"),
        message(b'E', b"p\0\0\0\0\x05"),
        message(b'S', b""),
    ];
    let seeds = vec![
        b"user\0ann\0options\0-c jit=off\0\0".to_vec(),
        b"SCRAM-SHA-256\0\0\0\0\x18n,,n=,r=fyko+d2lbbFgONRv".to_vec(),
        message(b'Q', b"SELECT 1; SELECT 2\0"),
        asked.concat(),
        [message(b'd', b"1\ta\n"), message(b'c', b""), message(b'f', b"no\0")].concat(),
    ];
    // The heap allowance covers the fields that a 16-bit count yields before input runs out.
    let target = Target::new("pg_message", env!("CARGO_MANIFEST_DIR")).heap(64, 64 << 10);
    target.run(seeds, |input| {
        let _ = StartupMessage { options: startup::options(input), is_newer: false }.settings();
        let _ = login::client_first(Bytes::copy_from_slice(input));
        let _ = super::message::reaches_sync(input);
        let mut rest = BytesMut::from(input);
        while let Ok(Some(_message)) = take(&mut rest, MESSAGE_BYTES_MAX) {
            assert!(rest.len() < input.len(), "a message takes bytes");
        }
    });
}

#[test]
fn pg_command() {
    let seeds = [
        "SET LOCAL search_path TO \"A\", 'b', c",
        "SET TIME ZONE INTERVAL '-03:30' HOUR TO MINUTE",
        "SET statement_timeout = '1.5 s'",
        "SET DateStyle = ISO, DMY",
        "START TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
        "ROLLBACK WORK TO SAVEPOINT a",
        "DECLARE c BINARY NO SCROLL CURSOR WITH HOLD FOR SELECT 1",
        "FETCH FORWARD 10 FROM c",
    ];
    let seeds = seeds.map(|sql| sql.as_bytes().to_vec()).to_vec();
    // Each character may become a token.
    let target = Target::new("pg_command", env!("CARGO_MANIFEST_DIR")).heap(1 << 10, 64 << 10);
    target.run(seeds, |input| {
        let mut values = SettingValues::default();
        if let Ok(Some(SessionCommand::Set(change))) =
            command::read(&String::from_utf8_lossy(input))
            && values.set(&change.name, &change.value.unwrap_or_default()).is_ok()
        {
            assert!(!SessionSettings::of_session(SessionHandle::new(values)).time_zone.is_empty());
        }
    });
}
