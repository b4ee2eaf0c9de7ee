//! `SHOW CREATE`, which returns the statements that create an object again, one in each row.
//!
//! No statement has a password, a secret's value, or the query string of a web address.

mod foreign;

use alluvium_core::foreign::ForeignKind;
use alluvium_core::meta::PUBLIC;
use alluvium_core::meta::access::{Policy, Privilege};
use alluvium_core::stream::Stream;
use alluvium_core::view::ViewDefinition;
use alluvium_formats::sql::ddl;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::show_create::ShownKind;
use alluvium_sql::parser::tag::CommandTag;

use crate::catalog::access_tables;
use crate::catalog::system::{Rows, text};
use crate::context::{Context, QueryResult};
use crate::views::query_text;

pub(super) fn run(
    context: &Context,
    kind: &ShownKind,
    name: &str,
) -> Result<QueryResult, SqlError> {
    let statements = match kind {
        ShownKind::Relation => match context.readable(name)? {
            Some(stream) => table(context, &stream),
            None => vec![relation(context, name)?],
        },
        ShownKind::Index => {
            let objects = context.objects();
            let index = objects.find(&ddl::table_name(name));
            vec![
                index
                    .and_then(|index| objects.index_statement(index))
                    .ok_or_else(|| unknown("index", name))?,
            ]
        }
        ShownKind::Sequence => {
            let objects = context.objects();
            let sequence =
                objects.find(&ddl::table_name(name)).and_then(|found| found.sequence.as_ref());
            vec![ddl::create_sequence(sequence.ok_or_else(|| unknown("sequence", name))?)]
        }
        ShownKind::Schema => {
            if name != PUBLIC {
                context.check_schema(name)?;
            }
            vec![format!("CREATE SCHEMA {}", ddl::name(name))]
        }
        ShownKind::Role => role(context, name)?,
        ShownKind::Policy(own) => {
            context.check_owned(name)?;
            let rights = context.rights();
            let found = rights.access().policies().get(&(name.to_owned(), own.clone()));
            vec![policy(own, name, found.ok_or_else(|| unknown("policy", own))?)?]
        }
        ShownKind::Foreign(kind @ ForeignKind::Function) => {
            foreign::named(context, *kind, &context.search_path().function(name))?
        }
        ShownKind::Foreign(kind) => foreign::named(context, *kind, name)?,
    };
    let rows = Rows::default().add("statement", text(statements.into_iter())).build()?;
    Ok(QueryResult::of(rows, CommandTag::ShowCreate))
}

/// Returns the statements for a stream or table, and for the sequences of its `SERIAL` columns.
fn table(context: &Context, stream: &Stream) -> Vec<String> {
    let sequences = context.host.sequences();
    let mut statements = vec![ddl::create_stream(&stream.definition)];
    for column in stream.definition.schema.own_columns() {
        if column.options.identity.is_none()
            && let Some(sequence) = sequences.of_column(stream.id, &column.name)
        {
            statements.insert(0, ddl::create_sequence(sequence));
            statements.push(format!(
                "ALTER SEQUENCE {} OWNED BY {}.{}",
                ddl::table_name(&sequence.name),
                ddl::table_name(&stream.definition.name),
                ddl::name(&column.name)
            ));
        }
    }
    statements
}

/// Returns the statement for a view or foreign table that the caller may read.
fn relation(context: &Context, name: &str) -> Result<String, SqlError> {
    if let Some(entry) = context.host.views().get(name) {
        let newest = &entry.next.as_ref().unwrap_or(&entry.current).definition;
        let query = query_text::for_path(newest, &context.search_path());
        return Ok(ddl::create_view(&ViewDefinition { query, ..newest.clone() }));
    }
    let catalog = context.host.foreign();
    match crate::foreign::table(&catalog, name) {
        Some(table) => Ok(foreign::table(&catalog, name, table)),
        None => {
            Err(SqlError::unknown_stream(name, context.host.catalog().keys().map(String::as_str)))
        }
    }
}

fn role(context: &Context, name: &str) -> Result<Vec<String>, SqlError> {
    let rights = context.rights();
    if !access_tables::shows(&rights, name) {
        rights.on_cluster(Privilege::Operate)?;
    }
    let role = rights.access().roles().get(name).ok_or_else(|| unknown("role", name))?;
    let name = ddl::name(name);
    let quotas = Vec::from_iter(
        role.quotas.iter().map(|(quota, most)| format!("{} = {most}", quota.name())),
    );
    let with =
        if quotas.is_empty() { String::new() } else { format!(" WITH ({})", quotas.join(", ")) };
    let create = format!("CREATE {} {name}{with}", if role.login { "USER" } else { "ROLE" });
    let grants = role.member_of.iter().map(|group| format!("GRANT {} TO {name}", ddl::name(group)));
    Ok([create].into_iter().chain(grants).collect())
}

fn policy(name: &str, table: &str, policy: &Policy) -> Result<String, SqlError> {
    let mut roles = Vec::from_iter(policy.roles.iter().map(|role| ddl::name(role)));
    roles.extend(policy.is_public().then(|| "PUBLIC".into()));
    if roles.is_empty() {
        // A statement without roles would apply to everyone.
        return Err(SqlError::invalid(format!(
            "all roles of policy \"{name}\" have been dropped; system.policies has its conditions"
        )));
    }
    let clauses = [
        Some(format!("CREATE POLICY {} ON {}", ddl::name(name), ddl::table_name(table))),
        policy.is_restrictive().then(|| "AS RESTRICTIVE".into()),
        policy.command().map(|command| format!("FOR {}", command.keyword())),
        Some(format!("TO {}", roles.join(", "))),
        policy.using().map(|condition| format!("USING ({condition})")),
        policy.check().map(|condition| format!("WITH CHECK ({condition})")),
    ];
    Ok(Vec::from_iter(clauses.into_iter().flatten()).join(" "))
}

fn unknown(kind: &str, name: &str) -> SqlError {
    SqlError::not_found(format!("{kind} \"{name}\" does not exist"))
}
