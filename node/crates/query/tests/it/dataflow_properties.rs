//! Property test with random graphs of views, random changes, steps of the clock, sizes of steps
//! and slices, and crashes. After each round a dataflow must equal its query, whole and in shards,
//! and at the end its state must equal that of a rebuild byte for byte.
//!
//! The cases on RocksDB also have a column of any type, a small budget, and a clock that goes back.
//!
//! `ALLUVIUM_CASES` sets the number of cases, and `ALLUVIUM_SEED` the seed of the first. That alone
//! reruns one case.

mod layers;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use alluvium_dataflow::copies::Dataflows;
use alluvium_query::ErrorKind;
use alluvium_views::dataflow::{Changes, Mutant, Operator, Progress};
use futures::FutureExt;

use crate::dataflow_time::ManualClock;
use crate::dataflow_types::{CARRYING, COMPARING, ColumnType, OTHER_TYPES, TEXT};
use crate::disk_stores::{Disk, SMALL_MEMORY};
use crate::view_properties::Rng;
use crate::world::World;

const CASES: u64 = 240;
const DISK_CASES: u64 = 72;
/// Of this many cases on disk, one has each of [`OTHER_TYPES`], and the rest have text.
const TYPE_CYCLE: u64 = 24;
/// The number of cases within which a mutant must be caught.
const MUTANT_CASES: u64 = 1_000;
/// The number of tests that divide the cases among them.
const SHARDS: u64 = 4;

/// Every relation has the columns `k BIGINT, a BIGINT, t TEXT`, so that operators can be combined
/// freely. The last two sources treat their stream as upserts and deletes.
const SOURCES: &[&str] = &[
    "SELECT k, a, t FROM keyed",
    "SELECT k, a, t FROM s1",
    "SELECT k, a, t FROM s2",
    "SELECT k, a, t FROM (SELECT DISTINCT ON (k) k, a, t FROM s1 ORDER BY k, _offset DESC) AS z \
     WHERE a IS NOT NULL",
    "SELECT k, a, t FROM (SELECT k, a, t, row_number() OVER (PARTITION BY k, t ORDER BY _offset \
     DESC) AS n FROM s2) AS z WHERE n = 1 AND a <> 0",
];

/// Operators over the relations `#x` and `#y`. `{p|q}` stands for one of its alternatives.
const OPERATORS: &[&str] = &[
    "SELECT k, a, t FROM #x WHERE {a > 1|k <> a|t IS NULL OR a % 2 = 0|t < 'c'}",
    "SELECT {a % 3|k} AS k, {k + a|a|coalesce(a, 7)} AS a, {upper(t)|t|'x'} AS t FROM #x",
    "SELECT k, a, t FROM #x {UNION ALL|UNION|EXCEPT|INTERSECT|EXCEPT ALL} SELECT k, a, t FROM #y",
    "SELECT {x.k|y.k|coalesce(x.k, y.k)} AS k, {x.a|y.a|x.a - y.a} AS a, {x.t|y.t} AS t FROM #x \
     {JOIN|LEFT JOIN|RIGHT JOIN|FULL JOIN} #y ON \
     {x.k = y.k|x.k = y.a + 1|x.k = y.k AND x.t = y.t|x.k IS NOT DISTINCT FROM y.k}\
     {|| AND x.a < y.a| AND y.a BETWEEN x.a - 1 AND x.a + 1}",
    "SELECT x.k, y.a, x.t FROM #x {JOIN|LEFT JOIN} #y ON x.a > y.a + 3",
    "SELECT x.k, y.a, x.t FROM #x {JOIN|LEFT JOIN|RIGHT JOIN} #y ON {|x.t = y.t AND }\
     {x.a BETWEEN y.k AND y.a|x.k <= y.a AND y.k < x.a|x.a >= y.k AND (y.a IS NULL OR x.a < y.a)}",
    "SELECT k, a, t FROM #x WHERE to_timestamp(a + 2) {<|<=|>|>=|=} now(){| - INTERVAL '2 seconds'}\
     {|| OR k = 1| AND to_timestamp(k) <= now()}",
    "SELECT k, (count(*) FILTER (WHERE a {<|>=} extract(epoch FROM now())::bigint % 4))::bigint \
     AS a, min(t) AS t FROM #x GROUP BY k",
    "SELECT k, a, t FROM #x WHERE {|NOT }EXISTS (SELECT 1 FROM #y WHERE y.k = x.k\
     {| AND y.a <> x.a}){|| OR a = 2}",
    "SELECT k, a, t FROM #x WHERE a {IN|NOT IN} (SELECT k FROM #y)",
    "SELECT k, (SELECT {max(a)|count(*)} FROM #y{| WHERE y.k = x.k}) AS a, t FROM #x",
    "SELECT k, a, t FROM #x WHERE a {>|=} (SELECT {avg(a) FROM #y|a FROM #y ORDER BY a LIMIT 1})",
    "SELECT k, ({count(*)|sum(a)|min(a)|max(a)|count(DISTINCT a)|sum(DISTINCT a)|avg(a) * 6|\
     sum(a) FILTER (WHERE t <> 'a')|sum(a::float8 / 4) * 4|bit_or(a)|bit_xor(a)|\
     bool_and(a > 0)::int|approx_distinct(t)|floor(var_pop(a) + 0.0001)})::bigint AS a, \
     {min(t)|max(t)|last_value(t ORDER BY a, t)} AS t FROM #x GROUP BY k{|| HAVING count(*) > 1}",
    "SELECT count(t) AS k, {sum(a)::bigint|max(a)} AS a, min(t) AS t FROM #x",
    "SELECT DISTINCT {k|k % 2 AS k}, a, t FROM #x",
    "SELECT DISTINCT ON (t) k, a, t FROM #x ORDER BY t, a {ASC|DESC}, k",
    "SELECT k, a, t FROM #x ORDER BY {a|a DESC|a % 3 NULLS FIRST, a}, k, t LIMIT {1|3|6}{|| OFFSET 2}",
    "SELECT k, n AS a, t FROM (SELECT k, t, {row_number() OVER (PARTITION BY k ORDER BY a, t)|\
     rank() OVER (PARTITION BY k ORDER BY a DESC)|dense_rank() OVER (PARTITION BY t ORDER BY a)|\
     rank() OVER (ORDER BY a)} AS n FROM #x) AS z WHERE n {<= 2|= 1|< 4|> 1}",
    "SELECT k, ({lag(a) OVER (PARTITION BY k ORDER BY a, t)|count(*) OVER (PARTITION BY t)|\
     sum(a) OVER (PARTITION BY k ORDER BY t)|\
     max(a) OVER (ORDER BY k, a, t ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING)})::bigint AS a, t \
     FROM #x",
    "SELECT k, unnest({ARRAY[a, k]|CASE WHEN a > 1 THEN ARRAY[a] END}) AS a, t FROM #x",
];

