//! The shared access signatures of a connection. All belong to the user and the vhost of the first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_amqp10::Role;
use leveret_amqp10::condition::{RESOURCE_LIMIT_EXCEEDED, UNAUTHORIZED_ACCESS};
use leveret_frontend::contract::Broker;
use leveret_frontend::objects::ObjectCharge;
use leveret_frontend::{ClientState, Peer};
use leveret_model::{Timestamp, Topology};
use leveret_service_bus::{Address, Claims, Grant, Right, SasKey, SasKeys, TokenError, path_of};

use crate::fault::{Fault, Handled};
use crate::limits::{CLAIMS_RENEWAL_MS, TOKEN_BYTES_MAX, TOKEN_ENTRY_BYTES, TOKENS_MAX};

#[derive(Debug, Default)]
pub(crate) struct Tokens {
    /// The user and the vhost.
    owner: Option<(Arc<str>, Arc<str>)>,
    /// Whether the client has logged in with a key itself, which covers every path.
    has_key: bool,
    /// By their scopes in lower case.
    grants: BTreeMap<String, Token>,
    expiries: BTreeSet<(Timestamp, String)>,
    /// The estimated memory of both.
    n_bytes: usize,
    charge: ObjectCharge,
    /// When [`Self::renew_claims`] is due. `None` until a token has had claims.
    renewal_at: Option<Timestamp>,
}

#[derive(Debug)]
struct Token {
    expires_at: Timestamp,
    /// `Some` if the key of an entity has signed it.
    claims: Option<Box<Claims>>,
}

impl Tokens {
    pub(crate) fn owner(&self) -> Option<&(Arc<str>, Arc<str>)> {
        self.owner.as_ref()
    }

    /// Records the key with which the client logs in.
    pub(crate) fn put_key(&mut self, key: &SasKey) {
        self.owner = Some((Arc::clone(&key.user), Arc::clone(&key.vhost)));
        self.has_key = true;
    }

    /// Adds a token for `audience`, or replaces the one with the same scope.
    pub(crate) fn put(
        &mut self,
        grant: &Grant,
        audience: &str,
        client: &ClientState,
        broker: &impl Broker,
        now: Timestamp,
    ) -> Handled {
        if !grant.covers(audience) {
            return Err(refused(format!("The token is not valid for '{}'.", path_of(audience))));
        }
        let owner = (Arc::clone(&grant.user), Arc::clone(&grant.vhost));
        if self.owner.as_ref().is_some_and(|first| *first != owner) {
            return Err(refused("All keys of one connection must have the same user and vhost."));
        }
        let scope = grant.scope.to_ascii_lowercase();
        if self.grants.len() >= TOKENS_MAX && !self.grants.contains_key(&scope) {
            let text = format!("A connection has tokens for at most {TOKENS_MAX} paths.");
            return Err(Fault::link(RESOURCE_LIMIT_EXCEEDED, text));
        }
        let token =
            Token { expires_at: grant.expires_at, claims: grant.claims.clone().map(Box::new) };
        let freed = self.grants.get(&scope).map_or(0, |replaced| replaced.footprint(&scope));
        let n_bytes = self.n_bytes + token.footprint(&scope) - freed;
        // The first token precedes the login, so it has no vhost to count against.
        if n_bytes > self.n_bytes && client.user.is_some() {
            self.charge.grow_for(n_bytes, client, broker)?;
        }
        self.n_bytes = n_bytes;
        self.owner = Some(owner);
        if token.claims.is_some() {
            self.renewal_at.get_or_insert_with(|| now.plus(CLAIMS_RENEWAL_MS));
        }
        if let Some(replaced) = self.grants.insert(scope.clone(), token) {
            self.expiries.remove(&(replaced.expires_at, scope.clone()));
        }
        self.expiries.insert((grant.expires_at, scope));
        Ok(())
    }

    /// Fails unless a token allows a link to an address. `role` is the client's. The requests to a
    /// `$management` node are checked one by one.
    pub(crate) fn check_link(&self, address: &str, role: Role, now: Timestamp) -> Handled {
        let right = match role {
            _ if Address::parse(address).is_ok_and(|address| address.is_management) => None,
            Role::Sender => Some(Right::Send),
            Role::Receiver => Some(Right::Listen),
        };
        self.check(address, right, now)
    }

