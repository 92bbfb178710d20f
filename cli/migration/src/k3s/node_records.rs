//! The arguments and environment variables that k3s records on each Node when it starts.
//!
//! k3s' install script puts flags into the service's command line, so its configuration files alone are often
//! incomplete. The records also show the settings of the other machines.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_text::config_file::{ConfigFile, DocumentEntry, EntryValue};

use crate::inventory::{Inventory, ObjectId};

pub(super) const ARGS_ANNOTATION: &str = "k3s.io/node-args";
const ENV_ANNOTATION: &str = "k3s.io/node-env";
const ETCD_NAME_ANNOTATION: &str = "etcd.k3s.cattle.io/node-name";
/// What k3s records instead of a secret.
const REDACTED: &str = "********";
/// k3s' flags that can be repeated, besides those for its components' arguments.
const LIST_FLAGS: &str = "cluster-cidr cluster-dns disable node-external-ip node-ip node-label \
    node-taint service-cidr tls-san";
/// The environment variables that stand for a flag.
const VARIABLES: [(&str, &str); 5] = [
    ("K3S_KUBECONFIG_GROUP", "write-kubeconfig-group"),
    ("K3S_KUBECONFIG_MODE", "write-kubeconfig-mode"),
    ("K3S_KUBECONFIG_OUTPUT", "write-kubeconfig"),
    ("K3S_RESOLV_CONF", "resolv-conf"),
    ("K3S_SELINUX", "selinux"),
];

fn node_args(node: &Value) -> Vec<String> {
    let text = meta::annotation(node, ARGS_ANNOTATION).unwrap_or_default();
    serde_json::from_str(text).unwrap_or_default()
}

fn node_env(node: &Value) -> BTreeMap<String, String> {
    let text = meta::annotation(node, ENV_ANNOTATION).unwrap_or_default();
    serde_json::from_str(text).unwrap_or_default()
}

pub(super) fn is_server(node: &Value) -> bool {
    node_args(node).first().is_some_and(|it| it == "server")
}

/// An agent can write any arguments on its own Node, but not these labels.
pub(super) fn has_server_label(node: &Value) -> bool {
    let mut roles = ["control-plane", "master", "etcd"].into_iter();
    roles.any(|it| meta::label(node, &format!("node-role.kubernetes.io/{it}")).is_some())
}

pub(super) fn servers(inventory: &Inventory) -> Vec<Value> {
    let nodes = inventory.ids("", "nodes").into_iter().filter_map(|it| inventory.get(&it));
    nodes.filter(is_server).collect()
}

/// Returns the Node of the server that ran last. A server that was renamed leaves its old Node behind.
pub(super) fn last_server(inventory: &Inventory) -> Option<Value> {
    servers(inventory).into_iter().max_by_key(|node| {
        let id =
            ObjectId::new("coordination.k8s.io", "leases", "kube-node-lease", meta::name(node));
        let renewed = inventory.get(&id).map(|it| json::text(&it, "spec.renewTime").to_owned());
        (has_server_label(node), renewed)
    })
}

pub(super) fn server_named(inventory: &Inventory, name: &str) -> Option<Value> {
    inventory.get(&ObjectId::new("", "nodes", "", name)).filter(is_server)
}

/// k3s names a member after its Node, with a random suffix.
pub(super) fn server_of_etcd_member(inventory: &Inventory, member: &str) -> Option<Value> {
    let mut servers = servers(inventory).into_iter();
    let annotated = servers.find(|it| meta::annotation(it, ETCD_NAME_ANNOTATION) == Some(member));
    annotated.or_else(|| server_named(inventory, member.rsplit_once('-')?.0))
}

/// Whether the server last ran with `--datastore-endpoint`.
pub(super) fn records_external_datastore(node: &Value) -> bool {
    node_args(node).iter().any(|it| it == "--datastore-endpoint")
        || node_env(node).contains_key("K3S_DATASTORE_ENDPOINT")
}

/// Returns the recorded arguments as a last configuration file. They include the files' values at that time.
pub(super) fn recorded_config(node: &Value) -> ConfigFile {
    let mut flags: BTreeMap<String, Vec<(String, usize)>> = BTreeMap::new();
    let mut args = node_args(node).into_iter().skip(1).peekable();
    while let Some(arg) = args.next() {
        let key = arg.trim_start_matches('-');
        let is_component_arg = key.ends_with("-arg");
        let value = args.next_if(|it| is_component_arg || !it.starts_with('-'));
        let mut value = value.unwrap_or_else(|| "true".to_owned());
        // k3s splits every argument that starts with `--` at its `=`, also one that is a value.
        if value.starts_with("--")
            && let Some(rest) = args.next_if(|it| !it.starts_with('-'))
        {
            value = format!("{value}={rest}");
        }
        if value == REDACTED || !arg.starts_with('-') || matches!(key, "config" | "c") {
            continue;
        }
        let values = flags.entry(key.to_owned()).or_default();
        let is_list = is_component_arg || LIST_FLAGS.split(' ').any(|it| it == key);
        values.retain(|it| is_list && it.0 != value);
        values.push((value, 0));
    }
    let mut variables = node_env(node);
    for (variable, key) in VARIABLES {
        if let Some(value) = variables.remove(variable) {
            flags.entry(key.to_owned()).or_insert_with(|| vec![(value, 0)]);
        }
    }
    let entries = flags.into_iter().map(|(key, values)| DocumentEntry {
        key,
        line: 0,
        value: EntryValue::List(values),
    });
    ConfigFile::from_command_line(entries.collect())
}
