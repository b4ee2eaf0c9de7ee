//! The order in which a shard asks nodes for blocks.

use alluvium_core::ids::NodeId;
use alluvium_dataflow::staged::Rotation;

const FROZEN: Option<NodeId> = Some(NodeId(1));
const HOLDER: Option<NodeId> = Some(NodeId(2));
const OTHER: Option<NodeId> = Some(NodeId(3));
const NODES: [Option<NodeId>; 4] = [FROZEN, HOLDER, None, OTHER];

#[test]
fn a_holder_that_falls_silent_is_followed_by_the_next_holder() {
    let mut rotation = Rotation::default();
    assert_eq!(rotation.next(&NODES, |_| false), FROZEN);
    assert_eq!(rotation.next(&[HOLDER, FROZEN, None, OTHER], |node| node == FROZEN), HOLDER);
}

#[test]
fn a_silent_node_is_asked_last_and_only_while_no_other_has_a_copy() {
    for (has_copy, fourth) in [(false, FROZEN), (true, HOLDER)] {
        let mut rotation = Rotation::default();
        let asked = [(); 4].map(|()| {
            let node = rotation.next(&NODES, |node| node == FROZEN);
            if has_copy && node == HOLDER {
                rotation.found_working();
            }
            node
        });
        assert_eq!(asked, [HOLDER, None, OTHER, fourth]);
        assert_eq!(rotation.absences(), if has_copy { 0 } else { 4 });
    }
}
