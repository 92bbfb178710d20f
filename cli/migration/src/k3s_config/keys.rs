//! The flags of `k3s server` and `k3s agent` (k3s' pkg/cli/cmds), which are also the keys of its configuration file.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use kactor_api::ServiceRange;
use kactor_cluster::token::Token;
use kactor_data_dir::DataDir;
use kactor_model::components::BuiltInComponent;
use kactor_text::text_file;

use super::component_args;
use super::rule::Rule::{Alias, Custom, NotNeeded, Only, Refused, Rename, Same, Set, Shared};
use super::rule::{self, KeyContext, RuleTable, Verdict, parse_bool};

/// The flags that take no value and that kactor does not have.
const SWITCHES: &str = "alsologtostderr cluster-init cluster-reset debug disable-agent disable-apiserver \
    disable-apiserver-lb disable-cloud-controller disable-controller-manager disable-etcd disable-helm-controller \
    disable-kube-proxy disable-network-policy disable-scheduler disable-selinux docker enable-pprof \
    etcd-expose-metrics etcd-snapshot-compress flannel-external-ip flannel-ipv6-masq no-flannel nonroot-devices \
    prefer-bundled-bin protect-kernel-defaults rootless secrets-encryption selinux supervisor-metrics \
    tls-san-security with-node-id";
const NEW_TOKEN: &str = "use the token that `kactor token create` prints on a control host";
const TOKENS_ON_DEMAND: &str = "`kactor token create` makes join tokens";

