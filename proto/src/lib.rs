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

/// The metadata key with which an `AppendStream` call announces batches in parts. A node that
/// joins them repeats it in the headers of its response.
pub const BATCH_PARTS_HEADER: &str = "alluvium-batch-parts";

/// The metadata key with which an `AppendStream` call announces a large load.
pub const LOAD_HEADER: &str = "alluvium-load";

/// The maximum number of unacknowledged batches in such a call.
pub const LOAD_WINDOW_BATCHES: usize = 160;

/// The metadata key with which `OpenProducer` names the last batch that only some partitions hold.
/// Its value is `SEQUENCE:POSITION`.
pub const LAST_PARTIAL_HEADER: &str = "alluvium-last-partial";

/// The compiled descriptors of every service, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/alluvium.bin"));

#[cfg(test)]
mod tests {
    use prost::Message;

    use crate::peer::v1::{Addressed, AwaitChangeRequest, AwaitChangeResponse, OwnedOffsets};

    #[test]
    fn a_held_request_has_the_bytes_of_cluster_version_11() {
        let request = AwaitChangeRequest {
            to: Some(Addressed { cluster_id: "c".into(), from: 1, to: 2 }),
            group: 7,
            owned: Some(OwnedOffsets { start: 3, end: 9 }),
        };
        let bytes = b"\x0a\x07\x0a\x01c\x10\x01\x18\x02\x10\x07\x1a\x04\x08\x03\x10\x09";
        assert_eq!(request.encode_to_vec(), bytes);
        assert_eq!(AwaitChangeResponse { has_changed: true }.encode_to_vec(), b"\x08\x01");
    }
}
