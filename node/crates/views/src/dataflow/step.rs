//! Runs every operator of a graph once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use alluvium_core::arena::ByteStrings;
use arrow::array::RecordBatch;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::context::{Context, Limits, StepError, add_copies};
use super::deferred::Deferred;
use super::erasure::{Eraser, Revision};
use super::erasure_plan::Port;
use super::exchange::Crossings;
use super::expiry::{Expiring, SWEEP};
use super::graph::{Graph, Node, NodeId, Operator};
use super::index_work::{IndexWork, before_cursor};
use super::links::{Links, Seed};
use super::map;
use super::output::{OUTPUT_NODE, QUARANTINE_PART, ROWS_PART};
use super::packs::OFFERED_ENTRIES_MIN;
use super::progress::{Progress, Usage};
use super::replaced::Replaced;
use super::state::{Copies, Space, StorageError, Stored, Writes};
use super::succession::Replay;
use super::upsert::Earlier;
use super::watermark::{Gate, Marks};

/// The outcome of a step.
#[derive(Debug)]
pub struct Stepped {
    /// The writes, which must be stored together with the progress.
    pub writes: Writes,
    /// Further such writes, whose entries only other copies read.
    pub lent: Writes,
    /// The changes of the result.
    pub changes: Changes,
    /// True if those are the rows that the view's retention drops.
    pub is_dropping: bool,
    /// The number of changes that each node has passed on, followed by that of the result.
    pub emitted: Vec<usize>,
}

/// What a step gets from other copies, by node.
#[derive(Debug, Default)]
pub struct Supplied {
    /// The changes of other views. A shard has those of each exchange, by its index.
    pub changes: BTreeMap<u16, Changes>,
    /// The rows that the events of tables replace, for the nodes that borrow them.
    pub replaced: BTreeMap<u16, Replaced>,
    /// The keys of the received blocks that the step uses up.
    pub consumed: ByteStrings,
}

/// What the operators of a step have produced. See [`Stepped`].
struct Computed<'a> {
    outputs: Vec<Changes>,
    crossings: Crossings<'a>,
    writes: Writes,
    lent: Writes,
    is_dropping: bool,
}

/// What a step is for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// It takes new events.
    Advance(&'a Supplied),
    /// It removes erased rows, or gives back those that were not to go.
    Erase(&'a Revision<'a>),
    /// It passes stored rows to the new nodes of a successor.
    Replay(&'a Replay<'a>),
}

impl<'a> Purpose<'a> {
    /// Returns the changes of the view that a node reads.
    fn input(self, id: u16, node: &Node) -> Changes {
        let Purpose::Advance(supplied) = self else { return Changes::none(&node.schema) };
        supplied.changes.get(&id).cloned().unwrap_or_else(|| Changes::none(&node.schema))
    }

