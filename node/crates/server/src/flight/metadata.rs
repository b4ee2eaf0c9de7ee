//! The Flight SQL service implementation: statement calls and catalog metadata.

use std::pin::Pin;
use std::sync::{Arc, LazyLock};

use alluvium_core::meta::{PUBLIC, table_name};
use alluvium_query::{ResultShape, StatementDescription};
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::statement::{self, StatementRequest};
use alluvium_service::view::{ViewGroups, ViewReader};
use arrow::array::{ArrayRef, Int32Array, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use arrow::record_batch::RecordBatch;
use arrow_flight::flight_service_server::FlightService;
use arrow_flight::sql::metadata::{SqlInfoData, SqlInfoDataBuilder};
use arrow_flight::sql::server::{FlightSqlService, PeekableFlightDataStream};
use arrow_flight::sql::{
    self, ActionClosePreparedStatementRequest, ActionCreatePreparedStatementRequest,
    ActionCreatePreparedStatementResult, CommandGetCatalogs, CommandGetDbSchemas,
    CommandGetPrimaryKeys, CommandGetSqlInfo, CommandGetTableTypes, CommandGetTables,
    CommandGetXdbcTypeInfo, CommandPreparedStatementQuery, CommandPreparedStatementUpdate,
    CommandStatementIngest, CommandStatementQuery, CommandStatementUpdate,
    DoPutPreparedStatementResult, ProstMessageExt, SqlInfo, TicketStatementQuery,
};
use arrow_flight::{
    Action, FlightDescriptor, FlightInfo, HandshakeRequest, HandshakeResponse, Ticket,
};
use futures::Stream;
use prost::Message;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Response, Status, Streaming};

use super::types::TYPE_INFO;
use super::{FlightSql, FlightStream, Statement, flight_info, internal, one_batch, run_status};
use crate::grpc::requester;
use crate::notices::CallNotices;

const CATALOG: &str = "alluvium";
const SCHEMAS: [&str; 2] = [PUBLIC, "system"];
const TABLE_TYPES: [&str; 4] = ["MATERIALIZED VIEW", "SYSTEM TABLE", "TABLE", "VIEW"];

/// Lists all tables and views, ordered by schema and name.
const TABLES: &str = "SELECT n.nspname, c.relname, CASE WHEN n.nspname = 'system' \
    THEN 'SYSTEM TABLE' WHEN c.relkind = 'r' THEN 'TABLE' WHEN c.relkind = 'm' \
    THEN 'MATERIALIZED VIEW' ELSE 'VIEW' END FROM pg_catalog.pg_class c \
    JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind NOT IN ('i', 'S') ORDER BY 1, 2";

static SQL_INFO: LazyLock<SqlInfoData> = LazyLock::new(|| {
    let mut info = SqlInfoDataBuilder::new();
    info.append(SqlInfo::FlightSqlServerName, "Alluvium");
    info.append(SqlInfo::FlightSqlServerVersion, env!("CARGO_PKG_VERSION"));
    info.append(SqlInfo::FlightSqlServerArrowVersion, "1.3");
    info.append(SqlInfo::FlightSqlServerReadOnly, false);
    info.append(SqlInfo::FlightSqlServerSql, true);
    info.append(SqlInfo::FlightSqlServerSubstrait, false);
    // Transactions and cancel requests are unsupported. Dropping a call cancels its statement.
    info.append(SqlInfo::FlightSqlServerTransaction, 0_i32);
    info.append(SqlInfo::FlightSqlServerCancel, false);
    info.append(SqlInfo::FlightSqlServerBulkIngestion, true);
    info.append(SqlInfo::FlightSqlServerIngestTransactionsSupported, false);
    info.append(SqlInfo::SqlDdlTable, false);
    info.append(SqlInfo::SqlIdentifierQuoteChar, "\"");
    info.build().expect("each value has the type of its row")
});

/// Encodes a command as its own ticket.
fn ticket_of(command: &impl ProstMessageExt) -> Vec<u8> {
    command.as_any().encode_to_vec()
}

/// Returns the schema of a `GetPrimaryKeys` result, which has one row per key column.
fn key_schema() -> Schema {
    let text = |name: &str, nullable: bool| Field::new(name, DataType::Utf8, nullable);
    Schema::new(vec![
        text("catalog_name", true),
        text("db_schema_name", true),
        text("table_name", false),
        text("column_name", false),
        text("key_name", true),
        Field::new("key_sequence", DataType::Int32, false),
    ])
}

