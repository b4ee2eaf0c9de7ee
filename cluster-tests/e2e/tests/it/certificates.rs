//! Certificates are renewed and taken back while three nodes are under load: who has a valid one
//! notices nothing, and who has not gets nothing done.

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

/// What has not happened by then does not happen.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Requests of one client over one connection, before it makes another.
const REQUESTS_PER_CONNECTION: u64 = 20;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Nodes and what they show each other and their clients.
struct Encrypted {
    nodes: Vec<Node>,
    dir: TempDir,
}

impl Encrypted {
    async fn start() -> Encrypted {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = Encrypted { nodes: Vec::new(), dir };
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

    /// Where certificates are made, and those of users lie.
    fn authority(&self) -> PathBuf {
        self.dir.path().join("authority")
    }

    fn files_of(&self, node: &str) -> PathBuf {
        self.dir.path().join(node)
    }

    async fn cert(&self, words: &[&str]) {
        let mut command = tokio::process::Command::new(binary().unwrap());
        command.arg("cert").args(words).arg("--certs-dir").arg(self.authority());
        let output = command.output().await.unwrap();
        assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Has every node read its files again, and waits until it says that it has.
    async fn read_again(&self) {
        const SAID: &str = "certificates are read again";
        for node in &self.nodes {
            let before = node.log().matches(SAID).count();
            node.signal(Signal::SIGHUP).unwrap();
            until("a node reads its certificates again", async || {
                before < node.log().matches(SAID).count()
            })
            .await;
        }
    }

    /// Copies what users need to where nobody writes any more.
    fn hand_out(&self, name: &str) -> PathBuf {
        let files = self.dir.path().join(name);
        std::fs::create_dir(&files).unwrap();
        let of_users =
            ["ann", "ben"].map(|user| [".crt", ".key"].map(|end| format!("client.{user}{end}")));
        for name in of_users.concat().into_iter().chain(["ca.crt".to_owned()]) {
            std::fs::copy(self.authority().join(&name), files.join(&name)).unwrap();
        }
        files
    }

    /// Gives nodes and users new certificates and keys.
    async fn renew_all(&self) {
        for name in NODES {
            let files = self.files_of(name).display().to_string();
            self.cert(&["node", name, "--out", &files, "--force"]).await;
        }
        for user in ["ann", "ben"] {
            self.cert(&["client", user, "--force"]).await;
        }
        self.read_again().await;
    }

    async fn revoke(&self, user: &str) {
        let revoked = self.authority().join(format!("client.{user}.crt")).display().to_string();
        self.cert(&["revoke", &revoked]).await;
        for name in NODES {
            let list = self.authority().join("crl.pem");
            std::fs::copy(list, self.files_of(name).join("crl.pem")).unwrap();
        }
        self.read_again().await;
    }

    /// Makes the stream that is appended to, and waits until every node has it all.
    async fn make_stream(&self) -> Client {
        let address = &self.nodes[0].addresses().unwrap().client;
        let client = Client::connect_as(address, &self.authority(), "ben").await.unwrap();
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

/// What one user did at one node.
#[derive(Debug, Default)]
struct Done {
    served: AtomicU64,
    refused: AtomicU64,
    /// Served after it had been refused.
    served_again: AtomicU64,
    last_refusal: Mutex<String>,
}

impl Done {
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

/// What the workers of all users go by.
#[derive(Debug)]
struct Orders {
    /// Where the certificates of users lie by now.
    files: Mutex<PathBuf>,
    stop: AtomicBool,
}

/// Appends and asks until told to stop, over a new connection now and then.
async fn work(address: String, user: &str, orders: &Orders, done: &Done) {
    let mut pace = interval(Duration::from_millis(10));
    let mut client = None;
    for request in 0.. {
        if orders.stop.load(Ordering::SeqCst) {
            return;
        }
        pace.tick().await;
        if request % REQUESTS_PER_CONNECTION == 0 {
            client = None;
        }
        let files = orders.files.lock().unwrap().clone();
        let outcome = once(&mut client, &address, &files, user).await;
        if outcome.is_err() {
            client = None;
        }
        done.count(outcome);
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

/// Waits until each of them was served so often that it has made new connections since.
async fn all_served(who: &[Arc<Done>]) {
    let served = || who.iter().map(|done| done.served.load(Ordering::SeqCst));
    let before: Vec<u64> = served().collect();
    until("everybody is served", async || {
        let refused = who.iter().find(|done| done.refused.load(Ordering::SeqCst) != 0);
        assert!(refused.is_none(), "a valid certificate is refused: {refused:?}");
        served().zip(&before).all(|(now, before)| before + 2 * REQUESTS_PER_CONNECTION < now)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_change_under_load() {
    let cluster = Encrypted::start().await;
    let files = Mutex::new(cluster.hand_out("before"));
    let orders = Arc::new(Orders { files, stop: AtomicBool::new(false) });
    let client = cluster.make_stream().await;
    let mut workers = JoinSet::new();
    let [ann, ben] = ["ann", "ben"].map(|user| {
        let at = |node: &Node| {
            let (done, orders) = (Arc::new(Done::default()), orders.clone());
            let (address, counted) = (node.addresses().unwrap().client.clone(), done.clone());
            workers.spawn(async move { work(address, user, &orders, &counted).await });
            done
        };
        cluster.nodes.iter().map(at).collect::<Vec<_>>()
    });
    let everybody = [ann.clone(), ben.clone()].concat();
    all_served(&everybody).await;

    cluster.renew_all().await;
    *orders.files.lock().unwrap() = cluster.hand_out("renewed");
    all_served(&everybody).await;

    cluster.revoke("ann").await;
    until("who is revoked is refused everywhere", async || {
        ann.iter().all(|done| 2 * REQUESTS_PER_CONNECTION < done.refused.load(Ordering::SeqCst))
    })
    .await;
    all_served(&ben).await;
    orders.stop.store(true, Ordering::SeqCst);
    workers.join_all().await;

    for done in &ann {
        assert_eq!(done.served_again.load(Ordering::SeqCst), 0, "accepted once revoked: {done:?}");
    }
    let served = everybody.iter().map(|done| done.served.load(Ordering::SeqCst)).sum::<u64>();
    let kept = client.query("SELECT count(*) FROM kept").await.unwrap().single().unwrap();
    let kept = u64::try_from(kept).unwrap();
    // The last append of the revoked user at each node may have been carried out unanswered.
    assert!((3 * served..=3 * (served + 3)).contains(&kept), "{kept} rows of {served} appends");
}
