//! Plans the operators that get their rows from other views.

use std::sync::Arc;

use alluvium_dataflow::plan::{Input, Note, Upstream};
use alluvium_formats::columns::scan_schema;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Fold, Operator, Output, nullable};
use alluvium_views::fingerprint::list;
use alluvium_views::plan::Maintained;
use arrow::datatypes::{FieldRef, SchemaRef};
use datafusion::common::DFSchema;
use datafusion::logical_expr::Expr;

use super::builder::{Builder, Edge, unstorable};
use super::inline::MirroredView;
use crate::output::plain_schema;

impl Builder<'_> {
    /// Adds the changes of some columns of another view.
    pub fn input(
        &mut self,
        source: Upstream,
        columns: Vec<usize>,
        fields: &[FieldRef],
    ) -> Result<Edge, SqlError> {
        let schema = nullable(fields);
        let rows = Output::new(&schema, &[]).map_err(unstorable)?;
        let names = Vec::from_iter(fields.iter().map(|field| field.name().as_str()));
        let operator = format!("changes of {} ({})", source.view.definition.name, names.join(", "));
        let note = Note::new(operator, "that view computes them, and its state is not repeated");
        let edge = self.add(Operator::Input, &[], schema, note)?;

        // The fingerprint omits the view, so that the state outlives its replacement.
        self.description += &format!("input {};", list(&columns));
        for stream in &source.plan.streams {
            if self.streams.iter().all(|known| known.id != stream.id) {
                self.streams.push(Arc::clone(stream));
            }
        }
        let layers = &mut self.layers;
        layers.depth = layers.depth.max(source.plan.layers.depth + 1);
        for below in source.plan.layers.all().chain([&source]).cloned() {
            let list =
                if below.plan.has_stages() { &mut layers.sharded } else { &mut layers.below };
            list.push(below);
        }
        layers.sharded.sort_by_key(|below| below.view.id);
        layers.sharded.dedup_by_key(|below| below.view.id);
        layers.below.sort_by_key(Upstream::lock_order);
        layers.below.dedup_by_key(|below| below.view.id);
        layers.inputs.push(Input {
            node: edge.node as u16,
            source,
            columns,
            rows,
            is_mirrored: false,
        });
        Ok(edge)
    }

    /// Adds the changes of some columns of a mirrored view, and their mirror.
    pub fn mirror(
        &mut self,
        number: usize,
        columns: Vec<usize>,
        planned: &SchemaRef,
    ) -> Result<Edge, SqlError> {
        // The plan may be a stored one.
        let shown = plain_schema(planned);
        let has_columns = |view: &&MirroredView| {
            columns.iter().zip(shown.fields()).all(|(column, field)| {
                let present = view.schema.fields().get(*column);
                present.is_some_and(|present| present.data_type() == field.data_type())
            })
        };
        let Some(view) = self.mirrored.get(number).filter(has_columns) else {
            return Err(SqlError::invalid("a view below it has other columns than in its plan"));
        };
        let source = view.source.clone();
        let why = "they let this view keep its own history when that one is replaced or erased";
        let note = Note::new(format!("rows of {}", source.view.definition.name), why);

        let changes = self.input(source, columns, planned.fields())?;
        if let Some(input) = self.layers.inputs.last_mut() {
            input.is_mirrored = true;
        }
        self.description += &format!("mirror {number};");
        let rows =
            Output::of_mirror(self.nodes.len() as u16, &changes.schema).map_err(unstorable)?;
        self.add(Operator::Mirror(Box::new(rows)), &[&changes], Arc::clone(&changes.schema), note)
    }

    /// Adds some columns of the groups of the view's own fold.
    pub fn groups(
        &mut self,
        fold: &Maintained,
        columns: &[usize],
        fields: &[FieldRef],
    ) -> Result<Edge, SqlError> {
        let schema = nullable(fold.definition.group_schema().fields());
        let groups = match self.layers.fold {
            Some((node, _)) => {
                Edge { node: node.into(), schema, is_append_only: false, order: Vec::new() }
            }
            None => self.fold(fold)?,
        };
        let all = DFSchema::try_from(Arc::clone(&groups.schema))?;
        let names = all.columns();
        let exprs = Vec::from_iter(columns.iter().map(|it| Expr::Column(names[*it].clone())));
        self.project((&groups, &all), &exprs, (fields, &[]), "Columns of the groups")
    }

    fn fold(&mut self, fold: &Maintained) -> Result<Edge, SqlError> {
        let Maintained { stream, definition, .. } = fold;
        // The partition and the offset precede the append time, which is the last column.
        let all = scan_schema(&stream.definition.schema);
        let read = definition.input.fields().iter().map(|field| all.index_of(field.name()));
        let mut read = read.collect::<Result<Vec<_>, _>>()?;
        let partition = all.fields().len() - 3;
        read.extend([partition, partition + 1]);
        let events = self.source(Arc::clone(stream), read)?;

        let schema = nullable(definition.group_schema().fields());
        let operator = Fold::new(Arc::clone(definition), &stream.definition, &schema);
        let operator = operator.map_err(unstorable)?;
        let note = if operator.is_costly() {
            Note::costly("Groups", "without another key, each event reads all sessions")
        } else {
            Note::new("Groups", "they start from the view's own groups, and so have its history")
        };
        let groups = self.add(Operator::Fold(Box::new(operator)), &[&events], schema, note)?;
        self.layers.fold = Some((groups.node as u16, stream.id));
        Ok(groups)
    }
}
