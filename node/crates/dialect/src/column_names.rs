//! Names result columns as PostgreSQL does, for sessions that ask for it.
//!
//! Every select list gets aliases, so an outer query can refer to `count` as well. A plan cannot
//! hold two columns of one name: the later one gets a [`DISTINGUISHER`], which the output removes.

use std::collections::HashSet;
use std::ops::ControlFlow;

use alluvium_sql::names::DISTINGUISHER;
use alluvium_sql::names::folded;
use alluvium_sql::walk::Edit;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, DataType, Expr, Ident, ObjectName, Query, Select, SelectItem, SetExpr,
    TrimWhereField, VisitorMut,
};

const UNNAMED: &str = "?column?";

/// Gives each computed column of a statement the name that PostgreSQL would give it.
pub fn assign(statement: &mut Parsed) {
    if let Some(statement) = super::syntax_of(statement) {
        let _: ControlFlow<()> = statement.edit(&mut Lists { depth: 0 });
    }
}

struct Lists {
    /// The number of queries around the current position.
    depth: usize,
}

impl VisitorMut for Lists {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        name_columns(&mut select.projection, self.depth == 1);
        ControlFlow::Continue(())
    }
}

fn name_columns(items: &mut [SelectItem], is_result: bool) {
    let has_wildcard = items
        .iter()
        .any(|it| matches!(it, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)));
    let mut taken = HashSet::new();
    // Written names go first, because other clauses may refer to them.
    for is_written in [true, false] {
        for (index, item) in items.iter_mut().enumerate() {
            let (expr, name) = match item {
                // The parser has numbered the columns that are parameters.
                SelectItem::ExprWithAlias { expr, alias } if is_written => (
                    expr,
                    if alias.value.starts_with(UNNAMED) { UNNAMED.into() } else { folded(alias) },
                ),
                SelectItem::UnnamedExpr(expr) if is_written == is_column(expr) => {
                    let name = name_of(expr).map_or(UNNAMED.into(), Name::into_text);
                    (expr, name)
                }
                _ => continue,
            };
            // The columns of a wildcard are not known here, and may have the same name.
            let may_collide =
                has_wildcard && (!is_written && is_result || is_named_after_column(expr, &name));
            let is_free = !may_collide && taken.insert(name.clone());
            if is_free && is_column(expr) && is_named_after_column(expr, &name) {
                continue;
            }
            let name = if is_free { name } else { format!("{name}{DISTINGUISHER}{index}") };
            let alias = Ident::with_quote('"', name);
            let expr = std::mem::replace(expr, Expr::Identifier(alias.clone()));
            *item = SelectItem::ExprWithAlias { expr, alias };
        }
    }
}

fn is_column(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
}

fn is_named_after_column(expr: &Expr, name: &str) -> bool {
    matches!(name_of(expr), Some(Name::Column(column)) if column == name)
}

/// The origin of a name, which decides whether an enclosing cast or `CASE` keeps it.
enum Name {
    Column(String),
    Function(String),
    /// The name of a type or `case`, which is replaced.
    Fallback(String),
}

impl Name {
    fn into_text(self) -> String {
        let (Name::Column(text) | Name::Function(text) | Name::Fallback(text)) = self;
        text
    }
}

fn name_of(expr: &Expr) -> Option<Name> {
    let kept = |inner: &Expr| name_of(inner).filter(|name| !matches!(name, Name::Fallback(_)));
    let function = match expr {
        Expr::Identifier(name) => return Some(Name::Column(folded(name))),
        Expr::CompoundIdentifier(names) => return names.last().map(folded).map(Name::Column),
        Expr::Nested(inner) | Expr::Collate { expr: inner, .. } => return name_of(inner),
        Expr::CompoundFieldAccess { root, access_chain } => {
            let field = access_chain.iter().rev().find_map(|access| match access {
                AccessExpr::Dot(field) => Some(field),
                AccessExpr::Subscript(_) => None,
            });
            return name_of(field.unwrap_or(root));
        }
        Expr::Cast { expr, data_type, .. } => {
            return kept(expr).or_else(|| Some(Name::Fallback(type_name(data_type))));
        }
        Expr::TypedString(typed) => return Some(Name::Fallback(type_name(&typed.data_type))),
        Expr::Interval(_) => return Some(Name::Fallback("interval".into())),
        Expr::Case { else_result, .. } => {
            return else_result.as_deref().and_then(kept).or(Some(Name::Fallback("case".into())));
        }
        Expr::Subquery(query) => return first_column(&query.body).map(Name::Function),
        Expr::Function(function) => return last_part(&function.name).map(Name::Function),
        Expr::Exists { negated: false, .. } => "exists",
        Expr::Array(_) => "array",
        Expr::Tuple(_) => "row",
        Expr::Extract { .. } => "extract",
        Expr::AtTimeZone { .. } => "timezone",
        Expr::Ceil { .. } => "ceil",
        Expr::Floor { .. } => "floor",
        Expr::Position { .. } => "position",
        Expr::Overlay { .. } => "overlay",
        Expr::Substring { shorthand: true, .. } => "substr",
        Expr::Substring { .. } => "substring",
        Expr::Trim { trim_where: Some(TrimWhereField::Leading), .. } => "ltrim",
        Expr::Trim { trim_where: Some(TrimWhereField::Trailing), .. } => "rtrim",
        Expr::Trim { .. } => "btrim",
        _ => return None,
    };
    Some(Name::Function(function.into()))
}

fn first_column(body: &SetExpr) -> Option<String> {
    match body {
        SetExpr::Select(select) => match select.projection.first()? {
            SelectItem::ExprWithAlias { alias, .. } => Some(folded(alias)),
            SelectItem::UnnamedExpr(expr) => {
                Some(name_of(expr).map_or(UNNAMED.into(), Name::into_text))
            }
            _ => None,
        },
        SetExpr::Query(query) => first_column(&query.body),
        SetExpr::SetOperation { left, .. } => first_column(left),
        SetExpr::Values(_) => Some("column1".into()),
        _ => None,
    }
}

/// Returns the name that a type, or the elements of an array type, have in PostgreSQL's catalog.
fn type_name(data_type: &DataType) -> String {
    let written = data_type.to_string().to_lowercase();
    let has_zone = written.contains("with time zone");
    let name = match written.split(['(', '[', ' ']).next().unwrap_or_default() {
        "smallint" => "int2",
        "int" | "integer" => "int4",
        "bigint" => "int8",
        "real" => "float4",
        "double" | "float" => "float8",
        "decimal" | "dec" => "numeric",
        "boolean" => "bool",
        "char" | "character" if written.contains("varying") => "varchar",
        "char" | "character" => "bpchar",
        "timestamp" if has_zone => "timestamptz",
        other => other,
    };
    name.into()
}

fn last_part(name: &ObjectName) -> Option<String> {
    name.0.last()?.as_ident().map(folded)
}
