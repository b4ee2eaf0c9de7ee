//! Tests of view statements and of the example applications' views.

use alluvium_core::ids::Offset;
use alluvium_core::lineage::Edit;
use alluvium_query::ErrorKind;
use alluvium_query::host::Freshness;

use crate::world::World;

async fn refused(world: &World, sql: &str) -> String {
    match world.run(sql).await {
        Ok(_) => panic!("{sql} was not refused"),
        Err(error) => {
            assert_ne!(error.kind(), ErrorKind::Internal, "{sql}: {error}");
            error.to_string()
        }
    }
}

#[tokio::test]
async fn explain_view_says_what_is_maintained_and_why() {
    let world = World::new();
    world.rides(0, 0).await;
    world
        .csv(
            "CREATE MATERIALIZED VIEW busy AS SELECT rider, date_bin(INTERVAL '1 hour', \
             started_at) AS hour, count(*) AS n FROM rides WHERE elapsed_s > 1 GROUP BY 1, 2 \
             HAVING count(*) > 2 ORDER BY n",
        )
        .await;
    let text = world.csv("EXPLAIN VIEW busy").await;
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[0], "operator,how,why");
    let begins = [
        "\"events of rides (rider, elapsed_s, started_at, _appended_at)\",incremental,",
        "filter elapsed_s > 1,incremental,",
        "windows of 3600 s by started_at,incremental,late events change their own window",
        "\"group by rider, date_bin(",
        "aggregate count(*),incremental,",
        "Filter: ",
        "\"Projection: ",
        "Sort: ",
    ];
    assert_eq!(lines.len() - 1, begins.len(), "{text}");
    for (line, begin) in lines[1..].iter().zip(begins) {
        assert!(line.trim_start_matches('"').starts_with(begin.trim_start_matches('"')), "{text}");
    }
    world.csv("CREATE VIEW riders AS SELECT rider FROM busy").await;
    let text = world.rows("EXPLAIN VIEW riders").await;
    assert!(text.starts_with("view busy,at read,its current rows are read\n"), "{text}");
}

