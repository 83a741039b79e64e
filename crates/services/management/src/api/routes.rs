//! Routes, and the dispatcher that authenticates, authorises and forwards their requests.
//!
//! Handlers have one type and are stored behind a trait object, so that axum's handler and service
//! machinery is compiled once instead of once per route.

mod table;

pub(crate) use table::routes;

use super::{ApiResult, App, Request, connections, redrives};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::list::ListQuery;
use axum::Router;
use axum::extract::{self, RawPathParams, State};
use axum::http::header::{CONTENT_TYPE, LOCATION};
use axum::http::{Method, StatusCode};
use axum::response::IntoResponse as _;
use axum::routing::{MethodFilter, on};
use leveret_api::openapi::{Access, JSON, document};
use leveret_model::view::BoxFuture;
use serde::de::DeserializeOwned;
use std::sync::{Arc, LazyLock};

/// Returns the router of all paths below `/api`.
pub(super) fn router() -> Router<App> {
    let mut router = Router::new();
    for route in routes() {
        let path = route.path;
        #[expect(clippy::expect_used, reason = "routes have only standard methods")]
        let method = MethodFilter::try_from(route.method.clone()).expect("a standard method");
        let route = Arc::new(route);
        let handler = move |app: State<App>, params: RawPathParams, request: extract::Request| async move {
            route.dispatch(Request::new(app.0, &params, request)).await
        };
        router = router.route(path, on(method, handler));
    }
    router
}

/// One method on one path, with the steps that precede its handler.
pub(crate) struct Route {
    pub(crate) method: Method,
    /// The path below `/api`, with parameters in braces.
    pub(crate) path: &'static str,
    pub(crate) access: Access,
    /// Whether the query string is a [`ListQuery`].
    pub(crate) is_view: bool,
    before_login: Check,
    before_tag: Check,
    /// If the user in the path needs no tag, the reason with which other users are refused.
    own_user_refusal: Option<&'static str>,
    object: Option<Object>,
    handler: Handler,
}

type Handler = Box<dyn Fn(Request) -> BoxFuture<'static, ApiResult> + Send + Sync>;

/// A check whose error takes precedence over that of the route's tag. It may also refuse a caller
/// whom the tag admits.
type Check = fn(&Request) -> Result<(), ApiError>;

/// A kind of object that exists on one node, and that the path names.
///
/// Queues are not among them. A handler forwards to a queue's leader only after it has checked the
/// permissions on that queue, because a peer cannot ask the caller's backend.
#[derive(Clone, Copy)]
enum Object {
    Connection,
    Channel,
    Node,
    Redrive,
}

impl Route {
    fn new(method: Method, path: &'static str, handler: Handler, access: Access) -> Self {
        Self {
            method,
            path,
            access,
            is_view: false,
            before_login: |_| Ok(()),
            before_tag: |_| Ok(()),
            own_user_refusal: None,
            object: None,
            handler,
        }
    }

    fn with_list_query(self) -> Self {
        Self { is_view: true, ..self }
    }

    /// Adds a check that comes before authentication.
    fn before_login(self, check: Check) -> Self {
        Self { before_login: check, ..self }
    }

    /// Adds a check that comes between authentication and the check of the tag.
    fn before_tag(self, check: Check) -> Self {
        Self { before_tag: check, ..self }
    }

    /// Also admits the user that the path names. Others who lack the tag get `refusal`.
    // rabbitmq: seen with 4.3
    fn or_own_user(self, refusal: &'static str) -> Self {
        Self { own_user_refusal: Some(refusal), ..self }
    }

    /// Forwards the request to the node that has the object.
    fn on_node_of(self, object: Object) -> Self {
        Self { object: Some(object), ..self }
    }

    async fn dispatch(&self, mut request: Request) -> ApiResult {
        (self.before_login)(&request)?;
        if self.access != Access::Anonymous {
            let vhost = request.param("vhost");
            request.caller = Caller::of_request(&request.app, &request.parts, vhost).await?;
            request.body.admit(request.app.body_bytes_max);
        }
        if self.is_view {
            request.query = ListQuery::new(request.parse_query()?, request.head.local_only)?;
        }
        (self.before_tag)(&request)?;
        self.check_tag(&request)?;
        if let Some(object) = self.object {
            let Request { app, caller, head, .. } = &request;
            match object.locate(&request)? {
                Location::Here => {}
                Location::Peer(node) => return app.forward(&node, caller, head, Vec::new()).await,
                Location::Unknown => {
                    let found = match object {
                        // A job goes on when its node does, so it must not count as gone.
                        Object::Redrive => app.find_on_all_peers(caller, head).await?,
                        _ => app.broadcast_find(caller, head).await,
                    };
                    if let Some(response) = found {
                        return Ok(response);
                    }
                }
            }
        }
        (self.handler)(request).await
    }

