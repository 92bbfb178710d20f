//! The settings of a k3s server: its configuration files, and the arguments that it recorded on its Node.
//!
//! k3s' install script puts flags into the service's command line, so the files alone are often incomplete.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_text::config_file::{ConfigFile, DocumentEntry, EntryValue};

use crate::inventory::{Inventory, ObjectId};
use crate::k3s_config::{Translation, Verdict};
use crate::plan::Outcome;
use crate::settings::{self, ClusterSettings};

pub(super) const ARGS_ANNOTATION: &str = "k3s.io/node-args";
const ENV_ANNOTATION: &str = "k3s.io/node-env";
/// What k3s records instead of a secret.
const REDACTED: &str = "********";
/// k3s' flags that can be repeated, besides those for its components' arguments.
const LIST_FLAGS: &str = "cluster-cidr cluster-dns disable node-external-ip node-ip node-label \
    node-taint service-cidr tls-san";
/// The settings that also hold if kactor runs on another machine than k3s.
const CLUSTER_WIDE: &str = "api-audiences cluster-dns cluster-domain disable enable-admission-plugins pod-cidr \
    service-account-issuer service-cidr service-node-port-range tls-san";

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|it| it == name)
}

fn node_args(node: &Value) -> Vec<String> {
    let text = meta::annotation(node, ARGS_ANNOTATION).unwrap_or_default();
    serde_json::from_str(text).unwrap_or_default()
}

pub(super) fn is_agent(node: &Value) -> bool {
    node_args(node).first().is_some_and(|it| it == "agent")
}

/// Returns the Node of the server that ran last. A server that was renamed leaves its old Node behind.
pub(super) fn server_node(inventory: &Inventory) -> Option<Value> {
    let nodes = inventory.ids("", "nodes").into_iter().filter_map(|it| inventory.get(&it));
    let servers = nodes.filter(|it| node_args(it).first().is_some_and(|it| it == "server"));
    servers.max_by_key(|node| {
        let id =
            ObjectId::new("coordination.k8s.io", "leases", "kube-node-lease", meta::name(node));
        inventory.get(&id).map(|it| json::text(&it, "spec.renewTime").to_owned())
    })
}

/// Whether the server last ran with `--datastore-endpoint`.
pub(super) fn records_external_datastore(node: &Value) -> bool {
    node_args(node).iter().any(|it| it == "--datastore-endpoint")
        || meta::annotation(node, ENV_ANNOTATION)
            .is_some_and(|it| it.contains("K3S_DATASTORE_ENDPOINT"))
}

pub(super) fn names_external_datastore(files: &[ConfigFile]) -> bool {
    let mut entries = files.iter().flat_map(|it| &it.entries);
    entries.rfind(|it| it.key == "datastore-endpoint").is_some_and(
        |entry| matches!(&entry.value, EntryValue::Scalar(endpoint) if !endpoint.is_empty()),
    )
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
        let is_list = is_component_arg || is_listed(LIST_FLAGS, key);
        values.retain(|it| is_list && it.0 != value);
        values.push((value, 0));
    }
    let entries = flags.into_iter().map(|(key, values)| DocumentEntry {
        key,
        line: 0,
        value: EntryValue::List(values),
    });
    ConfigFile::from_command_line(entries.collect())
}

/// Translates the files into settings, and reports what is left out.
pub(super) fn apply(
    files: &[ConfigFile],
    is_same_host: bool,
    inventory: &mut Inventory,
    settings: &mut ClusterSettings,
) {
    let translation = Translation::of_k3s_files(files);
    for answer in &translation.answers {
        let item = answer.item.as_ref().map(|it| format!(" {it}")).unwrap_or_default();
        let subject = format!("k3s setting {}{item} ({})", answer.key, answer.location);
        match &answer.verdict {
            Verdict::Refused(advice) => {
                inventory.report(
                    Outcome::WillNotWork,
                    &subject,
                    &format!("not supported; {advice}"),
                );
            }
            Verdict::NotNeeded(reason) => {
                inventory.report(Outcome::Dropped, &subject, &format!("not needed: {reason}"));
            }
            Verdict::Unchanged { .. } | Verdict::Translated(_) => {}
        }
    }
    for (flag, value) in translation.settings() {
        if !is_same_host && !is_listed(CLUSTER_WIDE, flag) {
            let reason = "a setting of k3s' own machine; pass it to `kactor up` if it applies here";
            let is_credential = flag.ends_with("-key") || flag.ends_with("token");
            let shown = if is_credential { "<redacted>" } else { value.as_str() };
            inventory.report(Outcome::Note, &format!("--{flag} {shown}"), reason);
        } else if flag == settings::DISABLE || flag == "service-account-issuer" {
            value.split(',').for_each(|it| settings.add(flag, it));
        } else {
            settings.set_default(flag, &value);
        }
    }
    apply_default_cidrs(inventory, settings);
}

/// k3s' default ranges are not kactor's. They are used only if the objects agree with them.
fn apply_default_cidrs(inventory: &Inventory, settings: &mut ClusterSettings) {
    let api_service = inventory.get(&ObjectId::new("", "services", "default", "kubernetes"));
    let has_service_cidr = !inventory.ids("networking.k8s.io", "servicecidrs").is_empty();
    if !has_service_cidr
        && api_service.is_some_and(|it| json::text(&it, "spec.clusterIP") == "10.43.0.1")
    {
        settings.set_default(settings::SERVICE_CIDR, "10.43.0.0/16");
    }
    let mut nodes = inventory.ids("", "nodes").into_iter().filter_map(|it| inventory.get(&it));
    if nodes.any(|it| json::text(&it, "spec.podCIDR").starts_with("10.42.")) {
        settings.set_default(settings::POD_CIDR, "10.42.0.0/16");
    }
}
