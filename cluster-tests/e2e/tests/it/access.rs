//! Authorization of gRPC and Flight calls on a node that requires authentication. The expected
//! permissions come from the table of calls in `docs/SECURITY.md`. HTTP and the PostgreSQL protocol
//! are tested in `node/tests/it`.
//!
//! Messages are encoded by hand, so that one table can drive all calls.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use alluvium_client::Authorization;
use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use bytes::{Buf, Bytes};
use cluster_e2e::client::{Client, encode_ipc};
use cluster_e2e::node::{Node, NodeOptions, binary};
use cluster_e2e::paths::repository_dir;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::{interval, timeout};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::protobuf::{Message, Verbatim, field, varint};

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

const OPERATOR: &str = "operators_user";

const APPEND: &str = "/alluvium.v1.Ingest/Append";
const APPEND_STREAM: &str = "/alluvium.v1.Ingest/AppendStream";
const BACK_UP: &str = "/alluvium.v1.Admin/BackUp";
const CHANGE_NODE: &str = "/alluvium.v1.Admin/ChangeNode";
const LOOKUP: &str = "/alluvium.v1.Query/Lookup";
const QUERY: &str = "/alluvium.v1.Query/Query";
const SUBSCRIBE: &str = "/alluvium.v1.Query/Subscribe";
const TRANSACTION: &str = "/alluvium.v1.Transactions/Run";
const DO_PUT: &str = "/arrow.flight.protocol.FlightService/DoPut";
const HANDSHAKE: &str = "/arrow.flight.protocol.FlightService/Handshake";

/// A node that requires authentication, with test streams, views and users.
struct Guarded {
    node: Node,
    certs: TempDir,
    /// A client authenticated by certificate.
    admin: Client,
    /// A TLS channel without a client certificate.
    channel: Channel,
}

