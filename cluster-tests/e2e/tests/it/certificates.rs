//! Renews and revokes certificates on three nodes under load. Clients with valid certificates see
//! no error, and a revoked client is always rejected.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_e2e::client::{Client, json_request};
use cluster_e2e::node::{Node, NodeOptions, binary};
use nix::sys::signal::Signal;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Requests after which a client reconnects.
const REQUESTS_PER_CONNECTION: u64 = 20;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// A TLS cluster and its certificate files.
struct TlsCluster {
    nodes: Vec<Node>,
    dir: TempDir,
}

impl TlsCluster {
    async fn start() -> TlsCluster {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = TlsCluster { nodes: Vec::new(), dir };
        cluster.cert(&["ca"]).await;
        for user in ["ann", "ben"] {
            cluster.cert(&["client", user]).await;
        }
        for name in NODES {
            let files = cluster.files_of(name).display().to_string();
            cluster.cert(&["node", name, "--out", &files]).await;
            let mut options = NodeOptions::default().flag("--name").flag(name);
            options = options.flag("--certs-dir").flag(files);
            if let Some(first) = cluster.nodes.first() {
                options = options.flag("--seeds").flag(first.addresses().unwrap().peer.clone());
            }
            cluster.nodes.push(Node::start(options).await.unwrap());
        }
        cluster
    }

    /// Returns the CA directory, which also holds the client certificates.
    fn ca_dir(&self) -> PathBuf {
        self.dir.path().join("authority")
    }

    fn files_of(&self, node: &str) -> PathBuf {
        self.dir.path().join(node)
    }

    async fn cert(&self, words: &[&str]) {
        let mut command = tokio::process::Command::new(binary().unwrap());
        command.arg("cert").args(words).arg("--certs-dir").arg(self.ca_dir());
        let output = command.output().await.unwrap();
        assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Makes every node reload its certificates, and waits for the log message that confirms it.
    async fn reload(&self) {
        const RELOADED: &str = "certificates reloaded";
        for node in &self.nodes {
            let before = node.log().matches(RELOADED).count();
            node.signal(Signal::SIGHUP).unwrap();
            until("a node reloads its certificates", async || {
                before < node.log().matches(RELOADED).count()
            })
            .await;
        }
    }

    /// Copies the client certificates to a new directory that later renewals do not modify.
    fn distribute(&self, name: &str) -> PathBuf {
        let files = self.dir.path().join(name);
        std::fs::create_dir(&files).unwrap();
        let of_users =
            ["ann", "ben"].map(|user| [".crt", ".key"].map(|end| format!("client.{user}{end}")));
        for name in of_users.concat().into_iter().chain(["ca.crt".to_owned()]) {
            std::fs::copy(self.ca_dir().join(&name), files.join(&name)).unwrap();
        }
        files
    }

    /// Issues new certificates and keys to all nodes and users.
    async fn renew_all(&self) {
        for name in NODES {
            let files = self.files_of(name).display().to_string();
            self.cert(&["node", name, "--out", &files, "--force"]).await;
        }
        for user in ["ann", "ben"] {
            self.cert(&["client", user, "--force"]).await;
        }
        self.reload().await;
    }

    async fn revoke(&self, user: &str) {
        let revoked = self.ca_dir().join(format!("client.{user}.crt")).display().to_string();
        self.cert(&["revoke", &revoked]).await;
        for name in NODES {
            let list = self.ca_dir().join("crl.pem");
            std::fs::copy(list, self.files_of(name).join("crl.pem")).unwrap();
        }
        self.reload().await;
    }

    /// Creates the stream and waits until every partition has three replicas.
    async fn make_stream(&self) -> Client {
        let address = &self.nodes[0].addresses().unwrap().client;
        let client = Client::connect_as(address, &self.ca_dir(), "ben").await.unwrap();
        client.query("CREATE STREAM kept (a BIGINT) WITH (partitions = 3)").await.unwrap();
        let held = "SELECT count(*) FROM system.partitions \
                    WHERE stream = 'kept' AND replicas LIKE '%,%,%'";
        until("each partition is on three nodes", async || {
            client.query(held).await.unwrap().single().unwrap() == 3
        })
        .await;
        client
    }
}

async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let (begun, mut looks) = (Instant::now(), interval(Duration::from_millis(20)));
    while !is_so().await {
        assert!(begun.elapsed() < WAIT_MAX, "{what}");
        looks.tick().await;
    }
}

