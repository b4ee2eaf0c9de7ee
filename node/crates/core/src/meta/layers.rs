//! Decides how a dataflow gets the rows of the views below it (ADR 0026).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Meta;
use super::holds::Inputs;
use crate::ids::{StreamId, ViewId};
use crate::stream::Stream;
use crate::view::{View, ViewDefinition, ViewEntry};

type Streams = BTreeMap<String, Arc<Stream>>;
type Views = BTreeMap<String, ViewEntry>;

/// How a dataflow gets the rows of the views below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layering {
    /// It computes them again from their events, or reads no view.
    Contained,
    /// It reads their changes, and no stream. It can be built again from their rows at any time,
    /// so it needs no [history](super::holds).
    Derived,
    /// It reads their changes beside the events of a stream. It may have a history, so it keeps a
    /// *mirror* of the rows that it has read, from which it can go on after any gap.
    Mirrored,
}

impl Layering {
    /// Returns the layering of a dataflow with this definition.
    #[must_use]
    pub fn of(definition: &ViewDefinition, streams: &Streams, views: &Views) -> Layering {
        let ViewDefinition { options, reads, .. } = definition;
        if !options.layered || options.sharding.is_some() {
            return Layering::Contained;
        }

        // Find the views with state that it reads, directly or through others.
        let nearest = Inputs::through(reads, streams, views, |view| !view.has_state());
        if !nearest.views.iter().any(|entry| entry.current.definition.has_state()) {
            Layering::Contained
        } else if nearest.streams.iter().all(|stream| stream.definition.schema.is_table()) {
            Layering::Derived
        } else {
            Layering::Mirrored
        }
    }
}

impl<'a> Inputs<'a> {
    /// Finds the inputs to which the state of a dataflow is tied. They omit the views that it
    /// mirrors, and whatever it reads only through those.
    #[must_use]
    pub fn of_state(view: &ViewDefinition, streams: &'a Streams, views: &'a Views) -> Inputs<'a> {
        if Layering::of(view, streams, views) != Layering::Mirrored {
            return Inputs::of(&view.reads, streams, views);
        }
        let mut inputs = Inputs::through(&view.reads, streams, views, |view| !view.materialized);
        inputs.views.retain(|entry| !entry.current.definition.materialized);
        inputs
    }
}

impl Meta {
    /// Returns the layered dataflows whose state outlasts a `DELETE` on a stream, because they read
    /// it at most through a mirror.
    pub(super) fn layers_apart_from(&self, stream: StreamId) -> BTreeSet<ViewId> {
        let is_apart = |view: &View| {
            let inputs = Inputs::of_state(&view.definition, self.streams(), self.views());
            inputs.streams.iter().all(|input| input.id != stream)
        };
        let layered = self.views.generations().filter(|view| view.definition.options.layered);
        layered.filter(|view| is_apart(view)).map(|view| view.id).collect()
    }
}
