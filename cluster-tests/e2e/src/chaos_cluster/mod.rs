//! Cluster fault test: each round applies load, injects one fault, heals it and audits the result.
//!
//! Eight producers retry across all nodes until they get their acks, four readers query random
//! nodes throughout, and two views fold the stream. The seed selects the victims and durations.
//! Scheduling determines what a fault interrupts, so runs with the same seed are similar but not
//! identical. Use the simulator for exact replays.
//!
//! [`fault`] lists the faults, [`clients`] generates the load, [`checks`] verifies the final state,
//! and [`report`] summarizes the run.

mod bit_rot;
pub mod checks;
pub mod clients;
mod fault;
mod phases;
mod report;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use self::checks::Workload;
use self::clients::Clients;
use self::phases::Phases;
use crate::cluster::Cluster;
use crate::load::LoadState;
use crate::rot::Flip;

pub use self::fault::{FAULTS, Fault};
pub use self::report::ClusterReport;

/// Partitions of the audited stream.
const PARTITIONS: u32 = 6;

/// Rounds after which the stream is fully audited and replaced. This keeps audits and reads short
/// in long runs.
const ROUNDS_PER_STREAM: usize = 12;

/// Rows to acknowledge before each fault and after it heals.
const ROWS_BETWEEN: u64 = 1_000;

/// Timeout for each wait. A live cluster never needs this long, so exceeding it fails the run.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct ClusterChaosOptions {
    /// Number of nodes.
    pub nodes: usize,
    /// Number of rounds per fault.
    pub rounds: u32,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// Seed for the victims and durations.
    pub seed: u64,
    /// Total rows per second across all producers.
    pub rate: usize,
    /// Tail size that triggers a seal. Small values make faults hit seals and merges.
    pub segment_bytes: u64,
}

struct Run<'a> {
    options: &'a ClusterChaosOptions,
    cluster: Cluster,
    rng: ChaCha8Rng,
    report: ClusterReport,
    /// The flip of this round, if it hit a segment.
    flip: Option<Flip>,
}

/// Runs all rounds, stopping after the first one with a violation.
pub async fn run(
    options: &ClusterChaosOptions,
    log: &mut dyn FnMut(&str),
) -> Result<ClusterReport> {
    let segment_bytes = options.segment_bytes.to_string();
    let settings = [("ALLUVIUM_SEGMENT_BYTES", segment_bytes.as_str())];
    let cluster = Cluster::start(options.nodes, &settings).await?;
    let rng = ChaCha8Rng::seed_from_u64(options.seed);
    let report = ClusterReport::new(options.nodes);
    let mut run = Run { options, cluster, rng, report, flip: None };
    let rounds = run.plan(log);
    for (number, rounds) in rounds.chunks(ROUNDS_PER_STREAM).enumerate() {
        let done = run.stream(&format!("chaos_{number}"), rounds, log).await;
        if done.is_err() || !run.report.violations.is_empty() {
            let name = format!("alluvium-chaos-{}-{}", options.seed, std::process::id());
            let dir = std::env::temp_dir().join(name);
            run.cluster.save_logs(&dir)?;
            log(&format!("the node logs are in {}", dir.display()));
        }
        done.with_context(|| format!("violations: {:?}", run.report.violations))
            .with_context(|| run.cluster.log_ends())?;
        if !run.report.violations.is_empty() {
            break;
        }
    }
    Ok(run.report)
}