pub(super) const KEYS: RuleTable = &[
    (
        "tls-san service-cidr service-node-port-range cluster-domain node-name node-label node-taint node-ip \
         node-external-ip resolv-conf embedded-registry disable-default-registry-endpoint \
         image-credential-provider-bin-dir image-credential-provider-config",
        Same,
    ),
    ("cluster-cidr", Alias("pod-cidr")),
    ("private-registry", Alias("registries")),
    ("write-kubeconfig", Alias("kubeconfig")),
    ("write-kubeconfig-mode", Alias("kubeconfig-mode")),
    ("write-kubeconfig-group", Alias("kubeconfig-group")),
    ("default-local-storage-path", Rename("local-volume-dir")),
    ("data-dir", Shared(data_dir)),
    ("disable", Shared(disable)),
    ("cluster-dns", Shared(cluster_dns)),
    // Logging
    ("debug", Set("verbose", "true")),
    ("v vmodule", NotNeeded("`verbose: true` or KACTOR_LOG sets the log level")),
    ("log alsologtostderr", NotNeeded("kactor logs to standard error, which systemd keeps")),
    ("enable-pprof", NotNeeded("kactor has no Go profiler")),
    ("supervisor-metrics etcd-expose-metrics", NotNeeded("the API serves all metrics at /metrics")),
    // Listeners
    ("bind-address https-listen-port", Custom(listen)),
    ("advertise-address", Custom(advertise_address)),
    ("advertise-port", Custom(advertise_port)),
    (
        "tls-san-security",
        NotNeeded("kactor never adds a name that a client asks for; list names in `tls-san`"),
    ),
    (
        "supervisor-port apiserver-port apiserver-bind-address lb-server-port disable-apiserver-lb",
        NotNeeded("kactor has no supervisor, and a worker finds the control hosts itself"),
    ),
    (
        "egress-selector-mode",
        NotNeeded("control hosts reach nodes over the connections between hosts"),
    ),
    // Joining
    ("server", Refused("use `join: HOST:PORT` with the address of a kactor control host")),
    ("token", Shared(token)),
    ("token-file", Shared(token_file)),
    ("agent-token agent-token-file cluster-secret", NotNeeded(TOKENS_ON_DEMAND)),
    ("cluster-init", NotNeeded("every kactor cluster can take further control hosts")),
    ("cluster-reset", Refused("use `kactor recover`")),
    ("cluster-reset-restore-path", Refused("use `kactor snapshot restore`")),
    // The store
    (
        "datastore-endpoint datastore-cafile datastore-certfile datastore-keyfile",
        Refused(
            "kactor has its own store; copy the cluster with `kactor import --from-kubeconfig`",
        ),
    ),
    ("secrets-encryption secrets-encryption-provider", NotNeeded("kactor always encrypts Secrets")),
    ("etcd-disable-snapshots", Alias("disable-snapshots")),
    ("etcd-snapshot-schedule-cron", Alias("snapshot-schedule")),
    ("etcd-snapshot-dir", Alias("snapshot-dir")),
    ("etcd-snapshot-retention", Shared(snapshot_retention)),
    ("etcd-snapshot-name", NotNeeded("a snapshot is named after its host and time")),
    ("etcd-snapshot-compress", NotNeeded("kactor has one format for snapshots")),
    ("etcd-snapshot-reconcile-interval", NotNeeded("snapshots are listed on request")),
    ("etcd-s3", Alias("s3")),
    ("etcd-s3-access-key", Alias("s3-access-key")),
    ("etcd-s3-bucket", Alias("s3-bucket")),
    ("etcd-s3-bucket-lookup-type", Alias("s3-bucket-lookup-type")),
    ("etcd-s3-endpoint", Alias("s3-endpoint")),
    ("etcd-s3-endpoint-ca", Alias("s3-endpoint-ca")),
    ("etcd-s3-folder", Alias("s3-folder")),
    ("etcd-s3-insecure", Alias("s3-insecure")),
    ("etcd-s3-region", Alias("s3-region")),
    ("etcd-s3-retention", Alias("s3-retention")),
    ("etcd-s3-secret-key", Alias("s3-secret-key")),
    ("etcd-s3-session-token", Alias("s3-session-token")),
    ("etcd-s3-skip-ssl-verify", Alias("s3-skip-ssl-verify")),
    ("etcd-s3-timeout", Alias("s3-timeout")),
    ("etcd-s3-proxy", Refused("set HTTPS_PROXY in kactor's environment")),
    ("etcd-s3-config-secret", Refused("use the `s3-…` keys and `s3-credentials-file`")),
    // The network
    ("flannel-backend", Custom(flannel_backend)),
    ("no-flannel", Set("network", "cni")),
    ("flannel-iface", Custom(flannel_interface)),
    ("flannel-ipv6-masq", NotNeeded("kactor masquerades both IP families")),
    (
        "flannel-external-ip",
        Refused("pod traffic uses --node-ip; set it to an address that other hosts reach"),
    ),
    ("flannel-conf flannel-cni-conf", Refused("install Flannel yourself and use `network: cni`")),
    (
        "vpn-auth vpn-auth-file",
        Refused("connect the host to the VPN first, and set --node-ip to its address there"),
    ),
    ("servicelb-namespace", NotNeeded("kactor's load balancer has no pods")),
    ("node-internal-dns node-external-dns", NotNeeded("kactor reaches its nodes by address")),
    // Components
    ("disable-kube-proxy", Set("disable", "service-proxy")),
    ("disable-network-policy", Set("disable", "network-policy")),
    ("disable-agent", Set("runtime", "none")),
    ("no-deploy", Refused("use `disable`")),
    (
        "disable-cloud-controller",
        NotNeeded("kactor has none; to run your own, set `cloud-provider: external`"),
    ),
    ("disable-helm-controller helm-job-image", NotNeeded("kactor has no Helm controller")),
    (
        "disable-scheduler",
        Refused("use `scheduler-config` with a profile that is not named default-scheduler"),
    ),
    (
        "disable-apiserver disable-controller-manager disable-etcd",
        Refused("a control host runs the whole control plane; join the other hosts as workers"),
    ),
    // The node
    ("with-node-id", Refused("set `node-name` to the Node's full name")),
    ("docker", Set("runtime", "docker")),
    ("container-runtime-endpoint", Custom(runtime_endpoint)),
    ("image-service-endpoint", Refused("kactor uses `cri-endpoint` for images too")),
    (
        "default-runtime",
        Only("runc", "use `runtime: cri` with a containerd that has this default runtime"),
    ),
    (
        "snapshotter",
        Only("overlayfs", "use `runtime: cri` with a containerd that has this snapshotter"),
    ),
    ("nonroot-devices", Refused("use `runtime: cri` with a containerd that has this setting")),
    (
        "selinux",
        Refused(
            "the embedded runtime does not label containers; use `runtime: cri` with SELinux on",
        ),
    ),
    ("disable-selinux", NotNeeded("the embedded runtime does not use SELinux")),
    ("pause-image system-default-registry", NotNeeded("kactor pulls no images of its own")),
    ("airgap-extra-registry", Refused("import the images under the names that pods use")),
    (
        "protect-kernel-defaults",
        NotNeeded("kactor neither sets nor checks the kubelet's kernel tunables"),
    ),
    ("prefer-bundled-bin", NotNeeded("kactor bundles no programs")),
    ("rootless", Refused("containers need root; `runtime: none` runs a control plane without it")),
];

/// Whether k3s has this flag.
pub fn is_key(key: &str) -> bool {
    rule::find(KEYS, key).is_some() || component_args::table(key).is_some()
}

/// Whether this is a flag of k3s that takes no value and that kactor does not have.
pub fn is_switch(key: &str) -> bool {
    SWITCHES.split(' ').any(|it| it == key)
}

