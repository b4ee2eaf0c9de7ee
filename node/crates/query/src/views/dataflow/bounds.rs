//! Derives what bounds the state of each operator, and when the horizon frees it.
//!
//! | operator | an entry is freed once no later change can have | columns that keep their lag |
//! |---|---|---|
//! | group | its key | the keys |
//! | window | its partition | those of the partition |
//! | sessions | a time within the gap of its session | the session's last time |
//! | join | its key or an overlapping span, in the other input | those of the key or span |
//!
//! [`super::lags`] defines the lag of a column. [`super::sorted_windows`], [`super::as_of`] and
//! [`super::as_of_ahead`] have the operators that keep a few rows of each key.

use alluvium_dataflow::bound::StateBound;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    Bound, Comparison, Delays, End, Lifetime, Node, NodeId, Operator, Period, RowTime, UnpairedRows,
};
use datafusion::common::DFSchema;
use datafusion::logical_expr::{self as logical, BinaryExpr, Expr, ExprSchemable, Filter, Join};

use super::as_of::AsOf;
use super::bands::closed_spans;
use super::builder::{Edge, column_of, unstorable};
use super::calendar::{is_time_or_date, period_of};
use super::lags::{Lags, is_time, lag_of, shift_of};
use super::row_times::coalesced_after_join;

/// What is known of the nodes so far.
#[derive(Default)]
pub(super) struct Bounds {
    /// The options of the horizon, if the view has one. Without it nothing is freed.
    pub delays: Option<Delays>,
    pub nodes: Vec<NodeBounds>,
    pub lifetimes: Vec<Lifetime>,
}

pub(super) struct NodeBounds {
    pub lags: Lags,
    /// For each column, the period by which its lag is corrected.
    pub periods: Vec<Option<Period>>,
    /// The times that consist of several columns.
    pub coalesced: Vec<RowTime>,
    /// True if its rows never change after the first step.
    pub is_constant: bool,
    /// True if the number of its rows does not grow with the number of events.
    pub is_finite: bool,
    /// `None` if the operator has no state.
    pub state: Option<StateBound>,
    /// For a window whose rows ascend by a time, the lag of that time in its input.
    pub order_lag: Option<i64>,
    /// The columns that are keys of an `ASOF JOIN` before it.
    pub as_of_keys: Vec<usize>,
    /// The results of timers that are true only until the time has passed a row.
    recent_marks: Vec<usize>,
}

/// One input of a join, and its key.
pub(super) struct JoinSide<'a> {
    pub edge: &'a Edge,
    pub columns: &'a DFSchema,
    pub key_exprs: &'a [Expr],
    pub key_columns: Vec<usize>,
    pub unpaired: UnpairedRows,
}

/// A value that the rows of one side of a join must reach in order to match a later change of the
/// other: `horizon − lag ≤ value`.
pub(super) struct Reach<'a> {
    pub value: &'a Expr,
    end: End,
    pub lag: i64,
    period: Option<Period>,
}

impl Bounds {
    /// Adds a node with what its kind and its inputs tell. The other methods refine that.
    pub fn add(&mut self, node: &Node) {
        let inputs = Vec::from_iter(node.inputs.iter().map(|input| &self.nodes[*input]));
        let columns = 0..node.schema.fields().len();
        let lags = match &node.operator {
            Operator::Filter(_) | Operator::Gate(_) | Operator::Union => {
                let widest = |column: usize| {
                    let lags = inputs.iter().map(|input| input.lags.get(column).copied().flatten());
                    lags.collect::<Option<Vec<i64>>>()?.into_iter().max()
                };
                columns.map(widest).collect()
            }
            Operator::Unnest(unnest) => {
                unnest.columns.iter().map(|(column, _)| inputs[0].lags[*column]).collect()
            }
            _ => vec![None; columns.len()],
        };
        let keeps_periods = matches!(node.operator, Operator::Filter(_) | Operator::Union);
        let period = |column: usize| {
            let mut all = inputs.iter().map(|input| input.periods.get(column).copied().flatten());
            all.next()?.filter(|first| keeps_periods && all.all(|other| other == Some(*first)))
        };
        let periods = (0..node.schema.fields().len()).map(period).collect();
        let is_finite = match &node.operator {
            Operator::Source(_) => false,
            Operator::Upsert(_) | Operator::Input | Operator::Fold(_) => true,
            _ => inputs.iter().all(|input| input.is_finite),
        };
        let bound = if is_finite { StateBound::Input } else { StateBound::Nothing };
        let state = node.has_state().then_some(bound);
        let (coalesced, as_of_keys) = match &node.operator {
            Operator::Filter(_) => (inputs[0].coalesced.clone(), inputs[0].as_of_keys.clone()),
            _ => (Vec::new(), Vec::new()),
        };
        let is_constant =
            !matches!(node.operator, Operator::Source(_) | Operator::Input | Operator::Timer(_))
                && inputs.iter().all(|input| input.is_constant);
        self.nodes.push(NodeBounds {
            lags,
            periods,
            coalesced,
            is_constant,
            is_finite,
            state,
            order_lag: None,
            as_of_keys,
            recent_marks: Vec::new(),
        });
    }

