//! The network protocols of a node. Each handler decodes a request, calls `alluvium_service`, and
//! encodes the result or the error.
//!
//! # Invariants
//!
//! - When authentication is required, a client call or route without an access rule reaches no
//!   handler. Peer calls check their sender, except those that discover, create or join a cluster.
//! - Lengths supplied by a client are bounded before memory is allocated for them.
//!
//! # Reading order
//!
//! 1. [`listeners`] binds the ports and starts their servers, which share [`state`].
//! 2. `grpc_router` authenticates calls on the client port and dispatches them to `grpc` (the
//!    native API), `flight` (Arrow Flight SQL) and `otlp` (OpenTelemetry).
//! 3. `pgwire` implements the PostgreSQL wire protocol, and `kafka` that of Kafka.
//! 4. `http` serves health checks, metrics, the HTTP API and the web console.
//! 5. [`peer`] serves the other nodes of the cluster.
#![forbid(unsafe_code)]

mod flight;
#[cfg(test)]
mod fuzz;
mod grpc;
mod grpc_router;
mod http;
mod kafka;
pub mod listeners;
mod notices;
mod otlp;
pub mod peer;
mod pgwire;
pub mod state;
mod subscription_end;
