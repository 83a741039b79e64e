//! `eval`: the fixed Erlang expressions that common tools send. An expression may hold a password,
//! so no error quotes it.

use super::table::term;
use super::{Options, app, users};
use crate::control_api::CONFIGURATION;
use crate::failure::Failure;
use leveret_client::http::Method;
use nom::branch::alt;
use nom::bytes::complete::{tag, take_while_m_n};
use nom::character::complete::{anychar, char, none_of};
use nom::combinator::all_consuming;
use nom::multi::many0;
use nom::sequence::{delimited, preceded};
use nom::{IResult, Parser as _};
use serde_json::json;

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
    let (shape, strings) = split_strings(expression)?;
    let shape = shape.replace("list_to_binary(\")", "<<\">>");
    match (shape.trim_end_matches('.'), &strings[..]) {
        ("node()", []) => Some(Expression::Node),
        ("rabbit_nodes:reached_target_cluster_size()", []) => Some(Expression::ReachedTargetSize),
        ("ssl:clear_pem_cache()", []) => Some(Expression::ClearPemCache),
        (
            r#"rabbit_access_control:check_user_pass_login(<<">>,<<">>)"#
            | r#"rabbit_auth_backend_internal:check_user_login(<<">>,[{password,<<">>}])"#,
            [user, password],
        ) => Some(Expression::Login { user: user.clone(), password: password.clone() }),
        _ => None,
    }
}

/// Returns the expression without white space and with one `"` in place of each string, and the
/// values of the strings.
fn split_strings(expression: &str) -> Option<(String, Vec<String>)> {
    let token = alt((string.map(|text| ('"', Some(text))), none_of("\"").map(|c| (c, None))));
    let (_, tokens) = all_consuming(many0(token)).parse(expression).ok()?;
    let shape = tokens.iter().map(|(c, _)| *c).filter(|c| !c.is_whitespace()).collect();
    Some((shape, tokens.into_iter().filter_map(|(_, text)| text).collect()))
}

fn string(input: &str) -> IResult<&str, String> {
    let character = alt((preceded(char('\\'), escape), none_of("\"\\")));
    delimited(char('"'), many0(character), char('"')).map(String::from_iter).parse(input)
}

/// Parses the rest of an Erlang escape sequence.
fn escape(input: &str) -> IResult<&str, char> {
    let code = |min, max, radix| {
        take_while_m_n(min, max, move |c: char| c.is_digit(radix))
            .map_opt(move |digits: &str| char::from_u32(u32::from_str_radix(digits, radix).ok()?))
    };
    let named = anychar.map(|c| match c {
        'b' => '\u{8}',
        'd' => '\u{7f}',
        'e' => '\u{1b}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        's' => ' ',
        't' => '\t',
        'v' => '\u{b}',
        other => other,
    });
    let braced = delimited(tag("x{"), code(1, 6, 16), char('}'));
    alt((code(1, 3, 8), braced, preceded(char('x'), code(2, 2, 16)), named)).parse(input)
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
