//! Loads the files and variables of one broker as `leveret serve` would in the container image.

use super::features;
use super::report::Report;
use super::{Host, noticed, secrets, volume};
use leveret_auth::oauth2::sign_on;
use leveret_config::data_location::VOLUME;
use leveret_config::environment::complete::IMAGE_DEFAULTS;
use leveret_config::files::{Files, Mount};
use leveret_config::load::{Merged, merge_layers};
use leveret_config::topology::dry_run_topology;
use leveret_config::{Config, ConfigError, Flags, UNREADABLE_PASSPHRASE, definitions};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The stand-in for a secret that is not in the examined files.
pub(super) const PLACEHOLDER: &str = "a-secret-that-is-kept-elsewhere";

/// A path that does not exist. It keeps this machine's data and cookie out of the verdicts.
const NOWHERE: &str = "/nonexistent/leveret";

/// The keys that hold the paths of certificates, keys and revocation lists.
const PATH_KEYS: [&str; 6] =
    ["cacertfile", "certfile", "crl_sources", "jwks_file", "keyfile", "signing_keys"];

/// The files and variables of one broker.
#[derive(Clone, Debug, Default)]
pub(super) struct Deployment {
    /// The service, Dockerfile or directory that describes it.
    pub(super) name: String,
    /// The image of its container; empty if unknown.
    pub(super) image: String,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) mounts: Vec<Mount>,
    /// The mount points whose contents outlive the container.
    pub(super) volumes: Vec<PathBuf>,
    /// The values that no finding may show, besides those of variables with a credential's name.
    pub(super) secrets: BTreeSet<String>,
    /// The plugins that commands enable.
    pub(super) plugins: BTreeSet<String>,
    /// The number of brokers that are deployed with it, including itself.
    pub(super) n_brokers: usize,
    /// For files without a description of their container: the directory in which a file is looked
    /// for by its name.
    pub(super) loose_in: Option<PathBuf>,
}

impl Deployment {
    /// Adds the findings, and returns the definitions files that they cover.
    pub(super) fn examine(&self, host: Host, report: &mut Report) -> Vec<PathBuf> {
        let files = Files::mounted(self.mounts.clone());
        features::version(features::image_version(&self.image), report);
        volume::mounts(self, report);
        let merged = self.merge(&files, host.memory_total);
        self.plugins_and_addresses(merged.as_ref().ok(), report);
        let mut merged = match merged {
            Ok(merged) => merged,
            Err(error) => {
                self.refuse(&error.to_string(), report);
                return Vec::new();
            }
        };
        merged.plugins.clear();
        settings(&mut merged, report);
        self.cluster(&merged.config, report);
        let covered = self.definitions(&merged.config, &files, host, report);
        match merged.validate(host.check_parts) {
            Ok(loaded) => {
                let warnings = loaded.warnings.iter();
                for warning in warnings.filter(|text| !text.starts_with("ignore_unsupported")) {
                    let next = "check that the deployment does not depend on it";
                    report.differs("configuration", &self.hide(warning), next).at(&self.name);
                }
                self.certificates(&loaded.config, &files, host, report);
                capabilities(&loaded.config, report);
                for id in sign_on::Plan::new(&loaded.config).audiences() {
                    let summary = "single sign-on, if the broker can reach the provider";
                    report.works("authentication", summary).at(id);
                }
            }
            Err(error) => self.refuse(&error.to_string(), report),
        }
        covered
    }

    /// Judges the plugins of the commands, and those of the configuration if it has loaded.
    fn plugins_and_addresses(&self, merged: Option<&Merged>, report: &mut Report) {
        let names =
            self.plugins.iter().chain(merged.into_iter().flat_map(|merged| &merged.plugins));
        if merged.is_some_and(|merged| merged.config.amqp10.permit_address_v1) {
            names.for_each(|name| features::plugin_with_addresses(name, report));
        } else {
            names.for_each(|name| features::plugin(name, report));
            features::possible_old_addresses(features::image_version(&self.image), report);
        }
    }

