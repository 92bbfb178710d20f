//! ServiceAccount: the identity of a pod. Only the names of its secret references are kept.

use kactor_json::Value;
use kactor_model::well_known::MOUNTABLE_SECRETS_ANNOTATION;
pub use kactor_rules::rbac::user_name;

use crate::descriptor::{Kind, Storage, Strategy, Subresource, SubresourceAccess, Verb};
use crate::json;
use crate::meta;
use crate::printer::Printer;

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "ServiceAccount",
    resource: "serviceaccounts",
    singular: "serviceaccount",
    short_names: &["sa"],
    subresources: &[Subresource {
        name: "token",
        group: "authentication.k8s.io",
        version: "v1",
        kind: "TokenRequest",
        verbs: Verb::CREATE,
        access: SubresourceAccess::Action,
    }],
    storage: Storage::new("", "v1", "serviceaccounts", "ServiceAccount"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    prepare_create: keep_secret_names,
    prepare_update: |new, _| keep_secret_names(new),
    warnings: |new, old| {
        let has_annotation =
            |it: &Value| meta::annotation(it, MOUNTABLE_SECRETS_ANNOTATION).is_some();
        let is_new = has_annotation(new) && !old.is_some_and(has_annotation);
        let detail =
            "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets";
        let warning = format!("metadata.annotations[{MOUNTABLE_SECRETS_ANNOTATION}]: {detail}");
        is_new.then_some(warning).into_iter().collect()
    },
    ..Strategy::DEFAULT
};

pub const PRINTER: Printer = Printer::NAME_AND_AGE;

fn keep_secret_names(account: &mut Value) {
    for secret in json::each_mut(account, "secrets") {
        json::ensure_object(secret).retain(|field, _| field == "name");
    }
}
