//! `eval`: the fixed Erlang expressions that common tools send. An expression may hold a password,
//! so no error quotes it.

use super::table::term;
use super::{Options, app, users};
use crate::control_api::CONFIGURATION;
use crate::failure::Failure;
use leveret_client::http::Method;
use leveret_config::erlang::{self, Call, Term};
use serde_json::json;

const REACHED_TARGET_SIZE: &str = "rabbit_nodes:reached_target_cluster_size";
const CLEAR_PEM_CACHE: &str = "ssl:clear_pem_cache";
const CHECK_USER_PASS_LOGIN: &str = "rabbit_access_control:check_user_pass_login";
const CHECK_USER_LOGIN: &str = "rabbit_auth_backend_internal:check_user_login";

/// The functions whose calls `eval` accepts, besides `node()`.
pub const EVAL_FUNCTIONS: [&str; 4] =
    [REACHED_TARGET_SIZE, CLEAR_PEM_CACHE, CHECK_USER_PASS_LOGIN, CHECK_USER_LOGIN];

/// A supported expression.
#[derive(Debug, PartialEq)]
enum Expression {
    /// The name of the node.
    Node,
    /// The startup probe of RabbitMQ's Kubernetes operator.
    ReachedTargetSize,
    /// The call with which RabbitMQ's guides apply renewed certificates.
    ClearPemCache,
    /// The password check of Puppet or Salt.
    Login { user: String, password: String },
}

pub(super) async fn run(options: &Options, expression: &str) -> anyhow::Result<()> {
    let target = &options.target;
    let result = match recognise(expression) {
        Some(Expression::Node) => atom(&app::status(target).await?.node),
        Some(Expression::ReachedTargetSize) => {
            app::status(target).await?;
            target.get("/api/health/checks/reached-target-cluster-size").await.is_ok().to_string()
        }
        Some(Expression::ClearPemCache) => {
            // Every change of the configuration reads the files again, even an empty one.
            target.call(Method::POST, CONFIGURATION, Some(&json!({}))).await?;
            "ok".to_owned()
        }
        // Puppet searches the result for "refused", and Salt for "invalid credentials".
        Some(Expression::Login { user, password }) => {
            let name = term(&json!(user));
            if users::is_valid_login(options, &user, &password).await? {
                format!("{{ok,{{user,{name}}}}}")
            } else {
                format!("{{refused,{name},\"user '~ts' - invalid credentials\",[{name}]}}")
            }
        }
        None => {
            return Err(Failure::unavailable("leveret cannot evaluate Erlang expressions").into());
        }
    };
    options.print_value(&result).await
}

/// Formats a node name as an Erlang atom.
fn atom(name: &str) -> String {
    let is_bare = name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '@'));
    if is_bare { name.to_owned() } else { format!("'{name}'") }
}

fn recognise(expression: &str) -> Option<Expression> {
    let Call { function, arguments } = erlang::parse_call(expression).ok()?;
    match (&*function, &arguments[..]) {
        ("node", []) => Some(Expression::Node),
        (REACHED_TARGET_SIZE, []) => Some(Expression::ReachedTargetSize),
        (CLEAR_PEM_CACHE, []) => Some(Expression::ClearPemCache),
        (CHECK_USER_PASS_LOGIN, [user, password]) => login(user, password),
        (CHECK_USER_LOGIN, [user, Term::List(properties)]) => {
            let [Term::Tuple(pair)] = &properties[..] else { return None };
            match &pair[..] {
                [Term::Atom(key), password] if key == "password" => login(user, password),
                _ => None,
            }
        }
        _ => None,
    }
}

fn login(user: &Term, password: &Term) -> Option<Expression> {
    let text = |term: &Term| match term {
        Term::Binary(bytes) => String::from_utf8(bytes.clone()).ok(),
        _ => None,
    };
    Some(Expression::Login { user: text(user)?, password: text(password)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_checks_keep_the_spaces_and_escapes_of_their_strings() {
        let password = r#"a \"b\")) \\ \x41\101\x{e9}\s"#;
        for expression in [
            format!(
                r#"rabbit_access_control:check_user_pass_login(list_to_binary("u"), list_to_binary("{password}"))."#
            ),
            format!(
                r#"rabbit_auth_backend_internal:check_user_login(<<"u">>, [{{password, <<"{password}">>}}])."#
            ),
        ] {
            let password = r#"a "b")) \ AAé "#.to_owned();
            assert_eq!(
                recognise(&expression),
                Some(Expression::Login { user: "u".into(), password })
            );
        }
    }

    #[test]
    fn other_expressions_are_not_recognised() {
        assert_eq!(recognise(" ssl:clear_pem_cache( )"), Some(Expression::ClearPemCache));
        let login = "rabbit_access_control:check_user_pass_login";
        for expression in [
            "node(), halt().".to_owned(),
            format!(r#"{login}(<<">>,<<">>)."#),
            format!(r#"{login}(<<"u">>,<<"p\">>)."#),
            format!(r#"{login}(<<"u">>,<<"p">>), halt()."#),
        ] {
            assert_eq!(recognise(&expression), None, "{expression}");
        }
    }
}
