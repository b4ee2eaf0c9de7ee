//! The stored forms of expressions.
//!
//! ```text
//! expression: kind text | the parts of that kind
//! column:     relation | name text
//! relation:   list of text, with no item if there is none
//! sort key:   expression | ascending flag | nulls first flag
//! ```
//!
//! A column refers to the stored schema of its node's input, so no name in the catalog concerns it.

use datafusion::common::metadata::FieldMetadata;
use datafusion::common::{Column, TableReference};
use datafusion::logical_expr::expr::{
    AggregateFunction, AggregateFunctionParams, Alias, HigherOrderFunction, InList, Lambda,
    LambdaVariable, NullTreatment, ScalarFunction, WindowFunction, WindowFunctionParams,
};
use datafusion::logical_expr::{
    Between, BinaryExpr, Case, Cast, Expr, Like, Operator, SortExpr, TryCast, WindowFrame,
    WindowFrameBound, WindowFrameUnits,
};

use super::codec::{Decoder, Encoder, PlanError, Result, malformed, unknown};

const OPERATORS: &[(&str, Operator)] = &[
    ("=", Operator::Eq),
    ("<>", Operator::NotEq),
    ("<", Operator::Lt),
    ("<=", Operator::LtEq),
    (">", Operator::Gt),
    (">=", Operator::GtEq),
    ("+", Operator::Plus),
    ("-", Operator::Minus),
    ("*", Operator::Multiply),
    ("/", Operator::Divide),
    ("%", Operator::Modulo),
    ("and", Operator::And),
    ("or", Operator::Or),
    ("is distinct from", Operator::IsDistinctFrom),
    ("is not distinct from", Operator::IsNotDistinctFrom),
    ("~", Operator::RegexMatch),
    ("~*", Operator::RegexIMatch),
    ("!~", Operator::RegexNotMatch),
    ("!~*", Operator::RegexNotIMatch),
    ("~~", Operator::LikeMatch),
    ("~~*", Operator::ILikeMatch),
    ("!~~", Operator::NotLikeMatch),
    ("!~~*", Operator::NotILikeMatch),
    ("&", Operator::BitwiseAnd),
    ("|", Operator::BitwiseOr),
    ("#", Operator::BitwiseXor),
    (">>", Operator::BitwiseShiftRight),
    ("<<", Operator::BitwiseShiftLeft),
    ("||", Operator::StringConcat),
];

const NULL_TREATMENTS: &[(&str, Option<NullTreatment>)] = &[
    ("", None),
    ("ignore", Some(NullTreatment::IgnoreNulls)),
    ("respect", Some(NullTreatment::RespectNulls)),
];

const FRAME_UNITS: &[(&str, WindowFrameUnits)] = &[
    ("rows", WindowFrameUnits::Rows),
    ("range", WindowFrameUnits::Range),
    ("groups", WindowFrameUnits::Groups),
];

