//! Folds of hopping windows with many panes, and the views that read their changes.

use alluvium_core::view::Companion;
use alluvium_query::host::CatalogHost;
use alluvium_query::testing::FoldSettings;

use crate::view_properties::Rng;
use crate::world::World;

/// The slide and the size of windows, in minutes.
const HOPS: [(u64, u64); 4] = [(5, 15), (1, 100), (3, 200), (20, 130)];

/// A minute from which on the events have both negative and positive times.
const BEFORE_EPOCH: u64 = 4_140;

const MEASURES: [&str; 2] = [
    "count(*) AS n, sum(x) AS total, min(x) AS least",
    "count(DISTINCT x) AS n, median(x) AS middle, array_agg(x ORDER BY x) AS every",
];

async fn hits(checkpoint_every: usize) -> World {
    let world = World::new();
    world.host.fold_as(FoldSettings { checkpoint_every, rows_max: 7, ..FoldSettings::default() });
    let stream = "CREATE STREAM hits (at TIMESTAMPTZ, page INT, x INT)
        WITH (partitions = 2, event_time = 'at')";
    world.csv(stream).await;
    world
}

/// Appends events in the 400 minutes from `first` on. Page 0 has most of them.
async fn hit(world: &World, rng: &mut Rng, first: u64, count: u64) {
    let rows = (0..count).map(|_| {
        let minute = first + rng.below(400);
        let page = rng.pick(&["0", "0", "0", "0", "1", "NULL"]);
        let at = format!("'1969-12-29Z'::timestamptz + INTERVAL '{minute} minutes'");
        let at = if minute.is_multiple_of(61) { "NULL" } else { &at };
        format!("({at}, {page}, {})", rng.below(9))
    });
    world.csv(&format!("INSERT INTO hits VALUES {}", Vec::from_iter(rows).join(", "))).await;
}

fn query((slide, size): (u64, u64), measures: &str) -> String {
    format!(
        "SELECT hop(at, INTERVAL '{slide} minutes', INTERVAL '{size} minutes') AS start, page, \
         {measures} FROM hits GROUP BY 1, 2"
    )
}

async fn sorted(world: &World, relation: &str) -> String {
    world.rows(&format!("SELECT * FROM {relation} AS r ORDER BY start, page")).await
}

/// Creates the view `reader` over `fold`, and checks that it does not compute the groups again.
async fn create_reader(world: &World) {
    let reader = "CREATE MATERIALIZED VIEW reader WITH (dataflow = true) AS SELECT * FROM fold";
    world.csv(reader).await;
    let plan = world.rows("EXPLAIN VIEW reader").await;
    assert!(plan.contains("changes of fold"), "{plan}");
}

#[tokio::test]
async fn a_fold_and_its_reader_have_the_windows_of_the_query() {
    let mut rng = Rng::new(53);
    for (hop, measures) in HOPS.into_iter().flat_map(|hop| MEASURES.map(|it| (hop, it))) {
        // The reader starts from a checkpoint of all events, of most, or of none.
        for (checkpoint_every, slice_bytes) in [(1, 1), (25, 1), (25, 50_000), (1_000, 1 << 20)] {
            let world = hits(checkpoint_every).await;
            world.host.restart_dataflows_with(|all| all.with_slice_bytes(slice_bytes));
            let query = query(hop, measures);
            world.csv(&format!("CREATE MATERIALIZED VIEW fold AS {query}")).await;
            hit(&world, &mut rng, BEFORE_EPOCH, 90).await;
            world.csv("TABLE fold").await;
            create_reader(&world).await;
            for round in 0..3 {
                let expected = sorted(&world, &format!("({query})")).await;
                let case = format!("round {round}, {checkpoint_every}, {slice_bytes}: {query}");
                assert_eq!(sorted(&world, "fold").await, expected, "{case}");
                assert_eq!(sorted(&world, "reader").await, expected, "{case}");
                hit(&world, &mut rng, BEFORE_EPOCH + 50 * round, 5).await;
            }
        }
    }
}

#[tokio::test]
async fn a_reader_loses_the_long_windows_that_retention_drops() {
    let mut rng = Rng::new(54);
    for (hop, slice_bytes) in HOPS.into_iter().flat_map(|hop| [(hop, 1), (hop, 1 << 20)]) {
        let world = hits(10).await;
        world.host.restart_dataflows_with(|all| all.with_slice_bytes(slice_bytes));
        let query = query(hop, MEASURES[0]);
        let fold = format!("CREATE MATERIALIZED VIEW fold WITH (retention = '5 hours') AS {query}");
        world.csv(&fold).await;
        create_reader(&world).await;
        for first in [0, 100, 130, 700, 3_000] {
            hit(&world, &mut rng, first, 40).await;
            assert_eq!(sorted(&world, "reader").await, sorted(&world, "fold").await, "{query}");
        }
        let old = "SELECT count(*) FROM reader WHERE start < '1969-12-30Z'";
        assert_eq!(world.rows(old).await, "0\n", "{query}");
    }
}

#[tokio::test]
async fn a_window_has_the_same_bits_whichever_others_are_read() {
    let world = hits(30).await;
    let query = query((1, 100), "sum(1 / (x + 0.1)::float8) AS total, stddev(x) AS spread");
    world.csv(&format!("CREATE MATERIALIZED VIEW fold AS {query}")).await;
    hit(&world, &mut Rng::new(55), 0, 300).await;
    let all = "SELECT start, total, spread FROM fold WHERE page = 0 AND start IS NOT NULL";
    let all = world.rows(all).await;
    assert!(400 < all.lines().count(), "{all}");
    for row in all.lines().step_by(13) {
        let (start, _) = row.split_once(',').unwrap();
        let one =
            format!("SELECT start, total, spread FROM fold WHERE page = 0 AND start = '{start}'");
        assert_eq!(world.rows(&one).await.trim_end(), row);
    }
}

#[tokio::test]
async fn windows_that_exceed_a_step_are_not_merged_again_for_each_pane() {
    let world = hits(100_000).await;
    world.host.restart_dataflows(1 << 20, 32_768);
    let query = query((1, 200), "count(*) AS n, count(DISTINCT x) AS kinds");
    world.csv(&format!("CREATE MATERIALIZED VIEW fold AS {query}")).await;
    create_reader(&world).await;
    world.csv("TABLE reader").await;
    let backlog =
        "INSERT INTO hits SELECT '1969-12-29Z'::timestamptz + n / 5 * INTERVAL '1 minute',
        n % 5, n % 7 FROM generate_series(0, 999) AS g (n)";
    world.csv(backlog).await;
    assert_eq!(sorted(&world, "reader").await, sorted(&world, &format!("({query})")).await);

    // There are 2,000 windows, and 200,000 pairs of a window and one of its panes.
    let fold = world.host.views()["fold"].current.id;
    let store = world.host.stores().get(fold.with_companion(Companion::Rows), 0, false);
    let reads = store.contents().reads;
    assert!((2_000..200_000).contains(&reads), "{reads} reads");
}