/// Invalid statements and their error messages.
const REFUSED: &[(&str, &str)] = &[
    ("CREATE VIEW rides AS SELECT 1", "stream \"rides\" exists already"),
    ("CREATE VIEW n AS SELECT 1", "view \"n\" exists already"),
    (
        "CREATE VIEW top2 AS SELECT * FROM tpo",
        "stream \"tpo\" does not exist; did you mean \"top\"?",
    ),
    ("DROP STREAM n", "\"n\" is a materialized view: use DROP MATERIALIZED VIEW"),
    ("DROP VIEW rides", "\"rides\" is a stream: use DROP STREAM"),
    ("DROP VIEW n", "\"n\" is a materialized view: use DROP MATERIALIZED VIEW"),
    ("DROP MATERIALIZED VIEW top", "\"top\" is not materialized: use DROP VIEW"),
    ("DROP VIEW nope", "view \"nope\" does not exist"),
    ("INSERT INTO n VALUES ('a', 1)", "\"n\" is a view: insert into the streams that it reads"),
    ("REBUILD VIEW top", "\"top\" has no state of its own: it is computed at read time"),
    (
        "CREATE OR REPLACE MATERIALIZED VIEW n AS SELECT rider, sum(ride_id) AS s FROM rides \
         GROUP BY 1",
        "the columns of \"n\" would change, and top reads them; drop or replace the views that \
         read it first",
    ),
    ("CREATE OR REPLACE VIEW n AS SELECT 1", "\"n\" is a materialized view: drop it first"),
    ("CREATE OR REPLACE VIEW top AS SELECT * FROM top", "view \"top\" would read itself"),
    ("CREATE VIEW two AS SELECT rider, rider FROM rides", "have the same name; rename one with AS"),
    (
        "CREATE VIEW s AS SELECT * FROM system.streams",
        "a view can read only streams and views, and \"system.streams\" is neither",
    ),
    (
        "CREATE MATERIALIZED VIEW w WITH (retention = '1 day') AS SELECT count(*) AS n FROM \
        rides",
        "retention is measured from the end of an event-time window, but GROUP BY has none: group \
         by tumble(ts, INTERVAL '1 hour') of the stream's event time, or remove the option",
    ),
    (
        "CREATE MATERIALIZED VIEW w WITH (retension = '1 day') AS SELECT count(*) AS n FROM \
        rides",
        "\"retension\" is not an option of a view; did you mean \"retention\"?; options are \
         retention, lateness, emit_final_after, final_after, idle_after, history, on_error, \
         dataflow, shards, replicas, time_zone, dialect, accept_history_loss",
    ),
    (
        "CREATE MATERIALIZED VIEW w AS SELECT rider, count(*) AS c FROM rides GROUP BY rider \
         LIMIT 3",
        "a LIMIT without ORDER BY selects arbitrary rows, so the view would not be deterministic: \
         add an ORDER BY with columns that uniquely order the rows, or apply the LIMIT when you \
         read the view",
    ),
    ("CREATE MATERIALIZED VIEW w AS SELECT * FROM n LIMIT 3", "a LIMIT without ORDER BY"),
    (
        "CREATE MATERIALIZED VIEW w AS SELECT * FROM n WHERE n IN (SELECT n FROM n b LIMIT 3)",
        "a LIMIT without ORDER BY",
    ),
    (
        "CREATE MATERIALIZED VIEW w AS SELECT rider, row_number() OVER (PARTITION BY count(*)) AS \
         place FROM rides GROUP BY rider",
        "row_number() OVER depends on the order of rows, so without ORDER BY the view would not be \
         deterministic: add an ORDER BY with columns that uniquely order the rows, or apply the \
         function when you read the view",
    ),
    (
        "CREATE MATERIALIZED VIEW w AS SELECT rider, lag(n) OVER () AS before FROM n",
        "lag() OVER depends on the order",
    ),
    (
        "CREATE MATERIALIZED VIEW w AS SELECT rider, sum(n) OVER (ROWS 1 PRECEDING) AS s FROM n",
        "sum() OVER depends on the order",
    ),
    (
        "CREATE MATERIALIZED VIEW w WITH (idle_after = '1 minute') AS SELECT count(*) AS c \
         FROM rides",
        "idle_after decides when windows are final: add EMIT FINAL or final_after",
    ),
    (
        "SUBSCRIBE TO n",
        "SUBSCRIBE returns a stream of changes, not a single result: run it with `alluvium sql` \
         or over the PostgreSQL protocol, or use the Subscribe call",
    ),
];

#[tokio::test]
async fn views_share_the_stream_namespace_and_track_dependants() {
    let world = World::new();
    world.rides(0, 9).await;
    world
        .csv("CREATE MATERIALIZED VIEW n AS SELECT rider, count(*) AS n FROM rides GROUP BY 1")
        .await;
    world.csv("CREATE VIEW top AS SELECT rider FROM n ORDER BY n DESC LIMIT 3").await;
    for (sql, expected) in REFUSED.iter().copied() {
        let found = refused(&world, sql).await;
        assert!(found.contains(expected) || found == expected, "{sql}\n{found}\n{expected}");
    }
    world
        .csv(
            "CREATE OR REPLACE MATERIALIZED VIEW n AS SELECT rider, count(ride_id) AS n FROM \
    rides GROUP BY rider",
        )
        .await;
    world.csv("CREATE MATERIALIZED VIEW IF NOT EXISTS n AS SELECT 1").await;
    world
        .csv(
            "CREATE MATERIALIZED VIEW two AS SELECT rider, count(*) AS c FROM rides GROUP BY \
             rider ORDER BY c DESC, rider LIMIT 2",
        )
        .await;
    world.csv("CREATE MATERIALIZED VIEW one AS SELECT count(*) AS c FROM rides LIMIT 1").await;
    let many = "SELECT rider FROM n WHERE EXISTS (SELECT 1 FROM n b WHERE 2 < b.n LIMIT 1)";
    world.csv(&format!("CREATE MATERIALIZED VIEW many AS {many}")).await;
    world
        .csv(
            "CREATE MATERIALIZED VIEW shares AS SELECT rider, count(*) * 100 / sum(count(*)) OVER \
             () AS share, row_number() OVER (ORDER BY count(*), rider) AS place, rank() OVER () AS \
             r FROM rides GROUP BY rider",
        )
        .await;
    assert_eq!(world.rows("SELECT count(*), max(place), max(r) FROM shares").await, "7,7,1\n");
    assert_eq!(world.rows("SELECT count(*) FROM two").await, "2\n");
    assert_eq!(world.rows("SELECT count(*) FROM one").await, "1\n");
    assert_eq!(world.rows("SELECT count(*) FROM top").await, "3\n");
}