impl Encoder<'_> {
    pub fn exprs(&mut self, exprs: &[Expr]) -> Result<()> {
        self.list(exprs, Self::expr)
    }

    pub fn expr(&mut self, expr: &Expr) -> Result<()> {
        self.nested(|encoder| encoder.expr_of_kind(expr))
    }

    fn expr_of_kind(&mut self, expr: &Expr) -> Result<()> {
        match expr {
            Expr::Column(column) => {
                self.writer.text("column");
                self.column(column)
            }
            Expr::Literal(value, metadata) => {
                self.writer.text("constant");
                self.constant(value)?;
                self.optional(metadata.as_ref().map(FieldMetadata::inner), Self::metadata)
            }
            Expr::Alias(Alias { expr, relation, name, metadata }) => {
                self.begin("alias", expr)?;
                self.relation(relation.as_ref())?;
                self.writer.text(name);
                self.optional(metadata.as_ref().map(FieldMetadata::inner), Self::metadata)
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                self.begin("binary", left)?;
                self.choice(OPERATORS, op)?;
                self.expr(right)
            }
            Expr::Not(operand) => self.begin("not", operand),
            Expr::Negative(operand) => self.begin("negative", operand),
            Expr::IsNull(operand) => self.begin("is null", operand),
            Expr::IsNotNull(operand) => self.begin("is not null", operand),
            Expr::IsTrue(operand) => self.begin("is true", operand),
            Expr::IsNotTrue(operand) => self.begin("is not true", operand),
            Expr::IsFalse(operand) => self.begin("is false", operand),
            Expr::IsNotFalse(operand) => self.begin("is not false", operand),
            Expr::IsUnknown(operand) => self.begin("is unknown", operand),
            Expr::IsNotUnknown(operand) => self.begin("is not unknown", operand),
            Expr::Like(like) => self.like("like", like),
            Expr::SimilarTo(like) => self.like("similar to", like),
            Expr::Between(Between { expr, negated, low, high }) => {
                self.begin("between", expr)?;
                self.writer.flag(*negated);
                self.expr(low)?;
                self.expr(high)
            }
            Expr::InList(InList { expr, list, negated }) => {
                self.begin("in", expr)?;
                self.writer.flag(*negated);
                self.exprs(list)
            }
            Expr::Case(case) => self.case(case),
            Expr::Cast(Cast { expr, field }) => {
                self.begin("cast", expr)?;
                self.field(field)
            }
            Expr::TryCast(TryCast { expr, field }) => {
                self.begin("try cast", expr)?;
                self.field(field)
            }
            other => self.call_or_lambda(other),
        }
    }

    fn call_or_lambda(&mut self, expr: &Expr) -> Result<()> {
        match expr {
            Expr::ScalarFunction(ScalarFunction { func, args }) => {
                self.writer.text("call");
                self.scalar_function(func)?;
                self.exprs(args)
            }
            Expr::AggregateFunction(call) => self.aggregate_call(call),
            Expr::WindowFunction(call) => self.window_call(call),
            Expr::HigherOrderFunction(HigherOrderFunction { func, args }) => {
                self.writer.text("higher-order call");
                self.higher_order_function(func)?;
                self.exprs(args)
            }
            Expr::Lambda(Lambda { params, body }) => {
                self.begin("lambda", body)?;
                self.list(params, |encoder, name| encoder.text(name))
            }
            Expr::LambdaVariable(LambdaVariable { name, field, .. }) => {
                self.writer.text("variable");
                self.writer.text(name);
                self.optional(field.as_ref(), Self::field)
            }
            other => Err(PlanError::Unsupported(other.variant_name().to_owned())),
        }
    }

    /// Writes the kind of an expression and its first operand.
    fn begin(&mut self, kind: &str, operand: &Expr) -> Result<()> {
        self.writer.text(kind);
        self.expr(operand)
    }

    fn like(&mut self, kind: &str, like: &Like) -> Result<()> {
        let Like { negated, expr, pattern, escape_char, case_insensitive } = like;
        self.begin(kind, expr)?;
        self.expr(pattern)?;
        self.writer.flag(*negated);
        self.writer.flag(*case_insensitive);
        self.text(&String::from_iter(*escape_char))
    }

    fn case(&mut self, case: &Case) -> Result<()> {
        let Case { expr, when_then_expr, else_expr } = case;
        self.writer.text("case");
        self.optional(expr.as_deref(), Self::expr)?;
        self.list(when_then_expr, |encoder, (condition, result)| {
            encoder.expr(condition)?;
            encoder.expr(result)
        })?;
        self.optional(else_expr.as_deref(), Self::expr)
    }

    fn aggregate_call(&mut self, call: &AggregateFunction) -> Result<()> {
        let AggregateFunctionParams { args, distinct, filter, order_by, null_treatment } =
            &call.params;
        self.writer.text("aggregate call");
        self.aggregate_function(&call.func)?;
        self.exprs(args)?;
        self.writer.flag(*distinct);
        self.optional(filter.as_deref(), Self::expr)?;
        self.list(order_by, Self::sort_key)?;
        self.choice(NULL_TREATMENTS, null_treatment)
    }

    fn window_call(&mut self, call: &WindowFunction) -> Result<()> {
        let WindowFunctionParams {
            args,
            partition_by,
            order_by,
            window_frame,
            filter,
            null_treatment,
            distinct,
        } = &call.params;
        self.writer.text("window call");
        self.window_function(&call.fun)?;
        self.exprs(args)?;
        self.exprs(partition_by)?;
        self.list(order_by, Self::sort_key)?;
        self.choice(FRAME_UNITS, &window_frame.units)?;
        self.frame_bound(&window_frame.start_bound)?;
        self.frame_bound(&window_frame.end_bound)?;
        self.optional(filter.as_deref(), Self::expr)?;
        self.choice(NULL_TREATMENTS, null_treatment)?;
        self.writer.flag(*distinct);
        Ok(())
    }

    fn frame_bound(&mut self, bound: &WindowFrameBound) -> Result<()> {
        let (kind, distance) = match bound {
            WindowFrameBound::CurrentRow => return self.text("current row"),
            WindowFrameBound::Preceding(distance) => ("preceding", distance),
            WindowFrameBound::Following(distance) => ("following", distance),
        };
        self.writer.text(kind);
        self.constant(distance)
    }

    pub fn sort_key(&mut self, key: &SortExpr) -> Result<()> {
        self.expr(&key.expr)?;
        self.writer.flag(key.asc);
        self.writer.flag(key.nulls_first);
        Ok(())
    }

    pub fn column(&mut self, column: &Column) -> Result<()> {
        self.relation(column.relation.as_ref())?;
        self.text(&column.name)
    }

    pub fn relation(&mut self, relation: Option<&TableReference>) -> Result<()> {
        let parts = relation.map(TableReference::to_vec).unwrap_or_default();
        self.list(&parts, |encoder, part| encoder.text(part))
    }
}

