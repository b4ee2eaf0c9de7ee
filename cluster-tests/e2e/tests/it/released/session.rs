//! A node that runs on a fixture's data, driven through the HTTP API and the command line.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use alluvium_client::Authorization;
use anyhow::{Context, Result, ensure};
use cluster_e2e::cluster::status;
use cluster_e2e::node::{Node, NodeOptions, binary};
use cluster_e2e::process_group;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use super::{array, rides, string, utf8};
use crate::stored_state::LOG_OPENINGS;

/// Timeout for a request, a command or a wait.
pub const WAIT_MAX: Duration = Duration::from_secs(90);

/// Environment variables.
pub type Settings = Vec<(String, String)>;

/// A running node that requires authentication.
pub struct Session {
    pub node: Node,
    password_file: PathBuf,
}

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

impl Response {
    /// Parses the body of a successful response.
    pub fn json(&self) -> Result<Value> {
        ensure!(self.status == 200, "HTTP {}: {}", self.status, self.body);
        Ok(serde_json::from_str(&self.body)?)
    }
}

impl Session {
    /// Starts a node on the directory `data` of a folder.
    pub async fn start(folder: &Path, flags: Vec<String>, settings: Settings) -> Result<Session> {
        let password_file = folder.join("admin.password");
        std::fs::write(&password_file, password("admin"))?;
        let login = ["--name", "fixture", "--auth", "required", "--admin-password-file"];
        let login = login.into_iter().chain([utf8(&password_file)?]).map(str::to_owned);
        let flags = login.chain(flags).collect();
        let options = NodeOptions { settings, flags, ..NodeOptions::default() };
        let options = options.set(LOG_OPENINGS.0, LOG_OPENINGS.1).data_dir(&folder.join("data"));
        Ok(Session { node: Node::start(options).await?, password_file })
    }

    /// Stops the node with SIGTERM and starts it again.
    pub async fn restart(&mut self) -> Result<()> {
        self.node.terminate(WAIT_MAX).await?;
        self.node.restart().await
    }

    /// Waits until every view is parked or has caught up.
    pub async fn wait_for_views(&self) -> Result<()> {
        let caught_up = status::poll(WAIT_MAX, async || {
            for view in self.rows("SELECT view, state, lag_events FROM system.views").await? {
                let (state, lag) = (string(&view["state"])?, view["lag_events"].as_u64());
                let is_current = state == "serving" && lag.unwrap_or(0) == 0;
                ensure!(is_current || state.starts_with("parked"), "a view is lagging: {view}");
            }
            Ok(Some(()))
        });
        caught_up.await
    }

    /// Carries out one of the `statements` of `expected.json`.
    pub async fn step(&self, step: &Value) -> Result<()> {
        if let Some(stream) = step["append"].as_str() {
            let rows: String = array(&step["rows"])?.iter().map(json_line).collect();
            let route = format!("POST /v1/streams/{stream}/events");
            let headers = ["content-type: application/x-ndjson".to_owned()];
            self.http(&route, &credentials("admin")?, &headers, &rows).await?.json().map(drop)
        } else if let Some(path) = step["file"].as_str() {
            // A source must not see a file before it is complete.
            let draft = self.password_file.with_file_name("draft");
            std::fs::write(&draft, string(&step["text"])?)?;
            Ok(std::fs::rename(&draft, draft.with_file_name("files").join(path))?)
        } else if let Some(sql) = step["until"].as_str() {
            self.wait_until(sql).await
        } else {
            self.rows(string(step)?).await.map(drop)
        }
    }

    /// Waits until a query selects true.
    pub async fn wait_until(&self, sql: &str) -> Result<()> {
        let holds = status::poll(WAIT_MAX, async || {
            let result = self.observe(sql, "admin").await?;
            ensure!(result["rows"] == json!([[true]]), "{sql} gives {result}");
            Ok(Some(()))
        });
        holds.await
    }

    /// Runs a statement as `admin` and returns its rows as JSON objects.
    pub async fn rows(&self, sql: &str) -> Result<Vec<Value>> {
        let response = self.post_sql(sql, &credentials("admin")?).await?;
        let result = response.json().with_context(|| sql.to_owned())?;
        Ok(result["rows"].as_array().cloned().unwrap_or_default())
    }

    /// Runs a query and returns its outcome in the format of `expected.json`: the columns and
    /// rows, or the SQLSTATE of the error.
    pub async fn observe(&self, sql: &str, user: &str) -> Result<Value> {
        let response = self.post_sql(sql, &credentials(user)?).await?;
        let body: Value =
            serde_json::from_str(&response.body).with_context(|| format!("{sql}: {response:?}"))?;
        if response.status != 200 {
            return Ok(json!({ "refused": body["error"]["code"] }));
        }
        let columns = array(&body["columns"])?;
        let names = columns.iter().map(|it| string(&it["name"])).collect::<Result<Vec<_>>>()?;
        let cells = |row: &Value| names.iter().map(|name| row[*name].clone()).collect::<Value>();
        let rows: Value = array(&body["rows"])?.iter().map(cells).collect();
        let columns: Value = columns.iter().map(|it| json!([it["name"], it["type"]])).collect();
        Ok(json!({ "columns": columns, "rows": rows }))
    }

