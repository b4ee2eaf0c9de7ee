//! The functions whose value comes from the caller's session: `current_user` and its synonyms,
//! `session_user` and `current_setting`.
//!
//! Views and column defaults are planned once for all sessions. Their calls are bound to a session
//! each time that they are used.

use std::sync::{Arc, LazyLock};

use alluvium_core::meta::access::caller::Caller;
use alluvium_sql::settings::SessionSettings;
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use super::{Kind, SessionFunction};

const NAMES: [&str; 5] =
    ["current_role", "current_user", "user", "session_user", "current_setting"];

/// The source of the functions' values.
#[derive(Clone, Debug)]
pub struct SessionFunctions {
    /// The user of the session.
    pub caller: Caller,
    /// The settings of the session.
    pub settings: Arc<SessionSettings>,
}

/// A function that returns the name of a role.
#[derive(Debug, PartialEq, Eq, Hash)]
struct RoleFunction {
    name: &'static str,
    role: String,
}

impl SessionFunctions {
    /// Returns true if the expression is a call of one of these functions.
    pub fn is_call(expr: &Expr) -> bool {
        matches!(expr, Expr::ScalarFunction(call) if NAMES.contains(&call.name()))
    }

    /// Adds the functions to the state of one statement.
    pub fn register(&self, state: &mut SessionState) -> Result<()> {
        NAMES.iter().try_for_each(|name| state.register_udf(self.function(name)).map(drop))
    }

    /// Binds the calls in a plan and in its subqueries.
    pub fn bind_plan(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        plan.rewrite_all_up(|node| node.rewrite_expressions(|expr| self.bind(expr))).data()
    }

    /// Binds the calls in an expression.
    pub fn bind(&self, expr: Expr) -> Result<Transformed<Expr>> {
        expr.transform_up(|part| {
            let Expr::ScalarFunction(call) = part else { return Ok(Transformed::no(part)) };
            let Some(name) = NAMES.iter().find(|name| **name == call.name()) else {
                return Ok(Transformed::no(Expr::ScalarFunction(call)));
            };
            let bound = ScalarFunction::new_udf(self.function(name), call.args);
            Ok(Transformed::yes(Expr::ScalarFunction(bound)))
        })
    }

    fn function(&self, name: &'static str) -> Arc<ScalarUDF> {
        let caller = match name {
            "current_setting" => {
                let settings = Arc::clone(&self.settings);
                let function = SessionFunction { kind: Kind::CurrentSetting, settings };
                return Arc::new(ScalarUDF::new_from_impl(function));
            }
            "session_user" => self.settings.user(&self.caller),
            _ => self.caller.clone(),
        };
        let role = self.settings.name_of(&caller).to_owned();
        Arc::new(ScalarUDF::new_from_impl(RoleFunction { name, role }))
    }
}

impl ScalarUDFImpl for RoleFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        // The plan cache must not keep the value, and other nodes cannot compute it.
        static STABLE: LazyLock<Signature> =
            LazyLock::new(|| Signature::nullary(Volatility::Stable));
        &STABLE
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(ColumnarValue::Scalar(ScalarValue::from(self.role.as_str())))
    }
}
