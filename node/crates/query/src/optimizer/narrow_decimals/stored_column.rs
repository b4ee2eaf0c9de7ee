//! The expression with which a scan returns a decimal column in 64 bits.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Schema};
use datafusion::error::Result;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::CastExpr;

use super::Expr;

/// A decimal column in its narrow type.
///
/// The scan adapts the column to each file. Where the file has it in the narrow type, that adds a
/// cast to the planned one, which this expression skips. A file from before an `ALTER STREAM` can
/// have another type or lack the column, and its values are converted.
#[derive(Debug, Eq)]
pub(super) struct StoredColumn {
    column: Expr,
    narrow: DataType,
}

impl StoredColumn {
    pub(super) fn new(column: Expr, narrow: DataType) -> StoredColumn {
        StoredColumn { column, narrow }
    }
}

impl PartialEq for StoredColumn {
    fn eq(&self, other: &StoredColumn) -> bool {
        self.column.eq(&other.column) && self.narrow == other.narrow
    }
}

impl Hash for StoredColumn {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.column.hash(state);
    }
}

impl PhysicalExpr for StoredColumn {
    fn data_type(&self, _: &Schema) -> Result<DataType> {
        Ok(self.narrow.clone())
    }

    fn nullable(&self, input_schema: &Schema) -> Result<bool> {
        self.column.nullable(input_schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        if let Some(cast) = self.column.downcast_ref::<CastExpr>()
            && cast.expr().data_type(batch.schema_ref())? == self.narrow
        {
            return cast.expr().evaluate(batch);
        }
        self.column.evaluate(batch)?.cast_to(&self.narrow, None)
    }

    fn children(&self) -> Vec<&Expr> {
        vec![&self.column]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Expr>) -> Result<Expr> {
        Ok(Arc::new(StoredColumn::new(children.swap_remove(0), self.narrow.clone())))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.column.fmt_sql(f)
    }
}

impl fmt::Display for StoredColumn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "narrow({})", self.column)
    }
}