    /// Returns where a node finds the earlier rows of its table.
    fn earlier(
        self,
        id: u16,
        links: &Links,
        lent: &'a mut Writes,
    ) -> Result<Earlier<'a>, StepError> {
        match self {
            _ if links.replaced_from.is_some() => Ok(Earlier::Lent(lent)),
            _ if !links.borrowing.contains(&id) => Ok(Earlier::Stored),
            Purpose::Advance(supplied) if supplied.replaced.contains_key(&id) => {
                Ok(Earlier::Borrowed(&supplied.replaced[&id]))
            }
            _ => Err(StorageError("the table has not supplied its earlier rows".into()).into()),
        }
    }

    fn supplied(self) -> Option<&'a Supplied> {
        if let Purpose::Advance(supplied) = self { Some(supplied) } else { None }
    }

    /// Returns true if the step has input for which the deferred work waits.
    fn postpones(self, events: &[RecordBatch], progress: &Progress) -> bool {
        let has_input = match self {
            Purpose::Advance(supplied) => !events.is_empty() || !supplied.changes.is_empty(),
            Purpose::Erase(revision) => revision.has_found_rows(),
            Purpose::Replay(_) => true,
        };
        has_input && progress.takes_input()
    }

    /// Returns the stored rows that take the place of a node's changes in a succession.
    fn replayed(self, id: u16, node: &Node) -> Option<Changes> {
        let Purpose::Replay(replay) = self else { return None };
        replay.output(id.into(), &node.schema)
    }

    /// Returns true if the step inserts the rows that need no input. Only shard 0 has those.
    fn is_first(self, graph: &Graph, progress: &Progress) -> bool {
        if let Purpose::Replay(replay) = self {
            return replay.rows.is_none();
        }
        progress.usage.is_empty() && graph.stages.iter().all(|stages| stages.shard == 0)
    }

    fn revision(self) -> Option<&'a Revision<'a>> {
        if let Purpose::Erase(revision) = self { Some(revision) } else { None }
    }

    /// See [`Context::lacks_matches`].
    fn lacks_matches(self, node: NodeId) -> bool {
        self.revision().is_some_and(|it| it.eraser.plan.outer_joins.contains(&node))
    }

    /// Returns the erasure, if the rows of the step come again.
    fn restorer(self) -> Option<&'a Eraser> {
        self.revision().filter(|it| it.is_restoring).map(|it| it.eraser)
    }

    /// Returns the changes that a node gets in place of `inputs`, if any. See [`Revision::inputs`].
    fn revise(self, node: NodeId, inputs: &[&Changes]) -> Result<Option<Vec<Changes>>, ArrowError> {
        self.revision().map(|revision| revision.inputs(node, inputs)).transpose()
    }

    /// Returns the part of a node's output that goes on.
    fn pass(self, node: NodeId, output: Changes) -> Result<Changes, ArrowError> {
        match self.revision().filter(|revision| revision.is_restoring) {
            Some(revision) => revision.eraser.admit(revision.graph, Port::Output(node), output),
            None => Ok(output),
        }
    }

    /// Returns the events that pass a gate. Only new ones move its marks.
    fn admit(
        self,
        gate: &Gate,
        node: u16,
        events: &Changes,
        marks: &mut Marks,
    ) -> Result<Changes, ArrowError> {
        match self.restorer() {
            Some(_) => gate.apply_again(node, events, marks),
            None => gate.apply(node, events, marks),
        }
    }
}

/// Applies events, one batch for each source, and moves to the time of `progress`. Updates its
/// totals but not its frontiers.
///
/// While `progress` has [deferred](Progress::deferred) work, a step does a slice of that instead.
/// It must then get no batches and the same time, unless it [takes input](Progress::takes_input).
///
/// # Errors
/// See [`StepError`]. `progress` must then be discarded.
pub fn step(
    graph: &Graph,
    events: &[RecordBatch],
    stored: &dyn Stored,
    progress: &mut Progress,
    limits: &Limits,
) -> Result<Stepped, StepError> {
    step_supplied(graph, events, &Supplied::default(), stored, progress, limits)
}

/// Like [`step`], for a graph that reads other copies.
///
/// # Errors
/// See [`step`].
pub fn step_supplied(
    graph: &Graph,
    events: &[RecordBatch],
    supplied: &Supplied,
    stored: &dyn Stored,
    progress: &mut Progress,
    limits: &Limits,
) -> Result<Stepped, StepError> {
    let mut stepped =
        step_with(graph, events, Purpose::Advance(supplied), stored, progress, limits)?;
    stepped.writes.deletes.extend(supplied.consumed.iter());
    Ok(stepped)
}

