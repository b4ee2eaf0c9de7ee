//! View definitions and their catalog entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::ids::{NodeId, StreamId, ViewId};
use crate::index::IndexDefinition;
use crate::lineage::Lineage;
use crate::stream::Stream;
use crate::time::Time;

/// Maximum duration of an option, about a thousand years. Adding it to a present-day [`Time`]
/// cannot overflow.
pub const OPTION_DURATION_MAX: Duration = Duration::from_secs(365_250 * 24 * 3_600);

/// Maximum length of a view's query text.
pub const QUERY_BYTES_MAX: usize = 64 << 10;

/// Maximum length of a stored plan.
pub const PLAN_BYTES_MAX: usize = 512 << 10;

/// The policy for an event on which a view's expressions fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnError {
    /// Quarantines the event with the error and continues.
    #[default]
    Quarantine,
    /// Stops before the event until the view is resumed.
    Park,
}

/// A view's `WITH (…)` options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewOptions {
    /// The time for which a window is retained after the watermark passes its end. `None` retains
    /// it forever.
    pub retention: Option<Duration>,
    /// The watermark's lag behind the newest event.
    pub lateness: Duration,
    /// If set, subscribers receive a window only once the watermark is this far past its end.
    /// Otherwise they receive every change.
    pub emit_final_after: Option<Duration>,
    /// The policy for an event that cannot be folded.
    pub on_error: OnError,
    /// The generation to whose rows a replacement only adds columns. Only a command has it: the
    /// catalog turns it into an [alias](View::alias).
    pub extends: Option<ViewId>,
    /// True if the whole query is maintained as a dataflow, instead of a fold.
    pub dataflow: bool,
    /// True if the dataflow reads the changes of the views below it, as long as they
    /// [allow that](crate::meta::layers). Otherwise it computes them again.
    pub layered: bool,
    /// True if the running totals of a window and its moving frames are separate operators. A
    /// dataflow from before cluster version 11 has stored the state of one for both.
    pub divides_windows: bool,
    /// The indexes of the view's rows.
    pub indexes: Vec<IndexDefinition>,
    /// The division of a dataflow among the nodes. Without it, each copy is whole.
    pub sharding: Option<Sharding>,
    /// How its shards exchange rows. Those from before cluster version 11 exchange none.
    pub stages: Option<StageOptions>,
    /// The time by which the horizon of a dataflow trails its watermark. Older events expire.
    pub final_after: Option<Duration>,
    /// The silence after which the watermark of a partition follows the clock. It may be
    /// [`ViewOptions::FOREVER`].
    pub idle_after: Option<Duration>,
    /// The log of the view's changes, if it has the option `history` or has had a subscriber.
    pub change_log: Option<ChangeLog>,
}

/// The settings of a view's [change log](crate::change_log). Its generations share the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeLog {
    /// Identifies the log. The parser leaves it 0.
    pub id: u64,
    /// The time for which a change stays in the log.
    pub history: Duration,
    /// The time at which a subscriber has last renewed an implicit log. It is 0 for any other.
    pub renewed_at: Time,
}

impl ChangeLog {
    const PREFIX: &str = "alluvium_changes_";

    /// The ids below this are those of implicit logs.
    pub const FIRST_DECLARED_ID: u64 = 1 << 32;

    /// Returns the log of a view with the option `history`.
    #[must_use]
    pub fn declared(id: u64, history: Duration) -> ChangeLog {
        ChangeLog { id, history, renewed_at: Time(0) }
    }

    /// Returns the log that a generation without the option `history` gets for its subscribers.
    #[must_use]
    pub fn implicit(generation: ViewId, history: Duration, renewed_at: Time) -> ChangeLog {
        ChangeLog { id: 1 + generation.0 % (ChangeLog::FIRST_DECLARED_ID - 1), history, renewed_at }
    }

    /// Returns true for an [implicit](ChangeLog::implicit) log.
    #[must_use]
    pub fn is_implicit(self) -> bool {
        (1..ChangeLog::FIRST_DECLARED_ID).contains(&self.id)
    }

    /// Returns the name of the log's stream, which is also that of its producer.
    #[must_use]
    pub fn stream_name(self) -> String {
        format!("{}{:016x}", ChangeLog::PREFIX, self.id)
    }

    /// Returns the id of the log whose stream would have this name.
    #[must_use]
    pub fn id_of(stream: &str) -> Option<u64> {
        let digits = stream.strip_prefix(ChangeLog::PREFIX).filter(|digits| digits.len() == 16)?;
        u64::from_str_radix(digits, 16).ok()
    }
}

impl ViewOptions {
    /// The value of `idle_after = 'forever'`, with which a view waits for every partition.
    pub const FOREVER: Duration = OPTION_DURATION_MAX;

    /// Returns the change log of a view that has the option `history`.
    #[must_use]
    pub fn declared_log(&self) -> Option<ChangeLog> {
        self.change_log.filter(|log| !log.is_implicit())
    }

    /// Returns true if the view has shards that exchange rows.
    #[must_use]
    pub fn has_stages(&self) -> bool {
        self.stages.is_some()
    }

