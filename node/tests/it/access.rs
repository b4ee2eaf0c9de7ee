//! Tests authorization on a node that requires authentication. The expected outcomes are read from
//! the tables in `docs/SECURITY.md`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use super::node::{Node, data_dir, start_command, text};

/// The password of the first admin.
pub const ADMIN_PASSWORD: &str = "a long sentence of the admin";

/// An OTLP request without records.
const EMPTY_EXPORT: &str = "{}";

/// Starts a node that requires authentication, with the first admin's password in a file.
pub fn guarded(dir: &Path) -> Node {
    guarded_with(dir, &[])
}

/// Like [`guarded`], with additional flags.
pub fn guarded_with(dir: &Path, flags: &[&str]) -> Node {
    let file = dir.with_extension("password");
    std::fs::write(&file, format!("{ADMIN_PASSWORD}\n")).expect("write the password");
    let file = file.to_str().expect("a path is text");
    let all = [&["--auth", "required", "--admin-password-file", file], flags].concat();
    Node::start_with(dir, &all)
}

/// Sends an HTTP request and returns the status and the whole response.
fn request(node: &Node, head: &str, user: Option<&str>, body: &str) -> (u16, String) {
    let mut response = Vec::new();
    send(node, head, user, "*/*", body).read_to_end(&mut response).expect("a response");
    let response = String::from_utf8_lossy(&response).into_owned();
    let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.unwrap_or_else(|| panic!("no status in {response:?}")), response)
}

/// Sends an HTTP request and returns the connection without reading the response.
fn send(node: &Node, head: &str, user: Option<&str>, accept: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.address("http")).expect("connect");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a time-out");
    let authorization = user.map_or(String::new(), |user| {
        if user.starts_with("Bearer ") {
            return format!("authorization: {user}\r\n");
        }
        let password = if user == "admin" { ADMIN_PASSWORD } else { user };
        format!("authorization: Basic {}\r\n", base64(&format!("{user}:{password}")))
    });
    let length = body.len();
    let content_type = if body == EMPTY_EXPORT { "content-type: application/json\r\n" } else { "" };
    let text = format!(
        "{head} HTTP/1.1\r\nhost: x\r\nconnection: close\r\naccept: {accept}\r\n{authorization}\
         {content_type}content-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(text.as_bytes()).expect("send the request");
    stream
}

/// Runs a statement over HTTP and returns the status and the whole response.
pub fn sql(node: &Node, user: Option<&str>, sql: &str) -> (u16, String) {
    request(node, "POST /v1/sql", user, sql)
}

fn base64(text: &str) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut coded = String::new();
    for piece in text.as_bytes().chunks(3) {
        let bits = piece.iter().fold(0_u32, |bits, byte| (bits << 8) | u32::from(*byte));
        let bits = bits << (8 * (3 - piece.len()));
        for place in 0..4 {
            let digit = DIGITS[(bits >> (18 - 6 * place)) as usize & 63];
            coded.push(if place <= piece.len() { char::from(digit) } else { '=' });
        }
    }
    coded
}

/// Creates the streams, views and users that `docs/SECURITY.md` refers to.
pub fn create_fixtures(node: &Node) {
    for statement in [
        "CREATE STREAM rides (id BIGINT, km DOUBLE)",
        "CREATE STREAM secret (id BIGINT)",
        "INSERT INTO rides VALUES (1, 1.5), (2, 2.5)",
        "INSERT INTO secret VALUES (4711)",
        "CREATE MATERIALIZED VIEW best AS SELECT id, count(*) AS n FROM rides GROUP BY id",
        "CREATE USER reader PASSWORD 'reader'",
        "CREATE USER writer PASSWORD 'writer'",
        "CREATE USER operators_user PASSWORD 'operators_user'",
        "CREATE TABLE bikes (id BIGINT PRIMARY KEY, km DOUBLE)",
        "GRANT SELECT ON rides, bikes, best TO reader",
        "GRANT INSERT ON STREAM rides TO writer",
        "GRANT INSERT ON bikes TO writer",
        "GRANT operator TO operators_user",
    ] {
        let (status, response) = sql(node, Some("admin"), statement);
        assert_eq!(status, 200, "{statement}: {response}");
    }
}

/// Returns the cells of the table in `docs/SECURITY.md` that has this header.
fn table(header: &str) -> Vec<Vec<String>> {
    // Cargo runs tests in the package's directory.
    let document = Path::new("../docs/SECURITY.md");
    let document = std::fs::read_to_string(document).expect("the document");
    let rows = document
        .lines()
        .skip_while(|line| *line != header)
        .skip(2)
        .take_while(|line| line.starts_with('|'));
    let cells = |row: &str| -> Vec<String> {
        let cells = row.trim_matches('|').split('|');
        cells.map(|cell| cell.trim().trim_matches('`').to_owned()).collect()
    };
    rows.map(cells).collect()
}

