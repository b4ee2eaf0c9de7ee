//! The interface through which lookups and subscriptions read views. It is narrow so that both can
//! be tested without a node.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::stream::Frontier;
use alluvium_dataflow::routing::Key;
use alluvium_query::host::{Freshness, HostError};
use alluvium_query::{Engine, Literal, SqlError, StoredRows};
use alluvium_views::fold::Groups;
use alluvium_views::fold::{Evaluate, EvaluateError, Keys};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use tokio::task::spawn_blocking;

use super::groups::{KeyError, ViewGroups};
use super::shared_feeds::KeyedReader;

/// Read access to a node's views that bypasses the SQL engine.
#[async_trait]
pub trait ViewReader: Send + Sync + Debug + 'static {
    /// Returns the current generation of a view. This is cheap, since each is prepared only once.
    fn groups(&self, view: &str) -> Result<Arc<ViewGroups>, ViewAccessError>;

    /// Returns the rows of a table or dataflow and the engine that reads them. Any other view has
    /// [`ViewReader::groups`] instead.
    fn stored(&self, name: &str) -> Result<Option<(&Engine, StoredRows)>, ViewAccessError> {
        let _ = name;
        Ok(None)
    }

    /// Reads groups, merged across partitions, with the frontier that they reflect.
    async fn read(
        &self,
        view: &ViewGroups,
        wait: &Wait,
        keys: Keys,
    ) -> Result<GroupsRead, ViewAccessError>;

    /// Waits until the view has advanced past `since`, then returns about `groups_max` of the
    /// changed groups, oldest change first. Each group has its current value across all partitions.
    async fn changed(
        &self,
        view: &ViewGroups,
        since: &Frontier,
        groups_max: usize,
    ) -> Result<GroupsChanged, ViewAccessError>;

    /// Joins the subscribers that share one reader of the view's changes, for the groups with a
    /// key. Returns `None` if the caller must use [`ViewReader::changed`].
    async fn join_feed(&self, view: &Arc<ViewGroups>, key: &Key) -> Option<KeyedReader> {
        let _ = (view, key);
        None
    }

    /// Compiles a SQL predicate over `columns`, with values for its parameters.
    fn condition(
        &self,
        columns: &SchemaRef,
        sql: &str,
        parameters: &[Literal],
    ) -> Result<Arc<dyn Evaluate>, SqlError>;
}

/// Compiles the condition of a subscription, unless it is empty.
pub(crate) fn optional_condition(
    reader: &dyn ViewReader,
    columns: &SchemaRef,
    sql: &str,
    parameters: &[Literal],
) -> Result<Option<Arc<dyn Evaluate>>, SqlError> {
    match sql.trim() {
        "" if parameters.is_empty() => Ok(None),
        "" => Err(SqlError::invalid("parameters were given, but no condition that uses them")),
        sql => reader.condition(columns, sql, parameters).map(Some),
    }
}

/// The freshness that a read waits for.
#[derive(Clone, Debug)]
pub enum Wait {
    /// Read the current state without waiting.
    Not,
    /// Wait as a query with this freshness would.
    For(Freshness),
}

/// The result of reading groups.
#[derive(Clone, Debug)]
pub struct GroupsRead {
    /// The groups, in the view's group schema. Only a read of all groups has several parts.
    pub groups: Groups,
    /// The frontier that the groups reflect.
    pub frontier: Frontier,
    /// The view's watermark in microseconds. No earlier event time is expected.
    pub watermark: Option<i64>,
    /// The watermarks of the partitions that have one.
    pub watermarks: BTreeMap<PartitionNumber, i64>,
    /// The number of events before the frontier that the view has quarantined.
    pub quarantined: u64,
}

impl GroupsRead {
    /// Returns the rows of one part of the groups.
    ///
    /// # Errors
    /// Fails if a result is out of range, or a temporary file cannot be read.
    pub async fn part(&self, part: usize) -> Result<Vec<RecordBatch>, ViewAccessError> {
        let groups = self.groups.clone();
        let merge = move || groups.part(part).map_err(|error| error.to_string());
        let rows = match part {
            0 => merge(),
            1.. => spawn_blocking(merge).await.unwrap_or_else(|error| Err(error.to_string())),
        };
        rows.map_err(|reason| ViewAccessError::Invalid { reason })
    }