#[tokio::test]
async fn key_lookups_work_and_results_carry_the_frontier() {
    let world = World::new();
    world.rides(1, 12).await;
    world
        .csv(
            "CREATE MATERIALIZED VIEW n AS SELECT rider, elapsed_s > 5 AS long, count(*) AS n FROM \
             rides GROUP BY 1, 2",
        )
        .await;
    let cases = [
        ("SELECT sum(n) FROM n WHERE rider = 'r3'", "6\n"),
        ("SELECT sum(n) FROM n WHERE rider IN ('r3', 'r4', 'nobody')", "12\n"),
        ("SELECT n FROM n WHERE rider = 'r3' AND long", "4\n"),
        ("SELECT count(*) FROM n WHERE rider = NULL", "0\n"),
        (
            "SELECT a.n + b.n FROM n a, n b WHERE a.rider = 'r3' AND b.rider = 'r0' AND a.long \
            AND NOT b.long",
            "6\n",
        ),
    ];
    for (sql, expected) in cases {
        assert_eq!(world.rows(sql).await, expected, "{sql}");
    }
    let answer = world.engine.run("SELECT * FROM n", Freshness::Linearizable).await.unwrap();
    assert_eq!(answer.as_of, [("rides".to_string(), world.host.frontier("rides").unwrap())]);
    let shown = world
        .rows(
            "SELECT view, stream, state, folded + filtered + expired + quarantined = \
                            next_offset AS adds_up FROM system.views",
        )
        .await;
    assert_eq!(shown, "n,rides,serving,true\n".repeat(3));
}

#[tokio::test]
async fn a_failing_event_is_quarantined_or_parks_the_view() {
    let world = World::new();
    world.csv("CREATE STREAM t (k TEXT, v TEXT)").await;
    world.csv("INSERT INTO t VALUES ('a', '1'), ('a', 'x'), ('b', '2'), ('a', '4')").await;
    let query = "SELECT k, sum(CAST(v AS BIGINT)) AS s FROM t GROUP BY k";
    world.csv(&format!("CREATE MATERIALIZED VIEW v AS {query}")).await;
    world.csv(&format!("CREATE MATERIALIZED VIEW p WITH (on_error = 'park') AS {query}")).await;
    assert_eq!(world.rows("SELECT * FROM v ORDER BY k").await, "a,5\nb,2\n");
    let quarantined = world.rows("SELECT view, \"offset\", event FROM system.quarantine").await;
    assert_eq!(quarantined, "v,1,\"{\"\"k\"\":\"\"a\"\",\"\"v\"\":\"\"x\"\"}\"\n");
    assert!(
        refused(&world, "SELECT * FROM p").await.starts_with("view \"p\" is parked at event 1: ")
    );
    world.csv("RESUME VIEW p").await;
    let state =
        world.rows("SELECT state LIKE 'parked: %', next_offset FROM system.views WHERE view = 'p'");
    assert_eq!(state.await, "true,1\n");
    let audit = world.rows("AUDIT VIEW v").await;
    assert!(
        audit.starts_with("0,0,4,2,") && audit.contains(",equal except quarantined,0,,,"),
        "{audit}"
    );
}

