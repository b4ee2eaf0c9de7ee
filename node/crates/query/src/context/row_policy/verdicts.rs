//! Keeps the verdicts of a policy with subqueries while the tables that those read are unchanged.
//!
//! A verdict depends on the session's settings, on the columns that the condition names, and on the
//! *sources*, which are the tables of its subqueries and of their own policies. The first two are
//! the key of a verdict. An *epoch* lasts while the sources have the same frontiers.
//!
//! Invariant: a verdict is used only if its epoch began before the row was read, and a cut after
//! that read is still in it. The row and the sources were then in that state at the same time.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use alluvium_core::stream::{Frontier, Stream};
use alluvium_dataflow::maintainer::ends;
use alluvium_formats::value::{Value, batch_of, row_format};
use alluvium_sql::names::table_of;
use alluvium_views::dataflow::nullable;
use arrow::datatypes::SchemaRef;
use parking_lot::{Mutex, MutexGuard};

use super::condition::Condition;
use super::filter::RowFilter;
use super::subqueries;
use crate::context::Context;
use crate::host::Freshness;

/// The most memory of one cache, which then starts again. It holds some thousand verdicts.
const BYTES_MAX: usize = 512 << 10;

/// The approximate memory of an entry without its key.
const ENTRY_BYTES: usize = 48;

/// The verdicts of one condition, for one role and one version of the catalog.
#[derive(Debug)]
pub(crate) struct VerdictCache {
    condition: Condition,
    /// The columns of the tested rows, all nullable.
    columns: SchemaRef,
    /// The indices of those that the condition reads.
    read: Vec<usize>,
    /// The sources, and then the origins. A cut of them all has each transaction whole.
    pinned: Vec<Arc<Stream>>,
    source_count: usize,
    /// Is set by the first query, to true if a function such as `now()` can change a verdict.
    is_volatile: OnceLock<bool>,
    known: Mutex<KnownVerdicts>,
}

/// The number of an epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Epoch(u64);

#[derive(Debug, Default)]
struct KnownVerdicts {
    epoch: Epoch,
    /// The frontier of each source during the epoch.
    frontiers: Vec<Frontier>,
    by_key: HashMap<Vec<u8>, bool>,
    bytes: usize,
}

