//! Completes a definition with what needs the catalog: the names of its constraints and sequences,
//! the targets of its foreign keys and defaults, and the indexes of its unique keys.

use std::ops::ControlFlow;

use alluvium_core::index::{INDEXES_MAX, IndexColumn, IndexDefinition};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::version::CONSTRAINTS;
use alluvium_core::meta::{NAME_BYTES_MAX, derived_name, split_table_name, table_name};
use alluvium_core::schema::constraint::{Constraint, ConstraintKind, ForeignKey};
use alluvium_core::schema::{ColumnType, Computed, StreamSchema};
use alluvium_core::sequence;
use alluvium_core::stream::StreamDefinition;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::names::folded;
use alluvium_sql::parser::name::name_in_text;
use alluvium_sql::parser::pg_calls::arguments;
use alluvium_sql::parser::stored_text;
use alluvium_sql::parser::stream::index;
use alluvium_sql::walk::Edit;
use datafusion::sql::sqlparser::ast::Expr;

use crate::alter::constraints::is_key_name;
use crate::alter::mentions;
use crate::computed::condition_columns;
use crate::context::Context;
use crate::sequences::functions::NEXTVAL;
use crate::statements::indexes;
use crate::statements::table::statements::parser;

/// Completes the parts that `before` does not have, and returns notices.
pub(crate) fn complete(
    context: &Context,
    definition: &mut StreamDefinition,
    before: Option<&StreamDefinition>,
) -> Result<Vec<String>, SqlError> {
    bind_defaults(context, &mut definition.schema, before)?;
    name_sequences(context, definition);
    if definition.schema.is_table() && before.is_none_or(|before| !before.schema.is_table()) {
        name_key(context, definition);
    }
    let mut notices = Vec::new();
    for (place, mut constraint) in definition.schema.constraints().to_vec().into_iter().enumerate()
    {
        if before.is_some_and(|before| before.schema.constraints().contains(&constraint)) {
            continue;
        }
        notices.extend(resolve(context, definition, &mut constraint)?);
        constraint.name = name_constraint(context, definition, place, &constraint)?;
        definition.schema.declarations_mut().constraints[place] = constraint;
    }
    add_indexes(&mut definition.schema)?;
    if context.host.cluster_version() < CONSTRAINTS {
        definition.schema.forget_spellings();
    }
    Ok(notices)
}

/// Gives each `nextval` in a new default the form by which the catalog knows it.
fn bind_defaults(
    context: &Context,
    schema: &mut StreamSchema,
    before: Option<&StreamDefinition>,
) -> Result<(), SqlError> {
    let known = before.map_or(&[][..], |before| before.schema.columns());
    for place in 0..schema.columns().len() {
        let Some(text) = schema.columns()[place].default_text() else { continue };
        if known.iter().any(|column| column.default_text() == Some(text))
            || !mentions(text, NEXTVAL)?
        {
            continue;
        }
        let bound = edited(text, &|part| {
            let Some(given) = arguments(part, NEXTVAL) else { return Ok(None) };
            let name = given.first().and_then(|name| literal_text(name)).ok_or_else(|| {
                SqlError::unsupported("nextval in a default takes the name of a sequence in quotes")
            })?;
            let sequence = context.sequences().find(&name_in_text(&name)?)?;
            context.sequences().check(&sequence, &[Privilege::Insert, Privilege::Update])?;
            Ok(Some(parser(&sequence::call(&sequence.name))?.parse_expr()?))
        })?;
        schema.options_mut(place).computed = Some(Computed::Default(bound));
    }
    Ok(())
}

fn literal_text(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Cast { expr, .. } | Expr::Nested(expr) => literal_text(expr),
        Expr::Value(literal) => literal.value.clone().into_string(),
        _ => None,
    }
}

/// Replaces the parts of an expression for which `edit` returns another.
fn edited(
    text: &str,
    edit: &dyn Fn(&Expr) -> Result<Option<Expr>, SqlError>,
) -> Result<String, SqlError> {
    let mut expr = stored_text::parse(text)?;
    let flow = expr.edit_exprs(|part| {
        match edit(part) {
            Ok(Some(other)) => *part = other,
            Ok(None) => {}
            Err(error) => return ControlFlow::Break(error),
        }
        ControlFlow::Continue(())
    });
    while let Expr::Nested(inner) = expr {
        expr = *inner;
    }
    flow.break_value().map_or_else(|| Ok(stored_text::print(expr)), Err)
}