/// The views of the example applications that need one maintained aggregate each.
const EXAMPLES: &str =
    "CREATE STREAM efforts (effort_id BIGINT, segment_id BIGINT, athlete_id BIGINT, \
             elapsed_s DOUBLE, started_at TIMESTAMP) PARTITION BY (segment_id) WITH (event_time = \
             'started_at', partitions = 2);
             CREATE MATERIALIZED VIEW best_effort AS
             SELECT segment_id, athlete_id, min(elapsed_s) AS best_s, first_value(effort_id ORDER \
             BY elapsed_s, effort_id) AS effort_id, count(*) AS efforts
             FROM efforts GROUP BY segment_id, athlete_id;
             CREATE MATERIALIZED VIEW leaderboard AS
             SELECT segment_id, athlete_id, best_s, effort_id, rank() OVER (PARTITION BY \
             segment_id ORDER BY best_s) AS place FROM best_effort;
             CREATE MATERIALIZED VIEW leaderboard_year AS
             SELECT segment_id, yr, athlete_id, best_s, rank() OVER (PARTITION BY segment_id, yr \
             ORDER BY best_s) AS place FROM (
               SELECT segment_id, athlete_id, date_trunc('year', started_at) AS yr, min(elapsed_s) \
             AS best_s FROM efforts GROUP BY segment_id, athlete_id, date_trunc('year', \
             started_at)) t;
             CREATE STREAM logs (event_id BIGINT, ts TIMESTAMP, host VARCHAR, service VARCHAR, \
             level VARCHAR, route VARCHAR, status INT, took_ms DOUBLE, trace_id VARCHAR, msg \
             VARCHAR)
               PARTITION BY (service) WITH (event_time = 'ts', retention = '30 days');
             CREATE MATERIALIZED VIEW service_1m AS
             SELECT service, route, date_bin(INTERVAL '1 minute', ts) AS w, count(*) AS n, \
             count(*) FILTER (WHERE status >= 500 OR level = 'ERROR') AS errors, \
             approx_percentile_cont(0.95) WITHIN GROUP (ORDER BY took_ms) AS p95_ms, max(took_ms) \
             AS max_ms
             FROM logs GROUP BY service, route, date_bin(INTERVAL '1 minute', ts);
             CREATE MATERIALIZED VIEW log_template AS
             SELECT service, regexp_replace(msg, '0x[0-9a-f]+|[0-9]+', '<*>', 'g') AS template, \
             count(*) AS n, min(ts) AS first_at, max(ts) AS last_at
             FROM logs GROUP BY service, regexp_replace(msg, '0x[0-9a-f]+|[0-9]+', '<*>', 'g');
             CREATE MATERIALIZED VIEW service_anomaly AS
             SELECT c.service, c.route, c.w, c.n, c.errors, b.n AS n_before, b.errors AS \
             errors_before
             FROM service_1m c JOIN service_1m b ON b.service = c.service AND b.route = c.route \
             AND b.w = c.w - INTERVAL '7 days'
             WHERE c.errors > 3 * b.errors;
             CREATE MATERIALIZED VIEW host_seen AS SELECT host, max(ts) AS last_at, count(*) AS n \
             FROM logs GROUP BY host;
             CREATE MATERIALIZED VIEW trace_session AS SELECT trace_id, session(ts, INTERVAL '30 \
             seconds') AS started, max(ts) AS ended, count(*) AS n, sum(took_ms) AS total_ms FROM \
             logs GROUP BY trace_id, session(ts, INTERVAL '30 seconds');
             CREATE STREAM bus (msg_id VARCHAR, topic VARCHAR, username VARCHAR, change_id \
             VARCHAR, object VARCHAR, state VARCHAR, ts TIMESTAMP) PARTITION BY (object) WITH \
             (event_time = 'ts');
             CREATE MATERIALIZED VIEW object_state AS
             SELECT object, last_value(state ORDER BY ts, msg_id) AS state, last_value(topic ORDER \
             BY ts, msg_id) AS topic, max(ts) AS at, count(*) AS changes FROM bus GROUP BY object;
             CREATE MATERIALIZED VIEW topic_1h AS
             SELECT topic, date_bin(INTERVAL '1 hour', ts) AS w, count(*) AS n, \
             approx_distinct(username) AS users FROM bus GROUP BY topic, date_bin(INTERVAL '1 \
             hour', ts);
             CREATE MATERIALIZED VIEW user_activity AS
             SELECT username, split_part(topic, '.', 4) AS area, count(*) AS n, min(ts) AS \
             first_at, max(ts) AS last_at FROM bus GROUP BY username, split_part(topic, '.', 4);
             CREATE MATERIALIZED VIEW lead_time AS
             SELECT change_id, min(ts) FILTER (WHERE topic LIKE '%.git.merged') AS merged_at, \
             min(ts) FILTER (WHERE topic LIKE '%.deploy.done') AS deployed_at FROM bus GROUP BY \
             change_id";

