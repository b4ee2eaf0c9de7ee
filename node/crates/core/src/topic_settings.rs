//! The meaning of a topic's settings. They are checked before they are stored, and have Kafka's
//! defaults.

use std::time::Duration;

use crate::partition::seal::SealPolicy;
use crate::schema::topic::TopicOptions;
use crate::stream::StreamDefinition;

/// The setting that says whether old records expire, or the last one of each key stays.
pub const CLEANUP_POLICY: &str = "cleanup.policy";

/// The setting that a topic gets with its first DeleteRecords, so that views keep their history.
pub const DELETE_RECORDS: &str = "delete.records.enable";

/// The least size and age for which a topic's settings seal a tail. A seal costs several syncs.
const SEAL_BYTES_MIN: u64 = 64 << 10;
const SEAL_AGE_MIN: Duration = Duration::from_secs(1);

/// The number of segments into which `retention.bytes` is divided at least.
const RETAINED_SEGMENTS_MIN: u64 = 4;

impl TopicOptions {
    /// Returns a numeric setting. A negative number, which means no limit, gives `None`.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<u64> {
        self.settings.get(name)?.parse().ok()
    }

    /// Returns a setting that counts milliseconds.
    #[must_use]
    pub fn duration(&self, name: &str) -> Option<Duration> {
        self.number(name).map(Duration::from_millis)
    }

    /// Returns true if a setting is stored with this value.
    #[must_use]
    pub fn has(&self, name: &str, value: &str) -> bool {
        self.settings.get(name).is_some_and(|stored| stored == value)
    }

    /// Returns why a node without tiered storage refuses these settings. A topic that had asked for
    /// it `before` can still be altered.
    #[must_use]
    pub fn refusal_without_tier(&self, before: Option<&TopicOptions>) -> Option<&'static str> {
        let asks = |topic: &TopicOptions| topic.has("remote.storage.enable", "true");
        (asks(self) && !before.is_some_and(asks))
            .then_some("remote.storage.enable cannot be true; start the nodes with --tier-url")
    }

    /// Returns true if only the last record of each key has to stay.
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        self.settings.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"))
    }

    /// Returns true if the cleanup policy allows deleting the oldest records.
    #[must_use]
    pub fn deletes(&self) -> bool {
        !self.has(CLEANUP_POLICY, "compact")
    }

    /// Returns true if the node replaces the times of producers with its own.
    #[must_use]
    pub fn has_append_times(&self) -> bool {
        self.has("message.timestamp.type", "LogAppendTime")
    }

    /// Returns the size beyond which a partition loses its oldest segments.
    #[must_use]
    pub fn retention_bytes(&self) -> Option<u64> {
        self.number("retention.bytes").filter(|_| self.deletes())
    }

    /// Returns the size at which a segment is complete, if the topic limits that.
    #[must_use]
    pub fn segment_bytes(&self) -> Option<u64> {
        let share = self.retention_bytes().map(|bytes| bytes / RETAINED_SEGMENTS_MIN);
        let least = self.number("segment.bytes").into_iter().chain(share).min()?;
        Some(least.max(SEAL_BYTES_MIN))
    }

    /// Returns a node's policy with the lower limits that the topic sets.
    #[must_use]
    pub fn seal_policy(&self, node: SealPolicy) -> SealPolicy {
        let lag = self.duration("max.compaction.lag.ms").filter(|_| self.is_compacted());
        let ages = self.duration("segment.ms").into_iter().chain(lag);
        SealPolicy {
            bytes_max: self.segment_bytes().unwrap_or(u64::MAX).min(node.bytes_max),
            age_max: ages.map(|age| age.max(SEAL_AGE_MIN)).fold(node.age_max, Duration::min),
        }
    }

    /// Returns the number of replicas whose majority is `min.insync.replicas`, if the default
    /// number is too low for that.
    #[must_use]
    pub fn replicas_min(&self) -> Option<u64> {
        let in_sync = self.number("min.insync.replicas").filter(|count| 2 < *count)?;
        Some(in_sync.saturating_mul(2) - 1)
    }

    /// Returns false if new segments stay out of tiered storage.
    #[must_use]
    pub fn is_tiered(&self) -> bool {
        !self.is_compacted()
            && !self.has("remote.storage.enable", "false")
            && !self.has("remote.log.copy.disable", "true")
    }
}

impl StreamDefinition {
    /// Returns true if events leave the stream without a `DELETE`, so views must outlive them.
    #[must_use]
    pub fn expires(&self) -> bool {
        let topic = self.schema.topic();
        self.retention.is_some()
            || topic.retention_bytes().is_some()
            || topic.is_compacted()
            || topic.has(DELETE_RECORDS, "true")
    }

    /// Returns the time for which tiered segments stay on disk, unless they stay for ever.
    #[must_use]
    pub fn kept_locally(&self) -> Option<Duration> {
        self.local_retention.or_else(|| self.schema.topic().duration("local.retention.ms"))
    }

    /// Returns the reason why the stream cannot honour the settings of its topic, if there is one.
    #[must_use]
    pub fn settings_conflict(&self) -> Option<&'static str> {
        let topic = self.schema.topic();
        let has_key = self.schema.input_columns().any(|it| it.name == "key" && it.is_record_part());
        if self.schema.is_table() && self.retention.is_none() && self.expires() {
            Some("a table keeps its rows and compacts its own log; set its history instead")
        } else if topic.is_compacted() && !(self.schema.is_raw() && has_key) {
            Some("compaction needs a raw stream with the column key; use a table for typed rows")
        } else if !topic.is_tiered() && self.local_retention.is_some() {
            Some("local_retention needs a topic that has remote storage and is not compacted")
        } else if Some(u64::from(self.replicas)) < topic.replicas_min() {
            Some("min.insync.replicas must not exceed a majority; raise replicas")
        } else {
            None
        }
    }
}