    /// Returns one part of the groups, as the changes that lead to them from nothing.
    pub(super) async fn changes(&self, part: usize) -> Result<GroupsChanged, ViewAccessError> {
        Ok(GroupsChanged {
            groups: self.part(part).await?,
            removed: Vec::new(),
            frontier: self.frontier.clone(),
            watermark: self.watermark,
            watermarks: self.watermarks.clone(),
        })
    }
}

/// The groups that changed after a frontier.
#[derive(Clone, Debug)]
pub struct GroupsChanged {
    /// The changed groups, in the view's group schema.
    pub groups: Vec<RecordBatch>,
    /// The keys of removed groups, which are sessions that were merged into others.
    pub removed: Vec<Vec<u8>>,
    /// Every change before this frontier is in these groups or was returned earlier.
    pub frontier: Frontier,
    /// The view's watermark in microseconds. No earlier event time is expected.
    pub watermark: Option<i64>,
    /// The watermarks of the partitions, as far as they are known.
    pub watermarks: BTreeMap<PartitionNumber, i64>,
}

impl GroupsChanged {
    /// Returns the changes of a view that has reached a frontier without any.
    pub(super) fn none(frontier: Frontier) -> GroupsChanged {
        GroupsChanged {
            groups: Vec::new(),
            removed: Vec::new(),
            frontier,
            watermark: None,
            watermarks: BTreeMap::new(),
        }
    }
}

/// The failure of a lookup or subscription.
#[derive(Debug, thiserror::Error)]
pub enum ViewAccessError {
    /// No view has this name.
    #[error("view \"{name}\" does not exist")]
    Unknown {
        /// The requested name.
        name: String,
    },
    /// The view can be read only with SQL.
    #[error(
        "view \"{name}\" {reason}; read it with SQL, or make it a materialized view WITH \
         (dataflow = true)"
    )]
    NeedsSql {
        /// The view's name.
        name: String,
        /// The property of the view that prevents direct access.
        reason: String,
    },
    /// No column has this name.
    #[error("view \"{view}\" has no column \"{column}\"; it has {known}")]
    Column {
        /// The view's name.
        view: String,
        /// The requested column.
        column: String,
        /// The view's columns.
        known: String,
    },
    /// The request is invalid.
    #[error("{reason}")]
    Invalid {
        /// A description of the problem.
        reason: String,
    },
    /// The keys are invalid.
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The filter condition is invalid, or the engine cannot read a table or dataflow.
    #[error(transparent)]
    Condition(#[from] SqlError),
    /// An expression of the view failed.
    #[error("view \"{view}\": {reason}")]
    Computed {
        /// The view's name.
        view: String,
        /// The evaluation error.
        reason: EvaluateError,
    },
    /// The changes after the requested frontier are no longer retained.
    #[error("the changes of view \"{view}\" after that frontier have expired; begin FROM SNAPSHOT")]
    Forgotten {
        /// The view's name.
        view: String,
    },
    /// The frontier belongs to an earlier generation of the view, whose groups may differ.
    #[error("view \"{view}\" was replaced or rebuilt since that frontier; begin FROM SNAPSHOT")]
    Replaced {
        /// The view's name.
        view: String,
    },
    /// The view was dropped, replaced or built again during the request.
    #[error(
        "view \"{view}\" was dropped or replaced, or built again as after a DELETE, or its table \
         was altered; subscribe again"
    )]
    Ended {
        /// The view's name.
        view: String,
    },
    /// The result exceeds the size limit of a lookup.
    #[error("the result is too large ({bytes} bytes); request fewer groups or columns")]
    TooLarge {
        /// The size of the result.
        bytes: usize,
    },
    /// The node could not read the view.
    #[error(transparent)]
    Host(#[from] HostError),
}
