//! The columns of a `FROM` clause, in the order in which `*` lists them.

use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::folded;
use datafusion::common::Result;
use datafusion::sql::sqlparser::ast::{
    ExceptSelectItem, ExcludeSelectItem, Expr, Ident, ObjectName, ReplaceSelectItem, SelectItem,
    SelectItemQualifiedWildcardKind, WildcardAdditionalOptions,
};

use crate::relations::syntax::{call, last_name, quoted};

/// The names of a table's columns. Those that are named after an expression are unknown.
pub(super) type Names = Vec<Option<String>>;

/// A run of columns.
#[derive(Clone)]
enum Part {
    /// A column of `USING`. Its value is the first of `values` that is not null.
    Merged { name: String, values: Vec<Expr> },
    /// The columns of a table, except those that were merged.
    Table(Table),
}

#[derive(Clone)]
pub(super) struct Table {
    pub(super) qualifier: Vec<Ident>,
    pub(super) names: Names,
    /// True if the table has the hidden columns of a stream.
    pub(super) is_stream: bool,
    pub(super) merged: Vec<String>,
    /// The columns of the primary key, if there is one.
    pub(super) key: Vec<String>,
    /// True if an outer join may have no row of the table.
    pub(super) is_optional: bool,
}

impl Table {
    fn has(&self, name: &str) -> bool {
        self.names.iter().flatten().any(|it| it == name) && !self.merged.iter().any(|it| it == name)
    }

    fn is_hidden(&self, name: &str) -> bool {
        self.is_stream && HIDDEN_COLUMNS.contains(&name)
    }

    /// Returns the known names among the columns of `table.*`.
    pub(super) fn shown(&self) -> impl Iterator<Item = &String> {
        self.names.iter().flatten().filter(|name| !self.is_hidden(name))
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        self.qualifier.last().is_some_and(|last| folded(last) == name)
    }

    pub(super) fn column(&self, name: &str) -> Expr {
        Expr::CompoundIdentifier([self.qualifier.as_slice(), &[quoted(name)]].concat())
    }

    /// Returns `table.*` without the merged and hidden columns.
    fn wildcard(&self, replace: Option<&ReplaceSelectItem>) -> SelectItem {
        let hidden =
            self.names.iter().flatten().filter(|name| self.is_hidden(name) && self.has(name));
        let mut left_out = self.merged.iter().chain(hidden).map(|name| quoted(name));
        let opt_except = left_out.next().map(|first_element| ExceptSelectItem {
            first_element,
            additional_elements: left_out.collect(),
        });
        let mut opt_replace = replace.cloned();
        opt_replace
            .iter_mut()
            .for_each(|it| it.items.retain(|it| self.has(&folded(&it.column_name))));
        let opt_replace = opt_replace.filter(|it| !it.items.is_empty());
        let name = ObjectName::from(self.qualifier.clone());
        SelectItem::QualifiedWildcard(
            SelectItemQualifiedWildcardKind::ObjectName(name),
            WildcardAdditionalOptions { opt_except, opt_replace, ..Default::default() },
        )
    }
}

/// The columns of some tables and their joins.
#[derive(Clone, Default)]
pub(super) struct Scope {
    parts: Vec<Part>,
    /// True if a join has `USING` or is `NATURAL`.
    pub(super) has_using: bool,
}

impl Scope {
    pub(super) fn of(table: Table) -> Scope {
        Scope { parts: vec![Part::Table(table)], has_using: false }
    }

    pub(super) fn append(&mut self, other: Scope) {
        self.parts.extend(other.parts);
        self.has_using |= other.has_using;
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.parts
            .iter()
            .filter_map(|part| if let Part::Table(table) = part { Some(table) } else { None })
    }

    /// Records that the tables are on the nullable side of an outer join.
    pub(super) fn set_optional(&mut self) {
        for part in &mut self.parts {
            if let Part::Table(table) = part {
                table.is_optional = true;
            }
        }
    }

    /// Adds a merged column at the end.
    pub(super) fn merge(&mut self, name: String, values: Vec<Expr>) {
        self.parts.push(Part::Merged { name, values });
    }

    /// Returns the names of the columns of `*`.
    pub(super) fn names(&self) -> Names {
        let mut names = Vec::new();
        for part in &self.parts {
            match part {
                Part::Merged { name, .. } => names.push(Some(name.clone())),
                Part::Table(table) => {
                    let is_shown = |name: &String| table.has(name) && !table.is_hidden(name);
                    names.extend(
                        table.names.iter().filter(|it| it.as_ref().is_none_or(is_shown)).cloned(),
                    );
                }
            }
        }
        names
    }