    pub fn project(&mut self, output: &Edge, input: &Edge, exprs: &[Expr], columns: &DFSchema) {
        let known = &self.nodes[input.node].lags;
        let lags: Lags = exprs.iter().map(|expr| lag_of(expr, columns, known)).collect();
        self.nodes[output.node].lags = lags;
        let known = &self.nodes[input.node].periods;
        let periods = Vec::from_iter(exprs.iter().map(|expr| period_of(expr, columns, known)));
        self.nodes[output.node].periods = periods;
        self.project_coalesced(output, input, exprs, columns);

        let places = |known: &[usize]| {
            let is_known =
                |expr: &Expr| column_of(expr, columns).is_some_and(|it| known.contains(&it));
            Vec::from_iter((0..exprs.len()).filter(|index| is_known(&exprs[*index])))
        };
        self.nodes[output.node].as_of_keys = places(&self.nodes[input.node].as_of_keys);
        self.nodes[output.node].recent_marks = places(&self.nodes[input.node].recent_marks);
    }

    /// `keeps_values` says whether the state of a group grows with its rows.
    pub fn group(
        &mut self,
        output: &Edge,
        input: &Edge,
        keys: usize,
        keeps_values: bool,
    ) -> Result<(), SqlError> {
        if keys == 0 {
            self.limit(output.node, !keeps_values);
        }
        self.partition(output, input, Vec::from_iter(0..keys), keys)?;

        // Totals by the keys of an `ASOF JOIN` have one entry for each, as the join has.
        let as_of_keys = &self.nodes[input.node].as_of_keys;
        if !keeps_values && (0..keys).all(|key| as_of_keys.contains(&key)) {
            self.mark(output.node, StateBound::AsOfKeys);
            self.nodes[output.node].is_finite = true;
        }
        Ok(())
    }

    /// `output` begins with the first `shown` columns of `input`.
    pub fn window(
        &mut self,
        output: &Edge,
        input: &Edge,
        partition: Vec<usize>,
        bound: Bound,
        shown: usize,
    ) -> Result<(), SqlError> {
        if partition.is_empty() && !matches!(bound, Bound::Rows { end: u64::MAX, .. }) {
            self.limit(output.node, input.is_append_only);
        }
        self.partition(output, input, partition, shown)?;

        // Without retractions, the operator drops the rows beyond its bound.
        let has_end = matches!(bound, Bound::Rows { end, .. } if end != u64::MAX);
        if has_end && input.is_append_only && self.delays.is_some() {
            self.mark(output.node, StateBound::Keys);
        }
        Ok(())
    }

    /// Refines a window that appends the first and the last time of each row's session. `keys` are
    /// the columns of its partition, and then that of the time. `lag` is that of the `last` one.
    pub fn sessions(
        &mut self,
        output: &Edge,
        keys: Vec<usize>,
        last: usize,
        lag: i64,
    ) -> Result<(), SqlError> {
        let node = output.node;
        self.nodes[node].lags[last] = Some(lag);
        self.lifetimes.retain(|lifetime| lifetime.node != node);
        self.free(node, output, keys, End::Column(last), (lag, None))?;
        self.mark_freed(node);
        Ok(())
    }

    /// `output` has leading columns of `input`, and then the result of the comparison.
    pub fn timer(&mut self, output: &Edge, input: &Edge, comparison: Comparison, frees_rows: bool) {
        let mut marks = self.nodes[input.node].recent_marks.clone();
        if matches!(comparison, Comparison::Greater | Comparison::GreaterOrEqual) {
            marks.push(output.schema.fields().len() - 1);
        }
        let node = &mut self.nodes[output.node];
        node.recent_marks = marks;
        if frees_rows {
            node.state = Some(StateBound::Time);
        }
    }

