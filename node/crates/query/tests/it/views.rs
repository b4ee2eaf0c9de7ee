//! Tests that a view's rows equal the result of its query.

use std::sync::Arc;

use alluvium_formats::print::{Format, to_text};
use alluvium_query::ErrorKind;

use crate::world::World;

async fn sales() -> World {
    let world = World::new();
    world
        .csv(
            "CREATE STREAM sales (id BIGINT NOT NULL, shop TEXT NOT NULL, item TEXT, amount \
             BIGINT, price NUMERIC(10, 2), weight DOUBLE PRECISION, at TIMESTAMP) PARTITION BY \
             (shop) WITH (event_time = at, partitions = 2)",
        )
        .await;
    world
}

async fn sell(world: &World, first: u32, count: u32) {
    let rows: Vec<String> = (first..first + count)
        .map(|n| {
            format!(
                "({n}, 's{}', 'i{}', {}, {}.25, {n} / 4.0, TIMESTAMP '2026-01-01 {:02}:{:02}:00')",
                n % 5,
                n % 3,
                n % 10,
                n % 7,
                n / 60 % 24,
                n % 60
            )
        })
        .collect();
    world.csv(&format!("INSERT INTO sales VALUES {}", rows.join(", "))).await;
}

#[tokio::test]
async fn a_view_is_its_query() {
    let world = sales().await;
    sell(&world, 0, 100).await;
    let queries = [
        "SELECT shop, count(*) AS n, sum(amount) AS total, min(price) AS low, max(price) AS high \
         FROM sales GROUP BY shop",
        "SELECT count(*) AS n, sum(amount) AS total FROM sales",
        "SELECT item, count(*) FILTER (WHERE amount > 5) AS big, avg(amount) AS mean FROM sales \
         WHERE weight < 20 GROUP BY item",
        "SELECT upper(t.s) AS s, sum(t.twice) AS twice FROM (SELECT shop AS s, amount * 2 AS twice \
         FROM sales WHERE item <> 'i0') t GROUP BY upper(t.s) HAVING count(*) > 3",
        "SELECT shop, item, count(*) AS n, rank() OVER (PARTITION BY shop ORDER BY sum(amount) \
         DESC, item) AS place FROM sales GROUP BY shop, item",
        "WITH t AS (SELECT shop, count(*) AS n FROM sales GROUP BY shop) SELECT a.shop, b.shop AS \
         other, a.n - b.n AS more FROM t a JOIN t b ON a.shop < b.shop",
        "SELECT date_bin(INTERVAL '1 hour', at) AS w, count(*) AS n FROM sales GROUP BY 1",
        "SELECT tumble(at, INTERVAL '10 minutes') AS w, shop, max(amount) AS high FROM sales \
         GROUP BY tumble(at, INTERVAL '10 minutes'), shop",
        "SELECT CAST(weight AS INTEGER) AS kilos, count(*) AS n, sum(CAST(price / 2 AS BIGINT)) AS \
         half FROM sales GROUP BY CAST(weight AS INTEGER)",
        "SELECT DISTINCT shop, item FROM sales WHERE amount > 2",
        "SELECT count(*) AS shops FROM (SELECT DISTINCT shop FROM sales)",
        "SELECT n, count(*) AS shops FROM (SELECT shop, count(*) AS n FROM sales GROUP BY shop) \
         GROUP BY n",
        "SELECT _partition, count(*) AS n, max(_offset) AS last FROM sales GROUP BY _partition",
    ];
    for (number, query) in queries.iter().enumerate() {
        world.csv(&format!("CREATE MATERIALIZED VIEW v{number} AS {query}")).await;
    }
    for round in 0..3 {
        for (number, query) in queries.iter().enumerate() {
            let sorted = |text: String| {
                let mut rows: Vec<String> = text.lines().skip(1).map(String::from).collect();
                rows.sort();
                (text.lines().next().map(String::from), rows)
            };
            let expected = sorted(world.csv(query).await);
            let found = sorted(world.csv(&format!("SELECT * FROM v{number}")).await);
            assert_eq!(found, expected, "round {round}: {query}");
        }
        sell(&world, 100 + round * 50, 50).await;
        if round == 1 {
            world.host.seal("sales").unwrap();
            world.host.reopen_views().unwrap();
        }
    }
}

#[tokio::test]
async fn plan_rewrites_apply_inside_views() {
    let world = sales().await;
    sell(&world, 0, 100).await;
    world
        .script(
            "CREATE VIEW large AS SELECT item FROM sales EXCEPT ALL SELECT item FROM sales WHERE \
             amount < 5; CREATE VIEW none AS SELECT (SELECT shop FROM sales WHERE id < 0) AS shop",
        )
        .await;
    assert_eq!(world.rows("SELECT count(*) FROM large").await, "50\n");
    assert_eq!(world.rows("SELECT shop IS NULL FROM none").await, "true\n");
}

