//! Writes the text that replaces a call.

use std::ops::ControlFlow;

use alluvium_core::schema::ColumnType;
use alluvium_dialect::syntax_of;
use alluvium_formats::sql::script::byte_finder;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::folded_parts;
use alluvium_sql::parser::function::{Function, Returns};
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::{self, Statement};
use alluvium_sql::walk::Walk;
use datafusion::logical_expr::Volatility;
use datafusion::sql::sqlparser::ast::{self, Expr, GroupByExpr, Query, SelectItem, Visitor};
use datafusion::sql::sqlparser::tokenizer::Token;

use super::{Expansion, renaming};
use crate::catalog::table_names::ident;
use crate::context::Context;

/// The most bodies inside each other.
const DEPTH_MAX: usize = 8;

impl Expansion<'_> {
    /// Returns the value of a function, or its rows as a subquery. `column` names a set of values.
    pub(super) fn body(
        &mut self,
        function: &Function,
        arguments: &[Option<String>],
        column: &str,
    ) -> Result<String, SqlError> {
        const HEAD: &str = "SELECT 1 WHERE ";
        if self.depth == DEPTH_MAX {
            return Err(SqlError::unsupported(format!(
                "function \"{}\" is recursive, or calls are nested more than {DEPTH_MAX} deep: use \
                 WITH RECURSIVE",
                function.name
            )));
        }
        let mut query = parse_query(&function.body)?;
        renaming::rename(self.context, &mut query, function, self.depth)?;
        parser::stored_text::prepare_for_print(&mut query);
        let template = self.template(function, &query, column)?;

        // The body and the defaults may call functions too.
        self.depth += 1;
        let mut expand = |text: &str| {
            self.statement(&format!("{HEAD}{text}")).map(|query| query[HEAD.len()..].to_owned())
        };
        let template = expand(&template)?;
        let mut values = Vec::new();
        for (argument, parameter) in arguments.iter().zip(&function.parameters) {
            let value = argument
                .clone()
                .map_or_else(|| expand(parameter.default.as_deref().unwrap_or("NULL")), Ok)?;
            values.push(format!("CAST({value} AS {})", parameter.column_type));
        }
        self.depth -= 1;
        self.substitute(function, &template, &values)
    }

    /// Returns the replacement with `$1`, `$2`, … for the arguments.
    fn template(
        &self,
        function: &Function,
        query: &Query,
        column: &str,
    ) -> Result<String, SqlError> {
        let tested = (1..=function.parameters.len()).filter(|_| function.is_strict);
        let guard =
            Vec::from_iter(tested.map(|number| format!("${number} IS NOT NULL"))).join(" AND ");
        let typed = |name: &str, of: &ColumnType| (name.to_owned(), Some(of.clone()));
        let columns = match &function.returns {
            Returns::Value(of) => {
                let value = self.first_value(query);
                return Ok(if guard.is_empty() {
                    format!("CAST({value} AS {of})")
                } else {
                    format!("CAST(CASE WHEN {guard} THEN {value} END AS {of})")
                });
            }
            Returns::Values(of) => vec![typed(column, of)],
            Returns::Table(columns) => columns.iter().map(|(name, of)| typed(name, of)).collect(),
            Returns::RowsOf(table) => {
                let names =
                    renaming::columns_of(self.context, &self.context.search_path().find(table)?)?;
                names.into_iter().map(|name| (name, None)).collect()
            }
        };
        let names = Vec::from_iter((0..columns.len()).map(|index| format!("\"result#{index}\"")));
        let items = names.iter().zip(columns).map(|(result, (name, of))| match of {
            Some(of) => format!("CAST({result} AS {of}) AS {}", ident(&name)),
            None => format!("{result} AS {}", ident(&name)),
        });
        let items = Vec::from_iter(items).join(", ");
        let filter = if guard.is_empty() { guard } else { format!(" WHERE {guard}") };
        Ok(format!("(SELECT {items} FROM ({query}) AS \"result#\" ({}){filter})", names.join(", ")))
    }

    /// Returns the expression for the value in the first row of a query.
    fn first_value(&self, query: &Query) -> String {
        if let Some(select) = query.body.as_select()
            && let [
                item @ (SelectItem::UnnamedExpr(value)
                | SelectItem::ExprWithAlias { expr: value, .. }),
            ] = &select.projection[..]
        {
            let traits = Traits::of(self.context, value);
            if !traits.aggregates
                && !traits.reads_other_rows
                && query.to_string() == format!("SELECT {item}")
            {
                return value.to_string();
            }
            if traits.aggregates
                && matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty())
            {
                return format!("({query})");
            }
        }
        match query.limit_clause.as_ref().map(ToString::to_string).as_deref().map(str::trim) {
            // Any row will do, but a view must always choose the same.
            None if query.fetch.is_none() && !query.to_string().contains("ORDER BY") => {
                format!("({query} ORDER BY 1 LIMIT 1)")
            }
            None if query.fetch.is_none() => format!("({query} LIMIT 1)"),
            Some("LIMIT 1") => format!("({query})"),
            _ => format!("(SELECT * FROM ({query}) AS \"result#\" LIMIT 1)"),
        }
    }

    /// Puts the arguments into a template, unless that would change their meaning.
    fn substitute(
        &self,
        function: &Function,
        template: &str,
        values: &[String],
    ) -> Result<String, SqlError> {
        let name = &function.name;
        let byte_of = byte_finder(template);
        let mut text = String::new();
        let mut copied = 0;
        let mut uses = vec![0; values.len()];
        for token in parser::spanned_tokens(template)? {
            let Token::Placeholder(written) = &token.token else { continue };
            let number =
                written[1..].parse().ok().filter(|number| (1..=values.len()).contains(number));
            let number: usize = number.ok_or_else(|| {
                SqlError::invalid(format!("function \"{name}\" has no parameter {written}"))
            })?;
            uses[number - 1] += 1;
            text.extend([&template[copied..byte_of(token.span.start)], &values[number - 1]]);
            copied = byte_of(token.span.end);
            self.context.check_length(&text)?;
        }

        let traits = |value: &str| {
            parse_query(&format!("SELECT {value}"))
                .map(|query| Traits::of(self.context, &query.body))
        };
        let has_query = traits(template)?.has_query;
        for (value, uses) in values.iter().zip(uses) {
            let value = traits(value)?;
            if value.is_volatile && (has_query || 1 < uses)
                || has_query && (value.aggregates || value.reads_other_rows)
            {
                return Err(SqlError::unsupported(format!(
                    "function \"{name}\" cannot take a volatile, aggregate or window function as \
                     this argument: compute it in a subquery in FROM"
                )));
            }
        }
        Ok(text + &template[copied..])
    }
}

