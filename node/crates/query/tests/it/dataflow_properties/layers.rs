//! Random layers of views over folds, dataflows, shards, streams and a table. Each copy advances,
//! crashes and is trimmed by itself, and the lowest views are replaced. Every view must equal its
//! query over the events, also when one statement reads it together with them.

use std::panic::AssertUnwindSafe;

use alluvium_dataflow::copies::CopyStatus;
use alluvium_query::host::{CatalogHost, ViewHost};
use alluvium_query::testing::FoldSettings;
use alluvium_views::dataflow::{Mutant, Operator};
use futures::FutureExt;

use super::{Case, MUTANT_CASES, SOURCES, never_retract, seeds};
use crate::world::World;

const CASES: u64 = 32;
const LOWEST: usize = 2;

const FOLDS: &[&str] = &[
    "SELECT k, count(*) AS a, min(t) AS t FROM s1 GROUP BY k",
    "SELECT count(DISTINCT k) AS k, max(a) AS a, t FROM s2 GROUP BY t HAVING count(*) % 3 <> 0",
    "SELECT count(*) AS k, min(a) AS a, max(t) AS t FROM s2",
    "SELECT count(*) AS k, a, t FROM s1 GROUP BY a, t ORDER BY 1 DESC, 2, 3 LIMIT 3",
    "SELECT k, rank() OVER (ORDER BY count(*) DESC) AS a, t FROM s1 GROUP BY k, t",
    "SELECT k, a, t FROM keyed",
];

struct Layers<'a> {
    case: Case<'a>,
    /// The query of each view. `@n` stands for the view with that number.
    queries: Vec<String>,
}

impl Layers<'_> {
    /// Returns a query with the views in it replaced by their queries.
    fn expanded(&self, query: &str) -> String {
        let views = self.queries.iter().enumerate().rev();
        views.fold(query.to_owned(), |text, (view, own)| {
            text.replace(&format!("@{view}"), &format!("({own})"))
        })
    }

    async fn define_lowest(&mut self, view: usize) {
        let query = self.case.rng.pick(&[SOURCES, FOLDS].concat()).to_owned();
        let shards = self.case.rng.pick(&["", "", "WITH (shards = 1)", "WITH (shards = 3)"]);
        let sql = format!("CREATE OR REPLACE MATERIALIZED VIEW v{view} {shards} AS {query}");
        self.case.run(sql).await;
        self.queries[view] = query;
    }

    async fn add(&mut self) {
        let view = self.queries.len();
        let other = match self.case.rng.below(5) {
            1 | 2 => format!("(SELECT k, a, t FROM s{})", 1 + view % 2),
            0 => "(SELECT k, a, t FROM keyed)".to_owned(),
            _ => format!("@{}", self.case.rng.below(view as u64)),
        };
        let query = self.case.operator().replace("#x", &format!("@{} AS x", view - 1));
        let query = query.replace("#y", &format!("{other} AS y"));
        let options = self.case.rng.pick(&["", "WITH (dataflow = true)"]);
        let sql = format!("CREATE MATERIALIZED VIEW v{view} {options} AS {query}");
        if self.case.sorted(&self.expanded(&query)).await.is_ok()
            && self.case.create_view(sql.replace('@', "v")).await
        {
            self.queries.push(query);
        }
    }

    /// Does to one copy what a node might. It may fail, as at a crash.
    async fn disturb(&mut self) {
        let World { engine, host, .. } = self.case.world;
        let name = format!("v{}", self.case.rng.below(self.queries.len() as u64));
        let view = host.views()[&name].current.clone();
        let dataflows = host.dataflows().unwrap();
        let copies = dataflows.copies();
        let copy = copies.get(self.case.rng.below(copies.len() as u64 + 1) as usize);
        let crashing = copy.filter(|_| self.case.mutant.is_none() && self.case.rng.below(4) == 0);
        // The other shards of a view would wait many seconds for one that fails.
        let can_fail = crashing.is_some_and(|(view, _)| host.runs().borrow().of(*view).is_none());
        let crashing = crashing.map(|(view, _)| host.stores().get(*view, 0, false));
        if let Some(store) = crashing.as_ref().filter(|_| can_fail) {
            store.contents().writes_left = Some(self.case.rng.below(6));
        }

        if view.definition.options.dataflow {
            drop(engine.maintain(&view, 0).await);
        } else if let Some(rows) = engine.stored(&name).unwrap() {
            drop(engine.follow(&rows).await);
        }
        for (view, _) in copies.into_iter().filter(|_| self.case.rng.below(2) == 0) {
            drop(dataflows.trim(view).await);
        }
        if let Some(store) = crashing {
            store.contents().writes_left = None;
            self.case.restart();
        }
    }

    async fn compare(&mut self, view: usize) {
        let script = self.case.log.join(";\n");
        let query = self.expanded(&self.queries[view]);
        let Ok(expected) = self.case.sorted(&query).await else { return };
        let beside = self.case.rng.pick(&["", " WHERE (SELECT count(*) FROM v0, keyed, s1) >= 0"]);
        let found = self.case.sorted(&format!("SELECT * FROM v{view}{beside}")).await;
        assert_eq!(found.map_err(|error| error.to_string()), Ok(expected), "v{view}: {script}");
    }
}

