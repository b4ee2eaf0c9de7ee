//! Programs written against each release of this crate. They must go on compiling unchanged.
//!
//! Each names every public item that its release added, with its types. Structs are taken apart
//! without `..` and enums are matched without `_` wherever the release allowed that, so a new field
//! or variant fails here as it would for a user. A new release adds a module.

mod release_2a75aba;
mod release_6f120a5;

use std::assert_matches;

use alluvium_client::ClientError;

#[tokio::test]
async fn the_programs_compile_and_report_a_bad_address() {
    let first = Box::pin(release_2a75aba::run("no port")).await;
    let second = Box::pin(release_6f120a5::run("no port")).await;
    for outcome in [first, second] {
        let error = outcome.unwrap_err().downcast::<ClientError>().unwrap();
        assert_matches!(*error, ClientError::BadAddress { .. }, "{error}");
        assert_eq!(release_2a75aba::describe(*error), "no port");
    }
}
