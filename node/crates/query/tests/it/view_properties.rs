//! Property tests with random views over random events. The incrementally folded state must equal a
//! replay byte for byte, for any batching, and must match the result of the query.
//!
//! `ALLUVIUM_SEED` reruns one case, and `ALLUVIUM_CASES` sets the number of cases.

use std::sync::Arc;

use alluvium_formats::columns;
use alluvium_query::host::CatalogHost;
use alluvium_query::testing::{Fold, FoldSettings};
use arrow::array::{
    Array, ArrayRef, AsArray, Float64Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray, make_comparator,
};
use arrow::compute::{SortOptions, cast, concat_batches};
use arrow::datatypes::{DataType, Float64Type};

use crate::world::World;

const CASES: u64 = 1_000;
/// Number of cases that share an engine, because creating one takes longer than a case.
const CASES_PER_WORLD: u64 = 50;

/// An xorshift64* random number generator.
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        Rng(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }

    pub fn below(&mut self, end: u64) -> u64 {
        (self.next() >> 11) % end
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    pub fn pick<'a>(&mut self, list: &[&'a str]) -> &'a str {
        list[usize::try_from(self.below(list.len() as u64)).unwrap()]
    }
}

/// Picks up to `count` distinct elements of a list.
fn some<'a>(rng: &mut Rng, list: &[&'a str], count: u64) -> Vec<&'a str> {
    let mut chosen: Vec<&str> = Vec::new();
    for _ in 0..count {
        let next = rng.pick(list);
        if !chosen.contains(&next) {
            chosen.push(next);
        }
    }
    chosen
}

const PLAIN_GROUPS: [&str; 6] =
    ["shop", "item", "amount % 3", "upper(item)", "coalesce(item, '?') || shop", "price"];
const WINDOWS: [&str; 7] = [
    "date_bin(INTERVAL '1 hour', at)",
    "tumble(at, INTERVAL '10 minutes')",
    "date_trunc('hour', at)",
    "hop(at, INTERVAL '5 minutes', INTERVAL '15 minutes')",
    "hop(at, INTERVAL '10 minutes', INTERVAL '15 minutes')",
    "hop(at, INTERVAL '4 minutes', INTERVAL '50 minutes')",
    "session(at, INTERVAL '3 minutes')",
];
const AGGREGATES: [&str; 41] = [
    "sum(CASE WHEN amount <> 0 THEN 100 / amount END)",
    "count(*)",
    "count(item)",
    "sum(amount)",
    "sum(price)",
    "sum(weight)",
    "avg(amount)",
    "avg(weight)",
    "avg(price)",
    "min(amount)",
    "max(item)",
    "min(price)",
    "max(at)",
    "min(weight)",
    "count(DISTINCT item)",
    "count(DISTINCT amount)",
    "sum(amount) FILTER (WHERE amount > 3)",
    "count(*) FILTER (WHERE item IS NULL)",
    "stddev(amount)",
    "var_pop(amount)",
    "bool_and(amount > 1)",
    "bool_or(amount > 7)",
    "bit_xor(amount)",
    "first_value(item ORDER BY at, id)",
    "last_value(amount ORDER BY at, id)",
    "approx_distinct(item)",
    "approx_distinct(DISTINCT amount)",
    "approx_median(weight)",
    "approx_percentile_cont(price, 0.9)",
    "top_k(item, 2)",
    "histogram(weight, 5, 20)",
    "arg_max(item, id)",
    "arg_min(weight, id)",
    "stddev_pop(weight)",
    "covar_samp(amount, id)",
    "covar_pop(weight, price)",
    "corr(amount, id)",
    "regr_slope(weight, price)",
    "regr_r2(amount, weight)",
    "regr_count(amount, weight)",
    "regr_sxy(weight, weight)",
];
const FILTERS: [&str; 5] =
    ["amount > 2", "item IS NOT NULL", "weight < 30", "shop <> 's1'", "amount % 2 = 0"];