/// Runs a [`step`], which may be part of an erasure or of a succession.
pub(super) fn step_with(
    graph: &Graph,
    events: &[RecordBatch],
    purpose: Purpose<'_>,
    stored: &dyn Stored,
    progress: &mut Progress,
    limits: &Limits,
) -> Result<Stepped, StepError> {
    let is_first = purpose.is_first(graph, progress);
    progress.usage.resize(graph.nodes.len() + 1, Usage::default());
    let mut context = Context::new(limits);
    if let Purpose::Replay(replay) = purpose {
        context.quarantined.clone_from(&replay.quarantined);
    }
    let mut writes = Writes::default();
    let mut lent = Writes::default();
    let resumed = progress.next_resumed().filter(|_| !purpose.postpones(events, progress));
    let mut crossings = Crossings::new(graph, purpose.supplied());
    let mut expiring = Expiring::begin(graph, stored, progress, &mut writes, &mut context)?;

    // Run the operators. Each node comes after its inputs, so their changes are ready.
    let mut outputs: Vec<Changes> = Vec::with_capacity(graph.nodes.len());
    for ((id, node), usage) in (0..OUTPUT_NODE).zip(&graph.nodes).zip(&mut progress.usage) {
        if let Some(changes) =
            purpose.replayed(id, node).or_else(|| crossings.for_outlet(id.into()))
        {
            outputs.push(expiring.hold(id, changes)?);
            continue;
        }
        let inputs: Vec<&Changes> = (0..node.inputs.len())
            .map(|input| crossings.input(id.into(), input, &outputs))
            .collect();
        let revised = purpose.revise(id.into(), &inputs)?;
        let inputs = revised.as_ref().map_or(inputs, |revised| revised.iter().collect());
        // Unchanged inputs give an unchanged output. The first step runs every operator anyway,
        // because an aggregate without keys has a row even for an empty input.
        let is_resumed = resumed == Some(id) && id != SWEEP;
        let has_input = inputs.iter().any(|input| !input.is_empty());
        let acts_alone = resumed.is_none() && (is_first || needs_no_input(node, &progress.links));
        let revised = purpose.revision().and_then(|it| it.output(id, &mut expiring)).transpose()?;
        if !(is_resumed || has_input || acts_alone) || revised.is_some() {
            outputs.push(revised.unwrap_or_else(|| expiring.released(id, &node.schema)));
            continue;
        }
        let mut spaces: Vec<Space<'_>> =
            (0..spaces_of(node)).map(|part| Space::new(stored, id, part)).collect();
        let mut deferred = Deferred::new(stored, id);
        context.lacks_matches = purpose.lacks_matches(id.into());
        let mut output = match &node.operator {
            Operator::Source(_) if events.is_empty() => Changes::none(&node.schema),
            Operator::Input => purpose.input(id, node),
            Operator::Mirror(rows) => rows.apply(inputs[0], &mut spaces[0])?,
            Operator::Fold(fold) => {
                let (changes, is_sweeping) =
                    fold.apply(&inputs[0].rows, &mut spaces, &mut progress.links, &mut context)?;
                set_deferred(&mut progress.deferred, id, Some(is_sweeping));
                changes
            }
            Operator::Source(index) => Changes::inserting(&node.schema, &events[*index])?,
            Operator::Gate(gate) => purpose.admit(gate, id, inputs[0], &mut progress.marks)?,
            Operator::Upsert(upsert) => {
                let earlier = purpose.earlier(id, &progress.links, &mut lent)?;
                upsert.apply(&inputs[0].rows, &mut spaces[0], earlier, &mut context)?
            }
            Operator::Constant(rows) if is_first => Changes::inserting(&node.schema, rows)?,
            Operator::Constant(_) => Changes::none(&node.schema),
            Operator::Filter(condition) => map::filter(condition, inputs[0], &mut context)?,
            Operator::Project(columns) => {
                map::project(columns, &node.schema, inputs[0], &mut context)?
            }
            Operator::Union => map::union(&node.schema, &inputs)?,
            Operator::Unnest(unnest) if is_resumed => unnest.resume(
                &node.schema,
                inputs[0].rows.schema_ref(),
                &mut deferred,
                &mut context,
            )?,
            Operator::Unnest(unnest) => {
                unnest.apply(&node.schema, inputs[0], &mut deferred, &mut context)?
            }
            Operator::Join(join) if is_resumed => {
                join.resume(&node.schema, &mut spaces, &mut deferred, &mut context)?
            }
            Operator::Join(join) => {
                join.apply(&node.schema, &inputs, &mut spaces, &mut deferred, &mut context)?
            }
            Operator::TemporalJoin(join) => join.apply(
                &node.schema,
                &inputs,
                progress.settled,
                &mut spaces,
                &mut deferred,
                &mut context,
            )?,
            Operator::Timer(timer) => timer.apply(
                inputs[0],
                progress.time.unwrap_or_default(),
                &mut spaces,
                &mut deferred,
                &mut context,
            )?,
            operator
                if !is_resumed && purpose.restorer().is_some_and(|it| it.refills(id.into())) =>
            {
                let eraser = purpose.restorer().expect("the guard has found it");
                let node = (id.into(), operator);
                eraser.refill(node, inputs[0], &mut spaces, &mut deferred, &mut context)?
            }
            Operator::Group(group) if crossings.has_partials(id.into()) => {
                group.merge(inputs[0], &mut spaces, &mut context)?
            }
            Operator::Group(group) => group.apply(inputs[0], &mut spaces, &mut context)?,
            Operator::Window(window) if is_resumed => window.resume(
                (id, &mut progress.spills),
                &mut spaces,
                &mut deferred,
                &mut context,
            )?,
            Operator::Window(window) => window.accept(
                (id, &mut progress.spills),
                inputs[0],
                &mut spaces,
                &mut deferred,
                &mut context,
            )?,
        };
        limits.mutant.inspect(|mutant| mutant(&node.operator, &mut output));

        // Collect the operator's writes, which count towards the memory of the step.
        context.spend(collect_writes(graph, node, spaces, limits, &mut writes, usage))?;
        set_deferred(&mut progress.deferred, id, deferred.remains()?);
        context.spend(deferred.finish(&mut writes, usage))?;
        outputs.push(
            expiring.hold(id, crossings.divert(id.into(), purpose.pass(id.into(), output)?))?,
        );
    }
    let is_dropping = expiring.finish(&outputs, &crossings, progress, &mut writes, &mut context)?;
    let computed = Computed { outputs, crossings, writes, lent, is_dropping };
    conclude(graph, computed, purpose, stored, progress, context)
}

