//! The graph under construction.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_dataflow::plan::{Layers, Note, Scan};
use alluvium_dialect::numbers::as_written;
use alluvium_dialect::original::scalar_subquery::has_subquery;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use alluvium_views::dataflow::{Node, NodeId, Operator, SortKey, nullable};
use alluvium_views::fold::Evaluate;
use arrow::datatypes::{Field, FieldRef, SchemaRef};
use arrow::error::ArrowError;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, ident, lit};

use super::bounds::Bounds;
use super::canonical::Canonical;
use super::horizon::Horizons;
use super::inline::MirroredView;
use super::parts::LoweredPart;
use crate::views::expression_text::{Reference, expression_text};
use crate::views::fold::maintained_part::{Physical, text};

/// The maximum number of operators in a dataflow.
const NODES_MAX: usize = 4_096;

/// The starts of the names that the optimizer gives to repeated expressions and to fields of JSON.
const SHARED_PREFIXES: [&str; 2] = ["__common_expr_", "__datafusion_extracted_"];
/// The longest such expression that a note shows. Nested ones can grow exponentially.
const SHARED_BYTES_MAX: usize = 200;

pub(super) const EACH_ROW: &str = "evaluated separately for each changed row";

/// The output of a node.
#[derive(Clone, Debug)]
pub(super) struct Edge {
    pub node: NodeId,
    pub schema: SchemaRef,
    pub is_append_only: bool,
    /// The columns by which the query has sorted these rows.
    pub order: Vec<SortKey>,
}

pub(super) struct Builder<'a> {
    pub state: &'a SessionState,
    pub nodes: Vec<Node>,
    pub notes: Vec<Note>,
    pub streams: Vec<Arc<Stream>>,
    pub scans: Vec<Scan>,
    pub layers: Layers,
    pub mirrored: Vec<MirroredView>,
    /// The subplans that have a node. One that occurs twice, such as a CTE, is maintained once.
    pub lowered: HashMap<LogicalPlan, Edge>,
    /// What the fingerprint needs and the graph cannot tell: the expressions of the operators and
    /// the columns of the sources, in the order in which they were added.
    pub description: String,
    /// True if the view has the shards of cluster version 10. Those must have the same plan on
    /// every node during an upgrade, so they use no operator whose state or results have changed
    /// since.
    pub has_shards: bool,
    /// See [`super::is_new_view`].
    pub is_new_view: bool,
    pub bounds: Bounds,
    pub horizons: Horizons,
    /// The [parts](super::parts) that have been lowered, by name.
    pub parts: HashMap<String, LoweredPart>,
    /// The text of each expression to which the optimizer has given a name, by that name.
    pub shared: BTreeMap<String, String>,
}

