//! The replacement of a view whose events are partly deleted.

use alluvium_query::testing::internals::{Deleted, Likeness, Succession};
use alluvium_sql::parser::view::HistoryLoss;

#[test]
fn only_the_same_state_is_carried_over() {
    let deleted = Deleted { view: "v", stream: "s", events: 9, carries_over: true };
    for loss in [HistoryLoss::Refused, HistoryLoss::Accepted] {
        let succession = deleted.replace(Likeness::SameState, loss).unwrap();
        assert_eq!(succession, Succession::Build { notice: None });
    }
    assert!(deleted.replace(Likeness::Different, HistoryLoss::Refused).is_err());
    let mixed = Deleted { carries_over: false, ..deleted };
    assert!(mixed.replace(Likeness::SameState, HistoryLoss::Refused).is_err());
}
