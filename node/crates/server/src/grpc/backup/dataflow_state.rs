//! Finds the dataflows whose state a backup holds, and checks that it fits the backup's events.
//!
//! Only a dataflow with a [history](alluvium_core::meta::holds) needs its state. A restore builds
//! the others again.

use std::ops::RangeInclusive;
use std::sync::Arc;

use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::meta::Meta;
use alluvium_core::meta::holds::{History, offset_in};
use alluvium_core::stream::Stream;
use alluvium_core::view::View;
use alluvium_views::dataflow::Progress;

/// One generation of a dataflow with a history.
pub(super) struct Dataflow {
    pub view: Arc<View>,
    /// The partition with which its state is offered.
    pub group: GroupId,
    history: Arc<History>,
    streams: Vec<Arc<Stream>>,
}

/// Returns the generations with a history. One that is being built may have passed events too.
pub(super) fn with_history(catalog: &Meta) -> Vec<Dataflow> {
    let mut found = Vec::new();
    for entry in catalog.views().values() {
        for view in entry.next.iter().chain([&entry.current]) {
            let Some(history) = catalog.holds().history(view.id).cloned() else { continue };
            let read = catalog.streams().values().filter(|stream| history.reads(stream.id));
            let streams = Vec::from_iter(read.cloned());
            let Some(&group) = streams.first().and_then(|it| it.groups.first()) else { continue };
            found.push(Dataflow { view: Arc::clone(view), group, history, streams });
        }
    }
    found
}

impl Dataflow {
    /// Returns true if the view can go on from the progress of its `shards`, or without any from
    /// its origins, over the events whose first and end offsets `offsets` returns.
    pub fn fits(
        &self,
        shards: &[Progress],
        offsets: &impl Fn(GroupId) -> RangeInclusive<Offset>,
    ) -> bool {
        if shards.is_empty() {
            let frontiers = self.history.origins.clone();
            return self.can_go_on(&Progress { frontiers, ..Progress::default() }, offsets);
        }
        shards.iter().all(|progress| self.can_go_on(progress, offsets))
    }

    fn can_go_on(
        &self,
        progress: &Progress,
        offsets: &impl Fn(GroupId) -> RangeInclusive<Offset>,
    ) -> bool {
        let positions = &progress.frontiers;
        let mut read = self.streams.iter().filter(|stream| positions.contains_key(&stream.id));
        read.all(|stream| {
            stream.partitions().all(|(partition, group)| {
                let events = offsets(group);
                let next = offset_in(positions, stream.id, partition);
                let loading = progress.loading.get(&(stream.id, partition));
                // A copy that has read nothing of a table begins at its snapshot.
                let is_unread = stream.definition.schema.is_table() && next == Offset::ZERO;
                (is_unread || events.contains(&next)) && loading.is_none_or(|it| it <= events.end())
            })
        })
    }
}
