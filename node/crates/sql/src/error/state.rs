//! SQLSTATE codes, by which drivers tell errors apart.

use super::ErrorKind;

macro_rules! states {
    ($($(#[$doc:meta])* $name:ident = $code:literal,)*) => {
        /// The condition that an error reports, with PostgreSQL's code for it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum SqlState {
            $($(#[$doc])* $name,)*
        }

        impl SqlState {
            const ALL: &[SqlState] = &[$(SqlState::$name,)*];

            /// Returns the five characters that a client receives.
            pub fn code(self) -> &'static str {
                match self {
                    $(SqlState::$name => $code,)*
                }
            }
        }
    };
}

states! {
    /// The statement uses a feature that is not supported.
    FeatureNotSupported = "0A000",
    /// There are several rows where one is allowed.
    CardinalityViolation = "21000",
    /// A number does not fit its type.
    NumericOutOfRange = "22003",
    /// A text is not a date, time or interval.
    InvalidDatetimeFormat = "22007",
    /// A date, time or interval is out of range.
    DatetimeOverflow = "22008",
    /// A sequence has no further value.
    SequenceExhausted = "2200H",
    /// A divisor is zero.
    DivisionByZero = "22012",
    /// A regular expression is malformed.
    InvalidRegex = "2201B",
    /// A value is invalid, and no other code applies.
    InvalidParameterValue = "22023",
    /// A text is not a value of its type, or names no type, option or quota.
    InvalidText = "22P02",
    /// A column that is `NOT NULL` has no value.
    NotNullViolation = "23502",
    /// A primary or unique key exists already.
    UniqueViolation = "23505",
    /// A row makes the condition of a constraint false.
    CheckViolation = "23514",
    /// A read-only transaction attempts a write.
    ReadOnlyTransaction = "25006",
    /// A statement follows an error in its transaction.
    InFailedTransaction = "25P02",
    /// A transaction has waited too long for its client.
    IdleInTransactionTimeout = "25P03",
    /// A transaction has been open for too long.
    TransactionTimeout = "25P04",
    /// Another object needs the one that is dropped.
    DependentObjects = "2BP01",
    /// A savepoint does not exist.
    InvalidSavepoint = "3B001",
    /// A schema does not exist.
    UndefinedSchema = "3F000",
    /// A transaction was rolled back, and no other code applies.
    TransactionRollback = "40000",
    /// A transaction was rolled back after a conflict, and may be run again.
    SerializationFailure = "40001",
    /// The statement may have taken effect.
    CompletionUnknown = "40003",
    /// Transactions wait for each other's locks.
    DeadlockDetected = "40P01",
    /// The caller lacks a privilege.
    InsufficientPrivilege = "42501",
    /// The text is not valid SQL.
    SyntaxError = "42601",
    /// Several tables have a column of this name.
    AmbiguousColumn = "42702",
    /// A column does not exist.
    UndefinedColumn = "42703",
    /// A constraint does not exist.
    UndefinedObject = "42704",
    /// A constraint exists already.
    DuplicateObject = "42710",
    /// An aggregate or an ungrouped column is misplaced.
    GroupingError = "42803",
    /// An expression has the wrong type.
    DatatypeMismatch = "42804",
    /// A foreign key does not fit the table that it references.
    InvalidForeignKey = "42830",
    /// A statement gives a value to a column that is `GENERATED ALWAYS`.
    GeneratedAlways = "428C9",
    /// No function has this name and these argument types.
    UndefinedFunction = "42883",
    /// No operator takes these types.
    UndefinedOperator = "42883",
    /// A table or another object does not exist.
    UndefinedTable = "42P01",
    /// A schema exists already.
    DuplicateSchema = "42P06",
    /// A table or another object exists already.
    DuplicateTable = "42P07",
    /// `ON CONFLICT` names no unique key.
    InvalidColumnReference = "42P10",
    /// A table would have two primary keys.
    InvalidTableDefinition = "42P16",
    /// A window function is misplaced.
    WindowingError = "42P20",
    /// Memory or another resource is exhausted.
    OutOfMemory = "53200",
    /// A configured limit is reached.
    LimitExceeded = "53400",
    /// An object is not in the state that a statement needs.
    NotInPrerequisiteState = "55000",
    /// Another transaction has locked a row.
    LockNotAvailable = "55P03",
    /// The statement was cancelled or timed out.
    QueryCancelled = "57014",
    /// The node cannot serve the statement at the moment.
    CannotConnectNow = "57P03",
    /// The node has a bug.
    InternalError = "XX000",
    /// Stored data is lost.
    DataCorrupted = "XX001",
}

impl SqlState {
    /// Returns the first condition that has this code.
    pub fn from_code(code: &str) -> Option<SqlState> {
        SqlState::ALL.iter().copied().find(|state| state.code() == code)
    }

    /// Returns the condition of an error that names no more specific one.
    pub(super) fn of_kind(kind: ErrorKind) -> SqlState {
        match kind {
            ErrorKind::Syntax => SqlState::SyntaxError,
            ErrorKind::NotFound => SqlState::UndefinedTable,
            ErrorKind::InvalidArgument | ErrorKind::OutOfRange => SqlState::InvalidParameterValue,
            ErrorKind::AlreadyExists => SqlState::DuplicateTable,
            ErrorKind::Unsupported => SqlState::FeatureNotSupported,
            ErrorKind::ResourceExhausted => SqlState::OutOfMemory,
            ErrorKind::Unavailable => SqlState::CannotConnectNow,
            ErrorKind::Cancelled => SqlState::QueryCancelled,
            ErrorKind::Denied => SqlState::InsufficientPrivilege,
            ErrorKind::InDoubt => SqlState::CompletionUnknown,
            ErrorKind::Internal => SqlState::InternalError,
        }
    }
}