/// Returns how many copies have read other views, continued a fold, borrowed from the table, and
/// kept the changes of a shard.
async fn check(seed: u64, mutant: Option<Mutant>) -> [usize; 4] {
    let world = World::new();
    world.host.fold_as(FoldSettings { checkpoint_every: 3, ..FoldSettings::default() });
    let mut layers =
        Layers { case: Case::new(&world, seed, mutant), queries: vec![String::new(); LOWEST] };
    layers.case.restart_with([1, 2, 100][seed as usize % 3], 600, mutant);
    layers.case.create_sources().await;
    layers.case.change_table().await;
    layers.case.change().await;
    for view in 0..LOWEST {
        layers.define_lowest(view).await;
    }
    for round in 0..6 {
        if round < 3 {
            layers.add().await;
        } else if layers.case.rng.below(2) == 0 {
            layers.define_lowest(round % LOWEST).await;
        }
        for _ in 0..2 {
            layers.case.change().await;
            Box::pin(layers.disturb()).await;
            Box::pin(layers.disturb()).await;
        }
        layers.compare(layers.queries.len() - 1).await;
    }
    for view in 0..layers.queries.len() {
        layers.compare(view).await;
    }
    let audit = world.rows(&format!("AUDIT VIEW v{}", layers.queries.len() - 1)).await;
    assert!(audit.contains(",equal"), "{audit}{}", layers.case.log.join(";\n"));

    let uses: [fn(&CopyStatus) -> bool; 4] = [
        |copy| !copy.progress.links.inputs.is_empty(),
        |copy| copy.progress.links.seed != Default::default(),
        |copy| !copy.progress.links.borrowing.is_empty(),
        |copy| copy.progress.round.iter().any(|at| at.journal.is_some_and(|it| it.bytes != 0)),
    ];
    let dataflows = world.host.dataflows().unwrap();
    uses.map(|is_used| dataflows.inspect_all(|copy| is_used(copy).then_some(())).len())
}

#[tokio::test]
async fn layers_of_views_equal_their_queries() {
    let mut totals = [0; 4];
    for seed in seeds(CASES) {
        let counts = Box::pin(check(seed, None)).await;
        totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    assert!(totals.iter().all(|total| seeds(CASES).count() / 8 <= *total), "{totals:?}");
}

#[tokio::test]
async fn a_faulty_mirror_input_or_fold_is_found() {
    let mutants: [Mutant; 3] = [
        |it, output| never_retract(matches!(it, Operator::Mirror(_)), output),
        |it, output| never_retract(matches!(it, Operator::Input), output),
        |it, output| never_retract(matches!(it, Operator::Fold(_)), output),
    ];
    'mutants: for (number, mutant) in mutants.into_iter().enumerate() {
        for seed in 0..MUTANT_CASES {
            if AssertUnwindSafe(Box::pin(check(seed, Some(mutant)))).catch_unwind().await.is_err() {
                continue 'mutants;
            }
        }
        panic!("mutant {number} has survived");
    }
}
