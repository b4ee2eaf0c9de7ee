//! The stored forms of the nodes of a logical plan.
//!
//! ```text
//! node:   kind text | the parts of that kind, with its inputs as nodes
//! schema: list of (relation | field) | metadata
//! ```
//!
//! A node has its schema, so no release derives other names or types for it. To add a kind of node,
//! such as an extension, give it an arm in both `node_of_kind`.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_formats::columns::query_schema;
use datafusion::common::{
    DFSchema, DFSchemaRef, NullEquality, NullHandling, TableReference, UnnestOptions,
};
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{
    Aggregate, ColumnUnnestList, EmptyRelation, Extension, Filter, Join, JoinConstraint, JoinType,
    Limit, LogicalPlan, Projection, Sort, SubqueryAlias, TableScan, Union, Unnest, Values, Window,
};

use super::codec::{Decoder, Encoder, PlanError, Result, malformed, unknown};
use super::column_ids;
use crate::views::dataflow::temporal::TemporalNode;
use crate::views::placeholder::{Placeholder, PlaceholderKind, stands_for, stream_of};

const JOIN_TYPES: &[(&str, JoinType)] = &[
    ("inner", JoinType::Inner),
    ("left", JoinType::Left),
    ("right", JoinType::Right),
    ("full", JoinType::Full),
    ("left semi", JoinType::LeftSemi),
    ("right semi", JoinType::RightSemi),
    ("left anti", JoinType::LeftAnti),
    ("right anti", JoinType::RightAnti),
    ("left mark", JoinType::LeftMark),
    ("right mark", JoinType::RightMark),
];

const JOIN_CONSTRAINTS: &[(&str, JoinConstraint)] =
    &[("on", JoinConstraint::On), ("using", JoinConstraint::Using)];

const NULL_EQUALITIES: &[(&str, NullEquality)] = &[
    ("nulls differ", NullEquality::NullEqualsNothing),
    ("nulls match", NullEquality::NullEqualsNull),
];

const EMPTY_LISTS: &[(&str, NullHandling)] = &[
    ("dropped", NullHandling::Drop),
    ("null kept", NullHandling::Preserve),
    ("kept", NullHandling::PreserveAndExpandEmpty),
];