    /// Returns the names of the columns of `table.*`.
    pub(super) fn names_of(&self, table: &ObjectName) -> Names {
        let name = last_name(table);
        let found = self.parts.iter().find_map(|part| match part {
            Part::Table(it) if it.qualifier.last().is_some_and(|it| folded(it) == name) => Some(it),
            _ => None,
        });
        found.map_or(vec![None], |table| table.names.clone())
    }

    fn positions(&self, name: &str) -> Vec<usize> {
        let has = |index: &usize| match &self.parts[*index] {
            Part::Merged { name: merged, .. } => merged == name,
            Part::Table(table) => table.has(name),
        };
        (0..self.parts.len()).filter(has).collect()
    }

    /// Returns `None` if no column has the name, and else its value if it is a merged column.
    pub(super) fn find(&self, name: &str) -> Result<Option<Option<Expr>>> {
        let positions = self.positions(name);
        let merged = positions.iter().find_map(|index| match &self.parts[*index] {
            Part::Merged { values, .. } => Some(first_of(values.clone())),
            Part::Table(_) => None,
        });
        if merged.is_some() && 1 < positions.len() {
            let reason = format!("column reference \"{name}\" is ambiguous: name its table");
            return Err(SqlError::invalid(reason).into());
        }
        Ok((!positions.is_empty()).then_some(merged))
    }

    /// Removes a column of `USING` from one side of a join, and returns its values.
    pub(super) fn take(&mut self, name: &str, side: &str) -> Result<Vec<Expr>> {
        let mut positions = self.positions(name);
        if positions.is_empty() {
            let may_have = |index: &usize| match &self.parts[*index] {
                Part::Table(table) => table.names.contains(&None),
                Part::Merged { .. } => false,
            };
            positions = (0..self.parts.len()).filter(may_have).collect();
        }
        let [index] = positions[..] else {
            let fault = if positions.is_empty() { "does not exist" } else { "is ambiguous" };
            let reason = format!("column \"{name}\" of USING {fault} in the {side} table");
            return Err(SqlError::invalid(reason).into());
        };
        match &mut self.parts[index] {
            Part::Table(table) => {
                table.merged.push(name.to_owned());
                Ok(vec![table.column(name)])
            }
            Part::Merged { values, .. } => {
                let values = std::mem::take(values);
                self.parts.remove(index);
                Ok(values)
            }
        }
    }

    /// Spells out `*`.
    pub(super) fn expand(&self, options: &WildcardAdditionalOptions) -> Result<Vec<SelectItem>> {
        let mut shown = self.clone();
        for name in left_out(options) {
            if shown.positions(&name).is_empty() {
                return Err(SqlError::invalid(format!("* has no column \"{name}\"")).into());
            }
            while let Some(&index) = shown.positions(&name).first() {
                match &mut shown.parts[index] {
                    Part::Table(table) => table.merged.push(name.clone()),
                    Part::Merged { .. } => drop(shown.parts.remove(index)),
                }
            }
        }
        let replace = options.opt_replace.as_ref();
        let items = shown.parts.iter().map(|part| match part {
            Part::Table(table) => table.wildcard(replace),
            Part::Merged { name, values } => {
                let mut replacements = replace.iter().flat_map(|replace| &replace.items);
                match replacements.find(|item| folded(&item.column_name) == *name) {
                    Some(item) => {
                        SelectItem::ExprWithAlias { expr: item.expr.clone(), alias: quoted(name) }
                    }
                    None => item(first_of(values.clone()), name),
                }
            }
        });
        Ok(items.collect())
    }
}

/// Returns the first of some values that is not null.
pub(super) fn first_of(values: Vec<Expr>) -> Expr {
    match <[Expr; 1]>::try_from(values) {
        Ok([only]) => only,
        Err(values) => call("coalesce", values),
    }
}

/// Returns the value of a merged column as an item of a select list.
pub(super) fn item(expr: Expr, name: &str) -> SelectItem {
    match expr {
        Expr::CompoundIdentifier(_) => SelectItem::UnnamedExpr(expr),
        expr => SelectItem::ExprWithAlias { expr, alias: quoted(name) },
    }
}

/// Returns the columns that a wildcard leaves out.
pub(super) fn left_out(options: &WildcardAdditionalOptions) -> Vec<String> {
    let mut names = match &options.opt_exclude {
        Some(ExcludeSelectItem::Single(name)) => vec![last_name(name)],
        Some(ExcludeSelectItem::Multiple(names)) => names.iter().map(last_name).collect(),
        None => Vec::new(),
    };
    if let Some(except) = &options.opt_except {
        names.push(folded(&except.first_element));
        names.extend(except.additional_elements.iter().map(folded));
    }
    names
}
