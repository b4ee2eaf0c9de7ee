//! The two scenarios, and the entry points that select one at run time.

mod cluster;
mod group;

use std::ops::Range;

use crate::harness::run::Report;
use crate::harness::summary::Summary;
use crate::harness::trace::Keep;
use crate::harness::{self, Mutant, World};
use cluster::ClusterScenario;
use group::GroupScenario;

/// A scenario and the bug to inject into it, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Simulation {
    /// One Raft group that moves between nodes. It takes the mutants in [`Mutant::GROUP`].
    Group(Option<Mutant>),
    /// A whole cluster. It takes the mutants in [`Mutant::CLUSTER`].
    Cluster(Option<Mutant>),
    /// A whole cluster with transactions. It takes the mutants in [`Mutant::TRANSACTIONS`].
    Transactions(Option<Mutant>),
    /// The same, with loads among the transactions. It takes the mutants in [`Mutant::LOADS`].
    Loads(Option<Mutant>),
    /// The same, with deletions of events instead. It takes the mutants in [`Mutant::DELETIONS`].
    Deletions(Option<Mutant>),
}

impl Simulation {
    /// Returns the command-line options that select this simulation, each preceded by a space.
    #[must_use]
    pub fn options(self) -> String {
        let (flag, mutant) = match self {
            Simulation::Group(mutant) => ("", mutant),
            Simulation::Cluster(mutant) => (" --cluster", mutant),
            Simulation::Transactions(mutant) => (" --transactions", mutant),
            Simulation::Loads(mutant) => (" --loads", mutant),
            Simulation::Deletions(mutant) => (" --deletions", mutant),
        };
        match mutant {
            Some(mutant) => format!("{flag} --mutant {}", mutant.name()),
            None => flag.to_owned(),
        }
    }
}

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, simulation: Simulation, keep: Keep) -> Report {
    match simulation {
        Simulation::Group(mutant) => harness::run::run::<GroupScenario>(seed, mutant, |_| {}, keep),
        Simulation::Cluster(mutant) => {
            harness::run::run::<ClusterScenario>(seed, mutant, |_| {}, keep)
        }
        Simulation::Transactions(mutant) => {
            harness::run::run(seed, mutant, World::add_transactions, keep)
        }
        Simulation::Loads(mutant) => harness::run::run(seed, mutant, World::add_loads, keep),
        Simulation::Deletions(mutant) => {
            harness::run::run(seed, mutant, World::add_deletions, keep)
        }
    }
}

/// Runs a range of seeds on all cores, and calls `on_failure` as soon as a run fails.
///
/// # Panics
/// If a worker thread panics outside a run, which is a bug in the simulator.
pub fn run_many(
    seeds: Range<u64>,
    simulation: Simulation,
    on_failure: impl FnMut(&Report),
) -> Summary {
    match simulation {
        Simulation::Group(mutant) => {
            harness::summary::run_many::<GroupScenario>(seeds, mutant, |_| {}, on_failure)
        }
        Simulation::Cluster(mutant) => {
            harness::summary::run_many::<ClusterScenario>(seeds, mutant, |_| {}, on_failure)
        }
        Simulation::Transactions(mutant) => {
            harness::summary::run_many(seeds, mutant, World::add_transactions, on_failure)
        }
        Simulation::Loads(mutant) => {
            harness::summary::run_many(seeds, mutant, World::add_loads, on_failure)
        }
        Simulation::Deletions(mutant) => {
            harness::summary::run_many(seeds, mutant, World::add_deletions, on_failure)
        }
    }
}
