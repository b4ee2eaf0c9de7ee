//! The wire: protobuf messages and gRPC services, and nothing else.
//!
//! [`v1`] is public and stable: fields are added, never changed. [`peer::v1`] is spoken between
//! nodes. [`opentelemetry`] is what OpenTelemetry publishes, version 1.10.
#![forbid(unsafe_code)]

mod codec;

/// What clients speak.
#[allow(missing_docs, clippy::all)]
pub mod v1 {
    tonic::include_proto!("alluvium.v1");
}

/// What nodes speak among themselves.
pub mod peer {
    /// First version.
    #[allow(missing_docs, clippy::all)]
    pub mod v1 {
        tonic::include_proto!("alluvium.peer.v1");
    }
}

/// What applications export of themselves: logs, metrics and traces.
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

/// The compiled descriptors of every service, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/alluvium.bin"));
