//! Faster `LIKE` over segments. If a column repeats its values, each distinct value is matched
//! once. Otherwise, patterns made of literal pieces are matched without a regular expression.
//!
//! Invariant: the result for every row equals that of the wrapped expression.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use alluvium_sql::tree::Tree;
use alluvium_views::kernels::like_pattern::LikePattern;
use alluvium_views::kernels::text_cache::PredicateCache;
use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::compute::not;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::error::Result;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, LikeExpr, Literal};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};

use crate::scan::table::reads_segments;

/// Wraps the `LIKE` expressions of filters in [`CachedLikeExpr`].
#[derive(Debug)]
pub(crate) struct DictionaryLike;

impl PhysicalOptimizerRule for DictionaryLike {
    fn name(&self) -> &str {
        "DictionaryLike"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|plan| {
            let Some(filter) = plan.downcast_ref::<FilterExec>() else {
                return Ok(Transformed::no(plan));
            };
            // Only text from segments is dictionary-encoded. Also, the match cache lives as long as
            // the plan, and plans over views stay in the plan cache.
            if !reads_segments(filter.input())? {
                return Ok(Transformed::no(plan));
            }
            let schema = filter.input().schema();
            let predicate = Arc::clone(filter.predicate());
            let predicate =
                predicate.transform_up(|expr| Ok(CachedLikeExpr::around(expr, &schema)))?;
            if !predicate.transformed {
                return Ok(Transformed::no(plan));
            }
            let filter = FilterExecBuilder::from(filter).with_predicate(predicate.data).build()?;
            Ok(Transformed::yes(Arc::new(filter)))
        })
        .data()
    }
}

/// `column LIKE 'pattern'`, evaluated once per distinct value.
pub struct CachedLikeExpr {
    like: Arc<dyn PhysicalExpr>,
    /// The same expression over a batch that holds only this column.
    alone: Arc<dyn PhysicalExpr>,
    alone_schema: SchemaRef,
    /// The index of the column.
    index: usize,
    texts: PredicateCache,
    pieces: Option<LikePattern>,
    is_negated: bool,
}

impl CachedLikeExpr {
    fn around(expr: Arc<dyn PhysicalExpr>, schema: &Schema) -> Transformed<Arc<dyn PhysicalExpr>> {
        match CachedLikeExpr::new(&expr, schema) {
            Some(once) => Transformed::yes(Arc::new(once)),
            None => Transformed::no(expr),
        }
    }

    /// Returns `None` unless the expression matches a `Utf8View` column against a literal pattern.
    pub fn new(expr: &Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<CachedLikeExpr> {
        let like = expr.downcast_ref::<LikeExpr>()?;
        let column = like.expr().downcast_ref::<Column>()?;
        let pattern = like.pattern().downcast_ref::<Literal>()?.value().try_as_str().flatten();
        let field = schema.fields().get(column.index())?;
        if *field.data_type() != DataType::Utf8View {
            return None;
        }
        let alone = LikeExpr::new(
            like.negated(),
            like.case_insensitive(),
            Arc::new(Column::new(column.name(), 0)),
            Arc::clone(like.pattern()),
        );
        let alone_field = Field::new(column.name(), DataType::Utf8View, true);
        Some(CachedLikeExpr {
            like: Arc::clone(expr),
            alone: Arc::new(alone),
            alone_schema: Arc::new(Schema::new(vec![alone_field])),
            index: column.index(),
            texts: PredicateCache::default(),
            pieces: pattern.filter(|_| !like.case_insensitive()).and_then(LikePattern::of),
            is_negated: like.negated(),
        })
    }

    fn evaluate_values(&self, texts: ArrayRef) -> Result<BooleanArray> {
        if let Some((pieces, texts)) = self.pieces.as_ref().zip(texts.as_string_view_opt()) {
            let found = pieces.matches_each(texts);
            return Ok(if self.is_negated { not(&found)? } else { found });
        }
        let rows = texts.len();
        let batch = RecordBatch::try_new(Arc::clone(&self.alone_schema), vec![texts])?;
        let answer = self.alone.evaluate(&batch)?.into_array(rows)?;
        Ok(answer.as_boolean().clone())
    }
}

impl PhysicalExpr for CachedLikeExpr {
    fn data_type(&self, input_schema: &Schema) -> Result<DataType> {
        self.like.data_type(input_schema)
    }

    fn nullable(&self, input_schema: &Schema) -> Result<bool> {
        self.like.nullable(input_schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        // `CASE` tries its conditions on a batch without columns, and expects an error.
        let Some(column) = batch.columns().get(self.index) else {
            return self.like.evaluate(batch);
        };
        let answer = match column.as_string_view_opt() {
            Some(texts) if self.texts.is_worth_it(texts) => {
                self.texts.evaluate(texts, |texts| self.evaluate_values(texts))?
            }
            Some(_) => self.evaluate_values(Arc::clone(column))?,
            None => return self.like.evaluate(batch),
        };
        Ok(ColumnarValue::Array(Arc::new(answer)))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.like.children()
    }

    /// Drops the wrapper, because the new children may refer to a different column.
    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        Arc::clone(&self.like).with_new_children(children)
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.like.fmt_sql(f)
    }
}

impl fmt::Display for CachedLikeExpr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.like.fmt(f)
    }
}

impl fmt::Debug for CachedLikeExpr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CachedLikeExpr").field("like", &self.like).finish_non_exhaustive()
    }
}

impl PartialEq for CachedLikeExpr {
    fn eq(&self, other: &CachedLikeExpr) -> bool {
        self.like.eq(&other.like)
    }
}

impl Eq for CachedLikeExpr {}

impl Hash for CachedLikeExpr {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.like.hash(state);
    }
}
