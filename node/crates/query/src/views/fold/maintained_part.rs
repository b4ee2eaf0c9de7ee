//! Builds the fold definition for the maintained part of a view.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_core::view::{ViewDefinition, ViewOptions};
use alluvium_dialect::{numbers, uuid};
use alluvium_formats::columns::{APPENDED_AT, OFFSET};
use alluvium_formats::layout::Layout;
use alluvium_functions::numbers::can_fail;
use alluvium_functions::window;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use alluvium_views::fingerprint::hash;
use alluvium_views::fold::{
    AggregateColumn, Component, Definition, Derivation, Evaluate, EvaluateError, Fallbacks,
    GroupBy, OverFields, Window, WindowKind,
};
use arrow::array::{ArrayRef, RecordBatch, new_empty_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, DFSchemaRef, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::{conjunction, grouping_set_to_exprlist};
use datafusion::logical_expr::{Distinct, Expr, ExprSchemable, LogicalPlan, Operator, when};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::utils::{
    Guarantee, LiteralGuarantee, collect_columns, split_conjunction,
};
use datafusion::physical_expr::{PhysicalExpr, expressions};

use super::aggregate_calls::{Call, added_call_of, call_of, grouping_sets_refusal};
use super::flatten::flatten;
use crate::views::components::components;
use crate::views::derivation::{
    choices, derivation, fallbacks, is_coalesce, is_injective, is_integer_cast, is_text_cast,
    json_column, mask, unmasked,
};
use crate::views::evaluate_error;
use crate::views::json_fields::{field_paths, over_field, over_fields};
use crate::views::placeholder::stream_of;
use crate::views::validation;

/// The maintained part of a view and its description.
pub(crate) struct MaintainedPart {
    pub(crate) stream: Arc<Stream>,
    pub(crate) definition: Definition,
    pub(crate) disjoint: bool,
    /// See [`alluvium_views::plan::Maintained::grouping`].
    pub(crate) grouping: u64,
    /// See [`alluvium_views::plan::Maintained::measures`].
    pub(crate) measures: Vec<u64>,
    /// The schema of the part in the original plan.
    pub(crate) schema: DFSchemaRef,
    /// The group expressions, filter and aggregates as text, for `EXPLAIN VIEW`.
    pub(crate) texts: Texts,
}

/// See [`MaintainedPart::texts`].
#[derive(Debug, Default)]
pub(crate) struct Texts {
    pub(crate) groups: Vec<String>,
    pub(crate) filter: Option<String>,
    pub(crate) aggregates: Vec<String>,
}

/// A DataFusion expression that a fold can evaluate.
#[derive(Debug)]
pub(crate) struct Physical(pub(crate) Arc<dyn PhysicalExpr>);

impl Physical {
    /// Compiles an expression. Neither it nor `schema` may have qualifiers.
    pub(crate) fn new(
        state: &SessionState,
        expr: Expr,
        schema: &DFSchema,
    ) -> Result<Physical, SqlError> {
        // Some functions can only be evaluated after simplification.
        let context = SimplifyContext::builder()
            .with_schema(Arc::new(schema.clone()))
            .with_config_options(Arc::clone(state.config_options()))
            .build();
        let expr = ExprSimplifier::new(context).simplify(expr)?;
        Ok(Physical(state.create_physical_expr(expr, schema)?))
    }
}

impl Physical {
    /// Returns the result type.
    fn data_type(&self, input: &Schema) -> Result<DataType, SqlError> {
        Ok(self.0.data_type(input)?)
    }
}

impl Evaluate for Physical {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        let value = match rows.num_rows() {
            // Some functions, such as `array_min`, fail on a batch without rows.
            0 => self.0.data_type(rows.schema_ref()).map(|data_type| new_empty_array(&data_type)),
            count => self.0.evaluate(rows).and_then(|value| value.into_array(count)),
        };
        value.map_err(|error| evaluate_error::from_sql(error.into()))
    }

    fn is_trivial(&self) -> bool {
        self.0.is::<expressions::Column>() || self.0.is::<expressions::Literal>()
    }

    fn operands(&self) -> Vec<Box<dyn Evaluate>> {
        // The branches of a `CASE` are computed only for some rows.
        let operands =
            self.0.children().into_iter().filter(|_| !self.0.is::<expressions::CaseExpr>());
        operands.map(|operand| Box::new(Physical(Arc::clone(operand))) as _).collect()
    }

    fn reads(&self, column: usize) -> bool {
        collect_columns(&self.0).iter().any(|read| read.index() == column)
    }

    fn derivation(&self, column: usize) -> Derivation {
        derivation(&self.0, column, |spelling| Arc::new(Physical(spelling)))
    }

    fn field_derivation(&self, column: usize, path: &[String]) -> Option<Derivation> {
        Some(Physical(over_field(&self.0, column, path)?).derivation(0))
    }

    fn field_paths(&self) -> Vec<Vec<String>> {
        field_paths(&self.0)
    }

    fn over_fields(&self, width: usize) -> Option<OverFields> {
        over_fields(&self.0, width, |expr| Arc::new(Physical(expr)))
    }

    fn unmasked(&self) -> Option<Arc<dyn Evaluate>> {
        Some(Arc::new(Physical(unmasked(&self.0)?)))
    }

    fn mask(&self) -> Option<Arc<dyn Evaluate>> {
        Some(Arc::new(Physical(mask(&self.0)?)))
    }

    fn is_text_cast(&self) -> bool {
        is_text_cast(&self.0)
    }

    fn is_integer_cast(&self) -> bool {
        is_integer_cast(&self.0)
    }

    fn is_injective(&self) -> bool {
        is_injective(&self.0)
    }

    fn components(&self, input: &Schema) -> Vec<Component> {
        components(&self.0, input, |value| Arc::new(Physical(value)))
    }

    fn fallbacks(&self) -> Option<Fallbacks> {
        Some(fallbacks(&self.0))
    }

    fn choices(&self) -> Option<Vec<usize>> {
        choices(&self.0)
    }

    fn is_coalesce(&self) -> bool {
        is_coalesce(&self.0)
    }

    fn json_column(&self) -> Option<usize> {
        json_column(&self.0)
    }

    fn equality_count(&self) -> Option<usize> {
        let terms = split_conjunction(&self.0);
        let all = terms.iter().all(|term| {
            term.downcast_ref::<expressions::BinaryExpr>().is_some_and(|term| {
                *term.op() == Operator::Eq
                    && term.left().downcast_ref::<expressions::Column>().is_some()
                    && term.right().downcast_ref::<expressions::Literal>().is_some()
            })
        });
        all.then_some(terms.len())
    }

    fn required_values(&self, column: &str) -> Option<ArrayRef> {
        let mut guarantees = LiteralGuarantee::analyze(&self.0).into_iter();
        let own =
            guarantees.find(|it| it.guarantee == Guarantee::In && it.column.name == column)?;
        ScalarValue::iter_to_array(own.literals).ok()
    }
}