/// Queries over the example views and their expected results.
const EXAMPLE_QUERIES: &[(&str, &str)] = &[
    (
        "SELECT * FROM leaderboard WHERE segment_id = 2 AND place <= 10 ORDER BY place, \
         athlete_id",
        "2,10,59.0,3,1\n2,11,60.0,2,2\n",
    ),
    (
        "SELECT athlete_id, place FROM leaderboard_year WHERE segment_id = 2 AND yr = \
         TIMESTAMP '2026-01-01' ORDER BY place",
        "11,1\n10,2\n",
    ),
    ("SELECT sum(n), sum(errors) FROM service_1m", "3,1\n"),
    ("SELECT round(max(p95_ms)) FROM service_1m", "9.0\n"),
    ("SELECT template, n FROM log_template ORDER BY n DESC", "took <*> ms,2\nup,1\n"),
    ("SELECT service, n, n_before FROM service_anomaly", "a,2,1\n"),
    (
        "SELECT host FROM host_seen WHERE last_at < now() - INTERVAL '5 minutes' ORDER BY 1",
        "h1\nh2\n",
    ),
    ("SELECT n, total_ms FROM trace_session ORDER BY started", "1,5.0\n2,10.0\n"),
    ("SELECT state, changes FROM object_state", "live,2\n"),
    ("SELECT sum(users) FROM topic_1h", "2\n"),
    ("SELECT username, area FROM user_activity ORDER BY 1", "u1,git\nu2,deploy\n"),
    ("SELECT deployed_at - merged_at > INTERVAL '6 minutes' FROM lead_time", "true\n"),
];

#[tokio::test]
async fn the_statements_of_the_examples() {
    let world = World::new();
    world.script(EXAMPLES).await;
    world
        .csv(
            "INSERT INTO efforts VALUES (1, 2, 10, 61.5, '2026-01-01 10:00:00'), (2, 2, 11, 60, \
             '2026-01-02 10:00:00'), (3, 2, 10, 59, '2025-12-01 10:00:00'), (4, 3, 10, 70, \
             '2026-01-01 11:00:00')",
        )
        .await;
    world
        .csv(
            "INSERT INTO logs VALUES (1, '2026-01-01 10:00:01', 'h1', 'a', 'INFO', '/x', 200, 5, \
             't1', 'took 12 ms'), (2, '2026-01-08 10:00:02', 'h1', 'a', 'ERROR', '/x', 500, 9, \
             't1', 'took 0x1f ms'), (3, '2026-01-08 10:00:20', 'h2', 'a', 'INFO', '/x', 200, 1, \
             't1', 'up')",
        )
        .await;
    world
        .csv(
            "INSERT INTO bus VALUES ('m1', 'org.example.prod.git.merged', 'u1', 'c1', 'o1', 'new', \
             '2026-01-01 10:00:00'), ('m2', 'org.example.prod.deploy.done', 'u2', 'c1', 'o1', \
             'live', '2026-01-01 10:07:00')",
        )
        .await;
    for (sql, expected) in EXAMPLE_QUERIES.iter().copied() {
        assert_eq!(world.rows(sql).await, expected, "{sql}");
    }
}

