//! The caller of the administration API: the user of the key that has signed the request.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::request::Parts;
use leveret_model::auth::{Credentials, LoginError, LoginProtocol, LoginRequest, Resource, User};
use leveret_model::command::Outcome;
use leveret_model::{AuthError, Permission, Vhost};
use leveret_service_bus::atom::Content;
use leveret_service_bus::{
    AuthorizationRule, Description, EntityPlan, Error, Grant, Planner, Right, SasKeys,
};

use super::changes;
use super::failure::Failure;
use super::resource;
use crate::api::App;
use crate::caller::Caller;
use crate::client::Client;

/// The headers with the tokens for the targets of forwarding.
const SUPPLEMENTARY: [&str; 2] =
    ["ServiceBusSupplementaryAuthorization", "ServiceBusDlqSupplementaryAuthorization"];

/// The shared access keys, under the limit on failed logins.
#[derive(Clone)]
pub struct Keys {
    /// The keys.
    pub all: Arc<SasKeys>,
    /// Applies that limit to a key's name, and is told whether its signature is valid.
    pub screen: Arc<Screen>,
}

type Screen = dyn Fn(&LoginRequest<'_>, bool) -> Result<(), AuthError> + Send + Sync;

pub(super) struct KeyHolder<'a> {
    app: &'a App,
    keys: &'a SasKeys,
    caller: Caller,
    grant: Grant,
    /// The grants of the request's further tokens for the same user and vhost.
    supplementary: Vec<Grant>,
}

impl<'a> KeyHolder<'a> {
    /// Checks that the request's token covers `path`, and that its user may enter its vhost.
    pub(super) async fn authenticate(
        app: &'a App,
        keys: &'a Keys,
        parts: &Parts,
        path: &str,
    ) -> Result<Self, Failure> {
        let client = parts.extensions.get::<Client>();
        let unnamed = LoginRequest {
            protocol: LoginProtocol::Http,
            user: "",
            proof: Credentials::Certificate,
            address: &client.map(Client::address).unwrap_or_default(),
            loopback: client.is_some_and(Client::is_loopback),
        };
        let verify = |header: &str| {
            let token = parts.headers.get(header)?.to_str().ok()?;
            let now = app.admin.now();
            let verified = app.read(|topology| keys.all.verify(token, topology, now));
            Some(SasKeys::authenticate(token, verified, |user, is_valid| {
                (keys.screen)(&LoginRequest { user, ..unnamed }, is_valid)
            }))
        };
        let missing = || Failure::unauthorized("The request has no shared access signature.");
        let grant = verify("Authorization").ok_or_else(missing)?;
        let grant = grant.map_err(|error| Failure::unauthorized(error.to_string()))?;
        if !grant.covers(path) && !grant.covers(parts.uri.path()) {
            return Err(not_covered(path));
        }
        let login = LoginRequest { user: &grant.user, ..unnamed };
        let user = app.admin.authenticate(&login).await.map_err(|error| refused(&error))?;
        let caller = Caller::of(user, &parts.extensions);
        let may_enter = || app.read(|topology| topology.check_vhost(caller.user(), &grant.vhost));
        caller
            .authorize(may_enter)
            .await
            .map_err(|error| Failure::unauthorized(error.explain()))?;
        let others = SUPPLEMENTARY.into_iter().filter_map(|header| verify(header)?.ok());
        let supplementary =
            others.filter(|it| it.user == grant.user && it.vhost == grant.vhost).collect();
        Ok(Self { app, keys: &keys.all, caller, grant, supplementary })
    }

    pub(super) fn vhost(&self) -> &Arc<str> {
        &self.grant.vhost
    }

    pub(super) fn user(&self) -> &Arc<User> {
        self.caller.user()
    }

    /// Checks that the request's token covers an entity.
    pub(super) fn check_covers(&self, entity: &str) -> Result<(), Failure> {
        if self.grant.covers(entity) { Ok(()) } else { Err(not_covered(entity)) }
    }