/// Names the new sequences, and makes their columns draw from them.
fn name_sequences(context: &Context, definition: &mut StreamDefinition) {
    let (schema, table) = split_table_name(&definition.name);
    let existing = context.host.sequences();
    for mut new in std::mem::take(&mut definition.schema.declarations_mut().new_sequences) {
        let Some(column) = definition.schema.position(&new.column) else { continue };
        let is_taken = |name: &str| {
            let name = table_name(schema, name);
            let mut earlier = definition.schema.declarations().new_sequences.iter();
            context.is_present(&name)
                || existing.named(&name).is_some()
                || earlier.any(|it| it.name == name)
        };
        if new.name.is_empty() {
            let column = new.column.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
            new.name = derived_name(table, &[column], "seq", &is_taken);
        }
        new.name = table_name(schema, split_table_name(&new.name).1);
        definition.schema.options_mut(column).computed =
            Some(Computed::Default(sequence::call(&new.name)));
        definition.schema.declarations_mut().new_sequences.push(new);
    }
}

/// Stores the name of a new primary key, unless it is the derived one.
fn name_key(context: &Context, definition: &mut StreamDefinition) {
    let given = definition.schema.declarations_mut().key_name.take();
    let is_taken = |name: &str| is_index_of_other(context, &definition.name, name);
    let name = given.unwrap_or_else(|| {
        derived_name(split_table_name(&definition.name).1, &[], "pkey", &is_taken)
    });
    if name != definition.key_name() {
        definition.schema.declarations_mut().key_name = Some(name);
    }
}

fn is_index_of_other(context: &Context, table: &str, name: &str) -> bool {
    indexes::owners(context, split_table_name(table).0, name).iter().any(|owner| owner != table)
}

/// Checks the columns, the condition and the target of a constraint. Returns a notice.
fn resolve(
    context: &Context,
    definition: &StreamDefinition,
    constraint: &mut Constraint,
) -> Result<Option<String>, SqlError> {
    let schema = &definition.schema;
    for (place, name) in constraint.columns.iter().enumerate() {
        let column_type = &schema.columns()[index(schema, name)?].column_type;
        if constraint.columns[..place].contains(name) {
            return Err(SqlError::invalid(format!("the constraint names \"{name}\" twice")));
        }
        let is_float = matches!(column_type, ColumnType::Real | ColumnType::Double);
        if constraint.unique().is_some() && !column_type.can_be_key() && !is_float {
            return Err(SqlError::unsupported(format!(
                "column \"{name}\" is {column_type}, which cannot be unique: constrain a generated \
                 column with its text"
            )));
        }
    }
    let (_, table) = split_table_name(&definition.name);
    let unqualified = |part: &Expr| {
        let Expr::CompoundIdentifier(path) = part else { return Ok(None) };
        let is_own = path.len() == 2
            && folded(&path[0]) == table
            && schema.position(&folded(&path[1])).is_some();
        Ok(is_own.then(|| Expr::Identifier(path[1].clone())))
    };
    match &mut constraint.kind {
        ConstraintKind::Check(condition) => {
            *condition = edited(condition, &unqualified)?;
            constraint.columns = condition_columns(&context.base, condition, schema)?;
        }
        ConstraintKind::Unique(unique) => {
            unique.predicate =
                unique.predicate.as_ref().map(|text| edited(text, &unqualified)).transpose()?;
        }
        ConstraintKind::ForeignKey(key) => {
            return resolve_reference(context, definition, constraint.columns.len(), key);
        }
    }
    Ok(None)
}

