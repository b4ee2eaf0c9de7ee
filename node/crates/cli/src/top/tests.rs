//! Tests of `top` from node reports to the rendered screen, with two nodes that each know part of
//! the state.

use std::time::Duration;

use alluvium_client::cluster::{NodeInfo, NodeStatus};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::widgets::TableState;

use super::draw::draw;
use super::rates::rows;
use super::sample::{NodeReport, PartitionReport, QueryReport, Sample, ViewReport};
use super::screen::{Effect, Input, Key, Screen};
use super::table::Kind;
use super::{as_json, as_text};

fn member(node_id: u64, name: &str, locality: &str) -> NodeInfo {
    NodeInfo {
        node_id,
        name: name.into(),
        state: "active".into(),
        alive: true,
        client_addr: String::new(),
        peer_addr: String::new(),
        locality: locality.into(),
        replicas: 1,
        owned: 1,
        leads_meta: node_id == 1,
        keeps: String::new(),
    }
}

fn status(node_id: u64) -> NodeStatus {
    NodeStatus {
        version: "0.1.0".into(),
        node_id,
        cluster_id: "c0ffee".into(),
        name: String::new(),
        client_addr: String::new(),
        peer_addr: String::new(),
        http_addr: String::new(),
        uptime: Duration::ZERO,
        streams: Vec::new(),
        memory_bytes: 0,
        disk_bytes: 12 << 20,
        warnings: Vec::new(),
        nodes: vec![member(1, "one", "region=eu,zone=a"), member(2, "two", "b")],
        partitions_at_risk: 0,
    }
}

/// Returns the report of a node that holds only partition `node_id - 1`, up to offset `end`.
fn report(node_id: u64, end: u64) -> NodeReport {
    let partition = |owner: u64| {
        let is_here = owner == node_id;
        let known = |number: u64| if is_here { number } else { 0 };
        PartitionReport {
            stream: "flights".into(),
            partition: u32::try_from(owner - 1).unwrap(),
            owner,
            term: known(3),
            start_offset: 0,
            end_offset: known(end),
            tail_bytes: known(10),
            segment_bytes: known(1_536),
        }
    };
    let part = |owner: u64| {
        let is_here = owner == node_id;
        ViewReport {
            view: "counts".into(),
            id: 1,
            partition: u32::try_from(owner - 1).unwrap(),
            state: if is_here { "serving".into() } else { "building".into() },
            next_offset: if is_here { end - 5 } else { 0 },
            lag_events: if is_here { 5 } else { 0 },
            lag_ms: if is_here { 300 } else { 0 },
            groups: if is_here { 3 } else { 0 },
        }
    };
    NodeReport {
        status: Ok(status(node_id)),
        partitions: vec![partition(1), partition(2)],
        views: vec![part(1), part(2)],
        queries: Vec::new(),
    }
}

fn sample(at_ms: u64, ends: [u64; 2]) -> Sample {
    // Both nodes report the same query.
    let both = |report| NodeReport { queries: vec![query("2-7", 61_000)], ..report };
    let at = Duration::from_millis(at_ms);
    Sample { at, first: both(report(1, ends[0])), others: vec![both(report(2, ends[1]))] }
}

fn query(id: &str, elapsed_ms: u64) -> QueryReport {
    QueryReport {
        id: id.into(),
        role: Some("ann".into()),
        client: None,
        state: "answering".into(),
        elapsed_ms,
        rows: 3,
        statement: "SELECT count(*)\n  FROM flights\u{1b}[2J".into(),
    }
}

fn seen(kind: Kind, before: Option<&Sample>, now: &Sample) -> Vec<String> {
    let line = |values: &[super::table::Value]| {
        values.iter().map(ToString::to_string).collect::<Vec<_>>().join(" | ")
    };
    rows(kind, before, now).iter().map(|row| line(&row.values)).collect()
}

