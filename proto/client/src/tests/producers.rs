//! Tests of the producer's batching and crash recovery.

use std::assert_matches;
use std::pin::pin;
use std::task::{Context, Waker};

use super::React::{Break, Busy, Refuse, Take, TakeAndBreak};
use super::{FakeNode, numbers};
use crate::{ClientError, Producer};

async fn producer(node: &FakeNode) -> Producer {
    node.serve().await.producer("p", "s").await.unwrap()
}

#[tokio::test]
async fn events_are_batched_and_arrive_once_whatever_the_node_does() {
    let scripts: [&[super::React]; 4] =
        [&[], &[Busy, TakeAndBreak], &[Take, TakeAndBreak, Break], &[Break, Busy, Break]];
    for script in scripts {
        let node = FakeNode::with(script);
        let mut producer = producer(&node).await;
        producer.append(&numbers(25_000)).await.unwrap();
        producer.append(&numbers(3)).await.unwrap();
        // A different format starts a new batch.
        producer.append_json("{\"n\":1}").await.unwrap();
        assert_eq!(producer.position(), 25_004);
        let frontier = producer.flush().await.unwrap();
        assert_eq!(*node.held.lock().unwrap(), [10_000, 20_000, 25_003, 25_004], "{script:?}");
        assert_eq!(frontier.to_string(), "s=0:4", "{script:?}");
        producer.flush().await.unwrap();
        assert_eq!(node.held.lock().unwrap().len(), 4, "nothing is no batch");
    }
}

#[tokio::test]
async fn a_cancelled_call_loses_and_duplicates_nothing() {
    let node = FakeNode::with(&[Busy, Busy]);
    let mut producer = producer(&node).await;
    producer.append(&numbers(10_000)).await.unwrap();
    // The first batch is not acknowledged, so the second, full one has to wait.
    let more = numbers(10_000);
    {
        let mut dropped = pin!(producer.append(&more));
        let mut cx = Context::from_waker(Waker::noop());
        assert!(dropped.as_mut().poll(&mut cx).is_pending());
    }
    assert_eq!(producer.position(), 20_000);
    producer.append(&numbers(5)).await.unwrap();
    producer.append_json("{\"n\":1}").await.unwrap();
    producer.flush().await.unwrap();
    assert_eq!(*node.held.lock().unwrap(), [10_000, 20_000, 20_005, 20_006]);
}

#[tokio::test]
async fn large_events_make_smaller_batches() {
    let node = FakeNode::default();
    let mut producer = producer(&node).await;
    let event = format!("{{\"text\":\"{}\"}}", "x".repeat(600 << 10));
    for _ in 0..5 {
        producer.append_json(&event).await.unwrap();
    }
    producer.flush().await.unwrap();
    assert_eq!(*node.held.lock().unwrap(), [3, 5]);
}

#[tokio::test]
async fn a_later_epoch_resends_a_partially_appended_batch() {
    let node = FakeNode { half_held: Some(12_000), ..FakeNode::default() };
    node.held.lock().unwrap().push(10);
    let mut producer = producer(&node).await;
    assert_eq!(producer.position(), 10);
    producer.append(&numbers(5)).await.unwrap();
    let early = producer.flush().await.unwrap_err();
    assert!(early.to_string().contains("up to 12000"), "{early}");
    producer.append(&numbers(20_000)).await.unwrap();
    producer.flush().await.unwrap();
    assert_eq!(*node.held.lock().unwrap(), [10, 12_000, 20_015]);
}

#[tokio::test]
async fn another_source_is_noticed() {
    let node = FakeNode { half_held: Some(10), ..FakeNode::default() };
    let mut producer = producer(&node).await;
    producer.append(&numbers(5)).await.unwrap();
    let other = producer.append_json("{\"n\":1}").await.unwrap_err();
    assert!(other.to_string().contains("another name"), "{other}");
}

#[tokio::test]
async fn a_failed_producer_stays_failed() {
    let node = FakeNode::with(&[Refuse]);
    let mut producer = producer(&node).await;
    producer.append(&numbers(1)).await.unwrap();
    for _ in 0..2 {
        let refused = producer.flush().await.unwrap_err();
        assert_matches!(refused, ClientError::Refused { .. }, "{refused}");
    }
    assert!(producer.append(&numbers(1)).await.is_err());
    assert_eq!(node.held.lock().unwrap().len(), 0);
}
