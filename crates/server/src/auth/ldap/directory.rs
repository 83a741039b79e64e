//! Connections to the LDAP servers: pooling, failover, TLS, binds, searches and their timeouts.
//!
//! Every session starts with a bind, so a pooled connection never keeps an earlier identity. A
//! session that fails or is cancelled closes its connection.

use crate::auth::limiter::Limiter;
use crate::auth::remote::read_tls;
use crate::auth::unusable;
use crate::config::{ConfigError, LdapAuth};
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, Scope, SearchEntry};
use parking_lot::Mutex;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::rustls::ClientConfig;
use tracing::warn;
use url::Url;

/// The maximum number of entries and references of one search. More fail the request.
const RESULTS_MAX: usize = 5_000;

/// Result codes of RFC 4511.
const SUCCESS: u32 = 0;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_DN_SYNTAX: u32 = 34;

/// The result codes of a bind that concern the account instead of the server: constraintViolation,
/// noSuchObject, invalidDNSyntax, inappropriateAuthentication, invalidCredentials,
/// insufficientAccessRights and unwillingToPerform.
const BIND_REFUSALS: [u32; 7] = [19, NO_SUCH_OBJECT, INVALID_DN_SYNTAX, 48, 49, 50, 53];

const TIMED_OUT: &str = "timed out (auth.ldap.timeout)";

/// The cause of an outage, for the log.
pub(super) type Failure = String;

/// The credentials of a simple bind. Both are empty for an anonymous one.
#[derive(Clone)]
pub(super) struct Bind {
    pub(super) name: String,
    pub(super) password: String,
}

/// The configured servers.
pub(super) struct Directory {
    servers: Vec<Url>,
    /// The index of the server that last responded, which is tried first.
    preferred: AtomicUsize,
    tls: Option<Arc<ClientConfig>>,
    starttls: bool,
    timeout: Duration,
    idle_timeout: Duration,
    limiter: Limiter,
    /// The idle connections with their last use, oldest first.
    idle: Mutex<Vec<(Connection, Instant)>>,
}

struct Connection {
    ldap: Ldap,
    driver: AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// A bound connection.
pub(super) struct Session<'a> {
    directory: &'a Directory,
    connection: Connection,
    /// The time by which all searches of the session must have ended.
    deadline: Instant,
    _slot: SemaphorePermit<'a>,
}

/// Returns the URL of each server.
pub(super) fn server_urls(config: &LdapAuth) -> Result<Vec<Url>, ConfigError> {
    let key = "auth.ldap.servers";
    if config.servers.is_empty() {
        return Err(unusable(key, "the ldap backend needs at least one server"));
    }
    if config.use_ssl && config.use_starttls {
        return Err(unusable("auth.ldap.use_starttls", "cannot be combined with use_ssl"));
    }
    let scheme = if config.use_ssl { "ldaps" } else { "ldap" };
    let url = |server: &String| {
        let host =
            server.parse::<Ipv6Addr>().map_or_else(|_| server.clone(), |ip| format!("[{ip}]"));
        let mut url = Url::parse(&format!("{scheme}://{host}")).ok()?;
        url.set_port(url.port().or(Some(config.port))).ok()?;
        (!host.contains(['/', '@', '?', '#'])).then_some(url)
    };
    let urls: Option<Vec<Url>> = config.servers.iter().map(url).collect();
    urls.ok_or_else(|| unusable(key, "expected HOST or HOST:PORT"))
}

/// Returns the filter for entries whose `attribute` has `value`.
pub(super) fn equals(attribute: &str, value: &str) -> String {
    format!("({attribute}={})", ldap3::ldap_escape(value))
}

impl Directory {
    pub(super) fn new(config: &LdapAuth) -> Result<Self, ConfigError> {
        let key = "auth.ldap.ssl_options";
        let tls = if config.use_ssl || config.use_starttls {
            let (trust, identity) = read_tls(&config.ssl_options, key)?;
            let mut tls = trust.client_config(None).map_err(|error| unusable(key, error))?;
            if let Some(identity) = identity {
                identity.present(&mut tls);
            }
            Some(Arc::new(tls))
        } else {
            None
        };
        Ok(Self {
            servers: server_urls(config)?,
            preferred: AtomicUsize::new(0),
            tls,
            starttls: config.use_starttls,
            timeout: Duration::from_millis(config.timeout),
            idle_timeout: Duration::from_millis(config.idle_timeout),
            limiter: Limiter::new(config.connection_pool_size.into()),
            idle: Mutex::default(),
        })
    }

