//! The interface between the SQL planner and the code that maintains and serves views.

use std::fmt::Debug;
use std::sync::Arc;

use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::view::{ViewCatalog, ViewDefinition};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;

use crate::fold::{Definition, EvaluateError};

/// Turns a view's definition into a plan. The SQL crate implements this trait, so the code that
/// maintains views does not depend on DataFusion.
pub trait ViewPlanner: Debug + Send + Sync {
    /// Plans a view over the given streams and views, or returns the message of the SQL error.
    fn plan(
        &self,
        definition: &ViewDefinition,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<Arc<dyn ViewPlan>, String>;
}

/// A planned view: a part that is maintained incrementally, and a finishing part that is computed
/// from the maintained groups at each read.
pub trait ViewPlan: Debug + Send + Sync {
    /// Returns the maintained part, or `None` if the whole view is computed when it is read.
    fn maintained(&self) -> Option<&Maintained>;

    /// Returns the columns of the view.
    fn schema(&self) -> &SchemaRef;

    /// True if the view follows the original dialect where PostgreSQL's may give another result.
    fn is_outdated(&self) -> bool;

    /// True if each row of the view is computed from one group alone. Only such a view supports
    /// lookups and subscriptions.
    fn is_row_wise(&self) -> bool;

    /// For each column of a row-wise view, returns the index of the grouping key that it shows
    /// unchanged, if any.
    fn key_columns(&self) -> Vec<Option<usize>>;

    /// Computes the rows of a row-wise view from a batch of its groups.
    fn finish_rows(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError>;
}

/// The incrementally maintained part of a view.
#[derive(Clone, Debug)]
pub struct Maintained {
    /// The source stream.
    pub stream: Arc<Stream>,
    /// The filter, grouping keys and aggregates.
    pub definition: Arc<Definition>,
    /// The columns of the stream's scan schema that the fold reads: those of
    /// [`Definition::input`].
    pub columns: SchemaRef,
    /// True if the grouping keys include the partition key, so that no group spans two partitions.
    pub disjoint: bool,
    /// Like [`Definition::identity`], without the aggregates. It is equal for folds with the same
    /// groups.
    pub grouping: u64,
    /// A hash of each aggregate. In folds with the same groups, equal ones have the same state.
    pub measures: Vec<u64>,
}
