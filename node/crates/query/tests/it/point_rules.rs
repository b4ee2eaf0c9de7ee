//! Compares the defaults, checks and generated columns of one-row writes with the planner's.

use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_query::Parameter;
use alluvium_query::testing::plan_cache::has_plain_rules;

use crate::point_statements::compare;
use crate::view_properties::Rng;
use crate::world::World;

/// The columns that a statement sets, each with values that include its extremes.
const GIVEN: [(&str, ColumnType, &[&str]); 10] = [
    ("small", ColumnType::SmallInt, &["0", "1", "-1", "7", "32767", "-32768"]),
    ("n", ColumnType::Integer, &["0", "1", "-1", "3", "13", "2147483647", "-2147483648"]),
    ("big", ColumnType::BigInt, &["0", "-1", "2", "9223372036854775807", "-9223372036854775808"]),
    ("price", ColumnType::Numeric { precision: 6, scale: 2 }, &["0", "0.5", "-1.25", "9999.99"]),
    ("ratio", ColumnType::Double, &["0", "0.5", "1", "-0.25", "1e300"]),
    ("label", ColumnType::Text, &["", "new", "NEW", "paid", "\u{130}\u{df}", "a long label", "a "]),
    ("doc", ColumnType::Jsonb, &["{\"b\": 1,  \"a\": [2]}", "1.50", "{", " null"]),
    ("raw", ColumnType::Bytes, &["", "\\x00", "\\x61ff", "a"]),
    ("opens", ColumnType::Time, &["00:00:00", "08:30:00.5", "23:59:59.999999"]),
    ("span", ColumnType::Interval, &["1 day", "24:00:00", "-1 mon 31 days", "P1DT0.5S"]),
];

/// Further parts of a definition, which need no batch.
const PLAIN: [&str; 40] = [
    "CHECK (n <> 13)",
    "CHECK (n BETWEEN 0 AND 10 OR big < 0)",
    "CHECK (small <= n AND NOT n > big)",
    "CHECK (n IS NOT NULL OR label IS NULL)",
    "CHECK (label IN ('new', 'paid'))",
    "CHECK (label NOT IN ('', 'a', 'b', 'c', 'NEW'))",
    "CHECK (length(label) < 4 AND label >= 'a')",
    "CHECK (price > 0 AND price <= n)",
    "CHECK (ratio >= 0 AND ratio < 1)",
    "CHECK (n + small > big - 1)",
    "CHECK (opens >= '08:00' AND span IS NOT NULL)",
    "CHECK (raw < '\\x61ff')",
    "a INT[] DEFAULT '{1, NULL}', b INTERVAL NOT NULL DEFAULT '1 hour'",
    "g INT GENERATED ALWAYS AS (n / small) STORED",
    "g BIGINT NOT NULL GENERATED ALWAYS AS (big % n) STORED",
    "g SMALLINT GENERATED ALWAYS AS (n * small) STORED CHECK (g <> 0)",
    "g NUMERIC(8, 3) GENERATED ALWAYS AS (price * small + n) STORED",
    "g TEXT GENERATED ALWAYS AS (lower(label)) STORED",
    "g BOOLEAN GENERATED ALWAYS AS (n > 0 AND ratio < 1) STORED",
    "a INT DEFAULT 6 * 7, b JSONB DEFAULT '{\"y\":1, \"x\":2}', c DATE NOT NULL DEFAULT '2026-02-03'",
    "CHECK (label LIKE 'n%')",
    "CHECK (label ~ '^[a-z ]*$' OR doc ->> 'b' = '1')",
    "CHECK (CASE WHEN small = 0 THEN true ELSE n / small < 3 END)",
    "CHECK (coalesce(nullif(trim(label), ''), 'new') <> 'paid')",
    "CHECK (span < INTERVAL '25 hours' OR abs(ratio) * 2 < 1)",
    "CHECK (label <> current_user AND current_setting('app.tenant', true) IS NULL)",
    "CHECK (now() + span > TIMESTAMPTZ '2020-01-01' AND current_date > DATE '2020-01-01')",
    "g NUMERIC(4, 1) GENERATED ALWAYS AS (price / 3) STORED",
    "g TEXT GENERATED ALWAYS AS (upper(label) || n) STORED",
    "g REAL GENERATED ALWAYS AS (ratio * big) STORED",
    "g JSONB GENERATED ALWAYS AS (doc -> 'a') STORED",
    "g UUID GENERATED ALWAYS AS (CASE WHEN 0 < n THEN md5(label) WHEN n < 0 THEN label END) STORED",
    "a TEXT DEFAULT current_user",
    "a BOOLEAN DEFAULT now() > TIMESTAMPTZ '2020-01-01' AND random() < 2",
    "CHECK (localtimestamp > TIMESTAMP '2020-01-01' AND current_time >= TIME '00:00')",
    "g INT[] GENERATED ALWAYS AS (ARRAY[n, small]) STORED",
    "g SMALLINT[] GENERATED ALWAYS AS (ARRAY[n, 1]) STORED",
    "g TEXT[] GENERATED ALWAYS AS (string_to_array(label, ' ')) STORED",
    "a STRUCT<n INT>",
    "a STRUCT<n INT, tags TEXT[]> DEFAULT '{\"n\": 1, \"tags\": [\"a\", null]}'",
];

