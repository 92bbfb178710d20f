//! Tests of OIDC and bootstrap tokens.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kactor_json::{Value, json};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};

use super::fixture::ApiFixture;
use crate::{ApiOptions, AuthenticationConfig, TokenKeys};

const ISSUER: &str = "https://id.example.com";
const CONFIG: &str = r#"
apiVersion: apiserver.config.k8s.io/v1
kind: AuthenticationConfiguration
jwt:
- issuer: {url: "https://id.example.com", audiences: [cluster]}
  claimMappings:
    username: {claim: sub, prefix: "id:"}
    groups: {claim: groups, prefix: ""}
"#;

/// An issuer's signing key.
struct Signer {
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl Signer {
    fn new(id: &'static str) -> Self {
        let pkcs8 = TokenKeys::generate().unwrap();
        let random = SystemRandom::new();
        let pair =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &pkcs8, &random).unwrap();
        Self { id, pair }
    }

    fn public_jwk(&self) -> Value {
        let point = self.pair.public_key().as_ref();
        json!({"kty": "EC", "crv": "P-256", "kid": self.id, "use": "sig",
               "x": BASE64.encode(&point[1..33]), "y": BASE64.encode(&point[33..])})
    }

    fn sign(&self, claims: &Value) -> String {
        let header = json!({"alg": "ES256", "kid": self.id}).to_string();
        let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims.to_string()));
        let signature = self.pair.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", BASE64.encode(signature.as_ref()))
    }
}

async fn review(fixture: &ApiFixture, token: &str) -> Value {
    let body = json!({"spec": {"token": token}});
    fixture.create("tokenreviews", body).await.unwrap()["status"].clone()
}

#[tokio::test]
async fn verifies_oidc_token_with_issuer_keys() {
    let fixture = ApiFixture::new().await;
    let (issuer_key, unknown_key) = (Signer::new("a"), Signer::new("a"));
    let n_fetches = Arc::new(AtomicUsize::new(0));
    let (keys, counter) = (json!({"keys": [issuer_key.public_jwk()]}), n_fetches.clone());
    let document = json!({"issuer": ISSUER, "jwks_uri": format!("{ISSUER}/keys")});
    let discovery = format!("{ISSUER}/.well-known/openid-configuration");
    fixture.egress.register(&discovery, Arc::new(move |_: &Value| Some(Ok(document.clone()))));
    let handler = move |_: &Value| {
        counter.fetch_add(1, Ordering::Relaxed);
        Some(Ok(keys.clone()))
    };
    fixture.egress.register(&format!("{ISSUER}/keys"), Arc::new(handler));
    let now = fixture.api.env().wall().seconds();
    let claims = json!({"iss": ISSUER, "aud": ["cluster", "x"], "exp": now + 600, "sub": "jane",
                        "groups": ["dev"]});
    let before = review(&fixture, &issuer_key.sign(&claims)).await;
    assert_eq!(before["authenticated"], Value::Null, "the issuer is not configured yet");

    let authentication =
        Some(AuthenticationConfig::parse(CONFIG, "https://own.example.com").unwrap());
    let fixture = fixture.with_options(ApiOptions { authentication, ..ApiOptions::default() });
    let user = review(&fixture, &issuer_key.sign(&claims)).await["user"].clone();
    assert_eq!(user, json!({"username": "id:jane", "groups": ["dev", "system:authenticated"]}));
    for (signer, field, value, expected) in [
        (&unknown_key, "sub", json!("jane"), "none of the issuer's keys matches the signature"),
        (&issuer_key, "exp", json!(now - 1), "the token has expired"),
        (&issuer_key, "exp", json!(null), "the token has expired"),
        (&issuer_key, "nbf", json!(now + 900), "token is not valid yet"),
        (&issuer_key, "aud", json!("other"), "token audiences"),
        (&issuer_key, "sub", json!(""), "username is missing"),
        (&issuer_key, "iss", json!("https://else.example.com"), "invalid bearer token"),
    ] {
        let mut claims = claims.clone();
        claims[field] = value;
        let status = review(&fixture, &signer.sign(&claims)).await;
        assert_eq!(status["authenticated"], Value::Null, "{claims}");
        let message = status["error"].as_str().unwrap();
        assert!(message.contains(expected), "{claims}: {message}");
    }
    assert_eq!(n_fetches.load(Ordering::Relaxed), 1, "keys are cached");
}

#[tokio::test]
async fn reports_unreachable_issuer() {
    let fixture = ApiFixture::new().await;
    let authentication =
        Some(AuthenticationConfig::parse(CONFIG, "https://own.example.com").unwrap());
    let fixture = fixture.with_options(ApiOptions { authentication, ..ApiOptions::default() });
    let claims = json!({"iss": ISSUER, "aud": "cluster", "sub": "jane"});
    let status = review(&fixture, &Signer::new("a").sign(&claims)).await;
    let message = status["error"].as_str().unwrap();
    assert!(message.contains("/.well-known/openid-configuration: no such host"), "{message}");
}

#[tokio::test]
async fn verifies_bootstrap_token_against_secret() {
    let fixture = ApiFixture::new().await;
    let request = fixture.request(
        &crate::User::api_server(),
        crate::Operation::Create,
        fixture.resource("secrets").in_namespace("kube-system"),
        Some(json!({
            "metadata": {"name": "bootstrap-token-abcdef"},
            "type": "bootstrap.kubernetes.io/token",
            "stringData": {"token-id": "abcdef", "token-secret": "0123456789abcdef",
                           "usage-bootstrap-authentication": "true"},
        })),
    );
    fixture.send(request).await.unwrap();
    let status = review(&fixture, "abcdef.0123456789abcdef").await;
    assert_eq!(status["user"]["username"], "system:bootstrap:abcdef");
    let groups = json!(["system:bootstrappers", "system:authenticated"]);
    assert_eq!(status["user"]["groups"], groups);
    let status = review(&fixture, "abcdef.0123456789abcdeg").await;
    assert_eq!(status["error"], "bootstrap token abcdef: the token does not match its Secret");
}