fn view(rng: &mut Rng) -> String {
    let mut groups: Vec<&str> = Vec::new();
    if rng.one_in(2) {
        groups.push(rng.pick(&WINDOWS));
    }
    let count = rng.below(3);
    groups.extend(some(rng, &PLAIN_GROUPS, count));
    let count = 1 + rng.below(4);
    let aggregates = some(rng, &AGGREGATES, count);
    let columns: Vec<String> = groups
        .iter()
        .enumerate()
        .map(|(place, group)| format!("{group} AS g{place}"))
        .chain(aggregates.iter().enumerate().map(|(place, call)| format!("{call} AS a{place}")))
        .collect();
    let mut query = format!("SELECT {} FROM sales", columns.join(", "));
    if rng.one_in(3) {
        query.push_str(&format!(" WHERE {}", rng.pick(&FILTERS)));
    }
    if !groups.is_empty() {
        query.push_str(&format!(" GROUP BY {}", groups.join(", ")));
    }
    if rng.one_in(5) {
        query.push_str(" HAVING count(*) > 1");
    }
    query
}

fn settings(rng: &mut Rng, fold: Fold) -> FoldSettings {
    FoldSettings {
        rows_max: usize::try_from(1 + rng.below(20)).unwrap(),
        checkpoint_every: usize::try_from(1 + rng.below(40)).unwrap(),
        reopens: rng.one_in(2),
        resident_bytes_max: if rng.one_in(2) { 0 } else { 1 << 20 },
        fold,
    }
}

/// Generates unordered events that span two hours. `weight` is in tenths, which doubles round.
fn events(rng: &mut Rng, first: i64, count: u64) -> RecordBatch {
    let mut texts = |names: &[&str], nulls: bool| -> ArrayRef {
        let values = (0..count).map(|_| {
            let name = rng.pick(names);
            if nulls && rng.one_in(6) { None } else { Some(name) }
        });
        Arc::new(values.collect::<StringArray>())
    };
    let shop = texts(&["s0", "s1", "s2"], false);
    let item = texts(&["i0", "i1", "i2", "i3", "größe"], true);
    let mut numbers = |end: u64| -> Vec<i64> {
        (0..count).map(|_| i64::try_from(rng.below(end)).unwrap()).collect()
    };
    let amount = Int64Array::from(numbers(10));
    let price = Float64Array::from_iter_values(numbers(400).into_iter().map(|n| n as f64 / 4.0));
    let weight = Float64Array::from_iter_values(numbers(500).into_iter().map(|n| n as f64 * 0.1));
    let at = numbers(7_200).into_iter().map(|second| 1_767_225_600_000_000 + second * 1_000_000);
    let at = TimestampMicrosecondArray::from_iter_values(at);
    let id = Int64Array::from_iter_values(first..first + i64::try_from(count).unwrap());
    let arrays: [(&str, ArrayRef); 7] = [
        ("id", Arc::new(id)),
        ("shop", shop),
        ("item", item),
        ("amount", Arc::new(amount)),
        ("price", Arc::new(price)),
        ("weight", Arc::new(weight)),
        ("at", Arc::new(at)),
    ];
    RecordBatch::try_from_iter(arrays).unwrap()
}

async fn append(world: &World, batch: &RecordBatch) {
    let stream = Arc::clone(&world.host.catalog()["sales"]);
    let log = columns::log_schema(&stream.definition.schema);
    let arrays = batch.columns().iter().zip(log.fields());
    let arrays = arrays.map(|(array, field)| cast(array, field.data_type()).unwrap()).collect();
    let rows = RecordBatch::try_new(log, arrays).unwrap();
    world.host.append_rows("sales", &rows).unwrap();
}

async fn run_query(world: &World, sql: &str) -> RecordBatch {
    let answer = world.run(sql).await.unwrap_or_else(|error| {
        panic!(
            "{sql}
{error}"
        )
    });
    let schema = Arc::clone(&answer.schema);
    let batches = answer.collect().await.unwrap_or_else(|error| {
        panic!(
            "{sql}
{error}"
        )
    });
    concat_batches(&schema, &batches).unwrap()
}

