//! `publish_file`: checks a JSON Lines file of messages, then publishes them to one queue.
//!
//! The file is read twice, so only one message is in memory at a time.

use super::workbench::print_note;
use super::{Options, path_segment};
use crate::text_lines::TextLines;
use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_amqp10_records::saved::SavedMessage;
use leveret_api::{
    ImportRequest, Imported, ImportedMessage, PublishRequest, Published, read, to_json,
};
use leveret_model::json::properties;
use serde_json::{Map, Value};
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// The name that the header `CC` gets if the broker cannot store it without routing by it.
const FORMER_CC: &str = "x-original-cc";

pub(super) async fn run(
    options: &Options,
    queue: &str,
    path: &Path,
    keeps_sections: bool,
) -> anyhow::Result<()> {
    let name = path.display();
    let file = MessageFile::open(path).with_context(|| format!("cannot read {name}"))?;
    let mut has_cc = false;
    let mut has_sections = false;
    for (line, message) in file.messages()? {
        let failed = || format!("line {line} of {name} is invalid; nothing was published");
        let message = message.with_context(failed)?;
        has_cc |= message.has_header("CC");
        has_sections |= !message.sections().is_empty();
    }
    let mut target = TargetQueue { options, name: queue, put_refusal: None, keeps_sections };
    if has_sections && keeps_sections {
        target.check_stores_sections().await.with_context(|| {
            format!(
                "nothing was published: {name} has parts of AMQP 1.0 or MQTT messages, which need \
                 a leveret broker and the administrator tag; --without-sections leaves them out"
            )
        })?;
    }
    if has_cc {
        target.put_refusal = target.put(&[]).await.err();
    }
    let mut n = 0_u64;
    for (line, message) in file.messages()? {
        let failed = || format!("line {line} of {name} failed; the earlier lines were published");
        target.publish(message.with_context(failed)?).await.with_context(failed)?;
        n += 1;
    }
    if let Some(refusal) = target.put_refusal {
        print_note(&format!(
            "the header CC was renamed to {FORMER_CC}, so that no other queue got a copy; keeping \
             it needs a leveret broker and the administrator tag ({refusal})"
        ));
    }
    options.print_info(&format!("{n} messages published"));
    Ok(())
}

/// A file that can be read more than once. Bytes that are appended after it was opened are ignored.
struct MessageFile {
    file: File,
    size_bytes: u64,
}

impl MessageFile {
    /// Opens a file. A pipe is copied to a temporary file without a name.
    fn open(path: &Path) -> anyhow::Result<Self> {
        let mut file = File::open(path)?;
        let metadata = file.metadata()?;
        if metadata.is_file() {
            return Ok(Self { file, size_bytes: metadata.len() });
        }
        let path = std::env::temp_dir().join(format!("leveret-publish-{}", std::process::id()));
        let mut copy = (File::options().read(true).write(true).create_new(true).mode(0o600))
            .open(&path)
            .with_context(|| format!("cannot create {}; set TMPDIR", path.display()))?;
        std::fs::remove_file(&path)?;
        let size_bytes = io::copy(&mut file, &mut copy)?;
        Ok(Self { file: copy, size_bytes })
    }

    /// Returns the messages from the start of the file, with their line numbers.
    fn messages(&self) -> io::Result<impl Iterator<Item = (u64, anyhow::Result<SavedMessage>)>> {
        (&self.file).rewind()?;
        let lines = TextLines::new(BufReader::new((&self.file).take(self.size_bytes)));
        let is_blank =
            |line: &io::Result<String>| line.as_ref().is_ok_and(|it| it.trim().is_empty());
        let parse =
            |line: io::Result<String>| SavedMessage::parse(&line?).map_err(|it| anyhow!(it));
        let lines = (1..).zip(lines).filter(move |(_, line)| !is_blank(line));
        Ok(lines.map(move |(number, line)| (number, parse(line))))
    }
}

