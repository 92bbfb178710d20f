//! The arguments that k3s passes to Kubernetes' components, such as the items of `kubelet-arg`.
//!
//! An argument that is not listed is refused, because it may be a protection.

use super::keys::{advertise_address, runtime_endpoint};
use super::rule::Rule::{Custom, NotNeeded, Only, Refused, Rename, Same};
use super::rule::{self, KeyContext, RuleTable, Verdict};

const UNKNOWN: &str = "kactor has no such setting; remove it if you can do without it";
const FIXED: &str = "kactor uses Kubernetes' default, which cannot be changed; remove it";
const AUDIT_ROTATION: &str =
    "kactor keeps ten uncompressed audit logs of 100 MiB, whatever their age";
const NO_ENDPOINT: &str =
    "this component has no port of its own; the API serves its metrics at /metrics";

/// The keys, separated by spaces, and the rules for their arguments.
pub(super) const TABLES: [(&str, RuleTable); 7] = [
    ("kubelet-arg", KUBELET),
    ("kube-apiserver-arg", API_SERVER),
    ("kube-controller-manager-arg kube-controller-arg", CONTROLLER_MANAGER),
    ("kube-scheduler-arg", SCHEDULER),
    ("kube-proxy-arg", PROXY),
    ("etcd-arg", ETCD),
    ("kube-cloud-controller-manager-arg kube-cloud-controller-arg", CLOUD_CONTROLLER),
];

const COMMON: RuleTable = &[
    ("v vmodule", NotNeeded("`verbose: true` or KACTOR_LOG sets the log level")),
    ("logging-format", Refused("use `log-format`")),
    ("profiling contention-profiling", NotNeeded("kactor has no Go profiler")),
    ("kube-api-qps kube-api-burst", NotNeeded("built-in components have no client rate limit")),
    ("feature-gates runtime-config", Refused("kactor's features and APIs are fixed; remove it")),
    (
        "tls-min-version",
        Only("VersionTLS10 VersionTLS11 VersionTLS12", "kactor accepts TLS 1.2 and 1.3"),
    ),
    ("tls-cipher-suites", NotNeeded("kactor offers only ECDHE with AES-GCM or ChaCha20-Poly1305")),
];

const KUBELET: RuleTable = &[
    (
        "max-pods system-reserved allowed-unsafe-sysctls eviction-hard eviction-soft eviction-soft-grace-period \
         eviction-max-pod-grace-period eviction-minimum-reclaim image-gc-high-threshold image-gc-low-threshold \
         container-log-max-size container-log-max-files cpu-manager-policy reserved-cpus topology-manager-policy \
         fail-swap-on pod-manifest-path node-ip resolv-conf cluster-dns cluster-domain cloud-provider provider-id \
         image-credential-provider-config image-credential-provider-bin-dir",
        Same,
    ),
    ("node-labels", Rename("node-label")),
    ("register-with-taints", Rename("node-taint")),
    ("hostname-override", Rename("node-name")),
    ("root-dir", Rename("kubelet-dir")),
    ("container-runtime-endpoint", Custom(runtime_endpoint)),
    ("address", Only("0.0.0.0", "use `kubelet-listen: IP:PORT`")),
    ("port", Only("10250", "use `kubelet-listen: IP:PORT`")),
    ("kube-reserved", Refused("add its amounts to `system-reserved`")),
    ("config config-dir", Refused("set the file's fields as keys, such as `max-pods: 200`")),
    ("anonymous-auth", Only("false", "the kubelet API always requires credentials")),
    ("authentication-token-webhook", Only("true", "the kubelet API always accepts tokens")),
    ("authorization-mode", Only("Webhook", "the kubelet API always authorizes requests")),
    ("read-only-port", Only("0", "kactor has no read-only port; scrape port 10250 with a token")),
    (
        "seccomp-default",
        Only("false", "set seccompProfile in the pods, and require it with Pod Security"),
    ),
    ("pod-max-pids", Same),
    (
        "protect-kernel-defaults",
        NotNeeded("kactor neither sets nor checks the kubelet's kernel tunables"),
    ),
    ("make-iptables-util-chains", NotNeeded("kactor has its own nftables tables")),
    ("cgroup-driver", NotNeeded("kactor manages its cgroups itself")),
    ("rotate-certificates rotate-server-certificates", NotNeeded("kactor renews its certificates")),
    ("streaming-connection-idle-timeout", NotNeeded("the kubelet ignores it too")),
    (
        "serialize-image-pulls registry-qps registry-burst event-qps event-burst node-status-update-frequency",
        NotNeeded("kactor sets these rates itself"),
    ),
];