impl FlightSql {
    /// Returns the primary key of a table, or of a materialized view with one row per group.
    /// A table that the caller may not see is reported like one that does not exist.
    fn primary_key(
        &self,
        requester: &ClientContext,
        command: &CommandGetPrimaryKeys,
    ) -> Result<RecordBatch, Status> {
        let CommandGetPrimaryKeys { catalog, db_schema, table } = command;
        let schema = db_schema.as_deref().unwrap_or(PUBLIC);
        let name = table_name(schema, table);
        let is_seen = catalog.as_deref().is_none_or(|name| name == CATALOG)
            && self.node.guard.rights(&requester.caller).sees(&name);
        let view = is_seen.then(|| self.node.view_reader.groups(&name).ok()).flatten();
        let stream = self.node.streams.get(&name).filter(|_| is_seen);
        let columns = stream.iter().flat_map(|it| it.stream.definition.schema.columns());
        let mut key = view.as_deref().map(ViewGroups::primary_key).unwrap_or_default();
        key.extend(columns.filter(|it| it.options.is_key).map(|it| it.name.as_str()));
        let each = |text: &str| Arc::new(StringArray::from(vec![text; key.len()]));
        let columns: Vec<ArrayRef> = vec![
            each(CATALOG),
            each(schema),
            each(table),
            Arc::new(StringArray::from_iter_values(&key)),
            Arc::new(StringArray::new_null(key.len())),
            Arc::new(Int32Array::from_iter_values((1..).zip(&key).map(|(place, _)| place))),
        ];
        RecordBatch::try_new(Arc::new(key_schema()), columns).map_err(internal)
    }

    async fn tables(
        &self,
        requester: ClientContext,
        command: CommandGetTables,
    ) -> Result<RecordBatch, Status> {
        let include_schema = command.include_schema;
        let mut tables = command.into_builder();
        let asked = StatementRequest::new(TABLES, Protocol::Flight, requester.clone());
        let mut running =
            self.node.statements.run(asked).await.map_err(|error| run_status(&error))?;
        while let Some(batch) = running.batches.recv().await {
            let batch = batch.map_err(|error| run_status(&error))?;
            let text = |column: usize, row: usize| {
                arrow::util::display::array_value_to_string(batch.column(column), row)
            };
            for row in 0..batch.num_rows() {
                let schema_name = text(0, row).map_err(internal)?;
                let name = text(1, row).map_err(internal)?;
                let kind = text(2, row).map_err(internal)?;
                let mut schema = Schema::empty();
                if include_schema {
                    let quoted = name.replace('"', "\"\"");
                    let all = format!("SELECT * FROM \"{schema_name}\".\"{quoted}\"");
                    // A table that was dropped concurrently is listed without its columns.
                    let described =
                        self.node.statements.engine(&requester.caller).describe(&all, &[]).await;
                    if let Ok(StatementDescription { rows: ResultShape::Of(found), .. }) = described
                    {
                        schema = Schema::clone(&found);
                    }
                }
                let appended = tables.append(CATALOG, schema_name, name, kind, &schema);
                appended.map_err(internal)?;
            }
        }
        tables.build().map_err(internal)
    }
}

type Handshakes = Pin<Box<dyn Stream<Item = Result<HandshakeResponse, Status>> + Send>>;

#[tonic::async_trait]
impl FlightSqlService for FlightSql {
    type FlightService = FlightSql;

    /// Issues a bearer token in exchange for a password; the caller is already authenticated. No
    /// token is issued for another token, which it would outlive, or for a certificate, which may
    /// be revoked.
    async fn do_handshake(
        &self,
        request: Request<Streaming<HandshakeRequest>>,
    ) -> Result<Response<Handshakes>, Status> {
        let hello = HandshakeResponse { protocol_version: 0, payload: bytes::Bytes::new() };
        let mut response: Response<Handshakes> =
            Response::new(Box::pin(futures::stream::iter([Ok(hello)])));
        let header =
            request.metadata().get("authorization").and_then(|header| header.to_str().ok());
        let header = header.unwrap_or_default().to_owned();
        let token = self.node.guard.issue_token(&header).await;
        if let Some(token) = token.map_err(|error| crate::grpc::status::auth_status(&error))? {
            let bearer: MetadataValue<Ascii> =
                format!("Bearer {token}").parse().map_err(internal)?;
            response.metadata_mut().insert("authorization", bearer);
        }
        Ok(response)
    }

