//! Files of kind, and the clusters, warnings and refusals that they give.

use expect_test::{Expect, expect};

use super::*;

fn load(body: &str) -> anyhow::Result<KindCluster> {
    translate(
        parse(&format!("kind: Cluster\napiVersion: {API_VERSION}\n{body}"))?,
        Naming::Kind,
        None,
    )
}

#[track_caller]
fn check(body: &str, expected: Expect) {
    let lines = load(body).map_or_else(
        |error| vec![format!("{error:#}")],
        |KindCluster { spec, warnings, .. }| {
            let nodes =
                spec.nodes.iter().map(|it| format!("{}: {}", it.suffix, it.up_flags.join(" ")));
            let added = spec.worker_flags.iter().map(|it| format!("added: {}", it.join(" ")));
            let ports = spec.published.iter().map(|it| format!("{it:?}"));
            let mounts = spec.mounts.iter().map(|it| format!("{it:?}"));
            nodes.chain(added).chain(ports).chain(mounts).chain(warnings).collect()
        },
    );
    expected.assert_eq(&String::from_iter(lines.iter().map(|it| format!("{}\n", it.trim_end()))));
}

#[test]
fn nodes_get_their_roles_labels_ports_and_mounts() {
    check(
        "nodes:
- role: worker
  labels: {skip: true, version: 1.10}
  extraMounts: [{hostPath: /a, containerPath: /var/log/audit, readOnly: true}]
- extraPortMappings: [{containerPort: 80, hostPort: 8080, protocol: tcp}, {containerPort: 443, listenAddress: 0.0.0.0}]
  image: kindest/node:v1.20.1@sha256:00
- role: worker
networking: {ipFamily: dual, podSubnet: '10.1.0.0/16,fd00:1::/56', disableDefaultCNI: true, kubeProxyMode: none}
"
        .replace("v1.20.1", &format!("v{MAJOR_MINOR}.1"))
        .as_str(),
        expect![[r#"
            control-plane: --disable=service-proxy,ingress,metrics --network=cni --node-taint=node-role.kubernetes.io/control-plane:NoSchedule --pod-cidr=10.1.0.0/16,fd00:1::/56 --service-cidr=10.96.0.0/16,fd00:10:96::/112
            worker: --disable=service-proxy --network=cni --node-label=skip=true,version=1.10 --pod-cidr=10.1.0.0/16,fd00:1::/56 --service-cidr=10.96.0.0/16,fd00:10:96::/112
            worker2: --disable=service-proxy --network=cni --pod-cidr=10.1.0.0/16,fd00:1::/56 --service-cidr=10.96.0.0/16,fd00:10:96::/112
            added: --disable=service-proxy --network=cni --pod-cidr=10.1.0.0/16,fd00:1::/56 --service-cidr=10.96.0.0/16,fd00:10:96::/112
            PublishedPort { host: 8080, node: 80, only_node: Some(1) }
            PublishedPort { host: 0, node: 443, only_node: Some(1) }
            HostMount { source: "/a", target: "/var/log/audit", read_only: true, only_node: Some(2) }
            nodes[1].extraPortMappings[1].listenAddress has no effect: ports are published on 127.0.0.1 only
        "#]],
    );
}

#[test]
fn patches_reach_the_hosts_that_kubeadm_would_apply_them_to() {
    check(
        "featureGates: {SidecarContainers: true, APIServerIdentity: true}
runtimeConfig: {apps/v1: true}
kubeadmConfigPatches:
- |
  kind: KubeletConfiguration
  maxPods: 50
  evictionHard: {nodefs.available: 1%}
  syncFrequency: 1m
- '{kind: JoinConfiguration, nodeRegistration: {kubeletExtraArgs: [{name: node-labels, value: joined=yes}]}}'
nodes:
- kubeadmConfigPatches:
  - '{kind: InitConfiguration, nodeRegistration: {taints: [], kubeletExtraArgs: {max-pods: 60}}}'
  - |
    kind: ClusterConfiguration
    networking: {serviceSubnet: 10.0.0.0/16}
    apiServer: {certSANs: [a.test], extraArgs: {enable-admission-plugins: OwnerReferencesPermissionEnforcement, v: 2}}
- role: worker
  labels: {zone: a}
  kubeadmConfigPatches: ['{kind: InitConfiguration}']
",
        expect![[r#"
            control-plane: --disable=ingress,metrics --enable-admission-plugins=OwnerReferencesPermissionEnforcement --eviction-hard=nodefs.available<1% --max-pods=60 --service-cidr=10.0.0.0/16 --tls-san=a.test
            worker: --eviction-hard=nodefs.available<1% --max-pods=50 --node-label=joined=yes,zone=a --service-cidr=10.0.0.0/16
            added: --eviction-hard=nodefs.available<1% --max-pods=50 --node-label=joined=yes --service-cidr=10.0.0.0/16
            nodes[0].kubeadmConfigPatches[1].apiServer.extraArgs.v has no effect: `verbose: true` or KACTOR_LOG sets the log level
            nodes[1].kubeadmConfigPatches[0] has no effect: as in kind, this node reads no InitConfiguration
        "#]],
    );
}

#[test]
fn all_that_cannot_be_honored_is_refused_by_name() {
    check(
        "featureGates: {APIServerIdentity: false, Unknown: true}
runtimeConfig: {api/all: true}
containerdConfigPatches: [a]
networking: {ipFamily: ipv6, apiServerAddress: 192.0.2.1, apiServerPort: 70000, dnsSearch: []}
nodes:
- labels: {'a b': c}
  extraMounts: [{hostPath: /a, containerPath: /run/a}, {hostPath: /a, containerPath: /a, propagation: Bidirectional}]
  extraPortMappings: [{containerPort: 53, protocol: UDP}]
  kubeadmConfigPatchesJSON6902: [{kind: a}]
  kubeadmConfigPatches:
  - '{kind: ClusterConfiguration, apiServer: {extraArgs: {enable-admission-plugins: AlwaysDeny}}}'
  - '{kind: ClusterConfiguration, imageRepository: a, dns: {imageTag: b}}'
  - '{kind: KubeletConfiguration, syncFrequency: 10s, staticPodURL: a, featureGates: {SidecarContainers: false}}'
  - '{kind: Other}'
",
        expect![[r#"
            kactor does not support these settings:
              featureGates.APIServerIdentity: it is always on in kactor
              featureGates.Unknown: kactor has no such switch
              runtimeConfig.api/all: kactor has no such switch
              containerdConfigPatches: nodes have no containerd; push to the cluster's own registry, or mount a registries file at /etc/kactor/registries.yaml
              networking.ipFamily: use ipv4 or dual
              networking.dnsSearch: nodes use the search domains of this machine
              networking.apiServerAddress: ports are published on 127.0.0.1 only
              networking.apiServerPort: 70000 is not a port
              nodes[0].kubeadmConfigPatches[0].apiServer.extraArgs.enable-admission-plugins: invalid value 'AlwaysDeny' for '--enable-admission-plugins <NAME,...>': kactor has no admission plugin "AlwaysDeny"; the optional plugins are AlwaysPullImages, DenyServiceExternalIPs, OwnerReferencesPermissionEnforcement and PodNodeSelector
              nodes[0].kubeadmConfigPatches[1].dns.imageTag: kactor has no such setting; remove it if you can do without it
              nodes[0].kubeadmConfigPatches[1].imageRepository: kactor has no such setting; remove it if you can do without it
              nodes[0].kubeadmConfigPatches[2].featureGates.SidecarContainers: it is always on in kactor
              nodes[0].kubeadmConfigPatches[2].staticPodURL: kactor has no such setting; remove it if you can do without it
              nodes[0].kubeadmConfigPatches[2].syncFrequency: nodes always refresh mounted ConfigMaps and Secrets once a minute
              nodes[0].kubeadmConfigPatches[3]: kubeadm has no document of the kind "Other"
              nodes[0].labels: invalid value 'a b=c' for '--node-label <KEY=VALUE,...>': invalid key: name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
              nodes[0].kubeadmConfigPatchesJSON6902: use kubeadmConfigPatches
              nodes[0].extraMounts[0]: the nodes need /run for themselves; choose another path in the nodes
              nodes[0].extraMounts[1]: propagation must be None
              nodes[0].extraPortMappings[0]: only TCP is published, not UDP
        "#]],
    );
}

#[test]
fn other_files_and_unknown_fields_are_errors() {
    assert!(parse("apiVersion: k3d.io/v1alpha5\nkind: Simple\n").is_err());
    for (body, cause) in [
        ("node: []", "unknown field `node`"),
        ("nodes: [{role: master}]", "master"),
        ("nodes: [{role: worker}]", "role control-plane"),
        ("name: A", "lowercase"),
    ] {
        let error = format!("{:#}", load(body).unwrap_err());
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(load("nodes:\nnetworking:\n").unwrap().spec.nodes.len(), 1);
}

#[test]
fn an_image_of_another_version_gives_one_warning() {
    let cluster =
        load("nodes: [{image: 'kindest/node:v1.3.0@sha256:0'}, {image: 'kindest/node:v1.3.0'}]");
    let warning = format!(
        "the image kindest/node:v1.3.0 has no effect: the cluster is Kubernetes {MAJOR_MINOR}"
    );
    assert_eq!(cluster.unwrap().warnings, [warning]);
}

#[test]
fn swap_behavior_gets_a_warning_without_cgroup_v2() {
    let text = "{kind: Cluster, apiVersion: kind.x-k8s.io/v1alpha4,
        kubeadmConfigPatches: ['{kind: KubeletConfiguration, memorySwap: {swapBehavior: LimitedSwap}}']}";
    let mut cluster = translate(parse(text).unwrap(), Naming::Kactor, None).unwrap();
    fit_swap_behavior(&mut cluster, || true);
    assert_eq!(cluster.spec.nodes[0].up_flags, ["--swap-behavior=LimitedSwap"]);
    fit_swap_behavior(&mut cluster, || false);
    assert_eq!((cluster.spec.nodes[0].up_flags.len(), cluster.warnings.len()), (0, 1));
}