impl Decoder<'_> {
    pub fn exprs(&mut self) -> Result<Vec<Expr>> {
        self.list(Self::expr)
    }

    pub fn expr(&mut self) -> Result<Expr> {
        self.nested(Self::expr_of_kind)
    }

    pub fn operand(&mut self) -> Result<Box<Expr>> {
        self.expr().map(Box::new)
    }

    /// The fields of a struct are evaluated as they are listed, which is their stored order.
    fn expr_of_kind(&mut self) -> Result<Expr> {
        Ok(match self.reader.text()? {
            "column" => Expr::Column(self.column()?),
            "constant" => Expr::Literal(self.constant()?, self.field_metadata()?),
            "alias" => Expr::Alias(Alias {
                expr: self.operand()?,
                relation: self.relation()?,
                name: self.text()?,
                metadata: self.field_metadata()?,
            }),
            "binary" => Expr::BinaryExpr(BinaryExpr {
                left: self.operand()?,
                op: self.choice(OPERATORS)?,
                right: self.operand()?,
            }),
            "not" => Expr::Not(self.operand()?),
            "negative" => Expr::Negative(self.operand()?),
            "is null" => Expr::IsNull(self.operand()?),
            "is not null" => Expr::IsNotNull(self.operand()?),
            "is true" => Expr::IsTrue(self.operand()?),
            "is not true" => Expr::IsNotTrue(self.operand()?),
            "is false" => Expr::IsFalse(self.operand()?),
            "is not false" => Expr::IsNotFalse(self.operand()?),
            "is unknown" => Expr::IsUnknown(self.operand()?),
            "is not unknown" => Expr::IsNotUnknown(self.operand()?),
            "like" => Expr::Like(self.like()?),
            "similar to" => Expr::SimilarTo(self.like()?),
            "between" => Expr::Between(Between {
                expr: self.operand()?,
                negated: self.reader.flag()?,
                low: self.operand()?,
                high: self.operand()?,
            }),
            "in" => Expr::InList(InList {
                expr: self.operand()?,
                negated: self.reader.flag()?,
                list: self.exprs()?,
            }),
            "case" => Expr::Case(Case {
                expr: self.optional(Self::operand)?,
                when_then_expr: self
                    .list(|decoder| Ok((decoder.operand()?, decoder.operand()?)))?,
                else_expr: self.optional(Self::operand)?,
            }),
            "cast" => Expr::Cast(Cast { expr: self.operand()?, field: self.field()? }),
            "try cast" => Expr::TryCast(TryCast { expr: self.operand()?, field: self.field()? }),
            "call" => Expr::ScalarFunction(ScalarFunction {
                func: self.scalar_function()?,
                args: self.exprs()?,
            }),
            "aggregate call" => self.aggregate_call()?,
            "window call" => self.window_call()?,
            "higher-order call" => Expr::HigherOrderFunction(HigherOrderFunction {
                func: self.higher_order_function()?,
                args: self.exprs()?,
            }),
            "lambda" => {
                Expr::Lambda(Lambda { body: self.operand()?, params: self.list(Self::text)? })
            }
            "variable" => Expr::LambdaVariable(LambdaVariable {
                name: self.text()?,
                field: self.optional(Self::field)?,
                spans: Default::default(),
            }),
            other => return Err(unknown(other)),
        })
    }

    fn field_metadata(&mut self) -> Result<Option<FieldMetadata>> {
        Ok(self.optional(Self::metadata)?.map(FieldMetadata::new))
    }

    fn like(&mut self) -> Result<Like> {
        Ok(Like {
            expr: self.operand()?,
            pattern: self.operand()?,
            negated: self.reader.flag()?,
            case_insensitive: self.reader.flag()?,
            escape_char: self.reader.text()?.chars().next(),
        })
    }

    fn aggregate_call(&mut self) -> Result<Expr> {
        let func = self.aggregate_function()?;
        let params = AggregateFunctionParams {
            args: self.exprs()?,
            distinct: self.reader.flag()?,
            filter: self.optional(Self::operand)?,
            order_by: self.list(Self::sort_key)?,
            null_treatment: self.choice(NULL_TREATMENTS)?,
        };
        Ok(Expr::AggregateFunction(AggregateFunction { func, params }))
    }

    fn window_call(&mut self) -> Result<Expr> {
        let fun = self.window_function()?;
        let params = WindowFunctionParams {
            args: self.exprs()?,
            partition_by: self.exprs()?,
            order_by: self.list(Self::sort_key)?,
            window_frame: self.frame()?,
            filter: self.optional(Self::operand)?,
            null_treatment: self.choice(NULL_TREATMENTS)?,
            distinct: self.reader.flag()?,
        };
        Ok(Expr::WindowFunction(Box::new(WindowFunction { fun, params })))
    }

    fn frame(&mut self) -> Result<WindowFrame> {
        let units = self.choice(FRAME_UNITS)?;
        let start = self.frame_bound()?;
        let end = self.frame_bound()?;
        Ok(WindowFrame::new_bounds(units, start, end))
    }

    fn frame_bound(&mut self) -> Result<WindowFrameBound> {
        match self.reader.text()? {
            "current row" => Ok(WindowFrameBound::CurrentRow),
            "preceding" => self.constant().map(WindowFrameBound::Preceding),
            "following" => self.constant().map(WindowFrameBound::Following),
            other => Err(unknown(other)),
        }
    }

    pub fn sort_key(&mut self) -> Result<SortExpr> {
        let expr = self.expr()?;
        Ok(SortExpr { expr, asc: self.reader.flag()?, nulls_first: self.reader.flag()? })
    }

    pub fn column(&mut self) -> Result<Column> {
        let relation = self.relation()?;
        Ok(Column::new(relation, self.text()?))
    }

    pub fn relation(&mut self) -> Result<Option<TableReference>> {
        let parts = self.list(|decoder| Ok(decoder.reader.text()?))?;
        Ok(match parts[..] {
            [] => None,
            [table] => Some(TableReference::bare(table)),
            [schema, table] => Some(TableReference::partial(schema, table)),
            [catalog, schema, table] => Some(TableReference::full(catalog, schema, table)),
            _ => return Err(malformed("the name of a table has over three parts")),
        })
    }
}
