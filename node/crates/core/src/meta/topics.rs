//! Finds the stream or view that the name of a Kafka topic stands for.
//!
//! A stream that declares the name of its topic is found under that name, and under its own
//! as an [alias](resolve_alias). Any other stream, and a view, is found under its own name and
//! under every name that [folds](folded) to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{Meta, MetaOutcome, NAME_BYTES_MAX};
use crate::stream::{Stream, StreamDefinition};

type Streams = BTreeMap<String, Arc<Stream>>;

/// Returns the name of a topic's stream or view. `is_view` is true for the views that are topics.
pub fn resolve(streams: &Streams, is_view: impl Fn(&str) -> bool, topic: &str) -> Option<String> {
    let folded = folded(topic);
    // Most topics have the stream with the folded name, so that one is tried first.
    let mut candidates = streams.get(&folded).into_iter().chain(streams.values());
    if let Some(stream) = candidates.find(|stream| declared(stream) == Some(topic)) {
        return Some(stream.definition.name.clone());
    }
    for name in [topic, &folded] {
        if streams.get(name).is_some_and(|stream| declared(stream).is_none()) || is_view(name) {
            return Some(name.to_owned());
        }
    }
    let renamed = streams.values().filter(|stream| {
        let former_names = stream.definition.schema.former_stream_names();
        declared(stream).is_none() && former_names.contains(&folded)
    });
    renamed.max_by_key(|stream| stream.id).map(|stream| stream.definition.name.clone())
}

/// Returns the stream whose own name is `name`, for a name that [`resolve`] does not know. That is
/// no alias if the topic of another stream folds to it too, because a client could mean either.
#[must_use]
pub fn resolve_alias(streams: &Streams, name: &str) -> Option<String> {
    let id = streams.get(name)?.id;
    let mut others = streams.values().filter(|other| other.id != id).filter_map(|it| declared(it));
    others.all(|topic| folded(topic) != name).then(|| name.to_owned())
}

/// Returns a topic's name in lower case, with `_` for `.` and `-`, and with a letter at its start.
#[must_use]
pub fn folded(topic: &str) -> String {
    let has_letter = topic.starts_with(|first: char| first.is_ascii_alphabetic());
    let prefix = if has_letter { "" } else { "topic_" };
    prefix.to_owned() + &topic.to_ascii_lowercase().replace(['.', '-'], "_")
}

/// Returns the name for the stream of a new topic: the folded one, which ends with a hash if it is
/// taken or too long.
pub fn new_stream_name(topic: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let folded = folded(topic);
    let mut name = folded.clone();
    let mut hash = xxh3_64(topic.as_bytes()) as u32;
    while NAME_BYTES_MAX < name.len() || is_taken(&name) {
        name = format!("{folded:.54}_{hash:08x}");
        hash = hash.wrapping_add(1);
    }
    name
}

fn declared(stream: &Stream) -> Option<&str> {
    stream.definition.schema.topic().name.as_deref()
}

impl Meta {
    /// Refuses a definition whose topic is declared by a stream other than the one named `own`.
    pub(super) fn refuse_topic(&self, new: &StreamDefinition, own: &str) -> Option<MetaOutcome> {
        let topic = new.schema.topic().name.as_deref()?;
        let mut others = self.streams.iter().filter(|(name, _)| *name != own);
        let (name, _) = others.find(|(_, stream)| declared(stream) == Some(topic))?;
        Some(MetaOutcome::StreamExists { name: name.clone() })
    }
}
