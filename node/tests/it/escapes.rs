//! Attempts to get out of SQL, or at what belongs to others: those in `escapes.txt`, the same
//! through links and at an address that listens, and texts that are too large. None is answered,
//! and none ends the node.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::symlink;

use super::access::{furnish, guarded, sql};
use super::node::{Node, data_dir};

/// What stands before this line of the attempts is refused to admins too.
const OF_OTHERS: &str = "\n# From here on, what admins may do";

/// What the file holds that links lead to.
const OUTSIDE: &str = "name\nroot:x:0\n";

/// The last that the listener hears.
const END: &[u8] = b"the end";

#[test]
fn nothing_escapes() {
    let (_dir, path) = data_dir();
    let node = guarded(&path);
    furnish(&node);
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
    assert!(left.contains("\"r\":2,\"s\":1"), "the node goes on with what it had: {left}");
}

#[test]
fn no_link_is_followed_and_no_address_is_called() {
    let (dir, path) = data_dir();
    let node = guarded(&path);
    furnish(&node);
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

/// Those that nobody may, and those that admins may. Each is one line; `\n` stands for a line's
/// end.
fn attempts() -> (Vec<String>, Vec<String>) {
    let lines = |text: &str| {
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(|line| line.replace("\\n", "\n")).collect()
    };
    let (of_all, of_others) = include_str!("escapes.txt").split_once(OF_OTHERS).unwrap();
    (lines(of_all), lines(of_others))
}

fn all_fail(node: &Node, user: &str, attempts: &[String]) {
    let mut escaped = Vec::new();
    for attempt in attempts {
        let (status, answer) = sql(node, Some(user), attempt);
        // A refusal may repeat what was asked.
        let is_shown = |secret: &&str| answer.contains(secret) && !attempt.contains(secret);
        let shows = ["root:x:", "4711", "ami-id"].iter().any(is_shown);
        // A privilege that is missing would hide whether anything else stands in the way.
        let is_hidden = user == "admin" && [401, 403].contains(&status);
        if !(400..500).contains(&status) || shows || is_hidden {
            let attempt: String = attempt.chars().take(100).collect();
            let said: String =
                answer.lines().last().unwrap_or_default().chars().take(200).collect();
            escaped.push(format!("{attempt}: {status} {said}"));
        }
    }
    assert!(escaped.is_empty(), "as {user}:\n{}", escaped.join("\n"));
}

/// Sends who comes on to a cloud's metadata, until it hears the end; how many came before.
fn redirect(listener: &TcpListener) -> usize {
    let moved = "HTTP/1.1 302 Found\r\nlocation: http://169.254.169.254/latest/meta-data/\r\n\
                 content-length: 0\r\n\r\n";
    let mut count = 0;
    loop {
        let (mut stream, _) = listener.accept().unwrap();
        let mut said = [0; END.len()];
        if stream.read_exact(&mut said).is_ok() && said == END {
            return count;
        }
        count += 1;
        // It is counted whether it takes the answer or not.
        let _ = stream.write_all(moved.as_bytes());
    }
}
