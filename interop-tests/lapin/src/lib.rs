//! Helpers for the lapin tests: a connection with a channel and a private queue, and timeouts.
#![forbid(unsafe_code)]

use std::time::Duration;

use anyhow::Context;
use futures_lite::StreamExt;
use lapin::Confirmation;
use lapin::message::Delivery;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions};
use lapin::types::{FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, Consumer};

/// The timeout for every broker operation.
const LIMIT: Duration = Duration::from_secs(10);

/// A connection with one channel in confirm mode and an exclusive queue.
#[derive(Debug)]
pub struct Session {
    /// The connection.
    pub connection: Connection,
    /// The first channel, in confirm mode.
    pub channel: Channel,
    /// A server-named exclusive queue.
    pub queue: ShortString,
}

impl Session {
    /// Connects to the broker at `AMQP_URL`.
    ///
    /// # Errors
    /// If the variable is not set or the broker refuses.
    pub async fn open() -> anyhow::Result<Self> {
        Self::with_queue_arguments(FieldTable::default()).await
    }

    /// Like [`Session::open`], with queue arguments.
    ///
    /// # Errors
    /// If the variable is not set or the broker refuses.
    pub async fn with_queue_arguments(arguments: FieldTable) -> anyhow::Result<Self> {
        let url = std::env::var("AMQP_URL").context("AMQP_URL names the broker under test")?;
        let connecting = Connection::connect(&url, ConnectionProperties::default());
        let connection = within(connecting).await??;
        let channel = connection.create_channel().await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        let queue = declare(&channel, arguments).await?;
        Ok(Self { connection, channel, queue })
    }

    /// Publishes to the session's queue and waits for the confirm.
    ///
    /// # Errors
    /// When the channel is closed or no confirm comes.
    pub async fn publish(&self, body: &[u8]) -> anyhow::Result<Confirmation> {
        publish(&self.channel, "", self.queue.as_str(), body, BasicProperties::default()).await
    }
}

/// Declares a server-named exclusive queue.
///
/// # Errors
/// If the broker refuses.
pub async fn declare(channel: &Channel, arguments: FieldTable) -> anyhow::Result<ShortString> {
    let options = QueueDeclareOptions::exclusive();
    Ok(channel.queue_declare("".into(), options, arguments).await?.name().clone())
}

/// Publishes with the mandatory flag and waits for the confirm.
///
/// # Errors
/// When the channel is closed or no confirm comes.
pub async fn publish(
    channel: &Channel,
    exchange: &str,
    key: &str,
    body: &[u8],
    properties: BasicProperties,
) -> anyhow::Result<Confirmation> {
    let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
    let confirm =
        channel.basic_publish(exchange.into(), key.into(), options, body, properties).await?;
    Ok(within(confirm).await??)
}

/// Returns the consumer's next delivery.
///
/// # Errors
/// On timeout, or if the consumer has ended.
pub async fn next(consumer: &mut Consumer) -> anyhow::Result<Delivery> {
    within(consumer.next()).await?.context("the consumer has ended")?.context("no delivery")
}

/// Awaits `future` with the standard timeout.
///
/// # Errors
/// On timeout.
pub async fn within<T>(future: impl Future<Output = T>) -> anyhow::Result<T> {
    tokio::time::timeout(LIMIT, future)
        .await
        .with_context(|| format!("timed out after {} s", LIMIT.as_secs()))
}
