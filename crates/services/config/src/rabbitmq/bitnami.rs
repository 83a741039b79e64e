//! Translates the variables from which Bitnami's image writes `rabbitmq.conf`. Files override them.
//!
//! Applications use some of these names too and share their variables with the broker, so
//! RabbitMQ's own `RABBITMQ_DEFAULT_USER` takes precedence, and `RABBITMQ_USER`, which neither
//! image reads, marks the password and the vhost as an application's.

use super::settings::{Origin, Settings};
use crate::environment::{Environment, PREFIX};
use crate::files::Files;
use leveret_text::decode_text;
use std::path::Path;

/// The variables that are the value of one key.
const KEYS: [(&str, &str); 3] = [
    ("CLUSTER_PARTITION_HANDLING", "cluster_partition_handling"),
    ("DISK_FREE_ABSOLUTE_LIMIT", "disk_free_limit.absolute"),
    ("DISK_FREE_RELATIVE_LIMIT", "disk_free_limit.relative"),
];

/// The keys that name definitions files.
const DEFINITIONS_KEYS: [&str; 3] =
    ["definitions.local.path", "load_definitions", "management.load_definitions"];

/// Adds Bitnami's variables to the settings of the files.
pub(super) struct Bitnami<'a> {
    pub(super) environment: &'a Environment,
    pub(super) settings: &'a mut Settings,
    pub(super) warnings: &'a mut Vec<String>,
}

