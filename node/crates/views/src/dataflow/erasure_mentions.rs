//! Removes an erased key from rows that belong to other events.
//!
//! A final row *mentions* the key if it shows it in `max(customer)`, in `lag(customer)` or in the
//! optional side of an outer join. Such a row cannot be computed again, so it stays, with nulls for
//! the key and for all else of the same [`Origin`]. Open rows have followed the retractions by
//! then, so no later change refers to a row that was blanked.
//!
//! Both sides of a full join are optional, so each of its rows mentions the key. A row goes only if
//! a *witness* proves that it has had no match: a column of the other side that has a value in
//! every match, and is null here.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, BooleanArray};
use arrow::compute::{nullif, or};
use arrow::error::ArrowError;

use super::changes::Changes;
use super::erasure_columns::{Trace, Value};
use super::erasure_finders::KeyCopy;
use super::erasure_keys::{Keys, retracted};
use super::erasure_listings::{ListedColumn, Listing};
use super::erasure_plan::{ErasureEffect, ErasurePlan};
use super::erasure_roles::Role;
use super::erasure_trace::{KEEPS_VALUES, Obstacle};
use super::graph::NodeId;

const LACKS_SCOPE: Obstacle = "may have deleted values in the results of a window function or an \
     outer join, but stores the field by which it partitions or joins only within a document; \
     select that field as a column, in a subquery over the stream and in the view";

/// The function or the input of a join that has brought values of other events into a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Origin {
    pub node: NodeId,
    /// The number of the function, or the side.
    pub index: usize,
    pub kind: OriginKind,
    /// True for a side of a full join whose rows are optional in a later outer join. A row then
    /// belongs to another event, whether or not it has had a match in the full join.
    pub is_optional: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OriginKind {
    /// An aggregate or a window function.
    Function,
    /// One whose group or partition fixes the other parts of the key, such as the tenant.
    /// It reads the events with this role.
    ScopedFunction(Role),
    /// The optional side of a left or right join.
    Side,
    /// One that is joined on all parts of the key but this, as on the tenant of a customer.
    ScopedSide { unjoined: usize },
    /// A side of a full join, which can be scoped in the same way.
    FullSide { unjoined: Option<usize> },
    /// Several of those, or one and the row itself. Nothing finds the key in such a value.
    Mixed,
}

/// What a column has from its origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Share {
    /// Another value of the event that has the key.
    Beside,
    /// Such a value of a side of a full join, which is not null in any match.
    Witness,
    /// A value of another stream that equals a part of the key wherever a full join matches.
    Joined { part: usize, form: usize },
    /// As [`Value::Key`].
    Key { part: usize, form: usize, is_total: bool },
    /// As [`Value::Masked`].
    Masked { part: usize, form: usize, role: Role },
    /// The key among others, in the [listing](super::erasure_listings) with this index.
    Listed(usize),
    /// As [`Value::Computed`].
    Computed,
}

/// The columns of one origin.
#[derive(Clone, Debug, Default)]
pub(super) struct Mention {
    keys: Vec<KeyCopy>,
    /// The columns that list keys.
    listed: Vec<ListedColumn>,
    /// The columns that become null if any of those has an erased key.
    beside: Vec<usize>,
    /// For a side of a full join, the witnesses of the other side.
    witnesses: Vec<usize>,
}

impl Mention {
    /// Returns the copies of the key, and those that the items of lists give.
    pub fn copies(&self) -> impl Iterator<Item = &KeyCopy> {
        self.keys.iter().chain(self.listed.iter().map(|listed| &listed.key))
    }

    /// Returns true if a row is known to have no event of the other side of a full join.
    fn is_unmatched(&self, columns: &[ArrayRef], row: usize) -> bool {
        let is_null = |column: &usize| columns[*column].is_null(row);
        !self.witnesses.is_empty() && self.witnesses.iter().all(is_null)
    }
}

/// Some rows after the removal of their mentions.
pub(super) struct Blanked {
    pub columns: Vec<ArrayRef>,
    /// The rows that have mentioned an erased key.
    pub changed: Vec<u32>,
    /// Those of them that stay. The others have belonged to erased events alone.
    pub kept: Vec<u32>,
}

impl Origin {
    pub const MIXED: Origin = Origin::new(0, 0, OriginKind::Mixed);

    pub const fn new(node: NodeId, index: usize, kind: OriginKind) -> Origin {
        Origin { node, index, kind, is_optional: false }
    }

    /// Returns the origin of a function whose result has `value` of the events with a role, and
    /// whose group or partition has the columns `scope`.
    pub fn of_function(
        (node, index): (NodeId, usize),
        value: Value,
        role: Role,
        scope: &Trace,
    ) -> Origin {
        let scope = scope.of_role(role);
        let known = scope.with(scope.columns.iter().copied().chain([value])).present_parts();
        let is_scoped = 1 < scope.parts && known.len() == scope.parts;
        let kind = if is_scoped { OriginKind::ScopedFunction(role) } else { OriginKind::Function };
        Origin::new(node, index, kind)
    }

