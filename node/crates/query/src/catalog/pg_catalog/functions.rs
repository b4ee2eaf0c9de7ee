//! The functions of `pg_catalog` that need no [object](super::lookups). Many return a constant.

use std::sync::Arc;

use alluvium_core::routing;
use alluvium_formats::postgres::types;
use alluvium_formats::sql::dialect::Sql;
use alluvium_functions::declaration::{Declaration, Subject};
use alluvium_sql::names::{CATALOG, folded};
use arrow::array::{
    ArrayRef, AsArray, BooleanArray, Int32Array, Int64Array, ListArray, ListBuilder, StringArray,
    StringBuilder,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type};
use datafusion::common::exec_err;
use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature,
    Volatility,
};
use datafusion::sql::sqlparser::parser::Parser;

use super::lookups;
use super::objects::Objects;
use super::tables::USER;

const ALWAYS_NULL: &str = "Always null. For tools that read PostgreSQL's catalog.";
const ALWAYS_TRUE: &str = "Always true. For tools that read PostgreSQL's catalog.";
const ALWAYS_FALSE: &str = "Always false. For tools that read PostgreSQL's catalog.";
const ALWAYS_ZERO: &str = "Always zero. For tools that read PostgreSQL's catalog.";

const FUNCTIONS: &[(Declaration, Behavior)] = &[
    // A session replaces the next four.
    (
        Declaration::public(Subject::CATALOG, "current_role", " → text", "The role in effect."),
        Behavior::Text(Some(USER)),
    ),
    (
        Declaration::public(Subject::CATALOG, "current_user", " → text", "The role in effect."),
        Behavior::Text(Some(USER)),
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "session_user",
            " → text",
            "The user of the session.",
        ),
        Behavior::Text(Some(USER)),
    ),
    (
        Declaration::public(Subject::CATALOG, "user", " → text", "The role in effect."),
        Behavior::Text(Some(USER)),
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "pg_get_userbyid",
            "(oid) → text",
            "The same owner's name for every OID.",
        ),
        Behavior::Text(Some(USER)),
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "current_catalog",
            " → text",
            "The name of the database.",
        ),
        Behavior::Text(Some(CATALOG)),
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "current_database",
            "() → text",
            "The name of the database.",
        ),
        Behavior::Text(Some(CATALOG)),
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "current_schema",
            "() → text",
            "The first schema of the search path.",
        ),
        Behavior::Text(Some("public")),
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "version",
            "() → text",
            "The versions of Alluvium and of the PostgreSQL that it follows.",
        ),
        Behavior::Text(Some(VERSION)),
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "pg_encoding_to_char",
            "(encoding) → text",
            "Always `UTF8`.",
        ),
        Behavior::Text(Some("UTF8")),
    ),
    (constant("acldefault", ALWAYS_NULL), Behavior::Text(None)),
    (constant("shobj_description", ALWAYS_NULL), Behavior::Text(None)),
    (
        Declaration::public(
            Subject::CATALOG,
            "pg_get_expr",
            "(expression, oid) → text",
            "An expression from the catalog, as SQL.",
        ),
        Behavior::Expression,
    ),
    (constant("pg_get_ruledef", ALWAYS_NULL), Behavior::Text(None)),
    (constant("pg_get_triggerdef", ALWAYS_NULL), Behavior::Text(None)),
    (constant("pg_get_partkeydef", ALWAYS_NULL), Behavior::Text(None)),
    (constant("pg_get_statisticsobjdef_columns", ALWAYS_NULL), Behavior::Text(None)),
    (constant("pg_get_function_sqlbody", ALWAYS_NULL), Behavior::Text(None)),
    (constant("pg_tablespace_location", ALWAYS_NULL), Behavior::Text(None)),
    (constant("pg_is_in_recovery", ALWAYS_FALSE), Behavior::Flag(false)),
    (constant("pg_is_other_temp_schema", ALWAYS_FALSE), Behavior::Flag(false)),
    (constant("pg_relation_is_publishable", ALWAYS_FALSE), Behavior::Flag(false)),
    (constant("pg_type_is_visible", ALWAYS_TRUE), Behavior::Flag(true)),
    (constant("pg_function_is_visible", ALWAYS_TRUE), Behavior::Flag(true)),
    (constant("has_database_privilege", ALWAYS_TRUE), Behavior::Flag(true)),
    (constant("has_schema_privilege", ALWAYS_TRUE), Behavior::Flag(true)),
    (constant("has_table_privilege", ALWAYS_TRUE), Behavior::Flag(true)),
    (constant("has_column_privilege", ALWAYS_TRUE), Behavior::Flag(true)),
    (constant("has_function_privilege", ALWAYS_TRUE), Behavior::Flag(true)),
    (constant("pg_has_role", ALWAYS_TRUE), Behavior::Flag(true)),
    (constant("pg_my_temp_schema", ALWAYS_ZERO), Behavior::Number(Some(0))),
    (constant("pg_backend_pid", ALWAYS_ZERO), Behavior::Number(Some(0))),
    (constant("pg_relation_size", ALWAYS_NULL), Behavior::Number(None)),
    (constant("pg_total_relation_size", ALWAYS_NULL), Behavior::Number(None)),
    (constant("pg_table_size", ALWAYS_NULL), Behavior::Number(None)),
    (constant("pg_indexes_size", ALWAYS_NULL), Behavior::Number(None)),
    (constant("pg_database_size", ALWAYS_NULL), Behavior::Number(None)),
    (
        Declaration::public(
            Subject::CATALOG,
            "pg_size_pretty",
            "(bytes) → text",
            "A size with a unit.",
        ),
        Behavior::PrettySize,
    ),
    (constant("pg_stat_get_numscans", ALWAYS_NULL), Behavior::Number(None)),
    (
        Declaration::public(
            Subject::ARRAYS,
            "array_upper",
            "(array, 1) → integer",
            "The last index, or null if the array is empty.",
        ),
        Behavior::LastIndex,
    ),
    (
        Declaration::public(
            Subject::TEXT,
            "parse_ident",
            "(text) → text[]",
            "The parts of a qualified name.",
        ),
        Behavior::NameParts,
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "pg_typeof",
            "(value) → text",
            "The name of a value's type.",
        ),
        Behavior::TypeOf,
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "hashtext",
            "(text) → integer",
            "A hash, as for the key of an advisory lock. It differs from PostgreSQL's.",
        ),
        Behavior::Hash,
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "format_type",
            "(oid, modifier) → text",
            "The name of a type.",
        ),
        Behavior::TypeName,
    ),
    (
        Declaration::public(Subject::CATALOG, "to_regtype", "(name)", "The OID of a type."),
        Behavior::TypeOid,
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "current_schemas",
            "(with_implicit) → text[]",
            "The search path.",
        ),
        Behavior::Schemas,
    ),
    (
        Declaration::public(
            Subject::CATALOG,
            "current_setting",
            "(name) → text",
            "The value of a setting, or null if there is no such setting.",
        ),
        Behavior::Setting,
    ),
    // The dialect replaces this one, except in views of the original dialect.
    (Declaration::internal("quote_ident"), Behavior::QuotedName),
];