#[tokio::test]
async fn a_repeated_query_sees_new_events() {
    let world = sales().await;
    sell(&world, 0, 100).await;
    let by_shop = "SELECT shop, item, count(*) AS n, sum(amount) AS total FROM sales GROUP BY \
                   shop, item";
    world.csv(&format!("CREATE MATERIALIZED VIEW by_shop AS {by_shop}")).await;
    world.csv("CREATE VIEW totals AS SELECT shop, sum(n) AS n FROM by_shop GROUP BY shop").await;
    // Each query runs over the view and over its definition.
    let queries = [
        "SELECT * FROM v ORDER BY n DESC, shop, item LIMIT 4",
        "SELECT shop, n FROM v WHERE shop = 's1' AND n > 1 ORDER BY item",
        "SELECT count(*) FROM v WHERE shop IN ('s0', 's2') AND item IS NOT NULL",
        "SELECT shop, sum(total) AS total FROM v WHERE item >= 'i1' GROUP BY shop ORDER BY shop",
        "SELECT item, rank() OVER (PARTITION BY shop ORDER BY total) AS r FROM v ORDER BY 1, 2",
        "SELECT DISTINCT item FROM v WHERE NOT (shop = 's3') ORDER BY item",
        "SELECT a.shop FROM v a JOIN v b ON a.shop = b.shop AND a.n < b.n ORDER BY 1 LIMIT 3",
        "SELECT n FROM v WHERE n < (SELECT max(n) FROM v) ORDER BY n",
    ];
    let over = |query: &str, table: &str| {
        let from = query.replace("FROM v", &format!("FROM {table}"));
        from.replace("JOIN v", &format!("JOIN {table}"))
    };
    for round in 0..4 {
        for query in queries {
            let expected = world.csv(&over(query, &format!("({by_shop})"))).await;
            for _ in 0..2 {
                let found = world.csv(&over(query, "by_shop")).await;
                assert_eq!(found, expected, "round {round}: {query}");
            }
        }
        let totals = world.csv("SELECT shop, n FROM totals WHERE shop = 's4'").await;
        let expected =
            world.csv("SELECT shop, count(*) AS n FROM sales WHERE shop = 's4' GROUP BY 1");
        assert_eq!(totals, expected.await, "round {round}");
        sell(&world, 100 + round * 50, 50).await;
    }
    // Reuse the name for a different view.
    let sql = "SELECT * FROM by_shop WHERE shop = 's1'";
    assert!(world.csv(sql).await.starts_with("shop,item,n,total\n"));
    world.csv("DROP VIEW totals").await;
    world.csv("DROP MATERIALIZED VIEW by_shop").await;
    assert_eq!(world.run(sql).await.unwrap_err().kind(), ErrorKind::NotFound);
    let query = "SELECT shop, count(*) AS many FROM sales GROUP BY shop";
    world.csv(&format!("CREATE MATERIALIZED VIEW by_shop AS {query}")).await;
    assert_eq!(
        world.csv(sql).await,
        world.csv(&format!("SELECT * FROM ({query}) WHERE shop = 's1'")).await
    );
}

#[tokio::test]
async fn a_view_is_created_shown_described_and_dropped() {
    let world = sales().await;
    let create = "CREATE MATERIALIZED VIEW by_shop WITH (lateness = '1 minute', retention = '2 \
                  days', on_error = park) AS\n SELECT tumble(at, INTERVAL '1 hour') AS hour, shop, \
                  count(*) AS n FROM sales GROUP BY 1, 2 -- all\n EMIT FINAL AFTER '5 minutes';";
    assert_eq!(world.run(create).await.unwrap().tag.to_string(), "CREATE MATERIALIZED VIEW");
    world.csv("CREATE VIEW plain AS SELECT shop, n FROM by_shop WHERE n > 1").await;
    let shown = world.rows("SHOW VIEWS").await;
    assert!(
        shown.starts_with("by_shop,true,sales,2 days,1 minute,5 minutes,park,false,"),
        "{shown}"
    );
    assert!(shown.contains("plain,false,by_shop,,,,,false,"), "{shown}");
    assert_eq!(
        world.csv("DESCRIBE by_shop").await,
        "column_name,data_type,nullable,role\nhour,TIMESTAMP,true,window start\n\
         shop,TEXT,false,group key\nn,BIGINT,false,\n"
    );
    sell(&world, 0, 20).await;
    assert_eq!(world.rows("SELECT sum(n) FROM plain").await, "20\n");
    assert_eq!(
        world
            .rows(
                "SELECT table_name, table_type FROM information_schema.tables WHERE table_schema = \
             'public' ORDER BY 1"
            )
            .await,
        "by_shop,VIEW\nplain,VIEW\nsales,BASE TABLE\n"
    );
    let error = world.run("DROP MATERIALIZED VIEW by_shop").await.unwrap_err();
    assert_eq!(error.to_string(), "\"by_shop\" is read by plain; drop or replace them first");
    let error = world.run("DROP STREAM sales").await.unwrap_err();
    assert_eq!(error.to_string(), "\"sales\" is read by by_shop; drop or replace them first");
    world.csv("DROP VIEW plain").await;
    world.csv("DROP MATERIALIZED VIEW IF EXISTS by_shop").await;
    world.csv("DROP MATERIALIZED VIEW IF EXISTS by_shop").await;
    assert_eq!(world.rows("SHOW VIEWS").await, "");
}

