//! Tests which files and variables of a deployment are read, and their precedence.

use crate::environment::Environment;
use crate::files::{FILE_BYTES_MAX, Files, Mount};
use crate::testing::{Pairs, Tree};
use crate::{Config, MemoryWatermark, Verify};

const CONF: &str = "etc/rabbitmq/rabbitmq.conf";
const CLASSIC: &str = "etc/rabbitmq/rabbitmq.config";
const ADVANCED: &str = "etc/rabbitmq/advanced.config";
const SCRIPT: &str = "etc/rabbitmq/rabbitmq-env.conf";
const ARGUMENTS: &str = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS";

fn config(files: Pairs<'_>, variables: Pairs<'_>) -> Config {
    Tree::with(files).load(variables).unwrap().config
}

fn messages(files: Pairs<'_>, variables: Pairs<'_>) -> String {
    let tree = Tree::with(files);
    let text = tree.load(variables).map_or_else(|error| error, |it| it.warnings.join("\n"));
    text.replace(tree.0.to_str().unwrap(), "")
}

fn account(config: &Config) -> (&str, &str) {
    (&config.auth.default_user, &config.auth.default_pass.0)
}

#[test]
fn arguments_override_variables_terms_and_conf_in_that_order() {
    let config = config(
        &[
            (CONF, "heartbeat = 1\nchannel_max = 1\nvhost_max = 1\nlisteners.tcp.a = 1"),
            ("etc/rabbitmq/conf.d/a.conf", "channel_max = 2\nlisteners.tcp.b = 2"),
            (
                ADVANCED,
                "[{rabbit, [{heartbeat, 3}, {channel_max, 9}, {channel_max, 3},
                  {tcp_listeners, [3]}, {default_pass, <<\"file\">>}]}].",
            ),
        ],
        &[
            ("RABBITMQ_DEFAULT_USER", "variable"),
            ("RABBITMQ_DEFAULT_PASS", "variable"),
            (ARGUMENTS, "+S 1 -rabbit heartbeat 4 default_user <<\"argument\">>"),
            ("RABBITMQ_SERVER_START_ARGS", "-rabbit heartbeat 5 -sname hare@h"),
        ],
    );
    assert_eq!((config.amqp.heartbeat, config.amqp.channel_max), (4, 3));
    assert_eq!((config.limits.vhost_max, &*config.node_name), (1, "hare@h"));
    assert_eq!(config.amqp.listen, ["*:3"]);
    assert_eq!(account(&config), ("argument", "variable"));
    let error = messages(&[], &[(ARGUMENTS, "-rabbit heartbeat 5 hush")]);
    assert!(error.contains(ARGUMENTS) && !error.contains("hush"), "{error}");
}

#[test]
fn classic_file_replaces_the_main_and_the_advanced_file() {
    let files = [
        (CONF, "vhost_max = 1"),
        (ADVANCED, "[{rabbit, [{frame_max, 5000}]}]."),
        (CLASSIC, "[{rabbit, [{heartbeat, 3}]}]."),
        ("etc/rabbitmq/conf.d/a.conf", "heartbeat = 2\nchannel_max = 2"),
    ];
    let config = config(&files, &[]);
    assert_eq!((config.amqp.heartbeat, config.amqp.channel_max), (3, 2));
    assert_eq!((config.limits.vhost_max, config.amqp.frame_max), (0, 131_072));
    assert_eq!(messages(&files, &[]).matches("rabbitmq.config replaces it").count(), 2);
}

#[test]
fn files_are_found_wherever_a_variable_names_them() {
    let terms = "% old\n[{rabbit, [{heartbeat, 7}]}].";
    for (file, text, name, value) in [
        ("x/a.config", terms, "RABBITMQ_CONFIG_FILE", "/x/a"),
        ("x/a.config", terms, "RABBITMQ_CONFIG_FILE", "/x/a.config"),
        ("x/a.config", terms, "RABBITMQ_CONFIG_FILE", "/x/a.conf"),
        ("x/a", terms, "RABBITMQ_CONFIG_FILE", "/x/a"),
        ("x/a.ini", "heartbeat = 7", "RABBITMQ_CONFIG_FILE", "/x/a.ini"),
        ("x/a.config", terms, "RABBITMQ_ADVANCED_CONFIG_FILE", "/x/a"),
        ("x/a.config", terms, ARGUMENTS, "-config /x/a"),
        ("x/ab.CONF", "heartbeat = 7", "RABBITMQ_CONFIG_FILES", "/x/a*.conf"),
        (ADVANCED, terms, "RABBITMQ_CONFIG_FILE", "/x/none"),
    ] {
        assert_eq!(config(&[(file, text)], &[(name, value)]).amqp.heartbeat, 7, "{name}={value}");
    }
    let huge = " ".repeat(FILE_BYTES_MAX as usize + 1);
    assert!(messages(&[(ADVANCED, &huge)], &[]).contains("too large"));
}

#[test]
fn included_files_take_the_place_of_their_line() {
    let files = [
        (CONF, "heartbeat = 1\ninclude more/*.inc # all\nchannel_max = 1\ninclude none"),
        ("etc/rabbitmq/more/a.inc", "heartbeat = 2\nchannel_max = 2\ninclude ../b"),
        ("etc/rabbitmq/b", "vhost_max = 3"),
    ];
    let Config { amqp, limits, .. } = config(&files, &[]);
    assert_eq!((amqp.heartbeat, amqp.channel_max, limits.vhost_max), (2, 1, 3));
    assert_eq!(messages(&files, &[]), "/etc/rabbitmq/rabbitmq.conf:4: no file matches none");
    assert!(messages(&[(CONF, "include rabbitmq.conf")], &[]).contains(":1: includes are nested"));
}

#[test]
fn files_are_read_in_any_encoding_and_letter_case() {
    let files = [
        (CONF, "\nDefault_Pass = Pé\nLOOPBACK_USERS.Anna = True\nlog.console.level = DEBUG"),
        (ADVANCED, "% é\n[{rabbit,\n[{heartbeat, 7}]}]."),
        (SCRIPT, "# é\nNODENAME=a@b\n\nnode_port=1"),
        ("etc/rabbitmq/enabled_plugins", "% é\n[rabbitmq_sharding]."),
    ];
    let encodings: [fn(&str) -> Vec<u8>; 4] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        |text| text.replace('\n', "\r").into_bytes(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.chars().map(|letter| u8::try_from(letter).unwrap()).collect(),
    ];
    for encode in encodings {
        let tree = Tree::with(&[]);
        files.iter().for_each(|(path, text)| tree.write(path, &encode(text)));
        let loaded = tree.load(&[]).unwrap();
        let Config { auth, amqp, log, node_name, .. } = loaded.config;
        assert_eq!((&*auth.default_pass.0, &*auth.loopback_users[0]), ("Pé", "Anna"));
        assert_eq!((&*log.level, amqp.heartbeat), ("debug", 7));
        assert_eq!((&*node_name, &*amqp.listen[0]), ("a@b", "*:1"));
        assert!(loaded.warnings.concat().contains("not available in leveret: rabbitmq_sharding;"));
    }
}

#[test]
fn script_sets_variables_that_the_environment_lacks() {
    let script = "NODENAME=file@h\nRABBITMQ_NODE_PORT=1\nCONFIG_FILE=/x/a\nUSERNAME=helper
        P=$(erl -eval 'x')\nSERVER_ERL_ARGS=\"-pa $P\n -rabbit vhost_max 2\"";
    let files = [(SCRIPT, script), ("x/a.conf", "heartbeat = 3")];
    let config = config(&files, &[("RABBITMQ_NODENAME", "variable@h")]);
    assert_eq!((&*config.node_name, &*config.amqp.listen[0]), ("variable@h", "*:1"));
    assert_eq!((config.limits.vhost_max, config.amqp.heartbeat), (2, 3));
    assert_eq!(account(&config), ("guest", "guest"));
    assert!(messages(&files, &[]).contains("no effect in leveret: USERNAME, P\n"));
    let computed = [(SCRIPT, "\nNODE_IP_ADDRESS=$(ip address)")];
    assert!(messages(&computed, &[]).contains("env.conf:2: NODE_IP_ADDRESS depends on a command"));
    assert_eq!(messages(&computed, &[("RABBITMQ_NODE_IP_ADDRESS", "::1")]), "");
    assert!(messages(&[(SCRIPT, ". /more")], &[]).ends_with("IGNORE_UNSUPPORTED=source"));
}

#[test]
fn bitnami_variables_are_translated() {
    let config = config(
        &[("secret", "hush\r\n"), ("app/load_definition.json", "{}")],
        &[
            ("RABBITMQ_USERNAME", "anna"),
            ("RABBITMQ_PASSWORD_FILE", "/secret"),
            ("RABBITMQ_VHOST", "a"),
            ("RABBITMQ_VHOSTS", "b c"),
            ("RABBITMQ_NODE_NAME", "hare@h"),
            ("RABBITMQ_NODE_PORT_NUMBER", "1"),
            ("RABBITMQ_MANAGER_PORT_NUMBER", "2"),
            ("RABBITMQ_MANAGEMENT_BIND_IP", "127.0.0.1"),
            ("RABBITMQ_MANAGEMENT_ALLOW_WEB_ACCESS", "false"),
            ("RABBITMQ_LOAD_DEFINITIONS", "yes"),
            ("RABBITMQ_VM_MEMORY_HIGH_WATERMARK", "50%"),
            ("RABBITMQ_ERL_COOKIE", "a-cookie-for-tests"),
            ("RABBITMQ_CLUSTER_NODE_NAME", "rabbit@stats"),
            ("RABBITMQ_ENABLE_LDAP", "yes"),
            ("RABBITMQ_LDAP_SERVERS", "x,y"),
        ],
    );
    let Config { auth, definitions, .. } = &config;
    assert_eq!(account(&config), ("anna", "hush"));
    assert_eq!((&*auth.default_vhost, auth.additional_vhosts.join(",")), ("a", "b,c".into()));
    assert_eq!((&*config.node_name, &*config.amqp.listen[0]), ("hare@h", "*:1"));
    assert_eq!(config.management.listen, ["127.0.0.1:2"]);
    assert_eq!(auth.loopback_users, ["anna", "guest"]);
    assert!(definitions.load == ["/app/load_definition.json"] && definitions.create_default_user);
    assert_eq!(config.resources.vm_memory_high_watermark, MemoryWatermark::Share(0.5));
    assert!(config.cluster_formation.values().any(|node| node == "rabbit@stats"));
    assert!(auth.backends == ["ldap", "internal"] && auth.ldap.servers == ["x", "y"]);
    let topology = crate::topology::dry_run_topology(&config);
    assert_eq!(topology.permissions().count(), 3);
}

#[test]
fn variables_of_a_setup_script_are_not_taken_for_bitnamis() {
    let script = [("RABBITMQ_USER", "a"), ("RABBITMQ_PASSWORD", "hush"), ("RABBITMQ_VHOST", "v")];
    let official = config(&[], &script);
    assert_eq!(account(&official), ("guest", "guest"));
    assert_eq!(official.auth.default_vhost, "/");
    assert!(messages(&[], &script).contains("create no user"));
    let bitnami = config(&[("bitnami/rabbitmq/mnesia/any", "")], &script);
    assert_eq!(account(&bitnami), ("user", "hush"));
}

#[test]
fn bitnami_account_yields_to_files_and_to_rabbitmq_variables() {
    let (name, password) = (("RABBITMQ_USERNAME", "anna"), ("RABBITMQ_PASSWORD", "hush"));
    let mounted = [("bitnami/rabbitmq/conf/rabbitmq.conf", "default_user = u\ndefault_pass = p")];
    let official = [name, password, ("RABBITMQ_DEFAULT_USER", "o"), ("RABBITMQ_DEFAULT_PASS", "o")];
    let cases: [(Pairs<'_>, Pairs<'_>, _); 7] = [
        (&[], &[password], ("user", "hush")),
        (&[], &[("RABBITMQ_PASSWORD", "guest")], ("guest", "guest")),
        (&[("bitnami/rabbitmq/conf/custom.conf", "")], &[], ("user", "bitnami")),
        (&[("bitnami/rabbitmq/conf/custom.conf", "default_user = c")], &[password], ("c", "hush")),
        (&mounted, &[name, password], ("u", "p")),
        (&mounted, &[password, ("RABBITMQ_SECURE_PASSWORD", "yes")], ("u", "hush")),
        (&[], &official, ("o", "o")),
    ];
    for (files, variables, expected) in cases {
        assert_eq!(account(&config(files, variables)), expected, "{files:?} {variables:?}");
    }
    assert!(messages(&[], &[name, ("RABBITMQ_PASSWORD_FILE", "/none")]).contains("cannot read"));
}

#[test]
fn leftover_bitnami_volume_needs_a_variable_to_select_bitnamis_defaults() {
    let volume = [("bitnami/rabbitmq/mnesia/any", "")];
    let (guest, user) = (("guest", "guest"), ("user", "bitnami"));
    let cases: [(Pairs<'_>, _); 6] = [
        (&[], guest),
        (&[("RABBITMQ_USER", "guest"), ("RABBITMQ_PASSWORD", "guest")], guest),
        (&[("RABBITMQ_DEFAULT_PASS", "hush"), ("RABBITMQ_NODENAME", "a@b")], ("guest", "hush")),
        (&[("RABBITMQ_SECURE_PASSWORD", "yes")], user),
        (&[("RABBITMQ_NODE_NAME", "a@b")], user),
        (&[("BITNAMI_DEBUG", "false")], user),
    ];
    for (variables, expected) in cases {
        assert_eq!(account(&config(&volume, variables)), expected, "{variables:?}");
    }
    assert!(messages(&volume, &[]).contains("/bitnami alone does not select"));
    let tls = ["RABBITMQ_SSL_CACERTFILE", "RABBITMQ_SSL_CERTFILE", "RABBITMQ_SSL_KEYFILE"];
    assert!(config(&volume, &tls.map(|name| (name, "/pem"))).tls.fail_if_no_peer_cert);
}

#[test]
fn only_exclusive_variables_select_bitnamis_defaults_without_a_volume() {
    let plugins = ("RABBITMQ_PLUGINS", "rabbitmq_delayed_message_exchange");
    let community = ("RABBITMQ_COMMUNITY_PLUGINS", "https://example.com/delayed.ez");
    let cases: [(Pairs<'_>, _); 5] = [
        (&[plugins, community], ("user", "bitnami")),
        (&[("RABBITMQ_SECURE_PASSWORD", "no")], ("user", "bitnami")),
        (&[plugins], ("guest", "guest")),
        (&[("RABBITMQ_NODE_NAME", "a@b")], ("guest", "guest")),
        (&[community, ("RABBITMQ_DEFAULT_PASS", "hush")], ("guest", "hush")),
    ];
    for (variables, expected) in cases {
        assert_eq!(account(&config(&[], variables)), expected, "{variables:?}");
    }
}

#[test]
fn bitnamis_default_password_is_mentioned_only_if_nothing_replaces_it() {
    let name = ("RABBITMQ_USERNAME", "anna");
    assert!(messages(&[], &[name]).contains("default password"));
    assert_eq!(messages(&[(CONF, "default_pass = hush")], &[name]), "");
    assert_eq!(messages(&[], &[name, ("RABBITMQ_DEFAULT_PASS", "hush")]), "");
}

#[test]
fn bitnami_volume_receives_the_data() {
    for (target, expected) in [
        ("/bitnami", Some("/bitnami/rabbitmq/mnesia")),
        ("/bitnami/rabbitmq/mnesia", Some("/bitnami/rabbitmq/mnesia")),
        ("/bitnami/rabbitmq/conf", None),
        ("/opt", None),
    ] {
        let files = Files::mounted(vec![Mount { target: target.into(), source: None }]);
        let mut all = vec![
            ("LEVERET_CONTAINER_VOLUME".to_owned(), "/var/lib/rabbitmq".to_owned()),
            ("RABBITMQ_CONFIG_FILES".to_owned(), "/etc/rabbitmq/conf.d".to_owned()),
        ];
        let environment = Environment::complete(&mut all, None, &files).unwrap();
        assert_eq!(environment.get("MNESIA_BASE"), expected, "{target}");
    }
}

#[test]
fn files_of_the_cluster_operator_load() {
    let defaults = "queue_master_locator = min-masters\ndisk_free_limit.absolute = 2GB
        cluster_partition_handling = pause_minority\ncluster_name = mq
        cluster_formation.peer_discovery_backend = rabbit_peer_discovery_k8s
        cluster_formation.k8s.host = kubernetes.default
        cluster_formation.k8s.address_type = hostname
        cluster_formation.target_cluster_size_hint = 3\nauth_mechanisms.1 = PLAIN";
    let own = "total_memory_available_override_value = 1717986919\nmanagement.ssl.certfile = /c
        management.tcp.port = 15672\nweb_amqp.tls.port = 15677\nweb_mqtt.tcp.listener = none";
    let files = [
        ("etc/rabbitmq/conf.d/10-operatorDefaults.conf", defaults),
        ("etc/rabbitmq/conf.d/11-default_user.conf", "default_user = u\ndefault_pass = p\n"),
        ("etc/rabbitmq/conf.d/90-userDefinedConfiguration.conf", own),
        ("etc/rabbitmq/enabled_plugins", "[rabbitmq_mqtt]."),
        ("operator/enabled_plugins", "[rabbitmq_peer_discovery_k8s,rabbitmq_sharding]."),
    ];
    let variables = [
        ("RABBITMQ_ENABLED_PLUGINS_FILE", "/operator/enabled_plugins"),
        ("RABBITMQ_ERLANG_COOKIE", "a-cookie-for-tests"),
        ("RABBITMQ_USE_LONGNAME", "true"),
        ("RABBITMQ_NODENAME", "rabbit@mq-server-0.mq-nodes.default"),
    ];
    assert_eq!(account(&config(&files, &variables)), ("u", "p"));
    assert!(messages(&files, &variables).contains("not available in leveret: rabbitmq_sharding;"));
}

#[test]
fn unchecked_issuer_is_a_warning() {
    let files = [(CONF, "auth_oauth2.resource_server_id = mq\nauth_oauth2.issuer = https://id")];
    assert!(messages(&files, &[]).contains("`iss` claim of a token is not checked"));
    assert_eq!(messages(&files, &[("LEVERET_AUTH_OAUTH2_VERIFY_ISSUER", "true")]), "");
}

#[test]
fn bitnami_tls_defaults_do_not_override_verification_in_files() {
    let variables = [
        ("RABBITMQ_SSL_CACERTFILE", "/ca"),
        ("RABBITMQ_SSL_CERTFILE", "/c"),
        ("RABBITMQ_SSL_KEYFILE", "/k"),
    ];
    let verification = |text| {
        let tls = config(&[("bitnami/rabbitmq/conf/custom.conf", text)], &variables).tls;
        (tls.verify, tls.fail_if_no_peer_cert)
    };
    assert_eq!(verification(""), (Verify::VerifyNone, false));
    let strict = "ssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = true";
    assert_eq!(verification(strict), (Verify::VerifyPeer, true));
}

#[test]
fn bitnami_variables_keep_guest_local() {
    let (name, password) = (("RABBITMQ_USERNAME", "anna"), ("RABBITMQ_PASSWORD", "hush"));
    let variables = [name, password, ("RABBITMQ_MANAGEMENT_ALLOW_WEB_ACCESS", "true")];
    assert_eq!(config(&[], &variables).auth.loopback_users, ["guest"]);
    assert!(config(&[(CONF, "loopback_users = none")], &variables).auth.loopback_users.is_empty());
    assert!(config(&[], &variables[2..]).auth.loopback_users.is_empty());
}
