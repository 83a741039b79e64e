//! The LDAP backend: authenticates with a simple bind, and authorises with queries.
// rabbitmq: rabbit_auth_backend_ldap

mod connection;
mod directory;
mod evaluate;
mod identity;
mod message;
mod pool;
mod query;
mod server;
mod variables;

use self::directory::{Directory, Failure};
use self::evaluate::Evaluator;
use self::identity::Identity;
use self::message::Search;
use self::query::Query;
use self::variables::Variables;
use super::remote::{Account, RemoteBackend};
use super::unusable;
use ldap3::Scope;
use leveret_config::{ConfigError, LdapAuth, LdapBind};
use leveret_model::auth::{AccessCheck, Authorizer, LoginClient, Subject, Unavailable};
use leveret_model::view::BoxFuture;
use std::sync::Arc;
use tracing::warn;

/// The validated settings.
pub(super) struct Settings {
    config: LdapAuth,
    /// The identities for the DN lookup and the queries. `None` is the user who logs in.
    lookup_bind: Option<Arc<Identity>>,
    other_bind: Option<Arc<Identity>>,
    vhost_access: Query,
    resource_access: Query,
    topic_access: Query,
    tags: Vec<(Arc<str>, Query)>,
}

impl Settings {
    pub(super) fn new(config: &LdapAuth) -> Result<Self, ConfigError> {
        server::validate(config)?;
        if config.timeout == 0 || config.connection_pool_size == 0 {
            return Err(unusable(
                "auth.ldap",
                "timeout and connection_pool_size must be at least 1",
            ));
        }
        if !config.dn_lookup_attribute.is_empty() {
            query::attribute_name(&config.dn_lookup_attribute)
                .map_err(|reason| unusable("auth.ldap.dn_lookup_attribute", reason))?;
            if config.dn_lookup_base.is_empty() {
                return Err(unusable("auth.ldap.dn_lookup_base", "the DN lookup needs a base"));
            }
        }
        let queries = &config.queries;
        let parse = |key, text: &str| query::parse(text).map_err(|reason| unusable(key, reason));
        Ok(Self {
            config: config.clone(),
            lookup_bind: fixed_bind("auth.ldap.dn_lookup_bind", &config.dn_lookup_bind)?,
            other_bind: fixed_bind("auth.ldap.other_bind", &config.other_bind)?,
            vhost_access: parse("auth.ldap.queries.vhost_access", &queries.vhost_access)?,
            resource_access: parse("auth.ldap.queries.resource_access", &queries.resource_access)?,
            topic_access: parse("auth.ldap.queries.topic_access", &queries.topic_access)?,
            tags: query::parse_tags(&queries.tags)
                .map_err(|reason| unusable("auth.ldap.queries.tags", reason))?,
        })
    }
}

fn fixed_bind(key: &'static str, config: &LdapBind) -> Result<Option<Arc<Identity>>, ConfigError> {
    let name = config.user_dn.clone();
    let password = config.password.0.clone();
    match (config.anonymous, name.is_empty(), password.is_empty()) {
        (false, true, true) => Ok(None),
        (true, true, true) | (false, false, false) => {
            Ok(Some(Arc::new(Identity::configured(name, password))))
        }
        _ => Err(unusable(key, "set both user_dn and password, or bind anonymously with neither")),
    }
}

/// The LDAP backend.
pub(super) struct LdapBackend(Arc<Shared>);

struct Shared {
    settings: Settings,
    directory: Directory,
}

impl Shared {
    fn evaluator<'a>(&'a self, identity: &'a Identity, variables: &'a Variables) -> Evaluator<'a> {
        let LdapAuth { group_lookup_base, dn_lookup_base, .. } = &self.settings.config;
        let group_base =
            if group_lookup_base.is_empty() { dn_lookup_base } else { group_lookup_base };
        Evaluator { directory: &self.directory, identity, variables, group_base }
    }
}

/// Decides the permissions of one user.
struct LdapUser {
    shared: Arc<Shared>,
    variables: Variables,
    /// The identity for the queries. By default it holds the user's password.
    identity: Arc<Identity>,
}

impl LdapBackend {
    pub(super) fn new(config: &LdapAuth) -> Result<Self, ConfigError> {
        let settings = Settings::new(config)?;
        let directory = Directory::new(config)?;
        Ok(Self(Arc::new(Shared { settings, directory })))
    }

    async fn account(
        &self,
        name: &str,
        password: Option<&str>,
    ) -> Result<Option<Account>, Failure> {
        let mut variables = Variables::of_user(name);
        let Some((user_dn, identity)) = self.identify(&variables, password).await? else {
            return Ok(None);
        };
        variables.set("user_dn", &user_dn);
        let mut tags = Vec::new();
        for (tag, query) in &self.0.settings.tags {
            if self.0.evaluator(&identity, &variables).holds(query).await? {
                tags.push(Arc::clone(tag));
            }
        }
        let authorizer = Arc::new(LdapUser { shared: Arc::clone(&self.0), variables, identity });
        Ok(Some(Account { tags, authorizer }))
    }

