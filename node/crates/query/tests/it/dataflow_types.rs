//! The types that the column `t` has in the property test of dataflows, and operators for them.

/// A type with some of its values.
#[derive(Clone, Copy)]
pub struct ColumnType {
    pub name: &'static str,
    pub values: [&'static str; 4],
    /// True if its values can be compared and sorted.
    pub is_ordered: bool,
}

pub const TEXT: ColumnType = ordered("TEXT", ["'a'", "'b'", "'c'"]);

/// Every type but [`TEXT`].
pub const OTHER_TYPES: [ColumnType; 17] = [
    ordered("BOOLEAN", ["true", "false", "true"]),
    ordered("SMALLINT", ["-32767", "0", "32767"]),
    ordered("INTEGER", ["-1", "0", "2147483647"]),
    ordered("BIGINT", ["-9223372036854775807", "1", "9223372036854775807"]),
    ordered("REAL", ["-1.5", "0.25", "1024.0"]),
    ordered("DOUBLE PRECISION", ["'-Infinity'::float8", "0.1::float8", "1e300::float8"]),
    ordered("NUMERIC(20, 4)", ["-0.0001", "1.5", "12345.6789"]),
    ordered("BYTEA", ["X'00'", "X'00ff'", "X'ff'"]),
    ordered("DATE", ["'1969-12-31'", "'1970-01-01'", "'2026-02-03'"]),
    ordered("TIME", ["'00:00:00'", "'12:34:56.789'", "'23:59:59.999999'"]),
    ordered(
        "TIMESTAMP",
        ["'1969-12-31 23:59:59'", "'2026-02-03 04:05:06'", "'2026-02-03 04:05:06.000001'"],
    ),
    ordered(
        "TIMESTAMPTZ",
        ["'1969-12-31T23:59:59Z'", "'2026-02-03T04:05:06+02:00'", "'2026-02-03T02:05:06Z'"],
    ),
    ordered("INTERVAL", ["'1 hour'", "'2 days'", "'3 months'"]),
    ordered(
        "UUID",
        [
            "'00000000-0000-0000-0000-000000000000'",
            "'6ba7b810-9dad-11d1-80b4-00c04fd430c8'",
            "'ffffffff-ffff-ffff-ffff-ffffffffffff'",
        ],
    ),
    unordered("JSON", ["'{\"a\": [1, null]}'", "'[]'", "'7'"]),
    unordered("BIGINT[]", ["ARRAY[1]", "ARRAY[1, NULL, 3]", "ARRAY[1, 2]"]),
    unordered(
        "STRUCT<p BIGINT, q TEXT>",
        [
            "named_struct('p', 1, 'q', 'a')",
            "named_struct('p', 1, 'q', '')",
            "named_struct('p', NULL::bigint, 'q', 'b')",
        ],
    ),
];

/// Operators that store `t` and pass it on, in the notation of the property test.
pub const CARRYING: &[&str] = &[
    "SELECT k, a, t FROM #x WHERE {a > 1|t IS NULL OR a % 2 = 0|to_timestamp(a + 2) > now()}",
    "SELECT k, a, t FROM #x UNION ALL SELECT k, a, t FROM #y",
    "SELECT x.k, y.a, {x.t|y.t} AS t FROM #x {JOIN|LEFT JOIN|FULL JOIN} #y ON x.k = y.k\
     {|| AND y.a BETWEEN x.a - 1 AND x.a + 1}",
    "SELECT k, a, t FROM #x WHERE {|NOT }EXISTS (SELECT 1 FROM #y WHERE y.k = x.k)",
    "SELECT k, n AS a, t FROM (SELECT k, t, rank() OVER (PARTITION BY k ORDER BY a) AS n FROM #x) \
     AS z WHERE n <= 2",
    "SELECT k, count(t) OVER (PARTITION BY k) AS a, t FROM #x",
    "SELECT k, unnest(ARRAY[a, k]) AS a, t FROM #x",
];

/// Operators that compare or sort `t`.
pub const COMPARING: &[&str] = &[
    "SELECT k, a, t FROM #x {UNION|EXCEPT|INTERSECT} SELECT k, a, t FROM #y",
    "SELECT x.k, y.a, x.t FROM #x {JOIN|LEFT JOIN} #y ON {x.t = y.t|x.k = y.k AND x.t < y.t}",
    "SELECT count(*) AS k, max(a) AS a, t FROM #x GROUP BY t",
    "SELECT k, a, t FROM #x ORDER BY t {ASC|DESC}, k, a LIMIT 3",
    // DataFusion refuses the default RANGE frame for some types. A rank ignores its frame.
    "SELECT k, n AS a, t FROM (SELECT k, t, rank() OVER (PARTITION BY k ORDER BY t DESC \
     ROWS UNBOUNDED PRECEDING) AS n FROM #x) AS z WHERE n <= 2",
    "SELECT k, a, lag(t) OVER (PARTITION BY k ORDER BY a, t) AS t FROM #x",
];

const fn ordered(name: &'static str, values: [&'static str; 3]) -> ColumnType {
    ColumnType { name, values: [values[0], values[1], values[2], "NULL"], is_ordered: true }
}

const fn unordered(name: &'static str, values: [&'static str; 3]) -> ColumnType {
    ColumnType { is_ordered: false, ..ordered(name, values) }
}