/// Declares a function that ignores its arguments.
const fn constant(name: &'static str, description: &'static str) -> Declaration {
    Declaration::public(Subject::CATALOG, name, "(…)", description)
}

/// Returns the declarations of the functions.
pub(crate) fn declarations() -> impl Iterator<Item = Declaration> {
    FUNCTIONS.iter().map(|(declaration, _)| *declaration).chain(lookups::declarations())
}

/// Registers the functions, replacing DataFusion's `version`.
pub(crate) fn register(state: &mut SessionState) -> Result<()> {
    for &(declaration, behavior) in FUNCTIONS {
        let signature = Signature::one_of(
            vec![TypeSignature::Nullary, TypeSignature::VariadicAny],
            Volatility::Stable,
        );
        let function = Function { name: declaration.name, behavior, signature };
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(function)))?;
    }
    lookups::register(state, Objects::default())
}

const VERSION: &str = concat!("PostgreSQL 15.0 (Alluvium ", env!("CARGO_PKG_VERSION"), ")");

#[derive(Debug, PartialEq, Eq, Hash)]
struct Function {
    name: &'static str,
    behavior: Behavior,
    signature: Signature,
}

/// The behavior of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Behavior {
    /// Returns a constant text.
    Text(Option<&'static str>),
    /// Returns a stored expression, which is already SQL text.
    Expression,
    /// Returns a constant boolean.
    Flag(bool),
    /// Returns a constant integer.
    Number(Option<i32>),
    /// Names the type of its argument.
    TypeOf,
    /// Hashes a text.
    Hash,
    /// Formats a type, given its OID and modifier.
    TypeName,
    /// Looks up a type's OID by name.
    TypeOid,
    /// Returns the search path.
    Schemas,
    /// Returns a session setting.
    Setting,
    /// Quotes an identifier if necessary.
    QuotedName,
    /// Formats a number of bytes with a unit.
    PrettySize,
    /// Splits a qualified name into normalized identifiers.
    NameParts,
    /// Returns the index of a list's last element, or null for an empty list.
    LastIndex,
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(match self.behavior {
            Behavior::Text(_)
            | Behavior::Expression
            | Behavior::TypeName
            | Behavior::TypeOf
            | Behavior::Setting
            | Behavior::PrettySize
            | Behavior::QuotedName => DataType::Utf8,
            Behavior::Flag(_) => DataType::Boolean,
            Behavior::Number(_) | Behavior::TypeOid | Behavior::Hash => DataType::Int32,
            Behavior::LastIndex => DataType::Int64,
            Behavior::Schemas | Behavior::NameParts => DataType::List(schema_field()),
        })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if let (Behavior::TypeOf, [field]) = (self.behavior, &args.arg_fields[..]) {
            let name = types::shown(types::pg_type(field).oid, None);
            return Ok(ColumnarValue::Scalar(name.as_deref().into()));
        }
        let row_count = args.number_rows;
        let is_scalar = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        // If all arguments are scalars, compute a single row.
        let row_count = if is_scalar { 1 } else { row_count };
        let args = args.args.iter().map(|arg| arg.to_array(row_count));
        let values = self.behavior.evaluate(&args.collect::<Result<Vec<_>>>()?, row_count)?;
        if is_scalar {
            let one = datafusion::common::ScalarValue::try_from_array(&values, 0)?;
            return Ok(ColumnarValue::Scalar(one));
        }
        Ok(ColumnarValue::Array(values))
    }
}