    fn check_tag(&self, request: &Request) -> Result<(), ApiError> {
        let checked = request.caller.require(self.access);
        match self.own_user_refusal {
            Some(_) if request.param("user").is_some_and(|user| request.caller.owns(user)) => {
                Ok(())
            }
            Some(refusal) => checked.map_err(|_| ApiError::not_allowed(refusal)),
            None => checked,
        }
    }
}

/// The node that has an [`Object`].
enum Location {
    Here,
    Peer(String),
    /// All peers are asked. If none has the object, the handler reports that.
    Unknown,
}

impl Object {
    fn locate(self, request: &Request) -> Result<Location, ApiError> {
        let app = &request.app;
        let [name] = request.path();
        let is_here = match self {
            Self::Connection => connections::is_local(app, connections::name_in_path(request)),
            Self::Channel => {
                let connection = connections::connection_of(&name);
                connections::is_local(app, connection.ok_or_else(ApiError::not_found)?)
            }
            Self::Redrive => redrives::is_local(app, request.id()?),
            Self::Node if app.find_peer(&name).is_some() => return Ok(Location::Peer(name)),
            Self::Node => return app.check_local_node(&name).map(|()| Location::Here),
        };
        Ok(if is_here { Location::Here } else { Location::Unknown })
    }
}

/// The future of a handler.
trait HandlerFuture: Future<Output = ApiResult> + Send + 'static {}

impl<F: Future<Output = ApiResult> + Send + 'static> HandlerFuture for F {}

fn get<F: HandlerFuture>(path: &'static str, handler: fn(Request) -> F, access: Access) -> Route {
    Route::new(Method::GET, path, erase(handler), access)
}

fn put<F: HandlerFuture>(path: &'static str, handler: fn(Request) -> F, access: Access) -> Route {
    Route::new(Method::PUT, path, erase(handler), access)
}

fn post<F: HandlerFuture>(path: &'static str, handler: fn(Request) -> F, access: Access) -> Route {
    Route::new(Method::POST, path, erase(handler), access)
}

fn patch<F: HandlerFuture>(path: &'static str, handler: fn(Request) -> F, access: Access) -> Route {
    Route::new(Method::PATCH, path, erase(handler), access)
}

fn delete<F: HandlerFuture>(
    path: &'static str,
    handler: fn(Request) -> F,
    access: Access,
) -> Route {
    Route::new(Method::DELETE, path, erase(handler), access)
}

/// A GET route whose query selects the fields of an object, or the items of a list.
fn view<F: HandlerFuture>(path: &'static str, handler: fn(Request) -> F, access: Access) -> Route {
    get(path, handler, access).with_list_query()
}

fn erase<F: HandlerFuture>(handler: fn(Request) -> F) -> Handler {
    Box::new(move |request| Box::pin(handler(request)))
}

/// Refuses a malformed query in plain text. The handler parses it again, as the same type.
fn valid_query<T: DeserializeOwned>(request: &Request) -> Result<(), ApiError> {
    request.parse_query::<T>().map(drop).map_err(ApiError::into_text)
}

fn valid_id(request: &Request) -> Result<(), ApiError> {
    request.id().map(drop)
}

fn vhost_exists(request: &Request) -> Result<(), ApiError> {
    request.app.check_vhost_exists(request.param("vhost").unwrap_or_default())
}

/// Like [`vhost_exists`], with the error of requests that create objects.
fn target_vhost_exists(request: &Request) -> Result<(), ApiError> {
    vhost_exists(request).map_err(|error| error.or_missing("vhost_not_found"))
}

async fn openapi(_: Request) -> ApiResult {
    static DOCUMENT: LazyLock<String> = LazyLock::new(document);
    Ok(([(CONTENT_TYPE, JSON)], DOCUMENT.as_str()).into_response())
}

/// Redirects `/api` to the API reference page.
async fn redirect_to_reference(_: Request) -> ApiResult {
    // The location is relative, so it also works behind a path prefix.
    Ok((StatusCode::MOVED_PERMANENTLY, [(LOCATION, "api/index.html")]).into_response())
}
