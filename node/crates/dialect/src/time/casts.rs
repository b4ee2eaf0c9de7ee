//! Replaces the casts whose result differs from Arrow's: those from text, those that depend on the
//! session's zone, and those between differences and intervals.

use alluvium_functions::scalar::types::Type::{
    self, Date, Difference, Instant, Interval, Local, Text, Time,
};
use alluvium_functions::time::functions::{
    self, DIFFERENCE_INTERVAL, INSTANT_TEXT, INTERVAL_LENGTH,
};
use alluvium_functions::time::{clock, input};
use alluvium_sql::error::SqlError;
use alluvium_sql::settings::UTC;
use arrow::array::Array;
use arrow::datatypes::{DataType, IntervalMonthDayNano};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable, TryCast, cast, lit};

use super::session_zone::Session;

/// Rewrites one expression, whose types have been coerced.
pub(super) fn rewrite(
    expr: Expr,
    schema: &DFSchema,
    session: &Session<'_>,
) -> Result<Transformed<Expr>> {
    let (Expr::Cast(Cast { expr: operand, field })
    | Expr::TryCast(TryCast { expr: operand, field })) = &expr
    else {
        return Ok(Transformed::no(expr));
    };
    let casting = Casting { schema, session, or_null: matches!(expr, Expr::TryCast(_)) };
    Ok(match casting.replacement(operand, field.data_type())? {
        Some(replacement) => Transformed::yes(replacement),
        None => Transformed::no(expr),
    })
}

struct Casting<'a> {
    schema: &'a DFSchema,
    session: &'a Session<'a>,
    /// True for `TRY_CAST`.
    or_null: bool,
}

impl Casting<'_> {
    /// Returns what takes the place of a cast, or `None` if Arrow's is right.
    fn replacement(&self, operand: &Expr, target: &DataType) -> Result<Option<Expr>> {
        let (session, is_utc) = (self.session, self.session.zone.is_utc());
        if let DataType::List(item) = target {
            return self.of_list(operand, item.data_type(), target);
        }
        let Some(to) =
            Type::of(target).filter(|to| target.is_temporal() || (*to == Text && !is_utc))
        else {
            return Ok(None);
        };
        let Some(from) = Type::of(&operand.get_type(self.schema)?) else { return Ok(None) };
        let as_its_type = || operand.clone().cast_to(&from.arrow(), self.schema);
        let converted = match (from, to) {
            (Text, _) => match self.of_text(operand, to)? {
                Some(converted) => converted,
                None => return Ok(None),
            },
            (Difference, Interval) => {
                session.call(DIFFERENCE_INTERVAL.name(), vec![as_its_type()?])?
            }
            (Interval, Difference) => session.call(INTERVAL_LENGTH.name(), vec![as_its_type()?])?,
            _ if is_utc => return Ok(None),
            (Instant, Date | Time | Local) => session.at_zone(as_its_type()?)?,
            (Date | Local, Instant) => {
                session.at_zone(operand.clone().cast_to(&Local.arrow(), self.schema)?)?
            }
            (Instant, Text) => {
                session.call(INSTANT_TEXT.name(), vec![as_its_type()?, session.zone_argument()])?
            }
            _ => return Ok(None),
        };
        converted.cast_to(target, self.schema).map(Some)
    }

    fn of_text(&self, operand: &Expr, to: Type) -> Result<Option<Expr>> {
        let Some(parser) = functions::parser_of(to, self.or_null) else { return Ok(None) };
        let text = operand.as_literal().and_then(|value| value.try_as_str()?);
        let Some(text) = text.filter(|_| !self.or_null) else {
            let zone = (to == Instant && !self.session.zone.is_utc())
                .then(|| self.session.zone_argument());
            let args = [operand.clone()].into_iter().chain(zone).collect();
            return self.session.call(parser.name(), args).map(Some);
        };
        if let Some(relative) = self.relative_to_now(text, to)? {
            return Ok(Some(relative));
        }
        let value = match to {
            Date => ScalarValue::Date32(Some(input::date(text)?)),
            Time => ScalarValue::Time64Microsecond(Some(input::time(text)?)),
            Local => ScalarValue::TimestampMicrosecond(Some(input::local(text)?), None),
            Instant => {
                let instant = input::instant(text, self.session.zone)?;
                ScalarValue::TimestampMicrosecond(Some(instant), Some(UTC.into()))
            }
            _ => ScalarValue::IntervalMonthDayNano(Some(input::interval(text)?)),
        };
        // Stored views have these casts, and are not rebuilt if they stay.
        let is_as_before = matches!(to, Date | Time)
            && ScalarValue::from(text).cast_to(&to.arrow()).is_ok_and(|before| before == value);
        Ok((!is_as_before).then(|| lit(value)))
    }

    /// Returns the time that a word such as `now` or `yesterday` stands for.
    fn relative_to_now(&self, text: &str, to: Type) -> Result<Option<Expr>> {
        let session = self.session;
        let days = match text.trim().to_ascii_lowercase().as_str() {
            _ if to == Interval => return Ok(None),
            "now" if to == Instant => return session.call(clock::NOW, Vec::new()).map(Some),
            "now" => return session.local_now().map(Some),
            "yesterday" => -1,
            "today" => 0,
            "tomorrow" => 1,
            "infinity" | "-infinity" => {
                let reason = "infinite times are not supported: use '0001-01-01' or '9999-12-31'";
                return Err(SqlError::unsupported(reason).into());
            }
            _ => return Ok(None),
        };
        let today = cast(cast(session.local_now()?, Date.arrow()), Local.arrow());
        let day = today
            + lit(ScalarValue::IntervalMonthDayNano(Some(IntervalMonthDayNano::new(0, days, 0))));
        Ok(Some(if to == Instant { session.at_zone(day)? } else { day }))
    }

    /// Casts the items of an array one by one, which is possible only if they are written out.
    fn of_list(&self, operand: &Expr, item: &DataType, target: &DataType) -> Result<Option<Expr>> {
        let DataType::List(from) = operand.get_type(self.schema)? else { return Ok(None) };
        let (from, to) = (Type::of(from.data_type()), Type::of(item));
        let depends_on_zone = !self.session.zone.is_utc()
            && from.is_some()
            && from != to
            && [from, to].contains(&Some(Instant));
        if !depends_on_zone && (from != Some(Text) || !item.is_temporal()) {
            return Ok(None);
        }
        let items: Vec<Expr> = match operand {
            Expr::ScalarFunction(call) if call.name() == "make_array" => call.args.clone(),
            Expr::Literal(ScalarValue::List(list), _) if list.is_valid(0) => {
                let values = list.value(0);
                let item = |index| ScalarValue::try_from_array(&values, index).map(lit);
                (0..values.len()).map(item).collect::<Result<_>>()?
            }
            Expr::Literal(..) => return Ok(None),
            _ if depends_on_zone => {
                return Err(SqlError::unsupported(
                    "casting an array to or from timestamptz[] is supported only in the time zone \
                     UTC: unnest the array and cast its items",
                )
                .into());
            }
            _ => return Ok(None),
        };
        let items = items
            .into_iter()
            .map(|it| Ok(self.replacement(&it, item)?.unwrap_or_else(|| cast(it, item.clone()))));
        let list = self.session.call("make_array", items.collect::<Result<_>>()?)?;
        list.cast_to(target, self.schema).map(Some)
    }
}
