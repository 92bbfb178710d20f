//! `TERM` is set for processes that have a terminal.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, pod_manifest, start_idle_pod, wait_pod_ready};

#[test]
fn term_is_set_only_with_a_tty() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    start_idle_pod(&kubectl, "exec-term");
    let args = ["exec-term", "--", "sh", "-c", "echo \"<$TERM>\""];
    let exec_args = |flags: &[&'static str]| [&["exec"][..], flags, &args[..]].concat();
    let mut terminal = kubectl.on_terminal(&exec_args(&["-it"]));
    terminal.wait_for("<xterm>");
    assert_eq!(terminal.wait(), 0);
    assert_eq!(kubectl.ok(&exec_args(&[])), "<>\n");

    for (name, env, expected) in
        [("plain", "", "<xterm>"), ("named", ", env: [{name: TERM, value: vt100}]", "<vt100>")]
    {
        let script = "echo \"<$TERM>\"; exec sleep 1d";
        kubectl.set_up(&pod_manifest(name, script, &format!("tty: true, stdin: true{env}"), ""));
        wait_pod_ready(&kubectl, name);
        let log = kubectl.wait_for(&["logs", name], |it| it.ends_with('\n'));
        assert_eq!(log.trim(), expected);
    }
}
