//! Reads the parts of a fixture that SQL does not show.

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::session::{Session, WAIT_MAX, credentials};
use super::{integer, kafka, string};

/// PostgreSQL's request for a password in clear text.
const ASK_PASSWORD: &[u8] = b"R\0\0\0\x08\0\0\0\x03";

/// Runs one of the `probes` of `expected.json`.
pub async fn run(session: &Session, name: &str, arguments: &Value) -> Result<Value> {
    let text = |index: usize| string(&arguments[index]);
    let number = |index: usize| anyhow::Ok(i32::try_from(integer(&arguments[index])?)?);
    let probe = async {
        Ok(match name {
            "committed_offset" => {
                json!(kafka::committed(session, text(0)?, text(1)?, number(2)?).await?)
            }
            "fetched" => json!(marked(&kafka::fetch(session, text(0)?, number(1)?).await?)),
            "first_delivered" => json!(first_delivered(session, text(0)?, text(1)?).await?),
            "password_sent" => json!([password_sent(session, text(0)?).await?]),
            _ => bail!("unknown probe"),
        })
    };
    tokio::time::timeout(WAIT_MAX, probe).await?
}

/// Returns the keys, values and headers in a fetch response, which all look like `<word 1>`.
fn marked(response: &[u8]) -> String {
    let is_mark = |inner: &str| {
        inner.split_once(' ').is_some_and(|(word, number)| {
            word.bytes().all(|byte| byte.is_ascii_lowercase()) && number.parse::<u32>().is_ok()
        })
    };
    let text = String::from_utf8_lossy(response);
    let candidates = text.split('<').filter_map(|rest| Some(rest.split_once('>')?.0));
    candidates.filter(|inner| is_mark(inner)).map(|inner| format!("<{inner}>")).collect()
}

/// Returns the offset of the first event that a subscription of a consumer delivers.
async fn first_delivered(session: &Session, stream: &str, consumer: &str) -> Result<u64> {
    let route = format!("GET /v1/streams/{stream}/events?from=start&consumer={consumer}");
    let socket = session.request(&route, &credentials("admin")?, &[], "").await?;
    let mut lines = BufReader::new(socket).lines();
    while let Some(line) = lines.next_line().await? {
        if let Some((_, rest)) = line.split_once("\"_offset\":") {
            let digits = rest.trim_start().split(|next: char| !next.is_ascii_digit()).next();
            return Ok(digits.unwrap_or_default().parse()?);
        }
    }
    bail!("the subscription ended without an event")
}

/// Points a PostgreSQL server at a socket of the test, and returns the password that arrives there.
/// That shows that the server's secret still decrypts.
async fn password_sent(session: &Session, server: &str) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    session.rows(&format!("ALTER SERVER {server} OPTIONS (SET port '{port}')")).await?;
    let listen = async move {
        let (mut socket, _) = listener.accept().await?;
        let mut startup = vec![0; (socket.read_u32().await? as usize).saturating_sub(4)];
        socket.read_exact(&mut startup).await?;
        socket.write_all(ASK_PASSWORD).await?;
        let _kind = socket.read_u8().await?;
        let mut password = vec![0; (socket.read_u32().await? as usize).saturating_sub(4)];
        socket.read_exact(&mut password).await?;
        password.pop().context("an empty message")?;
        Ok(String::from_utf8(password)?)
    };
    // The statement fails, because the socket closes once it has the password.
    let import = format!("IMPORT FOREIGN SCHEMA public FROM SERVER {server} INTO public");
    tokio::join!(listen, session.observe(&import, "admin")).0
}