/// The components of an aggregate in a logical plan.
struct Shape<'a> {
    input: &'a LogicalPlan,
    groups: Vec<Expr>,
    calls: Vec<(Call, Option<Expr>, String)>,
    schema: DFSchemaRef,
}

impl Shape<'_> {
    /// Returns all expressions: the group keys, then the arguments and filter of each call.
    fn exprs(&self) -> Vec<Expr> {
        let mut exprs = self.groups.clone();
        for (call, filter, _) in &self.calls {
            exprs.extend(call.arguments.iter().cloned());
            exprs.extend(filter.iter().cloned());
        }
        exprs
    }
}

/// Builds the fold definition for a part that [`crate::views::analysis::shape`] found.
pub(crate) fn build(
    state: &SessionState,
    part: &LogicalPlan,
    view: &ViewDefinition,
) -> Result<MaintainedPart, SqlError> {
    let options = &view.options;
    let shape = shape(part, &|function, output, input| match view.folds {
        Some(_) => added_call_of(state, function, output, input),
        None => call_of(function, output, &|expr| Ok(expr.get_type(input)?)),
    })?;
    let flat = flatten(shape.input, shape.exprs())?;
    validation::no_subqueries(flat.exprs.iter().chain(&flat.filters))?;
    let stream = stream_of(flat.scan)
        .ok_or_else(|| SqlError::internal("the maintained part reads no stream"))?;
    let mut exprs = flat.exprs.into_iter().map(unqualified).collect::<Result<Vec<_>, _>>()?;
    let filters = flat.filters.into_iter().map(unqualified).collect::<Result<Vec<_>, _>>()?;
    let rest = exprs.split_off(shape.groups.len());
    let groups: Vec<Expr> = exprs.into_iter().map(Expr::unalias).collect();
    let (disjoint, event_time) = (is_disjoint(&stream, &groups), event_time(&stream));
    let texts = texts(&groups, &filters, &shape.calls);
    let (groups, window) = windows(state, groups, event_time.as_deref())?;
    check_options(options, window.is_some())?;

    let used = groups.iter().chain(&rest).chain(&filters);
    let input = input(&Layout::new(&stream.definition.schema), used, event_time.as_deref());
    let grouping = meaning(&stream, [&groups, &[], &filters], &[])?;
    let measures = measures(&stream, &rest, &shape.calls)?;
    let meaning = meaning(&stream, [&groups, &rest, &filters], &shape.calls)?;
    let schema = DFSchema::try_from(Arc::clone(&input))?;
    let physical = |expr: Expr| -> Result<Arc<dyn Evaluate>, SqlError> {
        Ok(Arc::new(Physical::new(state, expr, &schema)?))
    };
    let names = names(&shape.schema);
    let group_columns = groups.into_iter().enumerate().map(|(index, expr)| {
        let expression = Physical::new(state, expr, &schema)?;
        Ok(GroupBy {
            name: names[index].clone(),
            data_type: expression.data_type(&input)?,
            nullable: shape.schema.field(index).is_nullable(),
            metadata: uuid::mark_of(shape.schema.field(index)),
            expression: Arc::new(expression),
        })
    });
    let group_columns = group_columns.collect::<Result<Vec<GroupBy>, SqlError>>()?;
    let mut rest = rest.into_iter();
    let mut take = |count: usize| rest.by_ref().take(count).collect::<Vec<Expr>>();
    let mut aggregates = Vec::new();
    for (index, (call, filter, _)) in (group_columns.len()..).zip(shape.calls) {
        let arguments = take(call.arguments.len()).into_iter().map(&physical);
        aggregates.push(AggregateColumn {
            name: names[index].clone(),
            call: call.call,
            nullable: shape.schema.field(index).is_nullable(),
            metadata: aggregate_metadata(shape.schema.field(index)),
            arguments: arguments.collect::<Result<_, _>>()?,
            filter: filter.and_then(|_| take(1).pop()).map(&physical).transpose()?,
            collector: call.collector,
        });
    }
    // The innermost filter comes first, because it may guard the others.
    let filter = conjunction(filters.into_iter().rev()).map(&physical).transpose()?;
    let event_time = event_time.and_then(|name| input.index_of(&name).ok());
    let appended_at = event_time.and_then(|_| input.index_of(APPENDED_AT).ok());
    let definition = Definition {
        input,
        filter,
        groups: group_columns,
        aggregates,
        window,
        event_time,
        appended_at,
        options: options.clone(),
        fingerprint: 0,
        identity: 0,
    };
    let grouping =
        identified(Definition { aggregates: Vec::new(), ..definition.clone() }, &grouping).identity;
    let definition = identified(definition, &meaning);
    Ok(MaintainedPart {
        stream,
        definition,
        disjoint,
        grouping,
        measures,
        schema: shape.schema,
        texts,
    })
}