/// The queue that gets the messages.
struct TargetQueue<'a> {
    options: &'a Options,
    name: &'a str,
    /// The reason why the broker does not let this user bypass the exchanges.
    put_refusal: Option<anyhow::Error>,
    /// Whether extension sections are stored, which also bypasses the exchanges.
    keeps_sections: bool,
}

impl TargetQueue<'_> {
    /// Publishes a message to this queue and to no other.
    async fn publish(&self, mut message: SavedMessage) -> anyhow::Result<()> {
        // Consumers never see BCC, so removing it loses nothing.
        message.rename_header("BCC", None).map_err(|reason| anyhow!(reason))?;
        if self.keeps_sections && !message.sections().is_empty() {
            return self.put(&[message]).await.map(drop);
        }
        if message.has_header("CC") {
            if self.put_refusal.is_none() {
                return self.put(&[message]).await.map(drop);
            }
            message.rename_header("CC", Some(FORMER_CC)).map_err(|reason| anyhow!(reason))?;
        }
        let vhost = &self.options.vhost;
        let path = format!("/api/exchanges/{}/amq.default/publish", path_segment(vhost));
        let request = publish_request(&message, self.name);
        if !read::<Published>(&self.options.target.post(&path, &request).await?).routed {
            bail!("no queue {} in vhost {vhost}; see list_queues", self.name);
        }
        Ok(())
    }

    async fn check_stores_sections(&self) -> anyhow::Result<()> {
        ensure!(self.put(&[]).await?.reads_sections == Some(true), "the broker is too old");
        Ok(())
    }

    /// Stores messages without routing them, with the address that a publish would give them.
    async fn put(&self, messages: &[SavedMessage]) -> anyhow::Result<Imported> {
        let vhost = path_segment(&self.options.vhost);
        let queue = path_segment(self.name);
        let entry = |message: &SavedMessage| ImportedMessage {
            exchange: String::new(),
            routing_key: self.name.to_owned(),
            properties: STANDARD.encode(message.properties()),
            payload: STANDARD.encode(message.body()),
            sections: (self.keeps_sections && !message.sections().is_empty())
                .then(|| STANDARD.encode(message.sections())),
        };
        let request = ImportRequest { messages: messages.iter().map(entry).collect() };
        let path = format!("/api/leveret/queues/{vhost}/{queue}/messages");
        let response = self.options.target.post(&path, &request).await?;
        let imported = serde_json::from_value::<Imported>(response).ok();
        let imported = imported.filter(|it| it.put == messages.len() as u64);
        imported.with_context(|| format!("unexpected response from {path}"))
    }
}

/// Returns a body for the publish route. RabbitMQ accepts it too.
fn publish_request(message: &SavedMessage, routing_key: &str) -> Value {
    let (payload, encoding) = if message.is_text() {
        (String::from_utf8_lossy(message.body()).into_owned(), "string")
    } else {
        (STANDARD.encode(message.body()), "base64")
    };
    let shown = Some(properties::to_json(message.properties())).filter(Value::is_object);
    to_json(&PublishRequest {
        routing_key: routing_key.to_owned(),
        properties: shown.unwrap_or_else(|| Map::new().into()),
        properties_base64: Some(STANDARD.encode(message.properties())),
        payload,
        payload_encoding: encoding.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(line: &Value) -> SavedMessage {
        SavedMessage::parse(&line.to_string()).unwrap()
    }

    #[test]
    fn edits_of_an_exported_line_apply() {
        let given = json!({"app_id": "a", "type": "t", "headers": {"x": 0.1, "y": 1, "z": 2}});
        let line = json!({"properties": given, "payload": "", "payload_encoding": "string"});
        let mut exported = publish_request(&parse(&line), "q");
        assert_eq!(parse(&exported).properties(), parse(&line).properties());
        exported["properties"] = json!({"app_id": "b", "headers": {"x": 0.1, "y": "two"}});
        assert_eq!(properties::to_json(parse(&exported).properties()), exported["properties"]);

        exported["properties"]["priority"] = "high".into();
        let error = SavedMessage::parse(&exported.to_string()).unwrap_err();
        assert_eq!(error, "the property priority has a value of the wrong type or size");
    }
}