/// Asserts that two results are equal: doubles to twelve digits, all other values exactly.
fn assert_same(left: &RecordBatch, right: &RecordBatch, context: &str) {
    assert_eq!(
        left.num_rows(),
        right.num_rows(),
        "{context}
{left:?}
{right:?}"
    );
    for column in 0..left.num_columns() {
        let (a, b) = (left.column(column), right.column(column));
        // Next to a DISTINCT aggregate, a query sums decimals in two steps that each add ten
        // digits.
        let b = &match (a.data_type(), b.data_type()) {
            (DataType::Decimal128(_, scale), DataType::Decimal128(_, other)) if scale == other => {
                arrow::compute::cast(b, a.data_type()).unwrap()
            }
            _ => b.clone(),
        };
        assert_eq!(a.data_type(), b.data_type(), "{context}: column {column}");
        for row in 0..left.num_rows() {
            let is_same =
                if a.data_type() == &DataType::Float64 && a.is_valid(row) && b.is_valid(row) {
                    let x = a.as_primitive::<Float64Type>().value(row);
                    let y = b.as_primitive::<Float64Type>().value(row);
                    let size = x.abs().max(y.abs());
                    x == y || (x.is_nan() && y.is_nan()) || (x - y).abs() <= 1e-12 * size
                } else {
                    make_comparator(a, b, SortOptions::default()).unwrap()(row, row).is_eq()
                };
            assert!(
                is_same,
                "{context}: row {row}, column {column}
{left:?}
{right:?}"
            );
        }
    }
}

/// Asserts that the audit passes, and returns the state digest of each partition.
async fn audit(world: &World, context: &str) -> Vec<String> {
    let text = world.rows("AUDIT VIEW v").await;
    let digests = text.lines().map(|line| {
        let cells: Vec<&str> = line.split(',').collect();
        assert_eq!(
            cells[5], "equal",
            "{context}
{text}"
        );
        cells[4].to_string()
    });
    digests.collect()
}

/// Runs one case. `live` is the fold for incoming events. The replay always uses the sound fold.
async fn run_case(world: &World, seed: u64, live: Fold) {
    let mut rng = Rng::new(seed);
    let query = view(&mut rng);
    let context = format!("ALLUVIUM_SEED={seed}: {query}");
    let partitions = 1 + rng.below(3);
    world
        .csv(&format!(
            "CREATE STREAM sales (id BIGINT NOT NULL, shop TEXT NOT NULL, item TEXT, amount \
             BIGINT, price NUMERIC(10, 2), weight DOUBLE PRECISION, at TIMESTAMP) {} WITH \
             (event_time = at, partitions = {partitions})",
            rng.pick(&["", "PARTITION BY (shop)", "PARTITION BY (item)"])
        ))
        .await;
    let steps = 2 + rng.below(5);
    let created_at = rng.below(steps);
    let mut first = 0;
    for step in 0..steps {
        world.host.fold_as(settings(&mut rng, live));
        if step == created_at {
            let create = format!("CREATE MATERIALIZED VIEW v AS {query}");
            world.run(&create).await.unwrap_or_else(|error| {
                panic!(
                    "{context}
{error}"
                )
            });
        }
        let count = rng.below(25);
        append(world, &events(&mut rng, first, count)).await;
        first += i64::try_from(count).unwrap();
        if rng.one_in(3) {
            world.host.seal("sales").unwrap();
        }
        if created_at < step && rng.one_in(3) {
            run_query(world, "SELECT * FROM v").await;
            world.host.reopen_views().unwrap();
        }
    }
    let order: Vec<String> =
        (1..=query.matches(" AS ").count()).map(|place| place.to_string()).collect();
    let order = order.join(", ");
    let live = run_query(world, &format!("SELECT * FROM v ORDER BY {order}")).await;
    let queried = run_query(world, &format!("{query} ORDER BY {order}")).await;
    let quarantined = world.rows("SELECT * FROM system.quarantine LIMIT 1").await;
    assert_eq!(quarantined, "", "{context}");
    assert_same(&live, &queried, &context);
    let digests = audit(world, &context).await;
    world.host.fold_as(settings(&mut rng, Fold::Sound));
    world.csv("REBUILD VIEW v").await;
    assert_eq!(audit(world, &context).await, digests, "replayed: {context}");
    world.csv("DROP MATERIALIZED VIEW v").await;
    world.csv("DROP STREAM sales").await;
}

