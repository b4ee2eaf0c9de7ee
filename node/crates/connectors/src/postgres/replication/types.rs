//! Finds the local columns whose types do not hold all values of the remote ones.

use alluvium_core::schema::{Column, ColumnType};

use super::Upstream;
use crate::postgres::RemoteColumn;
use crate::postgres::digits::Digits;

/// The fewest digits after the point to which a `numeric` without a precision is rounded.
const ROUNDED_SCALE_MIN: u16 = 10;

/// The way in which a local type falls short, from the mildest to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// Large values do not fit.
    Range,
    /// Ordinary values lose digits.
    Digits,
    /// The values are of another kind.
    Kind,
}

/// A local column that should have another type.
#[derive(Clone, Debug)]
pub struct Mismatch {
    /// The local column.
    pub column: Column,
    /// What its type lacks.
    pub shortfall: Shortfall,
    /// The remote type, as messages show it.
    pub remote: String,
    /// The type that a new copy would have.
    pub fresh: ColumnType,
    /// A sufficient type to which the local one widens.
    pub wider: Option<ColumnType>,
}

impl Upstream {
    /// Returns the columns that should have another type. It passes over those that are gone.
    #[must_use]
    pub fn mismatches(&self, columns: &[Column]) -> Vec<Mismatch> {
        let mismatch = |column: &Column| mismatch(column, self.table.column(&column.name).ok()?);
        columns.iter().filter_map(mismatch).collect()
    }

    /// Returns a notice for each local column that does not take a remote `numeric` as it is.
    #[must_use]
    pub fn numeric_notices(&self, columns: &[Column]) -> Vec<String> {
        let mut notices = Vec::new();
        for Column { name, column_type, .. } in columns {
            let Ok(remote) = self.table.column(name) else { continue };
            let Some(declared) = remote.digits else { continue };
            let effect = match Digits::of_type(item(column_type)) {
                Some(own) if own.union(declared) != own => {
                    "; a row whose value does not fit goes to dead letters"
                }
                None if remote.local_type() == ColumnType::Text => "",
                Some(_) | None => continue,
            };
            notices.push(format!(
                "column \"{name}\" of {} is {}, and is copied as {column_type}{effect}",
                self.table.sql, remote.shown_type
            ));
        }
        notices
    }
}

/// Returns true if the values of a remote column are rounded to a local type.
pub(super) fn is_rounded(remote: &RemoteColumn, local: &ColumnType) -> bool {
    remote.digits.is_none()
        && Digits::of_type(item(local)).is_some_and(|own| ROUNDED_SCALE_MIN <= own.scale)
}

fn mismatch(column: &Column, remote: &RemoteColumn) -> Option<Mismatch> {
    let local = &column.column_type;
    let fresh = remote.local_type();
    let is_readable = remote.is_readable_as(local);
    if is_readable && (*item(local) == ColumnType::Text || item(&fresh).widens_to(item(local))) {
        return None;
    }

    // Decide what is lacking.
    let own = Digits::of_type(item(local));
    let digits = own.zip(remote.digits.or_else(|| Digits::of_type(item(&fresh))));
    let shortfall = match digits {
        _ if !is_readable => Shortfall::Kind,
        Some((own, other)) if other.scale <= own.scale => Shortfall::Range,
        Some(_) | None => Shortfall::Digits,
    };

    // A wider number must hold the stored values too.
    let joined = digits.and_then(|(own, other)| own.union(other).numeric());
    let mut candidates = [Some(fresh.clone()), joined].into_iter().flatten();
    let wider = candidates
        .find(|other| other != local && local.widens_to(other) && remote.is_readable_as(other));
    Some(Mismatch {
        column: column.clone(),
        shortfall,
        remote: remote.shown_type.clone(),
        fresh,
        wider,
    })
}

/// Returns the type of a list's items, or else the type itself.
fn item(column_type: &ColumnType) -> &ColumnType {
    if let ColumnType::List(item) = column_type { item } else { column_type }
}
