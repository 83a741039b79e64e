//! `/users`, `/whoami` and password hashing.

use super::{ApiResult, App, Request, no_content};
use crate::body::Fields;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use leveret_api as api;
use leveret_model::BrokerError;
use leveret_model::auth::{
    Credentials, HashAlgorithm, LoginProtocol, LoginRequest, PasswordHash, User,
};
use leveret_model::command::{Command, UserSpec};
use serde_json::Value;
use std::sync::Arc;

pub(super) async fn whoami(request: Request) -> ApiResult {
    request.query.reply_one(&identity(&request.caller))
}

/// Returns the caller's name and tags.
pub(super) fn identity(caller: &Caller) -> api::Identity {
    let user = caller.user();
    api::Identity {
        name: user.name.to_string(),
        tags: json::strings(user.tags.iter()),
        is_internal_user: user.grant.is_none(),
    }
}

pub(super) async fn list(request: Request) -> ApiResult {
    let Request { app, query, .. } = request;
    query.reply(move |_| app.read(|topology| topology.users().map(to_api).collect())).await
}

pub(super) async fn without_permissions(request: Request) -> ApiResult {
    let Request { app, query, .. } = request;
    query
        .reply(move |_| {
            app.read(|topology| {
                topology
                    .users()
                    .filter(|user| !topology.permissions().any(|own| own.user == user.name))
                    .map(to_api)
                    .collect()
            })
        })
        .await
}

pub(super) async fn one(request: Request) -> ApiResult {
    let [name] = request.path();
    let user = request.app.read(|topology| topology.user(&name).map(to_api));
    request.query.reply_one(&user.ok_or_else(ApiError::not_found)?)
}

pub(super) async fn put(request: Request) -> ApiResult {
    let [name] = request.path();
    let Request { app, caller, body, .. } = request;
    let fields = body.fields().await?;
    let made = new_hash(&app, &fields).await?;
    let spec = spec(&name, &fields, made, HashAlgorithm::default())?;
    app.put(&caller, Command::PutUser(spec)).await
}

/// Hashes the body's `password`, if it has one.
pub(super) async fn new_hash(app: &App, fields: &Fields) -> Result<Option<PasswordHash>, ApiError> {
    Ok(match fields.text("password")? {
        Some(password) => Some(app.hashing.hash(password).await),
        None => None,
    })
}

/// Parses a user from a request body.
///
/// `made` is the hash of the body's plaintext password. `hashed_with` is the algorithm of a
/// `password_hash` that names none. A user with neither field cannot log in with a password.
// rabbitmq: rabbit_auth_backend_internal put_user
pub(super) fn spec(
    name: &str,
    fields: &Fields,
    made: Option<PasswordHash>,
    hashed_with: HashAlgorithm,
) -> Result<UserSpec, ApiError> {
    if fields.get("tags").is_none() {
        return Err(ApiError::bad_request("tags_not_present"));
    }
    let password = match (fields.text("password")?, fields.text("password_hash")?) {
        (Some(_), Some(_)) => {
            return Err(ApiError::bad_request("both_password_and_password_hash_are_provided"));
        }
        (Some(_), None) => made,
        (None, Some("") | None) => None,
        (None, Some(hash)) => {
            let algorithm = algorithm(fields, hashed_with)?;
            let hash = PasswordHash::from_base64(algorithm, hash)
                .map_err(|_| ApiError::bad_value("not_base64", hash))?;
            Some(hash)
        }
    };
    let tags = fields.string_list("tags")?.unwrap_or_default();
    Ok(UserSpec { name: name.into(), password, tags })
}

fn algorithm(fields: &Fields, default: HashAlgorithm) -> Result<HashAlgorithm, ApiError> {
    let Some(name) = fields.text("hashing_algorithm")? else { return Ok(default) };
    HashAlgorithm::parse(name)
        .ok_or_else(|| ApiError::bad_request(format!("unknown hashing algorithm: {name}")))
}

/// Checks a user's password. Ignores the user's tags, permissions and loopback restriction.
pub(super) async fn authenticate(request: Request) -> ApiResult {
    let fields = request.body.fields().await?;
    let name = fields.required_text("name")?;
    let password = fields.required_text("password")?;
    let login = LoginRequest {
        protocol: LoginProtocol::Http,
        user: name,
        proof: Credentials::Password(password.as_bytes()),
        address: "",
        loopback: true,
    };
    match request.app.admin.authenticate(&login).await {
        Ok(_) => no_content(),
        Err(_) => Err(ApiError::bad_request(format!("user '{name}' - invalid credentials"))),
    }
}

pub(super) async fn delete(request: Request) -> ApiResult {
    let [name] = request.path();
    request.app.remove(&request.caller, Command::DeleteUser { name: name.into() }).await
}

pub(super) async fn bulk_delete(request: Request) -> ApiResult {
    let fields = request.body.fields().await?;
    fields.require(&["users"])?;
    if !fields.get("users").is_some_and(Value::is_array) {
        return Err(ApiError::bad_request("users is not a list of names"));
    }
    for name in fields.string_list("users")?.unwrap_or_default() {
        match request.app.propose(&request.caller, Command::DeleteUser { name }).await {
            // rabbitmq: users that do not exist are ignored
            Ok(_) | Err(BrokerError::NoSuchRecord { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    no_content()
}

pub(super) async fn hash_password(request: Request) -> ApiResult {
    let [password] = request.path();
    let hash = request.app.hashing.hash(&password).await;
    request.query.reply_one(&api::HashedPassword { ok: hash.to_base64() })
}

pub(super) fn to_api(user: &Arc<User>) -> api::User {
    let hash = user.password.as_ref();
    api::User {
        name: user.name.to_string(),
        password_hash: hash.map_or_else(String::new, PasswordHash::to_base64),
        hashing_algorithm: hash.map(PasswordHash::algorithm).unwrap_or_default().name().to_owned(),
        tags: api::Words::List(json::strings(user.tags.iter())),
        limits: super::limits::of_user(user).unwrap_or_default(),
    }
}
