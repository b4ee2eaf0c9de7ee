//! The functions that look up objects in the catalog.
//!
//! A statement that calls one binds them to its [`Objects`]. In a view they find no object.

use std::hash::{Hash, Hasher};
use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

use alluvium_formats::postgres::types;
use alluvium_formats::sql::ddl;
use alluvium_functions::declaration::{Declaration, Subject};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::pg_oid_casts::{OBJECT_NAME, OBJECT_OID};
use alluvium_sql::pg_tables;
use alluvium_sql::walk::Walk;
use arrow::array::{Array, AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast::{Expr, Statement};

use super::objects::Objects;
use super::{constraints, dependencies, routines};

const COMMENT: &str = "The comment on an object.";
const SIGNATURE: &str = "A part of a function's signature, as SQL.";
const DEFINITION: &str = "The definition of an object, as SQL.";

/// Computes a result from arguments that are not null. Both are written as text.
type Find = fn(&Objects, &[&str]) -> Option<String>;

struct Lookup {
    declaration: Declaration,
    result: DataType,
    find: Find,
}

static LOOKUPS: [Lookup; 13] = [
    text("pg_get_functiondef", "(oid) → text", DEFINITION, routines::definition),
    text("pg_get_function_arguments", "(oid) → text", SIGNATURE, routines::arguments),
    text(
        "pg_get_function_identity_arguments",
        "(oid) → text",
        SIGNATURE,
        routines::identity_arguments,
    ),
    text("pg_get_function_result", "(oid) → text", SIGNATURE, routines::result),
    text("obj_description", "(oid [, catalog]) → text", COMMENT, object_comment),
    text("col_description", "(oid, number) → text", COMMENT, column_comment),
    text("pg_get_indexdef", "(oid [, column, pretty]) → text", DEFINITION, index_definition),
    text("pg_get_constraintdef", "(oid [, pretty]) → text", DEFINITION, constraint_definition),
    text("pg_get_viewdef", "(view) → text", DEFINITION, view_definition),
    Lookup {
        declaration: Declaration::public(
            Subject::CATALOG,
            "pg_table_is_visible",
            "(oid) → boolean",
            "Whether the relation can be named without its schema.",
        ),
        result: DataType::Boolean,
        find: |objects, given| Some(objects.is_visible(objects.find(given.first()?)?).to_string()),
    },
    Lookup {
        declaration: Declaration::public(
            Subject::CATALOG,
            "to_regclass",
            "(name)",
            "The OID of a relation, or null.",
        ),
        result: DataType::Int32,
        find: |objects, given| Some(oid(objects, "regclass", given.first()?)?.to_string()),
    },
    Lookup {
        declaration: Declaration::internal(OBJECT_OID),
        result: DataType::Int32,
        find: |objects, given| Some(oid(objects, given.first()?, given.get(1)?)?.to_string()),
    },
    Lookup {
        declaration: Declaration::internal(OBJECT_NAME),
        result: DataType::Utf8,
        find: object_name,
    },
];

const fn text(
    name: &'static str,
    signature: &'static str,
    description: &'static str,
    find: Find,
) -> Lookup {
    let declaration = Declaration::public(Subject::CATALOG, name, signature, description);
    Lookup { declaration, result: DataType::Utf8, find }
}

pub(super) fn declarations() -> impl Iterator<Item = Declaration> {
    LOOKUPS.iter().map(|lookup| lookup.declaration)
}

/// Returns true if a statement calls one of the functions.
pub(crate) fn are_called(statement: &Statement) -> bool {
    let search = statement.walk_exprs(|expr| {
        if let Expr::Function(call) = expr
            && let Some(called) = call.name.0.last().and_then(|part| part.as_ident())
            && declarations().any(|known| known.name.eq_ignore_ascii_case(&called.value))
        {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });
    search.is_break()
}

pub(crate) fn register(state: &mut SessionState, objects: Objects) -> Result<()> {
    let objects = Arc::new(objects);
    for index in 0..LOOKUPS.len() {
        let function = Function { index, objects: Arc::clone(&objects) };
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(function)))?;
    }
    Ok(())
}

#[derive(Debug)]
struct Function {
    index: usize,
    objects: Arc<Objects>,
}

