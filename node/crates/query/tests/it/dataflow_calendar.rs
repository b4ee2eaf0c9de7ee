//! Windows of the calendar become final when they end, whatever their length.

use crate::world::World;

/// A zone, a window, its last second, and the time at which it must be final.
/// The clock of a test begins in 1970, and no watermark passes that.
const WINDOWS: [[&str; 4]; 11] = [
    ["UTC", "tumble(at, INTERVAL '1 month')", "1967-02-28 23:59:59", "1967-03-01"],
    ["UTC", "date_trunc('month', at)", "1967-02-28 23:59:59", "1967-03-01"],
    ["UTC", "date_trunc('month', at)", "1968-02-29 23:59:59", "1968-03-01"],
    ["UTC", "date_trunc('month', at)::date", "1967-01-31 23:59:59", "1967-02-01"],
    ["UTC", "date_trunc('quarter', at)", "1967-03-31 23:59:59", "1967-04-01"],
    ["UTC", "date_trunc('year', at)", "1967-12-31 23:59:59", "1968-01-01"],
    ["UTC", "at::date", "1967-05-05 23:59:59", "1967-05-06"],
    ["Asia/Tokyo", "at::date", "1967-05-05 23:59:59", "1967-05-06"],
    ["Asia/Tokyo", "date_trunc('month', at)", "1967-02-28 23:59:59", "1967-03-01"],
    ["America/Chicago", "at::date", "1967-10-29 23:59:59", "1967-10-30 01:00"],
    ["America/Chicago", "date_trunc('month', at)", "1967-10-31 23:59:59", "1967-11-01 01:00"],
];

const QUERIES: [&str; 3] = [
    "SELECT w, n FROM totals",
    "SELECT w, n * rank() OVER (PARTITION BY w ORDER BY n) AS n FROM totals",
    "SELECT a.w, b.n FROM totals a JOIN totals b ON a.w = b.w",
];

#[tokio::test]
async fn a_window_is_final_at_its_end_and_not_before() {
    for [zone, window, last, end] in WINDOWS {
        let window = match (zone, window) {
            ("UTC", _) => window.to_owned(),
            (_, "at::date") => format!("(at AT TIME ZONE '{zone}')::date"),
            _ => window.replace("at)", &format!("at, '{zone}')")),
        };
        for query in QUERIES {
            let world = World::new();
            let script = format!(
                "CREATE STREAM s (at TIMESTAMPTZ) WITH (event_time = 'at', partitions = 1);
                CREATE MATERIALIZED VIEW v WITH (lateness = '0 seconds') AS
                WITH totals AS (SELECT {window} AS w, count(*) AS n FROM s GROUP BY 1)
                {query} EMIT FINAL"
            );
            world.script(&script).await;
            for (time, shown) in [(last, ""), (last, ""), (end, "2\n")] {
                let time = format!("TIMESTAMP '{time}' AT TIME ZONE '{zone}'");
                world.csv(&format!("INSERT INTO s SELECT {time}")).await;
                assert_eq!(world.rows("SELECT n FROM v").await, shown, "{time} {window}: {query}");
            }
        }
    }
}

#[tokio::test]
async fn a_day_is_compared_with_the_one_before_once_it_is_final() {
    let world = World::new();
    world.csv("CREATE STREAM s (at TIMESTAMPTZ) WITH (event_time = 'at', partitions = 1)").await;
    let view = "CREATE MATERIALIZED VIEW v AS SELECT w, n - lag(n) OVER (ORDER BY w) AS more
        FROM (SELECT at::date AS w, count(*) AS n FROM s GROUP BY 1) d EMIT FINAL";
    assert!(world.run(view).await.unwrap().notices.concat().contains("out of order"));
    for day in [1, 2, 2, 3] {
        world.csv(&format!("INSERT INTO s VALUES ('1967-05-0{day} 12:00:00Z')")).await;
    }
    assert_eq!(world.rows("SELECT * FROM v ORDER BY w").await, "1967-05-01,\n1967-05-02,1\n");
}
