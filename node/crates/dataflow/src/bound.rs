//! What keeps the state of an operator from growing for ever.

/// What bounds the state of an operator, or the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateBound {
    /// The query fixes the number of its entries.
    Query,
    /// It has the rows of a table, or follows from a bounded number of rows.
    Input,
    /// Rows leave it as `now()` passes them.
    Time,
    /// Entries are freed as the horizon passes them.
    Horizon,
    /// Each key keeps a few rows, so it grows only with the number of keys.
    Keys,
    /// Likewise for the keys of an `ASOF JOIN`. Those name things that have versions, as the keys
    /// of a table do, so there is no warning.
    AsOfKeys,
    /// The horizon frees the rows of an `ASOF JOIN` that looks ahead, once they have a match.
    NextMatch,
    /// Rows are dropped after the view's `retention`.
    Retention,
    /// Nothing does, but a horizon would.
    NeedsHorizon,
    /// Nothing does.
    Nothing,
}

impl StateBound {
    /// Returns what `EXPLAIN VIEW` says about the state.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            StateBound::Query => "the query bounds its state",
            StateBound::Input => "the current rows of its input bound its state",
            StateBound::Time => "the time bounds its state",
            StateBound::Horizon => "the watermark bounds its state",
            StateBound::Keys => "each key keeps only the rows that a later event can need",
            StateBound::AsOfKeys => "the watermark and the keys of the ASOF join bound its state",
            StateBound::NextMatch => {
                "the watermark bounds its state, but a left row stays until it has a match"
            }
            StateBound::Retention => "the view's retention bounds its state",
            StateBound::NeedsHorizon => "nothing bounds its state, but final_after would",
            StateBound::Nothing => "nothing bounds its state",
        }
    }
}