    async fn get_flight_info_statement(
        &self,
        query: CommandStatementQuery,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        let statement = Statement { sql: query.query, parameters: Vec::new() };
        self.info(&requester(&request), statement, request.into_inner()).await
    }

    async fn get_flight_info_prepared_statement(
        &self,
        query: CommandPreparedStatementQuery,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        let statement = Statement::from_handle(&query.prepared_statement_handle)?;
        self.info(&requester(&request), statement, request.into_inner()).await
    }

    async fn get_flight_info_catalogs(
        &self,
        query: CommandGetCatalogs,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        let ticket = ticket_of(&query);
        let schema = query.into_builder().schema();
        Ok(Response::new(flight_info(Some(schema), ticket, request.into_inner())?))
    }

    async fn get_flight_info_schemas(
        &self,
        query: CommandGetDbSchemas,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        let ticket = ticket_of(&query);
        let schema = query.into_builder().schema();
        Ok(Response::new(flight_info(Some(schema), ticket, request.into_inner())?))
    }

    async fn get_flight_info_tables(
        &self,
        query: CommandGetTables,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        let ticket = ticket_of(&query);
        let schema = query.into_builder().schema();
        Ok(Response::new(flight_info(Some(schema), ticket, request.into_inner())?))
    }

    async fn get_flight_info_table_types(
        &self,
        query: CommandGetTableTypes,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        let ticket = ticket_of(&query);
        let schema = query.into_builder().schema();
        Ok(Response::new(flight_info(Some(schema), ticket, request.into_inner())?))
    }

    async fn get_flight_info_sql_info(
        &self,
        query: CommandGetSqlInfo,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        let ticket = ticket_of(&query);
        let schema = query.into_builder(&SQL_INFO).schema();
        Ok(Response::new(flight_info(Some(schema), ticket, request.into_inner())?))
    }

    async fn get_flight_info_primary_keys(
        &self,
        query: CommandGetPrimaryKeys,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        let schema = Arc::new(key_schema());
        let ticket = ticket_of(&query);
        Ok(Response::new(flight_info(Some(schema), ticket, request.into_inner())?))
    }

    async fn get_flight_info_xdbc_type_info(
        &self,
        query: CommandGetXdbcTypeInfo,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        let (schema, ticket) = (TYPE_INFO.schema(), ticket_of(&query));
        Ok(Response::new(flight_info(Some(schema), ticket, request.into_inner())?))
    }

    async fn do_get_statement(
        &self,
        ticket: TicketStatementQuery,
        request: Request<Ticket>,
    ) -> Result<Response<<Self as FlightService>::DoGetStream>, Status> {
        let statement = Statement::from_handle(&ticket.statement_handle)?;
        self.rows(requester(&request), request.metadata(), statement).await
    }

    async fn do_get_prepared_statement(
        &self,
        query: CommandPreparedStatementQuery,
        request: Request<Ticket>,
    ) -> Result<Response<<Self as FlightService>::DoGetStream>, Status> {
        let statement = Statement::from_handle(&query.prepared_statement_handle)?;
        self.rows(requester(&request), request.metadata(), statement).await
    }

    async fn do_get_catalogs(
        &self,
        query: CommandGetCatalogs,
        _request: Request<Ticket>,
    ) -> Result<Response<FlightStream>, Status> {
        let mut catalogs = query.into_builder();
        catalogs.append(CATALOG);
        Ok(one_batch(catalogs.build().map_err(internal)?))
    }

    async fn do_get_schemas(
        &self,
        query: CommandGetDbSchemas,
        request: Request<Ticket>,
    ) -> Result<Response<FlightStream>, Status> {
        let mut schemas = query.into_builder();
        let created = self.node.statements.engine(&requester(&request).caller).host().schemas();
        let names = SCHEMAS.into_iter().chain(created.keys().map(String::as_str));
        names.for_each(|name| schemas.append(CATALOG, name));
        Ok(one_batch(schemas.build().map_err(internal)?))
    }

    async fn do_get_tables(
        &self,
        query: CommandGetTables,
        request: Request<Ticket>,
    ) -> Result<Response<FlightStream>, Status> {
        Ok(one_batch(self.tables(requester(&request), query).await?))
    }

