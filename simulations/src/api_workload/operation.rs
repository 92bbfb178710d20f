//! The operations of the API clients: the request for each, and what its response implies.
//!
//! The objects are Ingresses, because they have a subresource and no simulated controller writes to them.

use http::Method;
use kactor_json::{Value, json};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use crate::api_exchange::{
    Claim, DRY_RUN_VALUE, Fact, Freshness, NAMESPACE, ObjectPart, VALUE_LABEL,
};
use crate::cluster::{SimApiResponse, SimUser};
use crate::rng::SimRng;

/// Few names and values, so that objects are created again and values return.
const NAMES: [&str; 2] = ["a", "b"];
const VALUES: [&str; 2] = ["on", "off"];
const GROUP: &str = "networking.k8s.io";
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
/// The user whose RoleBinding comes and goes, and the name of that binding.
const READER: &str = "reader";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ApiOperation {
    Create(&'static str, &'static str),
    Delete(&'static str),
    Patch(&'static str, ObjectPart, &'static str),
    DryRun(&'static str),
    Get(&'static str, Freshness),
    List(Freshness),
    Watch { after: Revision },
    Grant,
    Revoke,
    ListAsReader,
}

pub(super) struct ApiRequest {
    pub user: SimUser,
    pub method: Method,
    pub path: String,
    pub body: Option<Value>,
}

impl ApiOperation {
    /// `listed` is the revision of an earlier list, if there was one.
    pub fn random(rng: &SimRng, listed: Option<Revision>) -> Self {
        let pick = |choices: [&'static str; 2]| choices[usize::from(rng.percent_chance(50))];
        let (name, value) = (pick(NAMES), pick(VALUES));
        match (rng.below(100), listed) {
            (0..14, _) => Self::Create(name, value),
            (14..24, _) => Self::Delete(name),
            (24..44, _) => Self::Patch(name, ObjectPart::Label, value),
            (44..50, _) => Self::Patch(name, ObjectPart::Status, value),
            (50..54, _) => Self::DryRun(name),
            (54..68, _) => Self::Get(name, Freshness::Latest),
            (68..74, _) => Self::Get(name, Freshness::Local),
            (74..78, _) => Self::List(Freshness::Local),
            (78..80, _) => Self::Grant,
            (80..82, _) => Self::Revoke,
            (82..86, _) => Self::ListAsReader,
            (86..88, Some(after)) => Self::Watch { after },
            _ => Self::List(Freshness::Latest),
        }
    }

    pub fn request(&self) -> ApiRequest {
        let objects = format!("/apis/{GROUP}/v1/namespaces/{NAMESPACE}/ingresses");
        let bindings = format!("/apis/{RBAC_GROUP}/v1/namespaces/{NAMESPACE}/rolebindings");
        let query = |freshness: &Freshness| match freshness {
            Freshness::Latest => "",
            Freshness::Local => "?resourceVersion=0",
        };
        let label = |value: &str| json!({"metadata": {"labels": {VALUE_LABEL: value}}});
        let (method, path, body) = match self {
            Self::Create(name, value) => {
                let mut object = label(value);
                object["metadata"]["name"] = json!(name);
                object["spec"] =
                    json!({"defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}});
                (Method::POST, objects, Some(object))
            }
            Self::Delete(name) => (Method::DELETE, format!("{objects}/{name}"), None),
            Self::Patch(name, ObjectPart::Label, value) => {
                (Method::PATCH, format!("{objects}/{name}"), Some(label(value)))
            }
            Self::Patch(name, ObjectPart::Status, value) => {
                let status =
                    json!({"status": {"loadBalancer": {"ingress": [{"hostname": value}]}}});
                (Method::PATCH, format!("{objects}/{name}/status"), Some(status))
            }
            Self::DryRun(name) => {
                (Method::PATCH, format!("{objects}/{name}?dryRun=All"), Some(label(DRY_RUN_VALUE)))
            }
            Self::Get(name, freshness) => {
                (Method::GET, format!("{objects}/{name}{}", query(freshness)), None)
            }
            Self::List(freshness) => (Method::GET, format!("{objects}{}", query(freshness)), None),
            Self::ListAsReader => {
                (Method::GET, format!("{objects}{}", query(&Freshness::Local)), None)
            }
            Self::Watch { after } => (
                Method::GET,
                format!("{objects}?watch=1&timeoutSeconds=1&resourceVersion={after}"),
                None,
            ),
            Self::Grant => {
                let binding = json!({
                    "metadata": {"name": READER},
                    "roleRef": {"apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": "cluster-admin"},
                    "subjects": [{"kind": "User", "name": READER}],
                });
                (Method::POST, bindings, Some(binding))
            }
            Self::Revoke => (Method::DELETE, format!("{bindings}/{READER}"), None),
        };
        let user =
            if *self == Self::ListAsReader { SimUser::Named(READER) } else { SimUser::Admin };
        ApiRequest { user, method, path, body }
    }

    /// Returns what the response implies. A response that reports an unavailable cluster implies nothing.
    pub fn claims(&self, response: &SimApiResponse) -> Vec<Claim> {
        use Freshness::{Latest, Local};
        let claims = |freshness, facts: Vec<Fact>| {
            facts.into_iter().map(|fact| Claim { freshness, fact }).collect()
        };
        let version = |name| Fact::Version(object_key(name), resource_version(&response.body));
        let value = |name, part, value: &str| Fact::Value(object_key(name), part, value.to_owned());
        let binding =
            Key::new(RBAC_GROUP, "rolebindings", NAMESPACE, READER).expect("the key is valid");
        let is_duplicate = response.body["reason"] == "AlreadyExists";
        match (self.clone(), response.code) {
            (Self::Create(name, it), 201) => {
                claims(Latest, vec![version(name), value(name, ObjectPart::Label, it)])
            }
            (Self::Create(name, _), 409) if is_duplicate => {
                claims(Latest, vec![Fact::Present(object_key(name))])
            }
            (Self::Delete(name), 200) => claims(
                Latest,
                vec![Fact::Present(object_key(name)), Fact::Absent(object_key(name))],
            ),
            (Self::Patch(name, part, it), 200) => {
                claims(Latest, vec![version(name), value(name, part, it)])
            }
            (Self::DryRun(name), 200) => claims(Latest, vec![version(name)]),
            (Self::Delete(name) | Self::Patch(name, ..) | Self::DryRun(name), 404) => {
                claims(Latest, vec![Fact::Absent(object_key(name))])
            }
            (Self::Get(name, freshness), 200) => claims(freshness, vec![version(name)]),
            (Self::Get(name, freshness), 404) => {
                claims(freshness, vec![Fact::Absent(object_key(name))])
            }
            (Self::List(freshness), 200) => claims(freshness, vec![list_fact(&response.body)]),
            (Self::Watch { after }, 200) => claims(Local, vec![watch_fact(after, &response.body)]),
            (Self::Grant, 201) => claims(Latest, vec![Fact::Present(binding)]),
            (Self::Revoke, 200 | 404) => claims(Latest, vec![Fact::Absent(binding)]),
            (Self::ListAsReader, 200) => {
                claims(Local, vec![Fact::Present(binding), list_fact(&response.body)])
            }
            (Self::ListAsReader, 403) => claims(Local, vec![Fact::Absent(binding)]),
            _ => Vec::new(),
        }
    }
}

fn object_key(name: &str) -> Key {
    Key::new(GROUP, "ingresses", NAMESPACE, name).expect("the API returns valid names")
}

fn object_prefix() -> String {
    format!("{}{NAMESPACE}/", Key::resource_prefix(GROUP, "ingresses"))
}

/// A missing version becomes 0, which no object has, so the oracle reports it.
pub(super) fn resource_version(object: &Value) -> Revision {
    Revision(
        object["metadata"]["resourceVersion"].as_str().and_then(|it| it.parse().ok()).unwrap_or(0),
    )
}

fn list_fact(list: &Value) -> Fact {
    let item = |it: &Value| {
        (object_key(it["metadata"]["name"].as_str().unwrap_or_default()), resource_version(it))
    };
    let items = list["items"].as_array().into_iter().flatten().map(item).collect();
    Fact::List { prefix: object_prefix(), revision: resource_version(list), items }
}

/// The body is one event, or the text of none or several.
fn watch_fact(after: Revision, body: &Value) -> Fact {
    let events: Vec<Value> = match body.as_str() {
        Some(text) => text.lines().filter_map(|it| serde_json::from_str(it).ok()).collect(),
        None => vec![body.clone()],
    };
    let changes = events.iter().take_while(|it| it["type"] != "ERROR");
    let revisions = changes.map(|it| resource_version(&it["object"])).collect();
    Fact::Changes { prefix: object_prefix(), after, revisions }
}