pub(super) fn is_only_in_k3s(key: &str) -> bool {
    is_key(key) && !matches!(rule::find(KEYS, key), Some((_, Same | Alias(_) | Shared(_))))
}

/// Whether each value of the key gets its own answer.
pub(super) fn has_items(key: &str) -> bool {
    key == "disable" || component_args::table(key).is_some()
}

/// k3s also accepts the short name of a flag as a key.
pub(super) fn long_name(key: &str) -> &str {
    match key {
        "d" => "data-dir",
        "i" => "node-ip",
        "o" => "write-kubeconfig",
        "s" => "server",
        "t" => "token",
        _ => key,
    }
}

/// Returns the item that the answer is about, and the verdict. `None` leaves the value to kactor's own flags.
pub(super) fn answer(
    key: &str,
    value: &str,
    context: &KeyContext<'_>,
) -> Option<(Option<String>, Verdict)> {
    if value.is_empty() {
        let is_answered = context.is_import || is_only_in_k3s(key);
        return is_answered.then_some((None, Verdict::NotNeeded("it has no value")));
    }
    if let Some(table) = component_args::table(key) {
        let (name, verdict) = component_args::answer(table, value, context);
        return Some((Some(name.to_owned()), verdict));
    }
    let Some((name, rule)) = rule::find(KEYS, key) else {
        let verdict = Verdict::Refused("kactor does not know this key; check its spelling");
        return context.is_import.then_some((None, verdict));
    };
    let verdict = match is_switch(key).then(|| parse_bool(value)) {
        Some(None) => Verdict::Refused("it must be true or false"),
        Some(Some(false)) if !matches!(rule, NotNeeded(_)) => Verdict::NotNeeded("it is off"),
        _ => rule.apply(name, value, context),
    };
    let is_answered = context.is_import || !matches!(verdict, Verdict::Unchanged { .. });
    is_answered.then(|| ((key == "disable").then(|| value.to_owned()), verdict))
}

fn keep(name: &'static str, value: &str) -> Verdict {
    Verdict::Unchanged { name, value: value.to_owned() }
}

/// Whether kactor's own flag handles this value, if only to reject it.
pub(super) fn is_kactor_value_of_disable(value: &str) -> bool {
    translate_component(value).is_none()
}

fn translate_component(value: &str) -> Option<Verdict> {
    match value.parse::<BuiltInComponent>() {
        Ok(component) if component.name() == value => None,
        Ok(component) => Some(Verdict::set("disable", component.name())),
        Err(_) => ["runtimes", "ccm", "rolebindings", "helm-controller", "traefik-crd"]
            .contains(&value)
            .then_some(Verdict::NotNeeded("kactor does not install it")),
    }
}

fn disable(value: &str, context: &KeyContext<'_>) -> Verdict {
    match translate_component(value) {
        Some(verdict) => verdict,
        None if context.is_import && value.parse::<BuiltInComponent>().is_err() => {
            Verdict::NotNeeded("kactor does not apply k3s' directory of manifests")
        }
        None => keep("disable", value),
    }
}

/// The content decides, because an existing kactor cluster may be in a directory of any name.
fn holds_k3s_data(path: &Path) -> bool {
    ["server/tls", "agent/containerd"].iter().any(|it| path.join(it).is_dir())
        && !DataDir::find(Some(path)).is_ok_and(|it| it.is_owned_by_kactor())
}

fn data_dir(value: &str, context: &KeyContext<'_>) -> Verdict {
    if context.is_import {
        Verdict::NotNeeded("kactor has its own data directory")
    } else if holds_k3s_data(Path::new(value)) {
        Verdict::Refused(
            "kactor needs its own directory; copy the cluster with `kactor import --from-k3s`",
        )
    } else {
        keep("data-dir", value)
    }
}

fn joins(context: &KeyContext<'_>) -> bool {
    !context.is_import && context.value_of("server").or(context.value_of("join")).is_some()
}

fn token(value: &str, context: &KeyContext<'_>) -> Verdict {
    let is_from_k3s = context.is_k3s || value.starts_with("K10");
    if !is_from_k3s || value.parse::<Token>().is_ok() {
        keep("token", value)
    } else if joins(context) {
        Verdict::Refused(NEW_TOKEN)
    } else {
        Verdict::NotNeeded(TOKENS_ON_DEMAND)
    }
}

fn token_file(value: &str, context: &KeyContext<'_>) -> Verdict {
    // `--join` may be on the command line, so the token decides. Reading a pipe would consume it.
    let path = Path::new(value);
    let has_other_token = || {
        path.is_file() && text_file::read(path).is_ok_and(|it| it.trim().parse::<Token>().is_err())
    };
    if context.is_import || (context.is_k3s && !joins(context) && has_other_token()) {
        Verdict::NotNeeded(TOKENS_ON_DEMAND)
    } else {
        keep("token-file", value)
    }
}

