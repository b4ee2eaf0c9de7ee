//! `CREATE FUNCTION`, `DROP FUNCTION` and `ALTER FUNCTION`.
//!
//! The functions of one name are one object of the catalog, with one owner and the same grants.

use std::collections::BTreeMap;

use alluvium_core::foreign::{Definition, ForeignKind};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::{ForeignChange, split_table_name};
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::function::{Function, FunctionStatement, Signature};
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::tag::CommandTag;

use super::describe::plan_over_empty_tables;
use super::foreign::statements::change_foreign;
use crate::catalog::table_names::ident;
use crate::context::{Context, QueryResult};

/// The longest definition. With the name, it fits into a value of the catalog.
const TEXT_BYTES_MAX: usize = 16_000;
/// The most parameters, as in PostgreSQL. This also bounds the functions of one name.
const PARAMETERS_MAX: usize = 100;

pub(super) async fn run(
    context: &Context,
    statement: FunctionStatement,
) -> Result<QueryResult, SqlError> {
    let tag = match statement {
        FunctionStatement::Create { function, or_replace } => {
            create(context, function, or_replace).await?;
            CommandTag::Create("FUNCTION")
        }
        FunctionStatement::Drop { functions, if_exists } => {
            for (name, kept) in without(context, functions, if_exists)? {
                let change = if kept.is_empty() {
                    ForeignChange::Drop(ForeignKind::Function)
                } else {
                    ForeignChange::Replace(definition(&name, &kept))
                };
                change_foreign(context, name, change).await?;
            }
            CommandTag::Drop("FUNCTION")
        }
        FunctionStatement::SetOwner { name, owner } => {
            context.rights().on_cluster(Privilege::Admin)?;
            let table = ForeignKind::Function.key(&context.search_path().function(&name));
            super::catalog::set_owner(context, table, owner).await?;
            CommandTag::Alter("FUNCTION")
        }
    };
    Ok(QueryResult::done(tag))
}

async fn create(context: &Context, function: Function, or_replace: bool) -> Result<(), SqlError> {
    let name = context.search_path().place(&function.name)?;
    let mut all = context.functions(&name)?;
    let is_new = all.is_empty();
    if is_new {
        context.check_create_in(split_table_name(&name).0)?;
    } else {
        context.check_owned(&ForeignKind::Function.key(&name))?;
    }
    if let Some(index) =
        all.iter().position(|other| other.parameters.len() == function.parameters.len())
    {
        let former = all.remove(index);
        if former.types() != function.types() || former.returns != function.returns {
            return Err(SqlError::unsupported(format!(
                "function \"{name}\" exists with as many parameters and other types: drop it \
                 first, or choose another name"
            )));
        }
        if !or_replace {
            let reason = format!("function \"{name}\" exists already; use CREATE OR REPLACE");
            return Err(SqlError::already_exists(reason));
        }
    }
    check(context, split_table_name(&name).1, &function).await?;
    all.push(function);
    let definition = definition(&name, &all);
    change_foreign(
        context,
        name,
        if is_new { ForeignChange::Create(definition) } else { ForeignChange::Replace(definition) },
    )
    .await
}

/// Checks the name and the size of a function, and plans a call of it.
async fn check(context: &Context, name: &str, function: &Function) -> Result<(), SqlError> {
    if TEXT_BYTES_MAX < function.text.len() || PARAMETERS_MAX < function.parameters.len() {
        return Err(SqlError::invalid(format!(
            "a function has at most {TEXT_BYTES_MAX} bytes and {PARAMETERS_MAX} parameters; split it"
        )));
    }
    if context.is_built_in_function(name) {
        return Err(SqlError::already_exists(format!(
            "function \"{name}\" is built in; choose another name"
        )));
    }
    // A dump creates functions before the tables that they read.
    if context.settings.session.values().known("check_function_bodies") == "off" {
        return Ok(());
    }
    if let Statement::Read(read) =
        context.parse(&context.trial_call(function)?, Placeholders::NONE)?
    {
        let (state, plan) = plan_over_empty_tables(context, read).await?;
        context.resolve(&state, plan)?;
    }
    Ok(())
}

fn definition(name: &str, functions: &[Function]) -> Definition {
    let (schema, name) = split_table_name(name);
    let statement = |function: &Function| {
        format!("CREATE FUNCTION {}.{}{}", ident(schema), ident(name), function.text)
    };
    Definition::Function(functions.iter().map(statement).collect())
}

/// Returns the functions that stay under each name of which some are dropped.
fn without(
    context: &Context,
    dropped: Vec<Signature>,
    if_exists: bool,
) -> Result<BTreeMap<String, Vec<Function>>, SqlError> {
    let mut changed: BTreeMap<String, Vec<Function>> = BTreeMap::new();
    for Signature { name, types } in dropped {
        let name = context.search_path().function(&name);
        let mut kept = changed.get(&name).cloned().map_or_else(|| context.functions(&name), Ok)?;
        let count = kept.len();
        kept.retain(|function| types.as_ref().is_some_and(|types| function.types() != *types));
        match count - kept.len() {
            0 if if_exists => continue,
            0 => {
                let reason = format!("function \"{name}\" does not exist; see system.functions");
                return Err(SqlError::not_found(reason).with_state(SqlState::UndefinedFunction));
            }
            1 => context.check_owned(&ForeignKind::Function.key(&name))?,
            _ => {
                return Err(SqlError::invalid(format!(
                    "function name \"{name}\" is not unique; list the types of its parameters"
                )));
            }
        }
        changed.insert(name, kept);
    }
    Ok(changed)
}
