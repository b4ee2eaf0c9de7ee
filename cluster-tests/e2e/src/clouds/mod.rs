//! One cluster over three clouds that are far from each other, one of which is cut off.
//!
//! Each cloud has a stream that stays there and survives the loss of a zone; all share one that
//! survives the loss of a region. Writers in each cloud append to both, one event after the other,
//! through the nodes beside them. The cloud that owns the shared stream is cut off, and comes back.
//!
//! In reading order: [`provision`] configures the nodes, [`writers`] append, [`report`] says how
//! long that took and what must hold. The clouds are network namespaces of this machine.

mod provision;
mod report;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use alluvium_proto::v1::query_request::Freshness;
use anyhow::{Context, Result, bail};
use tokio::task::JoinSet;

use self::provision::Provisioned;
pub use self::report::CloudsReport;
use self::report::StaleReads;
use self::writers::{Writer, Written};
use crate::client::Client;
use crate::cluster::{Cluster, Side, status};

/// How long a message from one cloud to another and its answer take.
pub const ROUND_TRIP: Duration = Duration::from_millis(60);

/// The stream of all clouds.
pub const SHARED: &str = "everywhere";

/// What is not there by then is not coming.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Connections are made, and owners found, before anything is measured.
const WARM_UP: Duration = Duration::from_secs(5);

/// Between two questions at the cloud that is cut off.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// How old answers there may be: older than the cut is long.
const STALENESS_MS: u32 = 600_000;

/// Zones of each cloud.
const ZONES: [&str; 3] = ["a", "b", "c"];

/// Name and region of each cloud, in the order in which their nodes are counted.
const CLOUDS: [(&str, &str); 3] =
    [("aws", "eu-west-1"), ("azure", "westeurope"), ("cellar", "own")];

/// What to do.
#[derive(Clone, Debug)]
pub struct CloudsOptions {
    /// How long events are appended before the cut.
    pub steady: Duration,
    /// How long the cloud is cut off.
    pub cut: Duration,
    /// What configures the nodes. `None`: they are told the first node and where they stand.
    pub script: Option<PathBuf>,
}

/// One cloud.
#[derive(Clone, Debug)]
pub struct Cloud {
    /// What it is called.
    pub name: &'static str,
    /// Its nodes, each in a zone of its own.
    pub nodes: Vec<usize>,
}

/// Where the nodes of a cluster stand.
#[derive(Debug)]
pub struct Clouds {
    /// In the order of their nodes.
    pub all: Vec<Cloud>,
    /// Answers for a cloud meanwhile.
    _provisioned: Option<Provisioned>,
}

impl Cloud {
    /// The stream whose copies stay here.
    pub fn stream(&self) -> String {
        format!("at_{}", self.name)
    }
}

impl Clouds {
    /// Starts so many nodes in each cloud, in an empty cluster.
    pub async fn start(
        cluster: &mut Cluster,
        nodes: [usize; 3],
        script: Option<&Path>,
    ) -> Result<Clouds> {
        let mut all = Vec::new();
        let mut localities = Vec::new();
        for ((name, region), count) in CLOUDS.into_iter().zip(nodes) {
            let mut cloud = Cloud { name, nodes: Vec::new() };
            for zone in &ZONES[..count] {
                cloud.nodes.push(cluster.prepare(None)?);
                localities.push(format!("cloud={name},region={region},zone={zone}"));
            }
            all.push(cloud);
        }
        let sites: Vec<Vec<usize>> = all.iter().map(|cloud| cloud.nodes.clone()).collect();
        cluster.move_apart(&sites, ROUND_TRIP).await?;
        let provisioned = match script {
            Some(script) => Some(Provisioned::by(script, cluster, &all, &localities).await?),
            None => {
                for (node, locality) in localities.into_iter().enumerate() {
                    cluster.set(node, vec![("ALLUVIUM_LOCALITY".into(), locality)]);
                }
                None
            }
        };
        cluster.join_all().await?;
        Ok(Clouds { all, _provisioned: provisioned })
    }

    /// Makes the stream that all clouds share, and one for each cloud with nodes enough for it.
    pub async fn create_streams(&self, cluster: &Cluster) -> Result<()> {
        let client = cluster.client(0).await?;
        let create = async |name: &str, options: &str| {
            let sql = format!("CREATE STREAM IF NOT EXISTS {name} (n BIGINT) WITH ({options})");
            // The cluster speaks the newest version a moment after its last node has joined.
            let created = status::poll(WAIT_MAX, async || Ok(Some(client.query(&sql).await?)));
            created.await.map(drop).with_context(|| sql.clone())
        };
        create(SHARED, "survive = 'region'").await?;
        for cloud in self.all.iter().filter(|cloud| cloud.nodes.len() == ZONES.len()) {
            let options = format!("survive = 'zone', locality = 'cloud={}'", cloud.name);
            create(&cloud.stream(), &options).await?;
        }
        Ok(())
    }

