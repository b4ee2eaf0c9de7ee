//! Execution of `COMMENT ON`.

use alluvium_core::comment::{Commented, Part};
use alluvium_core::meta::access::{Privilege, schema_key};
use alluvium_core::meta::{ObjectCommand, PUBLIC};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::comment::CommentTarget;
use alluvium_sql::parser::stream::index;
use alluvium_sql::parser::tag::CommandTag;

use super::indexes;
use crate::alter::constraints::{is_key_name, unknown_constraint};
use crate::context::{Context, QueryResult};

pub(super) async fn run(
    context: &Context,
    target: CommentTarget,
    text: String,
) -> Result<QueryResult, SqlError> {
    let (object, part) = match target {
        CommentTarget::Relation(written, part) => {
            (relation(context, context.search_path().find(&written)?, &part)?, part)
        }
        CommentTarget::Index(written) => {
            let (table, name) =
                indexes::find(context, &written).ok_or_else(|| indexes::unknown(&written))?;
            (relation(context, table, &Part::Whole)?, Part::Index(name))
        }
        CommentTarget::Sequence(written) => {
            let sequence = context.sequences().find(&written)?;
            context.sequences().check(&sequence, &[])?;
            (Commented::Id(sequence.id), Part::Whole)
        }
        CommentTarget::Schema(name) => {
            if name == PUBLIC {
                context.rights().on_cluster(Privilege::Admin)?;
            } else {
                context.check_schema(&name)?;
                context.check_owned(&schema_key(&name))?;
            }
            (Commented::Id(context.host.schemas().get(&name).copied().unwrap_or(0)), Part::Whole)
        }
    };
    context.host.change_object(ObjectCommand::Comment(object, part, text)).await?;
    Ok(QueryResult::done(CommandTag::Comment))
}

/// Checks that the caller owns a stream or view, and that it has the part.
fn relation(context: &Context, name: String, part: &Part) -> Result<Commented, SqlError> {
    context.check_owned(&name)?;
    let (streams, views) = context.host.catalogs();
    let stream = streams.get(&name);
    if stream.is_none() && !views.contains_key(&name) {
        return Err(SqlError::unknown_stream(&name, streams.keys().map(String::as_str)));
    }
    match (part, stream.map(|stream| &stream.definition)) {
        (Part::Column(column), Some(table)) => index(&table.schema, column).map(drop)?,
        (Part::Column(column), None) => {
            let found = context.compiled_view(&name)?.schema.index_of(column);
            found.map_err(|_| {
                SqlError::unknown_column(format!("column \"{column}\" does not exist"))
            })?;
        }
        (Part::Constraint(wanted), Some(table))
            if is_key_name(table, wanted)
                || table.schema.constraints().iter().any(|it| it.name == *wanted) => {}
        (Part::Constraint(wanted), _) => return Err(unknown_constraint(&name, wanted)),
        (Part::Whole | Part::Index(_), _) => {}
    }
    Ok(stream.map_or(Commented::View(name), |stream| Commented::Id(stream.id.0)))
}
