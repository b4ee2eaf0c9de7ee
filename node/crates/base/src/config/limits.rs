//! Resource limits for statements and gRPC connections.

use std::time::Duration;

use super::size::{parse_bytes, parse_duration};
use super::{ConfigError, Settings};

/// The limits of a statement and of a gRPC connection. All are greater than zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The time limit of a statement, until the client has read its last row.
    pub query_timeout: Duration,
    /// The time limit of a transaction, from its first lock or write.
    pub transaction_timeout: Duration,
    /// The memory limit of one statement. `None` means a share of the memory for all statements.
    pub query_memory_bytes: Option<u64>,
    /// The disk space for all statements that spill.
    pub spill_bytes: u64,
    /// The maximum number of rows in a result.
    pub result_rows: u64,
    /// The maximum size of a result, as Arrow.
    pub result_bytes: u64,
    /// The maximum size of a client's gRPC message.
    pub message_bytes: u64,
    /// The time limit until a gRPC call starts to respond.
    pub call_timeout: Duration,
    /// The maximum number of open calls on one connection.
    pub connection_calls: u32,
    /// The age at which a connection stops accepting calls, so that the client opens another.
    pub connection_age: Duration,
    /// The length of the change log that a view gets from its first subscriber.
    pub subscription_history: Duration,
}

impl Limits {
    pub(super) fn of(settings: &Settings) -> Result<Limits, ConfigError> {
        let bytes = |text: &str| parse_bytes(text).and_then(above_zero);
        let duration = |text: &str| parse_duration(text).and_then(above_zero);
        Ok(Limits {
            query_timeout: settings.or_default("query_timeout", duration)?,
            transaction_timeout: settings.or_default("transaction_timeout", duration)?,
            query_memory_bytes: settings.parse("query_memory_bytes", bytes)?,
            spill_bytes: settings.or_default("spill_bytes", bytes)?,
            result_rows: settings.or_default("result_rows", parse_count)?,
            result_bytes: settings.or_default("result_bytes", bytes)?,
            message_bytes: settings.or_default("message_bytes", bytes)?,
            call_timeout: settings.or_default("call_timeout", duration)?,
            connection_calls: settings.or_default("connection_calls", parse_count)?,
            connection_age: settings.or_default("connection_age", duration)?,
            subscription_history: settings.or_default("subscription_history", parse_history)?,
        })
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits::of(&Settings::default()).expect("the defaults are valid")
    }
}

fn parse_history(text: &str) -> Result<Duration, String> {
    let history = parse_duration(text)?;
    if history.as_secs() == 0 { Err("must be at least 1s".into()) } else { Ok(history) }
}

fn parse_count<T: std::str::FromStr + Default + PartialEq>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| "must be a whole number, such as 1000".to_owned()).and_then(above_zero)
}

fn above_zero<T: Default + PartialEq>(limit: T) -> Result<T, String> {
    if limit == T::default() { Err("must be greater than zero".into()) } else { Ok(limit) }
}
