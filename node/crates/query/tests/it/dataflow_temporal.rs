//! `JOIN … FOR SYSTEM_TIME AS OF` in dataflows.
//!
//! The property test runs each join as an ordinary query right after its events are appended. The
//! view must have those rows, wherever its steps end and whichever partitions lag.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;

use alluvium_core::ids::Offset;
use alluvium_core::stream::Frontier;
use alluvium_query::ErrorKind::{InvalidArgument, Unsupported};
use alluvium_query::host::{CatalogHost, Freshness, StreamHost, ViewHost};
use alluvium_views::dataflow::Mutant;
use futures::FutureExt;

use crate::disk_stores::{Disk, SMALL_MEMORY};
use crate::tables::compact;
use crate::view_properties::Rng;
use crate::world::World;

const CASES: u64 = 16;

const SCHEMA: &str = "CREATE STREAM orders (id BIGINT, item BIGINT, paid BIGINT)
      PARTITION BY (id) WITH (partitions = 3);
    CREATE TABLE prices (item INT PRIMARY KEY, price BIGINT, shelf BIGINT) WITH (partitions = 2);
    CREATE TABLE shelves (shelf BIGINT PRIMARY KEY, level BIGINT)";

const STREAMS: [&str; 3] = ["orders", "prices", "shelves"];

const CLAUSE: &str = "FOR SYSTEM_TIME AS OF o._appended_at";

/// Joins in which `@` stands for the clause.
const JOINS: [&str; 4] = [
    "SELECT o.id, o.item, p.price FROM orders o JOIN prices @ p ON o.item = p.item",
    "SELECT o.id, p.price FROM orders o LEFT JOIN prices p @ ON p.item = o.item AND paid > price",
    "SELECT o.id, price, level FROM orders o LEFT JOIN prices @ AS p USING (item) \
     JOIN shelves @ USING (shelf) WHERE level <> 1",
    "SELECT o.id, o.item, price FROM (SELECT id, unnest(ARRAY[item, paid]) AS item, _appended_at \
     FROM orders) AS o LEFT JOIN prices @ p ON o.item = p.item",
];

/// Queries in which `#` stands for the first join.
const ABOVE: [&str; 2] = [
    "SELECT item, count(*) AS n, sum(price) AS total, max(price) AS top FROM # AS j GROUP BY item",
    "SELECT j.id, j.price, p.price AS today FROM # AS j JOIN prices p ON j.item = p.item",
];

struct Case {
    world: World,
    /// Every third case runs on RocksDB, where its largest steps have a small budget.
    disk: Option<Disk>,
    rng: Rng,
    mutant: Option<Mutant>,
    order_count: u64,
    /// The rows that each of the joins must have.
    expected: [Vec<String>; JOINS.len()],
    /// For each stream, a frontier that no copy has passed.
    reached: BTreeMap<&'static str, Frontier>,
}

async fn sorted(world: &World, query: &str) -> Vec<String> {
    let mut rows = Vec::from_iter(world.rows(query).await.lines().map(String::from));
    rows.sort();
    rows
}

fn view_names() -> Vec<String> {
    Vec::from_iter((0..JOINS.len() + ABOVE.len()).map(|number| format!("v{number}")))
}

impl Case {
    async fn change_tables(&mut self) {
        let [key, value, shelf] = [5, 6, 3].map(|end| self.rng.below(end));
        let statement = match self.rng.below(6) {
            0 => format!("DELETE FROM prices WHERE item % 3 = {shelf}"),
            1 => "UPDATE prices SET price = (price + 1) % 6".to_owned(),
            2 => format!(
                "INSERT INTO shelves VALUES ({shelf}, {value}) \
                 ON CONFLICT (shelf) DO UPDATE SET level = excluded.level"
            ),
            _ => format!(
                "INSERT INTO prices VALUES ({key}, {value}, {shelf}) \
                 ON CONFLICT (item) DO UPDATE SET price = excluded.price, shelf = excluded.shelf"
            ),
        };
        self.world.csv(&statement).await;
    }