    /// Like [`Self::bind`], for credentials that are expected to be valid.
    pub(super) async fn bind_required(&self, bind: &Bind) -> Result<Session<'_>, Failure> {
        let session = self.bind(bind).await?;
        session.ok_or_else(|| format!("the server refused the bind as '{}'", bind.name))
    }

    /// Binds on an idle connection, or else on the first server that responds. Returns `None` if
    /// the server refuses the credentials.
    pub(super) async fn bind(&self, bind: &Bind) -> Result<Option<Session<'_>>, Failure> {
        let slot = timeout(self.timeout, self.limiter.acquire()).await.map_err(|_| TIMED_OUT)??;
        let (connection, is_accepted) = match self.bind_idle(bind).await {
            Some(bound) => bound,
            None => self.bind_new(bind).await?,
        };
        let deadline = now() + self.timeout;
        let session = Session { directory: self, connection, deadline, _slot: slot };
        if is_accepted {
            return Ok(Some(session));
        }
        session.release();
        Ok(None)
    }

    async fn bind_idle(&self, bind: &Bind) -> Option<(Connection, bool)> {
        let (connection, _) = {
            let mut idle = self.idle.lock();
            idle.retain(|(_, used)| now() - *used < self.idle_timeout);
            idle.pop()?
        };
        let bound = timeout(self.timeout, connection.bind(bind)).await.ok().and_then(Result::ok);
        if bound.is_none() {
            // The other idle connections are older, and probably just as dead.
            self.idle.lock().clear();
        }
        bound
    }

    async fn bind_new(&self, bind: &Bind) -> Result<(Connection, bool), Failure> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for index in (first..self.servers.len()).chain(0..first) {
            let server = &self.servers[index];
            let attempt = async { self.connect(server).await?.bind(bind).await };
            match timeout(self.timeout, attempt).await.unwrap_or_else(|_| Err(TIMED_OUT.to_owned()))
            {
                Ok(bound) => {
                    if self.preferred.swap(index, Ordering::Relaxed) != index {
                        warn!(%server, failed = failures.join("; "), "using another LDAP server");
                    }
                    return Ok(bound);
                }
                Err(error) => failures.push(format!("{server}: {error}")),
            }
        }
        Err(failures.join("; "))
    }

    async fn connect(&self, server: &Url) -> Result<Connection, Failure> {
        let mut settings = LdapConnSettings::new().set_starttls(self.starttls);
        if let Some(tls) = &self.tls {
            settings = settings.set_config(Arc::clone(tls));
        }
        let connected = Box::pin(LdapConnAsync::from_url_with_settings(settings, server)).await;
        let (driver, ldap) = connected.map_err(|error| error.to_string())?;
        // An error of the driver also fails the running operation, which reports it.
        Ok(Connection { ldap, driver: tokio::spawn(driver.drive()).abort_handle() })
    }
}

impl Connection {
    /// Returns the connection, and whether the server accepted the credentials.
    async fn bind(mut self, bind: &Bind) -> Result<(Self, bool), Failure> {
        let result = self.ldap.simple_bind(&bind.name, &bind.password).await;
        match result.map_err(|error| error.to_string())? {
            result if result.rc == SUCCESS => Ok((self, true)),
            result if BIND_REFUSALS.contains(&result.rc) => Ok((self, false)),
            result => Err(result.to_string()),
        }
    }
}

impl Session<'_> {
    /// Returns the matching entries, with the values of `attribute` if one is given, or `None` if
    /// `base` does not exist. Referrals are not followed.
    pub(super) async fn search(
        &self,
        base: &str,
        scope: Scope,
        filter: &str,
        attribute: Option<&str>,
    ) -> Result<Option<Vec<SearchEntry>>, Failure> {
        let mut ldap = self.connection.ldap.clone();
        // RFC 4511, 4.5.1.8: "1.1" requests no attributes.
        let attributes = vec![attribute.unwrap_or("1.1").to_owned()];
        let search = async {
            let stream = ldap.streaming_search(base, scope, filter, attributes).await;
            let mut stream = stream.map_err(|error| error.to_string())?;
            let (mut entries, mut n_results) = (Vec::new(), 0);
            while let Some(entry) = stream.next().await.map_err(|error| error.to_string())? {
                n_results += 1;
                if n_results > RESULTS_MAX {
                    return Err(format!("a search has more than {RESULTS_MAX} results"));
                }
                if !entry.is_ref() && !entry.is_intermediate() {
                    entries.push(SearchEntry::construct(entry));
                }
            }
            let result = stream.finish().await;
            match result.rc {
                SUCCESS => Ok(Some(entries)),
                NO_SUCH_OBJECT | INVALID_DN_SYNTAX => Ok(None),
                _ => Err(format!("search below '{base}': {result}")),
            }
        };
        timeout_at(self.deadline, Box::pin(search)).await.map_err(|_| TIMED_OUT)?
    }

    /// Returns the connection to the pool.
    pub(super) fn release(self) {
        if !self.directory.idle_timeout.is_zero() {
            self.directory.idle.lock().push((self.connection, now()));
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "network timeouts run in real time")]
fn now() -> Instant {
    Instant::now()
}
