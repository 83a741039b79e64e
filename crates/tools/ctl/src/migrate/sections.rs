//! Finds the messages that a migration would change: it consumes over AMQP 0-9-1, which does not
//! carry the subject, footer and other parts that only AMQP 1.0 or MQTT have.

use super::interrupt::Interrupt;
use crate::output::print_line;
use crate::target::Target;
use crate::verbs::path_segment;
use anyhow::bail;
use leveret_api::{BrowsePage, Overview, Queue, read};
use leveret_client::http::Method;
use serde_json::Value;

const LOSS: &str = "AMQP 0-9-1 does not carry the subject, the footer and other parts";

/// The check of each queue before it is moved.
pub(super) struct SectionCheck<'a> {
    /// The old broker, if it can search its queues for such messages.
    searchable: Option<&'a Target>,
}

impl<'a> SectionCheck<'a> {
    /// The check that accepts every queue.
    pub(super) const NONE: Self = Self { searchable: None };

    /// Fails for a RabbitMQ that AMQP 1.0 clients have used, because it cannot tell in which queues
    /// their messages are.
    pub(super) async fn of(from: &'a Target) -> anyhow::Result<Self> {
        let overview: Overview = from.read("/api/overview").await.unwrap_or_default();
        if overview.erlang_full_version.starts_with("leveret") {
            return Ok(Self { searchable: Some(from) });
        }
        if has_amqp10_logins(from).await {
            bail!(
                "no messages were moved: AMQP 1.0 clients have used the old broker, and {LOSS} of \
                 their messages; move their queues with an AMQP 1.0 shovel first, and then pass \
                 --without-sections"
            );
        }
        Ok(Self::NONE)
    }

    /// Fails if a ready message of the queue has such parts.
    pub(super) async fn run(&self, queue: &Queue, interrupt: &Interrupt) -> anyhow::Result<()> {
        if queue.exclusive || interrupt.is_requested() {
            return Ok(());
        }
        let Some(from) = self.searchable else { return Ok(()) };
        match has_sections(from, queue).await {
            Ok(true) => bail!(
                "it has AMQP 1.0 or MQTT messages, of which {LOSS}; move it with `leveret ctl \
                 export_messages` and `publish_file`, or pass --without-sections"
            ),
            // A release that lacks the filter has no such messages.
            Err(error) if !format!("{error:#}").contains("invalid filter") => print_line(&format!(
                "Warning: {} in {} cannot be searched for AMQP 1.0 and MQTT messages, of which \
                 {LOSS}: {error:#}",
                queue.name, queue.vhost
            )),
            _ => {}
        }
        Ok(())
    }
}

async fn has_sections(from: &Target, queue: &Queue) -> anyhow::Result<bool> {
    let [vhost, name, filter] =
        [&*queue.vhost, &*queue.name, r#"{"has_sections":true}"#].map(path_segment);
    let search =
        format!("/api/leveret/queues/{vhost}/{name}/browse?count=1&truncate=0&filter={filter}");
    let mut path = search.clone();
    let mut until = None;
    while let Some(page) = from.call_optional(Method::GET, &path).await? {
        let BrowsePage::<Value> { messages, progress } = read(&page);
        if !messages.is_empty() {
            return Ok(true);
        }
        let Some(next) = progress.next else { break };
        let until = until.get_or_insert(progress.until);
        path = format!("{search}&from={}&until={}", path_segment(&next), path_segment(until));
    }
    Ok(false)
}

/// Whether a node has counted a login over AMQP 1.0 since it started.
async fn has_amqp10_logins(from: &Target) -> bool {
    let list = async |path: &str| from.read::<Vec<Value>>(path).await.unwrap_or_default();
    for node in list("/api/nodes?columns=name").await {
        let name = path_segment(node["name"].as_str().unwrap_or_default());
        let counts = list(&format!("/api/auth/attempts/{name}")).await;
        let mut of_amqp10 = counts.iter().filter(|it| it["protocol"] == "amqp10");
        if of_amqp10.any(|it| it["auth_attempts_succeeded"].as_u64() > Some(0)) {
            return true;
        }
    }
    false
}
