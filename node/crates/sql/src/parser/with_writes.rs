//! `WITH` before `INSERT`, `UPDATE`, `DELETE` or `MERGE`.
//!
//! The planner knows `WITH` only as part of a query. The clause is therefore copied to each query
//! of the statement that names one of its tables. In `FROM` or `USING`, `m` becomes
//! `(WITH … SELECT * FROM m) AS m`.

use std::ops::ControlFlow;

use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, Insert, ObjectName, Query, SetExpr, Statement, TableAlias, TableFactor, Visitor,
    VisitorMut, With,
};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::Read;
use super::pg_calls::has_side_effect;
use super::tag::CommandTag;
use crate::error::SqlError;
use crate::limits::syntax;
use crate::names::{folded, folded_parts};
use crate::walk::{Edit, Walk};

/// The most copies of the clause in one statement.
const COPIES_MAX: usize = 32;

const RANDOM_FUNCTIONS: [&str; 5] = ["random", "uuid", "gen_random_uuid", "uuidv4", "uuidv7"];

/// Returns true if the tokens are those of a `WITH` clause that contains or precedes a write.
pub(super) fn is_write<'a>(mut tokens: impl Iterator<Item = &'a Token>) -> bool {
    let keyword =
        |token: &Token| if let Token::Word(word) = token { Some(word.keyword) } else { None };
    if tokens.next().and_then(keyword) != Some(Keyword::WITH) {
        return false;
    }
    // The statement begins with the first word other than `AS` that follows outermost parentheses.
    let mut depth = 0;
    let mut previous = [&Token::EOF; 2];
    for token in tokens {
        let is_verb = matches!(
            keyword(token),
            Some(Keyword::INSERT | Keyword::UPDATE | Keyword::DELETE | Keyword::MERGE)
        );
        let follows_as = matches!(keyword(previous[0]), Some(Keyword::AS | Keyword::MATERIALIZED));
        match (depth, previous[1]) {
            (1, Token::LParen) if follows_as && is_verb => return true,
            (0, Token::RParen) if keyword(token).is_some_and(|word| word != Keyword::AS) => {
                return is_verb;
            }
            _ => {}
        }
        depth += i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen);
        previous = [previous[1], token];
    }
    false
}

