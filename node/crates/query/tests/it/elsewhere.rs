//! Partitions that another node reads: the answers stay the same, and what can be done there is.

use std::sync::Arc;

use alluvium_query::testing::MemHost;
use alluvium_query::{Engine, EngineOptions, ErrorKind};

use crate::world::World;

/// `rides` in segments and tails, which are in this node's reach at first.
async fn world() -> World {
    let world = World::new();
    world.rides(3, 20).await;
    world
}

/// From now on another engine reads some of the partitions, with rides in them.
pub fn move_some(world: &World) {
    let options = EngineOptions::new(world.dir.path().join("other"));
    let engine = Engine::new(Arc::<MemHost>::clone(&world.host), options).unwrap();
    world.host.read_elsewhere(engine);
}

const QUESTIONS: [&str; 17] = [
    "SELECT count(*) FROM rides",
    "SELECT * FROM rides ORDER BY ride_id",
    "SELECT _partition, _offset, ride_id FROM rides ORDER BY ride_id LIMIT 20 OFFSET 5",
    "SELECT rider, count(*), sum(elapsed_s), avg(ride_id), min(started_at) FROM rides \
     GROUP BY rider ORDER BY rider",
    "SELECT count(DISTINCT rider), max(rider) FILTER (WHERE ride_id < 9) FROM rides",
    "SELECT rider, count(DISTINCT ride_id / 10) FROM rides GROUP BY rider ORDER BY rider",
    "SELECT ride_id FROM rides WHERE rider LIKE 'r%' AND ride_id % 10 IN (3, 4) ORDER BY ride_id",
    "SELECT CASE WHEN ride_id < 50 THEN 'low' ELSE 'high' END AS half, count(*) FROM rides \
     WHERE started_at >= TIMESTAMP '2026-01-01 00:07:00' GROUP BY half ORDER BY half",
    "SELECT date_trunc('hour', started_at) AS hour, sum(ride_id) FROM rides GROUP BY hour \
     ORDER BY hour",
    "SELECT a.ride_id FROM rides a JOIN rides b ON a.ride_id = b.ride_id + 1 WHERE b.rider = 'r3' \
     ORDER BY a.ride_id",
    "SELECT ride_id, rank() OVER (PARTITION BY rider ORDER BY elapsed_s DESC) AS place FROM rides \
     ORDER BY ride_id",
    "SELECT rider FROM rides EXCEPT SELECT rider FROM rides WHERE ride_id > 2 ORDER BY rider",
    "SELECT rider FROM rides EXCEPT ALL SELECT rider FROM rides WHERE ride_id > 9 ORDER BY rider",
    "SELECT approx_distinct(ride_id), round(stddev(elapsed_s), 6) FROM rides",
    "SELECT ride_id FROM rides WHERE elapsed_s > (SELECT avg(elapsed_s) FROM rides) ORDER BY ride_id",
    "SELECT rider, ride_id % 2 AS odd, count(*) FROM rides GROUP BY ROLLUP (rider, odd) \
     ORDER BY rider, odd",
    "SELECT count(*) FROM rides WHERE ride_id < 0",
];

#[tokio::test]
async fn answers_are_the_same_wherever_events_are() {
    let world = world().await;
    let mut here = Vec::new();
    for sql in QUESTIONS {
        here.push(world.csv(sql).await);
    }
    move_some(&world);
    for (sql, here) in QUESTIONS.iter().zip(here) {
        assert_eq!(world.csv(sql).await, here, "{sql}");
    }
    let plan = world.plan("SELECT * FROM rides").await;
    assert!(plan.contains("ElsewhereExec"), "nothing was elsewhere: {plan}");
}

#[tokio::test]
async fn plans_show_what_is_done_elsewhere() {
    let world = world().await;
    move_some(&world);
    let cases = [
        ("SELECT ride_id FROM rides WHERE elapsed_s > 3", "there=[filter "),
        ("SELECT ride_id FROM rides WHERE rider LIKE '%3'", "there=[filter "),
        ("SELECT rider, sum(ride_id) FROM rides GROUP BY rider", "aggregate [sum("),
        ("SELECT count(*) FROM rides WHERE ride_id > 5", "aggregate [count("),
        ("SELECT ride_id FROM rides ORDER BY elapsed_s DESC LIMIT 3", "first 3"),
        ("SELECT ride_id FROM rides LIMIT 3", "limit 3"),
        // What depends on chance, or on the order of rows, is done here.
        ("SELECT ride_id FROM rides WHERE random() < 0.5", "there=[]"),
        ("SELECT array_agg(ride_id) FROM rides", "there=[]"),
    ];
    for (sql, expected) in cases {
        let plan = world.plan(sql).await;
        assert!(plan.contains("on another node"), "{sql}\n{plan}");
        assert!(plan.contains(expected), "{sql}: {expected}\n{plan}");
    }
    // A list of thousands of values would be sent to each partition.
    let values: Vec<String> = (0..5_000).map(|n| (3 * n).to_string()).collect();
    let sql = format!("SELECT ride_id FROM rides WHERE ride_id IN ({})", values.join(", "));
    let plan = world.plan(&sql).await;
    assert!(plan.contains("there=[]"), "a long list was sent");
    // Every second partition is elsewhere, the first one included.
    let plan = world.plan("SELECT ride_id FROM rides WHERE _partition = 1").await;
    assert!(!plan.contains("ElsewhereExec"), "{plan}");
}

#[tokio::test]
async fn what_is_wrong_with_a_question_is_said_as_if_events_were_here() {
    let world = world().await;
    let sql = "SELECT sum(1000 / (ride_id - 7)) FROM rides";
    let here = world.run(sql).await.unwrap().collect().await.unwrap_err();
    move_some(&world);
    let elsewhere = world.run(sql).await.unwrap().collect().await.unwrap_err();
    assert_eq!(here.kind(), ErrorKind::InvalidArgument);
    assert_eq!(elsewhere.kind(), here.kind(), "{elsewhere}");
}