    fn merge(&self, files: &Files, memory: Option<u64>) -> Result<Merged, ConfigError> {
        let image = IMAGE_DEFAULTS.into_iter().chain([(VOLUME, NOWHERE)]);
        let mut variables: BTreeMap<String, String> =
            image.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        variables.extend(self.variables.clone());
        variables.remove("HOME");
        let flags = Flags { data_dir: Some(NOWHERE.into()), ..Flags::default() };
        let merge = |variables: &BTreeMap<String, String>| {
            let file = variables.get("LEVERET_CONFIG").map(Path::new);
            merge_layers(file, variables.clone().into_iter().collect(), &flags, memory, files)
        };
        let has_cookie_file = self.mounts.iter().any(|it| it.target.ends_with(".erlang.cookie"));
        match merge(&variables) {
            Err(ConfigError::Unusable { key: "cluster_formation", .. })
                if has_cookie_file || self.loose_in.is_some() =>
            {
                variables.insert("RABBITMQ_ERLANG_COOKIE".to_owned(), PLACEHOLDER.to_owned());
                merge(&variables)
            }
            merged => merged,
        }
    }

    fn refuse(&self, reason: &str, report: &mut Report) {
        if reason.contains(PLACEHOLDER) {
            let name = &self.name;
            return report.skip(&format!("{name}: a setting whose value is not in these files"));
        }
        if reason.contains(UNREADABLE_PASSPHRASE) {
            let name = &self.name;
            return report
                .skip(&format!("{name}: its configuration, whose passphrase is not here"));
        }
        let next = "the broker would not start; correct this, and run `leveret doctor` again";
        report.lacks("configuration", &self.hide(reason), next).at(&self.name);
    }

    /// Returns a loader's message without the secrets that it quotes.
    fn hide(&self, message: &str) -> String {
        let named = self.variables.iter().filter(|(name, _)| secrets::is_secret(name));
        let values = named.filter(|(name, _)| !name.ends_with("_FILE")).map(|(_, value)| value);
        secrets::hide(message, &values.chain(&self.secrets).cloned().collect())
    }

    fn cluster(&self, config: &Config, report: &mut Report) {
        let keys = &config.cluster_formation;
        let n_listed = keys.keys().filter(|key| key.starts_with("classic_config.nodes.")).count();
        let hint = keys.get("target_cluster_size_hint").and_then(|hint| hint.parse().ok());
        let mut names = self.variables.keys();
        let is_clustered = n_listed > 0
            || keys.contains_key("peer_discovery_backend")
            || names.any(|name| name.contains("_COOKIE"));
        let n_deployed = if is_clustered { self.n_brokers } else { 0 };
        features::cluster(n_listed.max(n_deployed).max(hint.unwrap_or(0)), report);
    }

    fn definitions(
        &self,
        config: &Config,
        files: &Files,
        host: Host,
        report: &mut Report,
    ) -> Vec<PathBuf> {
        let mut topology = Some(dry_run_topology(config));
        let mut covered = Vec::new();
        if !config.definitions.url.is_empty() {
            let name = &self.name;
            report.skip(&format!("{name}: the definitions at its URL, which is not fetched"));
        }
        for named in &config.definitions.load {
            let Some(path) = self.find(Path::new(named), files) else {
                report.skip(&format!("{named}: the definitions file is not in this directory"));
                continue;
            };
            let read = definitions::read_all(&path).unwrap_or_else(|error| {
                self.refuse(&error.to_string(), report);
                Vec::new()
            });
            for (path, bytes) in read {
                let before = topology.take().unwrap_or_else(|| dry_run_topology(config));
                topology =
                    features::definitions(before, &path.to_string_lossy(), &bytes, host, report);
                covered.push(path);
            }
        }
        covered
    }