const API_SERVER: RuleTable = &[
    (
        "service-node-port-range service-account-issuer enable-admission-plugins admission-control-config-file \
         authentication-config authorization-config authentication-token-webhook-config-file \
         authentication-token-webhook-cache-ttl authentication-token-webhook-version audit-webhook-config-file \
         audit-webhook-batch-buffer-size audit-webhook-batch-max-size audit-webhook-batch-max-wait \
         audit-webhook-initial-backoff api-audiences service-account-jwks-uri kubelet-certificate-authority",
        Same,
    ),
    ("audit-policy-file", Rename("audit-policy")),
    ("audit-log-path", Rename("audit-log")),
    ("service-cluster-ip-range", Rename("service-cidr")),
    ("advertise-address", Custom(advertise_address)),
    ("bind-address secure-port", Refused("use `listen: IP:PORT`")),
    ("audit-log-format", Only("json", "kactor writes the audit log as JSON")),
    ("audit-webhook-mode", Only("batch", "kactor sends audit events in batches")),
    ("audit-log-maxsize", Only("100", AUDIT_ROTATION)),
    ("audit-log-maxbackup", Only("10", AUDIT_ROTATION)),
    ("audit-log-maxage audit-log-compress", NotNeeded(AUDIT_ROTATION)),
    (
        "oidc-issuer-url oidc-client-id oidc-ca-file oidc-username-claim oidc-username-prefix oidc-groups-claim \
         oidc-groups-prefix oidc-required-claim oidc-signing-algs",
        Refused("describe the issuer in the file of `authentication-config`"),
    ),
    (
        "anonymous-auth",
        Only("true", "set `anonymous: {enabled: false}` in the file of `authentication-config`"),
    ),
    ("authorization-mode", Only("Node,RBAC RBAC,Node", "use `authorization-config`")),
    (
        "authorization-webhook-config-file authorization-webhook-version",
        Refused("use `authorization-config`"),
    ),
    ("disable-admission-plugins", Refused("Kubernetes' default plugins are always on")),
    (
        "encryption-provider-config encryption-provider-config-automatic-reload",
        Refused(
            "kactor encrypts Secrets, and nothing else, with its own key; remove it if that is enough",
        ),
    ),
    (
        "token-auth-file",
        Refused("use ServiceAccount tokens, client certificates or a token webhook"),
    ),
    ("service-account-lookup allow-privileged", Only("true", FIXED)),
    ("default-not-ready-toleration-seconds default-unreachable-toleration-seconds", Same),
    (
        "max-requests-inflight max-mutating-requests-inflight",
        Refused("limit requests with FlowSchemas and PriorityLevelConfigurations"),
    ),
    (
        "enable-aggregator-routing kubelet-preferred-address-types",
        NotNeeded("kactor finds nodes and endpoints itself"),
    ),
    (
        "watch-cache watch-cache-sizes default-watch-cache-size etcd-compaction-interval",
        NotNeeded("kactor has its own store"),
    ),
];

const CONTROLLER_MANAGER: RuleTable = &[
    ("bind-address secure-port", NotNeeded(NO_ENDPOINT)),
    ("cluster-cidr", Rename("pod-cidr")),
    ("service-cluster-ip-range", Rename("service-cidr")),
    (
        "node-cidr-mask-size node-cidr-mask-size-ipv4",
        Only(
            "24",
            "each node gets a /24, for up to 250 pods; remove it, or use `network: cni` with its own IPAM",
        ),
    ),
    ("node-cidr-mask-size-ipv6", Only("64", FIXED)),
    ("allocate-node-cidrs use-service-account-credentials", Only("true", FIXED)),
    ("terminated-pod-gc-threshold", Only("12500", FIXED)),
    ("node-monitor-grace-period", Same),
    ("controllers", Refused("use `controllers`, which takes most of the same names")),
    (
        "node-monitor-period pod-eviction-timeout",
        Refused("use `failover: fast`, or set tolerationSeconds in pods that must move sooner"),
    ),
    (
        "leader-elect leader-elect-lease-duration leader-elect-renew-deadline leader-elect-retry-period",
        NotNeeded("the controllers run on the store's leader"),
    ),
    ("flex-volume-plugin-dir", NotNeeded("kactor has no FlexVolume support")),
];

const SCHEDULER: RuleTable = &[
    ("config", Rename("scheduler-config")),
    ("bind-address secure-port", NotNeeded(NO_ENDPOINT)),
    (
        "leader-elect leader-elect-lease-duration leader-elect-renew-deadline leader-elect-retry-period",
        NotNeeded("the scheduler runs on the store's leader"),
    ),
];

const PROXY: RuleTable = &[
    ("proxy-mode ipvs-strict-arp", NotNeeded("kactor's rules for Services use nftables")),
    ("metrics-bind-address", NotNeeded(NO_ENDPOINT)),
    (
        "conntrack-max-per-core conntrack-min",
        NotNeeded("kactor leaves the conntrack limits to the host"),
    ),
    (
        "nodeport-addresses",
        Refused(
            "node ports are open on all addresses; use a firewall, or kube-proxy with `disable: service-proxy`",
        ),
    ),
];

const ETCD: RuleTable = &[
    ("quota-backend-bytes", Rename("store-size-limit")),
    (
        "heartbeat-interval election-timeout snapshot-count auto-compaction-mode auto-compaction-retention \
         listen-metrics-urls",
        NotNeeded("kactor has its own store"),
    ),
];

const CLOUD_CONTROLLER: RuleTable = &[("bind-address secure-port", NotNeeded(NO_ENDPOINT))];

pub(super) fn table(key: &str) -> Option<RuleTable> {
    TABLES.iter().find(|it| it.0.split(' ').any(|name| name == key)).map(|it| it.1)
}

/// Returns the name of an argument such as `--max-pods=200`, and its verdict.
pub(super) fn answer<'a>(
    table: RuleTable,
    argument: &'a str,
    context: &KeyContext<'_>,
) -> (&'a str, Verdict) {
    let argument = argument.trim().trim_start_matches('-');
    let (name, value) = argument.split_once(['=', ' ']).unwrap_or((argument, "true"));
    // k3s' `name+=value` adds to its own default.
    let name = name.strip_suffix('+').unwrap_or(name);
    let found = rule::find(table, name).or_else(|| rule::find(COMMON, name));
    let verdict = match found.map(|(name, rule)| rule.apply(name, value, context)) {
        None => Verdict::Refused(UNKNOWN),
        Some(Verdict::Unchanged { name, value }) if value.is_empty() => match name {
            "eviction-hard" => Verdict::set(name, "none"),
            "resolv-conf" => Verdict::set(name, "/dev/null"),
            _ => Verdict::NotNeeded("it has no value"),
        },
        Some(Verdict::Unchanged { name, value }) => Verdict::set(name, value),
        Some(verdict) => verdict,
    };
    (name, verdict)
}
