//! Bootstraps a cluster that requires authentication: creates the audit stream and the first admin.
//! The admin's password comes from a file; there is never a default password.

use std::path::Path;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::meta::access::caller::Secret;
use alluvium_core::meta::access::{ADMIN, AUDIT, AccessCommand, QuotaChanges};
use alluvium_core::meta::version::KAFKA_ACCESS;
use alluvium_core::meta::{MetaCommand, MetaOutcome};
use alluvium_runtime::cluster::Cluster;
use alluvium_runtime::error::ChangeError;
use alluvium_runtime::ingest::streams::Streams;
use alluvium_runtime::meta::MetaHandle;
use alluvium_server::state::ServerState;
use alluvium_service::auth::{Authenticator, audit, make_verifiers};
use anyhow::Context;

/// The minimum length of the password. Shorter ones are too easy to guess.
const PASSWORD_BYTES_MIN: usize = 8;

/// The reason that a node without the password file reports while it waits.
const WAIT_REASON: &str = "the first user to be created by a node with admin_password_file \
     (ALLUVIUM_ADMIN_PASSWORD_FILE), which is not set on this node";

/// The delay before a failed proposal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// Creates the user `admin` if authentication is required and no user can log in. In a cluster of
/// several nodes, those without the password file wait for one that has it.
pub async fn ensure(
    guard: &Authenticator,
    state: &ServerState,
    cluster: &Cluster,
    meta: &MetaHandle,
    file: Option<&Path>,
) -> anyhow::Result<()> {
    if !guard.is_required() || cluster.known().access.has_users() {
        return Ok(());
    }
    let Some(file) = file else {
        if !cluster.others().is_empty() {
            state.waits_for(WAIT_REASON);
            tracing::warn!("waiting for {WAIT_REASON}");
            wait_for_first_user(cluster).await;
            return Ok(());
        }
        anyhow::bail!(
            "authentication is required, but no user can log in; write a password to a file that \
             only this process can read, set admin_password_file (ALLUVIUM_ADMIN_PASSWORD_FILE) \
             to its path and restart; it becomes the password of the user \"{ADMIN}\""
        );
    };
    let text = std::fs::read_to_string(file)
        .with_context(|| format!("read the password of the first admin, {}", file.display()))?;
    let password = text.trim_end_matches(['\r', '\n']);
    anyhow::ensure!(
        PASSWORD_BYTES_MIN <= password.len(),
        "the password in {} has fewer than {PASSWORD_BYTES_MIN} bytes",
        file.display()
    );
    let mut verifiers = make_verifiers(Secret::new(password)).await?;
    anyhow::ensure!(verifiers.is_some(), "the password in {} cannot be used", file.display());
    if let Some(verifiers) = &mut verifiers
        && cluster.known().version < KAFKA_ACCESS
    {
        verifiers.sha512 = None;
    }
    let name = ADMIN.to_owned();
    let (login, quotas) = (Some(true), QuotaChanges::new());
    let alter = AccessCommand::AlterRole { name, login, verifiers, quotas };
    let outcome = change(meta, &MetaCommand::Access(alter)).await?;
    match outcome {
        MetaOutcome::AccessChanged | MetaOutcome::NothingToDo => {
            guard.audit().first_admin();
            Ok(())
        }
        other => anyhow::bail!("unexpected outcome of creating the first admin: {other:?}"),
    }
}

/// Waits until a user exists who may log in.
async fn wait_for_first_user(cluster: &Cluster) {
    let mut changes = cluster.changes();
    while !cluster.known().access.has_users() {
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Creates the audit stream if it does not exist. It has no owner, so by default only admins can
/// read it.
pub async fn ensure_audit(streams: &Streams, meta: &MetaHandle) -> anyhow::Result<()> {
    let definition = audit::definition();
    let schema = definition.schema.clone();
    if streams.get(AUDIT).is_none() {
        let created_at = clock::now();
        let create = MetaCommand::CreateStream { definition, if_not_exists: true, created_at };
        change(meta, &create).await.context("create the audit stream")?;
    }
    let found = streams.get(AUDIT);
    if found.is_none_or(|found| found.stream.definition.schema.columns() != schema.columns()) {
        tracing::error!(
            "\"{AUDIT}\" is a user-defined stream or view; audit events go only to the log"
        );
    }
    Ok(())
}

/// Proposes a change until it commits. While a new cluster starts, the meta group grows and its
/// leader may change. The changes proposed here are idempotent.
async fn change(meta: &MetaHandle, command: &MetaCommand) -> Result<MetaOutcome, ChangeError> {
    loop {
        match meta.change(command.clone()).await {
            Err(ChangeError::NotLeader { .. } | ChangeError::Busy | ChangeError::Lost) => {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            answer => return answer,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use alluvium_core::ids::{Index, NodeId};
    use alluvium_core::meta::Meta;
    use alluvium_core::replica::Machine;
    use alluvium_runtime::cluster::ClusterSnapshot;
    use futures::FutureExt;

    use super::*;

    #[test]
    fn node_without_password_file_waits_for_the_first_user() {
        let (cluster, mut meta) = (Cluster::new(NodeId(2), 1, String::new()), Meta::default());
        let mut waiting = Box::pin(wait_for_first_user(&cluster));
        cluster.publish(ClusterSnapshot {
            access: meta.access().clone(),
            ..ClusterSnapshot::default()
        });
        assert_eq!(waiting.as_mut().now_or_never(), None, "no user can log in yet");
        let (name, quotas) = (ADMIN.to_owned(), QuotaChanges::new());
        let alter = AccessCommand::AlterRole { name, login: Some(true), verifiers: None, quotas };
        let outcome = meta.apply(Index(1), &MetaCommand::Access(alter).encode());
        assert_matches!(outcome, Ok(MetaOutcome::AccessChanged));
        cluster.publish(ClusterSnapshot {
            access: meta.access().clone(),
            ..ClusterSnapshot::default()
        });
        assert_eq!(waiting.now_or_never(), Some(()));
    }
}
