//! Who may make which call over gRPC and Flight, on a node whose callers have to say who they are.
//! The table of calls in `docs/SECURITY.md` is the test. HTTP and the PostgreSQL protocol are tried
//! in `node/tests/it`.
//!
//! Messages are written by hand, so that all calls are data of one kind.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use alluvium_client::Authorization;
use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use bytes::{Buf, BufMut, Bytes};
use cluster_e2e::client::{Client, encode_ipc};
use cluster_e2e::node::{Node, NodeOptions, binary};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::{interval, timeout};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Response, Status, Streaming};

/// What has not happened by then does not happen.
const WAIT_MAX: Duration = Duration::from_secs(60);

const OPERATOR: &str = "operators_user";

const APPEND: &str = "/alluvium.v1.Ingest/Append";
const APPEND_STREAM: &str = "/alluvium.v1.Ingest/AppendStream";
const BACK_UP: &str = "/alluvium.v1.Admin/BackUp";
const CHANGE_NODE: &str = "/alluvium.v1.Admin/ChangeNode";
const LOOKUP: &str = "/alluvium.v1.Query/Lookup";
const QUERY: &str = "/alluvium.v1.Query/Query";
const SUBSCRIBE: &str = "/alluvium.v1.Query/Subscribe";
const DO_PUT: &str = "/arrow.flight.protocol.FlightService/DoPut";
const HANDSHAKE: &str = "/arrow.flight.protocol.FlightService/Handshake";

type Message = Vec<u8>;

/// A node with the streams, views and users that the document speaks of.
struct Guarded {
    node: Node,
    certs: TempDir,
    /// Known by its certificate.
    admin: Client,
    /// Encrypted, without a certificate.
    channel: Channel,
}

/// Passes messages on as the bytes they are.
struct Verbatim;

