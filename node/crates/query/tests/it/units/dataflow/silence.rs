//! The nodes that are asked last.

use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_dataflow::silence::Silences;

#[test]
fn a_node_is_silent_from_a_long_wait_until_it_responds_or_time_has_passed() {
    let (silences, node, ms) = (Silences::default(), NodeId(1), Duration::from_millis);
    silences.give_up(node, ms(0), ms(100));
    assert!(!silences.has(node, ms(100)));
    silences.give_up(node, ms(0), ms(300));
    assert_eq!([300, 10_299, 10_300].map(|now| silences.has(node, ms(now))), [true, true, false]);
    assert!(!silences.has(NodeId(2), ms(300)));
    silences.hear(node, ms(400));
    assert!(!silences.has(node, ms(400)));
}

#[test]
fn a_node_that_answers_other_requests_is_not_silent() {
    let (silences, node, ms) = (Silences::default(), NodeId(1), Duration::from_millis);
    silences.hear(node, ms(200));
    silences.give_up(node, ms(0), ms(300));
    assert!(!silences.has(node, ms(300)));
    silences.give_up(node, ms(0), ms(600));
    assert!(silences.has(node, ms(600)));
}
