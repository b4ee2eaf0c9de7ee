//! A program against what release `6f120a5` added to the crate.

use std::error::Error;
use std::ops::Range;

use alluvium_client::appender::{Ack, Appender, Batch};
use alluvium_client::backup::{BackupFiles, Offered, OfferedViewState};
use alluvium_client::{
    Client, Event, Events, Found, Freshness, Frontier, Lookup, Position, Rows, StreamSubscription,
};
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use bytes::Bytes;

type Outcome = Result<(), Box<dyn Error>>;

pub async fn run(addr: &str) -> Outcome {
    let client = Client::connect(addr).await?;
    read_notices(&client).await?;
    for from in [Position::Now, Position::Start, Position::Time("2024-03-01".to_owned())] {
        consume(&client, from).await?;
    }
    consume(&client, Position::After(Frontier::start_of("rides"))).await?;
    back_up(&client).await
}

async fn read_notices(client: &Client) -> Outcome {
    let life = client.open_producer("loader", "rides").await?;
    let mut appender = Appender::new(client, "rides", life);
    if let Some(Ack { batch, frontier, duplicate, dead_letter_count }) = appender.next_ack().await?
    {
        let _: (Batch, Frontier, bool, u64) = (batch, frontier, duplicate, dead_letter_count);
    }
    let producer = client.producer("loader", "rides").await?;
    let answer = client.query("SELECT 1", &Freshness::Latest).await?;
    let _: [&[String]; 3] = [appender.notices(), producer.notices(), answer.notices()];
    let lookup = Lookup::of("costs", Rows::json("{}"));
    let _: (Found<RecordBatch>, Vec<String>) = client.lookup_with_notices(lookup.clone()).await?;
    let _: (Found<Bytes>, Vec<String>) = client.lookup_json_with_notices(lookup).await?;
    Ok(())
}

async fn consume(client: &Client, from: Position) -> Outcome {
    let subscription = StreamSubscription {
        stream: "rides".to_owned(),
        condition: StreamSubscription::default().condition,
        from,
        consumer: Some("mailer".to_owned()),
    };
    let mut events: Events = client.subscribe_to_stream(subscription).await?;
    match events.next().await? {
        Event::Schema(schema) => drop::<SchemaRef>(schema),
        Event::Rows { rows, frontier } => {
            drop::<Option<RecordBatch>>(rows);
            client.advance_consumer("mailer", &frontier.unwrap_or_default()).await?;
        }
        Event::Missed { partition, offsets } => {
            let _: (u32, Range<u64>) = (partition, offsets);
        }
        _ => {}
    }
    Ok(())
}

async fn back_up(client: &Client) -> Outcome {
    let (_, files): (Offered, BackupFiles) = client.back_up_with_views().await?;
    let _: bool = files.has_view_state();
    for state in files.view_states() {
        let OfferedViewState { view, group, next, file_bytes, file_crc, .. } = *state;
        let _: ([u64; 4], u32) = ([view, group, next, file_bytes], file_crc);
        files.ask_view_state(state).await?;
    }
    Ok(())
}
