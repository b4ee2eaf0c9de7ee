//! Arrow Flight SQL on the client port.
//!
//! Supports statements, prepared statements with parameters, catalog metadata (`metadata`) and bulk
//! ingestion (`put`). Statements run through [`alluvium_service::statement`], as in every protocol.
//!
//! The service is stateless: a ticket contains the statement itself, and a prepared statement's
//! handle contains its text and parameter values. Any node can therefore serve any call, and a
//! client that never closes a statement leaks nothing.

mod as_of;
mod encode;
mod endpoints;
mod metadata;
mod put;
mod types;
mod values;

#[cfg(test)]
pub(super) use self::put::batches;

use std::pin::Pin;
use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_formats::columns;
use alluvium_formats::postgres::types::{column_type_of, oid_of};
use alluvium_query::{Parameter, ResultShape, StatementDescription};
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::node::Node;
use alluvium_service::statement::{self, StatementRequest};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::ipc::writer::IpcWriteOptions;
use arrow::record_batch::RecordBatch;
use arrow_flight::{FlightData, FlightDescriptor, FlightEndpoint, FlightInfo, SchemaAsIpc, Ticket};
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use serde_json::{Value, json};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use self::encode::encoded;
use crate::grpc::status::run_status;
use crate::notices::CallNotices;

/// The Flight SQL service.
#[derive(Clone, Debug)]
pub struct FlightSql {
    node: Arc<Node>,
}

type FlightStream = Pin<Box<dyn Stream<Item = Result<FlightData, Status>> + Send>>;

/// A statement with its parameter values, as encoded in a handle or ticket.
#[derive(Clone, Debug, Default, PartialEq)]
struct Statement {
    sql: String,
    parameters: Vec<Parameter>,
}

impl Statement {
    fn to_handle(&self) -> Bytes {
        let parameters = self.parameters.iter();
        let parameters =
            parameters.map(|one| json!([oid_of(&one.column_type), one.text.as_deref()]));
        let handle = json!({ "sql": self.sql, "parameters": parameters.collect::<Vec<_>>() });
        Bytes::from(handle.to_string())
    }

    fn from_handle(handle: &[u8]) -> Result<Statement, Status> {
        let invalid = || Status::invalid_argument("invalid statement handle or ticket");
        let value: Value = serde_json::from_slice(handle).map_err(|_| invalid())?;
        let sql = value["sql"].as_str().ok_or_else(invalid)?.to_owned();
        let mut parameters = Vec::new();
        for one in value["parameters"].as_array().ok_or_else(invalid)? {
            let oid =
                one[0].as_u64().and_then(|oid| u32::try_from(oid).ok()).ok_or_else(invalid)?;
            let column_type = column_type_of(oid).ok_or_else(invalid)?;
            parameters.push(Parameter { column_type, text: one[1].as_str().map(str::to_owned) });
        }
        Ok(Statement { sql, parameters })
    }
}

impl FlightSql {
    /// Creates the service for `node`.
    pub fn new(node: Arc<Node>) -> FlightSql {
        FlightSql { node }
    }

    /// Returns the schema and endpoints of a statement's result.
    async fn info(
        &self,
        requester: &ClientContext,
        statement: Statement,
        descriptor: FlightDescriptor,
    ) -> Result<Response<FlightInfo>, Status> {
        let described = self.describe(requester, &statement).await?;
        let endpoints = self.endpoints(&statement, &described).await;
        Ok(Response::new(info_of(told(&described), endpoints, descriptor)?))
    }

    async fn describe(
        &self,
        requester: &ClientContext,
        statement: &Statement,
    ) -> Result<StatementDescription, Status> {
        let known: Vec<Option<ColumnType>> =
            statement.parameters.iter().map(|one| Some(one.column_type.clone())).collect();
        let asked = StatementRequest::new(&statement.sql, Protocol::Flight, requester.clone());
        self.node.statements.describe(asked, known).await.map_err(|error| run_status(&error))
    }