    /// Checks that the claims of an entity's key, if that has signed, give a right on a path.
    pub(super) fn check_right(&self, path: &str, right: Right) -> Result<(), Failure> {
        if self.grant.has_right(path, right) {
            return Ok(());
        }
        let right = right.name();
        let path = path.trim_matches('/');
        Err(Failure::unauthorized(format!("The token lacks the '{right}' claim for '{path}'.")))
    }

    /// Returns the authorization rules of an entity, unless they belong to another user.
    pub(super) fn open_rules(
        &self,
        name: &str,
        entity: &Description,
    ) -> Option<Vec<AuthorizationRule>> {
        self.keys.open(entity.sealed_rules.as_ref()?, name, &self.grant)
    }

    /// Puts the authorization rules of a request into its description. Rules that the caller cannot
    /// see stay, unless it sets others.
    pub(super) fn seal_rules(
        &self,
        vhost: &Vhost,
        resource: &resource::Resource<'_>,
        content: &mut Content,
    ) {
        let resource::Resource::Entity(name) = *resource else { return };
        let Content::Entity { description, authorization, .. } = content else { return };
        let current = changes::current(vhost, resource);
        let is_hidden = self.open_rules(name, &current).is_none();
        let sealed = self.keys.seal(authorization, name, &self.grant);
        description.sealed_rules = if is_hidden { sealed.or(current.sealed_rules) } else { sealed };
    }

    /// Checks that the user may publish to an exchange.
    pub(super) async fn check_write(&self, exchange: &str) -> Result<(), Failure> {
        let resource = Resource::Exchange(exchange);
        let permitted = || {
            self.app.read(|topology| {
                topology.check(self.user(), self.vhost(), Permission::Write, resource)
            })
        };
        let checked = self.caller.authorize(permitted).await;
        checked.map_err(|error| Failure::unauthorized(error.explain()))
    }

    /// Checks that a token covers each entity to which `content` forwards.
    pub(super) fn check_forwarding(&self, content: &Content) -> Result<(), Failure> {
        let Content::Entity { description, .. } = content else { return Ok(()) };
        let grants = || self.supplementary.iter().chain([&self.grant]);
        let mut targets = description.forward_to.iter().chain(&description.forward_dead_letters_to);
        let may_send =
            |grant: &Grant, to: &str| grant.covers(to) && grant.has_right(to, Right::Send);
        let uncovered = targets.find(|target| !grants().any(|grant| may_send(grant, target)));
        uncovered.map_or(Ok(()), |target| Err(not_covered(target)))
    }

    /// Plans a change, checks the user's permissions for it and makes it.
    pub(super) async fn carry_out(
        &self,
        plan: impl FnOnce(&Planner<'_>) -> Result<EntityPlan, Error>,
    ) -> Result<(), Failure> {
        let Self { app, caller, .. } = self;
        let _turn = changes::wait_for_turn(self.vhost()).await;
        let plan = changes::plan(app, self.vhost(), caller.name(), plan)?;
        let permitted = || app.read(|it| plan.authorise(it, caller.user(), self.vhost()));
        caller.authorize(permitted).await?;
        match changes::execute(app, self.vhost(), caller.name(), plan).await? {
            // Another node has created it since it was planned.
            Outcome::Put { created: false }
            | Outcome::QueueDeclared { created: false, .. }
            | Outcome::ExchangeDeclared { created: false } => {
                Err(Failure::new(StatusCode::CONFLICT, "The messaging entity already exists."))
            }
            _ => Ok(()),
        }
    }
}

fn not_covered(path: &str) -> Failure {
    Failure::unauthorized(format!("The token is not valid for '{}'.", path.trim_matches('/')))
}

fn refused(error: &LoginError) -> Failure {
    match error {
        LoginError::Refused(AuthError::LoopbackOnly) => {
            Failure::unauthorized("The key's user can only log in via localhost.")
        }
        LoginError::Refused(_) => Failure::unauthorized("The key's user cannot log in."),
        LoginError::Unavailable(_) => Failure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "The authentication backend is unavailable.",
        ),
    }
}
