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
#[derive(Debug, Default)]
pub(crate) struct ParameterTypes {
    types: Vec<Option<ColumnType>>,
    /// The parameters of `x = ANY($n)`, which are planned as `x = $n`.
    lists: BTreeSet<usize>,
    /// The parameters that are arguments of functions whose signatures are not listed.
    arguments: BTreeSet<usize>,
    /// The parameters that are operands of `+`.
    addends: BTreeSet<usize>,
}

impl ParameterTypes {
    /// Starts with the declared types of `count` parameters.
    pub(crate) fn new(count: usize, declared: &[Option<ColumnType>]) -> ParameterTypes {
        let types = (0..count).map(|index| declared.get(index).cloned().flatten()).collect();
        ParameterTypes { types, ..ParameterTypes::default() }
    }

    /// Returns the type of each parameter, if it is known so far.
    pub(crate) fn known(&self) -> &[Option<ColumnType>] {
        &self.types
    }

    /// Returns true if all types are known.
    pub(crate) fn is_complete(&self) -> bool {
        self.types.iter().all(Option::is_some)
    }

    /// Guesses types whose absence may have made planning fail. Returns false if there are none.
    ///
    /// Some functions cannot be planned without the types of their arguments. And the planner gives
    /// an addend the type of the other one, which fails for a timestamp.
    pub(crate) fn guess(&mut self) -> bool {
        let (arguments, addends) = (self.arguments.clone(), self.addends.clone());
        self.assume(arguments, &ColumnType::Text) || self.assume(addends, &ColumnType::Interval)
    }

    /// Gives a type to those of the parameters that have none. Returns true if there were any.
    fn assume(&mut self, mut indexes: BTreeSet<usize>, column_type: &ColumnType) -> bool {
        indexes.retain(|index| self.types.get(*index) == Some(&None));
        indexes.iter().for_each(|index| self.learn(*index, column_type.clone()));
        !indexes.is_empty()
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
