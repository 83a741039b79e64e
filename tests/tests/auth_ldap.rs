//! Tests the LDAP backend against OpenLDAP's slapd, which each test starts on loopback.
#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a panic fails the test")]

use std::fmt::Write as _;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

use leveret_tests::{
    Broker, Client, Folder, Login, Management, Options, Outgoing, TIMEOUT, eventually, free_address,
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;

use crate::auth_backends::{declare, login, refusal};
use crate::tls::Certificates;

const PATTERN: &str = "auth_ldap.user_dn_pattern = uid=${username},ou=people,dc=test";

/// A directory with the users `anna`, `bert` and `c,d`, whose password is `pw`. The group `inner`
/// contains `anna` and `outer`, and `outer` contains `inner`.
struct Slapd {
    process: Child,
    plain: SocketAddr,
    tls: SocketAddr,
    folder: Folder,
}

impl Slapd {
    fn start() -> Self {
        Self::start_with("")
    }

    /// Starts a directory with further entries.
    fn start_with(ldif: &str) -> Self {
        Self::start_as(&["127.0.0.1"], ldif)
    }

    /// Starts a directory whose certificate has these alternative names.
    fn start_as(names: &[&str], ldif: &str) -> Self {
        let folder = Folder::new("slapd");
        let dir = folder.path();
        write_certificates(dir, names);
        let schemas = ["/etc/ldap/schema", "/etc/openldap/schema"];
        let schemas = schemas.into_iter().find(|it| Path::new(it).is_dir());
        let schemas = schemas.expect("slapd is not installed; run `cargo xtask setup`");
        let at = dir.display();
        // The ldif backend is built in. `bind_anon_dn` accepts any DN with an empty password.
        let config = format!(
            "include {schemas}/core.schema\ninclude {schemas}/cosine.schema\n\
             include {schemas}/inetorgperson.schema\nallow bind_anon_dn\nsizelimit unlimited\n\
             TLSCertificateFile {at}/server.pem\nTLSCertificateKeyFile {at}/server.key\n\
             referral ldap://127.0.0.1:1\ndatabase ldif\nsuffix dc=test\ndirectory {at}/entries\n"
        );
        fs::create_dir(dir.join("entries")).unwrap();
        fs::write(dir.join("slapd.conf"), config).unwrap();
        fs::write(dir.join("entries.ldif"), entries() + ldif).unwrap();
        let slapd = |arguments: &[&str]| {
            let mut command = Command::new("/usr/sbin/slapd");
            command.args(arguments).args(["-f", "slapd.conf"]).current_dir(dir);
            command
        };
        let added = slapd(&["-T", "add", "-q", "-l", "entries.ldif"]).output().unwrap();
        assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
        let (plain, tls) = (free_address(), free_address());
        let urls = format!("ldap://{plain} ldaps://{tls}");
        let log = fs::File::create(dir.join("slapd.log")).unwrap();
        let process = slapd(&["-d", "stats", "-h", &urls]).stderr(log).spawn().unwrap();
        let slapd = Self { process, plain, tls, folder };
        eventually("slapd listens", TIMEOUT, || TcpStream::connect(tls).ok());
        slapd
    }

    /// Replaces text in the file of an entry, which the server reads for every request.
    fn edit(&self, entry: &str, old: &str, new: &str) {
        let file = self.folder.path().join(format!("entries/dc=test/{entry}.ldif"));
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains(old), "{text}");
        fs::write(file, text.replace(old, new)).unwrap();
    }

    fn n_failed_binds(&self) -> usize {
        let log = fs::read_to_string(self.folder.path().join("slapd.log")).unwrap();
        log.matches("tag=97 err=49").count()
    }

    /// Starts a broker that uses only LDAP, with further lines of `rabbitmq.conf`.
    fn broker(&self, lines: &str) -> Option<Broker> {
        self.broker_with(Options::default(), lines)
    }

    fn broker_with(&self, options: Options, lines: &str) -> Option<Broker> {
        let file = self.folder.path().join("rabbitmq.conf");
        let server = self.plain;
        let text = format!("auth_backends.1 = ldap\nauth_ldap.servers.5 = {server}\n{lines}");
        fs::write(&file, text).unwrap();
        Broker::own(&options.set("RABBITMQ_CONFIG_FILE", file))
    }
}

