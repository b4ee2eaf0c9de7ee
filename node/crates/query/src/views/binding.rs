//! What a view's query means, in terms of the ids and types of the columns that it reads.
//!
//! A stream's column is known by its stored name, which never changes and is never reused. Each
//! operator of the plan gets a hash for its rows and one for each of its columns, computed from
//! those of its inputs. Names and aliases have no part in them, and neither has a column that
//! nothing uses. Reading a table through a subquery that renames its columns therefore gives the
//! same binding, and reading another column under the same name does not.
//!
//! A binding is not stored. It compares two variants of one query that differ in how they name
//! their tables, so it leaves out what such an edit cannot change, as the type of a join.

use std::sync::Arc;

use alluvium_core::view::ViewCatalog;
use alluvium_sql::error::SqlError;
use alluvium_views::fingerprint::{hash, list};
use datafusion::common::{Column, DFSchemaRef};
use datafusion::logical_expr::{Distinct, Expr, Join, JoinType, LogicalPlan, TableScan};

use super::compile::CompiledView;
use super::expression_text::{Reference, expression_text};
use super::placeholder::{PlaceholderKind, stands_for};

/// A name that no query can contain. A column that has it counts as another column, so a view's
/// binding changes with this rename exactly if the view depends on the column.
pub(crate) const MASKED_NAME: &str = "\0";

/// The hashes of the rows of an operator, and of each of its columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Binding {
    rows: u64,
    columns: Vec<u64>,
}

/// The output of an operator, as expressions refer to it.
#[derive(Clone)]
struct Scope {
    schema: DFSchemaRef,
    binding: Binding,
}

struct Resolver<'a> {
    views: &'a ViewCatalog,
    /// The number of scans so far. It tells the two sides of a self-join apart.
    scans: usize,
    /// The rows that a subquery or the right side of a lateral join can refer to.
    outer: Vec<Scope>,
}

impl Binding {
    /// Returns the binding of a view that was compiled against `views`.
    pub(crate) fn of(view: &CompiledView, views: &ViewCatalog) -> Result<Binding, SqlError> {
        Resolver { views, scans: 0, outer: Vec::new() }.plan(view.plan.query())
    }

    fn text(&self) -> String {
        format!("{} {}", self.rows, list(&self.columns))
    }
}

impl Resolver<'_> {
    fn plan(&mut self, plan: &LogicalPlan) -> Result<Binding, SqlError> {
        if let LogicalPlan::TableScan(scan) = plan {
            return Ok(self.scan(scan));
        }
        let inputs = self.inputs(plan)?;
        let mut exprs = Vec::new();
        for expr in plan.expressions() {
            exprs.push(self.expression(&expr, &inputs)?);
        }
        let inputs: Vec<Binding> = inputs.into_iter().map(|input| input.binding).collect();
        Ok(operator(plan, &inputs, exprs))
    }

    fn inputs(&mut self, plan: &LogicalPlan) -> Result<Vec<Scope>, SqlError> {
        let depth = self.outer.len();
        let mut inputs = Vec::new();
        for input in plan.inputs() {
            let scope = Scope { schema: Arc::clone(input.schema()), binding: self.plan(input)? };
            if matches!(plan, LogicalPlan::Join(_)) {
                self.outer.push(scope.clone());
            }
            inputs.push(scope);
        }
        self.outer.truncate(depth);
        Ok(inputs)
    }

    fn scan(&mut self, scan: &TableScan) -> Binding {
        self.scans += 1;
        let kind = stands_for(scan).map(|(kind, _)| kind);
        let table = match &kind {
            Some(PlaceholderKind::Stream(stream)) => format!("stream {}", stream.id.0),
            Some(PlaceholderKind::View(name)) => {
                format!("view {}", list(self.views.get(name).map(|entry| entry.current.id.0)))
            }
            // A table function, or the working table of a recursive query.
            Some(
                PlaceholderKind::Groups | PlaceholderKind::Input(_) | PlaceholderKind::Fold(_),
            )
            | None => String::new(),
        };
        let rows = hash(&format!("scan {} of {table}", self.scans));
        let column_id = |name: &str| {
            let Some(PlaceholderKind::Stream(stream)) = &kind else { return None };
            let schema = &stream.definition.schema;
            let index = schema.position(name).filter(|_| name != MASKED_NAME)?;
            let stored = &schema.stored_columns()[index].name;
            Some(format!("stored {stored} {}", schema.columns()[index].column_type))
        };
        // Hidden columns and those of views keep their names.
        let columns = scan.projected_schema.fields().iter().map(|field| {
            let id = column_id(field.name()).unwrap_or_else(|| format!("named {}", field.name()));
            hash(&format!("{rows} {id}"))
        });
        Binding { rows, columns: columns.collect() }
    }

    fn expression(&mut self, expr: &Expr, inputs: &[Scope]) -> Result<u64, SqlError> {
        // An expression that only passes a column on is that column.
        if let Some(column) = column_of(expr)
            && let [only] = lookup(inputs, column)[..]
        {
            return Ok(only);
        }
        let text = expression_text(expr, &mut |reference| match reference {
            Reference::Column(column) => {
                let found = lookup(inputs, column);
                Ok(list(if found.is_empty() { lookup(&self.outer, column) } else { found }))
            }
            Reference::OuterColumn(column) => Ok(list(lookup(&self.outer, column))),
            Reference::Subquery(query) => {
                let depth = self.outer.len();
                self.outer.extend_from_slice(inputs);
                let binding = self.plan(query)?;
                self.outer.truncate(depth);
                Ok(binding.text())
            }
        })?;
        Ok(hash(&text))
    }
}

