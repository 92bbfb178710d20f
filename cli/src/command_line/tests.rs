//! Tests of how the configuration files and the command line combine.

use kactor_client::admin_api::settings::SettingSource;

use super::*;
use crate::flags::UpArgs;

/// Parses `kactor up FLAGS` with a configuration file and its drop-ins. Strips the temp directory from errors.
pub(super) fn up(flags: &str, files: &[&str]) -> Result<UpArgs, String> {
    let temp = tempfile::tempdir().unwrap();
    let main = temp.path().join("c.yaml");
    std::fs::create_dir(temp.path().join("c.yaml.d")).unwrap();
    std::fs::write(&main, files[0]).unwrap();
    for (index, text) in files.iter().enumerate().skip(1) {
        std::fs::write(temp.path().join(format!("c.yaml.d/{index}.yaml")), text).unwrap();
    }
    let line = format!("kactor up {flags} --config {}", main.display());
    match parse(line.split_whitespace().map(OsString::from).collect()).map(|it| it.command) {
        Ok(CliCommand::Up(args)) => Ok(args),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(format!("{error:#}").replace(&format!("{}/", temp.path().display()), "")),
    }
}

fn setting<'a>(args: &'a UpArgs, name: &str) -> &'a Setting {
    args.settings.iter().find(|it| it.name == name).unwrap()
}

#[test]
fn flags_win_over_drop_ins_which_win_over_the_file() {
    let main = "max-pods: 5\nnode-label: [a=1]\ntls-san: [a.example]\ndemo: true\nhollow-nodes: 2\n\
                cluster-cidr: [10.1.0.0/16, 'fd00::/56']\npod-encryption: off\ntoken: hunter2\naudit-log: l\n";
    let drop_in = "max-pods: 6\ntls-san+: b.example\ndemo: false\nverbose: yes\n";
    let args = up("--node-label b=2 --audit-policy p", &[main, drop_in]).unwrap();
    for (name, value, source) in [
        ("max-pods", "6", SettingSource::File),
        ("node-label", "b=2", SettingSource::Flag),
        ("tls-san", "a.example,b.example", SettingSource::File),
        ("demo", "false", SettingSource::File),
        ("verbose", "true", SettingSource::File),
        ("pod-cidr", "10.1.0.0/16,fd00::/56", SettingSource::File),
        ("pod-encryption", "off", SettingSource::File),
        ("token", "<redacted>", SettingSource::File),
        ("ingress-http-port", "80", SettingSource::Default),
    ] {
        let actual = setting(&args, name);
        assert_eq!((actual.value.as_deref(), &actual.source), (Some(value), &source), "{name}");
    }
    assert_eq!((args.hollow_nodes, args.token.as_deref()), (2, Some("hunter2")));
    assert!(setting(&args, "max-pods").location.as_ref().unwrap().ends_with("c.yaml.d/1.yaml:1"));
}

#[test]
fn every_flag_of_up_is_a_setting() {
    let (root, args) = (Cli::command(), up("", &[""]).unwrap());
    let flags = root.find_subcommand("up").unwrap().get_arguments();
    // In the service's configuration, it would have no meaning.
    for flag in flags.filter(|it| it.get_long() != Some("as-service")) {
        assert_eq!(setting(&args, flag.get_long().unwrap()).location, None);
    }
    for name in
        ["cluster-domain", "pod-cidr", "network", "disable", "audit-policy", "store-size-limit"]
    {
        assert!(setting(&args, name).shared_value.is_some(), "{name} must be compared");
    }
    for name in ["listen", "tls-san", "manifests", "max-pods", "node-label", "config"] {
        assert!(setting(&args, name).shared_value.is_none(), "{name} may differ between hosts");
    }
}

#[test]
fn errors_have_line_and_suggestion() {
    for (text, expected) in [
        ("demo: true\nruntim: none", "c.yaml:2: unknown key \"runtim\"; did you mean \"runtime\"?"),
        ("node_name: a", "did you mean \"node-name\"?"),
        ("--listen: a", "did you mean \"listen\"?"),
        ("server: https://a", "use `join: HOST:PORT`"),
        ("config: other.yaml", "except --config"),
        ("help: true", "unknown key"),
        ("\nruntime: holow", "c.yaml:2: invalid value 'holow'"),
        ("runtime: holow", "a similar value exists: 'hollow'"),
        ("demo: maybe", "must be true or false"),
        ("data-dir: [a, b]", "takes one value, not a list"),
        ("data-dir+: a", "remove the `+`"),
        ("pod-cidr: a\ncluster-cidr: b", "c.yaml:2: pod-cidr is already set on line 1"),
        ("audit-policy: p", "audit-policy is set in c.yaml:1"),
        ("max-pods: 251", "1..=250"),
        ("node-label:\n- a=b\n- node-role.kubernetes.io/x=", "c.yaml:3: "),
        ("node-label: node-restriction.kubernetes.io/x=y", "NodeRestriction"),
        ("node-label: kubernetes.io/hostname=x", "kactor sets this label"),
        ("node-label: a", "expected KEY=VALUE"),
        ("node-label: a=b c", "invalid value: "),
        ("node-taint: a=b:Never", "NoSchedule"),
        ("system-reserved: pid=100", "cannot reserve \"pid\""),
        ("system-reserved: memory=-1", "invalid amount"),
        ("allowed-unsafe-sysctls: vm.*", "only namespaced sysctls"),
        ("allowed-unsafe-sysctls: 'kernel.*'", "only namespaced sysctls"),
        ("allowed-unsafe-sysctls: net.*.x", "a prefix followed by *"),
        ("node-ip: 127.0.0.1", "loopback"),
        ("node-ip: 'fd00::1'", "expected an IPv4 address"),
        ("node-external-ip: 0.0.0.0", "no client can connect"),
        ("unset: nod-ip", "expected a setting that `kactor config` lists"),
        ("unset: node-name", "cannot be unset, because the name is bound"),
        ("unset: node-label", "run `kubectl label node NODE KEY-`"),
        ("nat: off\nunset: [peer, nat]", "cannot unset nat while it is set in c.yaml:1"),
        ("cluster-domain: a_b", "expected a lowercase DNS name"),
    ] {
        let error = up("", &[text]).unwrap_err();
        assert!(error.contains(expected), "{text:?}: {error}");
    }
}
