//! Pins the fingerprints with which folds, dataflows and tables store their state.
//!
//! `fingerprints.txt` has the cases. A view whose fingerprint changes cannot read its state, and
//! may have history that no log has. Never edit a value to make a test pass: keep the old text in
//! `alluvium_views::fingerprint`, and the old operators of a dataflow.

use std::sync::Arc;

use alluvium_query::EngineOptions;
use alluvium_query::host::CatalogHost;
use alluvium_query::testing::MemStore;
use alluvium_query::views::ViewCompiler;
use alluvium_views::dataflow::Progress;

use crate::world::World;

/// The key of the entry with the fingerprint of the graph.
pub const FINGERPRINT_KEY: [u8; 4] = [0xff, 0xfe, 0, 0];

/// The key of an entry that no operator reads. It goes when the state is discarded.
const MARK_KEY: [u8; 4] = [0xff, 0xfd, 0, 0];

/// Marks the state of a dataflow.
pub fn mark(store: &MemStore) {
    Arc::make_mut(&mut store.contents().entries).insert(MARK_KEY.into(), Vec::new());
}

/// Returns true if the state has not been discarded since it was marked.
pub fn is_marked(store: &MemStore) -> bool {
    store.contents().entries.contains_key(&MARK_KEY[..])
}

/// Leaves the state as a release up to cluster version 10 stores it.
pub fn remove_graph_fingerprint(store: &MemStore) {
    Arc::make_mut(&mut store.contents().entries).remove(&FINGERPRINT_KEY[..]).unwrap();
}

fn progress(store: &MemStore) -> Progress {
    Progress::decode(store.contents().progress.as_ref().unwrap()).unwrap()
}

/// Returns the fingerprint of a fold, or the text and graph fingerprints of a dataflow or table.
async fn fingerprints(world: &World, compiler: &ViewCompiler, name: &str) -> String {
    let (streams, views) = world.host.catalogs();
    if let Some(entry) = views.get(name) {
        let compiled = compiler.compiled(&entry.current, &streams, &views).unwrap();
        if let Some(maintained) = &compiled.maintained {
            return format!("{:016x}", maintained.definition.fingerprint);
        }
    }
    world.csv(&format!("SELECT count(*) FROM {name}")).await;
    let store = world.host.store_of(name);
    let entry = store.contents().entries[&FINGERPRINT_KEY[..]].clone();
    let (&[1], graph) = entry.split_first_chunk().unwrap() else { panic!("another version") };
    let graph = u64::from_le_bytes(graph.try_into().unwrap());
    format!("{:016x} {graph:016x}", progress(&store).fingerprint)
}

#[tokio::test]
async fn fingerprints_keep_their_values() {
    let cases = std::fs::read_to_string("tests/it/fingerprints.txt").unwrap();
    let world = World::new();
    let compiler = ViewCompiler::new(&EngineOptions::new(world.dir.path().join("own"))).unwrap();
    let mut changed = Vec::new();
    let lines = cases.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    for (number, line) in lines.enumerate() {
        let Some((expected, case)) = line.split_once(" | ") else {
            match line.strip_prefix("cluster version ") {
                Some(version) => *world.host.older_version.lock() = version.parse().ok(),
                None => drop(world.csv(line).await),
            }
            continue;
        };
        let name = match case.strip_prefix("TABLE ") {
            Some(table) => table.to_owned(),
            None => {
                world.csv(&format!("CREATE MATERIALIZED VIEW v{number} AS {case}")).await;
                format!("v{number}")
            }
        };
        let found = fingerprints(&world, &compiler, &name).await;
        if found != expected {
            changed.push(format!("{found} | {case}"));
        }
    }
    assert!(changed.is_empty(), "these fingerprints have changed:\n{}", changed.join("\n"));
}

async fn accounts() -> World {
    let world = World::new();
    let script = "CREATE TABLE accounts (id BIGINT PRIMARY KEY, cents BIGINT);
        INSERT INTO accounts VALUES (1, 10), (2, 20);
        CREATE MATERIALIZED VIEW total AS SELECT sum(cents) FROM accounts;
        TABLE accounts; TABLE total";
    world.script(script).await;
    world
}

/// Changes the stored state of the table and of the view, and returns whether each is kept.
async fn is_kept_after(change: impl Fn(&MemStore)) -> [bool; 2] {
    let world = accounts().await;
    let stores = ["accounts", "total"].map(|name| world.host.store_of(name));
    let fingerprints = |store: &Arc<MemStore>| {
        let graph = store.contents().entries[&FINGERPRINT_KEY[..]].clone();
        (progress(store).fingerprint, graph)
    };
    let before = stores.each_ref().map(fingerprints);
    for store in &stores {
        mark(store);
        change(store);
    }
    world.host.restart_dataflows(1 << 30, 1_000);
    world.csv("UPDATE accounts SET cents = 11 WHERE id = 1").await;
    assert_eq!(world.rows("SELECT * FROM accounts ORDER BY id").await, "1,11\n2,20\n");
    assert_eq!(world.rows("TABLE total").await, "31\n");
    assert_eq!(stores.each_ref().map(fingerprints), before);
    stores.map(|store| is_marked(&store))
}

fn reword_plan(store: &MemStore) {
    let reworded = Progress { fingerprint: 1, ..progress(store) };
    store.contents().progress = Some(reworded.encode());
}

#[tokio::test]
async fn state_survives_another_wording_of_its_plan() {
    assert_eq!(is_kept_after(reword_plan).await, [true; 2]);
}

#[tokio::test]
async fn state_of_another_graph_is_discarded() {
    let change = |store: &MemStore| {
        Arc::make_mut(&mut store.contents().entries).get_mut(&FINGERPRINT_KEY[..]).unwrap()[1] ^= 1;
    };
    assert_eq!(is_kept_after(change).await, [false; 2]);
}

#[tokio::test]
async fn state_of_an_older_release_is_known_by_the_text_of_its_plan() {
    assert_eq!(is_kept_after(remove_graph_fingerprint).await, [true; 2]);
    let of_another_plan = |store: &MemStore| {
        remove_graph_fingerprint(store);
        reword_plan(store);
    };
    assert_eq!(is_kept_after(of_another_plan).await, [false; 2]);
}

#[tokio::test]
async fn a_reason_for_quarantine_in_another_wording_goes_with_the_last_row() {
    let world = accounts().await;
    let script = "CREATE MATERIALIZED VIEW shares AS SELECT id, 100 / (cents - 10) FROM accounts;
        TABLE shares";
    world.script(script).await;
    let store = world.host.store_of("shares");
    let reasons = || alluvium_views::dataflow::quarantine(&*store, 10).unwrap();
    {
        let mut contents = store.contents();
        let entries = Arc::make_mut(&mut contents.entries);
        let (mut reason, count) = entries.pop_last().unwrap();
        *reason.last_mut().unwrap() = b'!';
        entries.insert(reason, count);
    }
    assert!(reasons()[0].0.ends_with('!'));
    world.script("DELETE FROM accounts WHERE id = 1; TABLE shares").await;
    assert_eq!(reasons(), []);
}
