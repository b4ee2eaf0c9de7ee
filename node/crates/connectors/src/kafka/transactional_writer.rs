//! Writes records to a topic in transactions.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::foreign::Options;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all, ready};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::producer::{FutureProducer, Producer};

use super::client::Reports;
use super::{Record, Writer};
use crate::{ConnectorError, Connectors, Result, Settings, blocking};

/// The time within which the coordinator must respond. It covers the election of another.
pub(super) const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval at which a writer that waits for acknowledgements checks its transaction.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The time after which the broker aborts the transaction of a lost writer.
const TRANSACTION_TIMEOUT_MS: u64 = 60_000;

/// The most bytes in a transaction, which must be sent well within that time.
const TRANSACTION_BYTES_MAX: usize = 32 << 20;

/// The option `delivery` of a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The sink uses transactions if the broker lets it.
    Auto,
    /// The sink fails without transactions.
    ExactlyOnce,
    /// The sink uses no transactions.
    AtLeastOnce,
}

/// A transactional producer for one topic.
pub struct TransactionalWriter(pub(super) Writer);

impl Delivery {
    /// Takes the option out of `options`.
    pub(crate) fn take(options: &mut Options) -> Result<Delivery> {
        match options.remove("delivery").as_deref() {
            None | Some("auto") => Ok(Delivery::Auto),
            Some("exactly_once") => Ok(Delivery::ExactlyOnce),
            Some("at_least_once") => Ok(Delivery::AtLeastOnce),
            Some(_) => Err(ConnectorError::Invalid(
                "delivery takes auto, exactly_once or at_least_once".into(),
            )),
        }
    }
}

impl Connectors {
    /// Creates a writer. When this returns, no earlier writer with the same id can commit.
    pub async fn kafka_transactional_writer(
        &self,
        settings: &Settings,
        topic: &str,
        id: &str,
    ) -> Result<TransactionalWriter> {
        let mut config = self.writer_config(settings).await?;
        // librdkafka refuses a transaction that is shorter than these.
        let timeouts = ["message.timeout.ms", "socket.timeout.ms"].into_iter();
        let timeouts = timeouts.filter_map(|name| config.get(name)?.parse().ok());
        let timeout = timeouts.fold(TRANSACTION_TIMEOUT_MS, u64::max);
        config.set("transactional.id", id).set("transaction.timeout.ms", timeout.to_string());
        let writer = TransactionalWriter(Writer::new(&config, settings, topic)?);
        writer.call(|producer| producer.init_transactions(COORDINATOR_TIMEOUT)).await?;
        Ok(writer)
    }
}

impl TransactionalWriter {
    /// Commits records in any order, and returns those that are too large for the topic. They are
    /// one transaction, unless there are such records or they have over 32 MiB.
    pub async fn write<'a>(&self, records: &'a [Record]) -> Result<Vec<&'a Record>> {
        let mut too_large = Vec::new();
        let mut groups = vec![Vec::from_iter(records)];
        // A refused record fails its whole transaction, so those at fault are found by halving.
        while let Some(mut group) = groups.pop() {
            let byte_count: usize = group.iter().map(|record| record.byte_count()).sum();
            if byte_count <= TRANSACTION_BYTES_MAX && self.commit(&group).await? {
                continue;
            }
            if group.len() == 1 {
                too_large.extend(group);
                continue;
            }
            group.sort_by_key(|record| record.byte_count());
            let larger = group.split_off(group.len() / 2);
            groups.extend([larger, group]);
        }
        Ok(too_large)
    }

    /// Commits one transaction. Returns false if it was aborted for the size of a record.
    async fn commit(&self, records: &[&Record]) -> Result<bool> {
        let records = Vec::from_iter(records.iter().map(|record| (None, *record)));
        let is_open = self.begin_with(&records).await?;
        if is_open {
            self.call(|producer| producer.commit_transaction(COORDINATOR_TIMEOUT)).await?;
        }
        Ok(is_open)
    }

    /// Begins a transaction with records, which may name their partitions. They keep their order if
    /// all fit the producer's queue. Returns false if it was aborted for the size of a record.
    pub(super) async fn begin_with(&self, records: &[(Option<i32>, &Record)]) -> Result<bool> {
        // A refused record leaves a gap in librdkafka's sequence numbers, which fails the next
        // transaction in its partition. The abort of that one starts a new epoch.
        let mut is_retry = false;
        loop {
            self.call(|producer| producer.begin_transaction()).await?;
            let mut sends = self.send_all(records);
            let reported = loop {
                let reported = tokio::time::timeout(PROBE_INTERVAL, &mut sends).await.ok();
                if reported.is_some() || self.has_failed().await {
                    break reported;
                }
            };
            if let Some(outcomes) = &reported
                && outcomes.iter().all(|outcome| matches!(outcome, Ok(true)))
            {
                return Ok(true);
            }

            let aborted =
                self.call(|producer| producer.abort_transaction(COORDINATOR_TIMEOUT)).await;
            let outcomes = match reported {
                Some(outcomes) => outcomes,
                None => sends.await,
            };
            if outcomes.iter().any(|outcome| matches!(outcome, Ok(false))) {
                return aborted.map(|()| false);
            }
            if is_retry || aborted.is_err() {
                let error = outcomes.into_iter().find_map(Result::err);
                return Err(error.unwrap_or_else(|| {
                    ConnectorError::Unavailable("the broker has aborted a transaction".into())
                }));
            }
            is_retry = true;
        }
    }

    /// Returns true if the open transaction must be aborted. librdkafka can keep its records until
    /// they time out, and shows its state only by the way in which it refuses another call.
    async fn has_failed(&self) -> bool {
        let probe = self.call(|producer| match producer.begin_transaction() {
            Err(KafkaError::Transaction(error)) if !error.txn_requires_abort() => Ok(()),
            other => other,
        });
        probe.await.is_err()
    }

    /// Queues records in order. The outcome of each is false if it is too large.
    fn send_all<'a>(
        &'a self,
        records: &[(Option<i32>, &'a Record)],
    ) -> BoxFuture<'a, Vec<Result<bool>>> {
        let mut sends: Vec<BoxFuture<'a, Result<bool>>> = Vec::with_capacity(records.len());
        for &(partition, record) in records {
            let mut send = async move {
                self.0.send_to(partition, record).await.map(|refused| refused.is_none())
            }
            .boxed();
            // The first poll queues the record.
            let outcome = (&mut send).now_or_never();
            sends.push(outcome.map_or(send, |outcome| ready(outcome).boxed()));
        }
        join_all(sends).boxed()
    }

    pub(super) async fn call(
        &self,
        call: impl FnOnce(&FutureProducer<Reports>) -> KafkaResult<()> + Send + 'static,
    ) -> Result<()> {
        let producer = Arc::clone(&self.0.producer);
        let reports = self.0.reports.clone();
        blocking(move || call(&producer).map_err(|error| reports.error(&error))).await
    }
}
