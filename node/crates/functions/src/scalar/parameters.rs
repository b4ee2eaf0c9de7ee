//! The parameters of a kernel, and the conversion of arguments to them.

use arrow::datatypes::DataType;
use datafusion::logical_expr::type_coercion::binary::comparison_coercion;

/// The values that a parameter accepts. Each kind also accepts an untyped `NULL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    /// Text, or a simple value that is converted to text.
    Printable,
    Integer,
    TextOrInteger,
    Bytes,
    /// An array of text.
    Texts,
    /// An array. All arrays and elements of a call are converted to one element type.
    Array,
    Element,
    Any,
}

/// The parameters of a kernel, in the order of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parameters {
    pub(super) required: &'static [Kind],
    pub(super) optional: &'static [Kind],
    pub(super) repeated: Option<Kind>,
}

impl Parameters {
    /// Returns the types to which the arguments are converted, or `None` if they do not fit.
    pub(super) fn coerce(&self, types: &[DataType]) -> Option<Vec<DataType>> {
        let fixed = self.required.iter().chain(self.optional).copied();
        let kinds: Vec<Kind> =
            fixed.chain(self.repeated.into_iter().cycle()).take(types.len()).collect();
        if types.len() < self.required.len() || kinds.len() < types.len() {
            return None;
        }
        let given = || kinds.iter().zip(types.iter().map(decoded));
        let mut element = DataType::Null;
        for (kind, given) in given().filter(|(_, given)| !given.is_null()) {
            if *kind == Kind::Array {
                element = comparison_coercion(&element, element_of(given)?)?;
            } else if *kind == Kind::Element {
                element = comparison_coercion(&element, given)?;
            }
        }
        given().map(|(kind, given)| kind.coerce(given, &element)).collect()
    }
}

impl Kind {
    fn coerce(self, given: &DataType, element: &DataType) -> Option<DataType> {
        use Kind::{Any, Array, Bytes, Element, Integer, Printable, Text, TextOrInteger, Texts};
        let is_null = given.is_null();
        let is_texts = || element_of(given).is_some_and(|it| it.is_string() || it.is_null());
        Some(match self {
            Any => given.clone(),
            Text | Printable | TextOrInteger if given.is_string() => given.clone(),
            Text | TextOrInteger if is_null => DataType::Utf8,
            Printable if !given.is_nested() => DataType::Utf8,
            Integer | TextOrInteger if is_null || given.is_integer() => DataType::Int64,
            Bytes if is_null || given.is_binary() || given.is_string() => DataType::BinaryView,
            Texts if is_null || is_texts() => DataType::new_list(DataType::Utf8, true),
            Array => DataType::new_list(element.clone(), true),
            Element => element.clone(),
            Text | Printable | Integer | TextOrInteger | Bytes | Texts => return None,
        })
    }
}

fn decoded(data_type: &DataType) -> &DataType {
    if let DataType::Dictionary(_, values) = data_type { values } else { data_type }
}

/// Returns the type of the elements if the type is an array.
pub fn element_of(data_type: &DataType) -> Option<&DataType> {
    match data_type {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            Some(item.data_type())
        }
        _ => None,
    }
}
