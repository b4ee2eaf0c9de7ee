//! Reads a cluster's state over SQL and HTTP, and waits for conditions on it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Cluster;

/// Polling interval.
const POLL: Duration = Duration::from_millis(50);

/// Timeout for one polling attempt.
const ATTEMPT_WAIT_MAX: Duration = Duration::from_secs(5);

/// Calls `look` until it returns a value. Errors are retried too, and the last one is reported on
/// timeout.
pub async fn poll<T>(wait_max: Duration, look: impl AsyncFn() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + wait_max;
    let mut ticks = tokio::time::interval(POLL);
    loop {
        ticks.tick().await;
        let looked = tokio::time::timeout(ATTEMPT_WAIT_MAX, look()).await;
        let why = match looked {
            Ok(Ok(Some(found))) => return Ok(found),
            Ok(Ok(None)) => None,
            Ok(Err(error)) => Some(error),
            Err(_) => Some(anyhow::anyhow!("no response within {ATTEMPT_WAIT_MAX:?}")),
        };
        if deadline < Instant::now() {
            let what = format!("condition not met after {wait_max:?}");
            return Err(match why {
                Some(why) => why.context(what),
                None => anyhow::anyhow!(what),
            });
        }
    }
}

/// Returns the raw response of `/readyz`, including the headers.
pub async fn readyz(address: &str) -> Result<String> {
    get(address, "/readyz").await
}

/// Returns the raw response to a GET request, including the headers.
pub async fn get(address: &str, path: &str) -> Result<String> {
    let mut socket = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    socket.read_to_string(&mut response).await?;
    Ok(response)
}

/// Returns the value of an unlabelled metric.
pub async fn metric(address: &str, name: &str) -> Result<f64> {
    let text = get(address, "/metrics").await?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("there is no metric {name}"))?.parse()?)
}

/// The state that `system.partitions` shows for a partition that has no replica on this node.
const REMOTE_STATE: &str = "on other nodes";

/// One node's view of a partition.
#[derive(Clone, Copy, Debug)]
struct PartitionStatus {
    /// Index of the owner, if the node knows it.
    owner: Option<usize>,
    /// True if the node holds a replica.
    is_here: bool,
}

impl Cluster {
    async fn partition_statuses(
        &self,
        node: usize,
        stream: &str,
    ) -> Result<BTreeMap<u32, PartitionStatus>> {
        let client = self.poll_client(node).await?;
        let result = client
            .query(&format!(
                "SELECT partition, owner, state FROM system.partitions WHERE stream = '{stream}'"
            ))
            .await?;
        let (partitions, owners) = (result.integers(0)?, result.integers(1)?);
        let mut all = BTreeMap::new();
        for ((partition, owner), state) in partitions.into_iter().zip(owners).zip(result.texts(2)?)
        {
            let status =
                PartitionStatus { owner: self.index_of(owner), is_here: state != REMOTE_STATE };
            all.insert(u32::try_from(partition)?, status);
        }
        Ok(all)
    }

    /// Returns the owner of each partition. Fails unless all running replicas agree on it.
    async fn agreed(&self, stream: &str, partitions: u32) -> Result<BTreeMap<u32, usize>> {
        let mut agreed = BTreeMap::new();
        for node in self.running() {
            let statuses = self.partition_statuses(node, stream).await?;
            if statuses.len() != usize::try_from(partitions)? {
                bail!("{} of {partitions} partitions are known to n{}", statuses.len(), node + 1);
            }
            for (partition, status) in statuses.into_iter().filter(|(_, status)| status.is_here) {
                let owner = status.owner.context("a partition has no owner")?;
                let other = agreed.insert(partition, owner);
                if other.is_some_and(|other| other != owner) {
                    bail!(
                        "nodes disagree on the owner of partition {partition}: {other:?}, {owner}"
                    );
                }
            }
        }
        if agreed.len() != usize::try_from(partitions)? {
            bail!("some of {partitions} partitions have no live replica: {agreed:?}");
        }
        Ok(agreed)
    }

