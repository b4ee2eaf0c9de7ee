//! The cluster scenario: the seeds that CI runs, determinism, and the mutants.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout)] // Seeds are shown when a test fails.

use cluster_sim::{Keep, Mutant, Simulation, run, run_many};

const SEEDS: u64 = 500;

#[test]
fn invariants_hold_and_every_counter_is_hit() {
    let simulation = Simulation::Cluster(None);
    let summary = run_many(0..SEEDS, simulation, |report| {
        let (seed, violation) = (report.seed, report.violation.as_ref());
        let details = violation.map(ToString::to_string).unwrap_or_default();
        println!("seed {seed}: {details}\n  replay: cargo xtask sim --cluster --seed {seed}");
    });
    println!("seeds 0..{SEEDS}: {summary}");
    assert_eq!(summary.failed, [], "seeds that violated an invariant");
    assert_eq!(summary.coverage.missing(), [], "counters that were never hit");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in [1, 8, 20, 1_000_003] {
        let first = run(seed, Simulation::Cluster(None), Keep::All);
        let second = run(seed, Simulation::Cluster(None), Keep::All);
        assert!(first.lines.len() > 200, "seed {seed} has {} lines", first.lines.len());
        assert!(first.lines == second.lines, "seed {seed} produced two different traces");
        assert_eq!(first.digest, second.digest, "seed {seed}");
    }
}

/// Asserts that one of the first `seeds_max` seeds fails with the mutant, on one of the invariants
/// in `by`, and passes without it.
fn assert_caught(mutant: Mutant, seeds_max: u64, by: &[&str]) {
    for seed in 0..seeds_max {
        let report = run(seed, Simulation::Cluster(Some(mutant)), Keep::Last);
        let Some(violation) = report.violation else { continue };
        let violation = violation.to_string();
        println!("{} caught by seed {seed}: {violation}", mutant.name());
        assert!(by.iter().any(|by| violation.starts_with(by)), "seed {seed}: {violation}");
        let without = run(seed, Simulation::Cluster(None), Keep::Last);
        assert_eq!(without.violation, None, "seed {seed} without mutant");
        return;
    }
    panic!("{} is not caught by seeds 0 to {seeds_max}", mutant.name());
}

#[test]
fn a_replica_removed_without_release_is_caught() {
    assert_caught(Mutant::RemovedWithoutRelease, 10, &["RemovedWhenAgreed"]);
}

#[test]
fn a_trusted_former_owner_is_caught() {
    assert_caught(Mutant::FormerOwnerTrusted, 100, &["PlacementFollowsGroup"]);
}

#[test]
fn a_move_without_learners_is_caught() {
    assert_caught(Mutant::NoLearners, 10, &["Converges"]);
}

#[test]
fn a_read_without_a_read_index_is_caught() {
    assert_caught(Mutant::ReadIndexSkipped, 5, &["ReadsSeeAcked"]);
}

#[test]
fn a_redrawn_join_token_is_caught() {
    assert_caught(Mutant::JoinTokenRedrawn, 40, &["Converges"]);
}

#[test]
fn a_disabled_planner_is_caught() {
    assert_caught(Mutant::PlannerDisabled, 5, &["Converges"]);
}

#[test]
fn diverging_catalogs_are_caught() {
    assert_caught(Mutant::MovesIgnored, 10, &["ReplicasAgree"]);
}

#[test]
fn an_ack_before_the_sync_is_caught() {
    assert_caught(Mutant::AckBeforeSync, 5, &["CommittedIsDurable"]);
}

#[test]
fn an_unrecognised_duplicate_is_caught() {
    assert_caught(Mutant::DuplicateNotRecognised, 10, &["AckedExactlyOnce"]);
}

#[test]
fn zones_withheld_from_replicas_are_caught() {
    assert_caught(Mutant::ZonesWithheld, 40, &["AckedSurvivesSite"]);
}

#[test]
fn a_reused_node_id_is_caught() {
    assert_caught(Mutant::IdentityReused, 20, &["ProgressNeverGoesBack", "OneVotePerTerm"]);
}

#[test]
fn hibernating_through_a_silent_leader_is_caught() {
    assert_caught(Mutant::SilenceIgnored, 100, &["Converges"]);
}

#[test]
fn a_damaged_replica_that_goes_on_leading_is_caught() {
    assert_caught(Mutant::DamageIgnored, 20, &["Converges"]);
}