/// Records whether a node has work left, if its step has found that out.
fn set_deferred(deferred: &mut BTreeSet<u16>, node: u16, remains: Option<bool>) {
    match remains {
        Some(true) => deferred.insert(node),
        Some(false) => deferred.remove(&node),
        None => false,
    };
}

/// Returns true if a node can have output although its inputs have none.
fn needs_no_input(node: &Node, links: &Links) -> bool {
    let has_new_seed = matches!(node.operator, Operator::Fold(_)) && links.seed == Seed::Copied;
    node.inputs.is_empty()
        || node.operator.is_temporal_join()
        || node.operator.reads_time()
        || has_new_seed
}

/// Sends what leaves the stage of a step, and stores its result.
fn conclude(
    graph: &Graph,
    computed: Computed<'_>,
    purpose: Purpose<'_>,
    stored: &dyn Stored,
    progress: &mut Progress,
    mut context: Context<'_>,
) -> Result<Stepped, StepError> {
    let Computed { outputs, crossings, mut writes, mut lent, mut is_dropping } = computed;
    if let Some(position) = &mut progress.round {
        position.is_dropping |= is_dropping;
        crossings.send(&outputs, stored, position, &mut lent, &mut context)?;
        is_dropping = std::mem::take(&mut position.is_dropping);
    }

    let none = Changes::none(graph.output.schema());
    let result =
        if outputs.is_empty() { &none } else { crossings.input(outputs.len(), 0, &outputs) };
    let revised = purpose.revise(graph.nodes.len(), &[result])?;
    let result = revised.as_ref().map_or(result, |revised| &revised[0]);
    let result = store_result(graph, result, stored, progress, &mut writes, &mut lent, context)?;
    let emitted = outputs.iter().chain([&result]).map(Changes::len).collect();
    Ok(Stepped { writes, lent, changes: result, is_dropping, emitted })
}

