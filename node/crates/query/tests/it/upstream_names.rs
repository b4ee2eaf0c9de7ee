//! Checks that DataFusion has the functions, rules and memory consumers that we match by name.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, mpsc};

use alluvium_sql::upstream;
use datafusion::common::Result;
use datafusion::execution::SessionStateBuilder;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::optimizer::Optimizer;
use datafusion::prelude::{SessionConfig, SessionContext};
use regex::Regex;

use crate::sources;

const LIST: &str = "query/tests/it/upstream_names.txt";

/// The crates that may use DataFusion.
const FOLDERS: [&str; 4] = ["dialect/src", "functions/src", "query/src", "sql/src"];

#[test]
fn the_listed_functions_exist() {
    let functions = functions();
    let exists = |line: &str| match line.strip_prefix("part ") {
        Some(part) => functions.iter().any(|function| function.name.contains(part)),
        None => functions.iter().any(|function| function.line == line),
    };
    let list = sources::read(LIST);
    let entries = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let missing: Vec<&str> = entries.filter(|line| !exists(line)).collect();
    assert!(
        missing.is_empty(),
        "DataFusion has renamed or removed these; change the code that names them, and {LIST}:\n{}",
        missing.join("\n")
    );
}

#[test]
fn the_functions_that_the_code_names_are_listed() {
    let literal = Regex::new(r#""([a-z0-9_]+)""#).unwrap();
    let mut literals = BTreeSet::new();
    for path in FOLDERS.into_iter().flat_map(sources::modules) {
        let code = sources::read(&path);
        literals.extend(literal.captures_iter(&code).map(|found| found[1].to_string()));
    }

    let list = sources::read(LIST);
    let parts: Vec<&str> = list.lines().filter_map(|line| line.strip_prefix("part ")).collect();
    let mut unlisted = Vec::new();
    for Function { name, is_alias, line } in functions() {
        let has_part = !is_alias && parts.iter().any(|part| name.contains(*part));
        if (has_part || literals.contains(&name)) && !list.lines().any(|listed| listed == line) {
            unlisted.push(line);
        }
    }
    unlisted.sort();
    assert!(unlisted.is_empty(), "add these lines to {LIST}:\n{}", unlisted.join("\n"));
}

#[test]
fn the_rules_exist() {
    let rules = Optimizer::new().rules;
    let names: Vec<&str> = rules.iter().map(|rule| rule.name()).collect();
    for name in [upstream::PUSH_DOWN_LIMIT_RULE, upstream::SINGLE_DISTINCT_RULE] {
        assert!(names.contains(&name), "{name} is not among {names:?}");
    }
}

#[tokio::test]
async fn the_memory_consumers_exist() {
    let (sender, receiver) = mpsc::channel();
    let runtime = RuntimeEnvBuilder::new().with_memory_pool(Arc::new(ReportingPool(sender)));
    let config = SessionConfig::new().with_target_partitions(2);
    let context = SessionContext::new_with_config_rt(config, runtime.build_arc().unwrap());

    // The groups need an exchange, and their order a sort.
    let sql = "SELECT value % 7, sum(value) FROM generate_series(1, 100000) GROUP BY 1 ORDER BY 2";
    let frame = Box::pin(context.sql(sql)).await.unwrap();
    Box::pin(frame.collect()).await.unwrap();

    let names: Vec<String> = receiver.try_iter().collect();
    for start in [upstream::EXCHANGE_CONSUMER, upstream::SORT_CONSUMER] {
        assert!(names.iter().any(|name| name.starts_with(start)), "no {start} among {names:?}");
    }
}

/// A name under which DataFusion registers a function.
struct Function {
    name: String,
    is_alias: bool,
    /// Its line in the list.
    line: String,
}

fn functions() -> Vec<Function> {
    let mut state = SessionStateBuilder::new().with_default_features().build();
    datafusion_functions_json::register_all(&mut state).unwrap();

    let mut functions = Vec::new();
    let mut add = |kind: &str, name: &str, planned: &str| {
        let is_alias = name != planned;
        let line =
            if is_alias { format!("{kind} {name} = {planned}") } else { format!("{kind} {name}") };
        functions.push(Function { name: name.into(), is_alias, line });
    };
    for (name, function) in state.scalar_functions() {
        add("scalar", name, function.name());
    }
    for (name, function) in state.higher_order_functions() {
        add("higher-order", name, function.name());
    }
    for (name, function) in state.aggregate_functions() {
        add("aggregate", name, function.name());
    }
    for (name, function) in state.window_functions() {
        add("window", name, function.name());
    }
    for (name, function) in state.table_functions() {
        add("table", name, function.name());
    }
    functions
}

/// A pool without a limit that sends the name of each consumer that can spill.
#[derive(Debug)]
struct ReportingPool(mpsc::Sender<String>);

impl MemoryPool for ReportingPool {
    fn name(&self) -> &str {
        "reporting"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        if consumer.can_spill() {
            self.0.send(consumer.name().to_string()).unwrap();
        }
    }

    fn grow(&self, _: &MemoryReservation, _: usize) {}

    fn shrink(&self, _: &MemoryReservation, _: usize) {}

    fn try_grow(&self, _: &MemoryReservation, _: usize) -> Result<()> {
        Ok(())
    }

    fn reserved(&self) -> usize {
        0
    }
}

impl fmt::Display for ReportingPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
