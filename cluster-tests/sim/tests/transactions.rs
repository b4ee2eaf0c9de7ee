//! Transactions on the cluster scenario: the seeds that CI runs, determinism, and the mutants.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout)] // Seeds are shown when a test fails.

use alluvium_core::invariant::Invariant::{
    self, ClosedTimeIsFinal, Converges, NoLostUpdate, OffsetsDense, TimeFollowsMajority,
    TimeNeverGoesBack, TransactionsAtomic,
};
use cluster_sim::{Counter, Keep, Mutant, Simulation, run, run_many};

const SEEDS: u64 = 150;

/// The seeds that run with loads, and with deletions.
const SPECIAL_SEEDS: u64 = 50;

/// The invariants that each mutant may break first.
const MUTANTS: [(Mutant, &[Invariant]); Mutant::TRANSACTIONS.len()] = [
    (Mutant::OwnClockTrusted, &[TimeFollowsMajority]),
    (Mutant::ClosedTimeNotSent, &[ClosedTimeIsFinal]),
    (Mutant::CeilingForgotten, &[ClosedTimeIsFinal]),
    (Mutant::CloseUnconfirmed, &[ClosedTimeIsFinal]),
    (Mutant::CloseIgnoresProposals, &[ClosedTimeIsFinal]),
    (Mutant::CloseIgnoresBids, &[ClosedTimeIsFinal]),
    (Mutant::AppendsIgnoreBids, &[TimeNeverGoesBack]),
    (Mutant::BidsIgnored, &[TimeNeverGoesBack, ClosedTimeIsFinal]),
    (Mutant::CommitAtFirstPrepare, &[TransactionsAtomic, TimeNeverGoesBack, ClosedTimeIsFinal]),
    (Mutant::AckBeforeRelease, &[TransactionsAtomic]),
    (Mutant::RowsNotChecked, &[NoLostUpdate]),
    (Mutant::StaleCheckAccepted, &[NoLostUpdate]),
    (Mutant::KeysNotLocked, &[NoLostUpdate]),
    (Mutant::RefusalNotLogged, &[TransactionsAtomic]),
    (Mutant::SettledAlone, &[TransactionsAtomic]),
    (Mutant::ExpiredMeansAborted, &[TransactionsAtomic]),
    (Mutant::RecoveryDisabled, &[Converges]),
    (Mutant::TokenNotChecked, &[NoLostUpdate]),
    (Mutant::StagedKeysGranted, &[NoLostUpdate]),
    (Mutant::ProposedKeysGranted, &[NoLostUpdate]),
    (Mutant::PieceNotAwaited, &[TransactionsAtomic]),
    (Mutant::CutNotExtended, &[TransactionsAtomic]),
    (Mutant::CutInsideRelease, &[TransactionsAtomic]),
];

const LOAD_MUTANTS: [(Mutant, &[Invariant]); Mutant::LOADS.len()] = [
    (Mutant::LoadNotLocked, &[NoLostUpdate]),
    (Mutant::LoadNotBegun, &[NoLostUpdate]),
    (Mutant::LoadedKeysGranted, &[NoLostUpdate]),
    (Mutant::AbortedLoadKept, &[OffsetsDense]),
    (Mutant::LostLoadKept, &[Converges]),
];

const DELETION_MUTANTS: [(Mutant, &[Invariant]); Mutant::DELETIONS.len()] = [
    (Mutant::DeletionNotAwaited, &[TransactionsAtomic]),
    (Mutant::DeletionNotAnnounced, &[TransactionsAtomic]),
    (Mutant::HeardDeletionIgnored, &[TransactionsAtomic]),
    (Mutant::PendingDeletionIgnored, &[TransactionsAtomic]),
    (Mutant::OvertakenReadKept, &[TransactionsAtomic]),
    (Mutant::FloorsIgnored, &[TransactionsAtomic]),
    (Mutant::PendingOutcomeExpires, &[TransactionsAtomic]),
    (Mutant::LostDeletionKept, &[Converges]),
];

#[test]
fn invariants_hold_and_every_counter_is_hit() {
    let summary = run_many(0..SEEDS, Simulation::Transactions(None), |report| {
        println!("{:?}", report.violation);
        println!("  replay: cargo xtask sim --transactions --seed {}", report.seed);
    });
    println!("{summary}");
    assert_eq!(summary.failed, [], "seeds that violated an invariant");
    assert_eq!(summary.coverage.missing(), [], "counters that were never hit");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let digest = |seed| run(seed, Simulation::Transactions(None), Keep::Last).digest;
    assert_eq!(digest(1), digest(1));
    assert_ne!(digest(1), digest(2));
}

/// The first test shows that the same seeds pass without a mutant.
#[test]
fn each_mutant_is_caught() {
    check_mutants(Simulation::Transactions, &MUTANTS);
}

#[test]
fn invariants_hold_with_loads() {
    check_seeds(Simulation::Loads(None), &Counter::LOADS);
}

#[test]
fn each_mutant_of_loads_is_caught() {
    check_mutants(Simulation::Loads, &LOAD_MUTANTS);
}

#[test]
fn invariants_hold_with_deletions() {
    check_seeds(Simulation::Deletions(None), &Counter::DELETIONS);
}

#[test]
fn each_mutant_of_deletions_is_caught() {
    check_mutants(Simulation::Deletions, &DELETION_MUTANTS);
}

fn check_seeds(simulation: Simulation, counters: &[Counter]) {
    let summary = run_many(0..SPECIAL_SEEDS, simulation, |report| {
        println!("{:?}", report.violation);
        println!("  replay: cargo xtask sim{} --seed {}", simulation.options(), report.seed);
    });
    println!("{summary}");
    assert_eq!(summary.failed, [], "seeds that violated an invariant");
    for counter in counters {
        assert_ne!(summary.coverage.get(*counter), 0, "{counter:?} was never hit");
    }
}

fn check_mutants(simulate: fn(Option<Mutant>) -> Simulation, mutants: &[(Mutant, &[Invariant])]) {
    let mut missed = Vec::new();
    for &(mutant, expected) in mutants {
        let simulation = simulate(Some(mutant));
        let caught =
            (0..SEEDS).find_map(|seed| Some((seed, run(seed, simulation, Keep::Last).violation?)));
        println!("{}: {caught:?}", mutant.name());
        let broken = caught.and_then(|(_, violation)| violation.invariant);
        if !broken.is_some_and(|invariant| expected.contains(&invariant)) {
            missed.push(mutant);
        }
    }
    assert_eq!(missed, []);
}
