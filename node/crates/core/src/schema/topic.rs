//! The options with which a stream is a topic of the Kafka listener.
//!
//! A *raw* stream keeps the parts of each record in the columns `key`, `value`, `headers` and
//! `timestamp`. Any other stream is *typed*: the value of a record is one row.

use std::collections::BTreeMap;

use super::{Column, ColumnType, InvalidChange, InvalidSchema, StreamSchema};

/// The rule for the name of a topic, which is Kafka's.
pub const TOPIC_NAME_RULE: &str =
    "the name of a topic has 1 to 249 letters, digits, dots, hyphens and underscores";

/// The parts of a definition that only Kafka's clients see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicOptions {
    /// The name under which clients find the stream listed. No other stream has it.
    pub name: Option<String>,
    /// The format, unless it follows from the columns.
    pub format: Option<TopicFormat>,
    /// Kafka's settings of the topic, apart from its retention.
    pub settings: BTreeMap<String, String>,
}

/// The way in which records become rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicFormat {
    /// The parts of a record are the columns.
    Raw,
    /// The value of a record is one row.
    Typed,
}

impl TopicFormat {
    /// All formats, in the order of their stored tags.
    pub const ALL: [TopicFormat; 2] = [TopicFormat::Raw, TopicFormat::Typed];

    /// Returns the value of the option `topic_format`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            TopicFormat::Raw => "raw",
            TopicFormat::Typed => "typed",
        }
    }
}

impl StreamSchema {
    /// Returns the options of the stream's topic.
    pub fn topic(&self) -> &TopicOptions {
        &self.topic
    }

    /// Returns the schema with other options for its topic.
    pub fn with_topic(self, topic: TopicOptions) -> Result<StreamSchema, InvalidSchema> {
        if !topic.name.as_deref().is_none_or(is_topic_name) {
            return Err(InvalidSchema::TopicName);
        }
        if topic.format == Some(TopicFormat::Raw) && !self.can_be_raw() {
            return Err(InvalidSchema::NotRaw);
        }
        Ok(StreamSchema { topic, ..self })
    }

    /// Returns true for a raw stream. Without a declared format, that is one which takes only parts
    /// of records. It may compute further columns.
    pub fn is_raw(&self) -> bool {
        match self.topic.format {
            Some(format) => format == TopicFormat::Raw,
            None => self.can_be_raw() && self.input_columns().all(Column::is_record_part),
        }
    }

    /// Removes the declared name of the topic.
    pub fn forget_topic_name(&mut self) {
        self.topic.name = None;
    }

    /// Gives a changed schema the topic of the one `before`. The format is declared if the new
    /// columns would imply the other one.
    pub(super) fn keeping_topic(self, before: &StreamSchema) -> Result<Self, InvalidChange> {
        let mut topic = before.topic.clone();
        if self.is_raw() != before.is_raw() {
            topic.format =
                Some(if before.is_raw() { TopicFormat::Raw } else { TopicFormat::Typed });
        }
        Ok(self.with_topic(topic)?)
    }

    fn can_be_raw(&self) -> bool {
        let is_value = |column: &Column| column.name == "value" && column.is_record_part();
        !self.is_table() && self.input_columns().any(is_value)
    }
}

impl Column {
    /// Returns true if a raw stream keeps a part of each record in this column.
    pub fn is_record_part(&self) -> bool {
        match self.name.as_str() {
            "key" | "value" => self.column_type == ColumnType::Bytes,
            "headers" => self.column_type == headers_type(),
            "timestamp" => self.column_type == ColumnType::TimestampTz,
            _ => false,
        }
    }
}

/// Returns the type of the column `headers` of a raw stream.
#[must_use]
pub fn headers_type() -> ColumnType {
    let key = Column::new("key", ColumnType::Text, true);
    let value = Column::new("value", ColumnType::Bytes, true);
    ColumnType::List(Box::new(ColumnType::Struct(vec![key, value])))
}

/// Returns true if a name obeys [`TOPIC_NAME_RULE`].
#[must_use]
pub fn is_topic_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=249).contains(&name.len()) && name.bytes().all(is_allowed)
}
