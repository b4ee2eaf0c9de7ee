//! Casts the columns of numbers that meet in `UNION`, `VALUES`, joins and `INSERT`.

use std::sync::Arc;

use alluvium_functions::numbers::types;
use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, DFSchemaRef, Result};
use datafusion::logical_expr::binary::type_union_coercion;
use datafusion::logical_expr::{
    Expr, ExprSchemable, Join, LogicalPlan, Projection, RecursiveQuery, Union, Values, cast,
};

use super::coercion::cast_to;

/// Casts the inputs of a node.
pub(super) fn rewrite(mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let is_changed = match &mut node {
        LogicalPlan::Union(union) => unite(union)?,
        LogicalPlan::Values(values) => retype_values(values)?,
        LogicalPlan::Join(join) => compare_keys(join),
        LogicalPlan::RecursiveQuery(RecursiveQuery {
            static_term, recursive_term, schema, ..
        }) => {
            // The recursive term reads its own rows in the types that they were planned with.
            let types = types_of(schema);
            conform(static_term, &types)? | conform(recursive_term, &types)?
        }
        _ => false,
    };
    Ok(Transformed::new_transformed(node, is_changed))
}

/// Casts the rows of an `INSERT` whose types have changed since it was planned.
pub(super) fn conform_insert(mut plan: LogicalPlan) -> Result<LogicalPlan> {
    if let LogicalPlan::Dml(insert) = &mut plan {
        let target = insert.target.schema();
        let types: Vec<DataType> =
            target.fields().iter().map(|it| it.data_type().clone()).collect();
        conform(&mut insert.input, &types)?;
    }
    Ok(plan)
}

fn types_of(schema: &DFSchema) -> Vec<DataType> {
    schema.fields().iter().map(|field| field.data_type().clone()).collect()
}

fn with_types(schema: &DFSchema, types: Vec<DataType>) -> Result<DFSchemaRef> {
    let fields = schema.iter().zip(types).map(|((qualifier, field), data_type)| {
        (qualifier.cloned(), Arc::new(Field::clone(field).with_data_type(data_type)))
    });
    Ok(Arc::new(DFSchema::new_with_metadata(fields.collect(), schema.metadata().clone())?))
}

/// Casts the numeric columns of a plan. Returns true if any had another type.
fn conform(plan: &mut Arc<LogicalPlan>, types: &[DataType]) -> Result<bool> {
    let mut is_changed = false;
    let columns = plan.schema().iter().zip(types).map(|((qualifier, field), wanted)| {
        let column = Expr::from((qualifier, field));
        if field.data_type() == wanted || !field.data_type().is_numeric() {
            return column;
        }
        is_changed = true;
        cast(column, wanted.clone()).alias_qualified(qualifier.cloned(), field.name())
    });
    let columns = columns.collect();
    if is_changed {
        *plan = Arc::new(LogicalPlan::Projection(Projection::try_new(columns, Arc::clone(plan))?));
    }
    Ok(is_changed)
}

fn unite(union: &mut Union) -> Result<bool> {
    let mut inputs: Vec<Vec<DataType>> =
        union.inputs.iter().map(|it| types_of(it.schema())).collect();
    let mut united = types_of(&union.schema);
    for (index, united) in united.iter_mut().enumerate() {
        let column: Vec<DataType> = inputs.iter().map(|types| types[index].clone()).collect();
        let Some(common) = types::common(&column) else { continue };
        // The other casts are left to DataFusion, which adds no projection for them.
        for own in inputs.iter_mut().map(|types| &mut types[index]) {
            if type_union_coercion(&common, own).as_ref() != Some(&common) {
                *own = common.clone();
            }
        }
        *united = common;
    }
    let mut is_changed = united != types_of(&union.schema);
    union.schema = with_types(&union.schema, united)?;
    for (input, types) in union.inputs.iter_mut().zip(&inputs) {
        is_changed |= conform(input, types)?;
    }
    Ok(is_changed)
}

/// Chooses the types of NUMERIC columns anew, since the planner chose them for its own arithmetic.
fn retype_values(values: &mut Values) -> Result<bool> {
    let (mut types, no_columns) = (types_of(&values.schema), DFSchema::empty());
    let mut is_changed = false;
    for (index, planned) in types.iter_mut().enumerate().filter(|(_, it)| it.is_numeric()) {
        let mut cells: Vec<&mut Expr> = values.values.iter_mut().map(|it| &mut it[index]).collect();
        if planned.is_decimal() {
            let written = cells.iter().map(|cell| match cell {
                Expr::Literal(value, _) if value.is_null() => Ok(DataType::Null),
                cell => as_written(cell).get_type(&no_columns),
            });
            if let Some(common) = types::common(&written.collect::<Result<Vec<_>>>()?) {
                cells.iter_mut().for_each(|cell| **cell = as_written(cell).clone());
                (*planned, is_changed) = (common, true);
            }
        }
        for cell in cells {
            if cell.get_type(&no_columns)? != *planned {
                cast_to(cell, planned);
                is_changed = true;
            }
        }
    }
    values.schema = with_types(&values.schema, types)?;
    Ok(is_changed)
}

/// Removes the planner's cast from a cell. [`super::literals`] has doubled the statement's own.
fn as_written(cell: &Expr) -> &Expr {
    if let Expr::Cast(cast) = cell { &cast.expr } else { cell }
}

fn compare_keys(join: &mut Join) -> bool {
    let mut is_changed = false;
    for (left, right) in &mut join.on {
        if let Ok(one) = left.get_type(join.left.schema())
            && let Ok(two) = right.get_type(join.right.schema())
            && !(one.is_integer() && two.is_integer())
            && let Some(common) = types::compared(&[one.clone(), two.clone()])
        {
            for (key, _) in [(left, one), (right, two)].into_iter().filter(|it| it.1 != common) {
                cast_to(key, &common);
                is_changed = true;
            }
        }
    }
    is_changed
}