#[test]
fn node_reports_are_merged() {
    let (before, now) = (sample(0, [1_000, 2_000]), sample(2_000, [3_000, 2_500]));
    let cases: [(Kind, &[&str]); 4] = [
        (
            Kind::Nodes,
            &["one | a | active | 1 | 12.0 MB | 1,000", "two | b | active | 1 | 12.0 MB | 250"],
        ),
        (Kind::Streams, &["flights | 2 | 5,500 | 1,250 | 3.0 KB | 20 B"]),
        (Kind::Views, &["counts | serving | 10 | 0.3s | 6 | 1,250"]),
        (
            Kind::Queries,
            &["2-7 | answering | 1m 1s | 3 | ann | - | SELECT count(*) FROM flights\\x1b[2J"],
        ),
    ];
    for (kind, expected) in cases {
        assert_eq!(seen(kind, Some(&before), &now), expected);
    }
}

#[test]
fn incomplete_values_are_shown_as_unknown() {
    let (before, mut now) = (sample(0, [1_000, 2_000]), sample(2_000, [3_000, 2_500]));
    assert_eq!(seen(Kind::Streams, None, &now), ["flights | 2 | 5,500 | - | 3.0 KB | 20 B"]);
    now.others.clear();
    assert_eq!(seen(Kind::Streams, Some(&before), &now), ["flights | 2 | - | - | - | -"]);
    let nodes = seen(Kind::Nodes, Some(&before), &now);
    let expected = ["one | a | active | 1 | 12.0 MB | 1,000", "two | b | active | 1 | - | -"];
    assert_eq!(nodes, expected);
    now.first.status = Err("the right to operate is missing".into());
    assert_eq!(seen(Kind::Nodes, Some(&before), &now), [""; 0]);
    assert_eq!(now.placeholder(Kind::Nodes), "the right to operate is missing");
}

#[test]
fn scripts_get_the_same_tables() {
    let (before, now) = (sample(0, [1_000, 2_000]), sample(2_000, [3_000, 2_500]));
    let object = as_json(&before, &now);
    assert_eq!(object["streams"][0]["events_per_second"], 1_250);
    assert_eq!(object["queries"][0]["elapsed_ms"], 61_000);
    assert_eq!(object["queries"][0]["client"], serde_json::Value::Null);
    let expected = "\
2 of 2 nodes responding

| node | zone | state  | owns |    disk | events/s |
|------|------|--------|------|---------|----------|
| one  | a    | active |    1 | 12.0 MB |    1,000 |
| two  | b    | active |    1 | 12.0 MB |      250 |

| stream  |";
    let text = as_text(&before, &now);
    assert!(text.starts_with(expected), "{text}");
}

/// Renders the screen without trailing spaces.
fn drawn(screen: &Screen) -> String {
    let mut terminal = Terminal::new(TestBackend::new(76, 7)).unwrap();
    let mut scroll = TableState::default();
    terminal.draw(|frame| draw(frame, screen, &mut scroll)).unwrap();
    // The test backend quotes each line.
    let text = terminal.backend().to_string();
    text.lines().map(|line| format!("{}\n", line.trim_matches('"').trim_end())).collect()
}

/// Presses the keys in order and returns the effect of the last.
fn press(screen: &mut Screen, keys: &[Key]) -> Option<Effect> {
    let mut effect = None;
    for key in keys {
        effect = screen.step(Input::Pressed(*key));
    }
    effect
}

fn screen() -> Screen {
    let mut screen = Screen::new("127.0.0.1:7400");
    screen.step(Input::Read(Box::new(sample(0, [1_000, 2_000]))));
    screen.step(Input::Read(Box::new(sample(2_000, [3_000, 2_500]))));
    screen
}