    /// The cloud of a node.
    fn of(&self, node: usize) -> Result<usize> {
        let place = self.all.iter().position(|cloud| cloud.nodes.contains(&node));
        place.context("every node stands in a cloud")
    }
}

/// Measures, cuts, heals and audits.
pub async fn run(options: &CloudsOptions, say: &mut dyn FnMut(&str)) -> Result<CloudsReport> {
    let mut cluster = Cluster::start(0, &[]).await?;
    if let Some(reason) = cluster.why_no_cuts() {
        bail!("clouds need network namespaces: {reason}");
    }
    let clouds = Clouds::start(&mut cluster, [ZONES.len(); 3], options.script.as_deref()).await?;
    clouds.create_streams(&cluster).await?;
    say(&format!("{} nodes in {} clouds", cluster.len(), clouds.all.len()));
    let report = measure(options, &cluster, &clouds, say).await;
    report.with_context(|| cluster.log_ends())
}

async fn measure(
    options: &CloudsOptions,
    cluster: &Cluster,
    clouds: &Clouds,
    say: &mut dyn FnMut(&str),
) -> Result<CloudsReport> {
    let owners = cluster.wait_owned(SHARED, 1, WAIT_MAX).await?;
    let owner = owners[&0];
    let lost = clouds.of(owner)?;
    let ending = Arc::new(AtomicBool::new(false));
    let mut writers = JoinSet::new();
    for (place, cloud) in clouds.all.iter().enumerate() {
        let side = if place == lost { Side::Far } else { Side::Near };
        for stream in [cloud.stream(), SHARED.to_owned()] {
            let first = i64::try_from(writers.len())? << 32;
            let writer = Writer::new(cluster, cloud, side, stream, first);
            writers.spawn(writer.run(ending.clone()));
        }
    }
    tokio::time::sleep(WARM_UP).await;
    let begun = Instant::now();
    tokio::time::sleep(options.steady).await;

    say(&format!("{} is cut off, which owns {SHARED}", clouds.all[lost].name));
    let address = &cluster.addresses(owner).client;
    let reader = Client::connect_with(address, &cluster.reach(Side::Far)).await?;
    // It knows from now on how old its copy is.
    reader.query(&count()).await?;
    let cut = Instant::now();
    cluster.split(&clouds.all[lost].nodes)?;
    let stale = ask(&reader, cut + options.cut).await;
    let healed = Instant::now();
    cluster.heal()?;
    cluster.wait_ready().await?;
    ending.store(true, Ordering::Relaxed);
    let mut written: Vec<Written> = writers.join_all().await;
    written.sort_by_key(|written| written.first);
    let missing = missing(cluster, clouds, &written).await?;
    let lost = clouds.all[lost].name;
    Ok(CloudsReport { written, begun, cut, healed, lost, stale, missing })
}

fn count() -> String {
    format!("SELECT count(*) FROM {SHARED}")
}

/// Asks the node until then for what it has, however old.
async fn ask(reader: &Client, until: Instant) -> StaleReads {
    let mut stale = StaleReads::default();
    let mut ticks = tokio::time::interval(ASK_EVERY);
    while Instant::now() < until {
        ticks.tick().await;
        let asked = Instant::now();
        let freshness = Some(Freshness::MaxStalenessMs(STALENESS_MS));
        match reader.query_fresh(&count(), freshness).await {
            Ok(answer) => {
                stale.latencies.add(asked.elapsed());
                let end = answer.as_of(SHARED).ok().and_then(|it| it.offsets.get(&0).copied());
                stale.ends.extend(end);
            }
            Err(refused) => stale.refused.push(refused.message().to_owned()),
        }
    }
    stale
}

/// What was acknowledged and is not found, asked for in every cloud.
async fn missing(cluster: &Cluster, clouds: &Clouds, written: &[Written]) -> Result<Vec<String>> {
    let mut acked: BTreeMap<&str, BTreeSet<i64>> = BTreeMap::new();
    for written in written {
        let events = written.acked.iter().map(|event| event.n);
        acked.entry(&written.stream).or_default().extend(events);
    }
    let mut missing = Vec::new();
    for cloud in &clouds.all {
        let client = cluster.client(cloud.nodes[0]).await?;
        for (stream, acked) in &acked {
            let sql = format!("SELECT n FROM {stream}");
            let asked = status::poll(WAIT_MAX, async || Ok(Some(client.query(&sql).await?)));
            let found = asked.await.with_context(|| sql.clone())?.integers(0)?;
            let found: BTreeSet<i64> = found.into_iter().collect();
            let count = acked.difference(&found).count();
            if count != 0 {
                missing.push(format!("{count} of {} in {stream}, by {}", acked.len(), cloud.name));
            }
        }
    }
    Ok(missing)
}