    /// Returns true if the view has the shards of cluster version 10, which each read all events.
    #[must_use]
    pub fn has_filtered_shards(&self) -> bool {
        self.sharding.is_some() && !self.has_stages()
    }

    /// Returns true if the view must store its rows, even if it could compute them from groups.
    #[must_use]
    pub fn needs_rows(&self) -> bool {
        !self.indexes.is_empty() || self.change_log.is_some()
    }

    /// Returns the time by which the horizon trails the watermark, if a dataflow with these options
    /// has one. A row that is sent as final or dropped must not change, so those options imply it.
    #[must_use]
    pub fn horizon_delay(&self) -> Option<Duration> {
        self.final_after.or(self.emit_final_after).or(self.retention)
    }
}

/// What decides the stages of a view besides its query. It is fixed for a generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StageOptions {
    /// The small tables, whose rows every shard of a join gets.
    pub broadcast: Vec<StreamId>,
}

/// The division of a dataflow's state into shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharding {
    /// The number of shards, from 1 to [`Sharding::SHARDS_MAX`].
    pub shards: u32,
    /// The number of nodes that maintain each shard, at least 1.
    pub replicas: u32,
}

impl Sharding {
    /// The most shards of one view.
    pub const SHARDS_MAX: u32 = 64;

    /// The replicas of a view whose statement names none.
    pub const DEFAULT_REPLICAS: u32 = 2;

    /// Returns the nodes that maintain a shard before cluster version 11, best first.
    ///
    /// `members` are in id order, each with whether it is alive. Shards are dealt to all of them in
    /// turn, so a failure moves only those of the failed node, and to the node with their replicas.
    #[must_use]
    pub fn holders(self, view: ViewId, shard: u32, members: &[(NodeId, bool)]) -> Vec<NodeId> {
        let first = (view.0 + u64::from(shard)).checked_rem(members.len() as u64).unwrap_or(0);
        let ring = members.iter().cycle().skip(first as usize).take(members.len());
        let alive = ring.filter(|(_, is_alive)| *is_alive).map(|(node, _)| *node);
        alive.take(self.replicas as usize).collect()
    }
}

/// The rules by which a view's query is evaluated. They are fixed when the view is created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// The rules before [`crate::meta::POSTGRES_DIALECT`]. Integers wrap, for example.
    #[default]
    Original,
    /// PostgreSQL's rules.
    Postgres {
        /// The zone that takes the place of a session's `TimeZone`.
        time_zone: String,
    },
}

impl Dialect {
    /// Returns the zone in which a query is evaluated. The original dialect knows only UTC.
    #[must_use]
    pub fn time_zone(&self) -> &str {
        match self {
            Dialect::Original => "UTC",
            Dialect::Postgres { time_zone } => time_zone,
        }
    }
}

/// A validated `CREATE VIEW` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewDefinition {
    /// The name. Views and streams share one namespace and the same naming rules.
    pub name: String,
    /// The text after `AS`, at most [`QUERY_BYTES_MAX`] long.
    pub query: String,
    /// True for a materialized view. A plain view's query is inlined wherever the view is used.
    pub materialized: bool,
    /// The names of the streams and views that the query reads, sorted and without duplicates.
    pub reads: Vec<String>,
    /// The stream whose events the view folds. `None` for a dataflow, and if the view is computed
    /// at read time.
    pub folds: Option<StreamId>,
    /// The `WITH (…)` options.
    pub options: ViewOptions,
    /// The rules by which the query is evaluated.
    pub dialect: Dialect,
}

impl ViewDefinition {
    /// Returns true if the view has state, which must be backfilled from the streams' history.
    #[must_use]
    pub fn has_state(&self) -> bool {
        self.folds.is_some() || self.options.dataflow
    }

    /// Returns the same view in PostgreSQL's dialect, or `None` if it has that dialect.
    #[must_use]
    pub fn upgraded(&self) -> Option<ViewDefinition> {
        let dialect = Dialect::Postgres { time_zone: self.dialect.time_zone().into() };
        (self.dialect == Dialect::Original).then(|| ViewDefinition { dialect, ..self.clone() })
    }
}

/// One generation of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The generation's id, which is never reused.
    pub id: ViewId,
    /// The generation's definition.
    pub definition: ViewDefinition,
    /// The creation time of this generation.
    pub created_at: Time,
    /// The origin of its state, unless that was built from the events alone.
    pub lineage: Option<Arc<Lineage>>,
    /// The plan that a dataflow runs for as long as it fits the view's inputs.
    pub plan: Option<StoredPlan>,
    /// The earlier generation that the plans of its readers name, if this one has renewed or
    /// extended that.
    pub alias: Option<ViewId>,
}

/// The optimized query of a dataflow, in a form that only the SQL engine reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPlan {
    /// Counts the plans of one generation, from 1.
    pub number: u32,
    /// The encoded plan, at most [`PLAN_BYTES_MAX`] long.
    pub bytes: Bytes,
}

impl View {
    /// Returns the id by which the plan of a dataflow that contains this view names it.
    #[must_use]
    pub fn id_in_plans(&self) -> ViewId {
        self.alias.unwrap_or(self.id)
    }