impl Run<'_> {
    /// Returns the fault of each round, shuffled by the seed. Skips faults that this machine cannot
    /// inject.
    fn plan(&mut self, log: &mut dyn FnMut(&str)) -> Vec<Fault> {
        let no_cuts = self.cluster.why_no_cuts();
        let (left_out, mut faults): (Vec<Fault>, Vec<Fault>) =
            self.options.faults.iter().partition(|fault| fault.cuts_links() && no_cuts.is_some());
        for fault in left_out {
            let reason = no_cuts.unwrap_or_default();
            log(&format!("skipped: {fault}: links cannot be cut here: {reason}"));
        }
        let mut rounds = Vec::new();
        for _ in 0..self.options.rounds {
            faults.shuffle(&mut self.rng);
            rounds.extend_from_slice(&faults);
        }
        rounds
    }

    async fn stream(
        &mut self,
        stream: &str,
        rounds: &[Fault],
        log: &mut dyn FnMut(&str),
    ) -> Result<()> {
        let work = Workload::new(stream, PARTITIONS);
        work.create(&self.cluster.client(0).await?).await?;
        let shared = LoadState::paced();
        // Under faults any call may fail, and the client then tries another node.
        shared.set_faults_expected(true);
        let mut clients = Clients::new(&self.cluster, &work, shared.clone());
        for &fault in rounds {
            let begun = Instant::now();
            let done = self.round(fault, &work, &mut clients).await;
            self.take_violations(&shared);
            let phases = done.with_context(|| format!("round of {fault}"))?;
            self.report.phases.add(&phases);
            let timeouts = shared.timeouts();
            let line = self.report.line(fault, begun.elapsed());
            log(&format!("{line}, {timeouts} timeouts; {phases}"));
            if !self.report.violations.is_empty() {
                return Ok(());
            }
        }
        self.report.add(&shared);
        work.drop(&self.cluster.client(0).await?).await
    }

    fn take_violations(&mut self, shared: &LoadState) {
        self.report.violations.append(&mut shared.ledger().violations);
    }

    async fn round(
        &mut self,
        fault: Fault,
        work: &Workload,
        clients: &mut Clients,
    ) -> Result<Phases> {
        let mut phases = Phases::begin();
        let owners = self.cluster.wait_owned(&work.stream, PARTITIONS, WAIT_MAX).await?;
        phases.next();
        clients.start(self.options.rate, self.rng.random())?;
        clients.wait_rows(ROWS_BETWEEN, WAIT_MAX).await.context("before the fault")?;
        phases.next();
        let victim = owners[&self.rng.random_range(0..PARTITIONS)];
        let lost: Vec<u32> =
            owners.iter().filter(|(_, owner)| **owner == victim).map(|(part, _)| *part).collect();
        let voters = self.cluster.voters(&work.stream).await?;
        let hit = self.hit(fault, victim, &voters);
        self.inject(fault, victim, &hit, &work.stream).await?;
        let since = Instant::now();
        self.report.begin(fault);
        let keeps_quorum = keeps_quorum(&voters, &hit);
        if keeps_quorum {
            let again = clients.wait_written(&lost, since, WAIT_MAX).await;
            let again = again.context("during the fault")?;
            self.report.writable_again(fault, again);
        }
        // This sleep is the fault's duration, not a wait for a condition.
        tokio::time::sleep(self.rng.random_range(fault.length(keeps_quorum))).await;
        phases.next();
        let healed = Instant::now();
        self.heal_fault(fault, victim).await?;
        let all: Vec<u32> = (0..PARTITIONS).collect();
        let again = clients.wait_written(&all, healed, WAIT_MAX).await;
        let again = again.context("after the fault was healed")?;
        if fault == Fault::KillAll {
            self.report.writable_again(fault, again);
        }
        self.cluster.wait_ready().await?;
        clients.wait_rows(ROWS_BETWEEN, WAIT_MAX).await.context("after the fault")?;
        phases.next();
        clients.end(WAIT_MAX).await?;
        phases.next();
        checks::check(&self.cluster, work, clients.shared(), &mut self.rng).await?;
        phases.next();
        Ok(phases)
    }

    /// Returns the nodes that the fault makes unavailable.
    fn hit(
        &mut self,
        fault: Fault,
        victim: usize,
        voters: &BTreeMap<u32, Vec<usize>>,
    ) -> Vec<usize> {
        let all = 0..self.cluster.len();
        match fault {
            Fault::KillOwner
            | Fault::PauseOwner
            | Fault::OneWay
            | Fault::IsolateOwner
            | Fault::BitRot => {
                vec![victim]
            }
            Fault::KillAll => all.collect(),
            Fault::Split => {
                let minority = (self.cluster.len() - 1) / 2;
                let mut others: Vec<usize> = all.filter(|node| *node != victim).collect();
                others.shuffle(&mut self.rng);
                // Prefer a minority whose loss leaves every partition a quorum. With more nodes
                // than replicas, two nodes can be the majority of a partition.
                others.sort_by_key(|other| !keeps_quorum(voters, &[victim, *other]));
                others.truncate(minority.saturating_sub(1));
                others.push(victim);
                others
            }
        }
    }

    async fn inject(
        &mut self,
        fault: Fault,
        victim: usize,
        hit: &[usize],
        stream: &str,
    ) -> Result<()> {
        match fault {
            Fault::KillOwner | Fault::KillAll => {
                for node in hit {
                    self.cluster.kill(*node).await?;
                }
                Ok(())
            }
            Fault::PauseOwner => self.cluster.pause(victim).await,
            Fault::Split => self.cluster.split(hit),
            Fault::OneWay if self.rng.random() => self.cluster.deafen(victim),
            Fault::OneWay => self.cluster.mute(victim),
            Fault::IsolateOwner => self.cluster.isolate_from_peers(victim),
            Fault::BitRot => self.rot(victim, stream).await,
        }
    }

    async fn heal_fault(&mut self, fault: Fault, victim: usize) -> Result<()> {
        match fault {
            Fault::KillOwner | Fault::KillAll => self.cluster.restart_dead().await,
            Fault::PauseOwner => self.cluster.resume(victim),
            Fault::Split | Fault::OneWay | Fault::IsolateOwner => self.cluster.heal(),
            Fault::BitRot => self.wait_rot_repaired().await,
        }
    }
}

/// Returns true if every partition keeps a majority of its voters without the nodes in `hit`.
fn keeps_quorum(voters: &BTreeMap<u32, Vec<usize>>, hit: &[usize]) -> bool {
    voters.values().all(|nodes| {
        let left = nodes.iter().filter(|node| !hit.contains(node)).count();
        nodes.len() < 2 * left
    })
}