impl PartialEq for Function {
    fn eq(&self, other: &Function) -> bool {
        self.index == other.index && Arc::ptr_eq(&self.objects, &other.objects)
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.index.hash(state);
    }
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        LOOKUPS[self.index].declaration.name
    }

    fn signature(&self) -> &Signature {
        static ANY: LazyLock<Signature> =
            LazyLock::new(|| Signature::variadic_any(Volatility::Stable));
        &ANY
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(LOOKUPS[self.index].result.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let lookup = &LOOKUPS[self.index];
        let mut columns = Vec::new();
        for argument in &call.args {
            columns.push(cast(&argument.to_array(call.number_rows)?, &DataType::Utf8)?);
        }
        let mut results = Vec::with_capacity(call.number_rows);
        for row in 0..call.number_rows {
            let given = columns
                .iter()
                .map(|texts| texts.is_valid(row).then(|| texts.as_string::<i32>().value(row)));
            let given: Option<Vec<&str>> = given.collect();
            let found = given.as_ref().and_then(|given| (lookup.find)(&self.objects, given));
            if let (None, OBJECT_OID | OBJECT_NAME, Some(["regclass", name])) =
                (&found, self.name(), given.as_deref())
                && !name.contains("information_schema")
            {
                return Err(SqlError::not_found(format!(
                    "relation \"{}\" does not exist",
                    name.replace('"', "")
                ))
                .into());
            }
            results.push(found);
        }
        Ok(ColumnarValue::Array(cast(&StringArray::from(results), &lookup.result)?))
    }
}

/// Casts a name, or the digits of an OID, to `regclass`, `regtype` or `regnamespace`.
fn oid(objects: &Objects, kind: &str, name: &str) -> Option<i32> {
    let unquoted = name.replace('"', "");
    name.parse().ok().or_else(|| match kind {
        "regtype" => types::by_name(name).map(u32::cast_signed),
        "regnamespace" => {
            Some(objects.namespaces.iter().find(|schema| schema.name == unquoted)?.oid)
        }
        _ => match pg_tables::oid(unquoted.trim_start_matches("pg_catalog.")) {
            0 => Some(objects.find(name)?.oid),
            built_in => Some(built_in),
        },
    })
}

fn object_name(objects: &Objects, given: &[&str]) -> Option<String> {
    let [kind, object] = given else { return None };
    let oid = oid(objects, kind, object)?;
    let built_in = || pg_tables::all().find(|table| table.1 == oid).map(|(name, _)| name.into());
    let name = match *kind {
        _ if oid == 0 => Some("-".into()),
        "regtype" => types::shown(oid.cast_unsigned(), None),
        "regnamespace" => objects
            .namespaces
            .iter()
            .find(|schema| schema.oid == oid)
            .map(|schema| ddl::name(&schema.name)),
        _ => objects.with_oid(oid).map(|relation| objects.shown(relation)).or_else(built_in),
    };
    Some(name.unwrap_or_else(|| oid.to_string()))
}

fn object_comment(objects: &Objects, given: &[&str]) -> Option<String> {
    let oid: i32 = given.first()?.parse().ok()?;
    let (address, comment) =
        dependencies::comments(objects).find(|(address, _)| address.oid == oid)?;
    given.get(1).is_none_or(|catalog| *catalog == address.catalog).then(|| comment.clone())
}

fn column_comment(objects: &Objects, given: &[&str]) -> Option<String> {
    let [table, number] = given else { return None };
    objects.find(table)?.columns.get(column_index(number)?)?.comment.clone()
}

fn index_definition(objects: &Objects, given: &[&str]) -> Option<String> {
    let index = objects.find(given.first()?)?;
    match given.get(1).and_then(|number| column_index(number)) {
        Some(column) => Some(ddl::name(&index.columns.get(column)?.name)),
        None => objects.index_statement(index),
    }
}

fn constraint_definition(objects: &Objects, given: &[&str]) -> Option<String> {
    let oid: i32 = given.first()?.parse().ok()?;
    let is_pretty = given.get(1).is_some_and(|flag| flag.starts_with('t'));
    Some(constraints::all(objects).find(|row| row.constraint.oid == oid)?.definition(is_pretty))
}

fn view_definition(objects: &Objects, given: &[&str]) -> Option<String> {
    let query = objects.find(given.first()?)?.query.as_ref()?;
    let may_end_in_comment = query.lines().next_back()?.contains("--");
    Some(format!(" {query}{};", if may_end_in_comment { "\n" } else { "" }))
}

fn column_index(number: &str) -> Option<usize> {
    number.parse::<usize>().ok()?.checked_sub(1)
}
