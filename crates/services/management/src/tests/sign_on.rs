//! The routes of single sign-on, against a provider that echoes its parameters.

use crate::sign_on::add_to;
use crate::testing::{Fake, Reply, send};
use axum::Router;
use axum::body::Body;
use axum::http::{Request, header};
use leveret_api::sign_on::{Flow, Params, Pending, Provider, ProviderError, Resource, SignOn};
use serde_json::{Value, json};
use std::future::ready;

struct Echo;

fn query(params: Params<'_>) -> String {
    Vec::from_iter(params.iter().map(|(name, value)| format!("{name}={value}"))).join("&")
}

impl Provider for Echo {
    fn authorization_url<'a>(&'a self, params: Params<'a>) -> Pending<'a, String> {
        Box::pin(ready(Ok(query(params))))
    }

    fn request_tokens<'a>(&'a self, grant: Params<'a>, _: Option<&'a str>) -> Pending<'a, Value> {
        Box::pin(ready(match grant[1].1 {
            "used" => Err(ProviderError::Refused("invalid_grant".to_owned())),
            "down" => Err(ProviderError::Unavailable("timed out".to_owned())),
            "empty" => Ok(json!({})),
            _ => Ok(json!({
                "access_token": "a.b.c", "expires_in": "60", "id_token": query(grant), "other": 1,
            })),
        }))
    }

    fn logout_url<'a>(&'a self, params: Params<'a>) -> Pending<'a, Option<String>> {
        Box::pin(ready(Ok(Some(query(params)))))
    }
}

fn with(flow: Flow) -> Router {
    let resources = vec![Resource { id: "mq".to_owned(), label: "Broker".to_owned(), flow }];
    let settings = SignOn { resources, offers_password: false, uses_logout_callback: false };
    add_to(Fake::new().state().router(), settings)
}

fn code_flow() -> Router {
    with(Flow::Code(Box::new(Echo)))
}

fn portal() -> Router {
    with(Flow::Portal { url: "portal".to_owned(), logout_url: Some("bye".to_owned()) })
}

async fn post(router: Router, step: &str, body: Value) -> Reply {
    let request = Request::post(format!("/sign-on/{step}"));
    let request = request.header(header::CONTENT_TYPE, "application/json");
    send(router, request.body(body.to_string().into()).unwrap()).await
}

async fn get(router: Router, path: &str, authorization: &str) -> Reply {
    let request = Request::get(path).header(header::AUTHORIZATION, authorization);
    send(router, request.body(Body::empty()).unwrap()).await
}

#[tokio::test]
async fn without_sign_on_the_page_offers_only_passwords() {
    let settings = SignOn { resources: vec![], offers_password: true, uses_logout_callback: false };
    let plain = add_to(Fake::new().state().router(), settings);
    let options = get(plain.clone(), "/sign-on/options", "Bearer t").await;
    assert_eq!(options.body["password"], true);
    assert_eq!(options.body["resources"], json!([]));
    let reply = post(plain, "refresh", json!({"resource": "mq", "refresh_token": "r"})).await;
    assert_eq!(reply.status, 404);
}

#[tokio::test]
async fn public_router_leaves_the_login_path_to_its_embedder() {
    let own = Router::new().route("/login", axum::routing::get(async || axum::Json("own")));
    assert_eq!(get(Fake::new().state().router().merge(own), "/login", "").await.body, "own");
}

#[tokio::test]
async fn authorization_url_has_the_challenge_and_not_the_verifier() {
    // spec: RFC 7636 appendix B
    let verifier = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
    let body = json!({"resource": "mq", "redirect_uri": "r", "state": "s", "verifier": verifier});
    assert_eq!(
        post(code_flow(), "authorize", body).await.body["url"],
        "response_type=code&redirect_uri=r&state=s\
         &code_challenge=E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM&code_challenge_method=S256"
    );
}

#[tokio::test]
async fn caller_cannot_choose_the_grant_and_gets_only_the_tokens() {
    let body = json!({
        "resource": "mq", "redirect_uri": "r", "code": "c", "verifier": "v",
        "grant_type": "client_credentials",
    });
    let reply = post(code_flow(), "token", body).await;
    let grant = "grant_type=authorization_code&code=c&redirect_uri=r&code_verifier=v";
    assert_eq!(
        reply.body,
        json!({"access_token": "a.b.c", "expires_in": 60, "refresh_token": null, "id_token": grant})
    );
    assert_eq!(reply.headers[header::CACHE_CONTROL], "no-store");
}

#[tokio::test]
async fn refusal_is_told_apart_from_an_outage() {
    let oversized = "x".repeat(crate::budget::UNRESERVED_BYTES);
    for (token, status) in
        [("good", 200), ("used", 400), ("down", 503), ("empty", 503), (&oversized, 400)]
    {
        let body = json!({"resource": "mq", "refresh_token": token});
        assert_eq!(post(code_flow(), "refresh", body).await.status, status, "{token:.9}");
    }
}

#[tokio::test]
async fn logout_names_the_session_or_goes_to_the_portal() {
    let body = json!({"resource": "mq", "redirect_uri": "r", "id_token": "i"});
    let reply = post(code_flow(), "logout", body).await;
    assert_eq!(reply.body["url"], "post_logout_redirect_uri=r&id_token_hint=i");
    assert_eq!(post(portal(), "logout", json!({"redirect_uri": "r"})).await.body["url"], "bye");
}

#[tokio::test]
async fn portal_login_needs_the_setting_and_a_well_formed_token() {
    for (router, token, status) in
        [(portal(), "a.b-c", 200), (portal(), "%22%3E%3Cb", 400), (code_flow(), "a.b-c", 404)]
    {
        let request = Request::post("/login")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(format!("access_token={token}").into());
        let reply = send(router, request.unwrap()).await;
        assert_eq!(reply.status, status, "{token}");
        assert_eq!(reply.body.to_string().contains("a.b-c"), status == 200);
        assert_eq!(reply.headers[header::CACHE_CONTROL], "no-store");
    }
}

#[tokio::test]
async fn token_of_a_proxy_counts_only_with_a_portal() {
    for (router, header, is_proxied) in [
        (portal(), "Bearer t", true),
        (portal(), "Basic eDp5", false),
        (code_flow(), "Bearer t", false),
    ] {
        let options = get(router.clone(), "/sign-on/options", header).await;
        assert_eq!(options.body["proxied"], is_proxied);
        let refused = get(router, "/api/whoami", header).await;
        assert_eq!(refused.status, 401);
        assert_eq!(refused.headers.contains_key(header::WWW_AUTHENTICATE), !is_proxied);
    }
}
