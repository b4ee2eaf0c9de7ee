//! The functions that concern the client's session: `current_setting`, `set_config` and
//! `pg_advisory_unlock_all`. [`functions`] binds those that policies and views may use.

mod advisory_locks;
pub(super) mod functions;

use std::sync::{Arc, LazyLock};

use alluvium_sql::error::SqlError;
use alluvium_sql::settings::{SessionHandle, SessionSettings, SettingChange, SettingError};
use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature,
    Volatility,
};

use super::Rules;

pub(super) const RULES: Rules =
    Rules { prepare, syntax: |statement, _| advisory_locks::check(statement), ..Rules::NONE };

fn prepare(state: &mut SessionState) -> Result<()> {
    let settings = SessionSettings::of(state);
    for kind in [Kind::CurrentSetting, Kind::SetConfig, Kind::UnlockAll] {
        let function = SessionFunction { kind, settings: Arc::clone(&settings) };
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(function)))?;
    }
    advisory_locks::register(state, &settings)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    /// Returns the value of a setting, or NULL if there is no such setting.
    CurrentSetting,
    /// Changes a setting once the statement has ended.
    SetConfig,
    /// Frees the session's advisory locks.
    UnlockAll,
}

/// A function that is bound to the session of one statement.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SessionFunction {
    kind: Kind,
    settings: Arc<SessionSettings>,
}

impl ScalarUDFImpl for SessionFunction {
    fn name(&self) -> &str {
        match self.kind {
            Kind::CurrentSetting => "current_setting",
            Kind::SetConfig => "set_config",
            Kind::UnlockAll => "pg_advisory_unlock_all",
        }
    }

    fn signature(&self) -> &Signature {
        use DataType::{Boolean, Utf8};
        static CURRENT_SETTING: LazyLock<Signature> = LazyLock::new(|| {
            let forms = [vec![Utf8], vec![Utf8, Boolean]].map(TypeSignature::Exact);
            Signature::one_of(forms.to_vec(), Volatility::Stable)
        });
        static SET_CONFIG: LazyLock<Signature> =
            LazyLock::new(|| Signature::exact(vec![Utf8, Utf8, Boolean], Volatility::Volatile));
        static UNLOCK_ALL: LazyLock<Signature> =
            LazyLock::new(|| Signature::nullary(Volatility::Volatile));
        match self.kind {
            Kind::CurrentSetting => &CURRENT_SETTING,
            Kind::SetConfig => &SET_CONFIG,
            Kind::UnlockAll => &UNLOCK_ALL,
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let args = call.args.iter().map(|arg| arg.to_array(call.number_rows));
        let args = args.collect::<Result<Vec<_>>>()?;
        let session = &self.settings.session;
        let values: StringArray = match self.kind {
            Kind::CurrentSetting => {
                let names = args[0].as_string::<i32>().iter();
                names.map(|name| session.values().get(name?)).collect()
            }
            Kind::SetConfig => {
                let rows = 0..call.number_rows;
                rows.map(|row| set_config(session, &args, row).map(Some)).collect::<Result<_>>()?
            }
            Kind::UnlockAll => {
                if let Some(resources) = session.resources() {
                    resources.unlock_all();
                }
                StringArray::from(vec![""; call.number_rows])
            }
        };
        Ok(ColumnarValue::Array(Arc::new(values)))
    }
}

fn set_config(session: &SessionHandle, args: &[ArrayRef], row: usize) -> Result<String> {
    let text = |index: usize| {
        let texts = args[index].as_string::<i32>();
        texts.is_valid(row).then(|| texts.value(row).to_owned())
    };
    let Some(name) = text(0) else {
        return exec_err!("set_config needs the name of a setting, not NULL");
    };
    let is_local = args[2].is_valid(row) && args[2].as_boolean().value(row);
    session.request(SettingChange { name, value: text(1), is_local }).map_err(|error| match error {
        SettingError::Unknown(reason) | SettingError::Invalid(reason) => {
            SqlError::invalid(reason).into()
        }
        SettingError::Unsupported(reason) => SqlError::unsupported(reason).into(),
    })
}