#[tokio::test]
async fn every_call_lets_in_whom_the_document_says() {
    let guarded = Guarded::start().await;
    let (table, cases) = (table(), cases());
    for (call, _) in table.iter().filter(|(call, _)| call.starts_with("/alluvium.")) {
        assert!(cases.iter().any(|case| case.0 == call), "{call} is not tried");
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
            let said = caller.map(basic);
            let found = guarded.status(call, said.as_deref(), messages.clone()).await;
            if found.code() != expected {
                wrong.push(format!("{call} as {caller:?}: {found}, not {expected:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(guarded.rides().await, 2 + 2 * 5, "five calls append, and two callers may");
}

#[tokio::test]
async fn a_subscription_ends_with_the_right_to_all_of_its_view() {
    let guarded = Guarded::start().await;
    let reader = basic("reader");
    for (takes, gives) in [
        ("REVOKE SELECT ON best FROM reader", "GRANT SELECT ON best TO reader"),
        ("CREATE POLICY p ON best TO reader USING (id = 2)", "DROP POLICY p ON best"),
    ] {
        let asked = tokio_stream::iter([field(1, "best")]);
        let mut parts = guarded.call(SUBSCRIBE, Some(&reader), asked).await.unwrap().into_inner();
        assert!(parts.message().await.unwrap().is_some(), "the columns come first");
        guarded.admin.query(takes).await.unwrap();
        timeout(WAIT_MAX, end_of(parts)).await.expect(takes).unwrap();
        for (call, asked) in [(LOOKUP, lookup()), (SUBSCRIBE, field(1, "best"))] {
            let found = guarded.status(call, Some(&reader), vec![asked]).await;
            assert_eq!(found.code(), Code::PermissionDenied, "{call} after {takes}: {found}");
        }
        guarded.admin.query(gives).await.unwrap();
    }
}

#[tokio::test]
async fn a_load_ends_with_the_right_to_append() {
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
    let (reader, stranger) = (connect("reader").await.unwrap(), connect("stranger").await.unwrap());
    assert_eq!(stranger.query("SELECT 1").await.unwrap_err().code(), Code::Unauthenticated);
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
async fn a_token_of_the_handshake_stands_for_the_password() {
    let guarded = Guarded::start().await;
    let token = guarded.token(&basic("reader")).await.expect("a token for a password");
    assert!(token.starts_with("Bearer "), "{token}");
    for said in [token.clone(), token.replace("Bearer", "bearer")] {
        assert_eq!(guarded.token(&said).await, None, "it would last longer");
    }
    let code = async |call, said: &str, message| {
        guarded.status(call, Some(said), vec![message]).await.code()
    };
    assert_eq!(code(LOOKUP, &token, lookup()).await, Code::Ok);
    assert_eq!(code(APPEND, &token, append()).await, Code::PermissionDenied);
    assert_eq!(code(LOOKUP, &format!("{token}0"), lookup()).await, Code::Unauthenticated);
    guarded.admin.query("ALTER USER reader PASSWORD 'another'").await.unwrap();
    for said in [token, basic("reader")] {
        assert_eq!(code(LOOKUP, &said, lookup()).await, Code::Unauthenticated);
    }
}

#[tokio::test]
async fn a_certificate_gets_no_token_that_would_outlast_it() {
    let guarded = Guarded::start().await;
    let read = |name| std::fs::read(guarded.certs.path().join(name)).unwrap();
    let identity = Identity::from_pem(read("client.reader.crt"), read("client.reader.key"));
    let channel = channel(&guarded.node, guarded.certs.path(), Some(identity)).await;
    let hello = tokio_stream::iter([Message::new()]);
    let guarded = Guarded { channel, ..guarded };
    let answer = guarded.call(HANDSHAKE, None, hello).await.unwrap();
    assert_eq!(answer.metadata().get("authorization"), None);
}

#[tokio::test]
async fn backups_and_changes_of_nodes_are_in_the_audit() {
    let guarded = Guarded::start().await;
    for (call, user, messages) in
        [(BACK_UP, "admin", Vec::new()), (CHANGE_NODE, OPERATOR, vec![activate()])]
    {
        let found = guarded.status(call, Some(&basic(user)), messages).await;
        assert_eq!(found.code(), Code::Ok, "{call}: {found}");
    }
    let noted = "SELECT who, action, object FROM audit \
                 WHERE allowed AND action IN ('BACKUP', 'NODE ACTIVE') ORDER BY who";
    let noted = async || guarded.admin.query(noted).await.map(|answer| answer.lines().unwrap());
    until(async || noted().await.is_ok_and(|lines| 2 <= lines.len())).await;
    assert_eq!(noted().await.unwrap(), ["admin|BACKUP|", "operators_user|NODE ACTIVE|n1"]);
}

impl Guarded {
    async fn start() -> Guarded {
        let certs = tempfile::tempdir().unwrap();
        let dir = certs.path().display().to_string();
        for words in ["ca", "node n1", "client admin", "client reader", "client stranger"] {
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
            // Its actor has answered.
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

    /// What a handshake answers to say from now on.
    async fn token(&self, said: &str) -> Option<String> {
        let hello = tokio_stream::iter([Message::new()]);
        let answer = self.call(HANDSHAKE, Some(said), hello).await.unwrap();
        answer.metadata().get("authorization").map(|token| token.to_str().unwrap().to_owned())
    }

    /// How a call ends; of one that goes on until its caller leaves, how it begins.
    async fn status(&self, call: &'static str, said: Option<&str>, sent: Vec<Message>) -> Status {
        let ended = timeout(WAIT_MAX, async {
            let mut parts = self.call(call, said, tokio_stream::iter(sent)).await?.into_inner();
            match call {
                SUBSCRIBE | BACK_UP => parts.message().await.map(drop),
                _ => end_of(parts).await,
            }
        });
        ended.await.expect(call).err().unwrap_or_else(|| Status::ok(""))
    }

    /// On the wire every call is a stream in both directions. `said` is its `authorization`.
    async fn call(
        &self,
        call: &'static str,
        said: Option<&str>,
        sent: impl Stream<Item = Message> + Send + 'static,
    ) -> Result<Response<Streaming<Bytes>>, Status> {
        let mut request = Request::new(sent);
        if let Some(said) = said {
            request.metadata_mut().insert("authorization", said.parse().unwrap());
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
    looked.await.expect("it comes to be so");
}

fn password(user: &str) -> String {
    format!("a long sentence of {user}")
}

fn basic(user: &str) -> String {
    Authorization::basic(user, &password(user)).header().unwrap().to_owned()
}

/// Each call of the document, and what it needs.
fn table() -> Vec<(String, String)> {
    let document = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/SECURITY.md");
    let document = std::fs::read_to_string(document).unwrap();
    let rows = document.lines().skip_while(|line| *line != "| call | needs |").skip(2);
    let cells =
        rows.map_while(|row| row.strip_prefix("| `")?.strip_suffix(" |")?.split_once("` | "));
    cells.map(|(call, needs)| (call.to_owned(), needs.to_owned())).collect()
}

/// A call, what its statement needs where it has one, and its messages.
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
    vec![
        (APPEND, None, vec![append()]),
        (APPEND_STREAM, None, vec![append()]),
        ("/alluvium.v1.Ingest/OpenProducer", None, vec![producer]),
        (LOOKUP, None, vec![lookup()]),
        (SUBSCRIBE, None, vec![field(1, "best")]),
        (QUERY, reads, vec![field(1, select)]),
        (QUERY, appends, vec![field(1, insert)]),
        // Refused before any row has come, too.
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

/// One row for `rides` over Flight: the command with the columns, and the batch.
fn ingest() -> [Message; 2] {
    let ids: ArrayRef = Arc::new(Int64Array::from(vec![3]));
    let mut rest = encode_ipc(&RecordBatch::try_from_iter([("id", ids)]).unwrap()).unwrap();
    // In Arrow's own stream a header follows a mark and its length; the same two end the stream.
    let [schema, batch] = [(); 2].map(|()| {
        rest.advance(4);
        let length = rest.get_u32_le();
        field(2, rest.split_to(length as usize))
    });
    let command = field(1, descriptor("CommandStatementIngest", &field(2, "rides")));
    [[command, schema].concat(), [batch, field(1_000, &rest[..rest.len() - 8])].concat()]
}

/// A `FlightDescriptor` of the kind that holds a command.
fn descriptor(name: &str, command: &[u8]) -> Message {
    [varint(1 << 3), varint(2), field(2, any(name, command))].concat()
}

/// A message of Flight SQL with the name of its type.
fn any(name: &str, message: &[u8]) -> Message {
    let name = format!("type.googleapis.com/arrow.flight.protocol.sql.{name}");
    [field(1, name), field(2, message)].concat()
}

/// A field that holds text, bytes or a message.
fn field(number: usize, value: impl AsRef<[u8]>) -> Message {
    let value = value.as_ref();
    [&varint(number << 3 | 2), &varint(value.len()), value].concat()
}

fn varint(number: usize) -> Vec<u8> {
    let low = u8::try_from(number & 0x7f).unwrap();
    match number >> 7 {
        0 => vec![low],
        high => [vec![low | 0x80], varint(high)].concat(),
    }
}

impl Codec for Verbatim {
    type Encode = Message;
    type Decode = Bytes;
    type Encoder = Verbatim;
    type Decoder = Verbatim;

    fn encoder(&mut self) -> Verbatim {
        Verbatim
    }

    fn decoder(&mut self) -> Verbatim {
        Verbatim
    }
}

impl Encoder for Verbatim {
    type Item = Message;
    type Error = Status;

    fn encode(&mut self, message: Message, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