    async fn order(&mut self) {
        let first = self.order_count;
        self.order_count += 1 + self.rng.below(6);
        let mut rows = Vec::new();
        for id in first..self.order_count {
            let item = self.rng.pick(&["0", "1", "1", "2", "3", "4", "NULL", "4294967297"]);
            rows.push(format!("({id}, {item}, {})", self.rng.below(6)));
        }
        self.world.csv(&format!("INSERT INTO orders VALUES {}", rows.join(", "))).await;
        for (join, expected) in JOINS.iter().zip(&mut self.expected) {
            let new = format!("SELECT * FROM ({}) AS z WHERE id >= {first}", join.replace('@', ""));
            expected.extend(sorted(&self.world, &new).await);
            expected.sort();
        }
    }

    fn restart(&mut self) {
        let step_events = [1, 2, 5, 100][self.rng.below(4) as usize];
        let slice_bytes = [1, 600, usize::MAX][self.rng.below(3) as usize];
        self.world.host.restart_dataflows_with(|dataflows| {
            let memory = if step_events == 100 { SMALL_MEMORY } else { 1 << 30 };
            let on_disk = |disk: &Disk| disk.dataflows(self.world.host.stores(), memory);
            let dataflows = self.disk.as_ref().map_or(dataflows, on_disk);
            let dataflows = dataflows.with_step_events(step_events).with_slice_bytes(slice_bytes);
            self.mutant.into_iter().fold(dataflows, |all, mutant| all.with_mutant(mutant))
        });
    }

    /// Advances the copies to a random offset in each partition. One may crash on its way.
    async fn advance_partly(&mut self) {
        for (name, reached) in &mut self.reached {
            for (partition, end) in self.world.host.frontier(name).unwrap().0 {
                let next = reached.0.entry(partition).or_default();
                *next = next.advance(self.rng.below(end.0 - next.0 + 1));
            }
            self.world.host.lag_at(name, reached).unwrap();
        }
        for name in view_names() {
            let view = self.world.host.views()[&name].current.clone();
            let store = self.world.host.store_of(&name);
            let may_crash = self.rng.below(4) == 0;
            store.contents().writes_left = may_crash.then(|| self.rng.below(8));
            let outcome = self.world.engine.maintain(&view, 0).await;
            store.contents().writes_left = None;
            if may_crash {
                self.restart();
            } else {
                outcome.unwrap();
            }
        }
        for name in STREAMS {
            self.world.host.lag_at(name, &Frontier::default()).unwrap();
        }
    }

    async fn compare(&mut self) {
        let names = view_names();
        for (name, expected) in names.iter().zip(&self.expected) {
            assert_eq!(&sorted(&self.world, &format!("TABLE {name}")).await, expected, "{name}");
        }
        for (name, query) in names[JOINS.len()..].iter().zip(ABOVE) {
            let expected = sorted(&self.world, &query.replace('#', "v0")).await;
            assert_eq!(sorted(&self.world, &format!("TABLE {name}")).await, expected, "{name}");
        }
        self.reached = STREAMS.map(|name| (name, self.world.host.frontier(name).unwrap())).into();
    }

    /// Creates the views over tables that may start at a snapshot.
    async fn create_views(&mut self) {
        self.world.script(SCHEMA).await;
        for _ in 0..8 {
            self.change_tables().await;
        }
        if self.rng.below(2) == 0 {
            compact(&self.world, "prices", false).await;
            compact(&self.world, "prices", true).await;
        }
        let above = ABOVE.map(|query| query.replace('#', &format!("({})", JOINS[0])));
        let queries = JOINS.map(String::from).into_iter().chain(above);
        for (name, query) in view_names().into_iter().zip(queries) {
            let query = query.replace('@', CLAUSE);
            self.world.csv(&format!("CREATE MATERIALIZED VIEW {name} AS {query}")).await;
        }
    }
}