fn snapshot_retention(value: &str, _: &KeyContext<'_>) -> Verdict {
    match value.parse::<i64>() {
        Ok(..=0) => Verdict::Refused(
            "k3s then keeps every snapshot; set `snapshot-retention` to at most 10000",
        ),
        _ => keep("snapshot-retention", value),
    }
}

/// In k3s this also moves the DNS server, whose address is fixed in kactor.
fn cluster_dns(value: &str, context: &KeyContext<'_>) -> Verdict {
    let first = value.split(',').next().unwrap_or_default();
    let services = context.value_of("service-cidr").or(context.is_k3s.then_some("10.43.0.0/16"));
    let services = services.and_then(|it| it.parse::<ServiceRange>().ok());
    let disabled = context.value_of("disable").unwrap_or_default();
    let is_replaced = disabled.split(',').any(|it| it.parse() == Ok(BuiltInComponent::Dns));
    let is_in_range = |(range, address): &(ServiceRange, IpAddr)| {
        context.is_k3s && !is_replaced && range.contains(*address)
    };
    match services.zip(first.parse::<IpAddr>().ok()).filter(is_in_range) {
        Some((range, address)) if address == range.dns() => {
            Verdict::NotNeeded("cluster DNS has the tenth address of the Service range")
        }
        Some(_) => Verdict::Refused(
            "the built-in DNS has the tenth address of the Service range; remove it, or run your own with \
             `disable: dns`",
        ),
        None if first == value => keep("cluster-dns", value),
        None => Verdict::set("cluster-dns", first),
    }
}

fn listen(_: &str, context: &KeyContext<'_>) -> Verdict {
    let ip = context.value_of("bind-address").unwrap_or("0.0.0.0").parse::<IpAddr>();
    match (ip, context.value_of("https-listen-port").unwrap_or("6443").parse::<u16>()) {
        (Ok(ip), Ok(port)) => Verdict::set("listen", SocketAddr::new(ip, port).to_string()),
        _ => Verdict::Refused("the address or the port is invalid; use `listen: IP:PORT`"),
    }
}

pub(super) fn advertise_address(value: &str, context: &KeyContext<'_>) -> Verdict {
    let address =
        context.value_of("node-ip").or(context.value_of("bind-address")).unwrap_or_default();
    if address.split(',').any(|it| it == value) {
        return Verdict::NotNeeded("kactor advertises the node's address");
    }
    Verdict::Refused(
        "kactor advertises the node's address; use --node-ip if the host has this address, otherwise \
         --node-external-ip",
    )
}

fn advertise_port(value: &str, context: &KeyContext<'_>) -> Verdict {
    if value == "0" || value == context.value_of("https-listen-port").unwrap_or("6443") {
        return Verdict::NotNeeded("kactor advertises the port that it listens on");
    }
    Verdict::Refused("kactor advertises the port of `listen: IP:PORT`")
}

fn flannel_backend(value: &str, _: &KeyContext<'_>) -> Verdict {
    match value {
        "none" => Verdict::set("network", "cni"),
        "vxlan" | "host-gw" => Verdict::NotNeeded("kactor chooses between routes and VXLAN itself"),
        "wireguard-native" | "wireguard" | "ipsec" => Verdict::set("pod-encryption", "on"),
        _ => {
            Verdict::Refused("use `network: cni`, or `pod-encryption: on` for the built-in network")
        }
    }
}

/// The interface is often a VPN, and traffic must not move to another one unnoticed.
fn flannel_interface(_: &str, context: &KeyContext<'_>) -> Verdict {
    Verdict::Refused(match context.value_of("node-ip") {
        Some(_) => {
            "pod traffic uses --node-ip; check that it is this interface's address, then remove the key"
        }
        None => "set --node-ip to this interface's address, which pod traffic then uses",
    })
}

pub(super) fn runtime_endpoint(value: &str, context: &KeyContext<'_>) -> Verdict {
    if context.is_on("docker") {
        return Verdict::Refused("set DOCKER_HOST in kactor's environment");
    }
    if value.contains("/run/k3s/") {
        return Verdict::NotNeeded(
            "this containerd is part of k3s, and kactor has its own runtime",
        );
    }
    let endpoint =
        if value.starts_with('/') { format!("unix://{value}") } else { value.to_owned() };
    Verdict::Translated(vec![("runtime", "cri".to_owned()), ("cri-endpoint", endpoint)])
}