    /// Runs a statement and streams its rows.
    async fn rows(
        &self,
        requester: ClientContext,
        headers: &MetadataMap,
        statement: Statement,
    ) -> Result<Response<FlightStream>, Status> {
        let freshness = self.freshness(&requester, headers)?;
        let told = told(&self.describe(&requester, &statement).await?);
        let Statement { sql, parameters } = statement;
        let asked = StatementRequest {
            parameters,
            told,
            freshness,
            ..StatementRequest::new(sql, Protocol::Flight, requester)
        };
        let running = self.node.statements.run(asked).await.map_err(|error| run_status(&error))?;
        let batches = ReceiverStream::new(running.batches);
        let batches = batches.map_err(|error| run_status(&error));
        let mut response = Response::new(encoded(&running.schema, batches));
        *response.metadata_mut() =
            MetadataMap::from_headers(crate::notices::headers(&running.notices));
        Ok(response)
    }

    /// Runs a statement for its effect and returns the number of affected rows.
    async fn update(
        &self,
        requester: ClientContext,
        statement: Statement,
        notices: &CallNotices,
    ) -> Result<i64, Status> {
        let Statement { sql, parameters } = statement;
        let asked = StatementRequest {
            parameters,
            ..StatementRequest::new(sql, Protocol::Flight, requester)
        };
        let running = self.node.statements.run(asked).await.map_err(|error| run_status(&error))?;
        notices.add(running.notices);
        let mut batches = ReceiverStream::new(running.batches);
        let mut row_count = 0;
        while let Some(batch) = batches.next().await {
            let batch = batch.map_err(|error| run_status(&error))?;
            row_count += i64::try_from(batch.num_rows()).unwrap_or(i64::MAX);
        }
        Ok(match running.tag.changed_rows() {
            Some(count) => i64::try_from(count).unwrap_or(-1),
            None => row_count,
        })
    }
}

/// Returns the result schema to declare to the client, or `None` if it is known only at execution.
/// Nothing is executed before the client fetches rows.
fn told(described: &StatementDescription) -> Option<SchemaRef> {
    match &described.rows {
        ResultShape::Of(schema) => Some(statement::nullable(schema)),
        ResultShape::Some | ResultShape::None => None,
    }
}

/// Returns a `FlightInfo` with a single endpoint, which any node can serve.
fn flight_info(
    schema: Option<SchemaRef>,
    ticket: Vec<u8>,
    descriptor: FlightDescriptor,
) -> Result<FlightInfo, Status> {
    let endpoint = FlightEndpoint::new().with_ticket(Ticket::new(ticket));
    info_of(schema, vec![endpoint], descriptor)
}

fn info_of(
    schema: Option<SchemaRef>,
    endpoints: Vec<FlightEndpoint>,
    descriptor: FlightDescriptor,
) -> Result<FlightInfo, Status> {
    let info = FlightInfo { endpoint: endpoints, ..FlightInfo::new() };
    let info = info.with_descriptor(descriptor);
    match schema {
        Some(schema) => info.try_with_schema(&schema).map_err(internal),
        None => Ok(info),
    }
}

/// Returns a response that consists of one batch.
fn one_batch(batch: RecordBatch) -> Response<FlightStream> {
    let schema = batch.schema();
    Response::new(encoded(&schema, futures::stream::iter([Ok(batch)])))
}

/// Encodes a schema as an Arrow IPC message.
fn schema_bytes(schema: &Schema) -> Result<Bytes, Status> {
    let options = IpcWriteOptions::default();
    let message = SchemaAsIpc::new(schema, &options);
    let message: arrow_flight::IpcMessage = message.try_into().map_err(internal)?;
    Ok(message.0)
}

/// Returns the schema with which a client binds parameters, one column per parameter.
fn parameter_schema(parameters: &[ColumnType]) -> Schema {
    let fields = parameters.iter().enumerate().map(|(place, column_type)| {
        Field::new(format!("${}", place + 1), columns::log_type(column_type), true)
    });
    Schema::new(fields.collect::<Vec<_>>())
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_round_trips_its_statement() {
        let list = ColumnType::List(Box::new(ColumnType::BigInt));
        let statement = Statement {
            sql: "SELECT $1, $2".into(),
            parameters: vec![
                Parameter { column_type: list, text: Some("{150}".into()) },
                Parameter { column_type: ColumnType::Text, text: None },
            ],
        };
        assert_eq!(Statement::from_handle(&statement.to_handle()).unwrap(), statement);
        assert!(Statement::from_handle(b"{}").is_err());
        assert!(Statement::from_handle(b"\xff").is_err());
    }
}