impl Encoder<'_> {
    pub fn node(&mut self, plan: &LogicalPlan) -> Result<()> {
        self.nested(|encoder| encoder.node_of_kind(plan))
    }

    fn node_of_kind(&mut self, plan: &LogicalPlan) -> Result<()> {
        if let Some(join) = TemporalNode::of(plan) {
            return self.temporal_join(join);
        }
        match plan {
            LogicalPlan::TableScan(scan) if scan.filters.is_empty() && scan.fetch.is_none() => {
                self.scan(scan)
            }
            LogicalPlan::Projection(projection) => {
                self.begin_node("projection", &projection.input)?;
                self.exprs(&projection.expr)?;
                self.schema(&projection.schema)
            }
            LogicalPlan::Filter(filter) => {
                self.begin_node("filter", &filter.input)?;
                self.expr(&filter.predicate)
            }
            LogicalPlan::SubqueryAlias(alias) => {
                self.begin_node("alias", &alias.input)?;
                self.relation(Some(&alias.alias))?;
                self.schema(&alias.schema)
            }
            LogicalPlan::Aggregate(aggregate) => {
                self.begin_node("aggregate", &aggregate.input)?;
                self.exprs(&aggregate.group_expr)?;
                self.exprs(&aggregate.aggr_expr)?;
                self.schema(&aggregate.schema)
            }
            LogicalPlan::Window(Window { input, window_expr, schema }) => {
                self.begin_node("window", input)?;
                self.exprs(window_expr)?;
                self.schema(schema)
            }
            LogicalPlan::Sort(Sort { expr, input, fetch }) => {
                self.begin_node("sort", input)?;
                self.list(expr, Self::sort_key)?;
                self.optional(fetch.as_ref(), Self::number)
            }
            LogicalPlan::Limit(Limit { skip, fetch, input }) => {
                self.begin_node("limit", input)?;
                self.optional(skip.as_deref(), Self::expr)?;
                self.optional(fetch.as_deref(), Self::expr)
            }
            LogicalPlan::Union(Union { inputs, schema }) => {
                self.writer.text("union");
                self.list(inputs, |encoder, input| encoder.node(input))?;
                self.schema(schema)
            }
            LogicalPlan::Values(Values { schema, values }) => {
                self.writer.text("values");
                self.list(values, |encoder, row| encoder.exprs(row))?;
                self.schema(schema)
            }
            LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row, schema }) => {
                self.writer.text("empty");
                self.writer.flag(*produce_one_row);
                self.schema(schema)
            }
            LogicalPlan::Join(join) if !join.null_aware => self.join(join),
            LogicalPlan::Unnest(unnest) if unnest.struct_type_columns.is_empty() => {
                self.unnest(unnest)
            }
            other => Err(PlanError::Unsupported(other.display().to_string())),
        }
    }

    /// Writes the kind of a node and its first input.
    fn begin_node(&mut self, kind: &str, input: &LogicalPlan) -> Result<()> {
        self.writer.text(kind);
        self.node(input)
    }

    fn scan(&mut self, scan: &TableScan) -> Result<()> {
        let all = || (0..scan.projected_schema.fields().len()).collect();
        let columns: Vec<usize> = scan.projection.clone().unwrap_or_else(all);
        if let Some((PlaceholderKind::View(name), schema)) = stands_for(scan) {
            self.writer.text("view");
            self.writer.text(&name);
            self.schema(&DFSchema::try_from(schema)?)?;
            self.list(&columns, Self::number)?;
            self.relation(Some(&scan.table_name))?;
            return self.schema(&scan.projected_schema);
        }
        let stream = stream_of(scan).ok_or_else(|| unknown(scan.table_name.table()))?;
        let ids = column_ids(&stream);
        self.writer.text("scan");
        self.writer.u64(stream.id.0);
        self.list(&columns, |encoder, column| encoder.text(&ids[*column]))?;
        self.relation(Some(&scan.table_name))?;
        self.schema(&scan.projected_schema)
    }

    fn join(&mut self, join: &Join) -> Result<()> {
        self.begin_node("join", &join.left)?;
        self.node(&join.right)?;
        self.list(&join.on, |encoder, (left, right)| {
            encoder.expr(left)?;
            encoder.expr(right)
        })?;
        self.optional(join.filter.as_ref(), Self::expr)?;
        self.choice(JOIN_TYPES, &join.join_type)?;
        self.choice(JOIN_CONSTRAINTS, &join.join_constraint)?;
        self.choice(NULL_EQUALITIES, &join.null_equality)?;
        self.schema(&join.schema)
    }

    fn temporal_join(&mut self, join: &TemporalNode) -> Result<()> {
        let TemporalNode { events, table, join_type, time, condition, schema } = join;
        self.begin_node("temporal join", events)?;
        self.node(table)?;
        self.choice(JOIN_TYPES, join_type)?;
        self.expr(time)?;
        self.expr(condition)?;
        self.schema(schema)
    }

    fn unnest(&mut self, unnest: &Unnest) -> Result<()> {
        self.begin_node("unnest", &unnest.input)?;
        self.list(&unnest.exec_columns, Self::column)?;
        self.list(&unnest.list_type_columns, |encoder, (column, list)| {
            encoder.number(column)?;
            encoder.column(&list.output_column)?;
            encoder.number(&list.depth)
        })?;
        self.list(&unnest.dependency_indices, Self::number)?;
        self.choice(EMPTY_LISTS, &unnest.options.null_handling)?;
        self.schema(&unnest.schema)
    }

    fn schema(&mut self, schema: &DFSchema) -> Result<()> {
        self.writer.count(schema.fields().len());
        for (relation, field) in schema.iter() {
            self.relation(relation)?;
            self.field(field)?;
        }
        self.metadata(&BTreeMap::from_iter(schema.metadata().clone()))
    }
}