/// The views of the shop, map and cost examples. Joins of events use non-materialized views.
const MORE_EXAMPLES: &str =
    "CREATE STREAM reviews (review_id BIGINT, product_id BIGINT, stars INT, ts TIMESTAMP);
     CREATE STREAM votes (review_id BIGINT, product_id BIGINT, up BOOLEAN);
     CREATE STREAM order_lines (order_id BIGINT, product_id BIGINT);
     CREATE STREAM traversals (athlete_id BIGINT, edge_id BIGINT, entered_at TIMESTAMP, speed_ms \
     DOUBLE);
     CREATE STREAM usage (resource_id VARCHAR, cloud VARCHAR, region VARCHAR, sku VARCHAR, \
     quantity DOUBLE, ts TIMESTAMP);
     CREATE STREAM scenario (sku VARCHAR, region VARCHAR, unit_price DOUBLE);
     CREATE MATERIALIZED VIEW product_rating AS
     SELECT product_id, count(*) AS n, avg(stars) AS mean, (25 * 3.6 + sum(stars)) / (25 + \
     count(*)) AS score, max(ts) AS last_at FROM reviews GROUP BY product_id;
     CREATE MATERIALIZED VIEW review_votes AS
     SELECT review_id, product_id, count(*) FILTER (WHERE up) AS ups, count(*) AS n FROM votes \
     GROUP BY review_id, product_id;
     CREATE VIEW review_score AS
     SELECT r.product_id, r.review_id, r.stars, v.n, (v.ups + 1.9208) / (v.n + 3.8416) - 1.96 * \
     sqrt(v.ups * (v.n - v.ups) / CAST(v.n AS DOUBLE) + 0.9604) / (v.n + 3.8416) AS wilson
     FROM reviews r JOIN review_votes v ON v.review_id = r.review_id AND v.product_id = \
     r.product_id;
     CREATE VIEW review_rank AS
     SELECT * FROM (SELECT *, row_number() OVER (PARTITION BY product_id ORDER BY wilson DESC, \
     review_id) AS rnk FROM review_score) t WHERE rnk <= 20;
     CREATE MATERIALIZED VIEW bought AS SELECT product_id, count(DISTINCT order_id) AS orders \
     FROM order_lines GROUP BY product_id;
     CREATE MATERIALIZED VIEW edge_popularity AS
     SELECT edge_id, extract(dow FROM entered_at) AS dow, extract(hour FROM entered_at) AS hr, \
     count(*) AS passes, approx_distinct(athlete_id) AS athletes, avg(speed_ms) AS avg_ms FROM \
     traversals GROUP BY edge_id, extract(dow FROM entered_at), extract(hour FROM entered_at);
     CREATE MATERIALIZED VIEW usage_1d AS
     SELECT resource_id, cloud, sku, region, date_trunc('day', ts) AS day, sum(quantity) AS \
     quantity FROM usage GROUP BY resource_id, cloud, sku, region, date_trunc('day', ts);
     INSERT INTO reviews VALUES (1, 3, 5, '2026-01-01 10:00:00'), (2, 3, 4, '2026-01-01 \
     11:00:00'), (3, 4, 1, '2026-01-02 11:00:00');
     INSERT INTO votes VALUES (1, 3, true), (1, 3, false), (2, 3, true);
     INSERT INTO order_lines VALUES (1, 3), (1, 4), (2, 3), (2, 3);
     INSERT INTO traversals VALUES (1, 1, '2026-01-01 10:00:00', 3.5), (2, 1, '2026-01-01 \
     10:10:00', 4.5), (2, 2, '2026-01-01 10:10:00', 4.5);
     INSERT INTO usage VALUES ('r1', 'aws', 'eu', 'vm', 3, '2026-01-01 10:00:00'), ('r1', 'aws', \
     'eu', 'vm', 4, '2026-01-01 11:00:00');
     INSERT INTO scenario VALUES ('vm', 'eu', 2)";

const MORE_EXAMPLE_QUERIES: &[(&str, &str)] = &[
    (
        "SELECT product_id, n, mean, round(score, 3) FROM product_rating ORDER BY 1",
        "3,2,4.5,3.667\n4,1,1.0,3.500\n",
    ),
    ("SELECT review_id, ups, n FROM review_votes ORDER BY 1", "1,1,2\n2,1,1\n"),
    ("SELECT review_id, rnk FROM review_rank ORDER BY rnk", "2,1\n1,2\n"),
    ("SELECT * FROM bought ORDER BY 1", "3,2\n4,1\n"),
    (
        "SELECT edge_id, CAST(dow AS INT), CAST(hr AS INT), passes, athletes, avg_ms FROM \
         edge_popularity ORDER BY 1",
        "1,4,10,2,2,4.0\n2,4,10,1,1,4.5\n",
    ),
    (
        "SELECT u.cloud, sum(u.quantity * s.unit_price) AS scenario_cost FROM usage_1d u JOIN \
         scenario s ON s.sku = u.sku AND s.region = u.region GROUP BY u.cloud",
        "aws,14.0\n",
    ),
];

#[tokio::test]
async fn more_statements_of_the_examples() {
    let world = World::new();
    world.script(MORE_EXAMPLES).await;
    for (sql, expected) in MORE_EXAMPLE_QUERIES.iter().copied() {
        assert_eq!(world.rows(sql).await, expected, "{sql}");
    }
}

