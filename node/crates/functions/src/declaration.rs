//! The declaration of a function: its name and, unless it is internal, how users call it.

/// A function's name and its entry in `docs/FUNCTIONS.md`.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// The registered name. Plans carry it between nodes, and fingerprints of views depend on it.
    pub name: &'static str,
    /// The entry in the reference. An internal function has none.
    pub usage: Option<Usage>,
}

/// The entry of a function in the reference.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// The section that lists the function.
    pub subject: Subject,
    /// The name that users write, which a rewrite may turn into the registered name.
    pub sql_name: &'static str,
    /// The text after the name, such as `(text, pattern [, flags]) → boolean`.
    pub signature: &'static str,
    /// What the function returns, in Markdown.
    pub description: &'static str,
}

impl Declaration {
    /// Declares a function that users call.
    pub const fn public(
        subject: Subject,
        name: &'static str,
        signature: &'static str,
        description: &'static str,
    ) -> Declaration {
        Declaration { name, usage: Some(Usage { subject, sql_name: name, signature, description }) }
    }

    /// Declares a function that rewrites put into plans, such as that of an operator or a cast.
    pub const fn internal(name: &'static str) -> Declaration {
        Declaration { name, usage: None }
    }
}

/// A section of the reference, as its heading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject(pub &'static str);

impl Subject {
    /// Conditions and nulls.
    pub const CONDITIONS: Subject = Subject("Conditions and nulls");
    /// Numbers.
    pub const NUMBERS: Subject = Subject("Numbers");
    /// Text.
    pub const TEXT: Subject = Subject("Text");
    /// Regular expressions.
    pub const PATTERNS: Subject = Subject("Regular expressions");
    /// Bytes and identifiers.
    pub const BYTES: Subject = Subject("Bytes and identifiers");
    /// Dates and times.
    pub const TIME: Subject = Subject("Dates and times");
    /// JSON.
    pub const JSON: Subject = Subject("JSON");
    /// Arrays.
    pub const ARRAYS: Subject = Subject("Arrays");
    /// Structs and maps.
    pub const STRUCTS: Subject = Subject("Structs and maps");
    /// Types.
    pub const TYPES: Subject = Subject("Types");
    /// Aggregates.
    pub const AGGREGATES: Subject = Subject("Aggregates");
    /// Sketches.
    pub const SKETCHES: Subject = Subject("Sketches");
    /// Models.
    pub const MODELS: Subject = Subject("Models");
    /// Window functions.
    pub const WINDOWS: Subject = Subject("Window functions");
    /// Session and catalog.
    pub const CATALOG: Subject = Subject("Session and catalog");

    /// All sections, in the order of the reference.
    pub const ALL: &[Subject] = &[
        Subject::CONDITIONS,
        Subject::NUMBERS,
        Subject::TEXT,
        Subject::PATTERNS,
        Subject::BYTES,
        Subject::TIME,
        Subject::JSON,
        Subject::ARRAYS,
        Subject::STRUCTS,
        Subject::TYPES,
        Subject::AGGREGATES,
        Subject::SKETCHES,
        Subject::MODELS,
        Subject::WINDOWS,
        Subject::CATALOG,
    ];
}
