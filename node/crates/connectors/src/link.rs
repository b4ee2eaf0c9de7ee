//! The options of sources and sinks.

use std::time::Duration;

use alluvium_base::config::size::parse_duration;
use alluvium_core::foreign::{ForeignKind, Options, Remote};

use crate::files::FileOptions;
use crate::kafka::{ConsumeOptions, Delivery, Start};
use crate::postgres::replication::ReplicateOptions;
use crate::{ConnectorError, Result};

const INTERVAL_MIN: Duration = Duration::from_millis(100);

const BATCH_ROWS_DEFAULT: usize = 100;
const BATCH_ROWS_MAX: usize = 10_000;

/// The way in which a source or sink copies.
#[derive(Clone, Debug)]
pub enum Method {
    /// From PostgreSQL by logical replication.
    Replicate(ReplicateOptions),
    /// From PostgreSQL by reading the whole table at an interval.
    Poll(Duration),
    /// From files, which are listed at an interval.
    Load(Duration, FileOptions),
    /// Into PostgreSQL.
    Mirror,
    /// Into Parquet files, which are written at an interval.
    Export(Duration),
    /// From a change log into Parquet files, which are written at an interval.
    ExportChanges(Duration),
    /// From a Kafka topic.
    Consume(ConsumeOptions),
    /// Into a Kafka topic, with these columns as the key unless it is the view's own.
    Publish(Option<Vec<String>>, Delivery),
    /// From a raw stream into a Kafka topic, record by record.
    Forward(Start),
    /// To a web address, as requests.
    Post(WebhookOptions),
}

impl Method {
    /// Parses the options of a source or sink.
    pub fn parse(kind: ForeignKind, remote: &Remote, options: &Options) -> Result<Method> {
        let mut left = options.clone();
        let method = match (kind, remote) {
            (ForeignKind::Sink, Remote::Table { .. }) => Method::Mirror,
            (ForeignKind::Sink, Remote::Files { .. }) if remote.is_web_address() => {
                Method::Post(WebhookOptions::take(&mut left)?)
            }
            (ForeignKind::Sink, Remote::Files { .. }) => {
                left.retain(|name, value| {
                    name != "format" || !value.eq_ignore_ascii_case("parquet")
                });
                let interval = interval(&mut left, "1m")?;
                match left.remove("mode").as_deref() {
                    None | Some("rows") => Method::Export(interval),
                    Some("changes") => Method::ExportChanges(interval),
                    Some(_) => {
                        return Err(ConnectorError::Invalid("mode takes rows or changes".into()));
                    }
                }
            }
            (ForeignKind::Sink, Remote::Topic { .. })
                if options.get("format").is_some_and(|it| it == "raw") =>
            {
                left.remove("format");
                Method::Forward(Start::take(&mut left)?)
            }
            (ForeignKind::Sink, Remote::Topic { .. }) => {
                let key = left.remove("key").as_deref().map(column_names);
                Method::Publish(key, Delivery::take(&mut left)?)
            }
            (_, Remote::Topic { .. }) => Method::Consume(ConsumeOptions::take(&mut left)?),
            (_, Remote::Files { .. }) => {
                return Ok(Method::Load(interval(&mut left, "10s")?, FileOptions::parse(&left)?));
            }
            (_, Remote::Schema { .. }) => {
                Method::Replicate(ReplicateOptions::take(&mut left, true)?)
            }
            (_, Remote::Table { .. }) => match left.remove("mode").as_deref() {
                None | Some("replicate") => {
                    Method::Replicate(ReplicateOptions::take(&mut left, false)?)
                }
                Some("poll") => Method::Poll(interval(&mut left, "10s")?),
                Some(_) => {
                    return Err(ConnectorError::Invalid("mode takes replicate or poll".into()));
                }
            },
        };
        let known = match method {
            Method::Replicate(_) if matches!(remote, Remote::Schema { .. }) => {
                "publication, max_retained_wal, text_columns and exclude_columns"
            }
            Method::Replicate(_) => "mode, publication and max_retained_wal",
            Method::Poll(_) | Method::Load(..) => "mode and interval",
            Method::Mirror => "no options",
            Method::Consume(_) => "format, start, mode and partitions",
            Method::Forward(_) => "start",
            Method::Publish(..) => "key and delivery",
            Method::Post(_) => "batch_rows and key",
            Method::Export(_) | Method::ExportChanges(_) => "mode, interval, and format 'parquet'",
        };
        match left.keys().next() {
            None => Ok(method),
            Some(name) => Err(ConnectorError::Invalid(format!(
                "option {name} does not apply; this {} takes {known}",
                kind.name()
            ))),
        }
    }
}

/// The options of a webhook sink.
#[derive(Clone, Debug)]
pub struct WebhookOptions {
    /// The most events or changes in one request.
    pub batch_rows: usize,
    /// The columns that identify a row, unless they are the view's own key.
    pub key: Option<Vec<String>>,
}

impl WebhookOptions {
    /// Parses the options that it knows, and removes them from `options`.
    fn take(options: &mut Options) -> Result<WebhookOptions> {
        let batch_rows = match options.remove("batch_rows") {
            Some(text) => text.parse().unwrap_or(0),
            None => BATCH_ROWS_DEFAULT,
        };
        if !(1..=BATCH_ROWS_MAX).contains(&batch_rows) {
            let reason = format!("batch_rows takes a number from 1 to {BATCH_ROWS_MAX}");
            return Err(ConnectorError::Invalid(reason));
        }
        let key = options.remove("key").as_deref().map(column_names);
        Ok(WebhookOptions { batch_rows, key })
    }
}

/// Splits the value of the option `key`.
fn column_names(list: &str) -> Vec<String> {
    list.split(',').map(|name| name.trim().to_owned()).collect()
}

fn interval(options: &mut Options, default: &str) -> Result<Duration> {
    let parsed = parse_duration(options.remove("interval").as_deref().unwrap_or(default));
    parsed.ok().filter(|interval| INTERVAL_MIN <= *interval).ok_or_else(|| {
        ConnectorError::Invalid("interval takes a time of at least 100ms, such as '30s'".into())
    })
}