fn parse_query(sql: &str) -> Result<Box<Query>, SqlError> {
    if let Statement::Read(mut read) = parser::parse(sql, Placeholders::Typed(&[]))?
        && parser::starts_query(sql)
        && let Some(ast::Statement::Query(query)) = syntax_of(&mut read.statement)
    {
        return Ok(query.clone());
    }
    Err(SqlError::unsupported("the body of a function must be one query, which writes nothing"))
}

/// What an expression contains.
struct Traits<'a> {
    context: &'a Context,
    /// The number of subqueries around the visited node.
    depth: usize,
    has_query: bool,
    is_volatile: bool,
    /// True for an aggregate outside subqueries.
    aggregates: bool,
    /// True for a window function or a set outside subqueries.
    reads_other_rows: bool,
}

impl<'a> Traits<'a> {
    fn of(context: &'a Context, tree: &impl Walk) -> Traits<'a> {
        let mut traits = Traits {
            context,
            depth: 0,
            has_query: false,
            is_volatile: false,
            aggregates: false,
            reads_other_rows: false,
        };
        let _ = tree.walk(&mut traits);
        traits
    }
}

impl Visitor for Traits<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.has_query = true;
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        let Expr::Function(call) = expr else { return ControlFlow::Continue(()) };
        let name = folded_parts(&call.name).pop().unwrap_or_default();
        let base = &self.context.base;
        let volatility =
            base.scalar_functions().get(&name).map(|function| function.signature().volatility);
        self.is_volatile |= volatility == Some(Volatility::Volatile) || name == "nextval";
        if self.depth == 0 {
            let is_aggregate = base.aggregate_functions().contains_key(&name)
                || super::REWRITTEN_AGGREGATES.contains(&&*name);
            self.aggregates |= is_aggregate && call.over.is_none();
            self.reads_other_rows |=
                call.over.is_some() || alluvium_dialect::relations::is_set_returning(&name);
        }
        ControlFlow::Continue(())
    }
}
