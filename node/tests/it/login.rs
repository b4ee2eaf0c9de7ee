//! One user, one password, at each door: over the PostgreSQL protocol as its clients prove it,
//! SCRAM-SHA-256 spoken here step by step.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::{digest, hmac, pbkdf2};

use super::access::{ADMIN_PASSWORD, furnish, guarded, sql};
use super::node::{Node, data_dir, text};

const MECHANISM: &[u8] = b"SCRAM-SHA-256\0";

/// The next message of the node: its kind, and what it says.
fn heard(stream: &mut TcpStream) -> (char, Vec<u8>) {
    let (mut kind, mut length) = ([0; 1], [0; 4]);
    stream.read_exact(&mut kind).expect("a message");
    stream.read_exact(&mut length).expect("its length");
    let mut said = vec![0; u32::from_be_bytes(length) as usize - 4];
    stream.read_exact(&mut said).expect("all of it");
    (char::from(kind[0]), said)
}

/// Something with its length before it, which counts itself where `own` is 4.
fn measured(said: &[u8], own: usize) -> Vec<u8> {
    let length = u32::try_from(said.len() + own).expect("it is short").to_be_bytes();
    [&length[..], said].concat()
}

fn say(stream: &mut TcpStream, kind: u8, said: &[u8]) {
    stream.write_all(&[&[kind][..], &measured(said, 4)].concat()).expect("say it");
}

fn sign(key: &[u8], said: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), said)
}

fn log_in(node: &Node, user: &str, password: &str) -> Result<(), String> {
    session(node, user, password).map(drop)
}

/// Begins a session, or says why it was not begun.
fn session(node: &Node, user: &str, password: &str) -> Result<TcpStream, String> {
    let mut stream = TcpStream::connect(node.address("pg")).expect("connect");
    let asked = format!("\0\x03\0\0user\0{user}\0\0");
    stream.write_all(&measured(asked.as_bytes(), 4)).expect("ask");
    let (kind, mechanisms) = heard(&mut stream);
    assert!(kind == 'R' && mechanisms[4..].starts_with(MECHANISM), "{}", text(&mechanisms));
    say(&mut stream, b'p', &[MECHANISM, &measured(b"n,,n=,r=abc", 0)].concat());
    let (_, first) = heard(&mut stream);
    let first = text(&first[4..]);
    let parts: Vec<&str> = first.split(',').map(|part| &part[2..]).collect();
    let [nonce, salt, rounds] = parts[..] else { panic!("{first}") };
    let salt = BASE64.decode(salt).expect("salt");
    let rounds: NonZeroU32 = rounds.parse().expect("rounds");
    let mut salted = [0; digest::SHA256_OUTPUT_LEN];
    let secret = password.as_bytes();
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, &salt, secret, &mut salted);
    let client_key = sign(&salted, b"Client Key");
    let stored_key = digest::digest(&digest::SHA256, client_key.as_ref());
    let last = format!("c=biws,r={nonce}");
    let signed = format!("n=,r=abc,{first},{last}");
    let signature = sign(stored_key.as_ref(), signed.as_bytes());
    let (key, mask): (&[u8], &[u8]) = (client_key.as_ref(), signature.as_ref());
    let proof: Vec<u8> = key.iter().zip(mask).map(|(key, mask)| key ^ mask).collect();
    say(&mut stream, b'p', format!("{last},p={}", BASE64.encode(proof)).as_bytes());
    let (kind, said) = heard(&mut stream);
    if kind == 'E' {
        return Err(text(&said));
    }
    // The node proves that it knows the password too.
    let server_key = sign(&salted, b"Server Key");
    let signature = sign(server_key.as_ref(), signed.as_bytes());
    assert_eq!(text(&said[4..]), format!("v={}", BASE64.encode(signature)));
    assert_eq!(heard(&mut stream), ('R', vec![0; 4]));
    while heard(&mut stream).0 != 'Z' {}
    Ok(stream)
}

#[test]
fn a_password_lets_in_at_each_door_until_it_is_changed() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    let admin = |statement: &str| {
        let (status, answer) = sql(&node, Some("admin"), statement);
        assert_eq!(status, 200, "{statement}: {answer}");
    };
    assert_eq!(log_in(&node, "admin", ADMIN_PASSWORD), Ok(()));
    let file = path.with_extension("password");
    let file = file.to_str().expect("a path is text");
    let who = ["sql", "--user", "admin", "--password-file", file, "-e", "SELECT 1"];
    let output = node.client(&who);
    assert!(output.status.success(), "{}", text(&output.stderr));

    admin("CREATE USER ann PASSWORD 'pencil'");
    assert_eq!(log_in(&node, "ann", "pencil"), Ok(()));
    // Who does not exist is refused as who does not know the password.
    for (user, password) in [("ann", "pen"), ("ben", "pencil"), ("operator", ""), ("", "")] {
        let refused = log_in(&node, user, password).expect_err(user);
        let said = format!("password authentication failed for user \"{user}\"");
        assert!(refused.contains("28P01") && refused.contains(&said), "{refused}");
    }
    admin("ALTER USER ann PASSWORD 'crayon'");
    assert!(log_in(&node, "ann", "pencil").is_err());
    assert_eq!(log_in(&node, "ann", "crayon"), Ok(()));
    admin("ALTER USER ann NOLOGIN");
    assert!(log_in(&node, "ann", "crayon").is_err());
}

#[test]
fn rows_are_copied_by_who_may_append() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    furnish(&node);
    for (user, table, expected) in [
        ("reader", "rides", "42501"),
        ("operators_user", "rides", "42501"),
        ("writer", "secret", "42501"),
        ("writer", "missing", "42501"),
        ("admin", "audit", "42501"),
        ("writer", "rides", "COPY 1"),
        ("admin", "secret", "COPY 1"),
    ] {
        let password = if user == "admin" { ADMIN_PASSWORD } else { user };
        let mut stream = session(&node, user, password).expect(user);
        say(&mut stream, b'Q', format!("COPY {table} (id) FROM STDIN\0").as_bytes());
        let (kind, mut said) = heard(&mut stream);
        assert_eq!(kind == 'G', expected == "COPY 1", "{user} into {table}: {}", text(&said));
        if kind == 'G' {
            say(&mut stream, b'd', b"3\n");
            say(&mut stream, b'c', b"");
            said = heard(&mut stream).1;
        }
        assert!(text(&said).contains(expected), "{user} into {table}: {}", text(&said));
    }
}
