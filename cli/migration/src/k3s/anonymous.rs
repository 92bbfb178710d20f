//! Keeps RBAC bindings of anonymous users without effect.
//!
//! k3s rejects requests without credentials, so such a binding did nothing there. kactor accepts them, as Kubernetes
//! does by default. The subjects are removed rather than anonymous requests turned off, because that holds on every
//! control host, whatever flags it is started with.

use std::path::Path;

use kactor_json::Value;
use kactor_model::json;
use kactor_text::text_file;

use crate::inventory::Inventory;
use crate::k3s_config::Translation;
use crate::plan::Outcome;

/// It shows only the health and the version, and kactor's API always has it.
const PUBLIC_ROLE: &str = "system:public-info-viewer";

/// `authentication_config` is the file of that setting.
pub(super) fn was_enabled(translation: &Translation, authentication_config: Option<&Path>) -> bool {
    let argument = translation
        .answers
        .iter()
        .rfind(|it| it.key == "kube-apiserver-arg" && it.item.as_deref() == Some("anonymous-auth"));
    let config = authentication_config.and_then(|it| text_file::read(it).ok());
    let config = config.and_then(|it| kactor_api::yaml::parse_document(&it).ok());
    // Only the value `true` is not refused.
    argument.is_some_and(|it| !it.is_refused())
        || config.is_some_and(|it| json::is_true(&it, "anonymous.enabled"))
}

fn is_anonymous(subject: &Value) -> bool {
    matches!(
        (json::text(subject, "kind"), json::text(subject, "name")),
        ("User", "system:anonymous") | ("Group", "system:unauthenticated")
    )
}

pub(super) fn remove_from_bindings(inventory: &mut Inventory) {
    let reason = "its anonymous subjects are removed, because k3s rejected anonymous requests and kactor does not; \
        remove them from your manifests too, or set `anonymous: {enabled: false}` in --authentication-config";
    for resource in ["clusterrolebindings", "rolebindings"] {
        for (id, mut binding) in inventory.objects("rbac.authorization.k8s.io", resource) {
            let mut subjects = json::list(&binding, "subjects").to_vec();
            let is_public = id.namespace.is_empty()
                && [id.name.as_str(), json::text(&binding, "roleRef.name")] == [PUBLIC_ROLE; 2];
            if is_public || !subjects.iter().any(is_anonymous) {
                continue;
            }
            subjects.retain(|it| !is_anonymous(it));
            json::set(&mut binding, "subjects", subjects);
            inventory.update(&id, &binding);
            inventory.report(Outcome::Changed, &id.to_string(), reason);
        }
    }
}
