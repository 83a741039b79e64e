//! Binds and searches on the LDAP servers, with failover and a timeout for each request.
//!
//! *Invariant:* a search runs only on a connection whose last bind was a successful one as the
//! search's identity. A request that fails or is cancelled closes its connection.

use super::connection::{RequestError, SUCCESS};
use super::identity::{Identity, Users};
use super::message::{Entry, Search};
use super::pool::{Pool, Pooled, Seat, now};
use super::server::Server;
use crate::limiter::Limiter;
use leveret_config::{ConfigError, LdapAuth};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::{timeout, timeout_at};
use tracing::{info, warn};

/// Result codes of RFC 4511.
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_DN_SYNTAX: u32 = 34;

/// The result codes of a bind that concern the account instead of the server: constraintViolation,
/// noSuchObject, invalidDNSyntax, inappropriateAuthentication, invalidCredentials,
/// insufficientAccessRights and unwillingToPerform.
const BIND_REFUSALS: [u32; 7] = [19, NO_SUCH_OBJECT, INVALID_DN_SYNTAX, 48, 49, 50, 53];

/// The result codes of a search that concern its base or its filter instead of the server: LDAPv2's
/// partialResults, referral, noSuchAttribute, undefinedAttributeType, inappropriateMatching,
/// invalidAttributeSyntax, aliasProblem, aliasDereferencingProblem, insufficientAccessRights and
/// namingViolation.
const SEARCH_REFUSALS: [u32; 10] = [9, 10, 16, 17, 18, 21, 33, 36, 50, 64];

/// How long a user's search waits for a busy connection of that user before it binds another.
const BOUND_WAIT: Duration = Duration::from_millis(500);

/// The cause of an outage, for the log.
pub(super) type Failure = String;

/// The outcome of a search that the server answered.
pub(super) enum Found {
    Entries(Vec<Entry>),
    /// The base does not exist.
    NoBase,
    /// The server does not tell, for example because it refers to another server.
    Unknown,
}

impl Found {
    pub(super) fn entries(self) -> Option<Vec<Entry>> {
        match self {
            Self::Entries(entries) => Some(entries),
            Self::NoBase | Self::Unknown => None,
        }
    }
}

/// The configured servers.
pub(super) struct Directory {
    servers: Vec<Server>,
    /// The index of the server that last responded, which is tried first.
    preferred: AtomicUsize,
    timeout: Duration,
    limiter: Limiter,
    pool: Pool,
    users: Users,
}

/// Returns the filter for entries whose `attribute` has `value`.
pub(super) fn equals(attribute: &str, value: &str) -> String {
    format!("({attribute}={})", ldap3::ldap_escape(value))
}

impl Directory {
    pub(super) fn new(config: &LdapAuth) -> Result<Self, ConfigError> {
        let size = config.connection_pool_size.into();
        Ok(Self {
            servers: Server::all(config)?,
            preferred: AtomicUsize::new(0),
            timeout: Duration::from_millis(config.timeout),
            limiter: Limiter::new(size),
            pool: Pool::new(size, Duration::from_millis(config.idle_timeout)),
            users: Users::default(),
        })
    }

    /// Checks a user's password with a bind. Returns `None` if the server refuses it.
    pub(super) async fn log_in(
        &self,
        name: &str,
        password: &str,
    ) -> Result<Option<Arc<Identity>>, Failure> {
        let _slot = self.slot().await?;
        let Some(mut pooled) = self.bind(name, password).await? else {
            self.users.note_refusal(name, password);
            return Ok(None);
        };
        let identity = self.users.admit(name, password);
        pooled.owner = identity.owner();
        self.pool.release(pooled);
        Ok(Some(identity))
    }

    /// Checks that a server responds and accepts a configured account.
    pub(super) async fn verify(&self, identity: &Identity) -> Result<(), Failure> {
        let _slot = self.slot().await?;
        self.pool.release(self.bind_as(identity).await?);
        Ok(())
    }

    /// Searches as `identity`. Referrals are not followed.
    pub(super) async fn search(
        &self,
        identity: &Identity,
        search: Search<'_>,
    ) -> Result<Found, Failure> {
        let _slot = self.slot().await?;
        let mut pooled = self.connection_of(identity).await?;
        let mut outcome = self.timed(pooled.connection.search(search)).await;
        // A server or a firewall may have closed the connection while it was idle.
        if let Err(error @ (RequestError::Lost(_) | RequestError::TimedOut)) = &outcome {
            self.discard(pooled, error);
            pooled = self.connection_of(identity).await?;
            outcome = self.timed(pooled.connection.search(search)).await;
        }
        let (status, entries) = outcome.map_err(|error| error.to_string())?;
        let found = match status.code {
            SUCCESS => Found::Entries(entries),
            NO_SUCH_OBJECT | INVALID_DN_SYNTAX => Found::NoBase,
            code if SEARCH_REFUSALS.contains(&code) => Found::Unknown,
            // The connection closes, so that the next request can try another server.
            _ => return Err(format!("search below '{}': {status}", search.base)),
        };
        self.pool.release(pooled);
        Ok(found)
    }