fn column_of(expr: &Expr) -> Option<&Column> {
    match expr {
        Expr::Column(column) => Some(column),
        Expr::Alias(alias) => column_of(&alias.expr),
        _ => None,
    }
}

/// Returns the hash of each column that a name may denote.
fn lookup(scopes: &[Scope], column: &Column) -> Vec<u64> {
    let find = |scope: &Scope| {
        scope.binding.columns.get(scope.schema.maybe_index_of_column(column)?).copied()
    };
    scopes.iter().filter_map(find).collect()
}

/// Returns the binding of an operator, given those of its inputs and its expressions.
fn operator(plan: &LogicalPlan, inputs: &[Binding], exprs: Vec<u64>) -> Binding {
    let rows = hash(&format!("{} {}", list(inputs.iter().map(|input| input.rows)), list(&exprs)));
    let width = plan.schema().fields().len();
    let numbered = |rows: u64| {
        let columns = (0..width).map(|index| hash(&format!("{rows} {index}")));
        Binding { rows, columns: columns.collect() }
    };
    match (plan, inputs) {
        // These leave the rows as they are.
        (LogicalPlan::Projection(_), [input]) => Binding { rows: input.rows, columns: exprs },
        (LogicalPlan::SubqueryAlias(_) | LogicalPlan::Subquery(_), [input]) => input.clone(),
        (LogicalPlan::Window(_), [input]) => {
            let added = exprs.iter().map(|expr| hash(&format!("{} {expr}", input.rows)));
            Binding {
                rows: input.rows,
                columns: input.columns.iter().copied().chain(added).collect(),
            }
        }
        // These choose rows by their expressions, and pass columns on.
        (LogicalPlan::Filter(_) | LogicalPlan::Sort(_) | LogicalPlan::Limit(_), [input]) => {
            Binding { rows, columns: input.columns.clone() }
        }
        (LogicalPlan::Join(join), [left, right]) => {
            Binding { rows, columns: joined(join, left, right, rows) }
        }
        (LogicalPlan::Unnest(unnest), [input]) => {
            let columns = unnest.dependency_indices.iter().map(|index| input.columns[*index]);
            Binding { rows, columns: columns.collect() }
        }
        (LogicalPlan::Union(_), _) => {
            let at = |index: usize| inputs.iter().filter_map(move |input| input.columns.get(index));
            Binding { rows, columns: (0..width).map(|index| hash(&list(at(index)))).collect() }
        }
        // These use nothing but their expressions.
        (LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(Distinct::On(_)), _) => numbered(rows),
        // Any other operator, such as DISTINCT, may use every column.
        _ => numbered(hash(&format!("{rows} {}", list(inputs.iter().map(Binding::text))))),
    }
}

/// Returns the columns of a join. `mark` stands for the one that tells whether a row has a match.
fn joined(join: &Join, left: &Binding, right: &Binding, mark: u64) -> Vec<u64> {
    let (first, second): (&[u64], &[u64]) = match join.join_type {
        JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full => {
            (&left.columns, &right.columns)
        }
        JoinType::LeftSemi | JoinType::LeftAnti => (&left.columns, &[]),
        JoinType::RightSemi | JoinType::RightAnti => (&right.columns, &[]),
        JoinType::LeftMark => (&left.columns, &[mark]),
        JoinType::RightMark => (&right.columns, &[mark]),
    };
    [first, second].concat()
}
