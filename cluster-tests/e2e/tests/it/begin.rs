//! How a cluster begins where a seed never comes, and who is kept out of it by its name.

use std::time::Duration;

use cluster_e2e::cluster::{Cluster, status};

/// What is not there by then is not coming.
const WAIT_MAX: Duration = Duration::from_secs(60);

fn named(name: &str) -> Vec<(String, String)> {
    vec![("ALLUVIUM_CLUSTER_NAME".into(), name.into())]
}

/// Starts a node that must be refused; what it said last.
async fn refused(cluster: &mut Cluster, node: usize) -> String {
    let (ended, log) = cluster.node_mut(node).start_refused(WAIT_MAX).await.unwrap();
    assert!(!ended.success(), "{ended}\n{log}");
    log.lines().last().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_person_begins_a_cluster_and_its_name_keeps_others_out() {
    let mut cluster = Cluster::start(0, &[]).await.unwrap();
    let nodes = [(); 3].map(|()| cluster.prepare(None).unwrap());
    let [first, second, never] = nodes;
    let peers = nodes.map(|node| cluster.addresses(node).peer.clone());
    let seeds = format!("{},{}", peers[first], peers[never]);
    let mut settings = named("prod");
    settings.push(("ALLUVIUM_SEEDS".into(), seeds));
    cluster.set(first, settings);
    cluster.node_mut(first).launch().unwrap();
    let http = cluster.addresses(first).http.clone();
    status::poll(WAIT_MAX, async || {
        let said = status::readyz(&http).await.unwrap_or_default();
        assert!(!said.starts_with("HTTP/1.1 200"), "it began without its other seed: {said}");
        Ok(said.contains(&peers[never]).then_some(()))
    })
    .await
    .unwrap();
    let init = ["init", "--insecure", "--peer-listen", &peers[first]];
    let said = cluster.command(first, &init).await.unwrap();
    cluster.node_mut(first).wait_ready().await.unwrap();
    let cluster_id = cluster.client(first).await.unwrap().status().await.unwrap().cluster_id;
    assert!(said.contains(&cluster_id), "{said} is not {cluster_id}");
    let again = cluster.command(first, &init).await.unwrap_err().to_string();
    assert!(again.contains("there is nothing to begin"), "{again}");

    cluster.set(second, named("test"));
    let said = refused(&mut cluster, second).await;
    assert!(said.contains("belongs to cluster \"prod\", --cluster-name says \"test\""), "{said}");
    // Who says no name takes over that of the cluster, and keeps it.
    cluster.set(second, Vec::new());
    cluster.join(second).await.unwrap();
    cluster.kill(second).await.unwrap();
    cluster.set(second, named("test"));
    let said = refused(&mut cluster, second).await;
    assert!(said.contains("the data directory belongs to cluster \"prod\""), "{said}");
    cluster.set(second, named("prod"));
    cluster.join(second).await.unwrap();
}
