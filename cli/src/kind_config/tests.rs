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
        expect![[r#""#]],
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
  syncFrequency: 10s
- '{kind: JoinConfiguration, nodeRegistration: {kubeletExtraArgs: [{name: node-labels, value: joined=yes}]}}'
nodes:
- kubeadmConfigPatches:
  - '{kind: InitConfiguration, nodeRegistration: {taints: [], kubeletExtraArgs: {max-pods: 60}}}'
  - |
    kind: ClusterConfiguration
    networking: {serviceSubnet: 10.0.0.0/16}
    apiServer: {certSANs: [a.test], extraArgs: {enable-admission-plugins: AlwaysPullImages, v: 2}}
- role: worker
  labels: {zone: a}
  kubeadmConfigPatches: ['{kind: InitConfiguration}']
",
        expect![[r#""#]],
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
  - '{kind: ClusterConfiguration, apiServer: {extraArgs: {enable-admission-plugins: OwnerReferencesPermissionEnforcement}}}'
  - '{kind: ClusterConfiguration, imageRepository: a, dns: {imageTag: b}}'
  - '{kind: KubeletConfiguration, staticPodURL: a, featureGates: {SidecarContainers: false}}'
  - '{kind: Other}'
",
        expect![[r#""#]],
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
