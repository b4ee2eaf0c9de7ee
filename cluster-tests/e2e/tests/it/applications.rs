//! The applications in `examples/`, the Python package, models and routing.
//!
//! The tests are in the Python package `applications/`, which starts the servers and the nodes.

use anyhow::Result;

use crate::federation::run_module;

async fn run(module: &str) -> Result<()> {
    run_module(&format!("applications.{module}")).await
}

#[tokio::test]
async fn applications_equal_brute_force_after_a_kill() -> Result<()> {
    run("test_applications").await
}

#[tokio::test]
async fn an_application_runs_as_a_demo() -> Result<()> {
    run("test_demo").await
}

#[tokio::test]
async fn the_examples_in_the_manual_run() -> Result<()> {
    run("test_documents").await
}

#[tokio::test]
async fn the_guides_run_and_print_their_expected_output() -> Result<()> {
    run("test_guides").await
}

#[tokio::test]
async fn unnamed_nodes_get_distinct_names() -> Result<()> {
    run("test_node_names").await
}

#[tokio::test]
async fn models_equal_those_of_scikit_learn() -> Result<()> {
    run("test_models").await
}

#[tokio::test]
async fn routes_equal_those_of_networkx() -> Result<()> {
    run("test_routes").await
}

#[tokio::test]
async fn the_python_package_appends_reads_and_resumes() -> Result<()> {
    run("test_package").await
}

#[tokio::test]
async fn the_typescript_package_appends_reads_and_resumes() -> Result<()> {
    run("test_typescript").await
}
