//! Kafka's settings of a topic, and their text in the option `topic_settings`.
//!
//! A setting is accepted only if a stream keeps the promise that it makes to clients.

use std::collections::BTreeMap;

use alluvium_core::schema::topic::TopicOptions;
use alluvium_core::topic_settings::{CLEANUP_POLICY, DELETE_RECORDS};

use crate::suggest;

/// The setting with the most bytes in a batch, as it is sent.
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

/// The setting that is the stream's retention. It is stored only while the policy suspends it.
pub const RETENTION_MS: &str = "retention.ms";

/// A retention from which the time cannot be counted in microseconds.
const FOREVER_MS: u64 = i64::MAX as u64 / 1_000;

/// The values that a setting takes.
#[derive(Clone, Copy)]
enum Values {
    OneOf(&'static [&'static str]),
    /// A whole number from this one on.
    From(i64),
    /// A whole number from the first to the second.
    Between(i64, i64),
    Ratio,
    /// A version of Kafka that has today's format of records.
    RecordVersion,
    /// Only this default of Kafka, because the setting tunes something that a stream does not have.
    Unset(&'static str),
}

const FLAG: Values = Values::OneOf(&["false", "true"]);
const COUNT: Values = Values::From(0);
/// A number, or a negative one for no limit.
const LIMIT: Values = Values::From(i64::MIN);

const SETTINGS: &[(&str, Values)] = &[
    (CLEANUP_POLICY, Values::OneOf(&["delete", "compact", "compact,delete", "delete,compact"])),
    (DELETE_RECORDS, Values::OneOf(&["true"])),
    (MAX_MESSAGE_BYTES, COUNT),
    (RETENTION_MS, LIMIT),
    ("compression.gzip.level", Values::Between(-1, 9)),
    (
        "compression.type",
        Values::OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
    ),
    ("compression.zstd.level", Values::Between(-131_072, 22)),
    ("delete.retention.ms", COUNT),
    ("local.retention.bytes", LIMIT),
    ("local.retention.ms", LIMIT),
    ("max.compaction.lag.ms", COUNT),
    ("message.timestamp.after.max.ms", COUNT),
    ("message.timestamp.before.max.ms", COUNT),
    ("message.timestamp.difference.max.ms", COUNT),
    ("message.timestamp.type", Values::OneOf(&["CreateTime", "LogAppendTime"])),
    ("min.cleanable.dirty.ratio", Values::Ratio),
    ("min.compaction.lag.ms", COUNT),
    ("min.insync.replicas", Values::From(1)),
    ("remote.log.copy.disable", FLAG),
    ("remote.log.delete.on.disable", Values::OneOf(&["false"])),
    ("remote.storage.enable", FLAG),
    ("retention.bytes", LIMIT),
    ("segment.bytes", COUNT),
    ("segment.ms", COUNT),
    // Every value of these is met, because a majority syncs each batch.
    ("flush.messages", COUNT),
    ("flush.ms", COUNT),
    ("unclean.leader.election.enable", FLAG),
    // Every version of Fetch that is served has this format, so no batch needs a conversion.
    ("message.downconversion.enable", FLAG),
    ("message.format.version", Values::RecordVersion),
    // Tools that copy a topic send the defaults of these.
    ("compression.lz4.level", Values::Unset("9")),
    ("file.delete.delay.ms", Values::Unset("60000")),
    ("follower.replication.throttled.replicas", Values::Unset("")),
    ("index.interval.bytes", Values::Unset("4096")),
    ("leader.replication.throttled.replicas", Values::Unset("")),
    ("preallocate", Values::Unset("false")),
    ("segment.index.bytes", Values::Unset("10485760")),
    ("segment.jitter.ms", Values::Unset("0")),
];

/// Checks one setting, and returns the value to store, which has no quote or space. The error says
/// what is accepted instead.
pub fn checked(name: &str, value: &str) -> Result<String, String> {
    let Some((_, values)) = SETTINGS.iter().find(|(known, _)| *known == name) else {
        let hint = suggest::hint(name, SETTINGS.iter().map(|(known, _)| *known));
        return Err(format!("the topic setting {name} is not supported; leave it out{hint}"));
    };
    let value = value.replace(' ', "");
    let is_within = |least, most| value.parse::<i64>().is_ok_and(|it| (least..=most).contains(&it));
    let (is_valid, remedy) = match *values {
        Values::OneOf(choices) => {
            let choice = choices.iter().find(|choice| choice.eq_ignore_ascii_case(&value));
            let refusal =
                || format!("{name}={value} is not supported; use {}", choices.join(" or "));
            return choice.map(|choice| (*choice).to_owned()).ok_or_else(refusal);
        }
        Values::From(i64::MIN) => (is_within(i64::MIN, i64::MAX), "give a whole number".into()),
        Values::From(least) => {
            (is_within(least, i64::MAX), format!("give a whole number of at least {least}"))
        }
        Values::Between(least, most) => {
            (is_within(least, most), format!("give a whole number from {least} to {most}"))
        }
        Values::Ratio => {
            let is_ratio = value.parse::<f64>().is_ok_and(|ratio| (0.0..=1.0).contains(&ratio));
            (is_ratio, "give a number from 0 to 1".into())
        }
        Values::RecordVersion => {
            (has_record_batches(&value), "give a version of Kafka from 0.11.0 on".into())
        }
        Values::Unset(default) => {
            let remedy = "it would have no effect on a stream, so leave it out";
            (default.eq_ignore_ascii_case(&value), remedy.into())
        }
    };
    if is_valid { Ok(value) } else { Err(format!("{name} cannot be {value}; {remedy}")) }
}

/// Returns true for a version such as `3.0-IV1` whose records are in batches of version 2.
fn has_record_batches(version: &str) -> bool {
    let mut numbers = version.split(['.', '-']).map_while(|part| part.parse::<u32>().ok());
    Some((0, 11)) <= numbers.next().zip(numbers.next())
        && version.chars().all(|it| it.is_ascii_alphanumeric() || ".-".contains(it))
}

/// Returns the options of `CREATE STREAM` or `ALTER STREAM` for [`checked`] settings, which may
/// include `retention.ms`: first `retention`, and then `topic_settings`.
#[must_use]
pub fn options(topic: &TopicOptions) -> [String; 2] {
    let mut stored = topic.settings.clone();
    let mut retention = "forever".to_owned();
    if topic.deletes() {
        stored.remove(RETENTION_MS);
        if let Some(ms) = topic.number(RETENTION_MS).filter(|ms| *ms < FOREVER_MS) {
            retention = format!("{} seconds", ms.div_ceil(1_000).max(1));
        }
    }
    [format!("retention = '{retention}'"), format!("topic_settings = '{}'", text(&stored))]
}

/// Parses and checks settings such as `cleanup.policy=compact max.message.bytes=1000`.
pub fn parse(text: &str) -> Result<BTreeMap<String, String>, String> {
    let setting = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        checked(name, value).map(|value| (name.to_owned(), value))
    };
    let settings = text.split_whitespace().map(setting).collect::<Result<_, _>>()?;
    let topic = TopicOptions { settings, ..TopicOptions::default() };
    if topic.deletes() && topic.settings.contains_key(RETENTION_MS) {
        return Err("retention.ms is the option retention of the stream; set that instead".into());
    }
    Ok(topic.settings)
}

/// Writes settings as [`parse`] reads them.
#[must_use]
pub fn text(settings: &BTreeMap<String, String>) -> String {
    Vec::from_iter(settings.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
}