impl Behavior {
    fn evaluate(self, args: &[ArrayRef], row_count: usize) -> Result<ArrayRef> {
        let texts = |index: usize| match args.get(index) {
            Some(arg) => cast(arg, &DataType::Utf8),
            None => Ok(arrow::array::new_null_array(&DataType::Utf8, row_count)),
        };
        Ok(match self {
            Behavior::Text(text) => Arc::new(StringArray::from(vec![text; row_count])),
            Behavior::Expression => texts(0)?,
            Behavior::Flag(flag) => Arc::new(BooleanArray::from(vec![flag; row_count])),
            Behavior::Number(number) => Arc::new(Int32Array::from(vec![number; row_count])),
            Behavior::TypeOf => return exec_err!("pg_typeof takes one argument"),
            Behavior::Hash => {
                let hash = |text: &str| {
                    i32::try_from(routing::hash(text.as_bytes()) >> 33).expect("31 bits remain")
                };
                let texts = texts(0)?;
                Arc::new(Int32Array::from_iter(
                    texts.as_string::<i32>().iter().map(|text| text.map(hash)),
                ))
            }
            Behavior::TypeName => {
                let (oids, modifiers) =
                    (numbers(args, 0, row_count)?, numbers(args, 1, row_count)?);
                let names = oids.iter().zip(modifiers.iter()).map(|(oid, modifier)| {
                    let oid = u32::try_from(oid?).unwrap_or(0);
                    Some(types::shown(oid, modifier).unwrap_or_else(|| "???".into()))
                });
                Arc::new(names.collect::<StringArray>())
            }
            Behavior::TypeOid => {
                let names = texts(0)?;
                let oids = names
                    .as_string::<i32>()
                    .iter()
                    .map(|name| types::by_name(name?).and_then(|oid| i32::try_from(oid).ok()));
                Arc::new(oids.collect::<Int32Array>())
            }
            Behavior::NameParts => {
                let mut lists = ListBuilder::new(StringBuilder::new());
                for name in texts(0)?.as_string::<i32>() {
                    let parts = name.map(name_parts).transpose()?;
                    lists.append_option(parts.map(|parts| parts.into_iter().map(Some)));
                }
                Arc::new(lists.finish())
            }
            Behavior::LastIndex => last_indexes(args, row_count)?,
            Behavior::PrettySize => pretty_sizes(args)?,
            Behavior::Schemas => schemas(args, row_count)?,
            Behavior::Setting => {
                let names = texts(0)?;
                let settings = names.as_string::<i32>().iter().map(|name| match name? {
                    "server_version" => Some(super::SERVER_VERSION),
                    "server_version_num" => Some("150000"),
                    "search_path" => Some("\"$user\", public"),
                    "TimeZone" | "timezone" => Some("UTC"),
                    _ => None,
                });
                Arc::new(settings.collect::<StringArray>())
            }
            Behavior::QuotedName => {
                let names = texts(0)?;
                let quoted = names.as_string::<i32>().iter().map(|name| name.map(quoted));
                Arc::new(quoted.collect::<StringArray>())
            }
        })
    }
}

