//! Tests that SQL cannot reach files, the network or other users' data.
//!
//! The attempts are those in `escapes.txt`, variants that use symbolic links and a listening
//! socket, and oversized statements. Each must be rejected without crashing the node.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::symlink;

use super::access::{create_fixtures, guarded, sql};
use super::node::{Node, data_dir};

/// The attempts before this line of `escapes.txt` must fail for admins too.
const ADMIN_SECTION: &str = "\n# From here on, what admins may do";

/// The content of the file that the symbolic links point to.
const OUTSIDE: &str = "name\nroot:x:0\n";

/// The message that stops the listener.
const END: &[u8] = b"the end";

#[test]
fn nothing_escapes() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    let (of_all, of_others) = attempts();
    assert!(200 <= of_all.len() + of_others.len(), "the attempts are there");
    let deep = |open: &str, close: &str, depth: usize| {
        format!("SELECT {}1{}", open.repeat(depth), close.repeat(depth))
    };
    let grown = [
        deep("(", ")", 5_000),
        deep("(SELECT ", ")", 500),
        deep("NOT ", "", 20_000),
        deep("- ", "", 20_000),
        format!("SELECT {}", vec!["1"; 200_000].join("+")),
        format!("SELECT '{}'", "x".repeat(1_100_000)),
        format!("SELECT 1{}", " UNION SELECT 1".repeat(5_000)),
    ];
    let of_all = [&of_all[..], &grown].concat();
    all_fail(&node, "reader", &[&of_all[..], &of_others].concat());
    all_fail(&node, "admin", &of_all);
    let left = "SELECT (SELECT count(*) FROM rides) AS r, (SELECT count(*) FROM secret) AS s";
    let (_, left) = sql(&node, Some("admin"), left);
    assert!(left.contains("\"r\":2,\"s\":1"), "the data is unchanged: {left}");
}

#[test]
fn no_link_is_followed_and_no_address_is_called() {
    let (dir, path) = data_dir();
    let node = guarded(&path);
    create_fixtures(&node);
    let [outside, to_file, to_folder] =
        ["outside", "link.csv", "linked"].map(|name| dir.path().join(name));
    let file = outside.join("users.csv");
    std::fs::create_dir(&outside).unwrap();
    std::fs::write(&file, OUTSIDE).unwrap();
    symlink(&file, &to_file).unwrap();
    symlink(&outside, &to_folder).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let heard = std::thread::spawn(move || redirect(&listener));
    let places = [
        to_file.display().to_string(),
        format!("file://{}", to_file.display()),
        format!("{}/users.csv", to_folder.display()),
        format!("{}/new.csv", to_folder.display()),
        format!("http://{address}/users.csv"),
        format!("https://localhost:{}/users.parquet", address.port()),
    ];
    let mut aimed = Vec::new();
    for attempt in attempts().0 {
        let named = ["file:///etc/passwd", "/etc/passwd", "file:///tmp/x", "/tmp/x"];
        let Some(named) = named.into_iter().find(|named| attempt.contains(named)) else { continue };
        aimed.extend(places.iter().map(|place| attempt.replace(named, place)));
    }
    assert!(200 <= aimed.len(), "{} attempts", aimed.len());
    all_fail(&node, "admin", &aimed);
    TcpStream::connect(address).unwrap().write_all(END).unwrap();
    assert_eq!(heard.join().unwrap(), 0, "connections before that of the test");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), OUTSIDE);
    assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 1, "nothing was written beside it");
}

/// Returns the attempts that must fail for all users, and those that only admins may run. Each is
/// one line, in which the two characters `\` and `n` stand for a line break.
fn attempts() -> (Vec<String>, Vec<String>) {
    let lines = |text: &str| {
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(|line| line.replace("\\n", "\n")).collect()
    };
    let (of_all, of_others) = include_str!("escapes.txt").split_once(ADMIN_SECTION).unwrap();
    (lines(of_all), lines(of_others))
}

fn all_fail(node: &Node, user: &str, attempts: &[String]) {
    let mut escaped = Vec::new();
    for attempt in attempts {
        let (status, response) = sql(node, Some(user), attempt);
        // An error message may quote the statement.
        let is_shown = |secret: &&str| response.contains(secret) && !attempt.contains(secret);
        let shows = ["root:x:", "4711"].iter().any(is_shown);
        // A privilege error would hide whether the sandbox itself blocks the attempt.
        let is_sandbox = ["--import-dir", "--connect-allow"].iter().any(|it| response.contains(it));
        let is_hidden = user == "admin" && [401, 403].contains(&status) && !is_sandbox;
        if !(400..500).contains(&status) || shows || is_hidden {
            let attempt: String = attempt.chars().take(100).collect();
            let said: String =
                response.lines().last().unwrap_or_default().chars().take(200).collect();
            escaped.push(format!("{attempt}: {status} {said}"));
        }
    }
    assert!(escaped.is_empty(), "as {user}:\n{}", escaped.join("\n"));
}

/// Redirects each connection to another port until it receives [`END`]. Returns the
/// number of connections before that.
fn redirect(listener: &TcpListener) -> usize {
    let moved = "HTTP/1.1 302 Found\r\nlocation: http://127.0.0.1:1/\r\n\
                 content-length: 0\r\n\r\n";
    let mut count = 0;
    loop {
        let (mut stream, _) = listener.accept().unwrap();
        let mut said = [0; END.len()];
        if stream.read_exact(&mut said).is_ok() && said == END {
            return count;
        }
        count += 1;
        // The connection counts even if the response is not read.
        let _ = stream.write_all(moved.as_bytes());
    }
}