/// Returns the metadata of an aggregate's column. A UUID gets its mark from a conversion in
/// [`crate::views::placeholder`] instead, which is in the fingerprints of dataflows over the fold.
fn aggregate_metadata(field: &Field) -> HashMap<String, String> {
    if uuid::is_marked(field) { HashMap::new() } else { field.metadata().clone() }
}

fn texts(groups: &[Expr], filters: &[Expr], calls: &[(Call, Option<Expr>, String)]) -> Texts {
    Texts {
        groups: groups.iter().map(text).collect(),
        filter: conjunction(filters.iter().cloned()).as_ref().map(text),
        aggregates: calls.iter().map(|(_, _, text)| text.clone()).collect(),
    }
}

/// Sets the fingerprint and the identity. `meaning` is the result of [`meaning`].
fn identified(definition: Definition, meaning: &str) -> Definition {
    let fingerprint = definition.layout_hash();
    let ViewOptions { retention, lateness, on_error, .. } = &definition.options;
    let identity =
        hash(&format!("{fingerprint}|{retention:?}|{lateness:?}|{on_error:?}|{meaning}"));
    Definition { fingerprint, identity, ..definition }
}

/// Describes the stream and the expressions of a part, regardless of the names given to them.
fn meaning(
    stream: &Stream,
    lists: [&[Expr]; 3],
    calls: &[(Call, Option<Expr>, String)],
) -> Result<String, SqlError> {
    let filtered: Vec<bool> = calls.iter().map(|(_, filter, _)| filter.is_some()).collect();
    let mut form = format!("{:?}|{filtered:?}", stream.id);
    for list in lists {
        form.push('|');
        for expr in list {
            // The text of an expression omits some parentheses, so that of every node is needed.
            expr.clone().unalias_nested().data.apply(|node| {
                form.push_str(&format!("{:x},", hash(&node.to_string())));
                Ok(TreeNodeRecursion::Continue)
            })?;
            form.push(';');
        }
    }
    Ok(form)
}