impl Drop for Slapd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn entries() -> String {
    let mut text = "dn: dc=test\nobjectClass: domain\ndc: test\n\n".to_owned();
    for unit in ["people", "groups"] {
        writeln!(text, "dn: ou={unit},dc=test\nobjectClass: organizationalUnit\nou: {unit}\n")
            .unwrap();
    }
    for name in ["anna", "bert", "c,d"] {
        let dn = format!("uid={},ou=people,dc=test", name.replace(',', "\\,"));
        writeln!(
            text,
            "dn: {dn}\nobjectClass: inetOrgPerson\nuid: {name}\ncn: {name}\nsn: {name}\n\
             mail: {name}@test\nuserPassword: pw\ndescription: first\ndescription: {name}-key\n"
        )
        .unwrap();
    }
    let group = |name| format!("cn={name},ou=groups,dc=test");
    let anna = "\nmember: uid=anna,ou=people,dc=test";
    for (name, other, more) in [("inner", "outer", anna), ("outer", "inner", "")] {
        let (dn, member) = (group(name), group(other));
        writeln!(text, "dn: {dn}\nobjectClass: groupOfNames\ncn: {name}\nmember: {member}{more}\n")
            .unwrap();
    }
    text
}

/// Writes a certificate with the common name `common.test` and the alternative names `names`, its
/// CA `ca.pem`, and the unrelated CA `other.pem`.
fn write_certificates(dir: &Path, names: &[&str]) {
    let [_, issuer] = ["other", "ca"].map(|name| {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        fs::write(dir.join(format!("{name}.pem")), params.self_signed(&key).unwrap().pem())
            .unwrap();
        Issuer::new(params, key)
    });
    let key = KeyPair::generate().unwrap();
    let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name.push(DnType::CommonName, "common.test");
    params.extended_key_usages.push(rcgen::ExtendedKeyUsagePurpose::ServerAuth);
    fs::write(dir.join("server.pem"), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    fs::write(dir.join("server.key"), key.serialize_pem()).unwrap();
}

#[test]
fn bind_checks_the_password_on_the_first_server_that_responds() {
    let (slapd, silent) = (Slapd::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (dead, silent) = (free_address(), silent.local_addr().unwrap());
    let servers = format!("auth_ldap.servers.1 = {dead}\nauth_ldap.servers.2 = {silent}");
    let lines = format!("{PATTERN}\n{servers}\nauth_ldap.timeout = 2000");
    let Some(broker) = slapd.broker(&lines) else { return };
    for user in ["anna", "c,d"] {
        assert_eq!(refusal(&broker, &login(user, "pw")), None, "{}", broker.log());
    }
    for (user, password) in [("anna", "wrong"), ("anna", ""), ("nobody", "pw"), ("guest", "guest")]
    {
        assert_eq!(refusal(&broker, &login(user, password)), Some(403), "{user}:{password}");
    }
}

const MEMBERS_ONLY: &str =
    "auth_ldap.queries.resource_access = {in_group, \"cn=inner,ou=groups,dc=test\"}";

/// Declares `q` on a new channel, which makes the broker ask the directory again.
fn declare_again(client: &mut Client, channel: u16) {
    client.open(channel);
    client.call(channel, declare("q"));
}

#[test]
fn outage_keeps_earlier_grants_and_gives_no_new_ones() {
    let slapd = Slapd::start();
    let Some(broker) = slapd.broker(&format!("{PATTERN}\n{MEMBERS_ONLY}")) else { return };
    let mut client = Client::login(broker.amqp(), &login("anna", "pw"));
    declare_again(&mut client, 1);
    drop(slapd);
    declare_again(&mut client, 2);
    assert_eq!(client.refused(2, declare("other")).code, 403);
    assert_eq!(refusal(&broker, &login("anna", "pw")), Some(403));
}

#[test]
fn changed_password_neither_stops_clients_nor_locks_the_account() {
    // Without idle connections, one bind must find out that the password has changed.
    for (idle_timeout, n_failed_binds) in [(300_000, 0), (0, 1)] {
        let slapd = Slapd::start();
        let lines = format!("{PATTERN}\n{MEMBERS_ONLY}\nauth_ldap.idle_timeout = {idle_timeout}");
        let Some(broker) = slapd.broker(&lines) else { return };
        let mut clients = [(); 3].map(|()| Client::login(broker.amqp(), &login("anna", "pw")));
        clients.iter_mut().for_each(|client| declare_again(client, 1));
        slapd.edit("ou=people/uid=anna", "userPassword:: cHc=", "userPassword: new");
        for channel in 2..5 {
            assert_eq!(refusal(&broker, &login("bert", "pw")), None);
            clients.iter_mut().for_each(|client| declare_again(client, channel));
        }
        assert_eq!(slapd.n_failed_binds(), n_failed_binds, "{}", broker.log());

        assert_eq!(refusal(&broker, &login("anna", "new")), None);
        clients[0].call(4, declare("other"));
        slapd.edit("ou=groups/cn=inner", "uid=anna", "uid=gone");
        clients[0].open(5);
        assert_eq!(clients[0].refused(5, declare("q")).code, 403);
    }
}

#[test]
fn referral_fails_only_its_clause() {
    let slapd = Slapd::start();
    let queries = r#"auth_ldap.queries.tags = '''
[{administrator, {in_group, "cn=admins,dc=abroad"}},
 {policymaker, {'not', {exists, "dc=abroad"}}},
 {monitoring, {'not', {equals, "x", {attribute, "dc=abroad", "cn"}}}},
 {management, {'or', [{exists, "dc=abroad"}, {exists, "dc=test"}]}}].
'''"#;
    let Some(broker) = slapd.broker(&format!("{PATTERN}\n{queries}")) else { return };
    let me = Management(broker.management()).request_as("anna:pw", "GET", "/api/whoami").1;
    assert_eq!(me["tags"], json!(["management"]), "{}", broker.log());
}

#[test]
fn timeout_applies_to_each_request() {
    let (slapd, relay) = (Slapd::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (near, far) = (relay.local_addr().unwrap(), slapd.plain);
    thread::spawn(move || {
        let (mut near, mut far) = (relay.accept().unwrap().0, TcpStream::connect(far).unwrap());
        let mut back = (far.try_clone().unwrap(), near.try_clone().unwrap());
        thread::spawn(move || std::io::copy(&mut back.0, &mut back.1));
        let mut request = [0; 1024];
        while let Ok(len @ 1..) = near.read(&mut request) {
            #[expect(clippy::disallowed_methods, reason = "the relay simulates a slow network")]
            thread::sleep(Duration::from_millis(100));
            far.write_all(&request[..len]).unwrap();
        }
    });
    let clauses = ["{exists, \"dc=test\"}"; 25].join(", ");
    let lines = format!(
        "{PATTERN}\nauth_ldap.servers.5 = {near}\nauth_ldap.timeout = 2000\n\
         auth_ldap.queries.vhost_access = {{'and', [{clauses}]}}"
    );
    let Some(broker) = slapd.broker(&lines) else { return };
    assert_eq!(refusal(&broker, &login("anna", "pw")), None, "{}", broker.log());
}

#[test]
fn server_name_is_the_sni_and_may_be_a_sole_common_name() {
    let setting = "auth.ldap.ssl_options.accept_common_name";
    let (named, plain) = (Slapd::start_as(&["dc1.test"], ""), Slapd::start_as(&[], ""));
    for (slapd, sni, authority, is_strict, code) in [
        (&named, "dc1.test", "ca.pem", true, None),
        (&named, "none", "ca.pem", false, Some(403)),
        (&named, "common.test", "ca.pem", false, Some(403)),
        (&plain, "common.test", "ca.pem", false, None),
        (&plain, "common.test", "ca.pem", true, Some(403)),
        (&plain, "common.test", "other.pem", false, Some(403)),
        (&plain, "dc1.test", "ca.pem", false, Some(403)),
    ] {
        let lines = format!(
            "{PATTERN}\nauth_ldap.use_starttls = true\nauth_ldap.ssl_options.sni = {sni}\n\
             auth_ldap.ssl_options.cacertfile = {}",
            slapd.folder.path().join(authority).display()
        );
        let mut options = Options::default();
        if is_strict {
            options = options.set("LEVERET_AUTH_LDAP_SSL_OPTIONS_ACCEPT_COMMON_NAME", "false");
        }
        let Some(broker) = slapd.broker_with(options, &lines) else { return };
        assert_eq!(refusal(&broker, &login("anna", "pw")), code, "{sni}\n{}", broker.log());
        if is_strict && code.is_some() {
            eventually(setting, TIMEOUT, || broker.log().contains(setting).then_some(()));
        }
    }
}

#[test]
fn dn_lookup_finds_the_user_and_escapes_the_name() {
    let slapd = Slapd::start();
    let lookup = "auth_ldap.dn_lookup_base = dc=test
auth_ldap.queries.vhost_access = {in_group, \"cn=inner,ou=groups,dc=test\"}";
    let before =
        "auth_ldap.dn_lookup_attribute = mail\nauth_ldap.user_dn_pattern = ${username}@test
auth_ldap.dn_lookup_bind.user_dn = uid=bert,ou=people,dc=test
auth_ldap.dn_lookup_bind.password = pw\nauth_ldap.other_bind = anon";
    let after = "auth_ldap.dn_lookup_attribute = cn
auth_ldap.user_bind_pattern = uid=${username},ou=people,dc=test";
    for lines in [before, after] {
        let Some(broker) = slapd.broker(&format!("{lookup}\n{lines}")) else { return };
        for (user, password, code) in [
            ("anna", "pw", None),
            ("anna", "wrong", Some(403)),
            ("ann*", "pw", Some(403)),
            ("bert", "pw", Some(530)),
        ] {
            assert_eq!(refusal(&broker, &login(user, password)), code, "{user}\n{}", broker.log());
        }
    }
}

#[test]
fn queries_decide_tags_resources_and_topics() {
    let slapd = Slapd::start();
    let queries = r#"auth_ldap.group_lookup_base = ou=groups,dc=test
auth_ldap.queries.tags = '''
[{management, {exists, "${user_dn}"}},
 {monitoring, {in_group_nested, "CN=outer,ou=groups,dc=test"}},
 {policymaker, {in_group, "cn=outer,ou=groups,dc=test"}},
 {impersonator, {in_group_nested, "cn=missing,ou=groups,dc=test"}},
 {administrator, {'not', {in_group, "cn=missing,ou=groups,dc=test"}}}].
'''
auth_ldap.queries.resource_access = '''
{for, [{resource, exchange, {constant, true}},
       {permission, configure,
        {'or', [{exists, "cn=${name},ou=groups,dc=test"},
                {'and', [{match, {string, "${name}"}, {string, "^${username}-"}},
                         {'not', {equals, "${name}", "anna-not"}}]}]}}]}
'''
auth_ldap.queries.topic_access = {equals, "${routing_key}", {attribute, "${user_dn}", "description"}}"#;
    let Some(broker) = slapd.broker(&format!("{PATTERN}\n{queries}")) else { return };
    let tags = |user| {
        Management(broker.management()).request_as(user, "GET", "/api/whoami").1["tags"].take()
    };
    assert_eq!(tags("anna:pw"), json!(["management", "monitoring"]), "{}", broker.log());
    assert_eq!(tags("bert:pw"), json!(["management"]));

    let mut client = Client::login(broker.amqp(), &login("anna", "pw"));
    client.open(1);
    client.confirms(1);
    client.call(1, declare("anna-1"));
    client.call(1, declare("inner"));
    for (channel, name) in [(2, "bert-1"), (3, "anna-not")] {
        client.open(channel);
        assert_eq!(client.refused(channel, declare(name)).code, 403, "{name}");
    }
    client.publish_confirmed(1, &Outgoing::new("amq.topic", "anna-key", "body"));
    client.publish(1, &Outgoing::new("amq.topic", "bert-key", "body"));
    assert_eq!(client.closed().code, 403);
}

#[test]
fn tls_verifies_the_server() {
    let slapd = Slapd::start();
    let ldaps = format!("auth_ldap.use_ssl = true\nauth_ldap.servers.5 = {}", slapd.tls);
    for mode in [&*ldaps, "auth_ldap.use_starttls = true"] {
        for (authority, code) in [("ca.pem", None), ("other.pem", Some(403))] {
            let file = slapd.folder.path().join(authority);
            let trust = format!("auth_ldap.ssl_options.cacertfile = {}", file.display());
            let Some(broker) = slapd.broker(&format!("{PATTERN}\n{mode}\n{trust}")) else { return };
            assert_eq!(refusal(&broker, &login("anna", "pw")), code, "{mode}\n{}", broker.log());
            assert_eq!(refusal(&broker, &Login::default()), Some(403));
        }
    }
}

#[test]
fn certificate_login_needs_another_identity_and_an_entry() {
    let (slapd, certificates) = (Slapd::start(), Certificates::new("ldap-external"));
    let lookup = "auth_ldap.dn_lookup_attribute = uid\nauth_ldap.dn_lookup_base = dc=test
auth_ldap.queries.vhost_access = {in_group, \"cn=inner,ou=groups,dc=test\"}";
    for (other_bind, codes) in [("anon", [None, Some(530), Some(403)]), ("as_user", [Some(403); 3])]
    {
        let lines = format!("{lookup}\nauth_ldap.other_bind = {other_bind}");
        let Some(broker) = slapd.broker_with(certificates.mutual(), &lines) else { return };
        let found =
            ["anna", "bert", "nobody"].map(|name| certificates.external_refusal(&broker, name));
        assert_eq!(found, codes, "{}", broker.log());
    }
}

#[test]
fn too_many_results_or_nested_groups_refuse_access_even_under_not() {
    // `bert` is in 5,001 groups. So is `anna`, through `hub`, but no single search finds them all.
    let person = |name| format!("member: uid={name},ou=people,dc=test\n");
    let group = |name: &str, member: &str| {
        let (dn, bert) = (format!("cn={name},ou=many,dc=test"), person("bert"));
        format!("dn: {dn}\nobjectClass: groupOfNames\ncn: {name}\n{bert}{member}\n")
    };
    let mut ldif = "dn: ou=many,dc=test\nobjectClass: organizationalUnit\nou: many\n\n".to_owned();
    ldif += &group("hub", &person("anna"));
    ldif.extend((0..5000).map(|n| group(&n.to_string(), "member: cn=hub,ou=many,dc=test\n")));
    let slapd = Slapd::start_with(&ldif);
    let query = "auth_ldap.group_lookup_base = ou=many,dc=test\nauth_ldap.timeout = 60000
auth_ldap.queries.vhost_access = {'not', {in_group_nested, \"cn=inner,ou=groups,dc=test\"}}";
    let Some(broker) = slapd.broker(&format!("{PATTERN}\n{query}")) else { return };
    assert_eq!(refusal(&broker, &login("c,d", "pw")), None, "{}", broker.log());
    for (user, reason) in [("bert", "more than 5000 results"), ("anna", "more than 5000 groups")] {
        assert_eq!(refusal(&broker, &login(user, "pw")), Some(530));
        eventually(reason, TIMEOUT, || broker.log().contains(reason).then_some(()));
    }
}
