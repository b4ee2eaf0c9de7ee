//! Converts a view's groups into rows, and a client's key values into encoded keys.
//!
//! [`ViewGroups`] is built once for each generation of a view, so a request needs no planning.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io::Cursor;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::schema::{Column, StreamSchema};
use alluvium_core::stream::Stream;
use alluvium_dataflow::routing::Key;
use alluvium_formats::columns::{column_type_of_field, log_schema};
use alluvium_formats::rows::{InvalidRows, decode_ipc, decode_json};
use alluvium_views::fold::{Definition, DefinitionError, Evaluate, EvaluateError, KeyRange, Keys};
use alluvium_views::group::KeyCodec;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions};
use arrow::compute::{CastOptions, cast_with_options, filter_record_batch, prep_null_mask_filter};
use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use arrow::ipc::reader::StreamReader;
use bytes::Bytes;
use serde::de::IgnoredAny;

/// The maximum number of full keys in one lookup. That is about a hundred screens of rows and well
/// under a second of work.
pub const KEYS_MAX: usize = 10_000;

/// The maximum number of rows in one lookup result.
pub const ROWS_MAX: usize = 100_000;

/// A prepared view whose finishing step computes each row from a single group.
#[derive(Debug)]
pub struct ViewGroups {
    /// The view's generation.
    pub id: ViewId,
    /// The view's name.
    pub name: String,
    /// The source stream.
    pub stream: Arc<Stream>,
    /// The aggregation that is maintained.
    pub definition: Arc<Definition>,
    /// The view's columns.
    pub schema: SchemaRef,
    /// For each column of the view, the index of the key column that it exposes unchanged, if any.
    pub shows: Vec<Option<usize>>,
    finish: Arc<dyn Finish>,
    keys: Vec<KeyPart>,
    codec: KeyCodec,
    /// The schemas for decoding key prefixes, indexed by the length of the prefix.
    key_schemas: Vec<Option<KeySchema>>,
}

/// The finishing step of a view that computes each row from a single group.
pub trait Finish: Send + Sync + Debug {
    /// Returns the rows for `groups` in order, omitting groups that the view filters out.
    ///
    /// # Errors
    /// If an expression fails.
    fn rows(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError>;
}

/// One column of a key.
#[derive(Debug)]
struct KeyPart {
    /// The column's name in the view. `None` if the view omits it.
    name: Option<String>,
    /// The column's index in the view.
    shown: Option<usize>,
    field: FieldRef,
    /// The column's index among the group columns.
    group: usize,
}

#[derive(Debug)]
struct KeySchema {
    schema: StreamSchema,
    log: SchemaRef,
}

/// Lookup keys as the client sent them.
#[derive(Clone, Debug)]
pub enum RawKeys {
    /// A sequence of JSON objects.
    Json(Bytes),
    /// An Arrow IPC stream.
    ArrowIpc(Bytes),
}

/// Decoded keys, ready for a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadKeys {
    /// The groups to read.
    pub keys: Keys,
    /// True if only a key prefix was given, which any number of groups may match.
    pub is_prefix: bool,
}

/// An error in the keys of a lookup.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// No key was given.
    #[error("no key was given; \"{view}\" is looked up by {order}")]
    Missing {
        /// The view's name.
        view: String,
        /// The view's key columns.
        order: String,
    },
    /// The given columns are not a prefix of the key.
    #[error("\"{view}\" is looked up by {order} or a prefix of these columns; got {found}")]
    Columns {
        /// The view's name.
        view: String,
        /// The view's key columns.
        order: String,
        /// The columns that were given.
        found: String,
    },
    /// The keys do not all have the same columns.
    #[error("key {row} has different columns from key 0; all keys of a call need the same")]
    Mixed {
        /// The zero-based index of the first key that differs.
        row: usize,
    },
    /// The request has too many keys.
    #[error("{count} keys exceed the limit of {KEYS_MAX} per call")]
    TooMany {
        /// The number of keys.
        count: usize,
    },
    /// The request has more than one key prefix.
    #[error("only one key prefix can be looked up per call; got {count}")]
    Prefixes {
        /// The number of prefixes.
        count: usize,
    },
    /// The values cannot be decoded.
    #[error(transparent)]
    Values(#[from] InvalidRows),
    /// A key is not valid JSON.
    #[error("key {row}: {reason}")]
    Json {
        /// The zero-based index of the key.
        row: usize,
        /// The parser's message.
        reason: String,
    },
    /// A value cannot be cast to the type of its key column.
    #[error("cannot convert the values of column \"{column}\" to {expected}: {reason}")]
    Type {
        /// The column's name.
        column: String,
        /// The column's type.
        expected: String,
        /// The reason why the cast failed.
        reason: String,
    },
}

