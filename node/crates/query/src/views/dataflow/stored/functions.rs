//! The stored forms of functions.
//!
//! ```text
//! function: origin text | name text
//!           or: "clock" | name text | type
//!           or: "hop starts" | slide i64 | size i64
//!           or: "session end" | name text | gap i64
//! ```
//!
//! A name alone does not tell the function, because rewrites and the optimizer call some of
//! DataFusion's that the session has replaced. A function is written only if its origin and name
//! lead back to an equal one.

use std::sync::Arc;

use alluvium_functions::hop_starts::{hop_function, slide_and_size};
use alluvium_functions::numbers::sliding::recomputed;
use datafusion::execution::{SessionState, SessionStateDefaults};
use datafusion::logical_expr::{
    AggregateUDF, HigherOrderUDF, ScalarUDF, WindowFunctionDefinition, WindowUDF,
};

use super::codec::{Decoder, Encoder, PlanError, Result, malformed, unknown};
use crate::views::dataflow::clock::ViewClock;
use crate::views::dataflow::sessions::{gap_of, session_end};

/// The origin of a function that the session has under its name.
const SESSION: &str = "session";

/// The origin of DataFusion's own function with that name.
const LIBRARY: &str = "library";

/// The origin of an aggregate of the session that is computed anew for each frame.
const RECOMPUTED: &str = "recomputed";

/// Finds a function by its origin and name.
type Find<F> = fn(&SessionState, &str, &str) -> Option<Arc<F>>;

fn find_scalar(state: &SessionState, origin: &str, name: &str) -> Option<Arc<ScalarUDF>> {
    match origin {
        SESSION => state.scalar_functions().get(name).cloned(),
        LIBRARY => {
            let all = SessionStateDefaults::default_scalar_functions();
            all.into_iter().find(|function| function.name() == name)
        }
        _ => None,
    }
}

fn find_aggregate(state: &SessionState, origin: &str, name: &str) -> Option<Arc<AggregateUDF>> {
    match origin {
        SESSION => state.aggregate_functions().get(name).cloned(),
        LIBRARY => {
            let all = SessionStateDefaults::default_aggregate_functions();
            all.into_iter().find(|function| function.name() == name)
        }
        RECOMPUTED => state.aggregate_functions().get(name).map(recomputed),
        _ => None,
    }
}

fn find_window(state: &SessionState, origin: &str, name: &str) -> Option<Arc<WindowUDF>> {
    match origin {
        SESSION => state.window_functions().get(name).cloned(),
        LIBRARY => {
            let all = SessionStateDefaults::default_window_functions();
            all.into_iter().find(|function| function.name() == name)
        }
        _ => None,
    }
}

fn find_higher_order(
    state: &SessionState,
    origin: &str,
    name: &str,
) -> Option<Arc<HigherOrderUDF>> {
    state.higher_order_functions().get(name).filter(|_| origin == SESSION).cloned()
}

fn unknown_function(name: &str) -> PlanError {
    PlanError::Unsupported(format!("the function {name}"))
}

impl Encoder<'_> {
    pub fn scalar_function(&mut self, function: &ScalarUDF) -> Result<()> {
        if let Some(clock) = function.inner().downcast_ref::<ViewClock>() {
            self.writer.text("clock");
            self.writer.text(function.name());
            return self.data_type(&clock.result);
        }
        if let Some((slide, size)) = slide_and_size(function) {
            self.writer.text("hop starts");
            self.writer.i64(slide);
            self.writer.i64(size);
            return Ok(());
        }
        self.function(find_scalar, function.name(), function)
    }

    pub fn aggregate_function(&mut self, function: &AggregateUDF) -> Result<()> {
        self.function(find_aggregate, function.name(), function)
    }

    pub fn higher_order_function(&mut self, function: &HigherOrderUDF) -> Result<()> {
        self.function(find_higher_order, function.name(), function)
    }

    /// Writes a flag that is set for an aggregate, and the function.
    pub fn window_function(&mut self, function: &WindowFunctionDefinition) -> Result<()> {
        self.writer.flag(matches!(function, WindowFunctionDefinition::AggregateUDF(_)));
        let function = match function {
            WindowFunctionDefinition::AggregateUDF(function) => {
                return self.aggregate_function(function);
            }
            WindowFunctionDefinition::WindowUDF(function) => function.as_ref(),
        };
        let Some(gap) = gap_of(function) else {
            return self.function(find_window, function.name(), function);
        };
        self.writer.text("session end");
        self.writer.text(function.name());
        self.writer.i64(gap);
        Ok(())
    }

    fn function<F: PartialEq>(&mut self, find: Find<F>, name: &str, function: &F) -> Result<()> {
        for origin in [SESSION, LIBRARY, RECOMPUTED] {
            if find(self.state, origin, name).is_some_and(|found| *found == *function) {
                self.writer.text(origin);
                return self.text(name);
            }
        }
        Err(unknown_function(name))
    }
}

impl Decoder<'_> {
    pub fn scalar_function(&mut self) -> Result<Arc<ScalarUDF>> {
        match self.reader.text()? {
            "clock" => {
                let name = self.reader.text()?;
                let result = self.data_type()?;
                Ok(Arc::new(ViewClock::function(name, result, &self.time)))
            }
            "hop starts" => {
                let slide = self.reader.i64()?;
                let size = self.reader.i64()?;
                if slide <= 0 || size <= 0 {
                    return Err(malformed("a window has no length"));
                }
                Ok(Arc::new(hop_function(slide, size)))
            }
            origin => self.function(find_scalar, origin),
        }
    }

    pub fn aggregate_function(&mut self) -> Result<Arc<AggregateUDF>> {
        let origin = self.reader.text()?;
        self.function(find_aggregate, origin)
    }

    pub fn higher_order_function(&mut self) -> Result<Arc<HigherOrderUDF>> {
        let origin = self.reader.text()?;
        self.function(find_higher_order, origin)
    }

    pub fn window_function(&mut self) -> Result<WindowFunctionDefinition> {
        if self.reader.flag()? {
            return Ok(WindowFunctionDefinition::AggregateUDF(self.aggregate_function()?));
        }
        let function = match self.reader.text()? {
            "session end" => {
                let name = self.reader.text()?;
                let gap = self.reader.i64()?;
                Arc::new(session_end(name, gap).ok_or_else(|| unknown(name))?)
            }
            origin => self.function(find_window, origin)?,
        };
        Ok(WindowFunctionDefinition::WindowUDF(function))
    }

    fn function<F>(&mut self, find: Find<F>, origin: &str) -> Result<Arc<F>> {
        let name = self.reader.text()?;
        find(self.state, origin, name).ok_or_else(|| unknown_function(name))
    }
}
