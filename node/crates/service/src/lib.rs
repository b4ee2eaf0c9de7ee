//! The services of a node, shared by all client protocols.
//!
//! A protocol handler decodes a request, calls a service and encodes the response. Authentication,
//! admission control, quotas, timeouts and auditing live here, so that they behave alike over gRPC,
//! Flight SQL, HTTP and the protocols of PostgreSQL and Kafka.
//!
//! # Invariants
//!
//! - A truncated result is never reported as complete.
//! - A read of a stream or view is at least as fresh as requested, wherever its partitions are.
//! - A call or route without an authorization rule is refused.
//!
//! # Reading order
//!
//! 1. [`node`] holds the services and the state that protocol handlers share.
//! 2. [`auth`] authenticates clients and records the audit log.
//! 3. [`append`] writes to streams, and [`statement`] runs SQL.
//! 4. [`query_host`] connects the SQL engine to the node, using [`read`] to scan streams.
//! 5. [`view`] serves key lookups and subscriptions without SQL.
//! 6. [`subscription`] follows streams, for subscribers and Kafka consumers.
//! 7. [`change_log`] writes the changes of views to logs, and follows those.
//! 8. [`kafka_transaction`] runs the transactions of Kafka's producers.
#![forbid(unsafe_code)]

pub mod append;
pub mod auth;
pub mod change_log;
pub mod client;
pub mod connector;
pub mod kafka_transaction;
pub mod maintenance;
pub mod node;
pub mod query_host;
pub mod read;
pub mod statement;
pub mod subscription;
pub mod tiering;
pub mod view;
