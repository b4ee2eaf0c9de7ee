//! The definition of a scalar function: its names, its parameters and its code.

use std::sync::Arc;

use alluvium_sql::error::REPLACEMENT_PREFIX;
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Expr, ScalarUDF};

use super::function::{Function, Stage};
use super::kernel::{Kernel, Nulls};
use super::overload::Overload;
use super::parameters::{Kind, Parameters};
use crate::declaration::{Declaration, Usage};

/// The definition of an immutable function.
/// A name that starts with [`REPLACEMENT_PREFIX`] replaces the function that has the rest of the
/// name. A resolved call has the whole name, so the two are never mistaken for each other.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    pub(crate) declaration: Declaration,
    pub(crate) body: Body,
    pub(crate) aliases: &'static [&'static str],
    pub(crate) shown: Shown,
    /// The argument whose order the result keeps if the others are constant and there is no zone.
    pub(crate) ordered_by: Option<usize>,
    pub(crate) revision: Option<Revision>,
}

/// The parameters of a function and its code.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Body {
    Kernel {
        parameters: Parameters,
        nulls: Nulls,
        kernel: Kernel,
    },
    /// Among overloads that fit equally well, the first is chosen.
    Overloads(&'static [Overload]),
}

/// A second name for the calls whose result differs from that in the original dialect. Stored
/// views are told apart by the names of their functions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Revision {
    pub(crate) name: &'static str,
    pub applies: fn(&[Expr], &[DataType]) -> bool,
}

/// How a call appears in the name of a result column.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shown {
    Call,
    CallOf(&'static str),
    FirstArgument,
    Infix(&'static str),
}

impl Definition {
    /// Defines a function that returns null if any argument is null.
    pub(crate) const fn new(
        declaration: Declaration,
        required: &'static [Kind],
        kernel: Kernel,
    ) -> Self {
        let parameters = Parameters { required, optional: &[], repeated: None };
        Self::with_body(declaration, Body::Kernel { parameters, nulls: Nulls::Propagated, kernel })
    }

    /// Defines a function whose code depends on the types of the arguments.
    pub(crate) const fn overloaded(
        declaration: Declaration,
        overloads: &'static [Overload],
    ) -> Self {
        Self::with_body(declaration, Body::Overloads(overloads))
    }

    const fn with_body(declaration: Declaration, body: Body) -> Self {
        Definition {
            declaration,
            body,
            aliases: &[],
            shown: Shown::Call,
            ordered_by: None,
            revision: None,
        }
    }

    /// Adds parameters that a call may omit from the end.
    pub(crate) const fn optional(mut self, optional: &'static [Kind]) -> Self {
        let Body::Kernel { parameters, .. } = &mut self.body else {
            panic!("this applies only to a function with a kernel");
        };
        parameters.optional = optional;
        self
    }

    /// Accepts any number of further arguments.
    pub(crate) const fn repeated(mut self, kind: Kind) -> Self {
        let Body::Kernel { parameters, .. } = &mut self.body else {
            panic!("this applies only to a function with a kernel");
        };
        parameters.repeated = Some(kind);
        self
    }

    /// Passes null arguments to the kernel.
    pub(crate) const fn with_nulls(mut self) -> Self {
        let Body::Kernel { nulls, .. } = &mut self.body else {
            panic!("this applies only to a function with a kernel");
        };
        *nulls = Nulls::Passed;
        self
    }

    /// Names result columns after another function.
    pub(crate) const fn shown_as(self, name: &'static str) -> Self {
        Definition { shown: Shown::CallOf(name), ..self }
    }

    /// Names result columns after the first argument, as a cast does.
    pub(crate) const fn hidden(self) -> Self {
        Definition { shown: Shown::FirstArgument, ..self }
    }

    /// Returns the name under which the function is registered.
    pub fn name(&self) -> &'static str {
        self.declaration.name
    }

    /// Returns the name by which statements call the function.
    pub(super) fn sql_name(&self) -> &'static str {
        self.name().trim_start_matches(REPLACEMENT_PREFIX)
    }

    /// Returns the name that a call has in a plan at this stage.
    pub(super) fn name_at(&self, stage: Stage) -> &'static str {
        match stage {
            Stage::Planned => self.sql_name(),
            Stage::Resolved => self.revision.map_or(self.name(), |revision| revision.name),
        }
    }

    /// Returns a declaration for each name under which the function is registered.
    pub(crate) fn declarations(&self) -> Vec<Declaration> {
        let name = self.sql_name();
        let sql_name = match self.shown {
            Shown::CallOf(shown) => shown,
            Shown::Call | Shown::FirstArgument | Shown::Infix(_) => name,
        };
        let usage = self.declaration.usage.map(|usage| Usage { sql_name, ..usage });
        let mut declarations = vec![Declaration { name, usage }];
        let resolved_name = self.name_at(Stage::Resolved);
        if name != resolved_name {
            declarations.push(Declaration::internal(resolved_name));
        }
        declarations
    }

    /// Registers the function. Calls that fit no overload go to the function that it replaces.
    pub(crate) fn register(&self, state: &mut SessionState) -> Result<()> {
        let replaced = match self.body {
            Body::Kernel { .. } => None,
            Body::Overloads(_) => state.udf(self.sql_name()).ok(),
        };
        // If both stages have one name, statements must find the planned function under it.
        for stage in [Stage::Resolved, Stage::Planned] {
            state.register_udf(Function::udf(*self, stage, replaced.clone()))?;
        }
        Ok(())
    }

    /// Returns the function as it appears in a plan at this stage.
    pub fn function(self, stage: Stage) -> Arc<ScalarUDF> {
        Function::udf(self, stage, None)
    }

    /// Returns a call of the function.
    pub fn call(self, args: Vec<Expr>) -> Expr {
        Expr::ScalarFunction(ScalarFunction::new_udf(self.function(Stage::Planned), args))
    }

    /// Makes `expr` the only argument of a call.
    pub fn wrap(self, expr: &mut Expr) {
        *expr = self.call(vec![std::mem::take(expr)]);
    }
}