struct Case<'a> {
    world: &'a World,
    rng: Rng,
    /// The statements so far, for the message of a failure.
    log: Vec<String>,
    views: usize,
    clock: Arc<ManualClock>,
    /// A fault that the view under test has until its first crash.
    mutant: Option<Mutant>,
    /// The database of the state, unless that is in memory.
    disk: Option<Arc<Disk>>,
    /// The type of the column `t`.
    column: ColumnType,
}

impl<'a> Case<'a> {
    fn new(world: &'a World, seed: u64, mutant: Option<Mutant>) -> Case<'a> {
        let log = vec![format!("-- seed {seed}")];
        let rng = Rng::new(seed);
        Case { world, rng, log, views: 0, clock: Arc::default(), mutant, disk: None, column: TEXT }
    }

    fn on_disk(world: &'a World, seed: u64, disk: &Arc<Disk>) -> Case<'a> {
        let column = OTHER_TYPES.get((seed % TYPE_CYCLE) as usize).copied().unwrap_or(TEXT);
        Case { disk: Some(Arc::clone(disk)), column, ..Case::new(world, seed, None) }
    }

    fn operators(&self) -> Vec<&'static str> {
        if self.column.name == TEXT.name {
            OPERATORS.to_vec()
        } else if self.column.is_ordered {
            [CARRYING, COMPARING].concat()
        } else {
            CARRYING.to_vec()
        }
    }

    async fn run(&mut self, sql: String) {
        let outcome = self.world.run(&sql).await.map(drop);
        self.log.push(sql);
        outcome.unwrap_or_else(|error| panic!("{error}\n{}", self.log.join(";\n")));
    }

    /// Creates a view. Returns false if it is refused because the optimizer has found its result to
    /// be constant, as with `WHERE 'x' < 'c'`.
    async fn create_view(&mut self, sql: String) -> bool {
        let outcome = self.world.run(&sql).await.map(drop);
        if outcome.as_ref().is_err_and(|error| error.to_string().contains("reads no events")) {
            return false;
        }
        self.log.push(sql);
        outcome.unwrap_or_else(|error| panic!("{error}\n{}", self.log.join(";\n")));
        true
    }

    /// Returns a query. Some of its parts are created as plain or materialized views.
    async fn relation(&mut self, depth: u64) -> String {
        if depth == 0 {
            // The last source compares `t`.
            let count = SOURCES.len() - usize::from(!self.column.is_ordered);
            return self.rng.pick(&SOURCES[..count]).into();
        }
        let mut text = self.operator();
        for name in ["x", "y"] {
            if !text.contains(&format!("#{name}")) {
                continue;
            }
            let below = self.rng.below(depth);
            let mut input = format!("({})", Box::pin(self.relation(below)).await);
            // The query of the check would read such a view at the real time.
            if self.rng.below(5) == 0 && !input.contains("now()") {
                let (kind, view) =
                    (self.rng.pick(&["", "MATERIALIZED"]), format!("v{}", self.views));
                let sql = format!("CREATE {kind} VIEW {view} AS SELECT * FROM {input} AS z");
                if self.create_view(sql).await {
                    (input, self.views) = (view, self.views + 1);
                }
            }
            text = text.replace(&format!("#{name}"), &format!("{input} AS {name}"));
        }
        text
    }

    /// Returns a random query over `#x`, and perhaps `#y`.
    fn operator(&mut self) -> String {
        let operators = self.operators();
        let mut text = self.rng.pick(&operators).to_owned();
        while let Some((start, end)) = text.find('{').zip(text.find('}')) {
            let choice = self.rng.pick(&Vec::from_iter(text[start + 1..end].split('|'))).to_owned();
            text.replace_range(start..=end, &choice);
        }
        text
    }

    fn row(&mut self) -> String {
        let k = self.rng.pick(&["0", "1", "1", "2", "3", "NULL"]);
        let a = self.rng.pick(&["-2", "0", "1", "2", "2", "3", "5", "NULL"]);
        format!("{k}, {a}, {}", self.rng.pick(&self.column.values))
    }

    async fn change_table(&mut self) {
        let first = self.rng.below(6);
        let rows = Vec::from_iter((first..first + 5).map(|id| format!("({}, {id})", self.row())));
        let conflict = "ON CONFLICT (id) DO UPDATE SET a = excluded.a, t = excluded.t";
        self.run(format!("INSERT INTO keyed VALUES {} {conflict}", rows.join(", "))).await;
        let change = self.rng.pick(&["DELETE FROM keyed", "UPDATE keyed SET k = a, a = k"]);
        let remainder = self.rng.below(3);
        self.run(format!("{change} WHERE id % 3 = {remainder}")).await;
    }

    async fn change(&mut self) {
        let seconds = self.rng.below(3);
        self.clock.pass(seconds as i64);
        self.log.push(format!("-- {seconds} s pass"));
        if self.log.iter().any(|statement| statement.contains("FROM keyed")) {
            self.change_table().await;
        }
        for stream in ["s1", "s2"] {
            let rows: Vec<String> = (0..self.rng.below(9)).map(|_| self.row()).collect();
            if !rows.is_empty() {
                self.run(format!("INSERT INTO {stream} VALUES ({})", rows.join("), ("))).await;
            }
            if self.rng.below(8) == 0 {
                self.world.host.seal(stream).unwrap();
            }
        }
    }

    fn restart(&mut self) {
        let step_events = [1, 2, 5, 100][self.rng.below(4) as usize];
        let slice_bytes = [1, 600, 3_000, usize::MAX][self.rng.below(4) as usize];
        self.restart_with(step_events, slice_bytes, None);
    }

    fn restart_with(&self, step_events: u64, slice_bytes: usize, mutant: Option<Mutant>) {
        // The cache is absent, always full, or large enough.
        let hot_bytes = match step_events {
            1 => 0,
            2 => 24_000,
            _ => 1 << 24,
        };
        self.world.host.restart_dataflows_with(|_| {
            let dataflows = self.dataflows(1 << 30).with_hot_bytes(hot_bytes);
            let dataflows = dataflows.with_step_events(step_events).with_slice_bytes(slice_bytes);
            mutant.into_iter().fold(dataflows, |dataflows, mutant| dataflows.with_mutant(mutant))
        });
    }

    fn dataflows(&self, memory_bytes: usize) -> Dataflows {
        let in_memory = self.world.host.stores();
        let dataflows = match &self.disk {
            Some(disk) => disk.dataflows(in_memory, memory_bytes),
            None => Dataflows::new(in_memory, memory_bytes),
        };
        dataflows.with_clock(self.clock.clone())
    }

    /// Advances the view with a small budget, or with a clock that is then set back.
    async fn disturb(&mut self) {
        match self.rng.below(4) {
            0 | 1 => {
                self.log.push("-- the view advances with a small budget".into());
                let small = self.dataflows(SMALL_MEMORY).with_hot_bytes(SMALL_MEMORY);
                self.world.host.restart_dataflows_with(|_| small);
                if let Err(error) = self.sorted("TABLE v").await {
                    panic!("{error}\n{}", self.log.join(";\n"));
                }
                self.restart();
            }
            2 => {
                self.log.push("-- the clock is far ahead for one read".into());
                self.clock.pass(1_000);
                self.run("TABLE v".into()).await;
                self.clock.pass(-1_000);
            }
            _ => {
                self.log.push("-- the clock is a little behind for one read".into());
                let before = self.sorted("TABLE v").await.unwrap();
                self.clock.pass(-5);
                let after = self.sorted("TABLE v").await.unwrap();
                assert_eq!(after, before, "{}", self.log.join(";\n"));
                self.clock.pass(5);
            }
        }
    }

    async fn sorted(&self, sql: &str) -> Result<Vec<String>, alluvium_query::SqlError> {
        let text = self.world.try_csv(&self.clock.fix(sql), Default::default()).await?;
        let mut rows: Vec<String> = text.lines().skip(1).map(String::from).collect();
        rows.sort();
        Ok(rows)
    }

    async fn create_sources(&mut self) {
        let columns = format!("k BIGINT, a BIGINT, t {}", self.column.name);
        let options = "WITH (partitions = 2)";
        for stream in ["s1", "s2"] {
            self.run(format!("CREATE STREAM {stream} ({columns}) PARTITION BY (k) {options}"))
                .await;
        }
        self.run(format!("CREATE TABLE keyed ({columns}, id BIGINT PRIMARY KEY) {options}")).await;
    }

    /// Returns false if the query itself is not supported, or is constant.
    async fn check(&mut self) -> bool {
        self.create_sources().await;
        self.change_table().await;
        self.change().await;
        let depth = 1 + self.rng.below(3);
        let query = self.relation(depth).await;
        if self.sorted(&query).await.is_err_and(|error| error.kind() == ErrorKind::Unsupported) {
            return false;
        }
        self.restart();
        if self.mutant.is_some() {
            self.restart_with(1_000, usize::MAX, self.mutant);
        }
        let sql = format!("CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS {query}");
        if !self.create_view(sql).await {
            return false;
        }
        let shards = 1 + query.len() % 5;
        let sharded =
            format!("CREATE MATERIALIZED VIEW sharded WITH (shards = {shards}) AS {query}");
        let has_shards = match self.world.run(&sharded).await {
            Err(error) if error.to_string().contains("shards cannot use now()") => false,
            outcome => outcome.map(|_| true).unwrap_or_else(|error| panic!("{error}\n{sharded}")),
        };
        let store = self.world.host.store_of("v");
        for _ in 0..3 {
            let durable = store.contents().clone();
            self.change().await;
            if self.disk.is_some() {
                Box::pin(self.disturb()).await;
            }
            // A crash may come between any two steps, also while work is deferred.
            if self.rng.below(3) == 0 {
                store.contents().writes_left = Some(self.rng.below(12));
                let _may_crash = self.sorted("TABLE v").await;
                store.contents().writes_left = None;
                self.restart();
            }
            let (found, expected) = (self.sorted("TABLE v").await, self.sorted(&query).await);
            let script = self.log.join(";\n");
            let expected = expected.unwrap_or_else(|error| panic!("query: {error}\n{script}"));
            if has_shards {
                let found = self.sorted("TABLE sharded").await.map_err(|error| error.to_string());
                assert_eq!(found.as_ref(), Ok(&expected), "in shards: {script}");
            }
            assert_eq!(found.map_err(|error| error.to_string()), Ok(expected), "{script}");
            // A crash loses the steps that were not flushed.
            if self.rng.below(3) == 0 {
                *store.contents() = durable;
                self.restart();
            }
        }
        self.run("TABLE v".into()).await;
        self.restart_with(1_000, usize::MAX, None);
        if self.rng.below(10) == 0 {
            let audit = self.world.rows("AUDIT VIEW v").await;
            assert!(audit.ends_with(",equal,0,,,\n"), "{audit}{}", self.log.join(";\n"));
        }
        self.run("REBUILD VIEW v".into()).await;
        self.run("TABLE v".into()).await;
        let (kept, rebuilt) = (store.contents(), self.world.host.store_of("v").contents().clone());

        // A view over other views stores its places in their journals. It stores the frontiers of
        // their streams only with its next step.
        let progress = |stored: &Option<Vec<u8>>| {
            let mut progress = Progress::decode(stored.as_ref().unwrap()).unwrap();
            if !progress.links.inputs.is_empty() {
                progress.frontiers.clear();
            }
            progress
        };
        assert_eq!(
            progress(&kept.progress),
            progress(&rebuilt.progress),
            "{}",
            self.log.join(";\n")
        );
        let is_same = kept.entries == rebuilt.entries;
        assert!(is_same, "the states differ:\n{}", self.log.join(";\n"));
        true
    }
}

/// Returns the seeds of `cases` cases, unless the environment names others.
fn seeds(cases: u64) -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let (first, count) = number("ALLUVIUM_SEED").map_or((0, cases), |seed| (seed, 1));
    first..first + number("ALLUVIUM_CASES").unwrap_or(count)
}