#[tokio::test]
#[allow(clippy::print_stdout, reason = "the test reports its number of cases")]
async fn live_replayed_and_queried_results_agree() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    if let Some(seed) = number("ALLUVIUM_SEED") {
        run_case(&World::new(), seed, Fold::Sound).await;
        return;
    }
    let cases = number("ALLUVIUM_CASES").unwrap_or(CASES);
    for first in (0..cases).step_by(usize::try_from(CASES_PER_WORLD).unwrap()) {
        let world = World::new();
        for seed in first..cases.min(first + CASES_PER_WORLD) {
            run_case(&world, seed, Fold::Sound).await;
        }
    }
    println!("{cases} cases, seeds 0 to {}", cases.saturating_sub(1));
}

/// The number of cases with a mutant, and the minimum that must fail. The others cannot detect it,
/// because they have no events or only count them.
const MUTANT_CASES: u64 = 20;
const MUTANT_FAILURES_MIN: usize = 10;

#[test]
fn a_broken_live_path_is_caught() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let fails = |seed: &u64| {
        let case =
            || runtime.block_on(async { run_case(&World::new(), *seed, Fold::Mutant).await });
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(case)).is_err()
    };
    let failed: Vec<u64> = (0..MUTANT_CASES).filter(fails).collect();
    assert!(MUTANT_FAILURES_MIN <= failed.len(), "only the seeds {failed:?} fail");
}

const EVENTS: &str =
    "CREATE STREAM e (k TEXT, n BIGINT, at TIMESTAMP) WITH (event_time = at, partitions = 1)";

#[tokio::test]
async fn guarded_expressions_quarantine_nothing() {
    let world = World::new();
    world.csv(EVENTS).await;
    world
        .csv(
            "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS events, \
             sum(10 / n) FILTER (WHERE n <> 0) AS a, sum(CASE WHEN n <> 0 THEN 10 / n END) AS b, \
             max(CAST(k AS INT)) FILTER (WHERE k <> 'x') AS c, \
             sum(coalesce(n, 1 / (n - n))) AS d FROM e",
        )
        .await;
    world
        .csv(
            "CREATE MATERIALIZED VIEW w AS SELECT count(*) AS events FROM (SELECT n FROM e WHERE n \
             <> 0) WHERE 10 / n > 2",
        )
        .await;
    world.csv("INSERT INTO e (k, n) VALUES ('x', 0), ('7', 2), ('x', 5), ('3', 0)").await;
    world.csv("INSERT INTO e (k, n) VALUES ('x', 0)").await;
    assert_eq!(world.rows("SELECT * FROM v").await.trim(), "5,7,7,7,7");
    assert_eq!(world.rows("SELECT * FROM w").await.trim(), "1");
    assert_eq!(world.rows("SELECT * FROM system.quarantine").await, "");
}

#[tokio::test]
async fn an_event_of_2099_expires_no_other() {
    let world = World::new();
    world.csv(EVENTS).await;
    world
        .csv(
            "CREATE MATERIALIZED VIEW v WITH (retention = '7 days') AS SELECT tumble(at, INTERVAL \
             '1 hour') AS hour, count(*) AS events FROM e GROUP BY 1",
        )
        .await;
    world.csv("INSERT INTO e (at) VALUES ('1970-01-01'), ('2099-01-01'), ('1970-01-01')").await;
    assert_eq!(world.rows("SELECT sum(events) FROM v").await.trim(), "3");
}
