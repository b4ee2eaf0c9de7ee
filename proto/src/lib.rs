//! Generated protobuf messages and gRPC services.
//!
//! [`v1`] is the public, stable API: fields may be added but never change. [`peer::v1`] is the
//! node-to-node protocol. [`opentelemetry`] is the OpenTelemetry protocol (OTLP), version 1.10.
#![forbid(unsafe_code)]

mod codec;

/// The client API.
#[allow(missing_docs, clippy::all)]
pub mod v1 {
    tonic::include_proto!("alluvium.v1");
}

/// The node-to-node protocol.
pub mod peer {
    /// Version 1.
    #[allow(missing_docs, clippy::all)]
    pub mod v1 {
        tonic::include_proto!("alluvium.peer.v1");
    }
}

/// The OpenTelemetry protocol for exporting logs, metrics and traces.
#[allow(missing_docs, clippy::all)]
pub mod opentelemetry {
    pub mod common {
        pub mod v1 {
            tonic::include_proto!("opentelemetry.proto.common.v1");
        }
    }
    pub mod resource {
        pub mod v1 {
            tonic::include_proto!("opentelemetry.proto.resource.v1");
        }
    }
    pub mod logs {
        pub mod v1 {
            tonic::include_proto!("opentelemetry.proto.logs.v1");
        }
    }
    pub mod metrics {
        pub mod v1 {
            tonic::include_proto!("opentelemetry.proto.metrics.v1");
        }
    }
    pub mod trace {
        pub mod v1 {
            tonic::include_proto!("opentelemetry.proto.trace.v1");
        }
    }
    pub mod collector {
        pub mod logs {
            pub mod v1 {
                tonic::include_proto!("opentelemetry.proto.collector.logs.v1");
            }
        }
        pub mod metrics {
            pub mod v1 {
                tonic::include_proto!("opentelemetry.proto.collector.metrics.v1");
            }
        }
        pub mod trace {
            pub mod v1 {
                tonic::include_proto!("opentelemetry.proto.collector.trace.v1");
            }
        }
    }
}

/// The metadata key with which an `AppendStream` call announces batches in parts.
pub const BATCH_PARTS_HEADER: &str = "alluvium-batch-parts";

/// The compiled descriptors of every service, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/alluvium.bin"));
