//! Lists the hosts and paths of all Ingresses and Gateway API routes in one form.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::{json, meta};

use super::gateways::{self, attachments, namespace_of, or_null};
use super::state::ClusterObjects;

pub(super) const INGRESSES: &str = "/networking.k8s.io/ingresses/";

pub(super) struct Route<'a> {
    pub object: &'a Value,
    /// Empty for every host.
    pub host: &'a str,
    pub path: &'a str,
    pub is_exact: bool,
    /// The namespace and name.
    pub service: (&'a str, &'a str),
    pub port: &'a Value,
}

pub(super) fn all_routes(state: &ClusterObjects) -> Vec<Route<'_>> {
    let mut routes = Vec::new();
    for object in state.list(INGRESSES, "") {
        let mut backends = vec![("", &Value::Null, &object["spec"]["defaultBackend"])];
        for rule in json::list(object, "spec.rules") {
            let paths = json::list(rule, "http.paths").iter();
            backends.extend(paths.map(|it| (json::text(rule, "host"), it, &it["backend"])));
        }
        for (host, entry, backend) in backends {
            let Some(name) = json::opt_text(backend, "service.name") else { continue };
            let port = json::find(backend, "service.port.name");
            routes.push(Route {
                object,
                host,
                path: json::opt_text(entry, "path").unwrap_or("/"),
                is_exact: entry["pathType"] == "Exact",
                service: (meta::namespace(object), name),
                port: port.unwrap_or(json::get(backend, "service.port.number")),
            });
        }
    }
    for object in gateways::routes(state) {
        add_gateway_routes(state, object, &mut routes);
    }
    routes
}

fn add_gateway_routes<'a>(
    state: &'a ClusterObjects,
    object: &'a Value,
    routes: &mut Vec<Route<'a>>,
) {
    let hosts = BTreeSet::from_iter(attachments(state, object).into_iter().map(|it| it.0));
    for rule in json::list(object, "spec.rules") {
        let backends = json::list(rule, "backendRefs").iter();
        for backend in backends.filter(|it| it["weight"] != 0 && json::text(it, "group").is_empty())
        {
            for host in &hosts {
                routes.extend(or_null(json::list(rule, "matches")).iter().map(|it| Route {
                    object,
                    host,
                    path: json::opt_text(it, "path.value").unwrap_or("/"),
                    is_exact: it["path"]["type"] == "Exact",
                    service: (namespace_of(backend, object), json::text(backend, "name")),
                    port: &backend["port"],
                }));
            }
        }
    }
}
