//! Tests of valid and invalid AuthenticationConfiguration files.

use kactor_json::json;

use super::*;

const CONFIG_HEADER: &str =
    "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\njwt:\n";
const SERVICE_ACCOUNT_ISSUER: &str = "https://own.example.com";

/// Parses a file with one issuer; `rest` holds the fields next to `issuer`.
fn parse(issuer: &str, rest: &str) -> Result<AuthenticationConfig, ConfigError> {
    AuthenticationConfig::parse(
        &format!("{CONFIG_HEADER}- issuer: {issuer}\n{rest}"),
        SERVICE_ACCOUNT_ISSUER,
    )
}

const VALID_ISSUER: &str = "{url: 'https://id.example.com', audiences: [k]}";
const USERNAME_FROM_SUB: &str = "  claimMappings: {username: {claim: sub, prefix: ''}}\n";

#[test]
fn maps_claims_to_user_and_checks_rules() {
    let by_claims = r#"
  claimValidationRules:
  - {claim: hd, requiredValue: example.com}
  - {expression: "claims.level > 1", message: too low}
  claimMappings:
    username: {claim: email, prefix: "id:"}
    groups: {claim: roles, prefix: "id:"}
    uid: {claim: sub}
  userValidationRules:
  - {expression: "!user.groups.exists(it, it == 'id:barred')", message: barred}
"#;
    let by_expressions = r#"
  claimMappings:
    username: {expression: "claims.sub + '@' + claims.hd"}
    groups: {expression: "claims.roles.filter(it, it != 'b')"}
    extra:
    - {key: example.com/level, valueExpression: "string(claims.level)"}
"#;
    let claims = json!({"sub": "7", "email": "jane@example.com", "hd": "example.com", "level": 2,
                        "roles": ["a", "b"]});
    for (config, change, expected) in [
        (by_claims, json!({}), "id:jane@example.com uid=7 id:a,id:b"),
        (by_claims, json!({"roles": "one"}), "id:jane@example.com uid=7 id:one"),
        (by_claims, json!({"roles": null}), "id:jane@example.com uid=7 "),
        (
            by_claims,
            json!({"roles": [1]}),
            "claim roles: expected a string or a list of strings, got [1]",
        ),
        (by_claims, json!({"hd": "else"}), r#"claim hd is "else", expected "example.com""#),
        (by_claims, json!({"hd": null}), "required claim hd is not in the token"),
        (by_claims, json!({"level": 1}), "too low"),
        (by_claims, json!({"email_verified": false}), "the token's email is not verified"),
        (
            by_claims,
            json!({"email": null}),
            "the token's username is missing or is not a single string",
        ),
        (by_claims, json!({"roles": ["barred"]}), "barred"),
        (by_expressions, json!({}), "7@example.com uid= a example.com/level=2"),
    ] {
        let config_file = parse(VALID_ISSUER, config).unwrap();
        let mut claims = claims.clone();
        for (key, value) in change.as_object().unwrap() {
            claims[key] = value.clone();
        }
        let actual = config_file.issuers[0].mappings.map_to_user(&claims).map_or_else(
            |error| error.to_string(),
            |it| {
                let extra = it.extra.iter().map(|(key, it)| format!(" {key}={}", it.join(",")));
                let extra: String = extra.collect();
                format!("{} uid={} {}{extra}", it.name, it.uid, it.groups.join(","))
            },
        );
        assert_eq!(actual, expected, "{change}");
    }
}

#[test]
fn reports_issuer_errors_with_field_path() {
    let username = "jwt[0].claimMappings.username";
    for (issuer, rest, expected) in [
        ("{audiences: [k]}", USERNAME_FROM_SUB, "jwt[0].issuer.url: Required value".to_owned()),
        (
            "{url: 'http://id.example.com', audiences: [k]}",
            USERNAME_FROM_SUB,
            r#"jwt[0].issuer.url: Invalid value: "http://id.example.com": URL scheme must be https"#
                .to_owned(),
        ),
        (
            "{url: 'https://own.example.com', audiences: [k]}",
            USERNAME_FROM_SUB,
            r#"jwt[0].issuer.url: Invalid value: "https://own.example.com": URL must not overlap with disallowed issuers: [https://own.example.com]"#
                .to_owned(),
        ),
        (
            "{url: 'https://id.example.com', audiences: [k, l]}",
            USERNAME_FROM_SUB,
            r#"jwt[0].issuer.audienceMatchPolicy: Invalid value: "": audienceMatchPolicy must be MatchAny for multiple audiences"#
                .to_owned(),
        ),
        (
            "{url: 'https://id.example.com', audiences: [k], certificateAuthority: x}",
            USERNAME_FROM_SUB,
            r#"jwt[0].issuer.certificateAuthority: Invalid value: "<omitted>": data does not contain any valid RSA or ECDSA certificates"#
                .to_owned(),
        ),
        (VALID_ISSUER, "", format!("{username}: Required value: claim or expression is required")),
        (
            VALID_ISSUER,
            "  claimMappings: {username: {claim: sub}}",
            format!(
                "{username}.prefix: Required value: prefix is required when claim is set. It can be set to an empty string to disable prefixing"
            ),
        ),
        (
            VALID_ISSUER,
            "  claimMappings: {username: {expression: claims.email}}",
            format!(
                r#"{username}.expression: Invalid value: "claims.email": claims.email_verified must be used in claimMappings.username.expression or claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression"#
            ),
        ),
    ] {
        let error = parse(issuer, rest).err().map(|it| it.to_string());
        assert_eq!(error, Some(expected), "{issuer} {rest}");
    }
    let rule = format!("{USERNAME_FROM_SUB}  userValidationRules: [{{expression: user.username}}]");
    let error = parse(VALID_ISSUER, &rule).err().map(|it| it.to_string()).unwrap_or_default();
    assert!(
        error.starts_with("jwt[0].userValidationRules[0].expression: Invalid value"),
        "{error}"
    );
    assert!(error.ends_with("must evaluate to bool"), "{error}");
    for key in [json!("level"), json!("a.k8s.io/x"), json!("Example.com/x")] {
        let extra = format!(
            "  claimMappings: {{username: {{claim: sub, prefix: ''}}, extra: [{{key: {key}, valueExpression: \"'x'\"}}]}}"
        );
        let error = parse(VALID_ISSUER, &extra).err().map(|it| it.to_string()).unwrap_or_default();
        let prefix = format!("jwt[0].claimMappings.extra[0].key: Invalid value: {key}: ");
        assert!(error.starts_with(&prefix), "{error}");
    }
}

#[test]
fn parses_anonymous_settings() {
    for (anonymous, expected) in [
        ("null", "None"),
        ("{enabled: true}", "None"),
        ("{enabled: false}", "Some([])"),
        ("{}", "Some([])"),
        ("{enabled: true, conditions: [{path: /livez}]}", "Some([\"/livez\"])"),
        ("{conditions: [{path: /livez}]}", "anonymous.conditions: Forbidden"),
        ("{enabled: true, conditions: [{path: livez}]}", "anonymous.conditions[0].path: Invalid"),
        ("false", "anonymous: Invalid value: false: must be an object"),
    ] {
        let config_file = AuthenticationConfig::parse(
            &format!("{CONFIG_HEADER}anonymous: {anonymous}\n"),
            SERVICE_ACCOUNT_ISSUER,
        );
        let actual =
            config_file.map_or_else(|it| it.to_string(), |it| format!("{:?}", it.anonymous_paths));
        assert!(actual.starts_with(expected), "{anonymous}: {actual}");
    }
}