/// Returns a world with a view `v` of three events, of which retention has deleted two. They are
/// older than the host's clock, which starts in 1970, so they move the watermark.
async fn with_history(options: &str) -> (World, String) {
    let world = World::new();
    let query = "AS SELECT tumble(at, INTERVAL '1 hour') AS hour, count(*) AS n FROM t GROUP BY 1";
    world
        .script(&format!(
            "CREATE STREAM t (at TIMESTAMP) WITH (event_time = at, retention = '1 day'); \
         CREATE MATERIALIZED VIEW v {options} {query}; \
         INSERT INTO t SELECT TIMESTAMP '1969-01-01 00:00:00' FROM generate_series(1, 3); \
         SELECT * FROM v"
        ))
        .await;
    world.host.retain("t", Offset(2)).unwrap();
    (world, query.into())
}

#[tokio::test]
async fn history_is_guarded_after_the_retention_is_removed() {
    let (world, _) = with_history("").await;
    world.csv("ALTER STREAM t SET (retention = 'forever')").await;
    for statement in ["REBUILD VIEW v", "DELETE FROM t"] {
        let refusal = world.run(statement).await.map(drop).unwrap_err().to_string();
        assert!(refusal.contains("accept_history_loss"), "{refusal}");
    }
}

#[tokio::test]
async fn an_erasure_knows_the_end_of_a_stream_whose_retention_is_removed() {
    let world = World::new();
    world
        .script(
            "CREATE STREAM t (who TEXT) WITH (partitions = 1, retention = '1 day'); \
             CREATE MATERIALIZED VIEW v AS SELECT who, count(*) AS n FROM t GROUP BY who; \
             INSERT INTO t VALUES ('ann'), ('bob'), ('ann'); \
             SELECT * FROM v",
        )
        .await;
    world.host.retain("t", Offset(2)).unwrap();
    world.csv("ALTER STREAM t SET (retention = 'forever')").await;
    assert!(world.run("DELETE FROM t WHERE who = 'ann'").await.is_err());
    let heirs = world.host.proposed_heirs();
    let Edit::Delete { cut, .. } = &heirs[0].edit else { panic!("{heirs:?}") };
    assert_eq!(*cut, world.host.frontier("t").unwrap());
}

#[tokio::test]
async fn history_is_lost_only_with_consent() {
    for replaces in [false, true] {
        let (world, query) = with_history("").await;
        world.csv(&format!("CREATE OR REPLACE MATERIALIZED VIEW v {query}")).await;
        let change = |with: &str| match replaces {
            true => format!("CREATE OR REPLACE MATERIALIZED VIEW v {with} {query}, _partition"),
            false => format!("REBUILD VIEW v {with}"),
        };
        for with in ["", "WITH (accept_history_loss = false)"] {
            let error = world.run(&change(with)).await.unwrap_err().to_string();
            assert!(error.contains("has deleted 2 of the events of \"t\""), "{error}");
            assert!(error.contains("WITH (accept_history_loss = true)"), "{error}");
        }
        assert_eq!(world.rows("SELECT n FROM v").await, "3\n");

        let done = world.run(&change("WITH (accept_history_loss = true)")).await.unwrap();
        assert!(done.notices.concat().contains("has deleted 2 of"), "{:?}", done.notices);
        assert_eq!(world.rows("SELECT n FROM v").await, "1\n");
        // The new generation has nothing to lose.
        assert!(world.run("REBUILD VIEW v").await.unwrap().notices.is_empty());
    }
}

#[tokio::test]
async fn a_window_is_history_until_its_view_has_dropped_it() {
    // The stream's events have expired while the watermark stood still.
    let (world, _) = with_history("WITH (retention = '22 hours', lateness = '1 hour')").await;
    let error = world.run("REBUILD VIEW v").await.unwrap_err().to_string();
    assert!(error.contains("has deleted 2 of"), "{error}");

    world.csv("INSERT INTO t VALUES (TIMESTAMP '1969-01-03 00:00:00')").await;
    assert!(world.run("REBUILD VIEW v").await.unwrap().notices.is_empty());
    assert_eq!(world.rows("SELECT n FROM v").await, "1\n");
}
