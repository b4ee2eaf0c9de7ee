//! Lays sorted changes over a scan of a store.

use std::cmp::Ordering;
use std::ops::ControlFlow;

/// A callback that receives a key and its value, and decides whether the scan continues.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// A key with its new value, or with `None` if it is deleted.
pub type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// Visits the entries of `scan` as `changes` leave them. In both, each key compares to the next as
/// `direction`.
pub fn merge<'a, E>(
    changes: impl Iterator<Item = Change<'a>>,
    direction: Ordering,
    scan: impl FnOnce(&mut Visit<'_>) -> Result<(), E>,
    visit: &mut Visit<'_>,
) -> Result<(), E> {
    let mut changes = changes.peekable();

    // Each stored entry comes after the changes before it, unless one replaces it.
    let mut visit_up_to = |key: &[u8], value: &[u8]| {
        while let Some((changed, new)) = changes.next_if(|(it, _)| key.cmp(it) != direction) {
            if let Some(new) = new {
                visit(changed, new)?;
            }
            if changed == key {
                return ControlFlow::Continue(());
            }
        }
        visit(key, value)
    };
    let mut flow = ControlFlow::Continue(());
    scan(&mut |key, value| {
        flow = visit_up_to(key, value);
        flow
    })?;

    // Visit what follows the last of those.
    if flow.is_continue() {
        let mut rest = changes.filter_map(|(key, value)| Some((key, value?)));
        let _ended_early = rest.try_for_each(|(key, value)| visit(key, value));
    }
    Ok(())
}
