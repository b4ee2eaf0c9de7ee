//! Lets `t.*` and `shop.t.*` select the columns of a table however `FROM` spells its name.
//!
//! DataFusion requires both spellings to have the same number of parts.

use std::ops::ControlFlow;

use alluvium_sql::names::folded_parts;
use alluvium_sql::walk::Edit;
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    ObjectName, Select, SelectItem, SelectItemQualifiedWildcardKind, Statement, TableFactor,
    TableWithJoins, VisitorMut,
};

use super::Rules;

pub(super) const RULES: Rules = Rules { syntax, ..Rules::NONE };

fn syntax(statement: &mut Statement, _: &SessionState) -> Result<()> {
    let _: ControlFlow<()> = statement.edit(&mut Qualifiers);
    Ok(())
}

struct Qualifiers;

impl VisitorMut for Qualifiers {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            let SelectItem::QualifiedWildcard(kind, _) = item else { continue };
            let SelectItemQualifiedWildcardKind::ObjectName(name) = kind else { continue };
            let mut tables = Vec::new();
            select.from.iter().for_each(|from| collect_names(from, &mut tables));
            tables.retain(|table| ends_alike(table, name));
            if let [table] = tables.as_slice() {
                name.clone_from(table);
            }
        }
        ControlFlow::Continue(())
    }
}

/// Collects the names by which a query refers to the tables of a join.
fn collect_names(from: &TableWithJoins, names: &mut Vec<ObjectName>) {
    let joined = from.joins.iter().map(|join| &join.relation);
    for factor in std::iter::once(&from.relation).chain(joined) {
        match factor {
            TableFactor::Table { alias: Some(alias), .. }
            | TableFactor::Derived { alias: Some(alias), .. } => {
                names.push(ObjectName::from(vec![alias.name.clone()]));
            }
            TableFactor::Table { name, .. } => names.push(name.clone()),
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                collect_names(table_with_joins, names);
            }
            _ => {}
        }
    }
}

fn ends_alike(one: &ObjectName, other: &ObjectName) -> bool {
    let (one, other) = (folded_parts(one), folded_parts(other));
    one.ends_with(&other) || other.ends_with(&one)
}