/// Request counters for one user at one node.
#[derive(Debug, Default)]
struct Counters {
    served: AtomicU64,
    refused: AtomicU64,
    /// Requests served after the first rejection.
    served_again: AtomicU64,
    last_refusal: Mutex<String>,
}

impl Counters {
    fn count(&self, outcome: anyhow::Result<()>) {
        match outcome {
            Ok(()) if self.refused.load(Ordering::SeqCst) == 0 => &self.served,
            Ok(()) => &self.served_again,
            Err(error) => {
                *self.last_refusal.lock().unwrap() = format!("{error:#}");
                &self.refused
            }
        }
        .fetch_add(1, Ordering::SeqCst);
    }
}

/// Control state shared by all workers.
#[derive(Debug)]
struct Control {
    /// The current directory of client certificates.
    files: Mutex<PathBuf>,
    stop: AtomicBool,
}

/// Appends and queries until stopped, reconnecting periodically.
async fn work(address: String, user: &str, control: &Control, counters: &Counters) {
    let mut pace = interval(Duration::from_millis(10));
    let mut client = None;
    for request in 0.. {
        if control.stop.load(Ordering::SeqCst) {
            return;
        }
        pace.tick().await;
        if request % REQUESTS_PER_CONNECTION == 0 {
            client = None;
        }
        let files = control.files.lock().unwrap().clone();
        let outcome = once(&mut client, &address, &files, user).await;
        if outcome.is_err() {
            client = None;
        }
        counters.count(outcome);
    }
}

async fn once(
    client: &mut Option<Client>,
    address: &str,
    files: &Path,
    user: &str,
) -> anyhow::Result<()> {
    let client = match client {
        Some(client) => client,
        None => client.insert(Client::connect_as(address, files, user).await?),
    };
    client.append(json_request("kept", None, "{\"a\":1}\n{\"a\":2}\n{\"a\":3}\n")).await?;
    client.query("SELECT count(*) FROM kept").await?;
    Ok(())
}

/// Waits until every worker has been served often enough to have reconnected.
async fn all_served(workers: &[Arc<Counters>]) {
    let served = || workers.iter().map(|counters| counters.served.load(Ordering::SeqCst));
    let before: Vec<u64> = served().collect();
    until("every worker is served", async || {
        let refused = workers.iter().find(|counters| counters.refused.load(Ordering::SeqCst) != 0);
        assert!(refused.is_none(), "a valid certificate is refused: {refused:?}");
        served().zip(&before).all(|(now, before)| before + 2 * REQUESTS_PER_CONNECTION < now)
    })
    .await;
}

// One thread: hyper can lose a request that is sent while another thread closes its connection.
#[tokio::test]
async fn certificates_change_under_load() {
    let cluster = TlsCluster::start().await;
    let files = Mutex::new(cluster.distribute("before"));
    let control = Arc::new(Control { files, stop: AtomicBool::new(false) });
    let client = cluster.make_stream().await;
    let mut workers = JoinSet::new();
    let [ann, ben] = ["ann", "ben"].map(|user| {
        let at = |node: &Node| {
            let (counters, control) = (Arc::new(Counters::default()), control.clone());
            let (address, counted) = (node.addresses().unwrap().client.clone(), counters.clone());
            workers.spawn(async move { work(address, user, &control, &counted).await });
            counters
        };
        cluster.nodes.iter().map(at).collect::<Vec<_>>()
    });
    let everybody = [ann.clone(), ben.clone()].concat();
    all_served(&everybody).await;

    cluster.renew_all().await;
    *control.files.lock().unwrap() = cluster.distribute("renewed");
    all_served(&everybody).await;

    cluster.revoke("ann").await;
    until("every node rejects the revoked user", async || {
        ann.iter()
            .all(|counters| 2 * REQUESTS_PER_CONNECTION < counters.refused.load(Ordering::SeqCst))
    })
    .await;
    all_served(&ben).await;
    control.stop.store(true, Ordering::SeqCst);
    workers.join_all().await;

    for counters in &ann {
        assert_eq!(
            counters.served_again.load(Ordering::SeqCst),
            0,
            "accepted once revoked: {counters:?}"
        );
    }
    let served =
        everybody.iter().map(|counters| counters.served.load(Ordering::SeqCst)).sum::<u64>();
    let kept = client.query("SELECT count(*) FROM kept").await.unwrap().single().unwrap();
    let kept = u64::try_from(kept).unwrap();
    // The revoked user's last append at each node may have succeeded without being counted.
    assert!((3 * served..=3 * (served + 3)).contains(&kept), "{kept} rows of {served} appends");
}
