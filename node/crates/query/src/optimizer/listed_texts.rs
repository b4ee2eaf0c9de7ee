//! The expression that compares a column of text with a few short constants.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use alluvium_views::kernels::short_texts::ShortTexts;
use arrow::array::{AsArray, RecordBatch};
use arrow::compute::not;
use arrow::datatypes::{DataType, Schema};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, InListExpr, Literal};

type Expr = Arc<dyn PhysicalExpr>;

/// The deepest nesting of `OR`, which bounds the recursion.
const DEPTH_MAX: usize = 8;

/// `=`, `<>`, `IN`, `NOT IN`, or equalities that are joined by `OR`.
#[derive(Debug, Eq)]
pub(super) struct ListedTexts {
    plain: Expr,
    column: Column,
    texts: ShortTexts,
    is_negated: bool,
}

/// A column, and the constants that a condition lists.
type List<'a> = (&'a Column, Vec<&'a str>);

impl ListedTexts {
    /// Returns the faster form of a condition, if it has one.
    pub(super) fn of(plain: &Expr, schema: &Schema) -> Option<Expr> {
        let is_negated = plain.downcast_ref::<InListExpr>().is_some_and(InListExpr::negated)
            || plain.downcast_ref::<BinaryExpr>().is_some_and(|it| *it.op() == Operator::NotEq);
        let (column, texts) = list_of(plain, is_negated, 0)?;
        if column.data_type(schema).ok()? != DataType::Utf8View {
            return None;
        }
        let (plain, texts) = (Arc::clone(plain), ShortTexts::new(&texts)?);
        Some(Arc::new(ListedTexts { plain, column: column.clone(), texts, is_negated }))
    }
}

/// Reads a condition that a column is in a list or, if `is_negated`, that it is not.
fn list_of(condition: &Expr, is_negated: bool, depth: usize) -> Option<List<'_>> {
    fn text(expr: &Expr) -> Option<&str> {
        expr.downcast_ref::<Literal>()?.value().try_as_str()?
    }
    if let Some(list) = condition.downcast_ref::<InListExpr>() {
        let texts = list.list().iter().map(text).collect::<Option<_>>()?;
        return (list.negated() == is_negated).then_some((list.expr().downcast_ref()?, texts));
    }
    let binary = condition.downcast_ref::<BinaryExpr>()?;
    match (binary.op(), is_negated) {
        (Operator::Eq, false) | (Operator::NotEq, true) => {
            Some((binary.left().downcast_ref()?, vec![text(binary.right())?]))
        }
        (Operator::Or, false) if depth < DEPTH_MAX => {
            let (column, texts) = list_of(binary.left(), false, depth + 1)?;
            let (other, more) = list_of(binary.right(), false, depth + 1)?;
            (column == other).then(|| (column, [texts, more].concat()))
        }
        _ => None,
    }
}

impl PartialEq for ListedTexts {
    fn eq(&self, other: &ListedTexts) -> bool {
        self.plain.eq(&other.plain)
    }
}

impl Hash for ListedTexts {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.plain.hash(state);
    }
}

impl PhysicalExpr for ListedTexts {
    fn data_type(&self, _input: &Schema) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn nullable(&self, input: &Schema) -> Result<bool> {
        self.plain.nullable(input)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let column = batch.columns().get(self.column.index());
        let Some(rows) = column.and_then(AsArray::as_string_view_opt) else {
            return self.plain.evaluate(batch);
        };
        let found = self.texts.contains_each(rows);
        Ok(ColumnarValue::Array(Arc::new(if self.is_negated { not(&found)? } else { found })))
    }

    fn children(&self) -> Vec<&Expr> {
        self.plain.children()
    }

    /// Drops the wrapper, because the new children may refer to a different column.
    fn with_new_children(self: Arc<Self>, children: Vec<Expr>) -> Result<Expr> {
        Arc::clone(&self.plain).with_new_children(children)
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.plain.fmt_sql(f)
    }
}

impl fmt::Display for ListedTexts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({})", self.plain)
    }
}