    /// Fails if a request to the `$management` node of an entity lacks a right.
    pub(crate) fn check_request(&self, entity: &str, right: Right, now: Timestamp) -> Handled {
        // Without claims, the token of the request's link has every right.
        if self.renewal_at.is_none() {
            return Ok(());
        }
        self.check(&format!("{entity}/$management"), Some(right), now)
    }

    /// Fails unless an unexpired token with a right is for an address, or for some of its leading
    /// segments. Every link is checked at each expiry, so this does not visit all tokens.
    pub(crate) fn check(&self, address: &str, right: Option<Right>, now: Timestamp) -> Handled {
        if self.has_key {
            return Ok(());
        }
        let shown = path_of(address);
        let path = shown.to_ascii_lowercase();
        let ends = path.match_indices('/').map(|(at, _)| at).chain([0, path.len()]);
        let tokens = ends.filter_map(|end| self.grants.get(&path[..end]));
        let mut lacked = None;
        for token in tokens.filter(|token| now < token.expires_at) {
            if token.claims.as_ref().is_none_or(|claims| claims.allow(&path, right)) {
                return Ok(());
            }
            lacked = right;
        }
        Err(refused(match lacked {
            Some(right) => format!("The token lacks the '{}' claim for '{shown}'.", right.name()),
            None => format!("The connection has no valid token for '{shown}'."),
        }))
    }

    /// Returns when [`Self::expire`] or [`Self::renew_claims`] is due.
    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        self.expiries.first().map(|(at, _)| *at).into_iter().chain(self.renewal_at).min()
    }

    /// Gives each token of an entity's key the rights that its rule has now, if that is due, and
    /// ends those whose key is gone. Returns whether it was due.
    pub(crate) fn renew_claims(
        &mut self,
        keys: &SasKeys,
        topology: &Topology,
        now: Timestamp,
    ) -> bool {
        let is_due = self.renewal_at.is_some_and(|at| at <= now);
        if !is_due {
            return false;
        }
        let Some((user, vhost)) = &self.owner else { return false };
        self.renewal_at = Some(now.plus(CLAIMS_RENEWAL_MS));
        let vhost = topology.vhost(vhost);
        self.grants.retain(|scope, token| {
            let Some(old) = &token.claims else { return true };
            let renewed = vhost.and_then(|vhost| keys.renew(old, user, vhost));
            self.n_bytes -= token.footprint(scope);
            let Some(claims) = renewed else {
                self.expiries.remove(&(token.expires_at, scope.clone()));
                return false;
            };
            token.claims = Some(Box::new(claims));
            self.n_bytes += token.footprint(scope);
            true
        });
        true
    }

    /// Removes the tokens that have expired, and returns whether there were any.
    pub(crate) fn expire(&mut self, now: Timestamp) -> bool {
        let n_before = self.grants.len();
        while self.expiries.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, scope)) = self.expiries.pop_first()
        {
            self.n_bytes -= self.grants.remove(&scope).map_or(0, |token| token.footprint(&scope));
        }
        self.charge.shrink_to(self.n_bytes);
        assert_eq!(self.grants.len(), self.expiries.len(), "each token has one expiry");
        self.grants.len() < n_before
    }
}

impl Token {
    fn footprint(&self, scope: &str) -> usize {
        TOKEN_ENTRY_BYTES + 2 * scope.len() + self.claims.as_deref().map_or(0, Claims::n_bytes)
    }
}

/// Verifies a token under the limit on failed logins.
pub(crate) fn verify(
    keys: &SasKeys,
    token: &str,
    peer: &Peer,
    broker: &impl Broker,
    now: Timestamp,
) -> Handled<Grant> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(refused(format!("A token has at most {TOKEN_BYTES_MAX} bytes.")));
    }
    let screen =
        |key: &str, is_valid| broker.screen_signature(&peer.log_in(key, &[]), is_valid, now);
    let verified = keys.verify(token, &broker.topology(), now);
    SasKeys::authenticate(token, verified, screen).map_err(|error| {
        let mut fault = refused(error.to_string());
        if error == TokenError::InvalidSignature {
            let name = SasKeys::claimed_key(token).unwrap_or_default();
            fault.detail = Some(match keys.named(&name).next() {
                Some(_) => "the client's SharedAccessKey differs from the configured one",
                None => {
                    "no key in service_bus.keys has the client's SharedAccessKeyName, and no \
                         rule of the entity has its key"
                }
            });
        }
        fault
    })
}

fn refused(text: impl Into<String>) -> Box<Fault> {
    Fault::link(UNAUTHORIZED_ACCESS, text)
}
