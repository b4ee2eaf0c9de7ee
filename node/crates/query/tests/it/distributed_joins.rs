//! Tests of distributed joins: the choice of exchange, and agreement with a single node.

use crate::distributed::make_partitions_remote;
use crate::world::World;

/// Creates streams with unmatched, duplicate and null keys. `one` has empty partitions.
async fn world() -> World {
    let world = World::with(|options| options.pulled_events_max = 0);
    let streams = [
        ("big", "k", 4, 0, 400),
        ("twin", "k", 4, 30, 300),
        ("by_text", "t", 4, 20, 300),
        ("thirds", "k", 3, 40, 300),
        ("small", "v", 2, 85, 12),
        ("one", "k", 4, 7, 1),
    ];
    for (name, key, partitions, first, rows) in streams {
        let insert = format!(
            "INSERT INTO {name} SELECT nullif({first} + value % 90, 88), \
             'a text of some length ' || ({first} + value % 50), value FROM range({rows})"
        );
        let create = format!(
            "CREATE STREAM {name} (k BIGINT, t TEXT, v INTEGER NOT NULL) PARTITION BY ({key}) \
             WITH (partitions = {partitions})"
        );
        world.script(&format!("{create}; {insert}")).await;
        world.host.seal(name).unwrap();
        world.csv(&format!("{insert} WHERE value % 5 = 0")).await;
    }
    world
}

fn queries() -> Vec<String> {
    let pairs = ["twin", "by_text", "thirds", "small", "one"].map(|it| [("big", it), (it, "big")]);
    let conditions = [
        "a.k = b.k",
        "a.t = b.t AND a.v < b.v",
        "a.k IS NOT DISTINCT FROM b.k",
        "a.k = b.v + 1 AND a.t <> b.t",
    ];
    let mut all = Vec::new();
    for (a, b) in pairs.concat() {
        all.push(format!("SELECT count(*) FROM {a} WHERE k NOT IN (SELECT k FROM {b})"));
        all.push(format!(
            "SELECT a.t, count(*) FROM {a} a JOIN {b} b USING (k) GROUP BY 1 ORDER BY 1"
        ));
        // An aggregate by the partition key stays in place, and the other input may not.
        let groups = |of| format!("(SELECT k, count(*) AS n FROM {of} GROUP BY k)");
        for kind in ["INNER", "LEFT", "FULL"] {
            let join = format!("{} a {kind} JOIN {} b ON a.k = b.k", groups(a), groups(b));
            all.push(format!("SELECT * FROM {join} ORDER BY 1, 2, 3, 4"));
            let join = format!("{a} a {kind} JOIN {b} b ON a.k = b.k");
            all.push(format!("SELECT b.k, count(*) FROM {join} GROUP BY 1 ORDER BY 1"));
        }
        let both = format!("{} UNION ALL {}", groups(a), groups(b));
        all.push(format!("SELECT k, sum(n) FROM ({both}) GROUP BY k ORDER BY k"));
        for on in conditions {
            for kind in ["INNER", "LEFT", "RIGHT", "FULL"] {
                let join = format!("{a} a {kind} JOIN {b} b ON ({on})");
                all.push(format!("SELECT a.v, b.v, b.t FROM {join} ORDER BY 1, 2"));
                // The nulls that the first join adds are not in the partition that null keys are
                // routed to.
                all.push(format!(
                    "SELECT count(*), sum(a.v), sum(c.v) FROM {join} \
                     LEFT JOIN twin c ON b.k IS NOT DISTINCT FROM c.k"
                ));
            }
            for test in ["EXISTS", "NOT EXISTS", "v < 3 OR EXISTS"] {
                let partners = format!("SELECT 1 FROM {b} b WHERE {on}");
                all.push(format!("SELECT v FROM {a} a WHERE {test} ({partners}) ORDER BY v"));
            }
        }
    }
    all
}

#[tokio::test]
async fn distributed_joins_of_every_type_match_local_ones() {
    let (alone, spread) = (world().await, world().await);
    make_partitions_remote(&spread);
    for sql in queries() {
        assert_eq!(spread.csv(&sql).await, alone.csv(&sql).await, "{sql}");
    }
}

#[tokio::test]
async fn the_exchange_follows_from_the_join_type() {
    let world = world().await;
    make_partitions_remote(&world);
    for (from, broadcasts, shuffles) in [
        ("big JOIN small USING (k)", 1, 0),
        ("big LEFT JOIN small USING (k)", 1, 0),
        // Every node would emit the unmatched rows of a broadcast input.
        ("small LEFT JOIN big USING (k)", 0, 2),
        ("big FULL JOIN thirds USING (k)", 0, 2),
        ("big FULL JOIN twin USING (t)", 0, 2),
        // Equal keys of these streams are on the same node.
        ("big JOIN twin USING (k)", 0, 0),
        ("big FULL JOIN twin USING (k)", 0, 0),
        ("small JOIN big USING (k) JOIN twin ON big.k = twin.k", 1, 0),
        ("big JOIN (SELECT k FROM twin GROUP BY k HAVING count(*) > 1) USING (k)", 0, 0),
        ("big JOIN (SELECT k FROM by_text GROUP BY k HAVING count(*) > 1) USING (k)", 1, 1),
    ] {
        let plan = world.plan(&format!("SELECT sum(big.v) FROM {from}")).await;
        let count = |operator| plan.matches(operator).count();
        let found = (count("NetworkBroadcastExec"), count("NetworkShuffleExec"));
        assert_eq!(found, (broadcasts, shuffles), "{from}\n{plan}");
    }
}

#[tokio::test]
async fn small_inputs_are_broadcast_instead_of_their_join_with_a_large_one() {
    let world = World::with(|options| options.pulled_events_max = 0);
    for (name, columns, rows) in [
        ("sales", "value, value % 10, value % 100", 4_000),
        ("shops", "value, 0, 0", 10),
        ("items", "value, 0, 0", 100),
    ] {
        let script = format!(
            "CREATE STREAM {name} (id BIGINT, shop BIGINT, item BIGINT) PARTITION BY (id) \
             WITH (partitions = 4); INSERT INTO {name} SELECT {columns} FROM range({rows})"
        );
        world.script(&script).await;
        world.host.seal(name).unwrap();
    }
    make_partitions_remote(&world);
    let sql = "SELECT count(*) FROM sales JOIN shops ON sales.shop = shops.id \
               JOIN items ON sales.item = items.id";
    assert_eq!(world.rows(sql).await, "4000\n");

    // The probe side of a join is printed last.
    let plan = world.plan(sql).await;
    assert!(plan.find("stream=items") < plan.find("stream=sales"), "{plan}");
    assert!(plan.find("stream=shops") < plan.find("stream=sales"), "{plan}");
}