    /// A condition that requires a value to stay above a rising threshold limits the rows.
    pub fn filter(&mut self, output: &Edge, input: &Edge, filter: &Filter) {
        let marks = &self.nodes[input.node].recent_marks;
        let is_recent = requires_any(&filter.predicate, filter.input.schema(), marks);
        self.nodes[output.node].is_finite |= is_recent;
    }

    /// Each row of `output` begins with the first `shown` columns of an event, and never changes.
    pub fn temporal_join(&mut self, output: &Edge, events: &Edge, shown: usize) {
        let lags = self.nodes[events.node].lags[..shown].to_vec();
        let node = &mut self.nodes[output.node];
        node.lags[..shown].copy_from_slice(&lags);
        node.state = Some(StateBound::Input);
    }

    pub fn join(
        &mut self,
        output: &Edge,
        join: &Join,
        sides: &[JoinSide<'_>; 2],
        shows_pairs: bool,
        has_bands: bool,
        as_of: Option<&AsOf<'_>>,
    ) -> Result<(), SqlError> {
        let spans = closed_spans(join).filter(|_| has_bands);
        let mut lags = Vec::new();
        let mut times = [Vec::new(), Vec::new()];
        let mut is_bounded = true;
        for (side, own) in sides.iter().enumerate() {
            // Free the rows that no later change of the other input can match.
            let mut reaches = self.reaches(sides, side, spans);
            reaches.extend(as_of.and_then(|as_of| self.as_of_reach(&sides[0], side, as_of)));
            match reaches.iter().min_by_key(|reach| reach.lag) {
                Some(Reach { end, lag, period, .. }) => {
                    self.free(
                        output.node,
                        own.edge,
                        own.key_columns.clone(),
                        *end,
                        (*lag, *period),
                    )?;
                }
                None => is_bounded &= self.nodes[own.edge.node].is_finite,
            }

            times[side] = self.joined_times(own, &reaches);

            // An unmatched row of the other input has nulls here, which would never be final.
            let width = own.columns.fields().len();
            if shows_pairs && sides[1 - side].unpaired == UnpairedRows::Unmatched {
                lags.extend(vec![None; width]);
            } else if shows_pairs || own.unpaired != UnpairedRows::Never {
                if self.nodes[sides[1 - side].edge.node].is_constant {
                    lags.extend_from_slice(&self.nodes[own.edge.node].lags[..width]);
                } else {
                    lags.extend((0..width).map(|column| self.joined_lag(own, column, &reaches)));
                }
            }
        }
        lags.resize(output.schema.fields().len(), None);
        self.nodes[output.node].lags = lags;
        if shows_pairs {
            self.join_periods(output, sides);
        }
        self.nodes[output.node].coalesced = coalesced_after_join(sides, shows_pairs, times);
        if is_bounded {
            self.mark_freed(output.node);
        }
        Ok(())
    }

    /// Returns what a row of one side must reach, by each key and by its span.
    fn reaches<'a>(
        &self,
        sides: &[JoinSide<'a>; 2],
        side: usize,
        spans: Option<[[&'a Expr; 2]; 2]>,
    ) -> Vec<Reach<'a>> {
        let own = &sides[side];
        let other = &sides[1 - side];
        let other_lag =
            |expr: &Expr| lag_of(expr, other.columns, &self.nodes[other.edge.node].lags);
        let mut reaches = Vec::new();
        for (key, &column) in own.key_columns.iter().enumerate() {
            if let Some(lag) = self.nodes[other.edge.node].lags[other.key_columns[key]]
                && is_time_or_date(own.edge.schema.field(column).data_type())
            {
                let end = End::JoinKey { side, column };
                let period = self.nodes[other.edge.node].periods[other.key_columns[key]];
                reaches.push(Reach { value: &own.key_exprs[key], end, lag, period });
            }
        }
        // Spans overlap only if the high end of this one reaches the low end of the other.
        if let Some(spans) = spans
            && spans[side][1].get_type(own.columns).is_ok_and(|it| is_time(&it))
            && let Some(lag) = other_lag(spans[1 - side][0])
        {
            reaches.push(Reach {
                value: spans[side][1],
                end: End::Span { side },
                lag,
                period: None,
            });
        }
        reaches
    }

    /// Returns what a row of one side of an `ASOF JOIN` must reach.
    fn as_of_reach<'a>(
        &self,
        left: &JoinSide<'_>,
        side: usize,
        as_of: &AsOf<'a>,
    ) -> Option<Reach<'a>> {
        let end = End::Span { side };
        if side == 0 {
            return Some(Reach { value: as_of.time, end, lag: as_of.lag, period: None });
        }
        let lag = lag_of(as_of.time, left.columns, &self.nodes[left.edge.node].lags)?;
        Some(Reach { value: as_of.next, end, lag, period: None })
    }

