//! The shared access signatures of a connection. All belong to the user and the vhost of the first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_amqp10::condition::{RESOURCE_LIMIT_EXCEEDED, UNAUTHORIZED_ACCESS};
use leveret_frontend::contract::Broker;
use leveret_frontend::objects::ObjectCharge;
use leveret_frontend::{ClientState, Peer};
use leveret_model::Timestamp;
use leveret_service_bus::{Grant, SasKey, SasKeys, TokenError, path_of};

use crate::fault::{Fault, Handled};
use crate::limits::{TOKEN_BYTES_MAX, TOKEN_ENTRY_BYTES, TOKENS_MAX};

#[derive(Debug, Default)]
pub(crate) struct Tokens {
    /// The user and the vhost.
    owner: Option<(Arc<str>, Arc<str>)>,
    /// Whether the client has logged in with a key itself, which covers every path.
    has_key: bool,
    /// The expiry of each token, by its scope in lower case.
    grants: BTreeMap<String, Timestamp>,
    expiries: BTreeSet<(Timestamp, String)>,
    /// The estimated memory of both.
    n_bytes: usize,
    charge: ObjectCharge,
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
        if !self.grants.contains_key(&scope) {
            let n_bytes = self.n_bytes + footprint(&scope);
            // The first token precedes the login, so it has no vhost to count against.
            if client.user.is_some() {
                self.charge.grow_for(n_bytes, client, broker)?;
            }
            self.n_bytes = n_bytes;
        }
        self.owner = Some(owner);
        if let Some(replaced) = self.grants.insert(scope.clone(), grant.expires_at) {
            self.expiries.remove(&(replaced, scope.clone()));
        }
        self.expiries.insert((grant.expires_at, scope));
        Ok(())
    }

    /// Fails unless an unexpired token is for an address, or for some of its leading segments.
    /// Every link is checked at each expiry, so this does not visit all tokens.
    pub(crate) fn check(&self, address: &str, now: Timestamp) -> Handled {
        if self.has_key {
            return Ok(());
        }
        let path = path_of(address).to_ascii_lowercase();
        let ends = path.match_indices('/').map(|(at, _)| at).chain([0, path.len()]);
        if ends.filter_map(|end| self.grants.get(&path[..end])).any(|expiry| now < *expiry) {
            return Ok(());
        }
        Err(refused(format!("The connection has no valid token for '{}'.", path_of(address))))
    }

    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        self.expiries.first().map(|(at, _)| *at)
    }

    /// Removes the tokens that have expired, and returns whether there were any.
    pub(crate) fn expire(&mut self, now: Timestamp) -> bool {
        let n_before = self.grants.len();
        while self.next_expiry().is_some_and(|at| at <= now)
            && let Some((_, scope)) = self.expiries.pop_first()
        {
            self.grants.remove(&scope);
            self.n_bytes -= footprint(&scope);
        }
        self.charge.shrink_to(self.n_bytes);
        assert_eq!(self.grants.len(), self.expiries.len(), "each token has one expiry");
        self.grants.len() < n_before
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
    keys.authenticate(token, now, screen).map_err(|error| {
        let mut fault = refused(error.to_string());
        if error == TokenError::InvalidSignature {
            let name = SasKeys::claimed_key(token).unwrap_or_default();
            fault.detail = Some(match keys.named(&name).next() {
                Some(_) => "the client's SharedAccessKey differs from the configured one",
                None => "no key in service_bus.keys has the client's SharedAccessKeyName",
            });
        }
        fault
    })
}

fn footprint(scope: &str) -> usize {
    TOKEN_ENTRY_BYTES + 2 * scope.len()
}

fn refused(text: impl Into<String>) -> Box<Fault> {
    Fault::link(UNAUTHORIZED_ACCESS, text)
}
