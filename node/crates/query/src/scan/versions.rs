//! Adapts a segment scan to files that were written under other versions of their stream's schema.
//!
//! The scan names columns by their stored names, so DataFusion's own adapter finds them and casts
//! widened ones. This adapter adds what only the [`Layout`] knows.

use std::sync::Arc;

use alluvium_formats::layout::{Layout, version_of};
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, lit};
use datafusion::physical_expr_adapter::{
    DefaultPhysicalExprAdapterFactory, PhysicalExprAdapter, PhysicalExprAdapterFactory,
};

/// Creates the adapter for each file of a scan that was planned with this layout.
#[derive(Debug)]
pub(super) struct VersionAdapters(pub(super) Arc<Layout>);

#[derive(Debug)]
struct VersionAdapter {
    layout: Arc<Layout>,
    planned: SchemaRef,
    file: SchemaRef,
    default: Arc<dyn PhysicalExprAdapter>,
}

impl PhysicalExprAdapterFactory for VersionAdapters {
    fn create(&self, planned: SchemaRef, file: SchemaRef) -> Result<Arc<dyn PhysicalExprAdapter>> {
        let default =
            DefaultPhysicalExprAdapterFactory.create(Arc::clone(&planned), Arc::clone(&file))?;
        if version_of(&file) == self.0.version() {
            return Ok(default);
        }
        Ok(Arc::new(VersionAdapter { layout: Arc::clone(&self.0), planned, file, default }))
    }
}

impl VersionAdapter {
    /// Returns the value of a column in all rows of the file, if the file lacks the column.
    fn constant(&self, column: &Column) -> Result<Option<ScalarValue>> {
        let Ok(index) = self.planned.index_of(column.name()) else { return Ok(None) };
        let found = self.layout.locate(index, &self.file);
        if found.map_err(SqlError::unavailable)?.is_some() {
            return Ok(None);
        }
        let value = self.layout.values(index, None, 1, self.planned.field(index).data_type())?;
        ScalarValue::try_from_array(&value, 0).map(Some)
    }
}

impl PhysicalExprAdapter for VersionAdapter {
    fn rewrite(&self, expr: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        let filled = expr.transform_down(|expr| {
            let constant = expr.downcast_ref::<Column>().map(|column| self.constant(column));
            Ok(match constant.transpose()?.flatten() {
                Some(value) => Transformed::yes(lit(value)),
                None => Transformed::no(expr),
            })
        })?;
        self.default.rewrite(filled.data)
    }
}
