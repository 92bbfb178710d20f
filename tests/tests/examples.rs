//! The files of `cli/examples`, applied as their readers apply them, and what each is for.
//!
//! Images are made on the spot under the names that the files have. The namespace holds pods to `baseline`.

#![expect(clippy::unwrap_used, reason = "these are tests")]

use std::collections::BTreeSet;
use std::path::Path;

use kactor_tests::harness::kubectl::{newest, programs};
use kactor_tests::harness::process::Answer;
use kactor_tests::harness::{
    Cluster, Hosts, Kubectl, Runtime, busybox, postgresql, skip, wait_until,
};
use kactor_tests::tidy::root;

const BUSYBOX: &str = "busybox:1.36";
const POSTGRES: &str = "postgres:16";

/// The file's path.
fn example(name: &str) -> String {
    root().join("cli/examples").join(name).to_str().unwrap().to_owned()
}

#[track_caller]
fn import(kactor: impl Fn(&[&str]) -> Answer, tarball: &Path) {
    let imported = kactor(&["image", "import", tarball.to_str().unwrap()]);
    assert!(imported.is_ok(), "{}", imported.both());
}

/// The newest kubectl, in a namespace that holds pods to `baseline`.
fn strict(cluster: &Cluster) -> Option<Kubectl> {
    let kubectl = newest(cluster)?;
    let level = "pod-security.kubernetes.io/enforce=baseline";
    kubectl.ok(&["label", "namespace", &kubectl.namespace, level]);
    Some(kubectl)
}

/// A cluster that runs containers; `None`, with the reason said, where there can be none.
fn cluster() -> Option<(Cluster, Kubectl)> {
    if !nix::unistd::geteuid().is_root() || !busybox::is_available() {
        skip("containers need root and the package busybox-static");
        return None;
    }
    let cluster = Cluster::start(Runtime::Embedded);
    let kubectl = strict(&cluster)?;
    Some((cluster, kubectl))
}

/// Asks the database, as soon as it answers.
#[track_caller]
fn rows(kubectl: &Kubectl, expected: &str) {
    let ask = "select string_agg(name, ' ' order by name) from fruit";
    let psql = ["psql", "--username=postgres", "--tuples-only", "--no-align", "--command", ask];
    let args = [&["exec", "postgresql-0", "--"][..], &psql].concat();
    kubectl.until(&args, |it| it.trim() == expected);
}

#[track_caller]
fn change(kubectl: &Kubectl, sql: &str) {
    kubectl.ok(&["exec", "postgresql-0", "--", "psql", "--username=postgres", "--command", sql]);
}

#[test]
fn rows_outlive_a_rolling_update_and_the_kill_of_their_server_and_are_saved_by_night() {
    if !postgresql::is_available() {
        return skip("there is no server of the package postgresql, or no busybox-static");
    }
    let Some((cluster, kubectl)) = cluster() else { return };
    import(|it| cluster.kactor(it), &postgresql::tarball_of(cluster.folder(), POSTGRES));
    let password = "--from-literal=password=swordfish";
    kubectl.ok(&["create", "secret", "generic", "postgresql", password]);
    kubectl.ok(&["apply", "-f", &example("postgresql.yaml"), "-f", &example("nightly.yaml")]);
    let rolled = || kubectl.ok(&["rollout", "status", "statefulset/postgresql", "--timeout=100s"]);
    rolled();
    change(&kubectl, "create table fruit (name text)");
    change(&kubectl, "insert into fruit values ('pear')");

    let uid = || kubectl.field("pod/postgresql-0", ".metadata.uid");
    let first = uid();
    kubectl.ok(&["rollout", "restart", "statefulset/postgresql"]);
    rolled();
    assert_ne!(uid(), first, "the update made another pod");
    rows(&kubectl, "pear");
    change(&kubectl, "insert into fruit values ('plum')");
    kubectl.ok(&["delete", "pod", "postgresql-0", "--now"]);
    rows(&kubectl, "pear plum");

    rolled();
    kubectl.ok(&["create", "job", "tonight", "--from=cronjob/nightly"]);
    kubectl.ok(&["wait", "--for=condition=Complete", "job/tonight", "--timeout=100s"]);
    let saved = kubectl.ok(&["logs", "job/tonight"]);
    assert!(saved.contains("TABLE DATA public fruit"), "{saved}");
}