    async fn slot(&self) -> Result<SemaphorePermit<'_>, Failure> {
        timeout(self.timeout, self.limiter.acquire()).await.map_err(timed_out)?
    }

    /// Returns a connection that is bound as `identity`, if possible without another bind.
    async fn connection_of(&self, identity: &Identity) -> Result<Pooled, Failure> {
        if let Some(pooled) = self.pool.take_bound(identity) {
            return Ok(pooled);
        }
        let Some(turn) = &identity.turn else { return self.bind_as(identity).await };
        let wait = if identity.password().is_some() { BOUND_WAIT } else { self.timeout };
        let deadline = now() + wait;
        let _turn = timeout(self.timeout, turn.lock()).await.map_err(timed_out)?;
        loop {
            if let Some(pooled) = self.pool.take_bound(identity) {
                return Ok(pooled);
            }
            if !identity.has_connection()
                || timeout_at(deadline, identity.released()).await.is_err()
            {
                return self.bind_as(identity).await;
            }
        }
    }

    async fn bind_as(&self, identity: &Identity) -> Result<Pooled, Failure> {
        let name = &identity.name;
        let Some(password) = identity.password() else {
            return Err(format!("the password of '{name}' is outdated until the next login"));
        };
        let Some(mut pooled) = self.bind(name, &password).await? else {
            identity.note_refusal(&password);
            return Err(format!("the server refused the bind as '{name}'"));
        };
        pooled.owner = identity.owner();
        Ok(pooled)
    }

    /// Binds on an idle connection, or else on the first server that responds. Returns `None` if
    /// the server refuses the credentials.
    async fn bind(&self, name: &str, password: &str) -> Result<Option<Pooled>, Failure> {
        let (pooled, is_accepted) = match self.pool.take_spare() {
            Ok(mut pooled) => match self.bind_on(&mut pooled, name, password).await {
                Ok(is_accepted) => (pooled, is_accepted),
                Err(error) => {
                    self.discard(pooled, &error);
                    self.bind_new(self.pool.seat(), name, password).await?
                }
            },
            Err(seat) => self.bind_new(seat, name, password).await?,
        };
        if is_accepted {
            return Ok(Some(pooled));
        }
        self.pool.release(pooled);
        Ok(None)
    }

    async fn bind_new(
        &self,
        seat: Seat,
        name: &str,
        password: &str,
    ) -> Result<(Pooled, bool), Failure> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut seat = Some(seat);
        let mut failures = Vec::new();
        for index in (first..self.servers.len()).chain(0..first) {
            let server = &self.servers[index];
            let seat = seat.take().unwrap_or_else(|| self.pool.seat());
            let attempt = async {
                let mut pooled = seat.fill(self.timed(server.connect()).await?);
                self.bind_on(&mut pooled, name, password).await.map(|it| (pooled, it))
            };
            match Box::pin(attempt).await {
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

    /// Returns whether the server accepts the credentials.
    async fn bind_on(
        &self,
        pooled: &mut Pooled,
        name: &str,
        password: &str,
    ) -> Result<bool, RequestError> {
        match self.timed(pooled.connection.bind(name, password)).await? {
            status if status.code == SUCCESS => Ok(true),
            status if BIND_REFUSALS.contains(&status.code) => {
                if !status.message.is_empty() {
                    info!(name, %status, "the LDAP authentication backend refused a bind");
                }
                Ok(false)
            }
            status => Err(RequestError::Invalid(status.to_string())),
        }
    }

    /// Closes a failed connection, and the idle ones that are probably just as dead.
    fn discard(&self, pooled: Pooled, error: &RequestError) {
        match error {
            RequestError::Lost(_) => self.pool.close_idle_since(pooled.used),
            RequestError::TimedOut => self.pool.close_idle_since(now()),
            RequestError::Invalid(_) => {}
        }
        drop(pooled);
    }

    async fn timed<T>(
        &self,
        request: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        timeout(self.timeout, request).await.map_err(|_| RequestError::TimedOut)?
    }
}

fn timed_out<E>(_: E) -> Failure {
    RequestError::TimedOut.to_string()
}