/// Definitions that cannot be maintained and their error messages.
const REFUSED: &[(&str, &str)] = &[
    (
        "SELECT shop, now() AS t, count(*) AS n FROM sales GROUP BY shop",
        "now() is maintained only in a comparison that has the time on one side and columns on the \
         other, such as at > now() - INTERVAL '1 hour' or at + timeout < now(), and in an outer \
         join those of one table: compute other values from the time when you read the view; or \
         use CREATE VIEW (without MATERIALIZED), which computes the query at each read",
    ),
    (
        "SELECT shop, sum(amount * random()) AS r FROM sales GROUP BY shop",
        "random() is not deterministic, so a view that uses it could not be recomputed: let the \
         producer write the value into the event",
    ),
    (
        "SELECT shop, last_value(item) AS last FROM sales GROUP BY shop",
        "last_value without ORDER BY depends on the arrival order of events: write last_value(x \
         ORDER BY …), with columns that uniquely order the events",
    ),
    (
        "SELECT count(*) AS n FROM (SELECT * FROM sales LIMIT 10)",
        "a LIMIT without ORDER BY selects arbitrary rows, so the view would not be deterministic: \
         add an ORDER BY with columns that uniquely order the rows, or apply the LIMIT when you \
         read the view",
    ),
];

#[tokio::test]
async fn refusals_say_why_and_what_to_do() {
    let world = sales().await;
    for (query, expected) in REFUSED.iter().copied() {
        let error = world.run(&format!("CREATE MATERIALIZED VIEW v AS {query}")).await;
        let error = error.expect_err(query);
        assert_eq!(error.to_string(), expected, "{query}");
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{query}");
    }
    assert_eq!(world.rows("SHOW VIEWS").await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_reads_a_stream_and_its_views_at_one_frontier() {
    let world = Arc::new(World::new());
    world
        .script(
            "CREATE STREAM t (k BIGINT); CREATE STREAM differences (d BIGINT); \
         CREATE MATERIALIZED VIEW a AS SELECT k, count(*) AS n FROM t GROUP BY k; \
         CREATE MATERIALIZED VIEW b AS SELECT sum(k) AS n FROM t; \
         CREATE VIEW plain AS SELECT count(*) AS n FROM t; \
         INSERT INTO t VALUES (1)",
        )
        .await;
    let writer = Arc::clone(&world);
    let writer = tokio::spawn(async move {
        loop {
            // A statement that is planned each time does not outrun the reads of the growing tail.
            writer.csv("INSERT INTO t SELECT 1").await;
            tokio::task::yield_now().await;
        }
    });
    let mut frontiers = Vec::new();
    for _ in 0..10 {
        for other in ["SELECT n FROM b", "SELECT count(*) FROM t", "SELECT n FROM plain"] {
            let both = format!("SELECT (SELECT n FROM a WHERE k = 1) AS x, ({other}) AS y");
            let answer = world.run(&both).await.unwrap();
            let [(_, frontier)] = answer.as_of.as_slice() else { panic!("{answer:?}") };
            let end: u64 = frontier.0.values().map(|end| end.0).sum();
            let schema = Arc::clone(&answer.schema);
            let rows = to_text(Format::Csv, &schema, &answer.collect().await.unwrap()).unwrap();
            assert!(rows.ends_with(&format!("\n{end},{end}\n")), "{both} at {end}: {rows}");
            frontiers.push(end);
            world.csv(&format!("INSERT INTO differences SELECT n - ({other}) FROM a")).await;
        }
    }
    writer.abort();
    assert!(frontiers.first() < frontiers.last(), "no events arrived during the reads");
    assert_eq!(world.rows("SELECT count(*), min(d), max(d) FROM differences").await, "30,0,0\n");
}