    /// Appends rides over HTTP, optionally with a producer name and sequence. Returns the ack.
    pub async fn append(&self, ids: Range<u64>, producer: Option<(&str, u64)>) -> Result<Value> {
        let mut headers = vec!["content-type: application/x-ndjson".to_owned()];
        if let Some((name, sequence)) = producer {
            headers.push(format!("alluvium-producer: {name}"));
            headers.push(format!("alluvium-sequence: {sequence}"));
        }
        let route = "POST /v1/streams/rides/events";
        self.http(route, &credentials("admin")?, &headers, &rides(ids)).await?.json()
    }

    /// Writes rides to a file and loads it with `alluvium ingest`.
    pub async fn ingest(&self, ids: Range<u64>, producer: &str) -> Result<()> {
        let file = self.password_file.with_file_name("input.ndjson");
        std::fs::write(&file, rides(ids))?;
        let options = ["--producer", producer, "--batch-rows", "50", "--quiet"];
        self.command(&[&["ingest", "rides", utf8(&file)?], &options[..]].concat()).await.map(drop)
    }

    /// Runs an `alluvium` command against the node as `admin`.
    pub async fn command(&self, arguments: &[&str]) -> Result<String> {
        let (address, file) = (&self.node.addresses()?.client, utf8(&self.password_file)?);
        let login = ["--addr", address, "--user", "admin", "--password-file", file];
        alluvium(&[arguments, &login].concat(), &[]).await
    }

    /// Sends a GET request as `admin`.
    pub async fn get(&self, path: &str) -> Result<Response> {
        self.http(&format!("GET {path}"), &credentials("admin")?, &[], "").await
    }

    /// Sends a statement with the given `authorization` header.
    pub async fn post_sql(&self, sql: &str, authorization: &str) -> Result<Response> {
        let headers = ["content-type: text/plain".to_owned()];
        self.http("POST /v1/sql", authorization, &headers, sql).await
    }

    /// Sends one request. It uses HTTP/1.0, so the response is not chunked and ends at EOF.
    async fn http(
        &self,
        route: &str,
        authorization: &str,
        headers: &[String],
        body: &str,
    ) -> Result<Response> {
        let mut socket = self.request(route, authorization, headers, body).await?;
        let mut response = String::new();
        let read = tokio::time::timeout(WAIT_MAX, socket.read_to_string(&mut response)).await;
        read.with_context(|| format!("{route} timed out"))??;
        let (head, body) = response.split_once("\r\n\r\n").context("incomplete HTTP response")?;
        let status = head.split(' ').nth(1).context("no HTTP status")?.parse()?;
        Ok(Response { status, body: body.to_owned() })
    }

    /// Sends one request, and returns the connection from which to read the response.
    pub async fn request(
        &self,
        route: &str,
        authorization: &str,
        headers: &[String],
        body: &str,
    ) -> Result<TcpStream> {
        let address = &self.node.addresses()?.http;
        let headers: String = headers.iter().map(|header| header.clone() + "\r\n").collect();
        let request = format!(
            "{route} HTTP/1.0\r\nhost: {address}\r\nauthorization: {authorization}\r\n\
             content-length: {}\r\n{headers}\r\n{body}",
            body.len()
        );
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(request.as_bytes()).await?;
        Ok(socket)
    }
}

/// Formats a flat object with the spaces of the recording, which a dead letter preserves.
fn json_line(row: &Value) -> String {
    let fields = row.as_object().into_iter().flatten();
    let fields: Vec<String> = fields.map(|(key, value)| format!("{key:?}: {value}")).collect();
    format!("{{{}}}\n", fields.join(", "))
}

/// Runs an `alluvium` command that must succeed, and returns its output.
pub async fn alluvium(arguments: &[&str], environment: &[(String, String)]) -> Result<String> {
    let mut command = Command::new(binary()?);
    command.args(arguments).env_remove("ALLUVIUM_BIN").envs(environment.iter().cloned());
    let (status, output) = process_group::run(&mut command, WAIT_MAX).await?;
    ensure!(status.success(), "alluvium {}: {status}\n{output}", arguments.join(" "));
    Ok(output)
}

/// Returns the `authorization` header of one of a fixture's users.
pub fn credentials(user: &str) -> Result<String> {
    basic(user, &password(user))
}

/// Returns an `authorization` header for Basic authentication.
pub fn basic(user: &str, password: &str) -> Result<String> {
    Ok(Authorization::basic(user, password).header().context("no header")?.to_owned())
}

/// Returns the password of one of a fixture's users.
pub fn password(user: &str) -> String {
    format!("fixture {user}")
}
