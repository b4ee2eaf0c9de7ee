//! Opens the data directory, and decides what becomes of one whose log is damaged.
//!
//! A member of a cluster sets its data aside and joins as a new node. A single node has no other
//! copy: it starts if no more than its last write is lost, which a disk that tears writes can
//! cause, and otherwise leaves the decision to the operator.

use std::sync::Arc;

use alluvium_base::clock::Stopwatch;
use alluvium_base::config::Config;
use alluvium_base::config::size;
use alluvium_connectors::TierClient;
use alluvium_core::ids::GroupId;
use alluvium_core::meta::Meta;
use alluvium_net::tls::Tls;
use alluvium_service::tiering;
use alluvium_store::Tier;
use alluvium_store::{Replacement, Store, StoreOptions};
use anyhow::Context;
use tokio::runtime::Runtime;

use super::join;
use crate::recovery::{replay, state_ahead};

/// True if the node is known to have other members, or may have some.
pub(super) fn has_peers(config: &Config) -> bool {
    let saved = Replacement(&config.data_dir).peers();
    saved.map_or(!config.seeds.is_empty(), |peers| !peers.is_empty())
}

/// The places in which a node keeps events.
pub(super) struct Storage {
    pub store: Arc<Store>,
    pub tier: Option<Arc<TierClient>>,
}

impl Storage {
    pub(super) fn open(config: &Config, cores: usize, io: &Runtime) -> anyhow::Result<Storage> {
        let tier = config.tier_url.as_deref().map(|url| io.block_on(TierClient::open(url)));
        let tier = tier.transpose().context("open tiered storage")?.map(Arc::new);
        let cached =
            |client| Tier::new(Arc::new(tiering::Reader(client)), config.memory.tier_cache_bytes);
        let options = StoreOptions {
            log_memtable_bytes: config.memory.log_memtable_bytes,
            state_memtable_bytes: config.memory.state_memtable_bytes,
            cache_bytes: config.memory.cache_bytes,
            segment_bytes: config.segment_bytes,
            scrub_bytes_per_second: config.scrub_bytes,
            flush_bytes_per_second: size::flush_bytes_per_second(cores),
            tier: tier.clone().map(cached).map(Arc::new),
            ..StoreOptions::new(Arc::new(Stopwatch::start()))
        };
        Ok(Storage { store: Arc::new(open(config, options, io)?), tier })
    }
}

/// Opens the store, in an emptied directory if other nodes can replace a damaged one.
fn open(config: &Config, options: StoreOptions, io: &Runtime) -> anyhow::Result<Store> {
    let (dir, has_peers) = (Replacement(&config.data_dir), has_peers(config));
    let lost_writes_max = if config.accept_outdated { u64::MAX } else { u64::from(!has_peers) };
    let options = StoreOptions { lost_writes_max, ..options };
    let identity = dir.identity()?;
    if !has_peers || identity.is_none() {
        dir.unmark()?;
    }
    let reason = match dir.marked() {
        Some(reason) => reason,
        None => match Store::open(&config.data_dir, options.clone()) {
            Ok(store) => return accept_loss(&store).map(|()| store),
            Err(error) if error.is_corruption() => error.to_string(),
            Err(error) => return Err(error.into()),
        },
    };
    let advice = format!(
        "{reason}; restore a backup, or keep what is readable with: alluvium recover --data-dir {}",
        config.data_dir.display()
    );
    let identity = identity.filter(|_| has_peers).context(advice.clone())?;
    let tls = Tls::load(config.tls.clone()).context("read the certificates")?;
    let found = io.block_on(join::find_member(config, &tls, io.handle(), &identity));
    found.with_context(|| {
        format!("no other member responds, so this node cannot replace its data: {advice}")
    })?;
    let aside = dir.set_aside(identity.node_id)?;
    tracing::error!(reason, aside = %aside.display(), "the log is damaged; joining as a new node");
    Ok(Store::open(&config.data_dir, options)?)
}

/// Reports writes that the log has lost, and repairs the view state that includes them.
fn accept_loss(store: &Store) -> anyhow::Result<()> {
    let writes = store.lost_writes();
    if writes == 0 {
        return Ok(());
    }
    tracing::error!(
        writes,
        "the end of the log is damaged; acknowledged events in these writes are lost"
    );
    let (_, catalog) = replay::<Meta>(store, GroupId::META)?;
    for state in state_ahead(store, &catalog)? {
        state.repair(store)?;
    }
    Ok(store.accept_lost_writes()?)
}