    async fn do_get_table_types(
        &self,
        query: CommandGetTableTypes,
        _request: Request<Ticket>,
    ) -> Result<Response<FlightStream>, Status> {
        let mut types = query.into_builder();
        TABLE_TYPES.iter().for_each(|name| types.append(name));
        Ok(one_batch(types.build().map_err(internal)?))
    }

    async fn do_get_sql_info(
        &self,
        query: CommandGetSqlInfo,
        _request: Request<Ticket>,
    ) -> Result<Response<FlightStream>, Status> {
        Ok(one_batch(query.into_builder(&SQL_INFO).build().map_err(internal)?))
    }

    async fn do_get_primary_keys(
        &self,
        query: CommandGetPrimaryKeys,
        request: Request<Ticket>,
    ) -> Result<Response<FlightStream>, Status> {
        Ok(one_batch(self.primary_key(&requester(&request), &query)?))
    }

    async fn do_get_xdbc_type_info(
        &self,
        query: CommandGetXdbcTypeInfo,
        _request: Request<Ticket>,
    ) -> Result<Response<FlightStream>, Status> {
        Ok(one_batch(query.into_builder(&TYPE_INFO).build().map_err(internal)?))
    }

    async fn do_put_statement_update(
        &self,
        command: CommandStatementUpdate,
        request: Request<PeekableFlightDataStream>,
    ) -> Result<i64, Status> {
        let statement = Statement { sql: command.query, parameters: Vec::new() };
        self.update(requester(&request), statement, &CallNotices::of(&request)).await
    }

    async fn do_put_statement_ingest(
        &self,
        command: CommandStatementIngest,
        request: Request<PeekableFlightDataStream>,
    ) -> Result<i64, Status> {
        let notices = CallNotices::of(&request);
        self.ingest(&requester(&request), command, &notices, request.into_inner()).await
    }

    async fn do_put_prepared_statement_query(
        &self,
        query: CommandPreparedStatementQuery,
        request: Request<PeekableFlightDataStream>,
    ) -> Result<DoPutPreparedStatementResult, Status> {
        let statement = Statement::from_handle(&query.prepared_statement_handle)?;
        let mut rows = self.values(&statement.sql, request.into_inner()).await?;
        if 1 < rows.len() {
            let reason = "a query accepts only one row of parameter values";
            return Err(Status::invalid_argument(reason));
        }
        let parameters = rows.pop().unwrap_or_default();
        let handle = Statement { parameters, ..statement }.to_handle();
        Ok(DoPutPreparedStatementResult { prepared_statement_handle: Some(handle) })
    }

    async fn do_put_prepared_statement_update(
        &self,
        query: CommandPreparedStatementUpdate,
        request: Request<PeekableFlightDataStream>,
    ) -> Result<i64, Status> {
        let notices = CallNotices::of(&request);
        let requester = requester(&request);
        let statement = Statement::from_handle(&query.prepared_statement_handle)?;
        let rows = self.values(&statement.sql, request.into_inner()).await?;
        if rows.is_empty() {
            return self.update(requester, statement, &notices).await;
        }
        let mut count = 0;
        for parameters in rows {
            let statement = Statement { sql: statement.sql.clone(), parameters };
            count += self.update(requester.clone(), statement, &notices).await?;
        }
        Ok(count)
    }

    async fn do_action_create_prepared_statement(
        &self,
        query: ActionCreatePreparedStatementRequest,
        request: Request<Action>,
    ) -> Result<ActionCreatePreparedStatementResult, Status> {
        let asked = StatementRequest::new(&query.query, Protocol::Flight, requester(&request));
        let described = self.node.statements.describe(asked, Vec::new()).await;
        let described = described.map_err(|error| run_status(&error))?;
        let dataset_schema = match &described.rows {
            ResultShape::Of(schema) => super::schema_bytes(&statement::nullable(schema))?,
            ResultShape::Some | ResultShape::None => bytes::Bytes::new(),
        };
        let parameters = super::parameter_schema(&described.parameters);
        let statement = Statement { sql: query.query, parameters: Vec::new() };
        Ok(ActionCreatePreparedStatementResult {
            prepared_statement_handle: statement.to_handle(),
            dataset_schema,
            parameter_schema: super::schema_bytes(&parameters)?,
        })
    }

    async fn do_action_close_prepared_statement(
        &self,
        _query: ActionClosePreparedStatementRequest,
        _request: Request<Action>,
    ) -> Result<(), Status> {
        Ok(())
    }

    async fn register_sql_info(&self, _id: i32, _result: &sql::SqlInfo) {}
}
