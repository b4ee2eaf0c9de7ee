//! Inference of the types of parameters that the client has not declared.
//!
//! `syntax` finds the types that a parameter's place dictates, as in a cast or in `LIMIT`. The
//! statement is then planned, and `planned` finds the types that follow from those of columns. A
//! parameter whose type is still unknown is text.

mod planned;
mod syntax;

use std::collections::BTreeSet;

use alluvium_core::schema::ColumnType;

/// What is known about the parameters of a statement.
#[derive(Debug)]
pub(crate) struct ParameterTypes {
    types: Vec<Option<ColumnType>>,
    /// The parameters of `x = ANY($n)`, which are planned as `x = $n`.
    lists: BTreeSet<usize>,
    /// The parameters that are arguments of functions whose signatures are not listed.
    arguments: BTreeSet<usize>,
}

impl ParameterTypes {
    /// Starts with the declared types of `count` parameters.
    pub(crate) fn new(count: usize, declared: &[Option<ColumnType>]) -> ParameterTypes {
        let types = (0..count).map(|index| declared.get(index).cloned().flatten()).collect();
        ParameterTypes { types, lists: BTreeSet::new(), arguments: BTreeSet::new() }
    }

    /// Returns the type of each parameter, if it is known so far.
    pub(crate) fn known(&self) -> &[Option<ColumnType>] {
        &self.types
    }

    /// Returns true if all types are known.
    pub(crate) fn is_complete(&self) -> bool {
        self.types.iter().all(Option::is_some)
    }

    /// Takes untyped arguments of functions for text, since some functions cannot be planned
    /// without the types of their arguments. Returns true if there were any.
    pub(crate) fn assume_text_arguments(&mut self) -> bool {
        let before = self.types.clone();
        for index in std::mem::take(&mut self.arguments) {
            self.learn(index, ColumnType::Text);
        }
        self.types != before
    }

    /// Returns the types of all parameters.
    pub(crate) fn finish(self) -> Vec<ColumnType> {
        self.types.into_iter().map(|known| known.unwrap_or(ColumnType::Text)).collect()
    }

    /// Records a parameter's type unless it has one.
    fn learn(&mut self, index: usize, column_type: ColumnType) {
        if let Some(known) = self.types.get_mut(index) {
            known.get_or_insert(column_type);
        }
    }
}

/// Returns the zero-based index of a placeholder such as `$1`.
fn index_of(placeholder: &str) -> Option<usize> {
    placeholder.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}
