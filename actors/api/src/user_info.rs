//! Converts a user to the `UserInfo` of reviews, webhooks and CEL expressions.

use std::collections::BTreeMap;

use kactor_json::{Value, json};

use crate::request::{GROUP_AUTHENTICATED, User};

/// Converts a user to a `UserInfo` object.
pub(crate) fn to_user_info(user: &User) -> Value {
    let mut user_info = json!({"username": user.name});
    if !user.uid.is_empty() {
        user_info["uid"] = json!(user.uid);
    }
    let mut groups = user.groups.clone();
    if !groups.iter().any(|it| it == GROUP_AUTHENTICATED)
        && user.name.starts_with("system:serviceaccount:")
    {
        groups.push(GROUP_AUTHENTICATED.to_owned());
    }
    if !groups.is_empty() {
        user_info["groups"] = json!(groups);
    }
    let extra: &BTreeMap<String, Vec<String>> = &user.extra;
    if !extra.is_empty() {
        user_info["extra"] = json!(extra);
    }
    user_info
}