    /// Checks the password, and returns the user's DN and the identity for the queries.
    async fn identify(
        &self,
        variables: &Variables,
        password: Option<&str>,
    ) -> Result<Option<(String, Arc<Identity>)>, Failure> {
        let Shared { settings, directory } = &*self.0;
        let config = &settings.config;
        let looks_up = !config.dn_lookup_attribute.is_empty();
        let mut user_dn = variables.fill_bind_name(&config.user_dn_pattern);
        // A login by certificate has no password to look up its own DN with.
        let without_password = if password.is_none() { settings.other_bind.as_ref() } else { None };
        let lookup_bind =
            if looks_up { settings.lookup_bind.as_ref().or(without_password) } else { None };
        if let Some(bind) = lookup_bind {
            let found = self.look_up(bind, variables).await?;
            // Without a password, only the lookup shows that the user exists.
            let Some(found) = found.or_else(|| password.map(|_| user_dn)) else { return Ok(None) };
            user_dn = found;
        }
        let Some(password) = password else {
            let Some(bind) = &settings.other_bind else {
                return Err("a login by certificate needs auth.ldap.other_bind".to_owned());
            };
            directory.verify(bind).await?;
            return Ok(Some((user_dn, Arc::clone(bind))));
        };
        let name = match &*config.user_bind_pattern {
            pattern if !pattern.is_empty() && lookup_bind.is_none() => {
                variables.fill_bind_name(pattern)
            }
            _ => user_dn.clone(),
        };
        // An empty name would make the bind anonymous.
        if name.trim().is_empty() {
            return Ok(None);
        }
        let Some(own) = directory.log_in(&name, password).await? else { return Ok(None) };
        if looks_up && lookup_bind.is_none() {
            user_dn = self.look_up(&own, variables).await?.unwrap_or(user_dn);
        }
        Ok(Some((user_dn, settings.other_bind.clone().unwrap_or(own))))
    }

    /// Returns the user's DN, if exactly one entry matches.
    async fn look_up(
        &self,
        identity: &Identity,
        variables: &Variables,
    ) -> Result<Option<String>, Failure> {
        let config = &self.0.settings.config;
        let value = variables.fill(&config.user_dn_pattern);
        let filter = directory::equals(&config.dn_lookup_attribute, &value);
        let base = &*config.dn_lookup_base;
        let scope = Scope::Subtree;
        let search = Search { base, scope, filter: &filter, attribute: None };
        let found = self.0.directory.search(identity, search).await?.entries();
        let mut found = found
            .ok_or("auth.ldap.dn_lookup_base does not exist, is not readable or is a referral")?;
        if found.len() > 1 {
            return Ok(None);
        }
        Ok(found.pop().map(|entry| entry.dn))
    }
}

impl RemoteBackend for LdapBackend {
    fn log_in<'a>(
        &'a self,
        name: &'a str,
        password: Option<&'a [u8]>,
        _client: Option<&'a LoginClient>,
    ) -> BoxFuture<'a, Result<Option<Account>, Unavailable>> {
        Box::pin(async move {
            let Ok(password) = password.map(str::from_utf8).transpose() else { return Ok(None) };
            // RFC 4513, 5.1.2: a server may accept any name with an empty password. Some servers
            // also end a password at a NUL.
            if name.is_empty() || password.is_some_and(|it| it.is_empty() || it.contains('\0')) {
                return Ok(None);
            }
            self.account(name, password).await.map_err(|error| outage(name, &error))
        })
    }

    fn authorizes_tags(&self) -> bool {
        true
    }
}

impl LdapUser {
    async fn decide(&self, check: &AccessCheck) -> Result<bool, Failure> {
        let settings = &self.shared.settings;
        let query = match check {
            AccessCheck::Vhost(_) => &settings.vhost_access,
            AccessCheck::Resource { .. } => &settings.resource_access,
            AccessCheck::Topic { .. } => &settings.topic_access,
        };
        let variables = self.variables.with_check(check);
        self.shared.evaluator(&self.identity, &variables).holds(query).await
    }
}

impl Authorizer for LdapUser {
    fn allows<'a>(
        &'a self,
        subject: &'a Subject,
        check: &'a AccessCheck,
    ) -> BoxFuture<'a, Result<bool, Unavailable>> {
        Box::pin(
            async move { self.decide(check).await.map_err(|error| outage(&subject.name, &error)) },
        )
    }
}

fn outage(user: &str, error: &str) -> Unavailable {
    warn!(user, error, "the LDAP authentication backend failed");
    Unavailable
}