    /// Returns the lag of a column after a join. A row of the result changes with its own input, or
    /// because it matches a change of the other.
    pub fn joined_lag(
        &self,
        own: &JoinSide<'_>,
        column: usize,
        reaches: &[Reach<'_>],
    ) -> Option<i64> {
        let by_match = reaches.iter().filter_map(|reach| {
            let shift = shift_of(reach.value, own.columns).filter(|it| it.column == column)?;
            reach.lag.checked_add(shift.most)
        });
        let by_own = self.nodes[own.edge.node].lags[column]?;
        Some(by_own.max(by_match.min()?))
    }

    /// Refines an operator whose state and output are divided by the columns `keys` of its input.
    /// Its output begins with the first `shown` columns of the input.
    fn partition(
        &mut self,
        output: &Edge,
        input: &Edge,
        keys: Vec<usize>,
        shown: usize,
    ) -> Result<(), SqlError> {
        for &key in keys.iter().filter(|key| **key < shown) {
            self.nodes[output.node].lags[key] = self.nodes[input.node].lags[key];
            self.nodes[output.node].periods[key] = self.nodes[input.node].periods[key];
        }
        let Some((lag, column)) = self.least_lag(input, &keys) else { return Ok(()) };
        let period = self.nodes[input.node].periods[column];
        self.free(output.node, input, keys, End::Column(column), (lag, period))?;
        self.mark_freed(output.node);
        Ok(())
    }

    /// Returns the least lag of a time among some columns, and its column.
    pub fn least_lag(&self, edge: &Edge, columns: &[usize]) -> Option<(i64, usize)> {
        let times =
            columns.iter().filter(|it| is_time_or_date(edge.schema.field(**it).data_type()));
        times.filter_map(|column| Some((self.nodes[edge.node].lags[*column]?, *column))).min()
    }

    /// Records that the query limits the rows of a node, and perhaps its state too.
    fn limit(&mut self, node: NodeId, limits_state: bool) {
        self.nodes[node].is_finite = true;
        if limits_state {
            self.nodes[node].state = Some(StateBound::Query);
        }
    }

    /// Adds a lifetime, if the view has a horizon.
    pub fn free(
        &mut self,
        node: NodeId,
        rows: &Edge,
        keys: Vec<usize>,
        end: End,
        (lag, period): (i64, Option<Period>),
    ) -> Result<(), SqlError> {
        if self.delays.is_some() {
            let lifetime = Lifetime::new(node, rows.node, &rows.schema, keys, end, lag);
            let mut lifetime = lifetime.map_err(unstorable)?;
            lifetime.period = period;
            self.lifetimes.push(lifetime);
        }
        Ok(())
    }

    /// Records that a horizon frees all state of a node that nothing else bounds.
    fn mark_freed(&mut self, node: NodeId) {
        self.mark(node, StateBound::Horizon);
    }

    /// Records the bound that a horizon gives a node which nothing else bounds.
    pub fn mark(&mut self, node: NodeId, bound: StateBound) {
        let bound = self.delays.map_or(StateBound::NeedsHorizon, |_| bound);
        let state = &mut self.nodes[node].state;
        if *state == Some(StateBound::Nothing) {
            *state = Some(bound);
        }
    }
}

/// Returns true if a condition is true only where one of the columns `marks` is.
fn requires_any(condition: &Expr, columns: &DFSchema, marks: &[usize]) -> bool {
    let requires = |term: &Expr| requires_any(term, columns, marks);
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: logical::Operator::And, right }) => {
            requires(left) || requires(right)
        }
        Expr::BinaryExpr(BinaryExpr { left, op: logical::Operator::Or, right }) => {
            requires(left) && requires(right)
        }
        other => column_of(other, columns).is_some_and(|column| marks.contains(&column)),
    }
}