fn numbers(args: &[ArrayRef], index: usize, row_count: usize) -> Result<Int32Array> {
    let Some(arg) = args.get(index) else {
        return Ok(Int32Array::new_null(row_count));
    };
    Ok(cast(arg, &DataType::Int32)?.as_primitive::<Int32Type>().clone())
}

fn schema_field() -> Arc<Field> {
    Arc::new(Field::new_list_field(DataType::Utf8, true))
}

/// Returns `{pg_catalog,public}` if implicit schemas are requested, and `{public}` otherwise.
fn schemas(args: &[ArrayRef], row_count: usize) -> Result<ArrayRef> {
    let implied = match args.first() {
        Some(arg) => cast(arg, &DataType::Boolean)?.as_boolean().clone(),
        None => BooleanArray::from(vec![false; row_count]),
    };
    let mut names = Vec::new();
    let mut lengths = Vec::with_capacity(row_count);
    for implied in implied.iter() {
        let some: &[&str] = match implied {
            Some(true) => &["pg_catalog", "public"],
            Some(false) | None => &["public"],
        };
        names.extend_from_slice(some);
        lengths.push(some.len());
    }
    let offsets = OffsetBuffer::from_lengths(lengths);
    let values: ArrayRef = Arc::new(StringArray::from(names));
    Ok(Arc::new(ListArray::try_new(schema_field(), offsets, values, None)?))
}

fn last_indexes(args: &[ArrayRef], row_count: usize) -> Result<ArrayRef> {
    let is_first = numbers(args, 1, row_count)?.iter().all(|dimension| dimension == Some(1));
    let Some(lists) = args.first().and_then(|it| it.as_list_opt::<i32>()).filter(|_| is_first)
    else {
        return exec_err!(
            "array_upper supports only a list and dimension 1; use array_length for other \
             dimensions"
        );
    };
    let lengths = lists.iter().map(|list| i64::try_from(list?.len()).ok().filter(|it| *it != 0));
    Ok(Arc::new(lengths.collect::<Int64Array>()))
}

/// Formats sizes in the smallest unit that keeps the number below 10,240.
fn pretty_sizes(args: &[ArrayRef]) -> Result<ArrayRef> {
    let [sizes] = args else { return exec_err!("pg_size_pretty takes one number of bytes") };
    let pretty = |bytes: i64| {
        let in_unit =
            |shift: usize| (u128::from(bytes.unsigned_abs()) * 2 + (1 << shift)) >> (shift + 1);
        let units = ["bytes", "kB", "MB", "GB", "TB", "PB"].into_iter().zip((0..).step_by(10));
        let mut sizes = units.map(|(unit, shift)| (in_unit(shift), unit));
        let (size, unit) = sizes.find(|(size, _)| *size < 10_240)?;
        Some(format!("{}{size} {unit}", if bytes < 0 { "-" } else { "" }))
    };
    let sizes = cast(sizes, &DataType::Int64)?;
    let sizes = sizes.as_primitive::<Int64Type>().iter().map(|bytes| pretty(bytes?));
    Ok(Arc::new(sizes.collect::<StringArray>()))
}

fn name_parts(name: &str) -> Result<Vec<String>> {
    match Parser::new(&Sql).try_with_sql(name).and_then(|mut it| it.parse_multipart_identifier()) {
        Ok(parts) => Ok(parts.iter().map(folded).collect()),
        Err(_) => exec_err!("\"{name}\" is not a valid identifier"),
    }
}

fn quoted(name: &str) -> String {
    let is_plain = !name.is_empty()
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
        && !name.starts_with(|c: char| c.is_ascii_digit());
    if is_plain { name.into() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}
