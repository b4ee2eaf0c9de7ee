//! Tells view state that a node opened from state that it built again. Both give the same results,
//! so this reads the node's log.

use anyhow::{Result, ensure};
use cluster_e2e::node::Node;

/// The setting under which a node logs each state that it opens.
pub const LOG_OPENINGS: (&str, &str) = ("ALLUVIUM_LOG", "info,alluvium::view_state=debug");

/// Checks that the node has opened at least `opened_min` stored states, and has started from
/// nothing only for the `rebuilt` views.
pub fn check_opened(node: &Node, opened_min: usize, rebuilt: &[&str]) -> Result<()> {
    let log = node.log();
    let openings = log.lines().filter(|line| line.contains(" stored="));
    let (opened, mut built): (Vec<_>, Vec<_>) =
        openings.partition(|line| line.contains("stored=true"));
    built.retain(|line| !rebuilt.iter().any(|view| line.contains(&format!("view=\"{view}\""))));
    ensure!(built.is_empty(), "stored state was not used:\n{}", built.join("\n"));
    ensure!(opened_min <= opened.len(), "{} states were opened, not {opened_min}", opened.len());
    Ok(())
}