async fn check_shard(shard: u64) {
    check_seeds(seeds(CASES).filter(|seed| seed % SHARDS == shard).collect(), None).await;
}

async fn check_seeds(seeds: Vec<u64>, disk: Option<Arc<Disk>>) {
    let (world, mut counts) = (World::new(), [0, 0]);
    for seed in seeds {
        let mut case = match &disk {
            Some(disk) => Case::on_disk(&world, seed, disk),
            None => Case::new(&world, seed, None),
        };
        counts[usize::from(case.check().await)] += 1;
        let views = (0..case.views).rev().map(|view| format!("v{view}"));
        for view in ["v".to_owned(), "sharded".to_owned()].into_iter().chain(views) {
            let kinds = ["MATERIALIZED VIEW", "VIEW"];
            if world.run(&format!("DROP {} IF EXISTS {view}", kinds[0])).await.is_err() {
                case.run(format!("DROP {} {view}", kinds[1])).await;
            }
        }
        world.script("DROP STREAM s1 PURGE; DROP STREAM s2 PURGE; DROP TABLE keyed PURGE").await;
    }
    assert!(20 * counts[0] <= counts[1], "{} of the queries are not supported", counts[0]);
}

#[tokio::test]
async fn dataflows_equal_their_queries_0() {
    check_shard(0).await;
}

