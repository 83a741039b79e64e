//! Tests decryption with values that RabbitMQ 3.10 has encrypted with the passphrase `passphrase`.

use super::*;
use crate::erlang::parse;
use crate::testing::Tree;

/// `<<"s3cret">>`, with the default parameters.
const S3CRET: &str = "OBTybGf96Cwm5FPHRbmvStZaSC58hH/GEsQ7B0jhl94RbWuLKslGyb81HelmKcIz";

const PASSPHRASE: &str = r#"{passphrase, <<"passphrase">>}"#;

/// The options, the encrypted value and its plaintext.
const VECTORS: [(&str, &str, &str); 8] = [
    ("", S3CRET, r#"<<"s3cret">>"#),
    // The defaults of earlier releases.
    ("", "Ch8XqBcgvQ81khfEipkF55Ldmi8+6hzTUrKsiuWpoWLj0Qu8rVVQzUZqHu3BWJMP", r#"<<"old">>"#),
    // Made with another library, and padded to 32 bytes as by older releases.
    (
        "",
        "ARSI348TFUXaBr65W8V9j5KJbqdhLlDlG1UsVxKGEOxh0gKnkgFPQZUyzohzNRO2alnj9hLQF/cbQkMHMhDKCw==",
        r#"<<"long">>"#,
    ),
    (
        ", {cipher, aes_128_cbc}, {hash, sha512}, {iterations, 1000}",
        "Z4ebjKaNPwqJeetvgbEy3B5ZD+daRuRZcA1XylatKWJbL/ZnmUtTie/DUVUyA0Zp",
        r#""päss""#,
    ),
    (
        ", {cipher, aes_cbc256}, {iterations, 7}",
        "dHdb4XQ1QBWvh2H8PvugVpqbxR/fWc3FCQn5W6bNCd2k411BQ4WNbEvuEeRT8OiO9TGe6IoUoKLnchb6L1V3J5Rh8r83\
         3v/dzekKOsU1OCMmeHCXTXQA0R7y15hLr4GxCQj4IVI2HUdV7xUgOE5xdm+eAfcpIvoJYfx5qN7e4co=",
        "[{port, 5673}, {big, 5000000000}, {neg, -2}, {f, 0.5}, #{a => true}]",
    ),
    (
        ", {cipher, aes_192_cbc}, {hash, sha}",
        "Qv/EgVtV0xcnNgFkIXekeOAjf9vChCAuKkkOzBLY7uhBAfYDX3c5j5+EV8AKWV2TB7h+E8O1/fDwpFwY3CHB6te9Be6F\
         NiE272THASLpTfI=",
        r#""https://u:p@example.test/d.json""#,
    ),
    (
        ", {cipher, des_ede3_cbc}, {hash, sha384}, {iterations, 2}",
        "XrMXeZybVlJtSP99mfWwoiiyvQj8HWXtvRv2kdY7IFI=",
        "17",
    ),
    // Made with OpenSSL, which Erlang calls for this cipher.
    (
        ", {cipher, blowfish_cfb64}, {hash, sha256}, {iterations, 10000}",
        "h50PeRYuzYVeWBnt20x789ENTpwJt8vEpG2rTi7YrYkDWxjLCQ==",
        r#"<<"s3cret">>"#,
    ),
];

/// Creates a `rabbitmq.conf`, and an `advanced.config` whose decoder comes after `terms`.
fn tree(conf: &str, terms: &str, options: &str) -> Tree {
    let advanced = format!("[{{rabbit, [{terms} {{config_entry_decoder, [{options}]}}]}}].");
    Tree::with(&[
        ("etc/rabbitmq/rabbitmq.conf", conf),
        ("etc/rabbitmq/advanced.config", &advanced),
        ("run/passphrase", "passphrase\r\nsecond line"),
    ])
}

#[test]
fn values_of_rabbitmq_are_decrypted() {
    let files = Files::default();
    for (options, encrypted, plaintext) in VECTORS {
        let mut decoder = Decoder::new(parse(&format!("[{PASSPHRASE}{options}]")).ok(), &files);
        let nested = |value: &str| parse(&format!("[{{a, #{{b => {value}}}}}]")).unwrap();
        let mut term = nested(&format!("{{encrypted, <<\"{encrypted}\">>}}"));
        decoder.decrypt_term(&mut term).unwrap();
        assert_eq!(term, nested(plaintext), "{options}");
    }
}

#[test]
fn both_formats_are_decrypted_with_every_source_of_the_passphrase() {
    let conf = format!("default_pass = encrypted:{S3CRET}");
    let terms = format!("{{ssl_options, [{{password, {{encrypted, <<\"{S3CRET}\">>}}}}]}},");
    let argument = r#"-rabbit config_entry_decoder [{passphrase,"passphrase"}]"#;
    let argument = argument.replace('"', "\\\"");
    for (options, arguments) in [
        (PASSPHRASE, ""),
        (r#"{passphrase, {file, "/run/passphrase"}}"#, ""),
        (r#"{passphrase, "overridden"}"#, &*argument),
    ] {
        let variables = [("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", arguments)];
        let loaded = tree(&conf, &terms, options).load(&variables).unwrap();
        assert_eq!(loaded.config.auth.default_pass.0, "s3cret");
        assert_eq!(loaded.config.amqp.tls.password.0, "s3cret");
        assert!(!loaded.warnings.concat().contains(SETTING));
    }
}

#[test]
fn value_that_cannot_be_decrypted_stops_the_start_with_its_place_and_the_reason() {
    let with = |option: &str| format!("{PASSPHRASE}, {option}");
    for (options, value, reason) in [
        (String::new(), S3CRET, "has no passphrase"),
        ("{passphrase, \"wrong\"}".to_owned(), S3CRET, "check the passphrase"),
        ("{passphrase, prompt}".to_owned(), S3CRET, "does not prompt"),
        ("{passphrase, {file, \"/none\"}}".to_owned(), S3CRET, UNREADABLE_PASSPHRASE),
        (PASSPHRASE.to_owned(), &S3CRET[..32], "check the passphrase"),
        (PASSPHRASE.to_owned(), "s3cret!", "not base64"),
        (with("{cipher, rc4}"), S3CRET, "must be aes_128_cbc"),
        (with("{hash, md5}"), S3CRET, "must be sha,"),
        (with("{iterations, 0}"), S3CRET, "must be 1 to"),
        (with(&format!("{{iterations, {}}}", ITERATIONS_MAX + 1)), S3CRET, "must be 1 to"),
    ] {
        let conf = format!("default_pass = encrypted:{value}");
        let term = format!("{{default_pass, {{encrypted, <<\"{value}\">>}}}},");
        for (conf, term, file) in [(&*conf, "", "rabbitmq.conf"), ("", &*term, "advanced.config")] {
            let error = tree(conf, term, &options).load(&[]).unwrap_err();
            let place = format!("{file}:1: default_pass: cannot decrypt the value");
            assert!(error.contains(&place) && error.contains(reason), "{error}");
            assert!(!error.contains(value) && !error.contains("wrong"), "{error}");
        }
    }
}

#[test]
fn refused_plaintext_is_not_shown() {
    let conf = format!("log.console.level = encrypted:{S3CRET}");
    let error = tree(&conf, "", PASSPHRASE).load(&[]).unwrap_err();
    assert!(error.contains("*** is not a level"), "{error}");
}
