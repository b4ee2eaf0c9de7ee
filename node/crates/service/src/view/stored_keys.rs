//! Decodes the keys of a lookup in a table or dataflow, and finds the stored order that has them.

use alluvium_core::schema::{Column, StreamSchema};
use alluvium_formats::columns::{column_type_of_field, log_schema};
use alluvium_formats::rows::{decode_ipc, decode_json, read_ipc};
use alluvium_query::StoredRows;
use arrow::array::ArrayRef;

use super::groups::{KEYS_MAX, KeyError, RawKeys, json_names};

/// The keys of one lookup.
pub(super) struct StoredKeys {
    /// The number of the order in [`StoredRows::orders`].
    pub order: usize,
    /// The values of its leading columns.
    pub values: Vec<ArrayRef>,
    /// True unless the keys are whole, so that any number of rows may match.
    pub is_prefix: bool,
}

pub(super) fn read(
    (view, rows): (&str, &StoredRows),
    keys: &RawKeys,
) -> Result<StoredKeys, KeyError> {
    let (names, count): (Vec<String>, _) = match keys {
        RawKeys::Json(bytes) => {
            json_names(bytes).map(|(names, count)| (names.into_keys().collect(), count))?
        }
        RawKeys::ArrowIpc(bytes) => {
            let keys = read_ipc(bytes.clone())?;
            (
                keys.schema_ref().fields().iter().map(|it| it.name().clone()).collect(),
                keys.num_rows(),
            )
        }
    };
    let (orders, name) =
        (rows.orders(), |column: &usize| rows.schema.field(*column).name().clone());
    let listed =
        |order: &Vec<usize>| format!("({})", Vec::from_iter(order.iter().map(name)).join(", "));
    let order_text = || Vec::from_iter(orders.iter().map(listed)).join(", ");
    if KEYS_MAX < count {
        return Err(KeyError::TooMany { count });
    }
    if count == 0 || names.is_empty() {
        return Err(KeyError::Missing { view: view.into(), order: order_text() });
    }
    let leading = orders.iter().enumerate().find_map(|(number, order)| {
        let leading = order.get(..names.len())?;
        leading.iter().all(|column| names.contains(&name(column))).then_some((number, leading))
    });
    let Some((order, leading)) = leading else {
        return Err(KeyError::Columns {
            view: view.into(),
            order: order_text(),
            found: names.join(", "),
        });
    };
    let columns = leading.iter().map(|column| {
        Some(Column::new(name(column), column_type_of_field(rows.schema.field(*column))?, true))
    });
    let schema = columns.collect::<Option<_>>().and_then(|columns| StreamSchema::new(columns).ok());
    let schema = schema.ok_or_else(|| KeyError::Type {
        column: names.join(", "),
        expected: "a type that lookups support".into(),
        reason: "read the view with SQL".into(),
    })?;
    let values = match keys {
        RawKeys::Json(bytes) => decode_json(&schema, &log_schema(&schema), bytes)?,
        RawKeys::ArrowIpc(bytes) => decode_ipc(&schema, &log_schema(&schema), bytes.clone())?,
    };
    let is_prefix = !rows.key.iter().all(|column| leading.contains(column));
    Ok(StoredKeys { order, values: values.columns().to_vec(), is_prefix })
}
