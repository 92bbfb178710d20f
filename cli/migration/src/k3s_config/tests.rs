//! Tests of the translation of k3s' own files.

use super::*;

fn translate(main: &str, drop_in: &str) -> Translation {
    let temp = tempfile::tempdir().unwrap();
    std::fs::create_dir(temp.path().join("c.yaml.d")).unwrap();
    std::fs::write(temp.path().join("c.yaml"), main).unwrap();
    std::fs::write(temp.path().join("c.yaml.d/1.yaml"), drop_in).unwrap();
    Translation::read(&temp.path().join("c.yaml")).unwrap()
}

#[test]
fn drop_ins_replace_or_append() {
    let main = "disable: traefik,servicelb\nkubelet-arg: [--max-pods=5]\ndocker: true\ntls-san: a\n\
                bind-address: 192.0.2.1\nflannel-iface: wg0\netcd-s3-secret-key: hunter2";
    let drop_in = "disable+: [local-storage]\nkubelet-arg+: max-pods=6\ndocker: false\ntls-san+: [b]\n\
                   https-listen-port: 7443\nflannel-iface:\ndisable-kube-proxy: true";
    let translation = translate(main, drop_in);
    let expected = [
        ("disable", "ingress,load-balancer,local-storage,service-proxy"),
        ("listen", "192.0.2.1:7443"),
        ("max-pods", "6"),
        ("s3-secret-key", "hunter2"),
        ("tls-san", "a,b"),
    ];
    assert_eq!(translation.settings(), BTreeMap::from(expected.map(|it| (it.0, it.1.to_owned()))));
    for answer in &translation.answers {
        assert!(!answer.is_refused() && !answer.to_string().contains("hunter2"), "{answer}");
    }
}

#[test]
fn no_protection_is_dropped() {
    for (text, expected) in [
        ("flannel-backend: wireguard-native", "translated to --pod-encryption on"),
        ("flannel-iface: wg0", "not supported; set --node-ip"),
        ("selinux: true", "not supported"),
        ("selinux: false", "not needed"),
        ("selinux: maybe", "true or false"),
        ("kube-apiserver-arg: audit-policy-file=/p", "translated to --audit-policy /p"),
        ("kube-apiserver-arg: anonymous-auth=0", "not supported"),
        ("kube-apiserver-arg: tls-min-version=VersionTLS13", "not supported"),
        ("kube-apiserver-arg: some-new-check", "not supported"),
        ("kubelet-arg: seccomp-default", "not supported"),
        ("kubelet-arg: read-only-port=0", "not needed"),
        ("kube-proxy-arg: nodeport-addresses=10.0.0.0/8", "not supported"),
        ("cluster-dns: 10.43.0.10", "not needed"),
        ("cluster-dns: 10.43.0.53", "not supported"),
        ("cluster-dns: 169.254.20.10", "works the same"),
        ("some-new-key: 1", "not supported"),
    ] {
        let answers = translate(text, "").answers;
        assert!(answers.len() == 1 && answers[0].to_string().contains(expected), "{answers:?}");
    }
}

#[test]
fn missing_file_has_no_answers() {
    let temp = tempfile::tempdir().unwrap();
    assert_eq!(Translation::read(&temp.path().join("c.yaml")).unwrap(), Translation::default());
}
