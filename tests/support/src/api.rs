//! The API for tests.

use std::sync::Arc;

use kactor_api::{Api, ApiConfig, EncryptionKey, Endpoint, MockEgress, NullSink, TokenKeys};
use kactor_data_dir::identity::SERVICE_ACCOUNT_ISSUER;
use kactor_runtime::env::Env;
use kactor_store::Store;

/// A configuration that records nothing and reaches no outside service. Several APIs can share a store with it.
pub fn config() -> ApiConfig {
    ApiConfig {
        service_range: "10.96.0.0/24".parse().unwrap(),
        node_ports: 30000..=32767,
        encryption_keys: vec![EncryptionKey { id: 1, secret: [7; 32] }],
        token_keys: vec![TokenKeys::generate().unwrap()],
        issuer: SERVICE_ACCOUNT_ISSUER.to_owned(),
        audiences: vec![SERVICE_ACCOUNT_ISSUER.to_owned()],
        endpoint: Endpoint { address: [192, 0, 2, 1].into(), port: 6443 },
        activity: Arc::new(NullSink),
        audit: Arc::new(NullSink),
        egress: Arc::new(MockEgress::default()),
    }
}

/// An API on an empty store in memory. It is not bootstrapped.
pub fn in_memory(env: &Env) -> Api {
    Api::new(Store::in_memory(env.clone()), env.clone(), config()).unwrap()
}
