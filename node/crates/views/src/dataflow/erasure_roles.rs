//! Tells apart the events in one row of a self-join.
//!
//! If a stream is joined to itself across tenants, a row has the keys of two events. The tenant of
//! one and the customer of the other make no key, so each part carries the [`Role`] of its event.

use std::collections::BTreeSet;

use super::erasure_columns::{Trace, Value};

/// The inputs of the joins through which an event has entered a row. The lowest bit is the input
/// of the last join, and the highest set bit marks the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Role(u64);

impl Role {
    /// The role of a part that all events of the row share.
    pub const ALL: Role = Role(1);

    /// Returns the role after a further join, unless there are too many joins.
    pub fn on_side(self, side: usize) -> Option<Role> {
        Some(Role(self.0.checked_mul(2)? + side as u64))
    }

    /// Returns true if a part with this role belongs to the events with another.
    pub fn covers(self, other: Role) -> bool {
        let joins = self.0.ilog2();
        joins <= other.0.ilog2() && joins <= (self.0 ^ other.0).trailing_zeros()
    }
}

impl Value {
    /// Returns the role of the value among the row's own events.
    pub fn role(self) -> Role {
        if let Value::Masked { role, .. } = self { role } else { Role::ALL }
    }
}

impl Trace {
    /// Returns the trace without the parts of events that have another role.
    pub fn of_role(&self, role: Role) -> Trace {
        let own = |value: &Value| if value.role().covers(role) { *value } else { Value::Other };
        self.with(self.columns.iter().map(own))
    }

    /// Returns a trace for each of a row's own events.
    pub fn events(&self) -> Vec<Trace> {
        let roles = BTreeSet::from_iter(self.columns.iter().map(|value| value.role()));
        let is_event = |role: &&Role| !roles.iter().any(|it| it != *role && role.covers(*it));
        roles.iter().filter(is_event).map(|role| self.of_role(*role)).collect()
    }

    /// Returns the traces of the events of which a row has every part of the key.
    pub fn whole_events(&self) -> Vec<Trace> {
        let mut events = self.events();
        events.retain(|event| event.present_parts().len() == self.parts);
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_covers_just_the_events_of_its_earlier_joins() {
        let role = |sides: &[usize]| sides.iter().try_fold(Role::ALL, |it, side| it.on_side(*side));
        let paths: [&[usize]; 7] = [&[], &[0], &[1], &[0, 0], &[1, 0], &[0, 1], &[1, 1]];
        for one in paths {
            for other in paths {
                let covers = role(one).unwrap().covers(role(other).unwrap());
                assert_eq!(covers, other.ends_with(one), "{one:?} and {other:?}");
            }
        }
        assert_eq!(role(&[0; 64]), None);
    }
}
