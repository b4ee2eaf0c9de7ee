//! `LIKE` with cached results.

use std::sync::Arc;

use alluvium_query::testing::internals::CachedLikeExpr;
use arrow::array::{ArrayRef, AsArray, RecordBatch, StringViewArray, UInt32Array};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::ScalarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, LikeExpr, Literal};

#[test]
fn results_equal_those_of_the_plain_expression() {
    let number = Field::new("n", DataType::UInt32, false);
    let schema = Schema::new(vec![number, Field::new("url", DataType::Utf8View, true)]);
    let texts = [Some("/checkout/item-0001"), None, Some("/basket/item-0002"), Some("item")];
    let texts = StringViewArray::from_iter(texts.into_iter().cycle().take(1_000));
    let numbers = UInt32Array::from_iter_values(0..1_000);
    let columns: Vec<ArrayRef> = vec![Arc::new(numbers), Arc::new(texts)];
    let batch = RecordBatch::try_new(Arc::new(schema.clone()), columns).unwrap();
    let column: Arc<dyn PhysicalExpr> = Arc::new(Column::new("url", 1));
    for pattern in [Some("%item-0001%"), Some("item%"), None] {
        for (negated, any_case) in [(false, false), (true, false), (false, true)] {
            let pattern = Literal::new(ScalarValue::Utf8View(pattern.map(Into::into)));
            let like = LikeExpr::new(negated, any_case, Arc::clone(&column), Arc::new(pattern));
            let like: Arc<dyn PhysicalExpr> = Arc::new(like);
            let once = CachedLikeExpr::new(&like, &schema).unwrap();
            let answer = |expr: &dyn PhysicalExpr| {
                let answer = expr.evaluate(&batch).unwrap().into_array(1_000).unwrap();
                answer.as_boolean().clone()
            };
            assert_eq!(answer(&once), answer(&*like), "{like}");
        }
    }
}
