//! Tests of the decisions. `tests/tests/acme.rs` runs the issuer against a real CA, and
//! `simulations/tests/acme.rs` against a faulty one.

use std::collections::BTreeSet;

use kactor_protocol::store::Key;

mod certificates;
mod mock_ca;
mod requests;
mod scheduling;

fn secret(namespace: &str, name: &str) -> Key {
    Key::new("", "secrets", namespace, name).unwrap()
}

fn names(list: &str) -> BTreeSet<String> {
    list.split_whitespace().map(str::to_owned).collect()
}
