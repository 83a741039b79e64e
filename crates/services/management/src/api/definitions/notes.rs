//! The entries of a definitions document that an import skips or refuses, with their lines.

use crate::body::Fields;
use leveret_api::DefinitionNote;
use serde::de::IgnoredAny;
use serde_json::Value;

/// Collects the notes about one document.
pub(super) struct Notes<'a> {
    text: &'a str,
    /// The offset and line of the last note, from which the next line is counted.
    last: (usize, usize),
    pub(super) all: Vec<DefinitionNote>,
}

impl<'a> Notes<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text, last: (0, 1), all: Vec::new() }
    }

    /// Adds a note that is not fatal. `source` is the entry's slice of the document's text.
    pub(super) fn add(
        &mut self,
        section: &'static str,
        (entry, source): (&Fields, &str),
        reason: String,
    ) -> &mut DefinitionNote {
        let offset = source.as_ptr().addr() - self.text.as_ptr().addr();
        let (from, line) = if offset < self.last.0 { (0, 1) } else { self.last };
        let line = line + self.text[from..offset].matches('\n').count();
        self.last = (offset, line);
        let name = entry.get("name").and_then(Value::as_str).map(str::to_owned);
        let at = self.all.len();
        self.all.push(DefinitionNote::skipped(section, name, line, reason));
        &mut self.all[at]
    }
}

/// Describes why a text is not a JSON object, with the position.
pub(super) fn syntax_error(text: &str) -> String {
    match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => "expected a JSON object".to_owned(),
        Err(error) => format!("invalid JSON: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Fake;
    use crate::{dry_run_definitions, examine_definitions};
    use leveret_model::{Topology, TopologyConfig};

    fn empty() -> Topology {
        Topology::new(TopologyConfig::default())
    }

    const FAULTY: &str = r#"{"bindings": [
        {"source": "amq.topic", "vhost": "v", "destination": "typo", "destination_type": "queue"}],
      "users": [{"name": "a", "password": "p", "tags": "", "limits": {"max-channels": "ten"}}],
      "Vhosts": [{"Name": "v"}],
      "exchanges": [{"name": "fine", "vhost": "v", "type": "topic"},
                    {"name": "odd", "vhost": "v", "type": "x-odd"}]}"#;

    #[test]
    fn every_faulty_entry_is_noted_with_its_line() {
        let (topology, notes) = examine_definitions(empty(), FAULTY.as_bytes()).unwrap();
        let found: Vec<_> = notes.iter().map(|it| (it.section, it.line, it.is_fatal)).collect();
        assert_eq!(found, [("users", 3, true), ("exchanges", 6, true), ("bindings", 2, false)]);
        assert!(notes[2].reason.contains("typo"), "{}", notes[2]);
        assert!(topology.vhost("v").unwrap().exchange("fine").is_some());
    }

    #[tokio::test]
    async fn errors_of_a_file_name_the_line() {
        let state = Fake::new().state();
        for (text, start) in [
            (FAULTY, "line 3: 'a' in users: max-channels should be a number"),
            ("{\r\"vhosts\": [\r{},\r]}", "invalid JSON: expected value at line 4"),
            ("[]", "expected a JSON object"),
        ] {
            let error = state.import_definitions(text.as_bytes()).await.unwrap_err();
            assert!(error.starts_with(start), "{error}");
            assert_eq!(dry_run_definitions(empty(), text.as_bytes()).err(), Some(error));
        }
    }

    #[tokio::test]
    async fn deletion_protection_survives_import_and_export() {
        let fake = Fake::new();
        let text = "\u{feff}{\"vhosts\": [{\"name\": \"v\", \"metadata\": \
                    {\"protected_from_deletion\": true}}]}";
        fake.state().import_definitions(text.as_bytes()).await.unwrap();
        let vhosts = fake.get("/api/definitions").await["vhosts"].take();
        for vhost in vhosts.as_array().unwrap() {
            assert_eq!(vhost["metadata"]["protected_from_deletion"] == true, vhost["name"] == "v");
        }
    }
}
