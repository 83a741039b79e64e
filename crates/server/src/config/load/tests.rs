//! Tests the checks that the loader leaves to other crates, from a `rabbitmq.conf`.

use super::*;
use leveret_config::testing::Tree;

const TLS_LISTENER: &str = "listeners.ssl.1 = 5671\nssl_options.certfile = /amqp.pem\n";

fn warnings(text: &str) -> Result<Vec<String>, String> {
    let tree = Tree::with(&[("rabbitmq.conf", text)]);
    let loaded = load(Some(&tree.0.join("rabbitmq.conf")), [], &Flags::default(), None);
    loaded.map(|loaded| loaded.warnings).map_err(|error| error.to_string())
}

#[test]
fn usable_backends_and_cipher_suites_load() {
    let text = "ssl_options.ciphers.1 = RC4-MD5\nssl_options.ciphers.2 = TLS_AES_128_GCM_SHA256
ssl_options.versions.1 = tlsv1.3\nssl_options.versions.2 = tlsv1
auth_backends.1.authn = rabbit_auth_backend_ldap\nauth_backends.1.authz = cache
auth_cache.cached_backend = http\nauth_http.http_method = post
auth_http.user_path = https://u:hidden@h/user\nauth_ldap.servers.1 = b\nauth_ldap.servers.2 = ::1
auth_ldap.dn_lookup_bind = anon\nauth_ldap.other_bind.user_dn = cn=a\nauth_ldap.timeout = infinity
auth_ldap.other_bind.password = hidden\nauth_ldap.queries.tags = [{management, {constant, true}}]";
    warnings(&format!("{TLS_LISTENER}{text}")).unwrap();
}

#[test]
fn unusable_backends_stop_the_start() {
    let ldap = "auth_backends.1 = ldap\nauth_ldap.servers.1 = a\nauth_ldap";
    for (text, reason) in [
        ("auth_backends.1 = amqp", ":1: unknown authentication backend `amqp`"),
        ("auth_backends.a = http", "expected a number"),
        ("auth_backends.1 = http\nauth_backends.1.authz = ldap", "already has a backend for authz"),
        ("auth_backends.1 = cache\nauth_cache.cached_backend = cache", "cannot cache itself"),
        ("auth_backends.1 = http\nauth_http.user_path = /user", "auth.http.user_path: expected"),
        ("auth_backends.1 = ldap", "needs at least one server"),
        (&format!("{ldap}.queries.vhost_access = {{yes}}"), "vhost_access: unknown query {yes}"),
        (&format!("{ldap}.other_bind.user_dn = cn=a"), "set both user_dn and password"),
    ] {
        let error = warnings(text).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn unusable_versions_and_cipher_suites_stop_the_start() {
    for (line, named) in [
        ("ssl_options.versions.1 = tlsv1.1", "ssl_options.versions"),
        ("ssl_options.versions.1 = tls13", "`tls13` is not a TLS version"),
        ("ssl_options.ciphers.1 = DHE-RSA-AES256-SHA", "ssl_options.ciphers"),
        (
            "ssl_options.versions.1 = tlsv1.2\nssl_options.ciphers.1 = TLS_AES_128_GCM_SHA256",
            "ssl_options.ciphers",
        ),
    ] {
        let error = warnings(&format!("{TLS_LISTENER}{line}")).unwrap_err();
        assert!(error.contains(named), "{line}: {error}");
    }
}

#[test]
fn single_sign_on_without_oauth2_is_a_warning() {
    let text = warnings("management.oauth_enabled = true").unwrap().concat();
    assert!(text.contains("single sign-on needs auth.oauth2"), "{text}");
}
