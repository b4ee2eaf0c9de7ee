//! `alluvium recover`: makes a cluster of one node from a data directory that can no longer reach a
//! quorum, or whose log is damaged.
//!
//! Every readable entry counts as committed, since any of them may have been acknowledged.
//! The cluster gets a new id, so that no former member can rejoin it with a log that has diverged.

use std::fmt::Write;
use std::sync::Arc;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_cli::error::CliError;
use alluvium_cli::output::moment;
use alluvium_cli::recover::RecoverArgs;
use alluvium_connectors::TierDirectory;
use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::meta::{FIRST_NODE, Meta};
use alluvium_core::partition::Partition;
use alluvium_core::replica::{Machine, Members};
use alluvium_store::{Identity, Replacement, Store, StoreOptions};
use anyhow::Context;

use crate::recovery::{replay, state_ahead};
use crate::salvage;

/// Recovers a data directory and returns the report for the operator.
pub fn recover(args: &RecoverArgs) -> Result<String, CliError> {
    run(args).map_err(|error| CliError::Failed(format!("{error:#}")))
}

fn run(args: &RecoverArgs) -> anyhow::Result<String> {
    let dir = args.data_dir.display();
    let identity = Replacement(&args.data_dir).identity()?;
    let identity =
        identity.with_context(|| format!("{dir} is not the data directory of a node"))?;
    // Opening a log that has lost its end discards the rest of it.
    let lost_writes_max = if args.dry_run { 0 } else { u64::MAX };
    let options = StoreOptions {
        lost_writes_max,
        merge: false,
        ..StoreOptions::new(Arc::new(Stopwatch::start()))
    };
    let store = Store::open(&args.data_dir, options)?;
    let mut report = cut_damaged_logs(&store, args.dry_run)?;
    let (meta, catalog) = replay::<Meta>(&store, GroupId::META).context("read the catalog")?;
    report += &describe(&store, &catalog, identity.node_id)?;
    let ahead = state_ahead(&store, &catalog)?;
    for state in &ahead {
        writeln!(report, "{state}")?;
    }
    let participants = salvage::participants(&store, &catalog);
    let transactions = salvage::plan(&participants);
    report += &salvage::describe(&transactions, &catalog);
    if args.dry_run {
        return Ok(report + "nothing was changed\n");
    }

    store.begin_recovery()?;
    ahead.iter().try_for_each(|state| state.repair(&store))?;
    let members = Members::of_voters([FIRST_NODE]);
    let groups: Vec<GroupId> = catalog.placements().keys().copied().collect();
    let mut recovered = catalog.for_restored_cluster();
    salvage::end_deletions(&participants, &mut recovered);
    for group in groups.iter().filter(|group| **group != GroupId::META) {
        let partition = replay::<Partition>(&store, *group).map(|(_, partition)| partition);
        let partition = partition.unwrap_or_default();
        let end = partition.end();
        recovered.cut_tier(*group, end);
        recovered.cut_deleted(*group, end);
        recovered.restore_holds(*group, partition.start()..end, partition.logged_hold());
        // The report names the partitions that do not load.
        if let Ok(stored) = store.load(*group) {
            store.force_members(*group, &stored.restored, &members)?;
        }
    }
    recovered.inherit_tier();
    store.force_catalog(&meta.restored, recovered.checkpoint(), &members)?;
    // This comes last, because the rows that it releases take the offsets of missing events.
    salvage::apply(&store, transactions, &members)?;
    let identity = Identity { cluster_id: clock::random_wide(), node_id: FIRST_NODE, ..identity };
    store.finish_recovery(&groups, &identity)?;
    store.close()?;
    writeln!(
        report,
        "{dir} now holds a new cluster of one node; start it with: alluvium start --data-dir {dir}"
    )?;
    report += "other nodes join it with empty data directories\n";
    Ok(report + &tier_advice(recovered.tier().token, identity.cluster_id))
}

/// Ends each log before its first damaged entry, and returns a line for each such log.
fn cut_damaged_logs(store: &Store, is_dry_run: bool) -> anyhow::Result<String> {
    let mut report = String::new();
    for group in store.groups()? {
        // A log that cannot be scanned stays as it is, and the report names its partition.
        let Ok(Some((first, damage))) = store.first_damaged_entry(group) else { continue };
        if is_dry_run {
            writeln!(report, "{damage}; a recovery makes the events before that entry readable")?;
            continue;
        }
        // No former member may rely on the shorter log.
        store.begin_recovery()?;
        store.cut_log(group, first)?;
        writeln!(report, "{damage}; that entry and the later ones are discarded")?;
    }
    Ok(report)
}

/// Says how the new cluster gets the directory in tiered storage, if the former one had any.
fn tier_advice(token: u64, cluster: u128) -> String {
    if token == 0 {
        return String::new();
    }
    let command = TierDirectory { token, cluster }.claim_command("TIER_URL");
    format!(
        "it only reads from tiered storage; if the former cluster will never run again, take its \
         objects over with: {command}\n"
    )
}

/// Describes what each partition holds, and what it may lack.
fn describe(store: &Store, catalog: &Meta, node: NodeId) -> anyhow::Result<String> {
    let mut report = String::new();
    let lost = store.lost_writes();
    if lost != 0 {
        writeln!(report, "the last {lost} synced writes of the log are lost")?;
    }
    let (streams, views) = (catalog.streams().len(), catalog.views().len());
    writeln!(
        report,
        "catalog: {streams} streams and {views} views; changes that had not reached {node} are missing"
    )?;
    let held = store.groups()?;
    for stream in catalog.streams().values() {
        for (number, group) in stream.partitions() {
            let state = match held.contains(&group).then(|| replay::<Partition>(store, group)) {
                None => format!("ALL events are missing: {node} has no replica"),
                Some(Err(error)) => format!("ALL events are unreadable: {error}"),
                Some(Ok((stored, partition))) => {
                    let (start, end) = (partition.start().0, partition.end().0);
                    let mut state = format!(
                        "has offsets [{start}, {end}); events from offset {end} on may be missing"
                    );
                    if start < end {
                        write!(state, "; the last entry is of {}", moment(partition.time()))?;
                    }
                    for damaged in stored.segments.iter().filter(|it| it.verify().is_err()) {
                        write!(
                            state,
                            "; offsets [{}, {}) are damaged",
                            damaged.first.0, damaged.end.0
                        )?;
                    }
                    state
                }
            };
            writeln!(report, "stream \"{}\", partition {number}: {state}", stream.definition.name)?;
        }
    }
    Ok(report)
}