#[tokio::test]
async fn dataflows_equal_their_queries_1() {
    check_shard(1).await;
}

#[tokio::test]
async fn dataflows_equal_their_queries_2() {
    check_shard(2).await;
}

#[tokio::test]
async fn dataflows_equal_their_queries_3() {
    check_shard(3).await;
}

#[tokio::test]
async fn dataflows_equal_their_queries_on_rocksdb() {
    check_seeds(seeds(DISK_CASES).collect(), Some(Arc::new(Disk::open()))).await;
}

/// Makes an operator lose the last change of a step that has several.
fn lose_one(is_faulty: bool, output: &mut Changes) {
    let count = output.weights.len();
    if is_faulty && 1 < count {
        output.rows = output.rows.slice(0, count - 1);
        output.weights.pop();
    }
}

/// Makes an operator forget its retractions.
fn never_retract(is_faulty: bool, output: &mut Changes) {
    output.weights.iter_mut().filter(|_| is_faulty).for_each(|weight| *weight = 0.max(*weight));
}

#[tokio::test]
async fn a_mutant_in_each_operator_is_caught() {
    let mutants: [(&str, Mutant); 11] = [
        ("source", |it, output| lose_one(matches!(it, Operator::Source(_)), output)),
        ("upsert", |it, output| never_retract(matches!(it, Operator::Upsert(_)), output)),
        ("filter", |it, output| lose_one(matches!(it, Operator::Filter(_)), output)),
        ("project", |it, output| lose_one(matches!(it, Operator::Project(_)), output)),
        ("union", |it, output| lose_one(matches!(it, Operator::Union), output)),
        ("unnest", |it, output| never_retract(matches!(it, Operator::Unnest(_)), output)),
        ("join", |it, output| never_retract(matches!(it, Operator::Join(_)), output)),
        ("group", |it, output| never_retract(matches!(it, Operator::Group(_)), output)),
        ("window", |it, output| never_retract(matches!(it, Operator::Window(_)), output)),
        ("timer", |it, output| never_retract(matches!(it, Operator::Timer(_)), output)),
        ("band join", |it, output| {
            lose_one(matches!(it, Operator::Join(join) if join.bands.is_some()), output);
        }),
    ];
    'mutants: for (operator, mutant) in mutants {
        for seed in 0..MUTANT_CASES {
            let world = World::new();
            let mut case = Case::new(&world, seed, Some(mutant));
            if AssertUnwindSafe(case.check()).catch_unwind().await.is_err() {
                continue 'mutants;
            }
        }
        panic!("no case detects the mutant of {operator}");
    }
}
