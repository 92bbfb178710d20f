//! Tests of k3s' keys and flags in `kactor up`.

use kactor_migration::k3s_config;

use super::tests::up;
use super::*;

#[test]
fn translation_names_only_existing_flags() {
    let command = up_command();
    for name in k3s_config::target_flags() {
        assert!(file_flags::find_flag(&command, name).is_some(), "--{name}");
    }
}

#[test]
fn whole_file_gets_one_answer() {
    let text = "cluster-init: true\nadvertise-address: 192.0.2.1\ndisable: [traefik, servicelb, metric]\n\
                secrets-encryption: true\nflannel-iface: wg0\ntls-san:\nmax-pod: 1\ntoken: secret\n\
                kubelet-arg: [max-pods=999]\nkube-controller-manager-arg: [node-cidr-mask-size=22]\n";
    let error = up("", &[text]).unwrap_err();
    for expected in [
        "c.yaml:1: cluster-init: not needed",
        "c.yaml:2: advertise-address: not supported",
        "c.yaml:3: disable traefik: translated to --disable ingress",
        "c.yaml:3: disable servicelb: translated to --disable load-balancer",
        "c.yaml:3: invalid value 'metric'",
        "c.yaml:4: secrets-encryption: not needed",
        "c.yaml:5: flannel-iface: not supported; set --node-ip",
        "c.yaml:6: tls-san has no value",
        "c.yaml:7: unknown key \"max-pod\"",
        "c.yaml:8: token: not needed",
        "c.yaml:9: invalid value '999'",
        "c.yaml:10: kube-controller-manager-arg node-cidr-mask-size: not supported",
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn translated_keys_take_effect() {
    let main = "write-kubeconfig-mode: \"0640\"\ndisable: [traefik, local-storage, runtimes]\n\
                disable-kube-proxy: true\nservice-node-port-range: 80-32767\nbind-address: 192.0.2.1\n\
                kubelet-arg: [max-pods=200]\nresolv-conf: /r\ntls-san: [a.example]\n";
    let args = up("", &[main, "disable+: coredns\ntls-san:"]).unwrap();
    assert_eq!(args.disabled().to_string(), "ingress,service-proxy,dns,local-storage");
    assert_eq!((args.kubeconfig_mode, &args.service_node_port_range), (Some(0o640), &(80..=32767)));
    assert_eq!(args.listen, "192.0.2.1:6443".parse().ok());
    assert!(args.tls_san.is_empty() && args.resolv_conf.is_some());
    let max_pods = args.settings.iter().find(|it| it.name == "max-pods").unwrap();
    assert_eq!(max_pods.value.as_deref(), Some("200"));

    let args = up("--disable metrics-server", &[main]).unwrap();
    assert_eq!(args.disabled().to_string(), "service-proxy,metrics");
    let error = up("", &["max-pods: 5\nkubelet-arg: max-pods=6"]).unwrap_err();
    assert!(error.contains("c.yaml:2: max-pods has another value in c.yaml:1"), "{error}");
}

#[test]
fn accepts_flags_of_k3s_and_booleans_of_go() {
    let flags = "--etcd-s3=true --s3-bucket b --demo=false --etcd-snapshot-compress --etcd-snapshot-name x \
                 --disable traefik --disable-network-policy --kubelet-arg --max-pods=7 --disable=runtimes";
    let args = up(flags, &["demo: true\nmax-pods: 5"]).unwrap();
    assert!(!args.demo);
    assert_eq!(args.disabled().to_string(), "ingress,network-policy");
    for (name, value) in [("s3", "true"), ("max-pods", "7")] {
        let setting = args.settings.iter().find(|it| it.name == name).unwrap();
        assert_eq!((setting.value.as_deref(), &setting.location), (Some(value), &None), "{name}");
    }
    let error = up("--etcd-snapshot-retention 0 --rootless --demo=x", &[""]).unwrap_err();
    for expected in ["keeps every snapshot", "rootless: not supported", "true or false"] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn reads_the_token_from_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "abc\n").unwrap();
    let args = up(&format!("--token-file {}", file.path().display()), &[""]).unwrap();
    assert_eq!(args.token.as_deref(), Some("abc"));

    let first_server = format!("cluster-init: true\ntoken-file: {}", file.path().display());
    assert_eq!(up("", &[&first_server]).unwrap().token, None);
}

#[test]
fn refuses_a_data_directory_only_if_k3s_uses_it() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("rancher/k3s");
    let text = format!("data-dir: {}", dir.display());
    up("", &[&text]).unwrap();
    std::fs::create_dir_all(dir.join("server/tls")).unwrap();
    assert!(up("", &[&text]).unwrap_err().contains("kactor import --from-k3s"));
    up(&format!("--data-dir {}", temp.path().display()), &[&text]).unwrap();
    std::fs::write(dir.join("kactor.lock"), "").unwrap();
    up("", &[&text]).unwrap();
}
