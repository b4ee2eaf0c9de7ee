//! The tasks that the engine begins for a statement, so that a node can treat them as part of it.

use std::any::Any;

use datafusion::common::runtime::{JoinSetTracer, set_join_set_tracer};
use futures::future::BoxFuture;

/// What one of them does.
pub type Task = BoxFuture<'static, Box<dyn Any + Send>>;

type Blocking = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Is called in the task that begins another; what it returns is run in its place.
#[derive(Debug)]
pub struct Wrapper(pub fn(Task) -> Task);

impl Wrapper {
    /// For all engines of the process. The first one stays.
    pub fn install(&'static self) {
        let _was_first = set_join_set_tracer(self);
    }
}

impl JoinSetTracer for Wrapper {
    fn trace_future(&self, task: Task) -> Task {
        self.0(task)
    }

    fn trace_block(&self, task: Blocking) -> Blocking {
        task
    }
}
