//! Tests startup and shutdown.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use cluster_launch::Addresses;

use crate::node::{Node, alluvium, data_dir, start_command, text};

#[test]
fn the_ready_file_names_addresses_that_answer() {
    let (_dir, data) = data_dir();
    let node = Node::start(&data);
    for key in ["client", "peer", "http", "pg"] {
        TcpStream::connect(node.address(key)).unwrap_or_else(|error| panic!("{key}: {error}"));
    }
    let status = node.client(&["status", "--format", "json"]);
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!(status["version"], env!("CARGO_PKG_VERSION"));
}

#[test]
fn a_node_does_without_transparent_huge_pages() {
    let (_dir, data) = data_dir();
    let status = Node::start(&data).process_status();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}

#[test]
fn unencrypted_listener_causes_a_warning() {
    const WARNING: &str = "insecure: unencrypted traffic on peer_listen,";
    for (peer_listen, is_warned) in [("0.0.0.0:0", true), ("127.0.0.1:0", false)] {
        let (_dir, data) = data_dir();
        let flags = ["--insecure", "--advertise", "127.0.0.1"];
        let node = Node::start_at(peer_listen, &data, &flags, &[]);
        let is_logged = node.log.lines().any(|it| it.contains("WARN") && it.contains(WARNING));
        assert_eq!(is_logged, is_warned, "{}", node.log);
        let status = text(&node.client(&["status"]).stdout);
        assert_eq!(status.contains(WARNING), is_warned, "{status}");
    }
}

#[test]
fn json_output_is_one_object_per_command() {
    let (dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql("CREATE STREAM s (a BIGINT) WITH (partitions = 2)");
    let object = |args: &[&str]| -> serde_json::Value {
        let output = node.client(&[args, &["-o", "json"]].concat());
        assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let nodes = object(&["node", "list"]);
    assert_eq!(nodes["nodes"][0]["state"], "active");
    assert_eq!(object(&["node", "activate", "n1"])["nodes"][0]["node_id"], 1);
    let located = object(&["node", "locate", "s"]);
    assert_eq!(located["partitions"][1]["partition"], 1, "{located}");
    assert_eq!(located["partitions"][1]["owner"], nodes["nodes"][0]["name"]);
    assert_eq!(object(&["status"])["streams"][0]["name"], "s");
    let seen = object(&["top"]);
    assert_eq!(seen["nodes"][0]["name"], nodes["nodes"][0]["name"], "{seen}");
    assert_eq!(seen["streams"][0]["partitions"], 2, "{seen}");
    assert_eq!(seen["queries"], serde_json::json!([]), "its own are left out");
    let certs = dir.path().join("certs");
    let certs = ["--certs-dir", certs.to_str().unwrap()];
    assert!(node.client(&[&["cert", "ca"][..], &certs].concat()).status.success());
    let shown = object(&[&["cert", "show"][..], &certs].concat());
    assert_eq!(shown["certificates"][0]["file"], "ca.crt");
}

#[test]
fn stale_ready_file_is_removed() {
    let (_dir, data) = data_dir();
    let ready = data.with_extension("ready");
    std::fs::write(&ready, "{\"client\":\"127.0.0.1:1\"}").unwrap();
    // The address is in use, so this start fails before the node is ready.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = taken.local_addr().unwrap().to_string();
    let listen = Addresses { client, ..Addresses::any_ports() };
    let output = cluster_launch::start_command(alluvium(), &data, &listen)
        .arg("--ready-file")
        .arg(&ready)
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stderr));
    assert!(!ready.exists());
}

#[test]
fn health_and_metrics_are_served() {
    let (_dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql("CREATE STREAM s (a BIGINT); INSERT INTO s VALUES (1), (2)");
    assert!(get(&node, "/livez").starts_with("HTTP/1.1 200"));
    assert!(get(&node, "/readyz").contains("ready"));
    let metrics = get(&node, "/metrics");
    assert!(metrics.contains("alluvium_events_applied_total 2"), "{metrics}");
    assert!(metrics.contains("alluvium_streams 1"), "{metrics}");
    assert!(get(&node, "/alerts").contains("alert: AlluviumNodeDown"));
}

fn get(node: &Node, path: &str) -> String {
    let mut stream = TcpStream::connect(node.address("http")).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn a_second_process_on_the_same_directory_is_refused() {
    let (_dir, data) = data_dir();
    let node = Node::start(&data);
    let second = start_command(&data)
        .arg("--ready-file")
        .arg(data.with_extension("ready"))
        .output()
        .unwrap();
    assert!(!second.status.success());
    assert!(text(&second.stderr).contains("in use"), "{}", text(&second.stderr));
    assert!(data.with_extension("ready").exists(), "the running node keeps its ready file");
    assert_eq!(node.sql("SELECT 1 AS one"), "one\n1\n");
}

#[test]
fn a_misspelt_key_is_refused_with_the_nearest_one() {
    let (dir, data) = data_dir();
    let file = dir.path().join("node.toml");
    std::fs::write(&file, "data_dri = \"x\"\n").unwrap();
    let output = alluvium()
        .arg("start")
        .arg("--config")
        .arg(&file)
        .arg("--data-dir")
        .arg(&data)
        .output()
        .unwrap();
    assert!(!output.status.success());
    let said = text(&output.stderr);
    assert!(said.contains("data_dri") && said.contains("did you mean data_dir"), "{said}");
}

#[test]
fn terminating_ends_well_and_keeps_everything() {
    let (_dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql("CREATE STREAM s (a BIGINT); INSERT INTO s VALUES (7)");
    assert_eq!(node.terminate(), Some(0));
    let node = Node::start(&data);
    assert_eq!(node.sql("SELECT a FROM s"), "a\n7\n");
}

#[test]
#[cfg(all(target_arch = "x86_64", target_feature = "avx2"))]
#[allow(clippy::print_stdout, reason = "`cargo xtask test` counts skips by this line")]
fn an_older_cpu_gets_an_error_instead_of_sigill() {
    let mut emulator = std::process::Command::new("qemu-x86_64");
    emulator.args(["-cpu", "Nehalem", env!("CARGO_BIN_EXE_alluvium"), "version"]);
    let Ok(output) = emulator.output() else {
        println!("skipped: start::an_older_cpu_gets_an_error_instead_of_sigill: no qemu-x86_64");
        return;
    };
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{message}");
    assert!(message.contains("this CPU lacks") && message.contains("avx2"), "{message}");
}