    /// Returns true for an input of a join.
    pub fn is_side(self) -> bool {
        matches!(self.kind, OriginKind::Side | OriginKind::ScopedSide { .. }) || self.is_full()
    }

    pub fn is_full(self) -> bool {
        matches!(self.kind, OriginKind::FullSide { .. })
    }

    /// Returns the one part of the key on which a side is not joined.
    pub fn unjoined(self) -> Option<usize> {
        match self.kind {
            OriginKind::ScopedSide { unjoined } => Some(unjoined),
            OriginKind::FullSide { unjoined } => unjoined,
            _ => None,
        }
    }

    /// Returns the role of the row's parts that complete the key, if the origin is scoped.
    pub fn scope(self) -> Option<Role> {
        match self.kind {
            OriginKind::ScopedFunction(role) => Some(role),
            _ => self.unjoined().map(|_| Role::ALL),
        }
    }

    /// Returns a side that no longer takes parts of the key from the row.
    pub fn unscoped(self) -> Origin {
        let kind = match self.kind {
            OriginKind::ScopedSide { .. } => OriginKind::Side,
            OriginKind::FullSide { .. } => OriginKind::FullSide { unjoined: None },
            other => other,
        };
        Origin { kind, ..self }
    }

    /// Returns an origin whose rows never go for want of a match.
    pub fn optional(self) -> Origin {
        Origin { is_optional: self.is_full(), ..self }
    }

    /// Returns true for the two sides of one full join.
    pub fn faces(self, other: Origin) -> bool {
        self.is_full() && self != other && self.node == other.node
    }

    /// Returns true for the two sides of a scoped full join.
    pub fn shares_scope(self, other: Origin) -> bool {
        self.faces(other) && self.kind == other.kind && self.unjoined().is_some()
    }
}

impl Trace {
    /// Returns the mentions of the key. The plan records that the parts in an incomplete one stay.
    pub fn mentions(&self, plan: &mut ErasurePlan) -> Result<Vec<Mention>, Obstacle> {
        let revealing = self.columns.iter().filter(|value| value.reveals());
        let mut mentions = Vec::new();
        for origin in BTreeSet::from_iter(revealing.filter_map(|value| value.origin())) {
            let alone = self.of_origin(origin, &plan.listings);
            if let Some(parts) = alone.partial_key() {
                // Later state could take a missing part from the row's document, and would then
                // differ from this state.
                let is_document =
                    |it: &Value| matches!(it, Value::Key { form, .. } if self.is_document(*form));
                if origin.scope().is_some()
                    && self.columns.iter().any(is_document)
                    && (0..self.fields).any(|part| !parts.contains(&part))
                {
                    return Err(LACKS_SCOPE);
                }
                plan.kept_parts.extend(parts);
            } else {
                plan.kept_parts.extend(alone.lone_parts(&plan.masks));
                let mention = self.mention(origin, &alone, &plan.listings).ok_or(KEEPS_VALUES)?;
                if origin.is_full() && mention.witnesses.is_empty() {
                    plan.effects.insert(ErasureEffect::Unmatched);
                }
                mentions.push(mention);
            }
        }
        Ok(mentions)
    }

    /// Returns the origins that mention a whole key, and for each whether it does so in all rows
    /// that it has brought of the erased events.
    pub fn whole_origins(&self, listings: &[Listing]) -> BTreeMap<Origin, bool> {
        let revealing = self.columns.iter().filter(|value| value.reveals());
        let whole = revealing.filter_map(|value| {
            let origin = value.origin()?;
            let alone = self.of_origin(origin, listings);
            let is_total = alone.finder().is_some_and(|finder| finder.is_total);
            alone.partial_key().is_none().then_some((origin, is_total))
        });
        whole.collect()
    }

    /// Returns the parts that the unmatched rows of a full join have without the others.
    pub fn unmatched_parts(&self, plan: &ErasurePlan) -> Vec<usize> {
        let origins = BTreeSet::from_iter(self.columns.iter().filter_map(|value| value.origin()));
        let sides = origins.into_iter().filter(|it| it.is_full() && it.unjoined().is_some());
        sides.flat_map(|it| self.of_origin(it, &plan.listings).lone_parts(&plan.masks)).collect()
    }

    /// Returns the trace of the rows as if they belonged to the events of one origin.
    fn of_origin(&self, origin: Origin, listings: &[Listing]) -> Trace {
        let mut alone = self.with(self.columns.iter().map(|value| match *value {
            _ if value.origin() != Some(origin) => Value::Other,
            Value::Shared(_, Share::Listed(index)) if 1 < self.parts => listings[index].item(),
            _ => value.owned(),
        }));

        // The row supplies the other parts. If it supplied all, the key would be its own.
        let present = alone.present_parts();
        let Some(role) = origin.scope().filter(|_| !present.is_empty()) else { return alone };
        let is_missing = |part: usize| !present.contains(&part) && origin.unjoined() != Some(part);
        for (own, mut value) in alone.columns.iter_mut().zip(self.of_role(role).columns) {
            // The other side of a full join has those parts only where it matches.
            if value.origin().is_some_and(|other| origin.shares_scope(other)) {
                value = self.mask(value.matched()).unwrap_or(Value::Other);
            }
            if self.part_in(value).is_some_and(is_missing) {
                *own = value;
            }
        }
        alone
    }