impl ViewGroups {
    /// Prepares a view. `shows` has one item for each column of `schema`.
    ///
    /// # Errors
    /// If the definition's groups cannot be encoded as keys.
    pub fn new(
        (id, name): (ViewId, &str),
        stream: Arc<Stream>,
        definition: Arc<Definition>,
        (schema, shows): (SchemaRef, Vec<Option<usize>>),
        finish: Arc<dyn Finish>,
    ) -> Result<ViewGroups, DefinitionError> {
        let group_schema = definition.group_schema();
        let part = |group: usize| {
            let shown = shows.iter().position(|shown| *shown == Some(group));
            let field = Arc::clone(&group_schema.fields()[group]);
            let name = shown.map(|index| schema.field(index).name().clone());
            KeyPart { name, shown, field, group }
        };
        let keys: Vec<KeyPart> = definition.key_order()?.into_iter().map(part).collect();
        let key_schemas = (0..=keys.len()).map(|count| key_schema(&keys[..count])).collect();
        let codec = definition.key_codec()?;
        let name = name.to_owned();
        Ok(ViewGroups {
            id,
            name,
            stream,
            definition,
            schema,
            shows,
            finish,
            keys,
            codec,
            key_schemas,
        })
    }

    /// Returns the view's rows for `groups`, omitting those that its filter rejects.
    ///
    /// # Errors
    /// If an expression fails.
    pub fn rows(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError> {
        self.finish.rows(groups)
    }

    /// Returns the names of the key columns, or an empty list if the view omits one of them.
    pub fn primary_key(&self) -> Vec<&str> {
        let names = self.keys.iter().map(|part| part.name.as_deref());
        names.collect::<Option<_>>().unwrap_or_default()
    }

    /// Returns the name of a key column that the view omits, if there is one.
    pub fn hidden_key(&self) -> Option<&str> {
        let hidden = self.keys.iter().find(|part| part.shown.is_none());
        hidden.map(|part| self.group_name(part))
    }

    /// Returns the groups that have no row in `rows`. The view must expose all key columns.
    ///
    /// # Errors
    /// If the rows do not belong to these groups.
    pub fn without_row(
        &self,
        groups: &RecordBatch,
        rows: &RecordBatch,
    ) -> Result<RecordBatch, EvaluateError> {
        if groups.num_rows() == rows.num_rows() {
            return Ok(groups.slice(0, 0));
        }
        let shown = self.keys.iter().filter_map(|part| Some((part, part.shown?)));
        let values = shown.map(|(part, index)| cast(rows.column(index), part.field.data_type()));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let shown: BTreeSet<Vec<u8>> = self.encode(&values, rows.num_rows())?.into_iter().collect();
        let keys = self.keys_of(groups)?;
        let hidden = keys.iter().map(|key| Some(!shown.contains(key)));
        keep(groups, &BooleanArray::from_iter(hidden))
    }

    /// Returns the encoded key of each group.
    ///
    /// # Errors
    /// If the groups do not belong to this view.
    pub fn keys_of(&self, groups: &RecordBatch) -> Result<Vec<Vec<u8>>, EvaluateError> {
        let values: Vec<ArrayRef> =
            self.keys.iter().map(|part| ArrayRef::clone(groups.column(part.group))).collect();
        self.encode(&values, groups.num_rows())
    }

    /// Returns a row of the view for each group, in which only the key columns are set.
    pub(super) fn key_rows(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError> {
        let fields = self.schema.fields().iter();
        let columns = fields.zip(&self.shows).map(|(field, group)| match group {
            Some(group) => cast(groups.column(*group), field.data_type()),
            None => Ok(arrow::array::new_null_array(field.data_type(), groups.num_rows())),
        });
        RecordBatch::try_new(nullable(&self.schema), columns.collect::<Result<_, _>>()?)
            .map_err(|error| EvaluateError::new(error.to_string()))
    }

    /// Decodes keys into groups in which all but the key columns are null.
    ///
    /// # Errors
    /// If the keys do not belong to this view.
    pub fn groups_of(&self, keys: &[Vec<u8>]) -> Result<RecordBatch, EvaluateError> {
        let decoded = self.codec.decode(keys.iter().map(Vec::as_slice));
        let decoded = decoded.map_err(|error| EvaluateError::new(error.to_string()))?;
        let schema = nullable(&self.definition.group_schema());
        let mut columns: Vec<ArrayRef> = schema
            .fields()
            .iter()
            .map(|field| arrow::array::new_null_array(field.data_type(), keys.len()))
            .collect();
        for (part, values) in self.keys.iter().zip(decoded) {
            columns[part.group] = values;
        }
        let options = RecordBatchOptions::new().with_row_count(Some(keys.len()));
        RecordBatch::try_new_with_options(schema, columns, &options)
            .map_err(|error| EvaluateError::new(error.to_string()))
    }

    /// Validates a client's keys and converts them to the view's key encoding.
    ///
    /// # Errors
    /// See [`KeyError`].
    pub fn read_keys(&self, written: &RawKeys) -> Result<ReadKeys, KeyError> {
        let (names, count) = match written {
            RawKeys::Json(bytes) => json_names(bytes)?,
            RawKeys::ArrowIpc(bytes) => self.ipc_names(bytes)?,
        };
        if KEYS_MAX < count {
            return Err(KeyError::TooMany { count });
        }
        if count == 0 {
            return Err(KeyError::Missing { view: self.name.clone(), order: self.order() });
        }
        let wanted = self.keys.get(..names.len()).unwrap_or_default();
        let is_given = |part: &KeyPart| part.name.as_ref().is_some_and(|n| names.contains_key(n));
        if wanted.len() != names.len() || !wanted.iter().all(is_given) {
            let found = names.into_keys().collect::<Vec<_>>().join(", ");
            let found = if found.is_empty() { "nothing".to_owned() } else { found };
            return Err(KeyError::Columns { view: self.name.clone(), order: self.order(), found });
        }
        let is_prefix = wanted.len() < self.keys.len();
        if is_prefix && count != 1 {
            return Err(KeyError::Prefixes { count });
        }
        let values = self.values(wanted, written)?;
        let mut keys = self.encode(&values, count).map_err(|error| KeyError::Type {
            column: self.order(),
            expected: "the key".into(),
            reason: error.to_string(),
        })?;
        keys.sort_unstable();
        keys.dedup();
        if !is_prefix {
            return Ok(ReadKeys { keys: Keys::These(keys), is_prefix });
        }
        let range = keys.pop().map_or_else(KeyRange::all, |key| KeyRange::prefix(&key));
        Ok(ReadKeys { keys: Keys::Range(range), is_prefix })
    }

    /// Returns the groups to read in order to find all that have a subscriber's key.
    pub(super) fn keys_with(&self, key: &Key) -> Result<Keys, EvaluateError> {
        let leading = key.leading(self.keys.iter().map(|part| part.group));
        let Some(first) = leading.first() else { return Ok(Keys::All) };
        let mut values = Vec::with_capacity(leading.len());
        for (column, part) in leading.iter().zip(&self.keys) {
            values.push(cast(column, part.field.data_type())?);
        }
        let mut keys = self.encode(&values, first.len())?;
        keys.sort_unstable();
        keys.dedup();
        if leading.len() == self.keys.len() {
            return Ok(Keys::These(keys));
        }
        Ok(match keys.as_slice() {
            [prefix] => Keys::Range(KeyRange::prefix(prefix)),
            _ => Keys::All,
        })
    }

    /// Formats the key columns for an error message.
    fn order(&self) -> String {
        let names = self.keys.iter().map(|part| match &part.name {
            Some(name) => name.clone(),
            None => format!("{} (which the view leaves out)", self.group_name(part)),
        });
        let names: Vec<String> = names.collect();
        match names.is_empty() {
            true => "no column, since it has one group".into(),
            false => format!("({})", names.join(", ")),
        }
    }

    fn group_name(&self, part: &KeyPart) -> &str {
        &self.definition.groups[part.group].name
    }

    fn values(&self, parts: &[KeyPart], written: &RawKeys) -> Result<Vec<ArrayRef>, KeyError> {
        if parts.is_empty() {
            return Ok(Vec::new());
        }
        let Some(key_schema) = self.key_schemas.get(parts.len()).and_then(Option::as_ref) else {
            return Err(KeyError::Type {
                column: self.order(),
                expected: "a type that lookups support".into(),
                reason: "read the view with SQL".into(),
            });
        };
        let rows = match written {
            RawKeys::Json(bytes) => decode_json(&key_schema.schema, &key_schema.log, bytes)?,
            RawKeys::ArrowIpc(bytes) => {
                decode_ipc(&key_schema.schema, &key_schema.log, bytes.clone())?
            }
        };
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        let columns = parts.iter().zip(rows.columns()).map(|(part, values)| {
            if *values.data_type() == *part.field.data_type() {
                return Ok(ArrayRef::clone(values));
            }
            cast_with_options(values, part.field.data_type(), &strict).map_err(|error| {
                KeyError::Type {
                    column: part.name.clone().unwrap_or_default(),
                    expected: part.field.data_type().to_string(),
                    reason: error.to_string(),
                }
            })
        });
        columns.collect()
    }

    fn ipc_names(&self, bytes: &Bytes) -> Result<(BTreeMap<String, IgnoredAny>, usize), KeyError> {
        // Validate the untrusted input with the hardened decoder first. After that, Arrow's own
        // reader can safely read the schema.
        let Some(longest) = self.key_schemas.iter().flatten().last() else {
            let (view, order) = (self.name.clone(), self.order());
            return Err(KeyError::Columns { view, order, found: "an Arrow stream".into() });
        };
        let rows = decode_ipc(&longest.schema, &longest.log, bytes.clone())?;
        let reader = StreamReader::try_new(Cursor::new(bytes), None);
        let reader = reader.map_err(|e| KeyError::Json { row: 0, reason: e.to_string() })?;
        let schema = reader.schema();
        let names = schema.fields().iter().map(|field| (field.name().clone(), IgnoredAny));
        Ok((names.collect(), rows.num_rows()))
    }

    fn encode(&self, values: &[ArrayRef], rows: usize) -> Result<Vec<Vec<u8>>, EvaluateError> {
        let mut keys = Vec::with_capacity(rows);
        let mut one = Vec::with_capacity(values.len());
        for row in 0..rows {
            one.clear();
            one.extend(values.iter().map(|column| column.slice(row, 1)));
            keys.push(self.codec.key(&one).map_err(|error| EvaluateError::new(error.to_string()))?);
        }
        Ok(keys)
    }
}

/// Evaluates a condition for each row, treating null as false.
pub fn mask(condition: &dyn Evaluate, rows: &RecordBatch) -> Result<BooleanArray, EvaluateError> {
    let found = condition.evaluate(rows)?;
    match found.as_boolean_opt() {
        Some(mask) if mask.null_count() == 0 => Ok(mask.clone()),
        Some(mask) => Ok(prep_null_mask_filter(mask)),
        None => Err(EvaluateError::new(format!(
            "expected a boolean condition, got {}",
            found.data_type()
        ))),
    }
}

/// Returns the rows that `mask` selects.
pub fn keep(rows: &RecordBatch, mask: &BooleanArray) -> Result<RecordBatch, EvaluateError> {
    filter_record_batch(rows, mask).map_err(|error| EvaluateError::new(error.to_string()))
}

/// Casts values to another Arrow type.
pub fn cast(values: &ArrayRef, to: &DataType) -> Result<ArrayRef, EvaluateError> {
    arrow::compute::cast(values, to).map_err(|error| EvaluateError::new(error.to_string()))
}

/// Returns `schema` with every column nullable.
pub fn nullable(schema: &SchemaRef) -> SchemaRef {
    let fields = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Returns the schemas for decoding these key columns, or `None` if one is omitted from the view or
/// has a type that clients cannot send.
fn key_schema(parts: &[KeyPart]) -> Option<KeySchema> {
    let columns = parts.iter().map(|part| {
        let column_type = column_type_of_field(&part.field)?;
        Some(Column::new(part.name.clone()?, column_type, true))
    });
    let schema = StreamSchema::new(columns.collect::<Option<Vec<_>>>()?).ok()?;
    Some(KeySchema { log: log_schema(&schema), schema })
}

/// Returns the field names that all JSON objects share, and the number of objects.
pub(super) fn json_names(bytes: &[u8]) -> Result<(BTreeMap<String, IgnoredAny>, usize), KeyError> {
    let objects = serde_json::Deserializer::from_slice(bytes);
    let mut first: Option<BTreeMap<String, IgnoredAny>> = None;
    let mut count = 0;
    for object in objects.into_iter::<BTreeMap<String, IgnoredAny>>() {
        let names = object.map_err(|e| KeyError::Json { row: count, reason: e.to_string() })?;
        match &first {
            None => first = Some(names),
            Some(first) if first.keys().eq(names.keys()) => {}
            Some(_) => return Err(KeyError::Mixed { row: count }),
        }
        count += 1;
        if KEYS_MAX < count {
            return Err(KeyError::TooMany { count });
        }
    }
    Ok((first.unwrap_or_default(), count))
}
