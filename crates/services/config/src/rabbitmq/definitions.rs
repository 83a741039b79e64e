//! Translates the `definitions.*` keys that select a source: a local path, or a URL with its TLS
//! settings. As in RabbitMQ, only the keys of the selected backend count.

use super::Translated;
use super::keys::{assign, push};
use crate::table::put;
use toml::Table;

/// The keys that [`DefinitionsKeys`] translates. `$` matches any segment.
pub(super) const KEYS: [&str; 10] = [
    URL,
    "definitions.import_backend",
    "definitions.local.path",
    "definitions.tls.cacertfile",
    "definitions.tls.certfile",
    "definitions.tls.ciphers.$",
    "definitions.tls.depth",
    "definitions.tls.keyfile",
    "definitions.tls.password",
    "definitions.tls.verify",
];

const URL: &str = "definitions.https.url";

/// The state between the keys, which arrive in the order of [`KEYS`].
#[derive(Debug, Default)]
pub(super) struct DefinitionsKeys {
    /// The URL, until a backend takes it.
    url: Option<String>,
    is_remote: bool,
}

impl DefinitionsKeys {
    /// Adds one of [`KEYS`].
    ///
    /// # Errors
    /// Returns the reason why the value is invalid.
    pub(super) fn add(
        &mut self,
        translated: &mut Translated,
        known: &Table,
        key: &str,
        value: &str,
    ) -> Result<(), String> {
        let table = &mut translated.table;
        match key {
            URL => self.url = Some(value.to_owned()),
            "definitions.import_backend" => self.select(table, value)?,
            "definitions.local.path" if !self.is_remote => push(table, "definitions.load", value),
            _ if self.is_remote && key.starts_with("definitions.tls.ciphers.") => {
                push(table, "definitions.tls.ciphers", value);
            }
            _ if self.is_remote && key.starts_with("definitions.tls.") => {
                assign(table, known, key, value)?;
            }
            _ => translated.without_effect.push(key.to_owned()),
        }
        Ok(())
    }

    fn select(&mut self, table: &mut Table, backend: &str) -> Result<(), String> {
        let module = backend.rsplit_once("_definitions_import_").map_or(backend, |(_, name)| name);
        match module {
            "local_filesystem" | "local" => {}
            "https" | "http" => {
                let url = self.url.take().filter(|url| !url.is_empty());
                let url = url.ok_or_else(|| format!("the import backend https needs {URL}"))?;
                put(table, "definitions.url", url.into());
                self.is_remote = true;
            }
            _ => return Err(format!("expected local_filesystem or https, found {backend}")),
        }
        Ok(())
    }

    /// Lists a URL that no backend uses as without effect.
    pub(super) fn finish(self, translated: &mut Translated) {
        if self.url.is_some() {
            translated.without_effect.push(URL.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Verify;
    use crate::load::Validated;
    use crate::testing::Tree;

    const SOURCES: &str = "definitions.https.url = https://me:s3cret@example.test/d.json?key=s3cret
        definitions.local.path = /local.json
        definitions.tls.verify = verify_none\ndefinitions.tls.password = s3cret
        definitions.tls.versions.1 = tlsv1.2\ndefinitions.tls.log_level = error\n";

    fn load(lines: &str) -> Result<Validated, String> {
        Tree::with(&[("etc/rabbitmq/rabbitmq.conf", &format!("{SOURCES}{lines}"))]).load(&[])
    }

    #[test]
    fn backend_selects_the_url_or_the_path() {
        let remote = load("definitions.import_backend = https").unwrap().config;
        assert!(remote.definitions.url.starts_with("https://me:s3cret@"));
        assert!(remote.definitions.load.is_empty() && remote.definitions.has_sources());
        assert_eq!(remote.definitions.tls.verify, Verify::VerifyNone);
        assert!(!toml::to_string(&remote.without_secrets()).unwrap().contains("s3cret"));

        let local = load("").unwrap();
        assert_eq!(local.config.definitions.url, "");
        assert_eq!(local.config.definitions.load, ["/local.json"]);
        assert!(local.warnings.concat().contains("definitions.https.url"));
    }

    #[test]
    fn tls_restriction_without_effect_stops_the_start_only_if_the_url_is_used() {
        let check = "definitions.tls.crl_check = true\n";
        assert!(load(check).is_ok());
        let error = load(&format!("{check}definitions.import_backend = https")).unwrap_err();
        assert!(error.contains("restrict access") && error.contains("tls.crl_check"), "{error}");
    }

    #[test]
    fn term_names_the_url_and_its_tls_options() {
        let text = r#"[{rabbit, [{definitions, [{import_backend, rabbit_definitions_import_https},
            {url, "https://example.test/d"}, {ssl_options, [{cacertfile, "/ca.pem"}]}]}]}]."#;
        let config =
            Tree::with(&[("etc/rabbitmq/advanced.config", text)]).load(&[]).unwrap().config;
        assert_eq!(config.definitions.url, "https://example.test/d");
        assert_eq!(config.definitions.tls.cacertfile.to_str(), Some("/ca.pem"));
    }

    #[test]
    fn ciphers_and_depth_take_effect() {
        let lines = "definitions.tls.depth = 2
            definitions.tls.ciphers.1 = A\ndefinitions.tls.ciphers.2 = B\n";
        assert!(load(lines).is_ok());
        let remote = load(&format!("{lines}definitions.import_backend = https")).unwrap().config;
        assert_eq!(remote.definitions.tls.depth, 2);
        assert_eq!(remote.definitions.tls.ciphers, ["A", "B"]);
    }
}