    /// Loads the certificates and keys, if the directory has all of them.
    fn certificates(&self, config: &Config, files: &Files, host: Host, report: &mut Report) {
        let Ok(mut value) = toml::Value::try_from(config) else { return };
        let mut missing = BTreeSet::new();
        visit_paths(&mut value, false, &mut |path| match self.find(Path::new(path), files) {
            Some(found) => *path = found.to_string_lossy().into_owned(),
            None => _ = missing.insert(path.clone()),
        });
        if !missing.is_empty() {
            let missing = Vec::from_iter(missing).join(", ");
            return report
                .skip(&format!("certificates and keys; not in this directory: {missing}"));
        }
        let checked =
            value.try_into().map_err(anyhow::Error::from).and_then(|it| (host.check_files)(&it));
        if let Err(error) = checked {
            self.refuse(&error.to_string(), report);
        }
    }

    /// Returns the place on this machine of a file that the configuration names.
    fn find(&self, path: &Path, files: &Files) -> Option<PathBuf> {
        let by_name = || Some(self.loose_in.as_ref()?.join(path.file_name()?));
        files.locate(path).into_iter().chain(by_name()).find(|path| path.exists())
    }
}

/// Reports the files that were read and the settings that have no effect. The restrictions among
/// those are then ignored, so that validation can continue.
fn settings(merged: &mut Merged, report: &mut Report) {
    for path in &merged.files {
        report.works("configuration", "files that are read unchanged").at(path.to_string_lossy());
    }
    let mut without_effect = std::mem::take(&mut merged.without_effect);
    for found in merged.unenforced() {
        let objects = if found.is_ignored {
            let summary = "ignore_unsupported lists these restrictions, so they are not enforced";
            report.differs("configuration", summary, "enforce them by other means")
        } else {
            let summary = "these restrictions would have no effect, so they stop the start";
            let next = "replace or remove them, or list them in LEVERET_IGNORE_UNSUPPORTED";
            report.lacks("configuration", summary, next)
        };
        objects.at(format!("{} ({})", found.name, found.origin));
        without_effect.retain(|key| *key != found.name);
        merged.config.ignore_unsupported.push(found.name);
    }
    for key in without_effect {
        if key.starts_with("cluster_partition_handling") {
            let summary = "in a partition, the minority always stops serving replicated state";
            report.differs("cluster", summary, "let clients reconnect to any node").at(key);
        } else if key.starts_with("management.oauth_") {
            let summary = "single sign-on ignores these keys, and always uses the code flow";
            let next = "allow the authorisation code flow with PKCE for the web UI's client";
            report.differs("authentication", summary, next).at(key);
        } else if key == "management.enable_uaa" || key.starts_with("management.uaa_") {
            let next = "set management.oauth_enabled, oauth_client_id and oauth_provider_url";
            report.differs("authentication", "the older UAA keys have no effect", next).at(key);
        } else if let Some(noticed) = noticed::find(&key) {
            report.differs("configuration", noticed.summary, noticed.next_step).at(key);
        } else {
            let next = "none, unless you rely on one; the log goes to standard error";
            report.differs("configuration", "these settings have no effect", next).at(key);
        }
    }
}

/// Reports the security features that the configuration enables.
fn capabilities(config: &Config, report: &mut Report) {
    for backend in &config.auth.backends {
        let name = backend.replace("rabbit_auth_backend_", "");
        report.works("authentication", "authentication backends").at(name);
    }
    for (name, listen) in [
        ("AMQP", &config.amqp.tls_listen),
        ("management", &config.management.tls_listen),
        ("metrics", &config.prometheus.tls_listen),
    ] {
        if !listen.is_empty() {
            report.works("tls", "listeners with TLS 1.2 or 1.3").at(name);
        }
    }
}

/// Visits the paths of certificates, keys and revocation lists. `is_path` is whether the key of
/// `value` holds paths.
fn visit_paths(value: &mut toml::Value, is_path: bool, visit: &mut impl FnMut(&mut String)) {
    match value {
        toml::Value::String(path) if is_path && !matches!(&**path, "" | "http") => visit(path),
        toml::Value::Array(items) => {
            items.iter_mut().for_each(|it| visit_paths(it, is_path, visit))
        }
        toml::Value::Table(table) => {
            for (key, value) in table {
                let names = PATH_KEYS.contains(&key.as_str());
                visit_paths(value, is_path || names, visit);
            }
        }
        _ => {}
    }
}
