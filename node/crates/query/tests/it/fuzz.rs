//! Fuzz target for parsing and planning statements.
//!
//! No statement is executed. Invalid input must produce an error, never a panic, and memory use
//! must stay at the size of a plan, however large a result the statement describes.

use std::sync::Arc;

use alluvium_formats::sql::script::split_statements;
use alluvium_query::host::Freshness;
use alluvium_query::testing::MemHost;
use alluvium_query::{CopyOut, Engine, EngineOptions};
use cluster_fuzz::Target;

const WORLD: [&str; 4] = [
    "CREATE TABLE bikes (id BIGINT PRIMARY KEY, km DOUBLE)",
    "CREATE STREAM rides (id BIGINT, rider VARCHAR, price NUMERIC(9, 2), at TIMESTAMP, tags TEXT[])",
    "INSERT INTO rides VALUES (1, 'ann', 2.50, '2026-01-01 00:00:00', ['a', 'b'])",
    "CREATE MATERIALIZED VIEW best AS SELECT rider, count(*) AS n FROM rides GROUP BY rider",
];

/// Seed statements that cover each statement kind and the main expression forms.
const STATEMENTS: [&str; 36] = [
    "CREATE SECRET s AS 'x'; CREATE SERVER p FOREIGN DATA WRAPPER s3 OPTIONS (url 'a', b SECRET s)",
    "CREATE FOREIGN TABLE f (a INT) SERVER p OPTIONS (path 'a'); DROP SERVER IF EXISTS p CASCADE",
    "IMPORT FOREIGN SCHEMA s EXCEPT (a, b) FROM SERVER p INTO public; PAUSE SINK k",
    "CREATE SOURCE s FROM 'a/*' INTO rides WITH (interval = '1s'); ALTER SERVER p OPTIONS (DROP a)",
    "CREATE SOURCE s FROM SERVER p SCHEMA a LIMIT TO (b) INTO SCHEMA c",
    "ALTER SOURCE s ADD TABLE a.b, c",
    "WAIT FOR SOURCE s LSN '0/1'",
    "AUDIT SOURCE s TABLE b WITH (repair = true)",
    "COPY (SELECT * FROM read_csv('a', header => true)) TO 'b' (FORMAT csv, HEADER)",
    "CREATE TABLE t (a INT, b TEXT, PRIMARY KEY (a, b)); CREATE INDEX i ON t (b DESC); DROP INDEX i",
    "INSERT INTO bikes VALUES (1, $1) ON CONFLICT (id) DO UPDATE SET km = excluded.km RETURNING *",
    "UPDATE bikes b SET km = km + price FROM rides r WHERE r.id = b.id RETURNING b.km",
    "DELETE FROM bikes USING rides WHERE rides.id = bikes.id AND km > $1",
    "SELECT window_end FROM TABLE(HOP(TABLE rides, DESCRIPTOR(at), INTERVAL '1 s', INTERVAL '2 s'))",
    "COPY (SELECT (id) FROM rides) TO STDOUT (FORMAT csv, HEADER, FORCE_QUOTE (id))",
    "COPY rides (id, rider) FROM STDIN WITH DELIMITER '|' NULL AS ''",
    "SELECT rider, sum(price) FILTER (WHERE id > 1) FROM rides GROUP BY rider HAVING count(*) > 2",
    "SELECT id, rank() OVER (PARTITION BY rider ORDER BY price DESC) AS place FROM rides LIMIT 10",
    "WITH x AS (SELECT * FROM rides) SELECT x.id, b.n FROM x JOIN best b ON x.rider = b.rider",
    "SELECT date_trunc('day', at) + INTERVAL '1 day', unnest(tags) FROM rides WHERE tags IS NOT NULL",
    "SELECT CASE WHEN price / 0 > 1 THEN 'a' ELSE repeat('x', 99999999) END FROM rides",
    "SELECT id FROM rides WHERE id IN (SELECT n FROM best) UNION ALL VALUES (1), (-9223372036854775808)",
    "SELECT CAST('12' AS NUMERIC(38, 10)) * 1e300, $1::text || rider FROM rides WHERE rider LIKE 'a%'",
    "INSERT INTO rides (id, rider) SELECT id + 1, rider FROM rides",
    "CREATE STREAM s (a BIGINT NOT NULL) PARTITION BY (a) WITH (partitions = 8, retention = '9 days')",
    "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id, avg(price) FROM rides GROUP BY id",
    "EXPLAIN SELECT count(DISTINCT rider) FROM rides",
    "CREATE USER ann PASSWORD 'x'; GRANT SELECT ON rides TO ann",
    "CREATE POLICY p ON rides TO ann USING (id = 1)",
    "CREATE POLICY p ON rides AS RESTRICTIVE FOR UPDATE USING (id IN (1, 2)) WITH CHECK (0 < id)",
    "SELECT relname FROM pg_catalog.pg_class WHERE relname ~ '^(rides)$'",
    "DESCRIBE rides -- a remark",
    "CREATE SCHEMA s; CREATE TABLE s.t (a INT); CREATE INDEX ON s.t (a); DROP SCHEMA s, u CASCADE",
    "CREATE VIEW alluvium.s.v (a) AS (SELECT t.* FROM \"s.t\", public.rides) WITH DATA",
    "ALTER MATERIALIZED VIEW IF EXISTS best RENAME TO b; REFRESH MATERIALIZED VIEW b",
    "SELECT \"_offset\", E'\\n', $$text$$, /* a /* b */ c */ ARRAY[1, 2][1] FROM public.rides",
];

const WORDS: [&[u8]; 14] = [
    b"SELECT ",
    b" FROM rides ",
    b" WHERE ",
    b" GROUP BY ",
    b" ORDER BY ",
    b"(",
    b")",
    b" AS x ",
    b" AND ",
    b"NULL",
    b" BETWEEN ",
    b"::bigint",
    b"'",
    b"9223372036854775807",
];

#[test]
fn statement() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let host = Arc::new(MemHost::new(dir.path()));
    let engine = Engine::new(host, EngineOptions::new(dir.path().join("temp"))).unwrap();
    for sql in WORLD {
        let answer = runtime.block_on(engine.run(sql, Freshness::Linearizable)).unwrap();
        runtime.block_on(answer.collect()).unwrap();
    }
    let seeds = STATEMENTS.map(|sql| sql.as_bytes().to_vec()).to_vec();
    let target = Target::new("statement", env!("CARGO_MANIFEST_DIR")).words(&WORDS);
    // A plan is much larger than its text, but this limit is far below what executing it could use.
    target.input_bytes_max(1 << 10).heap(4 << 10, 16 << 20).run(seeds, |input| {
        let text = String::from_utf8_lossy(input);
        let Ok(statements) = split_statements(&text) else { return };
        for sql in statements {
            // Success and failure are both acceptable.
            let _ = runtime.block_on(engine.describe(&sql, &[]));
            let _ = (CopyOut::parse(&sql), engine.copy_in(&sql));
        }
    });
}