impl Bitnami<'_> {
    /// `has_own_file` is whether a mounted `rabbitmq.conf` replaces the image's defaults.
    pub(super) fn add(&mut self, files: &Files, has_own_file: bool) {
        self.add_user(self.environment.is_bitnami() && !has_own_file);
        for (name, key) in KEYS {
            self.copy(name, key);
        }
        if !self.environment.enables_https() {
            self.copy("MANAGEMENT_BIND_IP", "management.tcp.ip");
            self.copy("MANAGEMENT_PORT_NUMBER", "management.tcp.port");
        }
        if self.environment.get("NODE_TYPE") != Some("stats") {
            self.copy("CLUSTER_NODE_NAME", "cluster_formation.classic_config.nodes.bitnami");
        }
        self.add_definitions(files);
        self.add_ldap();
    }

    fn add_user(&mut self, has_image_defaults: bool) {
        let environment = self.environment;
        let name = environment.get("USERNAME");
        let password = environment.get("PASSWORD");
        let named = environment.get("DEFAULT_USER").or_else(|| self.settings.get("default_user"));
        let is_named = named.is_some();
        if name.is_none() && !environment.is_bitnami() && environment.get("USER").is_some() {
            if !is_named && password.is_some_and(|it| it != "guest") {
                self.warnings.push(format!(
                    "as in RabbitMQ's image, {PREFIX}USER and {PREFIX}PASSWORD create no user, and \
                     the default user is `guest`; set {PREFIX}DEFAULT_USER and {PREFIX}DEFAULT_PASS \
                     to change that"
                ));
            }
            return;
        }
        let is_wanted = has_image_defaults || password.is_some_and(|it| it != "guest");
        let user = named.or(name).unwrap_or(if is_wanted { "user" } else { "guest" }).to_owned();
        if !is_named && user != "guest" {
            let has_password = password.is_some()
                || environment.get("DEFAULT_PASS").is_some()
                || self.settings.get("default_pass").is_some();
            self.set("USERNAME", "default_user", &user);
            self.set("PASSWORD", "default_pass", password.unwrap_or("bitnami"));
            // Outside the image, a well-known password must be no more exposed than guest's.
            if password.is_none() && environment.image_homes().next().is_none() {
                self.set_loopback("USERNAME", &user, true);
            }
            if name.is_none() || !has_password {
                // The banner names the password: only the stored user tells whether it applies.
                let which = if has_password { "" } else { " and Bitnami's default password" };
                self.warnings.push(format!(
                    "as in Bitnami's image, the default user of a new broker has the name \
                     `{user}`{which}; set {PREFIX}USERNAME and {PREFIX}PASSWORD to change that"
                ));
            }
        }
        if self.flag("SECURE_PASSWORD") == Some(true) && password.is_some() {
            self.settings.remove("default_pass");
        }
        self.copy("PASSWORD", "default_pass");
        if environment.get("DEFAULT_USER").is_none() || environment.is_bitnami() {
            self.copy("VHOST", "default_vhost");
        }
        if let Some(vhosts) = environment.get("VHOSTS") {
            let vhosts = vhosts.split_whitespace().collect::<Vec<_>>().join(",");
            self.set("VHOSTS", "leveret.additional_vhosts", &vhosts);
        }
        let variable = "MANAGEMENT_ALLOW_WEB_ACCESS";
        if let Some(is_allowed) = self.flag(variable) {
            self.set_loopback(variable, &user, !is_allowed);
        }
    }

    /// Sets whether a user is local. The first such key replaces the default list, so it keeps
    /// `guest`, whom an existing data directory or a definitions file may have.
    fn set_loopback(&mut self, variable: &str, user: &str, is_local: bool) {
        if user != "guest" && !self.settings.has_any("loopback_users") {
            self.set(variable, "loopback_users.guest", "true");
        }
        let key = vec!["loopback_users".to_owned(), user.to_owned()];
        self.settings.set_default(key, &is_local.to_string(), Origin::variable(variable));
    }

    fn add_definitions(&mut self, files: &Files) {
        let variable = "LOAD_DEFINITIONS";
        let file = self.environment.get("DEFINITIONS_FILE");
        let configured = DEFINITIONS_KEYS.iter().find_map(|key| self.settings.get(key));
        let path = configured.or(file).unwrap_or("/app/load_definition.json").to_owned();
        let is_configured = configured.is_some();
        if self.flag(variable) != Some(true) {
            if !is_configured && file.is_some() {
                self.warnings.push(format!(
                    "{PREFIX}DEFINITIONS_FILE has no effect without {PREFIX}{variable}=yes"
                ));
            }
            return;
        }
        if !is_configured {
            self.set(variable, "load_definitions", &path);
        }
        // The import reports a file that cannot be read.
        let bytes = files.locate(Path::new(&path)).and_then(|path| std::fs::read(path).ok());
        let lacks_users =
            |bytes: Vec<u8>| !decode_text(&bytes).to_lowercase().contains("\"users\"");
        // The name `guest` shows that no variable asks for a user.
        let has_user = self.settings.get("default_user").is_some_and(|user| user != "guest")
            || self.environment.is_bitnami();
        if has_user && bytes.is_some_and(lacks_users) {
            self.set(variable, "leveret.create_default_user", "true");
        }
    }

    fn add_ldap(&mut self) {
        if self.flag("ENABLE_LDAP") != Some(true) {
            return;
        }
        if !self.settings.has_any("auth_backends") {
            self.set("ENABLE_LDAP", "auth_backends.1", "ldap");
            self.set("ENABLE_LDAP", "auth_backends.2", "internal");
        }
        let servers = self.environment.get("LDAP_SERVERS").unwrap_or_default();
        let servers = servers.split([',', ';', ' ']).filter(|server| !server.is_empty());
        for (n, server) in (1..).zip(servers) {
            self.set("LDAP_SERVERS", &format!("auth_ldap.servers.{n}"), server);
        }
        self.copy("LDAP_SERVERS_PORT", "auth_ldap.port");
        self.copy("LDAP_USER_DN_PATTERN", "auth_ldap.user_dn_pattern");
        if self.flag("LDAP_TLS") == Some(true) {
            self.set("LDAP_TLS", "auth_ldap.use_ssl", "true");
        }
    }

    /// Reads a boolean. Any other word is false, as in Bitnami's image, and causes a warning.
    fn flag(&mut self, name: &str) -> Option<bool> {
        let word = self.environment.get(name)?.trim().to_ascii_lowercase();
        let is_yes = matches!(&*word, "yes" | "true" | "1");
        if !is_yes && !matches!(&*word, "no" | "false" | "0") {
            self.warnings.push(format!("{PREFIX}{name} counts as no: expected yes or no"));
        }
        Some(is_yes)
    }

    fn copy(&mut self, name: &str, key: &str) {
        if let Some(value) = self.environment.get(name) {
            self.set(name, key, value);
        }
    }

    fn set(&mut self, name: &str, key: &str, value: &str) {
        let key = key.split('.').map(str::to_owned).collect();
        self.settings.set_default(key, value, Origin::variable(name));
    }
}
