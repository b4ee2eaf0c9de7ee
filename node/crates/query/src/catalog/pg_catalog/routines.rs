//! `pg_proc`, which lists the functions that users have created.

use alluvium_core::meta::split_table_name;
use alluvium_core::schema::ColumnType;
use alluvium_formats::postgres::types;
use alluvium_formats::sql::ddl;
use alluvium_sql::parser::function::{Function, Returns};

use super::objects::Objects;
use super::values::{Built, Table};

/// The OID of the type `record`.
const RECORD: u32 = 2_249;

pub(super) fn pg_proc(objects: &Objects) -> Built {
    let type_oid = |column_type: &ColumnType| i16::try_from(types::oid_of(column_type)).ok();
    Table::of(&objects.functions)
        .int("oid", |(oid, _)| *oid)
        .text("proname", |(_, function)| split_table_name(&function.name).1)
        .int("pronamespace", |(_, function)| objects.namespace_of(&function.name))
        .constants("proowner:o=10 prolang:o=14 prokind:t=f proisagg:b=f")
        .flag("proretset", |(_, function)| !matches!(function.returns, Returns::Value(_)))
        .short("pronargs", |(_, function)| function.parameters.len())
        .int("prorettype", |(_, function)| match &function.returns {
            Returns::Value(value) | Returns::Values(value) => types::oid_of(value).cast_signed(),
            Returns::Table(_) | Returns::RowsOf(_) => RECORD.cast_signed(),
        })
        .shorts("proargtypes", |(_, function)| function.types().iter().map(type_oid).collect())
        .constants("proargnames:T")
        .text("prosrc", |(_, function)| &function.body)
        .flag("proisstrict", |(_, function)| function.is_strict)
        .constants(
            "probin:t provolatile:t=v prosecdef:b=f proleakproof:b=f proparallel:t=u proconfig:T \
             procost:r=100 prorows:r=0 protrftypes:O prosupport:t=- proacl:T proargmodes:T \
             proallargtypes:O",
        )
        .finish()
}

pub(super) fn pg_language() -> Built {
    Table::of([()])
        .constants(
            "oid:o=14 lanname:t=sql lanowner:o=10 lanispl:b=f lanpltrusted:b=t lanplcallfoid:o=0 \
             laninline:o=0 lanvalidator:o=0 lanacl:T",
        )
        .finish()
}

pub(super) fn definition(objects: &Objects, given: &[&str]) -> Option<String> {
    let function = find(objects, given)?;
    Some(format!("CREATE OR REPLACE FUNCTION {}{}", ddl::qualified(&function.name), function.text))
}

pub(super) fn arguments(objects: &Objects, given: &[&str]) -> Option<String> {
    let parameters = find(objects, given)?.parameters.iter().map(|parameter| {
        let default = parameter.default.as_ref().map(|default| format!(" DEFAULT {default}"));
        declaration(parameter.name.as_deref(), &parameter.column_type)
            + &default.unwrap_or_default()
    });
    Some(Vec::from_iter(parameters).join(", "))
}

pub(super) fn identity_arguments(objects: &Objects, given: &[&str]) -> Option<String> {
    let parameters = find(objects, given)?.parameters.iter();
    let parameters =
        parameters.map(|parameter| declaration(parameter.name.as_deref(), &parameter.column_type));
    Some(Vec::from_iter(parameters).join(", "))
}

pub(super) fn result(objects: &Objects, given: &[&str]) -> Option<String> {
    Some(match &find(objects, given)?.returns {
        Returns::Value(value) => declaration(None, value),
        Returns::Values(value) => format!("SETOF {}", declaration(None, value)),
        Returns::RowsOf(table) => format!("SETOF {}", ddl::table_name(table)),
        Returns::Table(columns) => {
            let columns = columns.iter().map(|(name, value)| declaration(Some(name), value));
            format!("TABLE({})", Vec::from_iter(columns).join(", "))
        }
    })
}

fn find<'a>(objects: &'a Objects, given: &[&str]) -> Option<&'a Function> {
    objects.functions.get(&given.first()?.parse::<i32>().ok()?)
}

fn declaration(name: Option<&str>, column_type: &ColumnType) -> String {
    let parts =
        name.map(ddl::name).into_iter().chain(types::shown(types::oid_of(column_type), None));
    Vec::from_iter(parts).join(" ")
}
