//! The `${name}` variables of LDAP patterns. Clients choose their values, so each is escaped for
//! the place where it is used, and is never expanded again.

use leveret_model::ResourceKind;
use leveret_model::auth::AccessCheck;

/// The variables of one query.
#[derive(Clone, Debug)]
pub(super) struct Variables(Vec<(&'static str, String)>);

impl Variables {
    /// Returns `username` and, for a name of the form `DOMAIN\user`, `ad_domain` and `ad_user`.
    pub(super) fn of_user(name: &str) -> Self {
        let mut variables = Self(vec![("username", name.to_owned())]);
        if let Some((domain, user)) = name.split_once('\\') {
            variables.set("ad_domain", domain);
            variables.set("ad_user", user);
        }
        variables
    }

    /// Returns these variables and those of a permission check.
    pub(super) fn with_check(&self, check: &AccessCheck) -> Self {
        let mut all = self.clone();
        let (vhost, resource, name, permission) = match check {
            AccessCheck::Vhost(vhost) => {
                all.set("vhost", vhost);
                return all;
            }
            AccessCheck::Resource { vhost, kind, name, permission } => {
                let kind = if *kind == ResourceKind::Queue { "queue" } else { "exchange" };
                (vhost, kind, name, permission)
            }
            AccessCheck::Topic { vhost, exchange, key, permission } => {
                all.set("routing_key", key);
                all.set("variable_map.username", self.get("username").unwrap_or_default());
                all.set("variable_map.vhost", vhost);
                (vhost, "topic", exchange, permission)
            }
        };
        all.set("vhost", vhost);
        all.set("resource", resource);
        all.set("name", name);
        all.set("permission", &permission.to_string());
        all
    }

    pub(super) fn set(&mut self, name: &'static str, value: &str) {
        self.0.push((name, value.to_owned()));
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, value)| &**value)
    }

    /// Fills in the values as they are.
    pub(super) fn fill(&self, pattern: &str) -> String {
        self.fill_with(pattern, |_, value| value.to_owned())
    }

    /// Fills in a DN. `${user_dn}` is a DN already, and a pattern of only `${username}` lets users
    /// log in with a whole DN or with `DOMAIN\user`.
    pub(super) fn fill_dn(&self, pattern: &str) -> String {
        self.fill_with(pattern, |name, value| {
            let is_whole = name == "user_dn" || pattern == "${username}";
            if is_whole { value.to_owned() } else { ldap3::dn_escape(value).into_owned() }
        })
    }

    /// Fills in a name to bind with. One that is not a DN, such as `ann+test@example.com`, has no
    /// escapes.
    pub(super) fn fill_bind_name(&self, pattern: &str) -> String {
        let plain = self.fill(pattern);
        if plain.contains('=') { self.fill_dn(pattern) } else { plain }
    }

    /// Fills in a regular expression, in which the values match only themselves.
    pub(super) fn fill_regex(&self, pattern: &str) -> String {
        self.fill_with(pattern, |_, value| regex_syntax::escape(value))
    }

    /// An unknown variable stays as it is written.
    fn fill_with(&self, pattern: &str, escape: impl Fn(&str, &str) -> String) -> String {
        let mut parts = pattern.split("${");
        let mut filled = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let known =
                part.split_once('}').and_then(|(name, rest)| Some((name, self.get(name)?, rest)));
            match known {
                Some((name, value, rest)) => filled.extend([&*escape(name, value), rest]),
                None => filled.extend(["${", part]),
            }
        }
        filled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_escaped_for_their_place_and_not_expanded() {
        let mut variables = Variables::of_user("a,ou=${vhost}.*");
        variables.set("user_dn", "uid=a,dc=x");
        let variables = variables.with_check(&AccessCheck::Vhost("v".into()));
        assert_eq!(variables.fill("${username} ${vhost} ${no}${"), "a,ou=${vhost}.* v ${no}${");
        assert_eq!(variables.fill_dn("uid=${username},dc=x"), r"uid=a\2cou\3d${vhost}.*,dc=x");
        assert_eq!(variables.fill_dn("cn=${vhost},${user_dn}"), "cn=v,uid=a,dc=x");
        assert_eq!(variables.fill_dn("${username}"), "a,ou=${vhost}.*");
        assert_eq!(variables.fill_regex("^${username}$"), r"^a,ou=\$\{vhost\}\.\*$");
        assert_eq!(Variables::of_user(r"corp\ann").fill_dn("${ad_user}@${ad_domain}"), "ann@corp");
    }

    #[test]
    fn bind_name_is_escaped_only_if_it_could_be_a_dn() {
        let name = |user, pattern| Variables::of_user(user).fill_bind_name(pattern);
        assert_eq!(name("a+b", "${username}@x"), "a+b@x");
        assert_eq!(name("a+b", "uid=${username}"), r"uid=a\2bb");
        assert_eq!(name("uid=a", "${username}@x"), r"uid\3da@x");
    }
}
