//! The startup phase of a connection: encryption negotiation, then a startup message or a cancel
//! request.

use std::io;

use alluvium_net::connection::ListenerKind;
use alluvium_net::tls::Tls;
use bytes::Buf;

use super::connection::Wire;
use super::message::Fault;

/// The code of `SSLRequest`.
const SSL_REQUEST: u32 = 80_877_103;
/// The code of `GSSENCRequest`.
const GSS_REQUEST: u32 = 80_877_104;
/// The code of `CancelRequest`.
const CANCEL_REQUEST: u32 = 80_877_102;

/// The maximum size of a startup message, which holds only a few names and values.
const STARTUP_BYTES_MAX: usize = 10_000;

/// The prefix of the startup parameters that request protocol extensions.
const EXTENSION_PREFIX: &str = "_pq_.";

/// The outcome of the startup phase.
pub enum Startup {
    /// The client starts a session.
    Session(Box<Wire>, StartupMessage),
    /// The client cancels the statement of the session with this key.
    Cancel((i32, i32)),
    /// The client sent an invalid startup sequence.
    Invalid,
}

/// The contents of a startup message.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StartupMessage {
    /// The startup parameters, such as `user`.
    pub options: Vec<(String, String)>,
    /// True if the client requested a newer minor protocol version than this server supports.
    pub is_newer: bool,
}

impl StartupMessage {
    /// Returns the protocol extensions that the client requests. None is supported.
    pub fn extensions(&self) -> Vec<String> {
        let names = self.options.iter().map(|(name, _)| name);
        names.filter(|name| name.starts_with(EXTENSION_PREFIX)).cloned().collect()
    }

    /// Returns the settings that the client requests, in the order in which they apply.
    pub fn settings(&self) -> Result<Vec<(String, String)>, Fault> {
        let mut settings = Vec::new();
        for (_, switches) in self.options.iter().filter(|(name, _)| name == "options") {
            settings.extend(switched_settings(switches)?);
        }
        for (name, value) in &self.options {
            match name.as_str() {
                "user" | "database" | "options" => {}
                "replication" if ["false", "off", "no", "0"].contains(&value.as_str()) => {}
                "replication" => return Err(Fault::fatal("0A000", "replication is not supported")),
                _ if name.starts_with(EXTENSION_PREFIX) => {}
                _ => settings.push((name.clone(), value.clone())),
            }
        }
        Ok(settings)
    }
}

/// Parses the parameter `options`: `-c name=value` and `--name=value`, separated by spaces that no
/// backslash escapes.
fn switched_settings(switches: &str) -> Result<Vec<(String, String)>, Fault> {
    let (mut words, mut word) = (Vec::new(), String::new());
    let mut letters = switches.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => word.extend(letters.next()),
            _ if letter.is_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(letter),
        }
    }
    words.push(word);
    let mut words = words.iter().map(String::as_str).filter(|word| !word.is_empty());
    let mut settings = Vec::new();
    while let Some(word) = words.next() {
        let setting = match word {
            "-c" => words.next(),
            _ => word.strip_prefix("-c").or_else(|| word.strip_prefix("--")),
        };
        let Some((name, value)) = setting.and_then(|setting| setting.split_once('=')) else {
            let message = format!("invalid start-up option \"{word}\": use -c name=value");
            return Err(Fault::fatal("42601", message));
        };
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}

/// Reads up to and including the startup message. A request for TLS is granted if the node has a
/// certificate. Otherwise it is declined and the client continues unencrypted.
pub async fn begin(mut wire: Wire, tls: &Tls) -> io::Result<Startup> {
    /// One request for each kind of encryption, plus the startup message.
    const TRIES_MAX: usize = 3;
    let encrypts = tls.encrypts(ListenerKind::Postgres);
    if encrypts && wire.begins_encrypted().await? {
        wire = wire.encrypt(tls).await?;
    }
    for _ in 0..TRIES_MAX {
        let mut head = wire.bytes(8).await?;
        let (length, kind) = (head.get_u32(), head.get_u32());
        let Ok(length) = usize::try_from(length) else { return Ok(Startup::Invalid) };
        if !(8..=STARTUP_BYTES_MAX).contains(&length) {
            return Ok(Startup::Invalid);
        }
        let mut body = wire.bytes(length - 8).await?;
        match kind {
            SSL_REQUEST if encrypts && !wire.is_encrypted() => {
                wire.out.bytes.extend_from_slice(b"S");
                wire.flush().await?;
                wire = wire.encrypt(tls).await?;
            }
            SSL_REQUEST | GSS_REQUEST => {
                wire.out.bytes.extend_from_slice(b"N");
                wire.flush().await?;
            }
            CANCEL_REQUEST if body.len() == 8 => {
                return Ok(Startup::Cancel((body.get_i32(), body.get_i32())));
            }
            _ if kind >> 16 == 3 => {
                let options = options(&body);
                let hello = StartupMessage { options, is_newer: kind & 0xffff != 0 };
                return Ok(Startup::Session(Box::new(wire), hello));
            }
            _ => return Ok(Startup::Invalid),
        }
    }
    Ok(Startup::Invalid)
}

/// Parses pairs of zero-terminated names and values.
pub(super) fn options(body: &[u8]) -> Vec<(String, String)> {
    let texts =
        body.split(|byte| *byte == 0).map(|text| String::from_utf8_lossy(text).into_owned());
    let texts: Vec<String> = texts.collect();
    let pairs = texts.as_chunks::<2>().0.iter().filter(|pair| !pair[0].is_empty());
    pairs.map(|pair| (pair[0].clone(), pair[1].clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(packet: &[u8]) -> Result<String, Fault> {
        let settings = StartupMessage { options: options(packet), is_newer: false }.settings()?;
        Ok(settings.iter().map(|(name, value)| format!("{name}={value};")).collect())
    }

    #[test]
    fn parameters_apply_after_switches() {
        let packet = b"user\0u\0TimeZone\0UTC\0_pq_.x\0y\0options\0-c a=b\\ c  -cd= --e-f=g=h\0\0";
        assert_eq!(settings(packet).unwrap(), "a=b c;d=;e_f=g=h;TimeZone=UTC;");
        for packet in [&b"options\0-c\0"[..], b"options\0-e\0", b"replication\0database\0"] {
            assert_eq!(settings(packet).unwrap_err().severity, "FATAL");
        }
    }
}