#[tokio::test]
async fn every_call_requires_its_documented_permission() {
    let guarded = Guarded::start().await;
    let (table, cases) = (table(), cases());
    for (call, _) in table.iter().filter(|(call, _)| call.starts_with("/alluvium.")) {
        assert!(cases.iter().any(|case| case.0 == call), "{call} has no test case");
    }
    let mut wrong = Vec::new();
    for (call, of_statement, messages) in cases {
        let (_, needs) = table.iter().find(|row| row.0 == call).expect(call);
        assert_eq!(needs == "Statement", of_statement.is_some(), "{call}");
        for caller in [None, Some("reader"), Some("writer"), Some(OPERATOR), Some("admin")] {
            let expected = match (of_statement.unwrap_or(needs), caller) {
                ("Open", _) | ("User", Some(_)) | (_, Some("admin")) => Code::Ok,
                ("Select", Some("reader")) | ("Insert", Some("writer")) => Code::Ok,
                ("Operate", Some(OPERATOR)) => Code::Ok,
                (_, Some(_)) => Code::PermissionDenied,
                (_, None) => Code::Unauthenticated,
            };
            let authorization = caller.map(basic);
            let found = guarded.status(call, authorization.as_deref(), messages.clone()).await;
            if found.code() != expected {
                wrong.push(format!("{call} as {caller:?}: {found}, not {expected:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(guarded.rides().await, 2 + 2 * 5, "five calls append, and two callers may");
}

#[tokio::test]
async fn a_subscription_ends_when_access_is_restricted() {
    let guarded = Guarded::start().await;
    let reader = basic("reader");
    // Under a new policy the client may subscribe again, so it must learn that its copy is stale.
    for (takes, gives, end, afterwards) in [
        (
            "REVOKE SELECT ON best FROM reader",
            "GRANT SELECT ON best TO reader",
            None,
            Code::PermissionDenied,
        ),
        (
            "CREATE POLICY p ON best TO reader USING (id = 2)",
            "DROP POLICY p ON best",
            Some(Code::OutOfRange),
            Code::Ok,
        ),
    ] {
        let request = tokio_stream::iter([field(1, "best")]);
        let mut parts = guarded.call(SUBSCRIBE, Some(&reader), request).await.unwrap().into_inner();
        assert!(parts.message().await.unwrap().is_some(), "the columns come first");
        guarded.admin.query(takes).await.unwrap();
        let ended = timeout(WAIT_MAX, end_of(parts)).await.expect(takes);
        assert_eq!(ended.err().map(|status| status.code()), end, "{takes}");
        for (call, request) in [(LOOKUP, lookup()), (SUBSCRIBE, field(1, "best"))] {
            let found = guarded.status(call, Some(&reader), vec![request]).await;
            assert_eq!(found.code(), afterwards, "{call} after {takes}: {found}");
        }
        guarded.admin.query(gives).await.unwrap();
    }
}

#[tokio::test]
async fn a_streaming_append_ends_when_insert_is_revoked() {
    let guarded = Guarded::start().await;
    let (writer, [schema, batch]) = (basic("writer"), ingest());
    for (call, first, next) in
        [(APPEND_STREAM, vec![append()], append()), (DO_PUT, vec![schema, batch.clone()], batch)]
    {
        guarded.admin.query("GRANT INSERT ON rides TO writer").await.unwrap();
        let before = guarded.rides().await;
        let (messages, sent) = mpsc::channel(2);
        let load = async {
            end_of(guarded.call(call, Some(&writer), ReceiverStream::new(sent)).await?.into_inner())
                .await
        };
        let revoke = async {
            for message in first {
                messages.send(message).await.unwrap();
            }
            until(async || before < guarded.rides().await).await;
            guarded.admin.query("REVOKE INSERT ON rides FROM writer").await.unwrap();
            messages.send(next).await.unwrap();
            drop(messages);
        };
        let (ended, ()) = tokio::join!(load, revoke);
        assert_eq!(ended.map_err(|status| status.code()), Err(Code::PermissionDenied), "{call}");
        assert_eq!(guarded.rides().await, before + 1, "{call}");
    }
}

#[tokio::test]
async fn a_certificate_names_a_user_whose_groups_a_policy_filters() {
    let guarded = Guarded::start().await;
    let address = &guarded.node.addresses().unwrap().client;
    let connect = async |user| Client::connect_as(address, guarded.certs.path(), user).await;
    let (reader, outsider) = (connect("reader").await.unwrap(), connect("outsider").await.unwrap());
    assert_eq!(outsider.query("SELECT 1").await.unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(reader.status().await.unwrap_err().code(), Code::PermissionDenied);
    let ids = async |client: &Client| {
        client.query("SELECT id FROM best ORDER BY id").await.unwrap().integers(0).unwrap()
    };
    assert_eq!(ids(&reader).await, [1, 2]);
    guarded.admin.query("CREATE POLICY p ON best TO reader USING (id = 2)").await.unwrap();
    assert_eq!(ids(&reader).await, [2]);
    assert_eq!(ids(&guarded.admin).await, [1, 2]);
}

#[tokio::test]
async fn a_handshake_token_replaces_the_password() {
    let guarded = Guarded::start().await;
    let token = guarded.token(&basic("reader")).await.expect("a token for a password");
    assert!(token.starts_with("Bearer "), "{token}");
    for authorization in [token.clone(), token.replace("Bearer", "bearer")] {
        assert_eq!(guarded.token(&authorization).await, None, "a token must not renew itself");
    }
    let code = async |call, authorization: &str, message| {
        guarded.status(call, Some(authorization), vec![message]).await.code()
    };
    assert_eq!(code(LOOKUP, &token, lookup()).await, Code::Ok);
    assert_eq!(code(APPEND, &token, append()).await, Code::PermissionDenied);
    assert_eq!(code(LOOKUP, &format!("{token}0"), lookup()).await, Code::Unauthenticated);
    guarded.admin.query("ALTER USER reader PASSWORD 'another'").await.unwrap();
    for authorization in [token, basic("reader")] {
        assert_eq!(code(LOOKUP, &authorization, lookup()).await, Code::Unauthenticated);
    }
}

#[tokio::test]
async fn unpadded_credentials_get_a_token_that_survives_a_restart() {
    let mut guarded = Guarded::start().await;
    guarded.admin.query("ALTER USER reader PASSWORD 'twelve bytes'").await.unwrap();
    let padded = Authorization::basic("reader", "twelve bytes").header().unwrap().to_owned();
    let token = guarded.token(padded.strip_suffix("==").unwrap()).await.expect("a token");
    guarded.node.kill().await.unwrap();
    guarded.node.restart().await.unwrap();
    guarded.channel = channel(&guarded.node, guarded.certs.path(), None).await;
    assert_eq!(guarded.status(LOOKUP, Some(&token), vec![lookup()]).await.code(), Code::Ok);
}

#[tokio::test]
async fn a_certificate_gets_no_token_that_would_outlast_it() {
    let guarded = Guarded::start().await;
    let read = |name| std::fs::read(guarded.certs.path().join(name)).unwrap();
    let identity = Identity::from_pem(read("client.reader.crt"), read("client.reader.key"));
    let channel = channel(&guarded.node, guarded.certs.path(), Some(identity)).await;
    let hello = tokio_stream::iter([Message::new()]);
    let guarded = Guarded { channel, ..guarded };
    let response = guarded.call(HANDSHAKE, None, hello).await.unwrap();
    assert_eq!(response.metadata().get("authorization"), None);
}

#[tokio::test]
async fn backups_and_node_changes_are_audited() {
    let guarded = Guarded::start().await;
    for (call, user, messages) in
        [(BACK_UP, "admin", Vec::new()), (CHANGE_NODE, OPERATOR, vec![activate()])]
    {
        let found = guarded.status(call, Some(&basic(user)), messages).await;
        assert_eq!(found.code(), Code::Ok, "{call}: {found}");
    }
    let noted = "SELECT who, action, object FROM audit \
                 WHERE allowed AND action IN ('BACKUP', 'NODE ACTIVE') ORDER BY who";
    let noted = async || guarded.admin.query(noted).await.map(|response| response.lines().unwrap());
    until(async || noted().await.is_ok_and(|lines| 2 <= lines.len())).await;
    assert_eq!(noted().await.unwrap(), ["admin|BACKUP|", "operators_user|NODE ACTIVE|n1"]);
}

impl Guarded {
    async fn start() -> Guarded {
        let certs = tempfile::tempdir().unwrap();
        let dir = certs.path().display().to_string();
        for words in ["ca", "node n1", "client admin", "client reader", "client outsider"] {
            let mut command = tokio::process::Command::new(binary().unwrap());
            command.arg("cert").args(words.split(' ')).args(["--certs-dir", &dir]);
            let output = command.output().await.unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        let file = certs.path().join("admin.password");
        std::fs::write(&file, password("admin")).unwrap();
        let options = NodeOptions::default()
            .set("ALLUVIUM_NAME", "n1")
            .set("ALLUVIUM_CERTS_DIR", dir)
            .set("ALLUVIUM_AUTH", "required")
            .set("ALLUVIUM_ADMIN_PASSWORD_FILE", file.display());
        let node = Node::start(options).await.unwrap();
        let address = &node.addresses().unwrap().client;
        let admin = Client::connect_as(address, certs.path(), "admin").await.unwrap();
        for user in ["reader", "writer", OPERATOR] {
            let create = format!("CREATE USER {user} PASSWORD '{}'", password(user));
            admin.query(&create).await.unwrap();
        }
        for statement in [
            "CREATE STREAM rides (id BIGINT)",
            "CREATE MATERIALIZED VIEW best AS SELECT id, count(*) AS n FROM rides GROUP BY id",
            "INSERT INTO rides VALUES (1), (2)",
            "GRANT SELECT ON rides, best TO reader",
            "GRANT INSERT ON rides TO writer",
            "GRANT operator TO operators_user",
            // Wait until the view is serving.
            "SELECT * FROM best",
        ] {
            admin.query(statement).await.expect(statement);
        }
        let channel = channel(&node, certs.path(), None).await;
        Guarded { node, certs, admin, channel }
    }

    async fn rides(&self) -> i64 {
        self.admin.query("SELECT count(*) FROM rides").await.unwrap().single().unwrap()
    }

    /// Performs a Flight handshake and returns the bearer token, if one is issued.
    async fn token(&self, authorization: &str) -> Option<String> {
        let hello = tokio_stream::iter([Message::new()]);
        let response = self.call(HANDSHAKE, Some(authorization), hello).await.unwrap();
        response.metadata().get("authorization").map(|token| token.to_str().unwrap().to_owned())
    }

    /// Returns a call's final status. For a long-running call, returns the status of its first
    /// response.
    async fn status(
        &self,
        call: &'static str,
        authorization: Option<&str>,
        sent: Vec<Message>,
    ) -> Status {
        let ended = timeout(WAIT_MAX, async {
            let mut parts =
                self.call(call, authorization, tokio_stream::iter(sent)).await?.into_inner();
            match call {
                SUBSCRIBE | BACK_UP => parts.message().await.map(drop),
                _ => end_of(parts).await,
            }
        });
        ended.await.expect(call).err().unwrap_or_else(|| Status::ok(""))
    }

    /// Makes any call as a bidirectional stream, which is how all calls look on the wire.
    async fn call(
        &self,
        call: &'static str,
        authorization: Option<&str>,
        sent: impl Stream<Item = Message> + Send + 'static,
    ) -> Result<Response<Streaming<Bytes>>, Status> {
        let mut request = Request::new(sent);
        if let Some(authorization) = authorization {
            request.metadata_mut().insert("authorization", authorization.parse().unwrap());
        }
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        client.ready().await.unwrap();
        client.streaming(request, call.parse().unwrap(), Verbatim).await
    }
}

async fn channel(node: &Node, certs: &Path, identity: Option<Identity>) -> Channel {
    let ca = Certificate::from_pem(std::fs::read(certs.join("ca.crt")).unwrap());
    let mut tls = ClientTlsConfig::new().ca_certificate(ca).domain_name("localhost");
    if let Some(identity) = identity {
        tls = tls.identity(identity);
    }
    let address = format!("https://{}", node.addresses().unwrap().client);
    Endpoint::from_shared(address).unwrap().tls_config(tls).unwrap().connect().await.unwrap()
}

async fn end_of(mut parts: Streaming<Bytes>) -> Result<(), Status> {
    while parts.message().await?.is_some() {}
    Ok(())
}

async fn until(mut is_so: impl AsyncFnMut() -> bool) {
    let mut looks = interval(Duration::from_millis(20));
    let looked = timeout(WAIT_MAX, async {
        while !is_so().await {
            looks.tick().await;
        }
    });
    looked.await.expect("the condition holds in time");
}

fn password(user: &str) -> String {
    format!("a long sentence of {user}")
}

fn basic(user: &str) -> String {
    Authorization::basic(user, &password(user)).header().unwrap().to_owned()
}

/// Returns each call in the document with the permission that it requires.
fn table() -> Vec<(String, String)> {
    let document = repository_dir().join("docs/SECURITY.md");
    let document = std::fs::read_to_string(document).unwrap();
    let rows = document.lines().skip_while(|line| *line != "| call | needs |").skip(2);
    let cells =
        rows.map_while(|row| row.strip_prefix("| `")?.strip_suffix(" |")?.split_once("` | "));
    cells.map(|(call, needs)| (call.to_owned(), needs.to_owned())).collect()
}

/// Returns the test cases: a call, the permission that its SQL statement requires, if any, and its
/// messages.
fn cases() -> Vec<(&'static str, Option<&'static str>, Vec<Message>)> {
    let (select, insert) = ("SELECT id FROM rides", "INSERT INTO rides VALUES (3)");
    let (reads, appends) = (Some("Select"), Some("Insert"));
    let [schema, batch] = ingest();
    let update = field(1, descriptor("CommandStatementUpdate", &field(1, insert)));
    let info = descriptor("CommandStatementQuery", &field(1, select));
    let handle = format!("{{\"sql\":\"{select}\",\"parameters\":[]}}");
    let ticket = field(1, any("TicketStatementQuery", &field(1, handle)));
    let prepare = any("ActionCreatePreparedStatementRequest", &field(1, select));
    let prepare = [field(1, "CreatePreparedStatement"), field(2, prepare)].concat();
    let producer = [field(1, "p"), field(2, "rides")].concat();
    let empty = || vec![Message::new()];
    let rolled_back = |sql: &str| vec![field(1, field(1, sql)), field(6, "")];
    vec![
        (APPEND, None, vec![append()]),
        (APPEND_STREAM, None, vec![append()]),
        ("/alluvium.v1.Ingest/OpenProducer", None, vec![producer]),
        (LOOKUP, None, vec![lookup()]),
        (SUBSCRIBE, None, vec![field(1, "best")]),
        (QUERY, reads, vec![field(1, select)]),
        (QUERY, appends, vec![field(1, insert)]),
        (TRANSACTION, reads, rolled_back(select)),
        (TRANSACTION, appends, rolled_back(insert)),
        // The permission is checked even before any row arrives.
        (DO_PUT, appends, vec![schema.clone()]),
        (DO_PUT, appends, vec![schema, batch]),
        (DO_PUT, appends, vec![update]),
        ("/arrow.flight.protocol.FlightService/GetFlightInfo", reads, vec![info]),
        ("/arrow.flight.protocol.FlightService/DoGet", reads, vec![ticket]),
        ("/arrow.flight.protocol.FlightService/DoAction", reads, vec![prepare]),
        ("/arrow.flight.protocol.FlightService/ListActions", None, empty()),
        (HANDSHAKE, None, empty()),
        ("/grpc.health.v1.Health/Check", None, empty()),
        ("/alluvium.v1.Admin/Status", None, empty()),
        ("/alluvium.v1.Admin/ListNodes", None, empty()),
        (CHANGE_NODE, None, vec![activate()]),
        (BACK_UP, None, Vec::new()),
    ]
}

fn append() -> Message {
    [field(1, "rides"), field(4, "{\"id\": 3}\n")].concat()
}

fn lookup() -> Message {
    [field(1, "best"), field(2, "{\"id\": 2}\n")].concat()
}

fn activate() -> Message {
    let change = alluvium_proto::v1::NodeChange::Activate as usize;
    [field(1, "n1"), varint(2 << 3), varint(change)].concat()
}

/// Returns the Flight messages that ingest one row into `rides`: the command with the schema, then
/// the batch.
fn ingest() -> [Message; 2] {
    let ids: ArrayRef = Arc::new(Int64Array::from(vec![3]));
    let mut rest = encode_ipc(&RecordBatch::try_from_iter([("id", ids)]).unwrap()).unwrap();
    // In an Arrow IPC stream, each header follows a continuation marker and a length. The same two
    // fields end the stream.
    let [schema, batch] = [(); 2].map(|()| {
        rest.advance(4);
        let length = rest.get_u32_le();
        field(2, rest.split_to(length as usize))
    });
    let command = field(1, descriptor("CommandStatementIngest", &field(2, "rides")));
    [[command, schema].concat(), [batch, field(1_000, &rest[..rest.len() - 8])].concat()]
}

/// Encodes a `FlightDescriptor` that holds a command.
fn descriptor(name: &str, command: &[u8]) -> Message {
    [varint(1 << 3), varint(2), field(2, any(name, command))].concat()
}

/// Wraps a Flight SQL message in a protobuf `Any`.
fn any(name: &str, message: &[u8]) -> Message {
    let name = format!("type.googleapis.com/arrow.flight.protocol.sql.{name}");
    [field(1, name), field(2, message)].concat()
}