#[test]
fn the_screen_shows_one_table_and_the_keys() {
    let mut screen = screen();
    let nodes = "\
127.0.0.1:7400: 2 of 2 nodes responding
[nodes 2]  streams 1   views 1   queries 1
  node*  zone  state   owns     disk  events/s
> one    a     active     1  12.0 MB     1,000
  two    b     active     1  12.0 MB       250

tab table   up, down row   s sort   k kill   ? help   q quit
";
    assert_eq!(drawn(&screen), nodes);
    press(&mut screen, &[Key::Down, Key::Previous]);
    let queries = "\
127.0.0.1:7400: 2 of 2 nodes responding
 nodes 2   streams 1   views 1  [queries 1]
  query  state      duration*  rows  role  client  statement
> 2-7    answering      1m 1s     3  ann   -       SELECT count(*) FROM flig


tab table   up, down row   s sort   k kill   ? help   q quit
";
    assert_eq!(drawn(&screen), queries);
}

#[test]
fn a_lost_node_is_reported_until_it_returns() {
    let mut screen = screen();
    screen.step(Input::Lost("no node answers".into()));
    let text = drawn(&screen);
    assert!(
        text.starts_with("LOST, reconnecting; showing stale data: no node answers\n"),
        "{text}"
    );
    assert!(text.contains("\n> one "), "{text}");
    screen.step(Input::Read(Box::new(sample(9_000, [3_000, 2_500]))));
    assert!(drawn(&screen).starts_with("127.0.0.1:7400: 2 of 2"));
    let mut never = Screen::new("127.0.0.1:7400");
    never.step(Input::Lost("no node answers".into()));
    assert!(drawn(&never).starts_with("LOST, reconnecting: no node answers\n"));
}

#[test]
fn numbers_sort_descending_and_text_ascending() {
    let mut screen = screen();
    press(&mut screen, &[Key::Char('s'); 5]);
    assert!(drawn(&screen).contains("events/s*\n> one "));
    // Node two becomes busier and moves up. The selection stays on node one.
    screen.step(Input::Read(Box::new(sample(3_000, [3_001, 9_000]))));
    let text = drawn(&screen);
    assert!(text.contains("events/s*\n  two ") && text.contains("\n> one "), "{text}");
    press(&mut screen, &[Key::Char('s')]);
    assert!(drawn(&screen).contains("  node*"));
}

#[test]
fn a_kill_needs_confirmation_and_targets_the_selected_query() {
    let mut screen = screen();
    assert_eq!(press(&mut screen, &[Key::Char('k'), Key::Char('y')]), None, "nodes are not");
    press(&mut screen, &[Key::Previous, Key::Char('k')]);
    let question = "Stop query 2-7? y confirms, any other key cancels: SELECT count(*)";
    assert!(drawn(&screen).contains(question), "{}", drawn(&screen));
    assert_eq!(press(&mut screen, &[Key::Char('n'), Key::Char('y')]), None);
    press(&mut screen, &[Key::Char('k')]);
    // Another query takes the selected position meanwhile.
    let mut later = sample(3_000, [3_000, 2_500]);
    later.first.queries = vec![query("1-3", 99_000)];
    screen.step(Input::Read(Box::new(later)));
    let meant = Effect::Kill { id: "2-7".into() };
    assert_eq!(press(&mut screen, &[Key::Char('y')]), Some(meant));
    screen.step(Input::Notice("query 2-7 is being stopped".into()));
    assert!(drawn(&screen).ends_with("\nquery 2-7 is being stopped\n"));
    press(&mut screen, &[Key::Up]);
    assert!(drawn(&screen).contains("q quit"));
}

#[test]
fn any_key_closes_help_and_q_or_ctrl_c_quits() {
    let mut screen = screen();
    press(&mut screen, &[Key::Char('?')]);
    assert!(drawn(&screen).contains("switch tables"));
    assert_eq!(press(&mut screen, &[Key::Char('q')]), None);
    assert_eq!(press(&mut screen, &[Key::Char('q')]), Some(Effect::Quit));
    press(&mut screen, &[Key::Char('?')]);
    assert_eq!(press(&mut screen, &[Key::Interrupt]), Some(Effect::Quit));
}
