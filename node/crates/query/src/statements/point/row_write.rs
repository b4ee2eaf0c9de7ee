//! Binds a statement that writes one row of a table, and computes what it does to that row.

use alluvium_core::stream::Frontier;
use alluvium_formats::value::Value;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;

use crate::context::keyed_values::Key;
use crate::context::point::table::{Action, Conflict, RowTemplate, TableTemplate};
use crate::context::point::write_queue::RowWrite;
use crate::context::prepared_insert::InsertTemplate;
use crate::context::{Context, QueryResult};
use crate::statements::table::statements::Verb;

/// What a statement does, given the row of its key.
pub(super) struct Change {
    pub verb: Verb,
    /// The own columns of the row that it writes or deletes, if any.
    pub row: Option<Vec<Value>>,
}

/// Returns the values of an execution, or `None` if it must be planned. An `INSERT` draws from its
/// sequences here, once for all attempts.
pub(super) async fn bind(
    context: &Context,
    template: &TableTemplate,
    parameters: &[Parameter],
) -> Result<Option<RowWrite>, SqlError> {
    let table = &template.table;

    // The template may be older than the table's source.
    context.check_not_copy(&table.definition.name)?;

    // A bad value fails the statement even if that finds no row.
    let cells = template.action.new_row().map(|row| row.bind(table, parameters));
    let Some(cells) = cells.unwrap_or_else(|| Some(Vec::new())) else { return Ok(None) };

    let (key, proposed) = match &template.action {
        Action::Select(..) => return Ok(None),
        Action::Insert(insert, _) => {
            let Some(row) = proposed_row(context, insert, parameters).await? else {
                return Ok(None);
            };
            (Key::of_row(table, &row), row)
        }
        Action::Update(key, _) | Action::Delete(key) => (key.bind(table, parameters), Vec::new()),
    };
    Ok(key.map(|key| RowWrite { key, proposed, cells }))
}

/// Returns the row of an `INSERT`, to which the table's rules and policies have been applied.
async fn proposed_row(
    context: &Context,
    insert: &InsertTemplate,
    parameters: &[Parameter],
) -> Result<Option<Vec<Value>>, SqlError> {
    // Without transactions only the planner writes, and it would draw again.
    let draws = insert.draws();
    if draws && context.host.open_transaction(&context.user()).is_none() {
        return Ok(None);
    }
    let row = match insert.row_with_defaults(context, parameters).await? {
        Some(row) => insert.rules.apply(context, row),
        None => {
            let Some(row) = insert.rows(parameters) else { return Ok(None) };
            insert.rules.apply_to_batch(context, &insert.defaulted, row)
        }
    };
    let row = match row {
        Ok(row) => insert.check_row(context, &row).await.map(|()| row),
        failed => failed,
    };
    if draws { row.map(Some) } else { Ok(row.ok()) }
}

impl Change {
    /// Returns `None` for a statement that fails or must be planned. It waits only for a policy
    /// that is not immediate.
    pub async fn of(
        context: &Context,
        template: &TableTemplate,
        write: &RowWrite,
        mut existing: Option<&[Value]>,
    ) -> Option<Change> {
        // To `UPDATE` and `DELETE` a hidden row is none, but an upsert that meets one fails.
        let is_insert = matches!(template.action, Action::Insert(..));
        if (existing.is_some() || !is_insert)
            && !template.existing_rows.test(context, existing).await?
        {
            if is_insert {
                return None;
            }
            existing = None;
        }

        let change = Change::without_policies(context, template, write, existing)?;
        let replacement = change.row.as_deref().filter(|_| existing.is_some());
        if replacement.is_some() && !template.updated_rows.test(context, replacement).await? {
            return None;
        }
        Some(change)
    }

    fn without_policies(
        context: &Context,
        template: &TableTemplate,
        write: &RowWrite,
        existing: Option<&[Value]>,
    ) -> Option<Change> {
        let replace = |row: &RowTemplate, existing: &[Value]| {
            row.rules.apply(context, row.evaluate(&write.cells, existing, &write.proposed)?).ok()
        };
        let (verb, row) = match (&template.action, existing) {
            (Action::Insert(..), None) => (Verb::Insert, Some(write.proposed.clone())),
            (Action::Insert(_, Conflict::Keep), Some(_)) => (Verb::Insert, None),
            (Action::Insert(_, Conflict::Update(row)), Some(existing)) => {
                (Verb::Insert, Some(replace(row, existing)?))
            }
            (Action::Update(..), None) => (Verb::Update, None),
            (Action::Update(_, row), Some(existing)) => {
                (Verb::Update, Some(replace(row, existing)?))
            }
            (Action::Delete(_), existing) => (Verb::Delete, existing.map(<[Value]>::to_vec)),
            (Action::Insert(_, Conflict::Fail), Some(_)) | (Action::Select(..), _) => return None,
        };
        Some(Change { verb, row })
    }

    /// Returns the columns of the change's event up to `_replaces`, unless it has none.
    pub fn event(&self, template: &TableTemplate, replaces: Value) -> Option<Vec<Value>> {
        let row = self.row.as_ref()?;
        let mut event = Vec::with_capacity(row.len() + 2);
        if self.verb == Verb::Delete {
            // A deletion keeps only the key.
            event.resize(row.len(), Value::Null);
            for column in &template.table.definition.partition_by {
                event[*column] = row[*column].clone();
            }
            event.push(Value::Boolean(true));
        } else {
            event.extend_from_slice(row);
            event.push(Value::Null);
        }
        event.push(replaces);
        Some(event)
    }

    /// Returns the result of the statement.
    pub fn result(&self, template: &TableTemplate, frontier: Frontier) -> QueryResult {
        let tag = self.verb.tag(self.row.is_some().into());
        template.result(self.row.as_deref(), tag, Some(frontier))
    }
}