impl VerdictCache {
    /// Returns `None` unless the condition has sources, and only a write can change them.
    /// `origins` are the streams and tables from which the tested rows are read.
    pub fn new(
        context: &Context,
        condition: Condition,
        columns: &SchemaRef,
        origins: &[Arc<Stream>],
    ) -> Option<Self> {
        let mut references = condition.reads.clone();
        context.for_policies().policies(&context.rights(), &mut references).ok()?;
        let names = references.iter().map(table_of).collect::<Option<BTreeSet<_>>>()?;
        let catalog = context.host.catalog();
        let sources = names.iter().map(|name| {
            let source = catalog.get(name)?;
            let definition = &source.definition;
            (definition.schema.is_table() && !definition.expires()).then(|| Arc::clone(source))
        });
        let mut pinned = sources.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())?;
        let source_count = pinned.len();
        let origins = BTreeSet::from_iter(origins.iter().map(|it| it.definition.name.clone()));
        for name in origins.difference(&names) {
            pinned.push(Arc::clone(catalog.get(name)?));
        }
        let columns = nullable(columns.fields());
        Some(VerdictCache {
            read: condition.columns_read(&columns),
            condition,
            columns,
            pinned,
            source_count,
            is_volatile: OnceLock::new(),
            known: Mutex::default(),
        })
    }

    pub fn epoch(&self) -> Epoch {
        self.known.lock().epoch
    }

    /// Returns the verdicts on rows that were read during `epoch`. Returns `None` if that has
    /// ended, and after an error.
    pub async fn test(
        &self,
        context: &Context,
        epoch: Epoch,
        rows: &[&[Value]],
    ) -> Option<Vec<bool>> {
        // A subquery sees the writes of its own transaction, which no frontier shows.
        let sources = &self.pinned[..self.source_count];
        let transaction = context.transaction.as_ref();
        let has_written =
            transaction.is_some_and(|open| sources.iter().any(|it| open.has_written(it.id)));
        if has_written || self.is_volatile.get() == Some(&true) {
            return None;
        }

        let keys = rows.iter().map(|row| self.key(context, row)).collect::<Option<Vec<_>>>()?;
        let frontiers = self.frontiers(context).await?;
        let known = self.within(epoch, frontiers)?.all_of(&keys);
        if known.is_some() {
            return known;
        }

        // The query belongs to the epoch if a later cut does.
        let verdicts = Box::pin(self.query(context, rows)).await?;
        let frontiers = self.frontiers(context).await?;
        let mut known = self.within(epoch, frontiers)?;
        keys.into_iter().zip(&verdicts).for_each(|(key, verdict)| known.insert(key, *verdict));
        Some(verdicts)
    }

    /// Encodes all that a verdict depends on during an epoch, unless a value has no encoding.
    fn key(&self, context: &Context, row: &[Value]) -> Option<Vec<u8>> {
        let mut key = Vec::new();
        for value in self.read.iter().map(|column| &row[*column]) {
            key.push(u8::from(*value != Value::Null));
            if *value != Value::Null {
                key.extend(row_format::encode_key(std::slice::from_ref(value))?);
            }
        }
        let settings = context.settings.session.values().changed();
        for text in settings.flat_map(|(name, value)| [name, value]) {
            key.extend(text.len().to_le_bytes());
            key.extend(text.as_bytes());
        }
        Some(key)
    }

    /// Returns the frontiers of the sources at a linearizable cut.
    async fn frontiers(&self, context: &Context) -> Option<Vec<Frontier>> {
        let pins = context.host.pin_together(&self.pinned, &Freshness::Linearizable).await.ok()?;
        Some(pins[..self.source_count].iter().map(|pins| ends(pins)).collect())
    }

    /// Begins a new epoch if the frontiers have moved. Returns the verdicts if `epoch` goes on.
    fn within(
        &self,
        epoch: Epoch,
        frontiers: Vec<Frontier>,
    ) -> Option<MutexGuard<'_, KnownVerdicts>> {
        let mut known = self.known.lock();
        if known.frontiers != frontiers {
            let epoch = Epoch(known.epoch.0 + 1);
            *known = KnownVerdicts { epoch, frontiers, ..KnownVerdicts::default() };
        }
        (known.epoch == epoch).then_some(known)
    }

    /// Tests rows as the general path does. Returns `None` if the verdicts must not be kept.
    async fn query(&self, context: &Context, rows: &[&[Value]]) -> Option<Vec<bool>> {
        let filter = RowFilter::new(context, self.condition.clone(), &self.columns).await.ok()?;
        if self.is_volatile.get().is_none() {
            let (.., plan) = filter.plan_without_rows().await.ok()?;
            let is_volatile = subqueries::is_volatile(&plan).ok()?;
            self.is_volatile.get_or_init(|| is_volatile);
        }
        if self.is_volatile.get() == Some(&true) {
            return None;
        }
        let rows = batch_of(&self.columns, rows).ok()?;
        Some(filter.passes(&rows).await.ok()?.values().iter().collect())
    }
}

impl KnownVerdicts {
    fn all_of(&self, keys: &[Vec<u8>]) -> Option<Vec<bool>> {
        keys.iter().map(|key| self.by_key.get(key).copied()).collect()
    }

    fn insert(&mut self, key: Vec<u8>, verdict: bool) {
        let bytes = key.capacity() + ENTRY_BYTES;
        if BYTES_MAX < bytes || self.by_key.contains_key(&key) {
            return;
        }
        if BYTES_MAX < self.bytes + bytes {
            self.by_key.clear();
            self.bytes = 0;
        }
        self.bytes += bytes;
        self.by_key.insert(key, verdict);
    }
}
