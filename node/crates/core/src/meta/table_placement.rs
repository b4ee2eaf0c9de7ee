//! Chooses the nodes that keep the rows of each table (ADR 0031).
//!
//! The choice depends only on the catalog, so all nodes agree on it. A change to these rules needs
//! a cluster version.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::Meta;
use super::locality::is_within;
use super::version::SLICES;
use crate::ids::{GroupId, NodeId, ViewId};
use crate::slice::Slice;
use crate::stream::Stream;

/// The holders of each slice of the tables that not every node keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TablePlacement(BTreeMap<ViewId, Vec<Vec<NodeId>>>);

impl TablePlacement {
    /// Returns the number of slices of a table, or `None` if every node keeps it whole.
    #[must_use]
    pub fn slice_count(&self, table: ViewId) -> Option<u32> {
        self.0.get(&table).map(|slices| slices.len() as u32)
    }

    /// Returns the holders of a slice, dead ones too. `None` stands for all nodes.
    #[must_use]
    pub fn holders(&self, table: ViewId, slice: Slice) -> Option<&[NodeId]> {
        if self.slice_count(table).unwrap_or(1) != slice.count {
            return Some(&[]);
        }
        Some(self.0.get(&table)?.get(slice.partition.0 as usize).map_or(&[], Vec::as_slice))
    }
}

impl Meta {
    /// Returns the nodes that keep the rows of tables.
    #[must_use]
    pub fn table_placement(&self) -> TablePlacement {
        if self.cluster_version() < SLICES {
            return TablePlacement::default();
        }
        let tables = self.streams().values().filter(|stream| stream.definition.schema.is_table());
        let placed =
            tables.filter_map(|table| Some((ViewId::of_table(table.id), self.place_rows(table)?)));
        TablePlacement(placed.collect())
    }

    fn place_rows(&self, table: &Stream) -> Option<Vec<Vec<NodeId>>> {
        let definition = &table.definition;
        let members = || self.members().values().filter(|member| member.is_member());
        let allowed = members().filter(|member| is_within(member, &definition.locality));
        let mut allowed = BTreeSet::from_iter(allowed.map(|member| member.node));
        let replicas_of = |group: &GroupId| {
            let placement = self.placement(*group).into_iter();
            let nodes = placement.flat_map(|placed| placed.replicas.iter().chain(&placed.wanted));
            let nodes = nodes.filter(|node| members().any(|member| member.node == **node));
            Vec::from_iter(BTreeSet::from_iter(nodes.copied()))
        };

        // The counts decide and not the present replicas, so a move never changes the slices.
        if definition.schema.partitioning().is_everywhere
            || allowed.len() <= definition.replicas as usize
        {
            if allowed.len() == members().count() {
                return None;
            }
            allowed.extend(table.groups.iter().flat_map(replicas_of));
            return Some(vec![Vec::from_iter(allowed)]);
        }
        Some(
            table.groups[..definition.settled_partitions() as usize]
                .iter()
                .map(replicas_of)
                .collect(),
        )
    }
}