#[test]
fn statements_enforce_the_documented_privileges() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    let rows = table("| statement | nobody | reader | writer | operator | admin |");
    assert!(40 < rows.len(), "the table is there");
    let callers = [None, Some("reader"), Some("writer"), Some("operators_user"), Some("admin")];
    let mut wrong = Vec::new();
    // The admin goes last, because its statements change the catalog.
    for (place, caller) in callers.into_iter().enumerate() {
        for row in &rows {
            let statement = row[0].as_str();
            let (status, response) = sql(&node, caller, statement);
            let is_expected = match (row[place + 1].as_str(), caller) {
                ("no", None) => status == 401,
                ("no", Some(_)) => status == 403,
                ("yes", Some("admin")) => status != 401 && status != 403,
                // The query does not exist, so an authorized user gets "not found".
                ("yes", _) if statement.starts_with("KILL ") => status == 404,
                ("yes", _) => status == 200,
                (other, _) => panic!("{other} in the table"),
            };
            if !is_expected {
                let said = response.lines().last().unwrap_or_default().to_owned();
                wrong.push(format!("{statement} as {caller:?}: {status} {said}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn routes_enforce_the_documented_rules() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    for signal in ["logs", "metrics", "traces"] {
        assert_eq!(
            request(&node, &format!("POST /v1/{signal}"), Some("admin"), EMPTY_EXPORT).0,
            200
        );
        let grant = format!("GRANT INSERT ON otel_{signal} TO writer");
        assert_eq!(sql(&node, Some("admin"), &grant).0, 200);
    }
    let rows = table("| call | needs |");
    let routes = rows.iter().filter(|row| row[0].contains(' '));
    let mut wrong = Vec::new();
    for route in routes.clone() {
        let (head, needs) = (route[0].as_str(), route[1].as_str());
        let (name, body) = match needs {
            "Insert" if !head.contains("{name}") => ("", EMPTY_EXPORT),
            "Insert" => ("rides", "{\"id\": 3, \"km\": 1.0}\n"),
            "Statement" => ("", "SELECT 1"),
            _ => ("best", ""),
        };
        let head = head.replace("{name}", name).replace("{file}", "missing.css");
        for caller in [None, Some("reader"), Some("writer"), Some("operators_user"), Some("admin")]
        {
            let is_allowed = match (needs, caller) {
                ("Open", _) | (_, Some("admin")) | ("User" | "Statement", Some(_)) => true,
                ("Select", Some(user)) => user == "reader",
                ("Insert", Some(user)) => user == "writer",
                ("Operate", Some(user)) => user == "operators_user",
                (_, None) => false,
                (other, _) => panic!("{other} in the table"),
            };
            // Some responses are endless, so read only the status.
            let mut begun = [0; "HTTP/1.1 200".len()];
            send(&node, &head, caller, "*/*", body).read_exact(&mut begun).expect("a response");
            let refused = match caller {
                None => b"401",
                Some(_) => b"403",
            };
            if begun.ends_with(refused) == is_allowed {
                wrong.push(format!("{head} as {caller:?}: {}", String::from_utf8_lossy(&begun)));
            }
        }
    }
    assert!(10 < routes.count(), "the table is there");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn append_requires_insert() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    let event = "{\"id\": 3, \"km\": 1.0}\n";
    let append = |user, stream: &str| {
        request(&node, &format!("POST /v1/streams/{stream}/events"), user, event).0
    };
    assert_eq!(append(None, "rides"), 401);
    assert_eq!(append(Some("reader"), "rides"), 403);
    assert_eq!(append(Some("writer"), "secret"), 403);
    // A missing stream is indistinguishable from a missing privilege.
    assert_eq!(append(Some("writer"), "missing"), 403);
    assert_eq!(append(Some("writer"), "rides"), 200);
    assert_eq!(request(&node, "GET /livez", None, "").0, 200);
    assert_eq!(request(&node, "GET /v1/unknown", Some("admin"), "").0, 403);
    // gRPC requires authentication too.
    let output = node.client(&["sql", "-e", "SELECT 1"]);
    assert!(!output.status.success(), "{}", text(&output.stdout));
}

#[test]
fn debug_actors_requires_operate() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    // This query ensures that the view's actor is running.
    assert_eq!(sql(&node, Some("reader"), "SELECT * FROM best").0, 200);
    let actors = |user| request(&node, "GET /debug/actors", user, "");
    assert_eq!([actors(None).0, actors(Some("reader")).0], [401, 403]);
    for user in ["operators_user", "admin"] {
        let (status, response) = actors(Some(user));
        assert_eq!(status, 200, "{response}");
        for name in ["rides", "best"] {
            assert!(response.contains(&format!("\"name\":\"{name}\"")), "{response}");
        }
    }
}

#[test]
fn policies_revocations_and_password_changes_take_effect() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    let admin = |statement: &str| {
        let (status, response) = sql(&node, Some("admin"), statement);
        assert_eq!(status, 200, "{statement}: {response}");
        response
    };
    let count = |statement: &str| sql(&node, Some("reader"), statement);
    admin("CREATE POLICY p ON rides TO reader USING (id = 2)");
    let (status, response) = count("SELECT id FROM rides");
    assert!(
        status == 200 && response.contains("\"id\":2") && !response.contains("\"id\":1"),
        "{response}"
    );
    let (status, response) = count("SELECT r.id FROM rides r JOIN rides s ON r.km <> s.km");
    assert!(status == 200 && !response.contains("\"id\":"), "{response}");
    // Reading a view requires only the privilege on the view.
    assert!(count("SELECT count(*) AS c FROM best").1.contains("\"c\":2"));
    assert_eq!(count("CREATE VIEW mine AS SELECT * FROM rides").0, 403);
    admin("DROP POLICY p ON rides");
    admin("CREATE POLICY p ON best TO reader USING (id = 2)");
    let mut begun = [0; "HTTP/1.1 200".len()];
    let mut changes = send(&node, "GET /v1/views/best/changes", Some("reader"), "*/*", "");
    changes.read_exact(&mut begun).expect("a response");
    assert_eq!(text(&begun), "HTTP/1.1 200", "changes are filtered");
    admin("REVOKE SELECT ON rides FROM reader");
    assert_eq!(count("SELECT id FROM rides").0, 403);
    let (_, streams) = count("SHOW STREAMS");
    assert!(!streams.contains("rides") && !streams.contains("secret"), "{streams}");
    // The old password stops working immediately.
    assert_eq!(count("SELECT 1").0, 200);
    admin("ALTER USER reader PASSWORD 'another'");
    assert_eq!(count("SELECT 1").0, 401);
    admin("ALTER USER reader PASSWORD 'reader'");
    admin("ALTER USER reader NOLOGIN");
    assert_eq!(count("SELECT 1").0, 401);
    let (_, users) = sql(&node, Some("admin"), "SELECT * FROM system.users");
    assert!(!users.contains("argon2") && users.contains("operators_user"), "{users}");
}

#[test]
fn a_policy_limits_the_rows_that_are_updated_and_deleted() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    for (user, statement, status, expected) in [
        ("admin", "INSERT INTO bikes VALUES (1, 1), (2, 2)", 200, ""),
        ("admin", "GRANT INSERT ON bikes TO reader", 200, ""),
        ("admin", "CREATE POLICY p ON bikes TO reader USING (id = 2)", 200, ""),
        ("reader", "SELECT count(*) AS n FROM bikes", 200, r#""n":1"#),
        ("reader", "UPDATE bikes SET km = 9", 200, "UPDATE 1"),
        (
            "reader",
            "INSERT INTO bikes VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET km = 0",
            403,
            "",
        ),
        ("reader", "DELETE FROM bikes RETURNING id", 200, r#""rows":[{"id":2}]"#),
        ("admin", "SELECT * FROM bikes", 200, r#""rows":[{"id":1,"km":1.0}]"#),
    ] {
        let response = sql(&node, Some(user), statement);
        assert!(response.0 == status && response.1.contains(expected), "{statement}: {response:?}");
    }
}

#[test]
fn audit_records_changes_and_denials() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    assert_eq!(sql(&node, Some("reader"), "SELECT * FROM secret").0, 403);
    let event = "{\"id\": 3, \"km\": 1.0}\n";
    assert_eq!(request(&node, "POST /v1/streams/rides/events", Some("reader"), event).0, 403);
    assert_eq!(sql(&node, Some("stranger"), "SELECT 1").0, 401);
    // Queued audit events are flushed at shutdown.
    assert_eq!(node.terminate(), Some(0));
    let node = guarded(&path);
    let query = "SELECT who, action, object, allowed FROM audit \
                    WHERE happened_at <= now() AND (allowed OR reason <> '')";
    let (status, audit) = sql(&node, Some("admin"), query);
    assert_eq!(status, 200, "{audit}");
    for said in [
        r#""action":"FIRST ADMIN","object":"admin","allowed":true"#,
        r#""who":"admin","action":"CREATE STREAM","object":null,"allowed":true"#,
        r#""who":"admin","action":"GRANT","object":null,"allowed":true"#,
        r#""who":"reader","action":"SELECT *","object":null,"allowed":false"#,
        r#""who":"reader","action":"INSERT","object":"rides","allowed":false"#,
        r#""who":"stranger","action":"LOGIN","object":null,"allowed":false"#,
    ] {
        assert!(audit.contains(said), "{said} is not in {audit}");
    }
    let clients = "SELECT count(*) AS c FROM audit WHERE client LIKE '127.0.0.1:%'";
    let (_, clients) = sql(&node, Some("admin"), clients);
    assert!(!clients.contains("\"c\":0"), "{clients}");
}

#[test]
fn audit_records_streams_that_are_created_from_a_query_or_brought_back() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    for statement in
        ["CREATE STREAM made AS SELECT 1 AS id", "DROP STREAM made", "UNDROP STREAM made"]
    {
        let (status, body) = sql(&node, Some("admin"), statement);
        assert_eq!(status, 200, "{statement}: {body}");
    }
    // Queued audit events are flushed at shutdown.
    assert_eq!(node.terminate(), Some(0));
    let node = guarded(&path);
    let (_, audit) = sql(&node, Some("admin"), "SELECT action FROM audit WHERE who = 'admin'");
    for action in [r#""CREATE STREAM""#, r#""DROP STREAM""#, r#""UNDROP STREAM""#] {
        assert!(audit.contains(action), "{action} is not in {audit}");
    }
}

/// The fixture holds a token that is valid until 2100 and the key that verifies it.
#[test]
fn jwt_authenticates_only_an_existing_user() {
    let (_dir, path) = data_dir();
    let keys = path.with_extension("keys");
    let known = include_str!("../../crates/service/src/auth/jwt/rs256.json");
    std::fs::write(&keys, known).expect("write the keys");
    let known: serde_json::Value = serde_json::from_str(known).expect("it is JSON");
    let token = format!("Bearer {}", known["token"].as_str().expect("a token"));
    let keys = keys.to_str().expect("a path is text");
    let issuer = ["--jwt-issuer", "https://issuer.example", "--jwt-keys", keys];
    let node = guarded_with(&path, &[&issuer[..], &["--jwt-audience", "alluvium"]].concat());
    let send = |token: &str| sql(&node, Some(token), "SELECT 1").0;
    assert_eq!(send(&token), 401, "the user does not exist");
    for (statement, expected) in [
        ("CREATE USER ann", 200),
        ("ALTER USER ann NOLOGIN", 401),
        ("ALTER USER ann LOGIN", 200),
        ("DROP USER ann", 401),
    ] {
        assert_eq!(sql(&node, Some("admin"), statement).0, 200, "{statement}");
        assert_eq!(send(&token), expected, "{statement}");
    }
    assert_eq!(sql(&node, Some("admin"), "CREATE USER ann").0, 200);
    assert_eq!(sql(&node, Some(&token), "CREATE USER ben").0, 403);
    assert_eq!(send(&token[..token.len() - 8]), 401);
}

#[test]
fn quotas_are_enforced() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    let admin = |statement: &str| {
        let (status, response) = sql(&node, Some("admin"), statement);
        assert_eq!(status, 200, "{statement}: {response}");
    };
    // A sort reserves more than 1 MB before it starts.
    let sorted = "SELECT id FROM rides ORDER BY km";
    admin("ALTER USER reader SET (max_query_memory = '1 MB')");
    let (status, response) = sql(&node, Some("reader"), sorted);
    assert!(status == 429 && response.contains("1048576 bytes of memory"), "{response}");
    admin(sorted);
    admin("ALTER USER reader SET (max_query_memory = none, max_queries = 1)");
    assert_eq!(sql(&node, Some("reader"), sorted).0, 200);
    // A statement stays active while its client does not read the rows.
    let long = "SELECT value FROM generate_series(1, 1000000000000)";
    let mut running = send(&node, "POST /v1/sql", Some("reader"), "application/x-ndjson", long);
    running.read_exact(&mut [0; 1]).expect("it runs");
    let (status, response) = sql(&node, Some("reader"), "SELECT 1");
    assert!(status == 429 && response.contains("retry_after_ms"), "{response}");
    admin("SELECT 1");
    drop(running);
    while sql(&node, Some("reader"), "SELECT 1").0 != 200 {}
    // At one byte per second, a single event exhausts the quota for many seconds.
    admin("ALTER USER writer SET (max_append_bytes_per_second = 1)");
    let append =
        || request(&node, "POST /v1/streams/rides/events", Some("writer"), "{\"id\": 3}\n");
    assert_eq!(append().0, 200);
    let (status, response) = append();
    assert!(status == 429 && response.contains("quota"), "{response}");
    admin("ALTER USER writer SET (max_append_bytes_per_second = none)");
    assert_eq!(append().0, 200);
}

#[test]
fn without_a_user_and_a_file_a_guarded_node_does_not_start() {
    let (_dir, path) = data_dir();
    let output =
        start_command(&path).args(["--auth", "required"]).output().expect("run the binary");
    assert!(!output.status.success());
    let said = text(&output.stderr) + &text(&output.stdout);
    assert!(said.contains("ALLUVIUM_ADMIN_PASSWORD_FILE"), "{said}");
}
