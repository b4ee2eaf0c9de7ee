//! Constructors of syntax trees, and what the visitors of this module share.

use std::ops::ControlFlow;

use alluvium_sql::error::SqlError;
use alluvium_sql::names::folded;
use alluvium_sql::walk::{Edit, Walk};
use datafusion::common::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CaseWhen, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArgumentList, FunctionArguments, GroupByExpr, Ident, JoinConstraint, JoinOperator,
    ObjectName, Query, Select, SelectFlavor, SelectItem, SetExpr, TableAlias, TableAliasColumnDef,
    TableFactor, TableWithJoins, Value, VisitorMut,
};

/// The result of one step of a visitor.
pub(super) type Flow = ControlFlow<DataFusionError>;

pub(super) fn flow(result: Result<()>) -> Flow {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

/// Visits a tree until the first error.
pub(super) fn walk(
    tree: &mut impl Edit,
    visitor: &mut impl VisitorMut<Break = DataFusionError>,
) -> Result<()> {
    tree.edit(visitor).break_value().map_or(Ok(()), Err)
}

/// Refuses the first clause that is present. Each comes with its name and an alternative.
pub(super) fn refuse(clauses: &[(bool, &str, &str)]) -> Result<()> {
    match clauses.iter().find(|(is_present, ..)| *is_present) {
        Some((_, clause, instead)) => {
            Err(SqlError::unsupported(format!("{clause} is not supported: {instead}")).into())
        }
        None => Ok(()),
    }
}

/// Returns an identifier that keeps its case.
pub(super) fn quoted(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

/// Returns the last part of a name, folded.
pub(super) fn last_name(name: &ObjectName) -> String {
    name.0.last().and_then(|part| part.as_ident()).map(folded).unwrap_or_default()
}

pub(super) fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

/// Returns an expression without the parentheses around it.
pub(super) fn bare(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

pub(super) fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}

/// Returns the length of an array as a `BIGINT`.
pub(super) fn length_of(array: Expr) -> Expr {
    Expr::Cast {
        kind: CastKind::Cast,
        expr: Box::new(call("array_length", vec![array])),
        data_type: DataType::BigInt(None),
        array: false,
        format: None,
    }
}

/// Returns a `CASE` with these conditions and results.
pub(super) fn case(branches: Vec<(Expr, Expr)>) -> Expr {
    let conditions = branches.into_iter().map(|(condition, result)| CaseWhen { condition, result });
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand: None,
        conditions: conditions.collect(),
        else_result: None,
    }
}

pub(super) fn call(name: &str, args: Vec<Expr>) -> Expr {
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)));
    Expr::Function(Function {
        name: ObjectName::from(vec![Ident::new(name)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: args.collect(),
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

/// Returns the values of arguments that are neither named nor wildcards.
pub(super) fn positional(args: &[FunctionArg]) -> Option<Vec<&Expr>> {
    let values = args.iter().map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    });
    values.collect()
}

/// Returns the arguments of an expression that calls the function `name`.
pub(super) fn arguments_of<'a>(expr: &'a Expr, name: &str) -> Option<Vec<&'a Expr>> {
    match expr {
        Expr::Function(Function { name: called, args: FunctionArguments::List(list), .. })
            if last_name(called) == name =>
        {
            positional(&list.args)
        }
        _ => None,
    }
}

pub(super) fn alias(name: Ident, columns: Vec<Ident>) -> TableAlias {
    let columns = columns.into_iter().map(|name| TableAliasColumnDef { name, data_type: None });
    TableAlias { explicit: true, name, columns: columns.collect(), at: None }
}

pub(super) fn derived(query: Query, alias: TableAlias, lateral: bool) -> TableFactor {
    TableFactor::Derived { lateral, subquery: Box::new(query), alias: Some(alias), sample: None }
}

/// Returns `SELECT projection [FROM from]`.
pub(super) fn select(projection: Vec<SelectItem>, from: Option<TableWithJoins>) -> Query {
    let select = Select {
        select_token: AttachedToken::empty(),
        optimizer_hints: Vec::new(),
        distinct: None,
        select_modifiers: None,
        top: None,
        top_before_distinct: false,
        projection,
        exclude: None,
        into: None,
        from: from.into_iter().collect(),
        lateral_views: Vec::new(),
        prewhere: None,
        selection: None,
        connect_by: Vec::new(),
        group_by: GroupByExpr::Expressions(Vec::new(), Vec::new()),
        cluster_by: Vec::new(),
        distribute_by: Vec::new(),
        sort_by: Vec::new(),
        having: None,
        named_window: Vec::new(),
        qualify: None,
        window_before_qualify: false,
        value_table_mode: None,
        flavor: SelectFlavor::Standard,
    };
    Query {
        with: None,
        body: Box::new(SetExpr::Select(Box::new(select))),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

/// Returns the condition of a join that the planner supports.
pub(super) fn constraint(operator: &mut JoinOperator) -> Option<&mut JoinConstraint> {
    match operator {
        JoinOperator::Join(constraint)
        | JoinOperator::Inner(constraint)
        | JoinOperator::Left(constraint)
        | JoinOperator::LeftOuter(constraint)
        | JoinOperator::Right(constraint)
        | JoinOperator::RightOuter(constraint)
        | JoinOperator::FullOuter(constraint)
        | JoinOperator::LeftSemi(constraint)
        | JoinOperator::RightSemi(constraint)
        | JoinOperator::LeftAnti(constraint)
        | JoinOperator::RightAnti(constraint) => Some(constraint),
        _ => None,
    }
}

/// Combines terms as a balanced tree, which stays shallow however many there are.
pub(super) fn balanced<T>(mut terms: Vec<T>, combine: impl Fn(T, T) -> T) -> Option<T> {
    while 1 < terms.len() {
        let mut rest = std::mem::take(&mut terms).into_iter();
        while let Some(left) = rest.next() {
            terms.push(match rest.next() {
                Some(right) => combine(left, right),
                None => left,
            });
        }
    }
    terms.pop()
}

/// What remains of the expressions that the rewrites of one statement may copy.
pub(super) struct Copies(usize);

impl Copies {
    /// Returns the allowance of a statement, in operators and operands.
    pub(super) fn new() -> Copies {
        Copies(200_000)
    }

    /// Accounts for copying `size` operators and operands.
    pub(super) fn spend(&mut self, size: usize) -> Result<()> {
        self.0 = self.0.checked_sub(size).ok_or_else(|| {
            SqlError::invalid(
                "the statement is too complex to plan: the operands of row comparisons, ANY and \
                 BETWEEN SYMMETRIC and the keys of named windows are copied; nest them less \
                 deeply, or split the statement",
            )
        })?;
        Ok(())
    }

    /// Copies a part of a syntax tree.
    pub(super) fn of<T: Walk + Clone>(&mut self, tree: &T) -> Result<T> {
        let mut size = 0;
        let _: ControlFlow<()> = tree.walk_exprs(|expr| {
            let text = if let Expr::Value(it) = expr { it.value.to_string().len() } else { 0 };
            size += 1 + text / 1_024;
            ControlFlow::Continue(())
        });
        self.spend(size)?;
        Ok(tree.clone())
    }
}
