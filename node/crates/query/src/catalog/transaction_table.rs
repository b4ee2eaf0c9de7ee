//! The table `system.transactions`.

use alluvium_core::meta::access::Privilege;
use alluvium_core::transaction::Activity;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;

use super::system::{Rows, maybe_big, maybe_text, text, time};
use crate::host::Host;
use crate::rights::Rights;

/// Returns the open transactions that the caller may see and end: all with `OPERATE`, else its own.
pub(crate) async fn visible(host: &dyn Host, rights: &Rights) -> Vec<Activity> {
    let is_operator = rights.on_cluster(Privilege::Operate).is_ok();
    let mut open = host.transactions().await;
    open.retain(|it| is_operator || it.user == *rights.caller());
    open
}

pub(super) fn table(open: &[Activity]) -> Result<RecordBatch, SqlError> {
    let number = |field: fn(&Activity) -> u64| maybe_big(open.iter().map(|it| Some(field(it))));
    Rows::default()
        .add("id", text(open.iter().map(|it| it.holder.to_string())))
        .add("node", number(|it| it.holder.node.0))
        .add("user", maybe_text(open.iter().map(|it| it.user.owner())))
        .add("started_at", time(open.iter().map(|it| Some(it.started_at))))
        .add("state", text(open.iter().map(|it| state(it).to_owned())))
        .add("rows", number(|it| it.rows))
        .add("bytes", number(|it| it.bytes))
        .add("locks", number(|it| it.locks))
        .add("waits_for", maybe_text(open.iter().map(waits_for)))
        .build()
}

fn state(open: &Activity) -> &'static str {
    match (open.is_committing, open.waits_for.is_empty()) {
        (true, _) => "committing",
        (false, true) => "open",
        (false, false) => "waiting",
    }
}

fn waits_for(open: &Activity) -> Option<String> {
    let ids = Vec::from_iter(open.waits_for.iter().map(ToString::to_string));
    (!ids.is_empty()).then(|| ids.join(", "))
}
