//! The report of the benchmarks. The tests are in the Python package `report/`.

use anyhow::Result;

use crate::transactions::run;

#[tokio::test]
async fn the_report_reads_outputs_and_agrees_with_the_manual() -> Result<()> {
    run(&["unittest", "report.test_report"]).await
}