impl<'a> Builder<'a> {
    pub fn new(state: &'a SessionState) -> Builder<'a> {
        let (nodes, notes, streams, scans, lowered, description) = Default::default();
        let has_shards = false;
        let bounds = Bounds::default();
        let horizons = Horizons::default();
        Builder {
            state,
            nodes,
            notes,
            streams,
            scans,
            layers: Layers::default(),
            mirrored: Vec::new(),
            lowered,
            description,
            has_shards,
            is_new_view: false,
            bounds,
            horizons,
            parts: HashMap::new(),
            shared: BTreeMap::new(),
        }
    }

    pub fn add(
        &mut self,
        operator: Operator,
        inputs: &[&Edge],
        schema: SchemaRef,
        note: Note,
    ) -> Result<Edge, SqlError> {
        if NODES_MAX <= self.nodes.len() {
            return Err(SqlError::unsupported(format!(
                "the query needs more than {NODES_MAX} operators"
            )));
        }
        let is_append_only =
            operator.keeps_append_only() && inputs.iter().all(|input| input.is_append_only);
        let inputs = inputs.iter().map(|input| input.node).collect();
        let node = Node { operator, inputs, schema: Arc::clone(&schema) };
        self.bounds.add(&node);
        self.nodes.push(node);
        self.notes.push(Note { operator: self.spelled_out(note.operator), ..note });
        Ok(Edge { node: self.nodes.len() - 1, schema, is_append_only, order: Vec::new() })
    }

    /// Replaces the optimizer's names in a text by their expressions.
    fn spelled_out(&self, mut text: String) -> String {
        // In this order, a name comes before those that are its prefixes.
        for (name, expression) in self.shared.iter().rev() {
            text = text.replace(&format!(" AS {name}"), "").replace(name, expression);
        }
        text
    }

    /// Compiles an expression over the columns of `input`.
    pub fn compile(
        &mut self,
        expr: &Expr,
        input: &DFSchema,
    ) -> Result<Arc<dyn Evaluate>, SqlError> {
        if has_subquery(expr) {
            return Err(SqlError::unsupported(
                "a subquery in this position is not maintained: move it into WHERE, the select \
                 list or a join",
            ));
        }
        let compiled = Physical::new(self.state, expr.clone().unalias(), input)?;
        self.describe(expr, input)?;
        Ok(Arc::new(compiled))
    }

    /// Adds an expression over the columns of `input` to the description.
    pub fn describe(&mut self, expr: &Expr, input: &DFSchema) -> Result<(), SqlError> {
        self.description += &expression_text(expr, &mut |reference| match reference {
            Reference::Column(column) => Ok(format!("column {}", input.index_of_column(column)?)),
            Reference::OuterColumn(_) | Reference::Subquery(_) => {
                Err(SqlError::unsupported("a subquery in this position is not maintained"))
            }
        })?;
        Ok(())
    }

    /// Adds a projection whose columns are `fields`. Those at the indexes `keys` will be compared.
    pub fn project(
        &mut self,
        (input, columns): (&Edge, &DFSchema),
        exprs: &[Expr],
        (fields, keys): (&[FieldRef], &[usize]),
        operator: impl ToString,
    ) -> Result<Edge, SqlError> {
        for expr in exprs {
            if let Expr::Alias(alias) = expr
                && SHARED_PREFIXES.iter().any(|prefix| alias.name.starts_with(*prefix))
            {
                let written = self.spelled_out(text(expr));
                let shown = if written.len() <= SHARED_BYTES_MAX { &written } else { "…" };
                self.shared.insert(alias.name.clone(), format!("({shown})"));
            }
        }
        let compiled = exprs.iter().map(|expr| self.compile(expr, columns));
        let mut compiled = compiled.collect::<Result<Vec<_>, _>>()?;
        for key in keys.iter().filter(|key| fields[**key].data_type().is_floating()) {
            compiled[*key] = Arc::new(Canonical(Arc::clone(&compiled[*key])));
        }
        let project = Operator::Project(compiled);
        let edge = self.add(project, &[input], nullable(fields), Note::new(operator, EACH_ROW))?;
        self.bounds.project(&edge, input, exprs, columns);
        Ok(edge)
    }

    /// Adds a projection that replaces one column by nulls.
    pub fn hide(
        &mut self,
        input: &Edge,
        columns: &DFSchema,
        column: usize,
    ) -> Result<Edge, SqlError> {
        let fields = input.schema.fields().to_vec();
        let mut exprs = Vec::from_iter(columns.columns().into_iter().map(Expr::Column));
        exprs[column] = lit(ScalarValue::try_new_null(fields[column].data_type())?);
        let operator = format!("All columns but {}", columns.field(column).name());
        self.project((input, columns), &exprs, (&fields, &[]), operator)
    }

    /// Returns the last node up to this one that is neither a filter nor a projection.
    pub fn behind_maps(&self, mut node: NodeId) -> NodeId {
        while matches!(self.nodes[node].operator, Operator::Filter(_) | Operator::Project(_)) {
            node = self.nodes[node].inputs[0];
        }
        node
    }

    /// Returns the input with a column for each key, and the indexes of those. Computed keys
    /// and floats are appended.
    pub fn with_keys(
        &mut self,
        (input, columns): (Edge, &DFSchema),
        keys: &[Expr],
    ) -> Result<(Edge, Vec<usize>), SqlError> {
        let mut exprs: Vec<Expr> = columns.columns().into_iter().map(Expr::Column).collect();
        let (mut fields, mut indexes) = (input.schema.fields().to_vec(), Vec::new());
        for key in keys {
            let column =
                column_of(key, columns).filter(|it| !fields[*it].data_type().is_floating());
            indexes.push(column.unwrap_or(exprs.len()));
            if column.is_none() {
                fields.push(field_of(key, columns)?);
                exprs.push(key.clone());
            }
        }
        let computed = &exprs[columns.fields().len()..];
        if computed.is_empty() {
            return Ok((input, indexes));
        }
        let operator = format!("Keys: {}", listed(computed));
        Ok((self.project((&input, columns), &exprs, (&fields, &indexes), operator)?, indexes))
    }
}

/// Returns the index of the column that an expression merely names.
pub(crate) fn column_of(expr: &Expr, columns: &DFSchema) -> Option<usize> {
    match expr {
        Expr::Column(column) => columns.maybe_index_of_column(column),
        Expr::Alias(alias) => column_of(&alias.expr, columns),
        _ => None,
    }
}

pub(super) fn field_of(expr: &Expr, columns: &DFSchema) -> Result<FieldRef, SqlError> {
    Ok(Arc::new(Field::new("value", expr.get_type(columns)?, true)))
}

/// Describes a node, with its expressions as they were written.
pub(super) fn operator_text(plan: &LogicalPlan) -> String {
    let written = plan.clone().rewrite_expressions(|expr| {
        // An expression that the optimizer has rewritten has its former text as an alias.
        as_written(expr).transform_down(|part| match part {
            Expr::Alias(alias) => Ok(Transformed::yes(ident(alias.name))),
            other => Ok(Transformed::no(other)),
        })
    });
    written.as_ref().map_or(plan, |written| &written.data).display().to_string()
}

pub(super) fn listed(exprs: &[Expr]) -> String {
    exprs.iter().map(text).collect::<Vec<_>>().join(", ")
}

pub(super) fn unstorable(error: ArrowError) -> SqlError {
    SqlError::unsupported(format!("a column cannot be stored ({error}): cast it to TEXT"))
}
