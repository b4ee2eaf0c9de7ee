//! Tests of `AUDIT VIEW`, before and after retention deletes events.

use alluvium_core::ids::Offset;
use alluvium_query::testing::{Fold, FoldSettings};

use crate::world::World;

#[tokio::test]
async fn an_audit_reports_damage_and_a_rebuild_repairs_it() {
    let world = World::new();
    world.rides(1, 10).await;
    world
        .csv("CREATE MATERIALIZED VIEW n AS SELECT rider, count(*) AS n FROM rides GROUP BY 1")
        .await;
    let equal = world.rows("AUDIT VIEW n").await;
    assert_eq!(equal.matches(",equal,0,").count(), 3, "{equal}");
    let mut damaged = 0;
    for partition in 0..3 {
        world.host.damage_view("n", partition, |value| {
            if damaged == 0 {
                *value.last_mut().unwrap() ^= 1;
                damaged += 1;
            }
        });
    }
    assert_eq!(damaged, 1);
    let differs = world.rows("AUDIT VIEW n").await;
    assert_eq!(differs.matches(",equal,0,").count(), 2, "{differs}");
    assert_eq!(differs.matches(",differs,").count(), 1, "{differs}");
    world.csv("REBUILD VIEW n").await;
    assert_eq!(world.rows("AUDIT VIEW n").await, equal);
}

#[tokio::test]
async fn an_audit_finds_damage_where_the_events_are_gone() {
    let world = World::new();
    world.rides(1, 10).await;
    world
        .csv("CREATE MATERIALIZED VIEW n AS SELECT rider, count(*) AS n FROM rides GROUP BY rider")
        .await;
    world
        .csv(
            "CREATE MATERIALIZED VIEW s WITH (retention = '1 day') AS SELECT rider, \
             session(started_at, INTERVAL '3 minutes') AS w, count(*) AS n FROM rides GROUP BY 1, \
             2",
        )
        .await;
    let sessions = world.rows("AUDIT VIEW s").await;
    assert!(!sessions.contains(",equal,") && !sessions.contains(",differs,"), "{sessions}");
    assert_eq!(world.rows("AUDIT VIEW n").await.matches(",equal,").count(), 3);
    world.host.retain("rides", Offset(1)).unwrap();
    let equal = world.rows("AUDIT VIEW n").await.matches(",equal,").count();
    let mut damaged = 0;
    for partition in 0..3 {
        world.host.damage_view("n", partition, |value| {
            if damaged == 0 {
                *value.last_mut().unwrap() ^= 1;
                damaged += 1;
            }
        });
    }
    let differs = world.rows("AUDIT VIEW n").await;
    assert_eq!(differs.matches(",differs,").count(), 1, "{differs}");
    assert_eq!(differs.matches(",equal,").count(), equal, "{differs}");
}

#[tokio::test]
async fn an_audit_compares_the_groups_that_have_all_their_events() {
    let world = World::new();
    world.csv("CREATE STREAM t (k TEXT, v BIGINT)").await;
    world
        .csv("CREATE MATERIALIZED VIEW n AS SELECT k, sum(v) AS s, count(*) AS n FROM t GROUP BY k")
        .await;
    world.csv("CREATE MATERIALIZED VIEW s AS SELECT k, sum(v) AS s FROM t GROUP BY k").await;
    world.csv("INSERT INTO t VALUES ('a', 1), ('a', 2), ('b', 3), ('c', 4)").await;
    for view in ["n", "s"] {
        let equal = world.rows(&format!("AUDIT VIEW {view}")).await;
        assert!(equal.contains(",equal,0,"), "{equal}");
    }
    world.host.retain("t", Offset(1)).unwrap();
    let part = world.rows("AUDIT VIEW n").await;
    assert!(part.contains(",equal in part,0,") && part.contains(": 2 of 3 groups"), "{part}");
    let none = world.rows("AUDIT VIEW s").await;
    assert!(none.contains(",not comparable,0,") && none.contains(": 0 of 3 groups"), "{none}");
    // A faulty fold is detected in a group whose events were appended later.
    world.host.fold_as(FoldSettings { fold: Fold::Mutant, ..FoldSettings::default() });
    world.csv("INSERT INTO t VALUES ('d', 5), ('d', 6)").await;
    let differs = world.rows("AUDIT VIEW n").await;
    assert!(differs.contains(",differs,1,(d),(d),"), "{differs}");
}

#[tokio::test]
async fn reads_and_audits_report_quarantined_events() {
    let world = World::new();
    world
        .script(
            "CREATE STREAM t (k TEXT, v BIGINT); CREATE STREAM copies (s BIGINT); \
         CREATE MATERIALIZED VIEW q AS SELECT k, sum(10 / v) AS s FROM t GROUP BY k; \
         INSERT INTO t VALUES ('a', 1)",
        )
        .await;
    let lookup = "SELECT s FROM q WHERE k = 'a'";
    assert!(world.run(lookup).await.unwrap().notices.is_empty());
    world.csv("INSERT INTO t VALUES ('a', 0), ('b', 0)").await;
    for sql in [
        // Its plan is cached by now.
        lookup,
        "SELECT * FROM q a, q b",
        "SELECT * FROM q JOIN t USING (k)",
        "INSERT INTO copies SELECT s FROM q",
        "AUDIT VIEW q",
    ] {
        let notices = world.run(sql).await.unwrap().notices;
        assert_eq!(
            notices,
            ["view \"q\" omits 2 quarantined events; see system.quarantine"],
            "{sql}"
        );
    }
    let audit = world.rows("AUDIT VIEW q").await;
    assert!(audit.contains(",equal except quarantined,0,"), "{audit}");
    assert!(audit.contains("left out: 2; see system.quarantine"), "{audit}");
}