    /// Returns the columns of an origin, unless some value with the key would be missed.
    fn mention(&self, origin: Origin, alone: &Trace, listings: &[Listing]) -> Option<Mention> {
        let mut mention = Mention::default();
        let mut needs_finder = false;
        for (column, value) in self.columns.iter().enumerate() {
            let Value::Shared(own, share) = *value else { continue };
            if !origin.is_optional && origin.faces(own) && self.is_witness(*value) {
                mention.witnesses.push(column);
            }
            match share {
                _ if own != origin => {}
                Share::Key { form, .. } if self.parts == 1 => {
                    mention.keys.push(KeyCopy::of([(column, form)]));
                }
                Share::Listed(listing) => {
                    for key in self.listed_keys(column, &listings[listing], alone)? {
                        mention.listed.push(ListedColumn { column, listing, key });
                    }
                }
                _ => {
                    needs_finder |= !matches!(share, Share::Beside | Share::Witness);
                    mention.beside.push(column);
                }
            }
        }
        if needs_finder {
            // Only a masked part keeps a finder of several columns from being total.
            let finder = alone.finder().filter(|it| it.is_total || it.has_parts())?;
            if self.parts != 1 && !mention.listed.is_empty() {
                return None;
            }
            if self.parts != 1 {
                mention.keys.extend(finder.copies);
            }
        }
        // The tag of a row says nothing about the events that it mentions.
        self.tag.is_none().then_some(mention)
    }

    /// Returns true if a side of a full join has a value here wherever it matches an erased event.
    fn is_witness(&self, value: Value) -> bool {
        match value {
            Value::Shared(_, Share::Witness | Share::Joined { .. }) => true,
            // Both sides are joined on this part of the key, and an erased key has no null.
            Value::Shared(origin, Share::Key { is_total: true, .. }) => {
                let mut parts = self.parts_in(value.owned());
                origin.unjoined().is_some_and(|unjoined| parts.any(|part| part != unjoined))
            }
            _ => false,
        }
    }

    /// Returns the lists of columns that make a whole key of each item in a column.
    fn listed_keys(&self, column: usize, listing: &Listing, alone: &Trace) -> Option<Vec<KeyCopy>> {
        if self.parts == 1 {
            return Some(vec![KeyCopy::of([(column, listing.form)])]);
        }
        let values = alone.columns.iter().enumerate().map(|(index, value)| {
            let is_needed = index == column || self.columns[index].origin().is_none();
            if is_needed { *value } else { Value::Other }
        });
        Some(alone.with(values).finder()?.copies)
    }
}

impl Keys {
    /// Returns the changes that replace each row that mentions an erased key by one with nulls.
    pub fn blank(&self, mentions: &[Mention], stored: &Changes) -> Result<Changes, ArrowError> {
        let Blanked { columns, changed, kept } =
            self.remove_mentions(mentions, stored.rows.columns())?;
        let schema = stored.rows.schema_ref();
        let blanked = Changes::of(schema, columns, stored.weights.clone())?.take(&kept)?;
        Changes::concat(schema, vec![retracted(stored.take(&changed)?), blanked])
    }

    /// Blanks all mentions in some columns.
    pub fn remove_mentions(
        &self,
        mentions: &[Mention],
        original: &[ArrayRef],
    ) -> Result<Blanked, ArrowError> {
        let mut columns = original.to_vec();
        let mut found = Vec::new();
        for mention in mentions {
            found.push((mention, self.remove_mention(mention, original, &mut columns)?));
        }

        // The witnesses are read last, because a match that is erased too has lost them.
        let (mut changed, mut unmatched) = (BTreeSet::new(), BTreeSet::new());
        for (mention, rows) in found {
            for row in rows.values().set_indices_u32() {
                changed.insert(row);
                if mention.is_unmatched(&columns, row as usize) {
                    unmatched.insert(row);
                }
            }
        }
        let kept = Vec::from_iter(&changed - &unmatched);
        Ok(Blanked { columns, changed: Vec::from_iter(changed), kept })
    }

    /// Blanks one mention, and returns which rows had it. The search reads the `original` columns,
    /// because another mention may have blanked a part that they share.
    pub fn remove_mention(
        &self,
        mention: &Mention,
        original: &[ArrayRef],
        columns: &mut [ArrayRef],
    ) -> Result<BooleanArray, ArrowError> {
        // Remove the keys.
        let mut changed = BooleanArray::from(vec![false; columns[0].len()]);
        for copy in &mention.keys {
            let found = self.find_copy(copy, original)?.into();
            if let [column] = copy.columns[..] {
                columns[column] = nullif(&columns[column], &found)?;
            }
            changed = or(&changed, &found)?;
        }
        for listed in &mention.listed {
            let (edited, found) = listed.remove(self, columns)?;
            columns[listed.column] = edited;
            changed = or(&changed, &found)?;
        }

        // Remove what came with them.
        for &column in &mention.beside {
            columns[column] = nullif(&columns[column], &changed)?;
        }
        Ok(changed)
    }
}
