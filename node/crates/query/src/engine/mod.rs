//! The public interface of the engine, which forwards to `statements` and `context`.

mod changes;
mod requests;
mod transactions;
mod upkeep;

use std::sync::Arc;

use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::table_name;
use alluvium_core::stream::Stream;
use alluvium_formats::rows::Compute;
use alluvium_sql::copy::CopyIn;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::settings::SessionSettings;
use futures::future::BoxFuture;

use crate::catalog::Tables;
use crate::context::Context;
use crate::context::dataflows::Maintain;
use crate::context::fragment::ServeFragments;
use crate::context::memory_quota::Runtimes;
use crate::context::point::{Execution, PreparedPlan};
use crate::context::result::QueryResult;
use crate::context::row_policy::filter::FilterRows;
use crate::context::shards::ServeShards;
use crate::context::stored::ReadStored;
use crate::host::{Freshness, Host};
use crate::scan::segments::Footers;
use crate::session::{EngineError, EngineOptions};
use crate::statements;
use crate::statements::describe::Describe;
use crate::statements::read_only;
use crate::statements::table::compaction::Compact;
use crate::statements::table::guard::GuardAppends;
use crate::statements::view::healing::HealViews;
use crate::statements::view::shards::UpgradeShards;
use crate::statements::view::stored_plans::StorePlans;
use crate::statements::view::upgrade::CheckUpgrade;
use crate::views::ViewCompiler;

/// The SQL engine of a node. It is cheap to clone, and statements run concurrently.
///
/// The implementation is behind a trait object, so that dependent crates do not instantiate
/// DataFusion's types again.
#[derive(Clone, Debug)]
pub struct Engine {
    pub(crate) inner: Arc<dyn Run>,
}

impl Engine {
    /// Creates an engine over a host.
    pub fn new(host: Arc<dyn Host>, options: EngineOptions) -> Result<Engine, EngineError> {
        let compiler = ViewCompiler::new(&options)?;
        Engine::with_compiler(host, compiler, options)
    }

    /// Creates an engine that shares the session and cache of a view compiler. The compiler must
    /// have been created with the same options.
    pub fn with_compiler(
        host: Arc<dyn Host>,
        compiler: ViewCompiler,
        options: EngineOptions,
    ) -> Result<Engine, EngineError> {
        let inner = Context {
            host,
            caller: Caller::Unrestricted,
            settings: Arc::default(),
            changed: None,
            subquery_results: Tables::new(),
            statement_start: None,
            transaction: None,
            progress: Arc::default(),
            base: Arc::new(compiler.base().clone()),
            compiler,
            computed: Arc::default(),
            table_feeds: Arc::default(),
            table_plans: Arc::default(),
            footers: Arc::new(Footers::new(options.footer_bytes_max)),
            plans: Arc::default(),
            points: Arc::default(),
            descriptions: Arc::default(),
            runtimes: Arc::new(Runtimes::new(options.statement_bytes_max)),
            tasks: Arc::default(),
            pulled_events_max: options.pulled_events_max,
            sql_bytes_max: options.sql_bytes_max,
        };
        Ok(Engine { inner: Arc::new(inner) })
    }

    /// Returns an engine that runs statements as `caller`. A new engine is unrestricted.
    #[must_use]
    pub fn for_caller(&self, caller: Caller) -> Engine {
        self.for_session(caller, Arc::default())
    }

    /// Returns an engine that runs statements as `caller` and under a session's settings.
    #[must_use]
    pub fn for_session(&self, caller: Caller, settings: Arc<SessionSettings>) -> Engine {
        Engine { inner: self.inner.for_session(caller, settings) }
    }