    /// Returns true if this generation has stages, and takes its state from the one before.
    #[must_use]
    pub fn inherits_into_shards(&self) -> bool {
        self.definition.options.has_stages() && self.lineage.is_some()
    }

    /// Lets this generation take the place of `former` in the plans that contain that.
    pub fn stand_in_for(&mut self, former: &View) {
        self.alias = Some(former.id_in_plans());

        // Those plans count the silence of an empty partition from this time.
        if self.definition.options.idle_after.is_some() {
            self.created_at = former.created_at;
        }
    }

    /// Returns the number of the plan that may be stored next.
    #[must_use]
    pub fn next_plan_number(&self) -> u32 {
        self.plan.as_ref().map_or(1, |plan| plan.number.wrapping_add(1))
    }

    /// Returns the dataflow with which a node stores rows of a view that is not a dataflow itself.
    /// It is not in the catalog.
    #[must_use]
    pub fn companion(&self, kind: Companion) -> View {
        let mut options =
            ViewOptions { dataflow: true, divides_windows: true, ..ViewOptions::default() };
        if kind == Companion::Rows {
            options.indexes.clone_from(&self.definition.options.indexes);
            options.change_log = self.definition.options.change_log;
        }
        View {
            id: self.id.with_companion(kind),
            definition: ViewDefinition { folds: None, options, ..self.definition.clone() },
            created_at: self.created_at,
            lineage: None,
            alias: None,
            plan: None,
        }
    }

    /// Returns the dataflow that holds the current rows of a table. It is not in the catalog.
    #[must_use]
    pub fn of_table(table: &Stream) -> View {
        let name = &table.definition.name;
        let indexes =
            table.definition.schema.table().map(|it| it.indexes.clone()).unwrap_or_default();
        let definition = ViewDefinition {
            name: name.clone(),
            query: String::new(),
            materialized: true,
            reads: vec![name.clone()],
            folds: None,
            options: ViewOptions { dataflow: true, indexes, ..ViewOptions::default() },
            dialect: Dialect::default(),
        };
        View {
            id: ViewId::of_table(table.id),
            definition,
            created_at: table.created_at,
            lineage: None,
            plan: None,
            alias: None,
        }
    }
}

/// What the [companion](View::companion) of a view stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Companion {
    /// The view's rows.
    Rows = 1,
    /// The rows that the view ranks, with an index from which a query gets the ranks.
    Ranked = 2,
}

impl ViewId {
    /// The lower of the two bits that tell a companion from its generation.
    const COMPANION_SHIFT: u32 = 60;

    /// Returns the id of a companion of this generation.
    #[must_use]
    pub fn with_companion(self, kind: Companion) -> ViewId {
        ViewId(self.0 | (kind as u64) << ViewId::COMPANION_SHIFT)
    }

    /// Returns the kind of companion that has this id, if one has.
    #[must_use]
    pub fn companion(self) -> Option<Companion> {
        let mut kinds = [Companion::Rows, Companion::Ranked].into_iter();
        kinds.find(|kind| self.generation().with_companion(*kind) == self)
    }

    /// Returns the generation of a companion. Any other id stays as it is.
    #[must_use]
    pub fn generation(self) -> ViewId {
        ViewId(self.0 & !(3 << ViewId::COMPANION_SHIFT))
    }

    /// Returns the id under which the rows of a table are stored. No generation has such an id.
    #[must_use]
    pub fn of_table(table: StreamId) -> ViewId {
        ViewId(1 << 62 | table.0)
    }

    /// Returns true for a result of [`ViewId::of_table`].
    #[must_use]
    pub fn is_table(self) -> bool {
        self.0 >> 62 == 1
    }
}

/// A view in the catalog, with its current generation and any replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewEntry {
    /// The generation that queries read.
    pub current: Arc<View>,
    /// A generation that is being backfilled and becomes current once it has caught up.
    pub next: Option<Arc<View>>,
    /// True once `current` has finished its initial backfill. Until then there is no earlier
    /// generation to fall back to, so cancelling the build drops the view, unless it is an heir.
    pub built: bool,
    /// The number of times the view was resumed.
    pub resumed: u32,
}

impl ViewEntry {
    /// Returns true if the current generation is an heir that may not have its state yet.
    #[must_use]
    pub fn is_inheriting(&self) -> bool {
        !self.built && self.current.lineage.is_some()
    }
}

/// A snapshot of the views in the catalog, by name.
pub type ViewCatalog = Arc<BTreeMap<String, ViewEntry>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_spread_evenly_and_a_replica_succeeds_a_failed_node() {
        let holders = |dead: u64| {
            let members = [1, 2, 5].map(|id| (NodeId(id), id != dead));
            let of =
                |shard| Sharding { shards: 3, replicas: 2 }.holders(ViewId(9), shard, &members);
            [0, 1, 2].map(|shard| Vec::from_iter(of(shard).into_iter().map(|node| node.0)))
        };
        assert_eq!(holders(0), [[1, 2], [2, 5], [5, 1]]);
        assert_eq!(holders(2), [[1, 5], [5, 1], [5, 1]]);
    }
}
