//! Kafka's settings of a topic, and their text in the option `topic_settings`.
//!
//! A setting is accepted only if a stream keeps the promise that it makes to clients.

use std::collections::BTreeMap;

use crate::suggest;

/// The setting with the most bytes in a batch, as it is sent.
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

/// The setting that says whether old records expire, or the last one of each key stays.
pub const CLEANUP_POLICY: &str = "cleanup.policy";

/// The settings that take only some of Kafka's values.
const CHOICES: [(&str, &[&str]); 7] = [
    (CLEANUP_POLICY, &["delete", "compact", "compact,delete", "delete,compact"]),
    ("compression.type", &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
    ("message.timestamp.type", &["CreateTime"]),
    ("min.insync.replicas", &["1", "2"]),
    ("preallocate", &["false"]),
    ("retention.bytes", &["-1"]),
    ("unclean.leader.election.enable", &["false", "true"]),
];

/// The settings that take any number. A stream syncs every batch and removes no record by
/// compaction, which satisfies the bounds on both. Clients cannot observe segments.
const NUMBERS: [&str; 9] = [
    MAX_MESSAGE_BYTES,
    "delete.retention.ms",
    "flush.messages",
    "flush.ms",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "segment.bytes",
    "segment.index.bytes",
    "segment.ms",
];

/// Checks one setting. The error says what is accepted instead.
pub fn check(name: &str, value: &str) -> Result<(), String> {
    if let Some((_, choices)) = CHOICES.iter().find(|(known, _)| *known == name) {
        let refusal = || format!("{name}={value} is not supported; use {}", choices.join(" or "));
        return choices.contains(&value).then_some(()).ok_or_else(refusal);
    }
    if !NUMBERS.contains(&name) {
        let known = CHOICES.iter().map(|(known, _)| *known).chain(NUMBERS);
        let hint = suggest::hint(name, known);
        return Err(format!("the topic setting {name} is not supported; leave it out{hint}"));
    }
    let is_valid = if name.ends_with("ratio") {
        value.parse::<f64>().is_ok_and(|ratio| (0.0..=1.0).contains(&ratio))
    } else {
        value.parse::<u64>().is_ok()
    };
    is_valid.then_some(()).ok_or_else(|| format!("{name} takes a number, and cannot be {value}"))
}

/// Parses and checks settings such as `cleanup.policy=compact max.message.bytes=1000`.
pub fn parse(text: &str) -> Result<BTreeMap<String, String>, String> {
    let setting = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        check(name, value).map(|()| (name.to_owned(), value.to_owned()))
    };
    text.split_whitespace().map(setting).collect()
}

/// Writes settings as [`parse`] reads them.
#[must_use]
pub fn text(settings: &BTreeMap<String, String>) -> String {
    Vec::from_iter(settings.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
}
