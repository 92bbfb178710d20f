//! Turns the settings of k3s' machines into those of kactor, and reports what is left out.

use kactor_api::OptionalPlugin;
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_text::config_file::{ConfigFile, EntryValue};

use super::{node_address, node_records};
use crate::inventory::{Inventory, ObjectId};
use crate::k3s_config::{Answer, Translation, Verdict};
use crate::plan::{Machine, Outcome};
use crate::settings::{self, ADMISSION_PLUGINS, ClusterSettings, NODE_NAME, is_cluster_wide};

/// k3s' own flags that protect something if they are refused.
const PROTECTING_KEYS: &str = "default-runtime flannel-backend flannel-conf flannel-iface rootless selinux vpn-auth \
    vpn-auth-file";
/// The refused arguments whose loss weakens nothing. Any other may be a protection, also one that kactor does not know.
const HARMLESS_ARGUMENTS: [(&str, &str); 3] = [
    (
        "kube-apiserver-arg",
        "advertise-address audit-log-format audit-log-maxbackup audit-log-maxsize disable-admission-plugins \
         feature-gates logging-format max-mutating-requests-inflight max-requests-inflight runtime-config secure-port",
    ),
    (
        "kubelet-arg",
        "anonymous-auth authentication-token-webhook authorization-mode feature-gates kube-reserved logging-format \
         port read-only-port",
    ),
    ("kube-proxy-arg", "feature-gates logging-format"),
];
/// The import and the join commands settle these.
const SETTLED_KEYS: &str = "server with-node-id";

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|it| it == name)
}

pub(super) fn names_external_datastore(files: &[ConfigFile]) -> bool {
    let mut entries = files.iter().flat_map(|it| &it.entries);
    entries.rfind(|it| it.key == "datastore-endpoint").is_some_and(
        |entry| matches!(&entry.value, EntryValue::Scalar(endpoint) if !endpoint.is_empty()),
    )
}

/// Returns the name by which the user accepts the loss of a refused setting, if it is a protection.
fn protection_name(answer: &Answer) -> Option<&str> {
    let Some(item) = &answer.item else {
        return is_listed(PROTECTING_KEYS, &answer.key).then_some(answer.key.as_str());
    };
    let harmless = HARMLESS_ARGUMENTS.iter().find(|it| it.0 == answer.key)?.1;
    (!is_listed(harmless, item)).then_some(item.as_str())
}

/// Reports the refused settings. `node` is set for another machine, whose unneeded settings are not listed.
pub(super) fn report_answers(
    translation: &Translation,
    node: Option<&str>,
    inventory: &mut Inventory,
) {
    for answer in translation.answers.iter().filter(|it| !is_listed(SETTLED_KEYS, &it.key)) {
        let item = answer.item.as_ref().map(|it| format!(" {it}")).unwrap_or_default();
        let location = node.map_or(answer.location.clone(), |it| format!("node {it}"));
        let subject = format!("k3s setting {}{item} ({location})", answer.key);
        match &answer.verdict {
            Verdict::Refused(advice) => {
                let reason = format!("not supported; {advice}");
                match protection_name(answer) {
                    Some(name) => inventory.lose_protection(name, &subject, &reason),
                    None => inventory.report(Outcome::WillNotWork, &subject, &reason),
                }
            }
            Verdict::NotNeeded(reason) if node.is_none() => {
                inventory.report(Outcome::Dropped, &subject, &format!("not needed: {reason}"));
            }
            _ => {}
        }
    }
}

/// Takes the settings of the server that is imported. Those of its machine apply only on that machine.
pub(super) fn apply(
    translation: &Translation,
    is_same_host: bool,
    inventory: &mut Inventory,
    settings: &mut ClusterSettings,
) {
    report_answers(translation, None, inventory);
    for (flag, value) in translation.settings() {
        if !is_same_host && !is_cluster_wide(flag) {
            let reason = "a setting of k3s' own machine; pass it to `kactor up` if it applies here";
            let shown = if settings::is_credential(flag) { "<redacted>" } else { value.as_str() };
            inventory.report(Outcome::Note, &format!("--{flag} {shown}"), reason);
        } else if flag == ADMISSION_PLUGINS {
            add_admission_plugins(&value, inventory, settings);
        } else if flag == settings::DISABLE || flag == "service-account-issuer" {
            value.split(',').for_each(|it| settings.add(flag, it));
        } else {
            settings.set_default(flag, &value);
        }
    }
    apply_default_cidrs(inventory, settings);
}

fn add_admission_plugins(names: &str, inventory: &mut Inventory, settings: &mut ClusterSettings) {
    let (known, unknown): (Vec<&str>, Vec<&str>) =
        names.split(',').map(str::trim).partition(|it| OptionalPlugin::parse(it).is_ok());
    if !known.is_empty() {
        settings.set_default(ADMISSION_PLUGINS, &known.join(","));
    }
    unknown.iter().for_each(|it| inventory.lose_admission_plugin(it));
}

/// Adds every machine but `own` to the plan, with the settings that its join command needs.
pub(super) fn add_other_machines(
    own: Option<&Value>,
    inventory: &mut Inventory,
    cluster: &ClusterSettings,
) {
    for (id, node) in inventory.objects("", "nodes") {
        if own.is_some_and(|it| meta::name(it) == id.name) {
            continue;
        }
        let files = vec![node_records::recorded_config(&node)];
        // That machine checks the address before it joins.
        let translation = node_address::translate(files, &node, |_| true, inventory);
        report_answers(&translation, Some(&id.name), inventory);
        let mut own_settings = ClusterSettings::default();
        for (flag, value) in translation.settings() {
            if !is_cluster_wide(flag) {
                // The plan is printed.
                if !settings::is_credential(flag) {
                    own_settings.set(flag, &value);
                }
            } else if settings::is_protection(flag) {
                compare_protection((flag, &value), &id.name, inventory, cluster);
            }
        }
        own_settings.set(NODE_NAME, &id.name);
        let reason = "k3s cannot connect to kactor; stop it on that machine, and run the machine's join command";
        inventory.report(Outcome::WillNotWork, &id.to_string(), reason);
        inventory.machines.push(Machine {
            is_server: node_records::is_server(&node) && node_records::has_server_label(&node),
            address: node_address::internal_ips(&node).next(),
            node: id.name,
            settings: own_settings,
        });
    }
}

/// Any other value may be the stricter one.
fn compare_protection(
    (flag, value): (&str, &str),
    node: &str,
    inventory: &mut Inventory,
    cluster: &ClusterSettings,
) {
    let kept = cluster.values(flag).join(",");
    let reason = "the imported server lacks it or has another value, and all control hosts get that server's \
        settings; set it on each of them";
    if flag == ADMISSION_PLUGINS {
        for name in
            value.split(',').map(str::trim).filter(|name| !kept.split(',').any(|it| it == *name))
        {
            match OptionalPlugin::parse(name) {
                Ok(_) => inventory.lose_protection(
                    name,
                    &format!("--{flag} {name} (node {node})"),
                    reason,
                ),
                Err(_) => inventory.lose_admission_plugin(name),
            }
        }
    } else if kept != value {
        inventory.lose_protection(flag, &format!("--{flag} (node {node})"), reason);
    }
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
