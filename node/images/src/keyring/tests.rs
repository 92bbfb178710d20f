//! Tests of pull secret formats and matching.

use super::*;
use base64::engine::general_purpose::{STANDARD as PADDED, STANDARD_NO_PAD as UNPADDED};
use kactor_json::json;

fn secret(name: &str, auths: Value) -> Value {
    let config = PADDED.encode(json!({ "auths": auths }).to_string());
    json!({
        "metadata": { "name": name }, "type": "kubernetes.io/dockerconfigjson",
        "data": { ".dockerconfigjson": config },
    })
}

/// Describes each attempt as `user:password`, `-` (anonymous) or `token …` (bearer).
fn attempts(secrets: &[Value], image: &str) -> Vec<String> {
    let describe = |it: PullAttempt| match it.auth {
        RegistryAuth::Anonymous => "-".to_owned(),
        RegistryAuth::Basic { username, password } => format!("{username}:{password}"),
        RegistryAuth::Bearer { token } => format!("token {token}"),
    };
    PullKeyring::new(secrets).find(image).into_iter().map(describe).collect()
}

#[test]
fn key_matches_by_host_port_glob_and_path() {
    let cases = [
        ("https://index.docker.io/v1/", "busybox", true),
        ("https://index.docker.io/v1/", "docker.io/me/app:1", true),
        ("index.docker.io", "busybox", true),
        ("docker.io", "busybox", true),
        ("docker.io/library", "busybox", true),
        ("docker.io/me", "busybox", false),
        ("https://index.docker.io/v1/", "ghcr.io/o/app", false),
        ("https://ghcr.io", "ghcr.io/o/app", true),
        ("http://ghcr.io/v2/", "ghcr.io/o/app", true),
        ("ghcr.io/v2/o", "ghcr.io/o/app", true),
        ("ghcr.io/o/app", "ghcr.io/o/app:1", true),
        ("ghcr.io/other", "ghcr.io/o/app", false),
        ("localhost:5000", "localhost:5000/app", true),
        ("localhost", "localhost:5000/app", false),
        ("r.io:443", "r.io/app", false),
        ("[::1]:5000", "[::1]:5000/app", true),
        ("*.azurecr.io", "mine.azurecr.io/app", true),
        ("*.azurecr.io", "a.b.azurecr.io/app", false),
        ("*.azurecr.io", "azurecr.io/app", false),
        ("team-?.r*.io:5000/x", "team-a.registry.io:5000/x/y", true),
        ("*", "r.io/app", false),
    ];
    for (key, image, is_match) in cases {
        let secrets = [secret("s", json!({ key: { "username": "u", "password": "p" } }))];
        let expected = if is_match { "u:p" } else { "-" };
        assert_eq!(attempts(&secrets, image), [expected], "{key} for {image}");
    }
}

#[test]
fn parses_all_credential_formats() {
    let encoded = |it: &str| json!({ "auth": PADDED.encode(it) });
    let cases = [
        (json!({ "username": "u", "password": "p" }), "u:p"),
        (encoded("u:p:with:colons"), "u:p:with:colons"),
        (encoded("u:p\n"), "u:p"),
        (encoded("u:p\0\0\0"), "u:p"),
        (json!({ "auth": UNPADDED.encode("u:pp") }), "u:pp"),
        (json!({ "auth": format!("{}\n", PADDED.encode("u:p")) }), "u:p"),
        (json!({ "username": "x", "password": "y", "auth": PADDED.encode("u:p") }), "u:p"),
        (json!({ "username": "u", "password": "p", "auth": "", "email": "e" }), "u:p"),
        (json!({ "identitytoken": "t" }), ":t"),
        (json!({ "auth": PADDED.encode("0000:"), "identitytoken": "t" }), ":t"),
        (json!({ "auth": PADDED.encode("u:p"), "identitytoken": "t" }), "u:p"),
        (json!({ "registrytoken": "t" }), "token t"),
        (json!({}), "-"),
    ];
    for (login, expected) in cases {
        let secrets = [secret("s", json!({ "r.io": login.clone() }))];
        assert_eq!(attempts(&secrets, "r.io/app"), [expected], "{login}");
    }
}

#[test]
fn parses_legacy_dockercfg() {
    let config = json!({ "r.io": { "auth": PADDED.encode("u:p") } }).to_string();
    let old = json!({
        "type": "kubernetes.io/dockercfg", "data": { ".dockercfg": PADDED.encode(config) },
    });
    assert_eq!(attempts(&[old], "r.io/app"), ["u:p"]);
}

#[test]
fn orders_by_key_length_then_secret_order() {
    let login = |name: &str| json!({ "username": name, "password": "p" });
    let secrets = [
        secret("a", json!({ "r.io": login("a"), "r.io/team": login("team") })),
        secret("b", json!({ "r.io": login("b"), "other.io": login("c") })),
    ];
    assert_eq!(attempts(&secrets, "r.io/team/app"), ["team:p", "a:p", "b:p"]);
    assert_eq!(attempts(&secrets, "r.io/app"), ["a:p", "b:p"]);
    assert_eq!(attempts(&secrets, "busybox"), ["-"]);
    assert_eq!(attempts(&[], "r.io/app"), ["-"]);
}

#[test]
fn unreadable_secret_is_reported_without_content_and_skipped() {
    let good = secret("good", json!({ "r.io": { "username": "u", "password": "p" } }));
    let mut broken = vec![
        secret("no-colon", json!({ "r.io": { "auth": PADDED.encode("s3cret") } })),
        secret("no-base64", json!({ "r.io": { "auth": "s3cret!" } })),
        secret("no-text", json!({ "r.io": { "password": 4711 } })),
        secret("opaque", json!({ "r.io": { "username": "u", "password": "s3cret" } })),
    ];
    broken[3]["type"] = json!("Opaque");
    broken.push(good);
    let keyring = PullKeyring::new(&broken);
    assert_eq!(attempts(&broken, "r.io/app"), ["u:p"]);
    let errors = keyring.errors.join("\n");
    for name in ["no-colon", "no-base64", "no-text", "opaque"] {
        assert!(errors.contains(name), "{name} is missing in: {errors}");
    }
    assert!(!errors.contains("s3cret") && !errors.contains("4711"), "{errors}");
}

#[test]
fn docker_config_keys_may_have_any_case() {
    let json = r#"{"Auths":{"a.io":null,"r.io":{"Username":"me","PASSWORD":"x"}}}"#;
    let found = PullKeyring::from_docker_config(json).credentials(&"r.io/app".parse().unwrap());
    assert_eq!(
        found,
        [RegistryAuth::Basic { username: "me".to_owned(), password: "x".to_owned() }]
    );
}
