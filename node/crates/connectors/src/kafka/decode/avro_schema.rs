//! Parses Avro schemas: <https://avro.apache.org/docs/1.12.0/specification/>.
//!
//! No library serves here. `arrow-avro` refuses recursive records, which Arrow cannot represent.
//! `apache-avro` 0.23 drops the attributes of primitive types, and `connect.name` on a `long` is
//! the only place where Debezium gives the unit of a time. Using it would still take this parser,
//! and a walk over its values that is as long as [`super::avro_value`].

use std::collections::HashMap;
use std::sync::Arc;

use serde_json::Value;

use super::logical::Logical;

/// The longest full name of a type. Each nested type repeats the namespace.
const NAME_BYTES_MAX: usize = 1_024;

/// A schema, with those that it refers to.
#[derive(Debug, Default)]
pub(super) struct AvroSchema {
    pub root: Type,
    /// The records, enums and fixed types.
    pub named: Vec<Type>,
    /// The index in `named` of each full name.
    indexes: HashMap<String, usize>,
}

/// An Avro type.
#[derive(Debug, Default)]
pub(super) enum Type {
    #[default]
    Null,
    Boolean,
    /// `int` or `long`, which are encoded alike.
    Long,
    Float,
    Double,
    Bytes,
    String,
    Fixed(usize),
    Enum(Vec<Arc<str>>),
    Array(Box<Type>),
    Map(Box<Type>),
    Union(Vec<Type>),
    Record(Vec<(Arc<str>, Type)>),
    /// The type with this index in [`AvroSchema::named`].
    Named(usize),
    Logical(Logical, Box<Type>),
}

impl AvroSchema {
    /// Parses schemas, each of which may use the names of those before. The last one is the root.
    pub fn parse<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<AvroSchema, String> {
        let mut schema = AvroSchema::default();
        for text in texts {
            let json = serde_json::from_str(text).map_err(|error| error.to_string())?;
            schema.root = schema.type_of(&json, "")?;
        }
        Ok(schema)
    }

    fn type_of(&mut self, json: &Value, namespace: &str) -> Result<Type, String> {
        let plain = match (json, json["type"].as_str()) {
            (Value::String(name), _) => self.find(name, namespace)?,
            (Value::Array(branches), _) => {
                let branches = branches.iter().map(|branch| self.type_of(branch, namespace));
                Type::Union(branches.collect::<Result<_, _>>()?)
            }
            (_, Some("record" | "error" | "enum" | "fixed")) => {
                return self.define(json, namespace);
            }
            (_, Some("array")) => Type::Array(self.type_of(&json["items"], namespace)?.into()),
            (_, Some("map")) => Type::Map(self.type_of(&json["values"], namespace)?.into()),
            (Value::Object(_), _) => self.type_of(&json["type"], namespace)?,
            _ => return Err("a type is missing".into()),
        };
        Ok(annotated(plain, json))
    }

    fn find(&self, name: &str, namespace: &str) -> Result<Type, String> {
        Ok(match name {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" | "long" => Type::Long,
            "float" => Type::Float,
            "double" => Type::Double,
            "bytes" => Type::Bytes,
            "string" => Type::String,
            _ => {
                let index =
                    self.indexes.get(&full_name(name, namespace)).or(self.indexes.get(name));
                Type::Named(*index.ok_or_else(|| format!("the type {name} is not defined"))?)
            }
        })
    }

    fn define(&mut self, json: &Value, enclosing: &str) -> Result<Type, String> {
        let name =
            full_name(&text(&json["name"])?, json["namespace"].as_str().unwrap_or(enclosing));
        if NAME_BYTES_MAX < name.len() {
            return Err(format!("the name of a type has more than {NAME_BYTES_MAX} bytes"));
        }
        let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        let list = |key| json[key].as_array().ok_or_else(|| format!("{name} has no {key}"));

        // The name is known before the fields, which may refer to it.
        let index = self.named.len();
        self.named.push(Type::Null);
        self.indexes.insert(name.clone(), index);

        let plain = match json["type"].as_str() {
            Some("enum") => {
                Type::Enum(list("symbols")?.iter().map(text).collect::<Result<_, _>>()?)
            }
            Some("fixed") => {
                Type::Fixed(json["size"].as_u64().ok_or("a size is missing")? as usize)
            }
            _ => {
                let mut fields = Vec::new();
                for field in list("fields")? {
                    fields.push((text(&field["name"])?, self.type_of(&field["type"], namespace)?));
                }
                Type::Record(fields)
            }
        };
        self.named[index] = annotated(plain, json);
        Ok(Type::Named(index))
    }
}

/// Adds the logical type that Avro or Kafka Connect names in a type's attributes.
fn annotated(plain: Type, json: &Value) -> Type {
    let scale = &json["scale"];
    let scale = scale.as_i64().or_else(|| scale.as_str()?.parse().ok()).unwrap_or(0);
    let of_avro = json["logicalType"].as_str().and_then(|name| Logical::of_avro(name, scale));
    let of_connect =
        || Logical::of_connect(json["connect.name"].as_str()?, &json["connect.parameters"]);
    match of_avro.or_else(of_connect) {
        // No logical type changes a string, and a decimal must not take it for base64.
        Some(logical) if !matches!(plain, Type::String) => Type::Logical(logical, plain.into()),
        _ => plain,
    }
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        return name.to_owned();
    }
    format!("{namespace}.{name}")
}

fn text(json: &Value) -> Result<Arc<str>, String> {
    Ok(json.as_str().ok_or("a name is missing")?.into())
}
