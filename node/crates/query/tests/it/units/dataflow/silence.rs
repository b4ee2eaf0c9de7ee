//! Requests to nodes that fall silent.

use std::collections::BTreeSet;
use std::future::pending;
use std::pin::pin;

use alluvium_core::ids::NodeId;
use alluvium_dataflow::silence::{any_falls_silent, unless_silent};
use futures::poll;
use tokio::sync::watch;

#[tokio::test]
async fn a_request_ends_when_its_own_node_falls_silent() {
    let silent = watch::Sender::new(BTreeSet::new());
    let mut request = pin!(unless_silent(silent.subscribe(), NodeId(1), pending::<()>()));
    silent.send_replace([NodeId(2)].into());
    assert!(poll!(&mut request).is_pending());
    silent.send_replace([NodeId(1)].into());
    assert!(request.await.is_err());
}

#[tokio::test]
async fn a_node_that_is_silent_already_is_awaited() {
    let silent = watch::Sender::new(BTreeSet::from([NodeId(1)]));
    let response = async {
        tokio::task::yield_now().await;
        7
    };
    assert_eq!(unless_silent(silent.subscribe(), NodeId(1), response).await.ok(), Some(7));
}

#[tokio::test]
async fn only_a_new_silence_counts_even_if_it_precedes_the_first_poll() {
    let silent = watch::Sender::new(BTreeSet::from([NodeId(1), NodeId(2)]));
    let mut polled = pin!(any_falls_silent(silent.subscribe()));
    let unpolled = pin!(any_falls_silent(silent.subscribe()));
    silent.send_replace([NodeId(1)].into());
    assert!(poll!(&mut polled).is_pending());
    silent.send_replace([NodeId(1), NodeId(3)].into());
    assert!(poll!(polled).is_ready() && poll!(unpolled).is_ready());
}