async fn check(seed: u64, mutant: Option<Mutant>) {
    let mut case = Case {
        world: World::new(),
        disk: seed.is_multiple_of(3).then(Disk::open),
        rng: Rng::new(seed),
        mutant,
        order_count: 0,
        expected: Default::default(),
        reached: BTreeMap::new(),
    };
    case.create_views().await;
    case.restart();
    case.order().await;
    case.compare().await;
    for _ in 0..40 {
        match case.rng.below(14) {
            0..=4 => case.change_tables().await,
            5..=7 => case.order().await,
            8..=10 => case.advance_partly().await,
            11 => compact(&case.world, "prices", true).await,
            12 => case.world.host.seal(case.rng.pick(&STREAMS)).unwrap(),
            _ => case.compare().await,
        }
    }

    // After a last event no replaced row is left, so the state is that of a copy built in one go.
    case.order().await;
    case.compare().await;
    let world = &case.world;
    world.host.restart_dataflows(1 << 30, 1_000);
    world.csv("TABLE prices").await;

    // Upkeep deletes the rows that a table can lend, and the changes that other views have read.
    let after_upkeep = async |name: &str| {
        let view = world.host.views()[name].current.clone();
        world.engine.maintain(&view, 0).await.unwrap();
        world.host.dataflows().unwrap().trim(view.id).await.unwrap();
        world.host.store_of(name).contents().clone()
    };
    for name in view_names().into_iter().rev() {
        let kept = after_upkeep(&name).await;
        let audit = world.rows(&format!("AUDIT VIEW {name}")).await;
        assert_eq!(audit.split(',').nth(5), Some("equal"), "{name}: {audit}");
        world.script(&format!("REBUILD VIEW {name}; TABLE {name}")).await;
        assert!(kept.entries == after_upkeep(&name).await.entries, "{name}");
    }
}

#[tokio::test]
async fn events_meet_the_rows_of_their_time_wherever_steps_end() {
    let number = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let (first, count) = number("ALLUVIUM_SEED").map_or((0, CASES), |seed| (seed, 1));
    for seed in first..first + number("ALLUVIUM_CASES").unwrap_or(count) {
        let outcome = AssertUnwindSafe(check(seed, None)).catch_unwind().await;
        assert!(outcome.is_ok(), "seed {seed}");
    }
}

#[tokio::test]
async fn a_mutant_of_the_temporal_join_is_caught() {
    let mutant: Mutant = |operator, output| {
        if operator.is_temporal_join() && output.weights.pop().is_some() {
            output.rows = output.rows.slice(0, output.weights.len());
        }
    };
    assert!(AssertUnwindSafe(check(0, Some(mutant))).catch_unwind().await.is_err());
}

const TOTAL: &str = "SELECT count(*) AS n, sum(price) AS total FROM orders \
    JOIN prices FOR SYSTEM_TIME AS OF PROCTIME() USING (item)";

/// Returns one order at the price 10 and one at 20, after which the price has become 40.
async fn two_orders() -> World {
    let world = World::new();
    let script = "CREATE STREAM orders (item INT, at TIMESTAMPTZ);
        CREATE TABLE prices (item INT PRIMARY KEY, price INT);
        INSERT INTO prices VALUES (1, 10); INSERT INTO orders (item) VALUES (1);
        UPDATE prices SET price = 20; INSERT INTO orders (item) VALUES (1);
        UPDATE prices SET price = 40";
    world.script(script).await;
    world
}

/// Compacts the prices as far as the views allow, and returns the start of their log.
async fn compacted_start(world: &World) -> Offset {
    compact(world, "prices", false).await;
    compact(world, "prices", true).await;
    let table = world.host.catalog()["prices"].clone();
    let pins = world.host.pin(&table, &Freshness::Linearizable).await.unwrap();
    pins.iter().map(|pin| pin.start).max().unwrap()
}

