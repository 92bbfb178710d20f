//! The attributes of a request to authorize: the user, the verb and the target.

use crate::request::{Resource, User};

/// The attributes of a request to authorize.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attributes {
    pub user: User,
    pub verb: String,
    pub target: RequestTarget,
    /// The `fieldSelector` of a list, watch or deletecollection. The Node authorizer uses it.
    pub field_selector: Option<String>,
    /// The `labelSelector` of such a request. It is passed to webhooks.
    pub label_selector: Option<String>,
}

/// An API resource or a non-resource URL (`/metrics`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestTarget {
    Resource(Resource),
    Path(String),
}

impl Attributes {
    pub fn new(user: &User, verb: &str, resource: &Resource) -> Self {
        Self {
            user: user.clone(),
            verb: verb.to_owned(),
            target: RequestTarget::Resource(resource.clone()),
            field_selector: None,
            label_selector: None,
        }
    }

    /// Attributes for a non-resource URL. `verb` is the lowercase HTTP method.
    pub fn path(user: &User, verb: &str, path: &str) -> Self {
        Self {
            user: user.clone(),
            verb: verb.to_owned(),
            target: RequestTarget::Path(path.to_owned()),
            field_selector: None,
            label_selector: None,
        }
    }

    /// Treats a request for a Namespace as a request in that namespace, so that a RoleBinding there can allow it
    /// (k8s.io/apiserver requestinfo).
    #[must_use]
    pub fn with_namespace_scope(mut self) -> Self {
        if let RequestTarget::Resource(it) = &mut self.target
            && it.group.is_empty()
            && it.resource == "namespaces"
            && it.namespace.is_none()
        {
            it.namespace.clone_from(&it.name);
        }
        self
    }

    #[must_use]
    pub fn with_field_selector(mut self, field_selector: Option<&str>) -> Self {
        self.field_selector = field_selector.map(str::to_owned);
        self
    }

    #[must_use]
    pub fn with_label_selector(mut self, label_selector: Option<&str>) -> Self {
        self.label_selector = label_selector.map(str::to_owned);
        self
    }

    /// Like `with_field_selector`, but a `metadata.name=x` selector also sets the object name.
    #[must_use]
    pub fn with_selected_name(self, field_selector: Option<&str>) -> Self {
        let mut attributes = self.with_field_selector(field_selector);
        let name =
            field_selector.and_then(|it| required_value(it, "metadata.name")).map(str::to_owned);
        if let RequestTarget::Resource(resource) = &mut attributes.target
            && resource.name.is_none()
        {
            resource.name = name;
        }
        attributes
    }

    /// Returns the value that the field selector requires for `field`, if any.
    pub fn required_field_value(&self, field: &str) -> Option<&str> {
        self.field_selector.as_deref().and_then(|it| required_value(it, field))
    }

    pub fn resource(&self) -> Option<&Resource> {
        match &self.target {
            RequestTarget::Resource(it) => Some(it),
            RequestTarget::Path(_) => None,
        }
    }
}

/// Returns the value that `selector` requires for `field`. A selector with backslash escapes returns `None`, because
/// the list handler might parse it differently and then return objects that were not authorized.
fn required_value<'a>(selector: &'a str, field: &str) -> Option<&'a str> {
    if selector.contains('\\') {
        return None;
    }
    selector.split(',').find_map(|term| {
        let (name, value) = term.split_once('=')?;
        let value = value.strip_prefix('=').unwrap_or(value);
        (name == field && !value.is_empty()).then_some(value)
    })
}

/// Returns Kubernetes' message for a forbidden request.
pub fn forbidden_message(attributes: &Attributes, reason: &str) -> String {
    let user = &attributes.user.name;
    let verb = &attributes.verb;
    let mut text = match &attributes.target {
        RequestTarget::Path(path) => format!("User {user:?} cannot {verb} path {path:?}"),
        RequestTarget::Resource(it) => {
            let resource = match &it.subresource {
                Some(subresource) => format!("{}/{subresource}", it.resource),
                None => it.resource.clone(),
            };
            let scope = match it.namespace.as_deref().filter(|it| !it.is_empty()) {
                Some(namespace) => format!(" in the namespace {namespace:?}"),
                None => " at the cluster scope".to_owned(),
            };
            format!(
                "User {user:?} cannot {verb} resource {resource:?} in API group {:?}{scope}",
                it.group
            )
        }
    };
    if !reason.is_empty() {
        text.push_str(": ");
        text.push_str(reason);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_messages_match_kubernetes() {
        let user = User { name: "jane".into(), ..User::default() };
        let pods = Resource::new("", "v1", "pods");
        for (attributes, expected) in [
            (
                Attributes::new(&user, "list", &pods.clone().in_namespace("default")),
                r#"User "jane" cannot list resource "pods" in API group "" in the namespace "default""#,
            ),
            (
                Attributes::new(&user, "list", &pods),
                r#"User "jane" cannot list resource "pods" in API group "" at the cluster scope"#,
            ),
            (
                Attributes::new(
                    &user,
                    "get",
                    &pods.in_namespace("a").named("x").subresource("log"),
                ),
                r#"User "jane" cannot get resource "pods/log" in API group "" in the namespace "a""#,
            ),
            (
                Attributes::path(&user, "get", "/metrics"),
                r#"User "jane" cannot get path "/metrics""#,
            ),
        ] {
            assert_eq!(forbidden_message(&attributes, ""), expected);
        }
    }

    #[test]
    fn namespace_request_is_scoped_to_that_namespace() {
        let attributes =
            |it: Resource| Attributes::new(&User::default(), "get", &it).with_namespace_scope();
        let namespace = |it: Attributes| it.resource().and_then(|it| it.namespace.clone());
        let named_namespace = Resource::new("", "v1", "namespaces").named("a");
        assert_eq!(namespace(attributes(named_namespace)).as_deref(), Some("a"));
        assert_eq!(namespace(attributes(Resource::new("", "v1", "namespaces"))), None);
        assert_eq!(namespace(attributes(Resource::new("", "v1", "nodes").named("a"))), None);
    }

    #[test]
    fn name_selector_sets_object_name() {
        let secrets = Resource::new("", "v1", "secrets").in_namespace("a");
        let attributes = |selector| {
            Attributes::new(&User::node("n"), "list", &secrets).with_selected_name(Some(selector))
        };
        let name = |it: &Attributes| it.resource().and_then(|it| it.name.clone());
        assert_eq!(name(&attributes("metadata.name=x")).as_deref(), Some("x"));
        assert_eq!(name(&attributes("type=Opaque,metadata.name==x")).as_deref(), Some("x"));
        assert_eq!(name(&attributes("metadata.name!=x")), None);
    }
}
