//! The node's networking below the protocols: listeners, connections, TLS, HTTP and seed discovery.
//!
//! # Invariants
//!
//! - Every incoming connection counts against its listener's limit and is subject to timeouts.
//! - An identity comes only from the verified certificate of the connection itself, and ends when
//!   that certificate is revoked.
//! - Every TLS configuration that is built here names the `ring` provider explicitly.
//!
//! # Reading order
//!
//! [`listener`] accepts connections, [`connection`] wraps each one, and [`tls`] encrypts and
//! authenticates it. [`channel`] and [`http_server`] hand connections to tonic and axum.
//! [`discovery`] and [`join_token`] help a new node find and join its cluster, through
//! [`http_client`].
#![forbid(unsafe_code)]

pub mod channel;
pub mod connection;
pub mod discovery;
pub mod http_client;
pub mod http_server;
pub mod join_token;
pub mod listener;
pub mod tls;