/// Hashes each aggregate. `exprs` has the arguments and then the filter of one call after another.
fn measures(
    stream: &Stream,
    mut exprs: &[Expr],
    calls: &[(Call, Option<Expr>, String)],
) -> Result<Vec<u64>, SqlError> {
    let mut measures = Vec::with_capacity(calls.len());
    for (call, filter, _) in calls {
        let (arguments, rest) = exprs.split_at(call.arguments.len());
        let (filter, rest) = rest.split_at(usize::from(filter.is_some()));
        let meaning = meaning(stream, [&[], arguments, filter], &[])?;
        measures.push(hash(&format!("{:?}|{meaning}", call.call)));
        exprs = rest;
    }
    Ok(measures)
}

/// Plans a call, given the type of its result and the columns of its input.
type PlanCall<'a> = dyn Fn(&AggregateFunction, &DataType, &DFSchema) -> Result<Call, SqlError> + 'a;

fn shape<'a>(part: &'a LogicalPlan, plan_call: &PlanCall<'_>) -> Result<Shape<'a>, SqlError> {
    match part {
        LogicalPlan::Aggregate(aggregate) => {
            if aggregate.group_expr.iter().any(|expr| matches!(expr, Expr::GroupingSet(_))) {
                return Err(grouping_sets_refusal());
            }
            // The schema has a repeated key, as in `GROUP BY k, k`, only once.
            let groups: Vec<Expr> =
                grouping_set_to_exprlist(&aggregate.group_expr)?.into_iter().cloned().collect();
            let mut calls = Vec::new();
            for (index, expr) in (groups.len()..).zip(&aggregate.aggr_expr) {
                let output = aggregate.schema.field(index).data_type();
                calls.push(call(expr, output, aggregate.input.schema(), plan_call)?);
            }
            Ok(Shape {
                input: &aggregate.input,
                groups,
                calls,
                schema: Arc::clone(&aggregate.schema),
            })
        }
        LogicalPlan::Distinct(Distinct::All(input)) => Ok(Shape {
            input,
            groups: input.schema().columns().into_iter().map(Expr::Column).collect(),
            calls: Vec::new(),
            schema: Arc::clone(input.schema()),
        }),
        other => Err(SqlError::internal(format!("{} is not an aggregate", other.display()))),
    }
}

fn call(
    expr: &Expr,
    output: &DataType,
    input: &DFSchema,
    plan_call: &PlanCall<'_>,
) -> Result<(Call, Option<Expr>, String), SqlError> {
    let Expr::AggregateFunction(function) = expr.clone().unalias() else {
        return Err(SqlError::internal(format!("{expr} is not an aggregate function")));
    };
    let mut call = plan_call(&function, output, input)?;
    if let Some(filter) = &function.params.filter {
        // A fold evaluates arguments for the events that the filter excludes, too.
        for argument in call.arguments.iter_mut().filter(|argument| computes(argument)) {
            *argument = when(Expr::clone(filter), std::mem::take(argument)).end()?;
        }

        /// Returns true if an expression has a function of numbers that can fail.
        fn computes(expr: &Expr) -> bool {
            let fails = |part: &Expr| {
                Ok(matches!(part, Expr::ScalarFunction(call) if can_fail(&call.func)))
            };
            expr.exists(fails).unwrap_or(true)
        }
    }
    Ok((call, function.params.filter.map(|filter| *filter), text(expr)))
}