#[test]
fn rows_outlive_the_loss_of_their_node_and_no_second_server_begins_meanwhile() {
    let (Some(program), true) = (programs().pop(), postgresql::is_available()) else {
        return skip("this needs kubectl and the packages postgresql and busybox-static");
    };
    let Some(mut hosts) = Hosts::new(2) else { return };
    hosts.host(0).run_on("none");
    hosts.host(0).start();
    hosts.host(1).run_on("embedded");
    hosts.join(1, "worker");
    let worker = &hosts.all()[1];
    import(|it| worker.kactor(it), &postgresql::tarball_of(worker.folder(), POSTGRES));
    let kubectl = Kubectl::of_host(program, &hosts.all()[0], "default");
    kubectl.ok(&["create", "secret", "generic", "postgresql", "--from-literal=password=swordfish"]);
    kubectl.ok(&["apply", "-f", &example("postgresql.yaml")]);
    kubectl.ok(&["rollout", "status", "statefulset/postgresql", "--timeout=100s"]);
    change(&kubectl, "create table fruit (name text); insert into fruit values ('pear')");

    // The node is silent and its server runs on: the pod that is to go stays, and the set makes no other.
    let first = kubectl.field("pod/postgresql-0", ".metadata.uid");
    let uids = ["get", "pods", "-o", "jsonpath={.items[*].metadata.uid}"];
    hosts.host(1).kill();
    kubectl.ok(&["delete", "pod", "postgresql-0", "--wait=false"]);
    // A pass of the set's controller that came after the deletion says so by its generation.
    kubectl.ok(&[
        "patch",
        "statefulset/postgresql",
        "-p",
        r#"{"spec":{"revisionHistoryLimit":5}}"#,
    ]);
    let seen = ["get", "statefulset/postgresql", "-o", "jsonpath={.status.observedGeneration}"];
    kubectl.until(&seen, |it| it == "2");
    assert_eq!(kubectl.ok(&uids), first);
    hosts.host(1).start();
    kubectl.until(&uids, |it| !it.is_empty() && !it.contains(&first));
    rows(&kubectl, "pear");
    let said = kubectl.until(&["logs", "postgresql-0"], |it| it.contains("ready to accept"));
    assert!(said.contains("database system was shut down at"), "the first had ended: {said}");

    // The node loses its power: nothing of it runs on, and its disk stays.
    change(&kubectl, "insert into fruit values ('plum')");
    hosts.host(1).kill();
    let off = hosts.all()[1].kactor(&["down", "--purge", "--keep-data"]);
    assert!(off.is_ok(), "{}", off.both());
    hosts.host(1).start();
    rows(&kubectl, "pear plum");
}

#[test]
fn a_web_service_has_more_pods_under_load() {
    let Some((cluster, kubectl)) = cluster() else { return };
    import(|it| cluster.kactor(it), &busybox::tarball_of(cluster.folder(), BUSYBOX));
    kubectl.ok(&["apply", "-f", &example("autoscaled-web.yaml")]);
    let ready = ["get", "deployment", "web", "-o", "jsonpath={.status.readyReplicas}"];
    kubectl.until(&ready, |it| it == "2");
    let image = format!("--image={BUSYBOX}");
    let load = "while true; do wget -q -O /dev/null http://web; done";
    kubectl.ok(&["run", "load", &image, "--", "sh", "-c", load]);
    kubectl.until(&ready, |it| it.parse::<u32>().is_ok_and(|it| it > 2));
    let told = kubectl.ok(&["describe", "hpa", "web"]);
    assert!(
        told.contains("cpu resource utilization (percentage of request) above target"),
        "{told}"
    );
}