fn resolve_reference(
    context: &Context,
    own: &StreamDefinition,
    width: usize,
    key: &mut ForeignKey,
) -> Result<Option<String>, SqlError> {
    let asks_enforcement = std::mem::take(&mut key.asks_enforcement);
    if asks_enforcement
        && context.settings.session.values().known("alluvium.foreign_keys") == "refuse"
    {
        return Err(SqlError::unsupported(
            "foreign keys are not enforced: add NOT ENFORCED, or accept all of them as such with \
             SET alluvium.foreign_keys = not_enforced",
        ));
    }
    let streams = context.host.catalog();
    let mut target = own;
    if key.table != own.name {
        context.check_read(&key.table)?;
        let unknown = || SqlError::unknown_stream(&key.table, streams.keys().map(String::as_str));
        target = &streams.get(&key.table).ok_or_else(unknown)?.definition;
    }
    if key.columns.is_empty() && target.schema.is_table() {
        key.columns.extend(
            target.partition_by.iter().map(|key| target.schema.columns()[*key].name.clone()),
        );
    }
    key.columns.iter().try_for_each(|name| index(&target.schema, name).map(drop))?;
    if key.columns.len() != width {
        let reason = format!("the foreign key must reference {width} columns of \"{}\"", key.table);
        return Err(SqlError::invalid(reason).with_state(SqlState::InvalidForeignKey));
    }
    Ok(asks_enforcement.then(|| {
        format!(
            "the foreign key to \"{}\" is recorded as NOT ENFORCED: it checks and deletes no row",
            key.table
        )
    }))
}

/// Returns the free name of the constraint at `place`.
fn name_constraint(
    context: &Context,
    definition: &StreamDefinition,
    place: usize,
    constraint: &Constraint,
) -> Result<String, SqlError> {
    let is_taken = |name: &str| {
        let mut all = definition.schema.constraints().iter().enumerate();
        all.any(|(other, known)| other != place && known.name == name)
            || is_key_name(definition, name)
            || constraint.unique().is_some() && is_index_of_other(context, &definition.name, name)
    };
    let Constraint { name, columns, kind, .. } = constraint;
    if name.is_empty() {
        let (columns, label) = match kind {
            ConstraintKind::Unique(_) => (columns.as_slice(), "key"),
            ConstraintKind::Check(_) if columns.len() == 1 => (columns.as_slice(), "check"),
            ConstraintKind::Check(_) => (&[][..], "check"),
            ConstraintKind::ForeignKey(_) => (columns.as_slice(), "fkey"),
        };
        let (schema, table) = split_table_name(&definition.name);
        let is_used = |name: &str| {
            let mut own = definition.schema.table().into_iter().flat_map(|table| &table.indexes);
            is_taken(name)
                || own.any(|index| index.name == name)
                || context.is_present(&table_name(schema, name))
        };
        return Ok(derived_name(table, columns, label, &is_used));
    }
    if 4 * NAME_BYTES_MAX < name.len() {
        return Err(SqlError::invalid(format!("the name \"{name}\" is too long for a constraint")));
    }
    if is_taken(name) {
        let error =
            SqlError::already_exists(format!("constraint or index \"{name}\" exists already"));
        return Err(if constraint.unique().is_some() {
            error
        } else {
            error.with_state(SqlState::DuplicateObject)
        });
    }
    Ok(name.clone())
}

/// Gives each unique constraint of a table its index.
fn add_indexes(schema: &mut StreamSchema) -> Result<(), SqlError> {
    let Some(mut table) = schema.table().cloned() else { return Ok(()) };
    for Constraint { name, columns, .. } in schema.uniques() {
        match table.indexes.iter().find(|index| index.name == *name) {
            Some(index) if index.columns.iter().map(|column| &column.name).eq(columns) => {}
            Some(_) => {
                return Err(SqlError::already_exists(format!("index \"{name}\" exists already")));
            }
            None if INDEXES_MAX <= table.indexes.len() => {
                return Err(SqlError::invalid(format!(
                    "a table can have {INDEXES_MAX} indexes and unique constraints; drop one"
                )));
            }
            None => {
                let ascending = |name: &String| IndexColumn {
                    name: name.clone(),
                    descending: false,
                    nulls_first: false,
                };
                let columns = columns.iter().map(ascending).collect();
                table.indexes.push(IndexDefinition { name: name.clone(), columns });
            }
        }
    }
    *schema = schema.clone().with_table(Some(table))?;
    Ok(())
}