/// Applies the changes of the last node to the stored result, and returns them. No step reads
/// the entries of its log, so those go to `lent`.
pub(super) fn store_result(
    graph: &Graph,
    result: &Changes,
    stored: &dyn Stored,
    progress: &mut Progress,
    writes: &mut Writes,
    lent: &mut Writes,
    mut context: Context<'_>,
) -> Result<Changes, StepError> {
    let usage = &mut progress.usage[graph.nodes.len()];
    let result = if let Some(log) = progress.result_log.as_mut().filter(|log| !log.is_closed) {
        context.spend(log.append(&graph.output, result, lent, usage)?)?;
        result.clone()
    } else {
        let mut rows = Space::new(stored, OUTPUT_NODE, ROWS_PART);
        let result = graph.output.apply(result, &mut rows)?;
        context.spend(rows.finish(writes, usage))?;
        result
    };
    apply_to_indexes(graph, &result, stored, &progress.index_work, writes, usage, &mut context)?;
    progress.rows = add_copies(progress.rows, result.weights.iter().sum())?;

    // Count the rows that have entered or left the quarantine.
    progress.quarantined += context.quarantined.values().sum::<i64>();
    let reasons = count_reasons(stored, context.quarantined, progress.quarantined)?;
    reasons.finish(writes, usage);
    Ok(result)
}

/// Applies changes of the result to its indexes, as far as those are built.
fn apply_to_indexes(
    graph: &Graph,
    result: &Changes,
    stored: &dyn Stored,
    work: &BTreeMap<u64, IndexWork>,
    writes: &mut Writes,
    usage: &mut Usage,
    context: &mut Context<'_>,
) -> Result<(), StepError> {
    for index in &graph.indexes {
        let memory = match work.get(&index.id) {
            None => index.apply(result, stored, writes, usage)?,
            Some(IndexWork::Build(cursor)) => {
                let built = before_cursor(&graph.output, result, cursor)?;
                index.apply(&built, stored, writes, usage)?
            }
            Some(IndexWork::Clearing(_) | IndexWork::Removal(_)) => 0,
        };
        context.spend(memory)?;
    }
    Ok(())
}

/// Applies changes to the number of quarantined rows of each reason. `total` is that of all rows
/// afterwards.
fn count_reasons(
    stored: &dyn Stored,
    changes: BTreeMap<String, i64>,
    total: i64,
) -> Result<Space<'_>, StepError> {
    let mut reasons = Space::new(stored, OUTPUT_NODE, QUARANTINE_PART);
    if total != 0 || changes.is_empty() {
        let changes = changes.into_iter().map(|(why, count)| (why, Copies::of(count)));
        reasons.add(changes.collect())?;
        return Ok(reasons);
    }
    // A reason is the text of an error. A row that an earlier release counted may be retracted in
    // other words, so the counts need not return to zero by themselves.
    let mut known = Vec::new();
    reasons.scan(&[], &mut |reason, _| {
        known.push(reason.to_vec());
        ControlFlow::Continue(())
    })?;
    for reason in known {
        reasons.replace(&reason, Copies::of(0));
    }
    Ok(reasons)
}

/// Moves the writes of an operator's spaces to `writes`, and returns their memory. Offers many new
/// entries for packing, if they are likely to stay.
fn collect_writes(
    graph: &Graph,
    node: &Node,
    spaces: Vec<Space<'_>>,
    limits: &Limits,
    writes: &mut Writes,
    usage: &mut Usage,
) -> usize {
    let mut memory = 0;
    for (part, space) in spaces.into_iter().enumerate() {
        let first = writes.added.len();
        memory += space.finish(writes, usage);
        let is_large = OFFERED_ENTRIES_MIN <= writes.added.len() - first;
        if is_large && limits.writes_new_forms && graph.only_gains_rows(node, part) {
            writes.packable.extend(&writes.added[first..]);
        }
    }
    memory
}

/// Returns the number of maps in which a node keeps its state.
pub(super) fn spaces_of(node: &Node) -> u16 {
    match &node.operator {
        Operator::Source(_)
        | Operator::Input
        | Operator::Gate(_)
        | Operator::Constant(_)
        | Operator::Filter(_)
        | Operator::Project(_)
        | Operator::Union
        | Operator::Unnest(_) => 0,
        Operator::Join(_) | Operator::Timer(_) | Operator::Window(_) => 2,
        Operator::TemporalJoin(_) | Operator::Fold(_) => 3,
        Operator::Group(group) => group.spaces(),
        Operator::Upsert(_) | Operator::Mirror(_) => 1,
    }
}