    /// Waits until every partition of a stream has an owner, and the nodes that run agree on it.
    pub async fn wait_owned(
        &self,
        stream: &str,
        partitions: u32,
        wait_max: Duration,
    ) -> Result<BTreeMap<u32, usize>> {
        poll(wait_max, async || Ok(Some(self.agreed(stream, partitions).await?)))
            .await
            .with_context(|| format!("wait for the owners of {stream}"))
    }

    /// Waits until every group is fully replicated, so that any one running node could stop safely.
    pub async fn wait_replicated(&self, wait_max: Duration) -> Result<()> {
        for node in self.running() {
            let is_safe = async || {
                let text = get(&self.addresses(node).http, "/restart-risk").await?;
                anyhow::ensure!(text.starts_with("HTTP/1.1 200"), "{text}");
                Ok(Some(()))
            };
            poll(wait_max, is_safe).await.with_context(|| self.name(node))?;
        }
        Ok(())
    }

    /// Waits until no replica is damaged or moving, no view waits for a repair, and every node that
    /// joined again under a new id has replaced its former self. All nodes must be running.
    pub async fn wait_repaired(&mut self, wait_max: Duration) -> Result<()> {
        let checks = [
            ("SELECT count(*) FROM system.nodes WHERE state <> 'removed'", self.len()),
            ("SELECT count(*) FROM system.partitions WHERE damaged <> ''", 0),
            ("SELECT count(*) FROM system.moves", 0),
            ("SELECT count(*) FROM system.views WHERE last_error LIKE '%is damaged%'", 0),
        ];
        for node in 0..self.len() {
            let id = poll(wait_max, async || {
                let client = self.poll_client(node).await?;
                for (sql, expected) in checks {
                    let found = usize::try_from(client.query(sql).await?.single()?)?;
                    anyhow::ensure!(found == expected, "{sql} gives {found}");
                }
                Ok(Some(client.status().await?.node_id))
            });
            let id = id.await.with_context(|| self.name(node))?;
            self.ids[node] = Some(id);
        }
        self.wait_replicated(wait_max).await
    }

    /// Drains a node, then activates it so that it regains its share of the partitions.
    pub async fn drain_and_activate(&self, node: usize) -> Result<()> {
        for verb in ["drain", "activate"] {
            self.command(node, &["node", verb, &self.name(node)]).await?;
        }
        Ok(())
    }

    /// Returns the voters of each partition.
    pub async fn voters(&self, stream: &str) -> Result<BTreeMap<u32, Vec<usize>>> {
        let node = self.running().next().context("no node is running")?;
        let client = self.poll_client(node).await?;
        let result = client
            .query(&format!(
                "SELECT partition, replicas FROM system.partitions WHERE stream = '{stream}'"
            ))
            .await?;
        let mut voters = BTreeMap::new();
        for (partition, ids) in result.integers(0)?.into_iter().zip(result.texts(1)?) {
            let index = |id: &str| self.index_of(id.trim().parse().ok()?);
            let nodes: Option<Vec<usize>> = ids.split(',').map(index).collect();
            let nodes = nodes.with_context(|| format!("partition {partition} is on {ids:?}"))?;
            voters.insert(u32::try_from(partition)?, nodes);
        }
        Ok(voters)
    }

    /// Waits until each node in `among` owns an equal share of the partitions, give or take one,
    /// and no other node owns any.
    pub async fn wait_balanced(
        &self,
        stream: &str,
        partitions: u32,
        among: &[usize],
        wait_max: Duration,
    ) -> Result<()> {
        let share = partitions / u32::try_from(among.len())?;
        poll(wait_max, async || {
            let owners = self.agreed(stream, partitions).await?;
            let mut counts: BTreeMap<usize, u32> = among.iter().map(|node| (*node, 0)).collect();
            for owner in owners.into_values() {
                *counts.entry(owner).or_default() += 1;
            }
            let is_fair =
                |(node, count): (&usize, &u32)| among.contains(node) && share.abs_diff(*count) <= 1;
            if counts.iter().all(is_fair) {
                return Ok(Some(()));
            }
            bail!("partitions owned by node: {counts:?}")
        })
        .await
        .with_context(|| format!("wait until {among:?} own {share} each, give or take one"))
    }
}