/// Parts that only an intake evaluates.
const NOT_PLAIN: [&str; 2] = [
    "g NUMERIC(6, 2)[] GENERATED ALWAYS AS (ARRAY[price]) STORED",
    "CHECK (current_setting(label, true) IS NULL)",
];

/// Returns a key, and a random value or null for each of [`GIVEN`].
fn random_row(rng: &mut Rng) -> Vec<Parameter> {
    let key = Parameter { column_type: ColumnType::Integer, text: Some(rng.below(30).to_string()) };
    let values = GIVEN.map(|(_, column_type, values)| {
        // Most documents are valid, so that the other rules apply.
        let values = if column_type == ColumnType::Jsonb && rng.below(4) != 0 {
            &values[..2]
        } else {
            values
        };
        Parameter { column_type, text: (rng.below(6) != 0).then(|| rng.pick(values).to_owned()) }
    });
    [key].into_iter().chain(values).collect()
}

async fn check(kind: &str, part: &str, is_plain: bool, seed: u64) {
    let columns = GIVEN.map(|(name, column_type, _)| format!("{name} {column_type}")).join(", ");
    let key = if kind == "TABLE" { "PRIMARY KEY" } else { "" };
    let create = format!("CREATE {kind} t (id INT {key}, {columns}, {part}) WITH (partitions = 1)");
    let worlds = [World::new(), World::new()];
    for world in &worlds {
        world.script(&create).await;
    }
    assert_eq!(has_plain_rules(&worlds[0].engine, "t"), is_plain, "{create}");

    let names = GIVEN.map(|(name, ..)| name);
    let marks = Vec::from_iter((2..).take(GIVEN.len()).map(|number| format!("${number}")));
    let insert =
        format!("INSERT INTO t (id, {}) VALUES ($1, {})", names.join(", "), marks.join(", "));
    let mut statements = vec![insert];
    if kind == "TABLE" {
        let set =
            Vec::from_iter(names.iter().zip(&marks).map(|(name, to)| format!("{name} = {to}")));
        statements.push(format!("UPDATE t SET {} WHERE id = $1 RETURNING *", set.join(", ")));
    }

    let mut rng = Rng::new(seed);
    let mut hit_count = 0;
    for is_block in [false, true] {
        let engines = worlds.each_ref().map(|world| {
            world.engine.within(is_block.then(|| world.engine.begin()), Arc::default())
        });
        for sql in statements.iter().cycle().take(40) {
            hit_count += usize::from(compare(&engines, sql, &random_row(&mut rng)).await);
        }
        for engine in engines.iter().filter(|_| is_block) {
            engine.commit().await.unwrap();
        }
    }
    let all = "SELECT * FROM t ORDER BY id, _offset";
    assert_eq!(worlds[0].rows(all).await, worlds[1].rows(all).await, "{create}");
    assert_ne!(hit_count, 0, "{create}");
}

#[tokio::test]
async fn the_rules_of_one_row_agree_with_the_planner() {
    let parts =
        PLAIN.map(|part| (part, true)).into_iter().chain(NOT_PLAIN.map(|part| (part, false)));
    for (seed, (part, is_plain)) in (1..).zip(parts) {
        for kind in ["TABLE", "STREAM"] {
            check(kind, part, is_plain, seed).await;
        }
    }
}
