//! Fuzz targets for decoding gRPC and Arrow Flight requests into rows.

use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_formats::{columns, rows};
use alluvium_proto::v1 as proto;
use alluvium_runtime::ingest::ClientRows;
use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::SchemaRef;
use arrow::ipc::writer::StreamWriter;
use arrow_flight::FlightData;
use arrow_flight::encode::FlightDataEncoderBuilder;
use arrow_flight::error::FlightError;
use cluster_fuzz::Target;
use futures::executor::block_on;
use futures::{StreamExt, TryStreamExt};
use prost::Message;

use crate::flight::batches;
use crate::grpc::convert;

/// The heap allowance for decompressed rows.
const UNPACKED_BYTES: usize = 2 * rows::UNPACKED_BYTES_MAX;

fn schema() -> (StreamSchema, SchemaRef) {
    let column = |name: &str, column_type| Column::new(name, column_type, true);
    let tags = ColumnType::List(Box::new(ColumnType::Text));
    let columns = vec![
        column("id", ColumnType::BigInt),
        column("name", ColumnType::Text),
        column("tags", tags),
        column("key", ColumnType::Uuid),
    ];
    let schema = StreamSchema::new(columns).unwrap();
    let log = columns::log_schema(&schema);
    (schema, log)
}

fn batch() -> RecordBatch {
    let columns: [(&str, ArrayRef); 2] = [
        ("id", Arc::new(Int64Array::from(vec![Some(1), None, Some(3)]))),
        ("name", Arc::new(StringArray::from(vec![Some("ann"), Some(""), None]))),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

#[test]
fn append_request() {
    let (schema, log) = schema();
    let mut ipc = Vec::new();
    let mut writer = StreamWriter::try_new(&mut ipc, &batch().schema()).unwrap();
    writer.write(&batch()).unwrap();
    writer.finish().unwrap();
    drop(writer);
    let json = b"{\"id\": 1, \"name\": \"a\\u00e9\", \"tags\": [\"x\", null]}\n\
        {\"id\": 2, \"key\": \"{0F8FAD5B-D9CB-469F-A165-70867728950E}\"}\n";
    let producer =
        Some(proto::ProducerStamp { producer_id: 1, epoch: 2, sequence: 3, position: 4 });
    let bodies = [
        proto::append_request::Rows::ArrowIpc(ipc.into()),
        proto::append_request::Rows::Json(json.to_vec().into()),
    ];
    let seeds = bodies.map(|rows| {
        proto::AppendRequest { stream: "s".into(), producer, rows: Some(rows) }.encode_to_vec()
    });
    let target = Target::new("append_request", env!("CARGO_MANIFEST_DIR"));
    target.heap(64, UNPACKED_BYTES).run(seeds.to_vec(), |input| {
        let Ok(request) = proto::AppendRequest::decode(input) else { return };
        let Ok(call) = convert::append_call(request) else { return };
        let read = match call.rows {
            ClientRows::ArrowIpc(bytes) => {
                let joined = rows::decode_ipc_joined(&schema, &log, std::slice::from_ref(&bytes));
                let alone = rows::decode_ipc(&schema, &log, bytes);
                if let (Some((joined, _)), Ok(alone)) = (joined, &alone) {
                    assert_eq!(&joined, alone);
                }
                alone
            }
            ClientRows::Json(bytes) => rows::decode_json(&schema, &log, &bytes),
            ClientRows::Datums(_) | ClientRows::Columns(_) | ClientRows::Rows(_) => {
                unreachable!("gRPC has only bytes")
            }
        };
        if let Ok(rows) = read {
            assert_eq!(rows.schema(), log);
        }
    });
}

#[test]
fn flight_data() {
    let (schema, log) = schema();
    let sent = FlightDataEncoderBuilder::new().build(futures::stream::iter([Ok(batch())]));
    let sent: Vec<FlightData> = block_on(sent.try_collect()).unwrap();
    // Each message is prefixed with its length, as in a gRPC call.
    let seed = sent.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
    let target = Target::new("flight_data", env!("CARGO_MANIFEST_DIR"));
    target.heap(64, UNPACKED_BYTES).run(vec![seed], |mut input| {
        let mut messages = Vec::new();
        while !input.is_empty() {
            let Ok(message) = FlightData::decode_length_delimited(&mut input) else { break };
            messages.push(Ok(message));
        }
        let mut read = batches(futures::stream::iter(messages));
        while let Some(batch) = block_on(read.next()) {
            let Ok(batch) = batch.map_err(|_: FlightError| ()) else { return };
            if let Ok(rows) = rows::conform(&log, &schema, batch) {
                assert_eq!(rows.schema(), log);
            }
        }
    });
}