impl Decoder<'_> {
    pub fn node(&mut self) -> Result<LogicalPlan> {
        self.nested(Self::node_of_kind)
    }

    fn input(&mut self) -> Result<Arc<LogicalPlan>> {
        self.node().map(Arc::new)
    }

    /// The fields of a struct are evaluated as they are listed, which is their stored order.
    fn node_of_kind(&mut self) -> Result<LogicalPlan> {
        Ok(match self.reader.text()? {
            "scan" => self.scan()?,
            "view" => self.view()?,
            "projection" => {
                let input = self.input()?;
                let exprs = self.exprs()?;
                let schema = self.schema()?;
                LogicalPlan::Projection(Projection::try_new_with_schema(exprs, input, schema)?)
            }
            "filter" => {
                // `try_new` would rewrite the condition.
                let input = self.input()?;
                LogicalPlan::Filter(Filter::new(self.expr()?, input))
            }
            "alias" => {
                let input = self.input()?;
                let mut alias = SubqueryAlias::try_new(input, self.table_name()?)?;
                alias.schema = self.schema()?;
                LogicalPlan::SubqueryAlias(alias)
            }
            "aggregate" => {
                let input = self.input()?;
                let keys = self.exprs()?;
                let calls = self.exprs()?;
                let schema = self.schema()?;
                LogicalPlan::Aggregate(Aggregate::try_new_with_schema(input, keys, calls, schema)?)
            }
            "window" => LogicalPlan::Window(Window {
                input: self.input()?,
                window_expr: self.exprs()?,
                schema: self.schema()?,
            }),
            "sort" => LogicalPlan::Sort(Sort {
                input: self.input()?,
                expr: self.list(Self::sort_key)?,
                fetch: self.optional(Self::number)?,
            }),
            "limit" => LogicalPlan::Limit(Limit {
                input: self.input()?,
                skip: self.optional(Self::operand)?,
                fetch: self.optional(Self::operand)?,
            }),
            "union" => LogicalPlan::Union(Union {
                inputs: self.list(Self::input)?,
                schema: self.schema()?,
            }),
            "values" => LogicalPlan::Values(Values {
                values: self.list(Self::exprs)?,
                schema: self.schema()?,
            }),
            "empty" => LogicalPlan::EmptyRelation(EmptyRelation {
                produce_one_row: self.reader.flag()?,
                schema: self.schema()?,
            }),
            "join" => self.join()?,
            "temporal join" => self.temporal_join()?,
            "unnest" => self.unnest()?,
            other => return Err(unknown(other)),
        })
    }

    /// Reads a scan, and finds its columns in the present definition of its stream.
    fn scan(&mut self) -> Result<LogicalPlan> {
        let id = StreamId(self.reader.u64()?);
        let columns = self.list(Self::text)?;
        let table_name = self.table_name()?;
        let projected_schema = self.schema()?;
        if columns.len() != projected_schema.fields().len() {
            return Err(malformed("a scan and its schema differ in their number of columns"));
        }

        let stream = self.streams.iter().find(|stream| stream.id == id);
        let stream = stream.ok_or(PlanError::Outdated)?;
        let ids = column_ids(stream);
        let present = query_schema(&stream.definition.schema);
        let mut projection = Vec::new();
        for (column, planned) in columns.iter().zip(projected_schema.fields()) {
            let index = ids.iter().position(|id| id == column).ok_or(PlanError::Outdated)?;
            let field = present.field(index);
            if field.data_type() != planned.data_type()
                || field.is_nullable() != planned.is_nullable()
            {
                return Err(PlanError::Outdated);
            }
            projection.push(index);
        }

        let table = Placeholder::new(PlaceholderKind::Stream(Arc::clone(stream)), present);
        Ok(scan_of(table, table_name, projection, projected_schema))
    }

    /// Reads the scan of a part, of a mirrored view, or of a view with a horizon.
    fn view(&mut self) -> Result<LogicalPlan> {
        let name = self.text()?;
        let schema = Arc::clone(self.schema()?.inner());
        let projection = self.list(Self::number)?;
        let table_name = self.table_name()?;
        let projected_schema = self.schema()?;
        if projection.len() != projected_schema.fields().len()
            || projection.iter().any(|column| schema.fields().len() <= *column)
        {
            return Err(malformed("a scan has other columns than its view"));
        }
        let table = Placeholder::new(PlaceholderKind::View(name), schema);
        Ok(scan_of(table, table_name, projection, projected_schema))
    }

    fn join(&mut self) -> Result<LogicalPlan> {
        Ok(LogicalPlan::Join(Join {
            left: self.input()?,
            right: self.input()?,
            on: self.list(|decoder| Ok((decoder.expr()?, decoder.expr()?)))?,
            filter: self.optional(Self::expr)?,
            join_type: self.choice(JOIN_TYPES)?,
            join_constraint: self.choice(JOIN_CONSTRAINTS)?,
            null_equality: self.choice(NULL_EQUALITIES)?,
            schema: self.schema()?,
            null_aware: false,
        }))
    }

    fn temporal_join(&mut self) -> Result<LogicalPlan> {
        let join = TemporalNode {
            events: self.node()?,
            table: self.node()?,
            join_type: self.choice(JOIN_TYPES)?,
            time: self.expr()?,
            condition: self.expr()?,
            schema: self.schema()?,
        };
        Ok(LogicalPlan::Extension(Extension { node: Arc::new(join) }))
    }

    fn unnest(&mut self) -> Result<LogicalPlan> {
        let input = self.input()?;
        let exec_columns = self.list(Self::column)?;
        let list_type_columns = self.list(|decoder| {
            let column = decoder.number()?;
            let output_column = decoder.column()?;
            Ok((column, ColumnUnnestList { output_column, depth: decoder.number()? }))
        })?;
        let dependency_indices = self.list(Self::number)?;
        let null_handling = self.choice(EMPTY_LISTS)?;
        Ok(LogicalPlan::Unnest(Unnest {
            input,
            exec_columns,
            list_type_columns,
            struct_type_columns: Vec::new(),
            dependency_indices,
            schema: self.schema()?,
            options: UnnestOptions { null_handling, recursions: Vec::new() },
        }))
    }

    fn table_name(&mut self) -> Result<TableReference> {
        self.relation()?.ok_or_else(|| malformed("a table has no name"))
    }

    fn schema(&mut self) -> Result<DFSchemaRef> {
        let fields = self.list(|decoder| Ok((decoder.relation()?, decoder.field()?)))?;
        let metadata = self.metadata()?.into_iter().collect();
        Ok(Arc::new(DFSchema::new_with_metadata(fields, metadata)?))
    }
}

fn scan_of(
    table: Placeholder,
    table_name: TableReference,
    projection: Vec<usize>,
    projected_schema: DFSchemaRef,
) -> LogicalPlan {
    LogicalPlan::TableScan(TableScan {
        table_name,
        source: provider_as_source(Arc::new(table)),
        projection: Some(projection),
        projected_schema,
        filters: Vec::new(),
        fetch: None,
        statistics_requests: Default::default(),
    })
}