#[test]
fn a_job_of_two_thousand_parts_completes_where_pods_pretend() {
    let mut cluster = Cluster::prepared(Runtime::Hollow);
    cluster.spawn_with(&["--hollow-nodes", "10"]);
    cluster.wait_ready();
    let Some(kubectl) = strict(&cluster) else { return };
    let ends =
        r#"{"spec":{"template":{"metadata":{"annotations":{"kactor.io/completes":"true"}}}}}"#;
    let file = example("batch.yaml");
    let job =
        kubectl.ok(&["patch", "--local", "--type=merge", "-f", &file, "-p", ends, "-o", "yaml"]);
    kubectl.give(&job);
    // However busy the machine is: patience begins anew while the job gets on.
    for n_parts in (200..=2000).step_by(200) {
        wait_until("more parts succeed", || {
            let told = kubectl.field("job/batch", ".status.succeeded");
            if told.parse().is_ok_and(|it: u32| it >= n_parts) { Ok(()) } else { Err(told) }
        });
    }
    kubectl.ok(&["wait", "--for=condition=Complete", "job/batch", "--timeout=100s"]);
    assert_eq!(kubectl.field("job/batch", ".status.completedIndexes"), "0-1999");
    assert_eq!(kubectl.field("job/batch", ".status.succeeded"), "2000");
}

/// A pod on that node that says a line.
fn talker(node: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: on-{node}}}\nspec: {{nodeName: {node}, \
         terminationGracePeriodSeconds: 1, containers: [{{name: main, image: '{BUSYBOX}', \
         command: [sh, -c, echo hello from {node}; exec sleep 100000]}}]}}\n---\n"
    )
}

/// The collector as it is where all hosts share one disk: each has its data directory in a folder of its name.
fn collector(hosts: &Hosts) -> String {
    let all = hosts.all()[0].folder().parent().unwrap();
    let mut text = std::fs::read_to_string(example("log-collector.yaml")).unwrap();
    let part = "subPathExpr: $(NODE_NAME)/disk/data/logs/pods";
    for (written, here) in [
        ("path: /var/lib/kactor/logs/pods", format!("path: {}", all.display())),
        ("mountPath: /logs\n", format!("mountPath: /logs\n              {part}\n")),
    ] {
        assert!(text.contains(written), "{written} is not in the example");
        text = text.replace(written, &here);
    }
    text
}

#[test]
fn each_nodes_collector_reads_what_its_pods_say() {
    let (Some(program), true) = (programs().pop(), busybox::is_available()) else {
        return skip("this needs kubectl and the package busybox-static");
    };
    let Some(mut hosts) = Hosts::new(3) else { return };
    hosts.host(0).run_on("none");
    hosts.host(0).start();
    for index in [1, 2] {
        hosts.host(index).run_on("embedded");
        hosts.join(index, "worker");
        let host = &hosts.all()[index];
        import(|it| host.kactor(it), &busybox::tarball_of(host.folder(), BUSYBOX));
    }
    let kubectl = Kubectl::of_host(program, &hosts.all()[0], "default");
    kubectl.until(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    kubectl.give(&format!("{}{}", talker("host-2"), talker("host-3")));
    kubectl.give(&collector(&hosts));
    let logging = kubectl.within("logging");
    logging.ok(&["rollout", "status", "daemonset/log-collector", "--timeout=100s"]);
    let pods = "jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name}{\"\\n\"}{end}";
    let pods = logging.ok(&["get", "pods", "-o", pods]);
    let pods: BTreeSet<(&str, &str)> = pods.lines().filter_map(|it| it.split_once(' ')).collect();
    assert_eq!(pods.iter().map(|it| it.0).collect::<Vec<_>>(), ["host-2", "host-3"]);
    for (node, pod) in pods {
        let line = format!("hello from {node}\n");
        let read = logging.until(&["logs", pod], |it| it.contains(&line));
        assert_eq!(read.matches("hello from").count(), 1, "once, and of this node alone: {read}");
    }
}
