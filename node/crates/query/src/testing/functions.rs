//! The functions of a session, from which a test generates the function reference.

use std::collections::BTreeSet;
use std::path::Path;

use alluvium_functions::declaration::Declaration;
use alluvium_sql::settings::SessionSettings;

use crate::catalog::pg_catalog;
use crate::session::{self, EngineOptions};

/// Returns the declarations of all crates.
pub fn declarations() -> Vec<Declaration> {
    let mut declarations = alluvium_functions::declarations();
    declarations.extend_from_slice(alluvium_dialect::declarations::DECLARATIONS);
    declarations.extend(pg_catalog::declarations());
    declarations
}

/// Returns each name that a statement can call, with the main name of the function behind it.
pub fn registered(temp_dir: &Path) -> BTreeSet<(String, String)> {
    let mut state = session::base(&EngineOptions::new(temp_dir)).expect("the defaults are valid");
    let settings = SessionSettings::of(&state);
    alluvium_dialect::prepare(&mut state, settings).expect("the defaults are valid");

    let scalars = state.scalar_functions().iter().map(|(key, udf)| (key, udf.name()));
    let lambdas = state.higher_order_functions().iter().map(|(key, udf)| (key, udf.name()));
    let aggregates = state.aggregate_functions().iter().map(|(key, udf)| (key, udf.name()));
    let windows = state.window_functions().iter().map(|(key, udf)| (key, udf.name()));
    let tables = state.table_functions().keys().map(|key| (key, key.as_str()));
    let all = scalars.chain(lambdas).chain(aggregates).chain(windows).chain(tables);
    all.map(|(key, name)| (key.clone(), name.to_owned())).collect()
}
