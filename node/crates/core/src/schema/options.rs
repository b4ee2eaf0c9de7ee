//! The rules by which a stream turns its clients' input into events.

/// The optional parts of a column's definition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ColumnOptions {
    /// The expression that supplies the column's value.
    pub computed: Option<Computed>,
    /// The unit of a number that is given as a time. Without it, the magnitude decides.
    pub epoch_unit: Option<EpochUnit>,
    /// The names that the column had before it was renamed. Old producers still send them.
    pub former_names: Vec<String>,
    /// True if the column is part of a table's primary key.
    pub is_key: bool,
}

/// An SQL expression that supplies a column's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Computed {
    /// `DEFAULT`: the value in a row that omits the column.
    Default(String),
    /// `GENERATED ALWAYS AS`: the value in every row, computed from its other columns.
    Generated(String),
}

/// The unit in which a number counts the time since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochUnit {
    /// Seconds, as in Unix time.
    Seconds,
    /// Milliseconds, as in JavaScript, Java and Kafka.
    Milliseconds,
    /// Microseconds.
    Microseconds,
    /// Nanoseconds.
    Nanoseconds,
}

impl EpochUnit {
    /// All units, longest first.
    pub const ALL: [EpochUnit; 4] = [
        EpochUnit::Seconds,
        EpochUnit::Milliseconds,
        EpochUnit::Microseconds,
        EpochUnit::Nanoseconds,
    ];

    /// Returns the unit's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            EpochUnit::Seconds => "seconds",
            EpochUnit::Milliseconds => "milliseconds",
            EpochUnit::Microseconds => "microseconds",
            EpochUnit::Nanoseconds => "nanoseconds",
        }
    }

    /// Parses a unit from its name, in any case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<EpochUnit> {
        EpochUnit::ALL.into_iter().find(|unit| unit.name().eq_ignore_ascii_case(name))
    }
}

/// A stream's treatment of input that does not fit its columns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputPolicy {
    /// The treatment of a field for which the stream has no column.
    pub unknown_fields: UnknownFields,
    /// The stream that receives bad rows. Without one, a bad row refuses its batch.
    pub dead_letters: Option<String>,
}

/// The treatment of a field for which a stream has no column.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum UnknownFields {
    /// The row is a bad row.
    #[default]
    Refuse,
    /// The field is discarded.
    Ignore,
    /// The field is stored in a JSON object.
    Keep {
        /// The JSON column that holds the object.
        column: String,
    },
    /// The stream gets a column for the field.
    Add {
        /// The number of columns from which no more are added.
        columns_max: u32,
    },
}