#[tokio::test]
async fn neither_events_nor_replaced_rows_stay_in_the_state() {
    let world = two_orders().await;
    world.script(&format!("CREATE MATERIALIZED VIEW v AS {TOTAL}; TABLE v")).await;
    let store = world.host.store_of("v");
    let entry_count = store.contents().entries.len();
    for _ in 0..20 {
        let script = "INSERT INTO orders (item) SELECT 1 FROM generate_series(1, 50);
            UPDATE prices SET price = price + 1;
            INSERT INTO prices VALUES (2, 1); DELETE FROM prices WHERE item = 2";
        world.script(script).await;
    }
    assert_eq!(world.rows("TABLE v").await, "1002,49530\n");
    assert_eq!(store.contents().entries.len(), entry_count);
}

#[tokio::test]
async fn compaction_waits_for_the_events_that_have_met_old_rows() {
    let world = two_orders().await;
    let created = world.run(&format!("CREATE MATERIALIZED VIEW v AS {TOTAL}")).await.unwrap();
    assert!(created.notices[0].contains("keeps replaced and deleted rows"));
    assert_eq!(compacted_start(&world).await, Offset::ZERO);
    world.csv("REBUILD VIEW v").await;
    assert_eq!(world.rows("TABLE v").await, "2,30\n");

    world.host.retain("orders", Offset(2)).unwrap();
    assert_eq!(compacted_start(&world).await, Offset(3));
    world.csv("INSERT INTO orders (item) VALUES (1)").await;
    assert_eq!(world.rows("TABLE v").await, "3,70\n");
}

#[tokio::test]
async fn events_before_the_start_of_a_table_meet_its_oldest_known_rows() {
    let world = two_orders().await;
    assert_eq!(compacted_start(&world).await, Offset(3));
    world.csv("UPDATE prices SET price = 80").await;
    world.csv(&format!("CREATE MATERIALIZED VIEW v AS {TOTAL}")).await;
    assert_eq!(world.rows("TABLE v").await, "2,80\n");
}

#[tokio::test]
async fn what_cannot_be_maintained_is_refused_with_a_remedy() {
    let world = two_orders().await;
    for statement in [TOTAL.to_owned(), format!("CREATE VIEW v AS {TOTAL}")] {
        world.assert_fails(&statement, Unsupported, "only in a materialized view").await;
    }
    for (from, expected) in [
        ("orders o JOIN prices @ p ON o.item = p.price", "by its primary key"),
        ("orders o JOIN prices @ p ON o.item = p.item OR price = 1", "other conditions with AND"),
        ("orders o FULL JOIN prices @ p ON o.item = p.item", "an inner or left join"),
        ("orders o JOIN orders @ p ON o.item = p.item", "a table with a primary key"),
        ("prices o JOIN prices @ p ON o.item = p.item", "must be _appended_at"),
        (
            "orders o JOIN prices q ON o.item = q.item JOIN prices @ p ON o.item = p.item",
            "other joins",
        ),
        ("orders o JOIN prices FOR SYSTEM_TIME AS OF o.at p ON o.item = p.item", "ASOF JOIN"),
    ] {
        let from = from.replace('@', CLAUSE);
        let create = format!("CREATE MATERIALIZED VIEW v AS SELECT o.item FROM {from}");
        world.assert_fails(&create, InvalidArgument, expected).await;
    }
    let sharded = format!("CREATE MATERIALIZED VIEW v WITH (shards = 2) AS {TOTAL}");
    world.assert_fails(&sharded, InvalidArgument, "remove the option shards").await;
    for clause in ["now()", "'2026-01-01'", "PROCTIME()", "o.", ""] {
        let query = format!("SELECT * FROM prices FOR SYSTEM_TIME AS OF {clause}");
        let error = world.run(&query).await.map(drop).unwrap_err();
        assert!(error.to_string().contains("as of a chosen time"), "{query}: {error}");
    }
}
