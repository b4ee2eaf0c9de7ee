//! Produce within a transaction.
//!
//! Records get their offsets at the commit. The response has the offset that a batch will get if no
//! other producer writes to its partition first, as is the case for the changelog of a state store.

use std::sync::Arc;

use alluvium_core::meta::access::Privilege;
use alluvium_core::transactional_producer::{Identity, Placement};
use alluvium_formats::rows::BATCH_BYTES_MAX;
use alluvium_service::kafka_transaction::{self, Batch, TransactionalId};
use alluvium_service::subscription::reader::held_offsets;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};

use super::produce::Sent;
use super::records;
use super::refusal::{Refusal, Result, code, message};
use super::topics::Topics;
use super::transactions::transactional_id;

/// The batches of a request that are stored together.
#[derive(Default)]
struct Pending {
    batches: Vec<Batch>,
    /// For each batch, its refusal, or its receipt if it were the transaction's first.
    receipts: Vec<Result<Receipt>>,
    byte_count: usize,
}

/// The response for a batch that was accepted.
#[derive(Clone, Copy, Default)]
struct Receipt {
    /// The offset of the first record, unless the keys choose the partitions.
    offset: Option<i64>,
    append_time: Option<i64>,
}

pub(super) async fn produce(topics: &Topics, request: ProduceRequest) -> ProduceResponse {
    let name = request.transactional_id.unwrap_or_default();
    let id = transactional_id(topics, &name);
    let mut pending = Pending::default();
    let mut receipts = Vec::new();
    for topic in &request.topic_data {
        for data in &topic.partition_data {
            let receipt = Box::pin(pending.add(topics, id, &topic.name, data)).await;
            pending.receipts.push(receipt);
            // A small request can decompress to many large batches.
            if BATCH_BYTES_MAX < pending.byte_count {
                receipts.extend(std::mem::take(&mut pending).store(id).await);
            }
        }
    }
    receipts.extend(pending.store(id).await);

    let mut receipts = receipts.into_iter();
    let responses = request.topic_data.into_iter().map(|topic| {
        let partitions = topic.partition_data.iter().zip(&mut receipts).map(|(data, receipt)| {
            let Receipt { offset, append_time } = receipt.clone().unwrap_or_default();
            PartitionProduceResponse::default()
                .with_index(data.index)
                .with_error_code(code(&receipt))
                .with_error_message(message(&receipt))
                .with_log_append_time_ms(append_time.unwrap_or(-1))
                .with_base_offset(offset.unwrap_or(-1))
        });
        let response =
            TopicProduceResponse::default().with_partition_responses(partitions.collect());
        response.with_name(topic.name)
    });
    ProduceResponse::default().with_responses(responses.collect())
}

impl Pending {
    /// Checks and adds a batch.
    async fn add(
        &mut self,
        topics: &Topics,
        id: TransactionalId<'_>,
        topic: &str,
        data: &PartitionProduceData,
    ) -> Result<Receipt> {
        let served = topics.open(topic, Privilege::Insert).await?;
        let mut sent = Sent::new(Arc::clone(&served), data)?;
        let records::Batch { producer, is_transactional, records } = sent.decode()?;
        let Some((producer, epoch, first)) = producer.filter(|_| is_transactional) else {
            return Err(Refusal::new(Code::InvalidRecord, "the batch is not transactional"));
        };
        let count = records.len() as u32;
        let rows = sent.rows(topics, records).await?;
        let rows =
            id.check_rows(Arc::clone(&served), sent.partition, rows).await.map_err(refusal)?;

        let definition = &served.stream.definition;
        let mut offset = None;
        if definition.partition_by.is_empty() || definition.partitions == 1 {
            offset = Some(held_offsets(&served, sent.partition).await?.end.0.cast_signed());
        }
        self.byte_count += rows.payload.len();
        let sender = Identity { id: producer, epoch };
        self.batches.push(Batch { sender, topic: topic.to_owned(), first, count, rows });
        Ok(Receipt { offset, append_time: sent.append_time() })
    }

    /// Stores the batches, and returns the outcome of each.
    async fn store(self, id: TransactionalId<'_>) -> Vec<Result<Receipt>> {
        let stored = if self.batches.is_empty() {
            Ok(Vec::new())
        } else {
            id.add_batches(&self.batches).await
        };
        let mut stored = stored.map(Vec::into_iter).map_err(refusal);
        let receipts = self.receipts.into_iter().map(|receipt| {
            let receipt = receipt?;
            let placements = stored.as_mut().map_err(|refusal| refusal.clone())?;
            let placement = placements.next().expect("each batch has an outcome")?;
            let (Placement::New(before) | Placement::Duplicate(before)) = placement;
            Ok(Receipt { offset: receipt.offset.map(|end| end + i64::from(before)), ..receipt })
        });
        receipts.collect()
    }
}

fn refusal(error: kafka_transaction::Error) -> Refusal {
    Refusal::of_transaction(error, Code::RequestTimedOut)
}