/// Finds the window among the group expressions: the hopping or session window if there is one, and
/// otherwise the first tumbling window.
fn windows(
    state: &SessionState,
    mut groups: Vec<Expr>,
    event_time: Option<&str>,
) -> Result<(Vec<Expr>, Option<Window>), SqlError> {
    let date_bin = state.udf("date_bin")?;
    let mut chosen: Option<Window> = None;
    for (group, expr) in groups.iter_mut().enumerate() {
        let Some(found) = window::find(expr, event_time, &date_bin)? else {
            continue;
        };
        let is_tumbling =
            matches!(found.kind, WindowKind::Tumble { .. } | WindowKind::Zoned { .. });
        match chosen.map(|window| window.kind) {
            None => {}
            Some(WindowKind::Tumble { .. } | WindowKind::Zoned { .. }) if !is_tumbling => {}
            Some(_) if is_tumbling => continue,
            Some(_) => {
                return Err(SqlError::unsupported(
                    "a view can group by only one hopping or session window; create a view for \
                     each",
                ));
            }
        }
        chosen = Some(Window { group, kind: found.kind });
        *expr = found.expr;
    }
    Ok((groups, chosen))
}

fn check_options(options: &ViewOptions, has_window: bool) -> Result<(), SqlError> {
    let without = |what: &str| {
        SqlError::invalid(format!(
            "{what} is measured from the end of an event-time window, but GROUP BY has none: group \
             by tumble(ts, INTERVAL '1 hour') of the stream's event time, or remove the option"
        ))
    };
    if options.retention.is_some() && !has_window {
        return Err(without("retention"));
    }
    if options.emit_final_after.is_some() && !has_window {
        return Err(without("EMIT FINAL AFTER"));
    }
    if options.idle_after.is_some() && options.emit_final_after.is_none() {
        return Err(SqlError::invalid(
            "idle_after decides when windows are final: add EMIT FINAL or final_after",
        ));
    }
    Ok(())
}

fn is_disjoint(stream: &Stream, groups: &[Expr]) -> bool {
    let columns = stream.definition.schema.columns();
    let key = &stream.definition.partition_by;
    let is_group = |index: &usize| {
        let name = &columns[*index].name;
        groups.iter().any(|group| matches!(group, Expr::Column(column) if column.name == *name))
    };
    // After a growth, a key has groups in a child and in its parent.
    let is_keyed = !key.is_empty() && !stream.definition.has_grown();
    stream.definition.partitions == 1 || (is_keyed && key.iter().all(is_group))
}

fn event_time(stream: &Stream) -> Option<String> {
    let index = stream.definition.event_time?;
    Some(stream.definition.schema.columns().get(index)?.name.clone())
}

/// Returns the columns that the expressions and the watermark use, in scan order. They are bound
/// and nullable, so that a running fold survives a rename and `DROP NOT NULL`.
fn input<'a>(
    layout: &Layout,
    exprs: impl Iterator<Item = &'a Expr>,
    event_time: Option<&str>,
) -> SchemaRef {
    let mut used: BTreeSet<String> =
        event_time.into_iter().flat_map(|name| [name, APPENDED_AT]).map(String::from).collect();
    for expr in exprs {
        used.extend(expr.column_refs().into_iter().map(|column| column.name.clone()));
    }
    if used.is_empty() {
        // One column is needed to carry the row count. This one cannot be dropped.
        used.insert(OFFSET.to_owned());
    }
    let fields = layout.scan().fields().iter().filter(|field| used.contains(field.name()));
    let fields = fields.map(|field| layout.bind(field).with_nullable(true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Removes table qualifiers, which are redundant with a single table.
pub(crate) fn unqualified(expr: Expr) -> Result<Expr, SqlError> {
    let transformed = expr.transform_up(|expr| match expr {
        Expr::Column(column) => {
            Ok(Transformed::yes(Expr::Column(Column::new_unqualified(column.name))))
        }
        other => Ok(Transformed::no(other)),
    })?;
    Ok(transformed.data)
}

/// Returns a unique name for each column of a part.
fn names(schema: &DFSchema) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for field in schema.fields() {
        let mut name = field.name().clone();
        while names.contains(&name) {
            name.push('\'');
        }
        names.push(name);
    }
    names
}

/// Formats an expression as a user would write it.
pub(crate) fn text(expr: &Expr) -> String {
    let text = numbers::as_written(expr.clone().unalias()).human_display().to_string();
    // The planner rewrites `count(*)` to `count(1)`.
    text.replace("count(1)", "count(*)").replace("count(Int64(1))", "count(*)")
}
