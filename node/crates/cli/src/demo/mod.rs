//! The client side of `alluvium demo`: creates a stream and its views, and appends sample events.
//!
//! The binary runs the temporary node. [`application`] runs the demos that have a name.

pub mod application;
mod trips;

use std::time::Duration;

use alluvium_base::clock;
use alluvium_base::config::size::parse_duration;
use alluvium_client::{Client, ClientError, Freshness, Producer};
use alluvium_core::time::Time;
use alluvium_formats::sql::script::split_statements;
use clap::Args;

use crate::error::{CliError, say};
use crate::greeting::Greeting;
use crate::output::print;

const SCHEMA: &str = include_str!("schema.sql");

/// The microseconds of past events with which the stream begins, so that the views have several
/// windows at once. The feed never catches up on more, for example after a suspend.
const HISTORY_MICROS: i64 = 10 * 60 * 1_000_000;

/// The interval between appends.
const APPEND_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `alluvium demo`.
#[derive(Clone, Debug, Args)]
pub struct DemoArgs {
    /// Run this application on three nodes, and serve its page
    pub application: Option<application::Application>,
    /// Stop after this time, such as 30s or 5m [default: run until Ctrl-C]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub duration: Option<Duration>,
}

/// Sets up the sample on a new node, prints where to look, and appends events until the time is up.
pub async fn run(args: &DemoArgs, greeting: &Greeting) -> Result<(), CliError> {
    let client = Client::connect(&greeting.client_addr()).await?;
    for sql in split_statements(SCHEMA).expect("the schema is valid SQL") {
        client.query(&sql, &Freshness::Latest).await?.collect().await?;
    }
    let producer = client.producer("demo", "trips").await?;
    let mut feed = Feed { producer, next_at: Time(0) };
    feed.catch_up().await?;
    print(&introduction(greeting))?;
    let flowing = async {
        let Err(error) = feed.flow().await;
        // The user may have dropped the stream, and may still need the node for other data.
        say(&format!("the sample events have stopped, but the node is still running: {error}"));
        std::future::pending::<()>().await;
    };
    match args.duration {
        Some(duration) => drop(tokio::time::timeout(duration, flowing).await),
        None => flowing.await,
    }
    Ok(())
}

fn introduction(greeting: &Greeting) -> String {
    let (directions, sql) = (greeting.directions(), greeting.command("sql"));
    format!(
        "\
Generated taxi trips are flowing into the stream trips, about 40 per second, and from there into
the views cab_totals, leaderboard and per_minute.

{directions}
Try these in another terminal:

  {sql} -c 'SELECT * FROM leaderboard ORDER BY place'
  {sql} -c 'SELECT * FROM per_minute ORDER BY minute DESC, city LIMIT 10'
  {sql} -c 'SUBSCRIBE TO cab_totals'

Ctrl-C stops the demo and deletes all its data. `alluvium start` runs a node that keeps its data.
"
    )
}

/// Appends each trip once its time has come.
struct Feed {
    producer: Producer,
    /// The time at which the next trip ends.
    next_at: Time,
}

impl Feed {
    async fn flow(&mut self) -> Result<!, ClientError> {
        loop {
            tokio::time::sleep(APPEND_INTERVAL).await;
            self.catch_up().await?;
        }
    }

    /// Appends the trips that have ended by now.
    async fn catch_up(&mut self) -> Result<(), ClientError> {
        let now = clock::now();
        self.next_at = self.next_at.max(Time(now.0 - HISTORY_MICROS));
        while self.next_at <= now {
            let trip_id = self.producer.position();
            self.producer.append_json(&trips::trip(trip_id, self.next_at).to_string()).await?;
            self.next_at.0 += trips::pause_after(trip_id);
        }
        self.producer.flush().await?;
        Ok(())
    }
}
