//! Applies row policies to lookups and subscriptions.
//!
//! A removal from a fold names a group by its key, and must not reveal a hidden group.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::RowsVisible;
use alluvium_query::{RowFilter, SqlError, SubscriptionFilter};
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;

use super::changes::{Begin, Parts, Subscribe};
use super::groups::{ViewGroups, keep};
use super::reader::{GroupsChanged, ViewAccessError};

/// The most keys that one subscription remembers: about 50 MB.
const KNOWN_MAX: usize = 1_000_000;

/// The longest time for which an idle subscriber is not told that a subquery has other rows.
const SUBQUERY_POLL: Duration = Duration::from_secs(1);

/// The rows of a view or table that a client may read.
#[derive(Clone, Debug)]
pub struct VisibleRows {
    /// The conditions of the client's policies. A subscription ends when they change.
    pub allowed: RowsVisible,
    /// Their filter, or `None` if the client sees all rows.
    pub filter: Option<Arc<RowFilter>>,
}

/// The policies on one subscription to a fold.
pub(super) struct GroupPolicy {
    filter: Arc<SubscriptionFilter>,
    /// The keys of the groups that the subscriber has been allowed to see. It is `None` if the
    /// policies read only key columns, so that a key tells whether its removal may be sent.
    known: Option<HashSet<Vec<u8>>>,
}

/// Returns the rows that pass a filter, or all of them if there is none.
pub(super) async fn visible(
    filter: Option<&RowFilter>,
    rows: RecordBatch,
) -> Result<RecordBatch, SqlError> {
    let Some(filter) = filter else { return Ok(rows) };
    Ok(filter_record_batch(&rows, &filter.passes(&rows).await?)?)
}

/// Runs `follow` for as long as the subqueries of the subscriber's policies keep their rows. An
/// error is sent to `parts` as the last message.
pub(crate) async fn under_policies<F: Future<Output = Result<(), ViewAccessError>>>(
    request: &Subscribe,
    filter: Option<Arc<RowFilter>>,
    parts: &Parts,
    follow: impl FnOnce(Option<Arc<SubscriptionFilter>>) -> F,
) {
    let outcome = async {
        let Some(filter) = filter else { return follow(None).await };
        let filter = Arc::new(SubscriptionFilter::start(filter).await?);
        if !filter.has_subqueries() {
            return follow(Some(filter)).await;
        }
        // Nothing tells which rows the subqueries had at that frontier.
        if let Begin::Frontier { .. } = request.from {
            let reason = format!(
                "the policy on \"{}\" has a subquery, whose result may have changed since that \
                 frontier; subscribe again FROM SNAPSHOT",
                request.view
            );
            return Err(SqlError::out_of_range(reason).into());
        }
        tokio::select! {
            outcome = follow(Some(Arc::clone(&filter))) => outcome,
            error = outdated(&filter) => Err(error.into()),
        }
    };
    if let Err(error) = outcome.await {
        // The send fails only if the subscriber is gone.
        let _ = parts.send(Err(error)).await;
    }
}

/// Completes when the subqueries of a filter have other rows, or cannot be read.
async fn outdated(filter: &SubscriptionFilter) -> SqlError {
    loop {
        tokio::time::sleep(SUBQUERY_POLL).await;
        if let Err(error) = filter.check_current().await {
            return error;
        }
    }
}

impl GroupPolicy {
    pub fn new(filter: Arc<SubscriptionFilter>, view: &ViewGroups) -> GroupPolicy {
        let mut columns = view.schema.fields().iter().zip(&view.shows);
        let reads_values = columns.any(|(field, key)| key.is_none() && filter.reads(field.name()));
        GroupPolicy { filter, known: reads_values.then(HashSet::new) }
    }

    /// Returns true if a group can move out of sight, so that the policy must have seen every group
    /// that the subscriber holds.
    pub fn remembers_keys(&self) -> bool {
        self.known.is_some()
    }

    /// Leaves the groups that the subscriber may see, and the removals of those that it may have.
    pub async fn restrict(
        &mut self,
        view: &ViewGroups,
        changed: &mut GroupsChanged,
    ) -> Result<(), ViewAccessError> {
        let computed = |reason| ViewAccessError::Computed { view: view.name.clone(), reason };

        // A group without a visible row counts as removed.
        let mut shown = Vec::new();
        for groups in &mut changed.groups {
            let rows = view.rows(groups).map_err(computed)?;
            let rows = keep(&rows, &self.filter.passes(&rows).await?).map_err(computed)?;
            let others = view.without_row(groups, &rows).map_err(computed)?;
            let others: HashSet<_> = view.keys_of(&others).map_err(computed)?.into_iter().collect();
            let keys = view.keys_of(groups).map_err(computed)?;
            let is_shown =
                BooleanArray::from_iter(keys.iter().map(|key| Some(!others.contains(key))));
            *groups = keep(groups, &is_shown).map_err(computed)?;
            shown.extend(keys.into_iter().filter(|key| !others.contains(key)));
            changed.removed.extend(others);
        }

        // Keep the removals that reveal no key.
        if let Some(known) = &mut self.known {
            changed.removed.retain(|key| known.remove(key));
            known.extend(shown);
            if KNOWN_MAX < known.len() {
                let reason = format!(
                    "a subscription follows at most {KNOWN_MAX} groups under a policy that reads \
                     more than their keys; let the policy of \"{}\" use only columns of GROUP BY",
                    view.name
                );
                return Err(ViewAccessError::Invalid { reason });
            }
        } else if !changed.removed.is_empty() {
            let groups = view.groups_of(&changed.removed).map_err(computed)?;
            let verdicts = self.filter.passes(&view.key_rows(&groups).map_err(computed)?).await?;
            let mut verdicts = verdicts.values().iter();
            changed.removed.retain(|_| verdicts.next() == Some(true));
        }
        Ok(())
    }
}