    /// Runs exactly one statement. The result's rows are computed as they are polled.
    pub fn run<'a>(
        &'a self,
        sql: &'a str,
        freshness: Freshness,
    ) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
        self.inner.run(sql, &[], freshness, None)
    }

    /// Runs one statement with values for its parameters.
    pub fn run_with<'a>(
        &'a self,
        sql: &'a str,
        parameters: &'a [Parameter],
        freshness: Freshness,
    ) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
        self.inner.run(sql, parameters, freshness, None)
    }

    /// Like [`Engine::run_with`], and keeps the statement's point plan in `prepared`.
    pub fn run_prepared<'a>(
        &'a self,
        sql: &'a str,
        parameters: &'a [Parameter],
        freshness: Freshness,
        prepared: Option<&'a PreparedPlan>,
    ) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
        self.inner.run(sql, parameters, freshness, prepared)
    }

    /// Runs a prepared, linearizable `SELECT` by a whole key outside a transaction, if that needs
    /// no wait. The result has at most one row, which is computed already.
    #[must_use]
    pub fn try_read(
        &self,
        prepared: &PreparedPlan,
        execution: Execution<'_>,
    ) -> Option<QueryResult> {
        statements::point::try_read(self.inner.context(), prepared, execution)
    }

    /// Like [`Engine::try_read`], for up to `rows_max` rows whose values need no array and no cast
    /// to `schema`. It also reads a short range of stored rows.
    #[must_use]
    pub fn try_read_values(
        &self,
        prepared: &PreparedPlan,
        execution: Execution<'_>,
        schema: &arrow::datatypes::Schema,
        rows_max: u64,
    ) -> Option<crate::ValueRows> {
        let context = self.inner.context();
        statements::point::try_read_values(context, prepared, execution, schema, rows_max)
    }

    /// Parses and authorizes a `COPY … FROM STDIN` statement.
    pub fn copy_in(&self, sql: &str) -> Result<CopyIn, SqlError> {
        self.inner.copy_in(sql)
    }

    /// Returns the catalog name of the first relation of this name along the search path.
    #[must_use]
    pub fn find_relation(&self, name: &str) -> Option<String> {
        let path = self.inner.context().search_path();
        path.schema_of(name).map(|schema| table_name(schema, name))
    }

    /// Returns the compiled defaults and generated columns of a stream.
    pub fn computed_columns(&self, stream: &Arc<Stream>) -> Result<Arc<dyn Compute>, SqlError> {
        self.inner.computed_columns(stream)
    }

    /// Returns the host.
    pub fn host(&self) -> &Arc<dyn Host> {
        &self.inner.context().host
    }
}

pub(crate) trait Run:
    Describe
    + CheckUpgrade
    + Compact
    + FilterRows
    + GuardAppends
    + HealViews
    + Maintain
    + ReadStored
    + ServeShards
    + UpgradeShards
    + ServeFragments
    + StorePlans
    + Send
    + Sync
    + std::fmt::Debug
{
    fn run<'a>(
        &'a self,
        sql: &'a str,
        parameters: &'a [Parameter],
        freshness: Freshness,
        prepared: Option<&'a PreparedPlan>,
    ) -> BoxFuture<'a, Result<QueryResult, SqlError>>;

    fn copy_in(&self, sql: &str) -> Result<CopyIn, SqlError>;

    fn computed_columns(&self, stream: &Arc<Stream>) -> Result<Arc<dyn Compute>, SqlError>;

    fn for_session(&self, caller: Caller, settings: Arc<SessionSettings>) -> Arc<dyn Run>;

    fn context(&self) -> &Context;
}

impl Run for Context {
    fn run<'a>(
        &'a self,
        sql: &'a str,
        parameters: &'a [Parameter],
        freshness: Freshness,
        prepared: Option<&'a PreparedPlan>,
    ) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
        statements::run_prepared(self, sql, parameters, freshness, prepared)
    }

    fn copy_in(&self, sql: &str) -> Result<CopyIn, SqlError> {
        if self.settings.read_only {
            return Err(read_only::refusal("COPY FROM"));
        }
        read_only::check_isolation(self)?;
        let (catalog, rights) = (self.host.catalog(), self.rights());
        CopyIn::parse(sql, &catalog, &|written| {
            let name = self.search_path().find(written)?;
            rights.on_table(Privilege::Insert, &name)?;
            Ok(name)
        })
    }

    fn computed_columns(&self, stream: &Arc<Stream>) -> Result<Arc<dyn Compute>, SqlError> {
        Ok(Arc::new(self.columns_in_session(stream)?))
    }

    fn for_session(&self, caller: Caller, settings: Arc<SessionSettings>) -> Arc<dyn Run> {
        Arc::new(Context { caller, settings, ..self.clone() })
    }

    fn context(&self) -> &Context {
        self
    }
}