/// Returns a query or a write as a statement that can read the queries of `outer`.
pub fn within(outer: &With, mut query: Query) -> Result<super::Statement, SqlError> {
    let mut with = outer.clone();
    if let Some(own) = query.with.take() {
        with.recursive |= own.recursive;
        with.cte_tables.extend(own.cte_tables);
    }
    query.with = Some(with);
    let names_hidden = query.walk_exprs(|expr| {
        let name = match expr {
            Expr::Identifier(name) => Some(name),
            Expr::CompoundIdentifier(path) => path.last(),
            _ => None,
        };
        if name.is_some_and(|name| HIDDEN_COLUMNS.contains(&folded(name).as_str())) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    let names_hidden = names_hidden.is_break();
    if write_in(&query).is_some() {
        return super::to_write(unwrap(Statement::Query(Box::new(query)))?, names_hidden);
    }
    let statement = Parsed::Statement(Box::new(Statement::Query(Box::new(query))));
    Ok(super::Statement::Read(Read { statement, names_hidden, tag: CommandTag::Select }))
}

/// Returns the write in a statement, with any `WITH` clause moved into its queries. A statement
/// with writes or shared volatile rows inside the clause stays as it is.
pub(super) fn unwrap(statement: Statement) -> Result<Statement, SqlError> {
    let Statement::Query(query) = statement else { return Ok(statement) };
    if query.with.iter().flat_map(|with| &with.cte_tables).any(|cte| write_in(&cte.query).is_some())
        || shares_volatile_rows(&query)
    {
        return Ok(Statement::Query(query));
    }
    let (Some(mut write), Some(with)) = (write_in(&query).cloned(), query.with) else {
        return Err(SqlError::syntax("expected INSERT, UPDATE, DELETE or MERGE after WITH"));
    };
    // The target is a table even if the clause has one of that name.
    let mut copier = Copier { with, depth: 0, copies: 0, skips_table: true };
    let outcome = match &mut write {
        Statement::Insert(insert) => copier.insert(insert),
        other => other.edit(&mut copier),
    };
    outcome.break_value().map_or(Ok(()), Err)?;
    syntax::check(&write)?;
    Ok(write)
}

/// Returns true if a `WITH` query is read twice, and may give other rows each time.
pub fn shares_volatile_rows(query: &Query) -> bool {
    let mut has_volatile_call = false;
    query.with.iter().flat_map(|with| &with.cte_tables).enumerate().any(|(index, cte)| {
        // A query may also read an earlier one that has the call.
        has_volatile_call |= cte.query.walk_exprs(find_volatile_call).is_break();
        has_volatile_call && 1 < use_count(query, index)
    })
}

fn find_volatile_call(expr: &Expr) -> ControlFlow<()> {
    if let Expr::Function(call) = expr
        && let Some(name) = folded_parts(&call.name).pop()
        && (has_side_effect(&name) || RANDOM_FUNCTIONS.contains(&name.as_str()))
    {
        return ControlFlow::Break(());
    }
    ControlFlow::Continue(())
}

/// Returns the number of references to the `WITH` query at `index` that follow it.
pub fn use_count(query: &Query, index: usize) -> usize {
    let Some([cte, later @ ..]) = query.with.as_ref().and_then(|with| with.cte_tables.get(index..))
    else {
        return 0;
    };
    let mut uses = Uses { name: folded(&cte.alias.name), count: 0 };
    for reader in later {
        let _ = reader.query.walk(&mut uses);
    }
    let _ = query.body.walk(&mut uses);
    let _ = query.order_by.walk(&mut uses);
    let _ = query.limit_clause.walk(&mut uses);
    uses.count
}

/// Returns the write that a query stands for, if any.
pub fn write_in(query: &Query) -> Option<&Statement> {
    match query.body.as_ref() {
        SetExpr::Insert(write)
        | SetExpr::Update(write)
        | SetExpr::Delete(write)
        | SetExpr::Merge(write) => Some(write),
        _ => None,
    }
}

struct Copier {
    with: With,
    /// The number of queries around the visited node.
    depth: usize,
    copies: usize,
    /// True until the target of an `UPDATE` or `DELETE`, which comes first, has been passed.
    skips_table: bool,
}

impl Copier {
    /// `VALUES` must stay the body of the statement, to get the types of the columns.
    fn insert(&mut self, insert: &mut Insert) -> ControlFlow<SqlError> {
        match insert.source.as_deref_mut() {
            Some(Query { with: None, body, .. }) if matches!(**body, SetExpr::Values(_)) => {
                body.edit(self)?
            }
            Some(query) => query.edit(self)?,
            None => {}
        }
        insert.on.edit(self)?;
        insert.returning.edit(self)
    }

    /// Returns the name if it is that of a table of the clause.
    fn own<'a>(&self, name: &'a ObjectName) -> Option<&'a Ident> {
        let [part] = &name.0[..] else { return None };
        let mut names = self.with.cte_tables.iter().map(|cte| folded(&cte.alias.name));
        part.as_ident().filter(|name| names.any(|own| own == folded(name)))
    }

    fn attach(&mut self, query: &mut Query) -> Result<(), SqlError> {
        self.copies += 1;
        if COPIES_MAX < self.copies {
            return Err(SqlError::unsupported(format!(
                "a write can read its WITH queries in up to {COPIES_MAX} places: join them once"
            )));
        }
        if query.with.is_some() {
            let inner = std::mem::replace(query, *parsed("SELECT 1")?);
            *query.body = SetExpr::Query(Box::new(inner));
        }
        query.with = Some(self.with.clone());
        Ok(())
    }

    fn table(&mut self, factor: &mut TableFactor) -> Result<(), SqlError> {
        let TableFactor::Table { name, alias, args: None, sample, .. } = factor else {
            return Ok(());
        };
        let Some(name) = self.own(name).cloned() else { return Ok(()) };
        let mut subquery = parsed(&format!("SELECT * FROM {name}"))?;
        self.attach(&mut subquery)?;
        let own = TableAlias { explicit: true, name, columns: Vec::new(), at: None };
        let alias = alias.take().or(Some(own));
        *factor = TableFactor::Derived { lateral: false, subquery, alias, sample: sample.take() };
        Ok(())
    }
}

fn parsed(text: &str) -> Result<Box<Query>, SqlError> {
    Ok(Parser::new(&Sql).try_with_sql(text)?.parse_query()?)
}

/// Stops at the first table of the clause.
struct FindUse<'a>(&'a Copier);

impl Visitor for FindUse<'_> {
    type Break = ();

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<()> {
        self.0.own(name).map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()))
    }
}

impl VisitorMut for Copier {
    type Break = SqlError;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<SqlError> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlError> {
        self.depth -= 1;
        if self.depth != 0 || query.walk(&mut FindUse(self)).is_continue() {
            return ControlFlow::Continue(());
        }
        self.attach(query).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<SqlError> {
        if self.depth != 0 || std::mem::take(&mut self.skips_table) {
            return ControlFlow::Continue(());
        }
        self.table(factor).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}

/// Counts the references to a table.
struct Uses {
    name: String,
    count: usize,
}

impl Visitor for Uses {
    type Break = ();

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<()> {
        self.count += usize::from(folded_parts(name) == [self.name.as_str()]);
        ControlFlow::Continue(())
    }
}
