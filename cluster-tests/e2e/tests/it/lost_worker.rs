//! A node is killed while others answer with what it sends them: every answer is the right one, or
//! an error after which the same question may be asked again. None is a part of itself.

use std::sync::Arc;
use std::time::Duration;

use cluster_e2e::client::Client;
use cluster_e2e::cluster::{Cluster, status};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::JoinSet;
use tonic::{Code, Status};

/// What is not there by then is not coming.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// How often the node is killed: each time other questions are at another place.
const ROUNDS: usize = 4;

/// Who asks at each of the other nodes, without a pause.
const ASKERS: usize = 4;

/// Three replicas on four nodes: each node has to ask others, and when one is lost, others can go
/// on with what was begun.
const CREATE: &str =
    "CREATE STREAM sent (n BIGINT) PARTITION BY (n) WITH (partitions = 8, replicas = 3)";

const QUESTIONS: [&str; 5] = [
    "SELECT count(*), sum(n) FROM sent",
    // These rows are sent on while more of them come.
    "SELECT n, repeat('x', 200) AS text FROM sent",
    "SELECT n % 7 AS rest, count(*), max(n) FROM sent GROUP BY rest",
    "SELECT count(*) FROM sent a JOIN sent b ON a.n = b.n + 1",
    // This one is joined by the nodes that hold the events.
    "SELECT a.n FROM sent a JOIN sent b USING (n) WHERE b.n % 3 = 0",
];

/// What became of a question.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Right,
    TryAgain,
    Wrong(String),
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_lost_amid_queries_leaves_right_answers_or_errors() {
    let mut cluster = Cluster::start(4, &[]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    client.query(CREATE).await.unwrap();
    let insert = "INSERT INTO sent SELECT value FROM generate_series(1, 60000)";
    client.query(insert).await.unwrap();
    let mut right = Vec::new();
    for sql in QUESTIONS {
        right.push(lines(&client, sql).await.unwrap());
    }
    assert_eq!(right[0], ["60000|1800030000"]);
    assert_eq!(right[3], ["59999"]);

    let right = Arc::new(right);
    let worker = worker(&cluster, &client).await;
    let (tells, mut outcomes) = mpsc::unbounded_channel();
    let mut askers = JoinSet::new();
    for node in (0..cluster.len()).filter(|node| *node != worker) {
        for first in 0..ASKERS {
            let client = cluster.client(node).await.unwrap();
            askers.spawn(ask(client, first, right.clone(), tells.clone()));
        }
    }
    let many = 2 * askers.len();
    wait_for(&mut outcomes, &Outcome::Right, many).await;
    for _ in 0..ROUNDS {
        cluster.kill(worker).await.unwrap();
        wait_for(&mut outcomes, &Outcome::Right, many).await;
        cluster.restart_dead().await.unwrap();
        wait_for(&mut outcomes, &Outcome::Right, many).await;
    }
}

/// The replica in the zone of who asks does the work, and is not the owner. So no election stands
/// between its loss and the next question, which goes to it while it still counts as alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_replica_in_the_same_zone_works_and_the_owner_when_that_is_lost() {
    let mut cluster = Cluster::start(0, &[]).await.unwrap();
    for zone in ["a", "b", "c", "c"] {
        let node = cluster.prepare(None).unwrap();
        cluster.set(node, vec![("ALLUVIUM_LOCALITY".into(), format!("region=e,zone={zone}"))]);
        cluster.join(node).await.unwrap();
    }
    let client = cluster.client(0).await.unwrap();
    client.query(&CREATE.replace("partitions = 8", "partitions = 1")).await.unwrap();
    client.query("INSERT INTO sent VALUES (3), (4)").await.unwrap();
    let spread = status::poll(WAIT_MAX, async || {
        Ok(match cluster.voters("sent").await?.get(&0).map(Vec::as_slice) {
            Some([0, 1, 2]) => Some((2, 3)),
            Some([0, 1, 3]) => Some((3, 2)),
            _ => None,
        })
    });
    let (near, asks) = spread.await.unwrap();
    cluster.wait_replicated(WAIT_MAX).await.unwrap();
    cluster.command(0, &["node", "drain", &cluster.name(near)]).await.unwrap();
    let client = cluster.client(asks).await.unwrap();
    let is_owned_far = async || {
        let owners = cluster.wait_owned("sent", 1, WAIT_MAX).await?;
        Ok((owners[&0] != near).then_some(()))
    };
    status::poll(WAIT_MAX, is_owned_far).await.unwrap();
    assert_eq!(lines(&client, QUESTIONS[0]).await.unwrap(), ["2|7"]);
    assert_eq!(worker(&cluster, &client).await, near);
    cluster.kill(near).await.unwrap();
    assert_eq!(lines(&client, QUESTIONS[0]).await.unwrap(), ["2|7"]);
}

/// Another node that the one of this client has do a part of its work.
async fn worker(cluster: &Cluster, client: &Client) -> usize {
    let explain = format!("EXPLAIN {}", QUESTIONS[0]);
    let plan = client.query(&explain).await.unwrap().lines().unwrap().join("\n");
    let works = |node: &usize| plan.contains(&format!(" on {}", cluster.name(*node)));
    (1..cluster.len()).find(works).unwrap_or_else(|| panic!("no other node works: {plan}"))
}

/// Asks one question after the other until nobody listens.
async fn ask(
    client: Client,
    first: usize,
    right: Arc<Vec<Vec<String>>>,
    tells: UnboundedSender<Outcome>,
) {
    for (sql, right) in QUESTIONS.iter().zip(right.iter()).cycle().skip(first) {
        let outcome = match lines(&client, sql).await {
            Ok(found) if found == *right => Outcome::Right,
            Ok(found) => {
                let (found, right) = (found.len(), right.len());
                Outcome::Wrong(format!("{sql}: {found} rows, not the {right} right ones"))
            }
            Err(error) if error.code() == Code::Unavailable => Outcome::TryAgain,
            Err(error) => Outcome::Wrong(format!("{sql}: {error}")),
        };
        if tells.send(outcome).is_err() {
            return;
        }
    }
}

/// Waits until so many questions came out like this; none may come out wrong.
async fn wait_for(outcomes: &mut UnboundedReceiver<Outcome>, wanted: &Outcome, count: usize) {
    let all = async {
        let mut seen = 0;
        while seen < count {
            let outcome = outcomes.recv().await.expect("they ask until the end");
            assert!(!matches!(outcome, Outcome::Wrong(_)), "{outcome:?}");
            seen += usize::from(outcome == *wanted);
        }
    };
    let waited = tokio::time::timeout(WAIT_MAX, all).await;
    waited.unwrap_or_else(|_| panic!("not {count} times {wanted:?} within {WAIT_MAX:?}"));
}

/// The rows of an answer as text. In which order they come is nobody's promise.
async fn lines(client: &Client, sql: &str) -> Result<Vec<String>, Status> {
    let answer = client.query(sql).await?;
    let mut lines = answer.lines().expect("numbers and text can be written");
    lines.sort_unstable();
    Ok(lines)
}
