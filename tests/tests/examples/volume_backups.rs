//! Backups of volumes: rebuilding a cluster with PostgreSQL from a bucket; hooks, retention and restores.

use std::net::Ipv4Addr;
use std::process::Command;

use kactor_tests::harness::process;
use serde_json::Value;

use super::*;
use crate::backup::s3_server::{ACCESS_KEY, BUCKET, S3Server, SECRET_KEY};
use crate::backup::{assert_fails, stdout_of, wait_status};

const KEY: &str = "0123456789abcdef0123456789abcdef\n";
/// The address of the test's own network namespace, as `TestHosts` see it.
const SERVER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 203, 0, 254);

/// The file `frozen` stands for an application that is paused. `hang` and `fail` change what the pre hook does.
const APPLICATION: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata:
      labels: {app: app}
      annotations:
        pre.hook.backup.velero.io/command: >-
          ["sh", "-c", "cd /data; touch frozen; if rm hang; then touch hanging; sleep 1000; fi; test ! -e fail"]
        pre.hook.backup.velero.io/timeout: 10m
        post.hook.backup.velero.io/command: '["rm", "/data/frozen"]'
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: busybox:1.36
        command: [sleep, "100000"]
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"#;

fn has_programs(programs: &[(&str, &str)]) -> bool {
    programs.iter().all(|(program, flag)| Command::new(program).arg(flag).output().is_ok())
}

#[track_caller]
fn run(program: &str, args: &[&str]) -> String {
    stdout_of(process::run(Command::new(program).args(args), "")).trim().to_owned()
}

#[track_caller]
fn json_of(output: ProcessOutput) -> Value {
    serde_json::from_str(&stdout_of(output)).unwrap()
}

#[test]
fn lost_cluster_is_rebuilt_from_the_bucket_with_the_rows_of_the_last_backup() {
    let programs = [("weed", "version"), ("age-keygen", "--version"), ("curl", "--version")];
    let is_available = postgresql::is_available() && has_programs(&programs);
    let (Some(binary), true) = (kubectl_binaries().pop(), is_available) else {
        return skip(
            "this needs kubectl, weed and the packages age, curl, postgresql and busybox-static",
        );
    };
    let Some(mut hosts) = TestHosts::new(3) else { return };
    let mut server = S3Server::new_stopped().with_address(SERVER_ADDRESS);
    server.start();
    let safe = tempfile::tempdir().unwrap();
    let [identity, key] = ["identity", "key"].map(|it| safe.path().join(it).display().to_string());
    run("age-keygen", &["-o", &identity]);
    let recipient = run("age-keygen", &["-y", &identity]);
    std::fs::write(&key, KEY).unwrap();
    let image = postgresql::tarball_named(safe.path(), POSTGRES);
    let endpoint = server.http_endpoint();
    let s3 = [
        ["--s3", "--s3-insecure"],
        ["--s3-endpoint", endpoint.as_str()],
        ["--s3-bucket", BUCKET],
        ["--s3-access-key", ACCESS_KEY],
        ["--s3-secret-key", SECRET_KEY],
    ];
    let s3 = s3.as_flattened();
    for (index, runtime) in ["none", "embedded", "embedded"].into_iter().enumerate() {
        hosts.host(index).set_runtime(runtime);
        hosts.host(index).set_env("NO_PROXY", &SERVER_ADDRESS.to_string());
    }

    // The database runs on a worker, which gets the key from the cluster.
    let control_flags = [
        ["--snapshot-schedule", "@every 1s"],
        ["--s3-retention", "1000"],
        ["--snapshot-age-recipient", recipient.as_str()],
        ["--volume-backup-key-file", key.as_str()],
    ];
    hosts.host(0).spawn_with(&[s3, control_flags.as_flattened()].concat());
    hosts.host(0).wait_ready();
    let join_args = hosts.join_args("worker");
    let join_args: Vec<&str> = join_args.iter().map(String::as_str).collect();
    hosts.host(1).spawn_with(&[s3, join_args.as_slice()].concat());
    hosts.host(1).wait_ready();
    import(|it| hosts.all()[1].kactor(it), &image);
    let kubectl = Kubectl::for_host(binary.clone(), &hosts.all()[0], "default");
    kubectl.ok(&["create", "secret", "generic", "postgresql", "--from-literal=password=swordfish"]);
    kubectl.ok(&["apply", "-f", &example("postgresql.yaml")]);
    kubectl.ok(&["rollout", "status", "statefulset/postgresql", "--timeout=100s"]);
    kubectl.ok(&["label", "pvc/data-postgresql-0", "kactor.dev/backup=true"]);
    let hook =
        r#"pre.hook.backup.velero.io/command=["psql", "-U", "postgres", "-c", "checkpoint"]"#;
    kubectl.ok(&["annotate", "pod/postgresql-0", hook]);
    execute(&kubectl, "create table fruit (name text); insert into fruit values ('pear')");

    // The first of these may have begun before the label was set. The volume's backups are all later than the snapshot.
    let mut snapshot = hosts.status(0).unwrap()["snapshots"]["file"].clone();
    for _ in 0..2 {
        snapshot = wait_until("another snapshot is uploaded", || {
            let file = hosts.status(0)?["snapshots"]["file"].clone();
            if file == snapshot { Err(file.to_string()) } else { Ok(file) }
        });
    }
    let snapshot = snapshot.as_str().unwrap().rsplit('/').next().unwrap();
    for fruit in ["plum", "quince"] {
        stdout_of(hosts.all()[0].kactor(&["volume", "backup", "data-postgresql-0"]));
        execute(&kubectl, &format!("insert into fruit values ('{fruit}')"));
    }

    std::fs::remove_file(&key).unwrap();
    for index in [1, 0] {
        hosts.host(index).kill();
        stdout_of(hosts.all()[index].kactor(&["down", "--purge"]));
        hosts.host(index).set_runtime("none"); // There is nothing left to clean up.
    }
    let new_host = hosts.host(2);
    let restore = ["snapshot", "restore", snapshot, "--yes", "--age-identity", identity.as_str()];
    let mut command = new_host.command(&[&restore[..], s3].concat());
    command.args(["--volume-host", "host-2=host-3", "--data-dir"]).arg(new_host.data_dir());
    stdout_of(process::run(command.env("NO_PROXY", SERVER_ADDRESS.to_string()), ""));

    // Until the host can read the bucket, the database gets no volume, and the status says why.
    new_host.start();
    import(|it| hosts.all()[2].kactor(it), &image);
    wait_until("the missing volume is reported", || {
        let problems = hosts.problems(2)?;
        if problems.contains("is not restored yet on host-3") { Ok(()) } else { Err(problems) }
    });
    let kubectl = Kubectl::for_host(binary, &hosts.all()[2], "default");
    assert_eq!(kubectl.field("pod/postgresql-0", ".spec.nodeName"), "host-2");
    hosts.host(2).stop();
    hosts.host(2).spawn_with(s3);
    hosts.host(2).wait_ready();
    wait_rows(&kubectl, "pear plum");
    assert_eq!(kubectl.field("pod/postgresql-0", ".spec.nodeName"), "host-3");
}

#[test]
fn hooks_retention_and_restores_work_with_a_directory() {
    let is_root = nix::unistd::geteuid().is_root();
    if !is_root || !busybox::is_available() || !has_programs(&[("restic", "version")]) {
        return skip("this needs root and the packages busybox-static and restic");
    }
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Embedded);
    let [store, key] = ["backups", "key"].map(|it| cluster.dir().join(it).display().to_string());
    std::fs::write(&key, KEY).unwrap();
    let store_flag = format!("--volume-backup-dir={store}");
    cluster.spawn_with(&[
        &store_flag,
        &format!("--volume-backup-key-file={key}"),
        "--volume-backup-schedule=@every 1s",
        "--volume-backup-class=local",
        "--volume-backup-retention=1",
    ]);
    cluster.wait_ready();
    let Some(kubectl) = baseline_kubectl(&cluster) else { return };
    import(|it| cluster.kactor(it), &busybox::tarball_named(cluster.dir(), BUSYBOX));
    kubectl.set_up(APPLICATION);
    kubectl.ok(&["rollout", "status", "statefulset/app", "--timeout=100s"]);
    let volumes = cluster.data_dir().join("kubelet/volumes");
    let dir = volumes.join(kubectl.field("pvc/data", ".spec.volumeName"));
    let wait_for_file = |name: &str, exists: bool| {
        wait_until(&format!("whether {name} exists is {exists}"), || {
            if dir.join(name).exists() == exists { Ok(()) } else { Err("not yet".to_owned()) }
        });
    };
    let volume = |cluster: &TestCluster, args: &[&str]| {
        cluster.kactor(&[&["volume"][..], args, &["-n", kubectl.namespace.as_str()]].concat())
    };
    let last_backup = |cluster: &TestCluster| {
        json_of(volume(cluster, &["list", "-o", "json"]))["volumes"][0]["lastBackup"].clone()
    };
    let mut previous = Value::Null;
    for _ in 0..2 {
        previous = wait_until("another scheduled backup succeeds", || {
            let time = last_backup(&cluster);
            if time == previous { Err(cluster.kactor(&["status"]).combined()) } else { Ok(time) }
        });
    }
    let actions = stdout_of(cluster.kactor(&["history"]));
    assert!(!actions.contains("kactor-volume-backup"), "{actions}");

    // kactor is killed between the hooks. It comes back without a schedule, and with only the cluster's key.
    std::fs::write(dir.join("hang"), "").unwrap();
    wait_for_file("hanging", true);
    cluster.kill();
    assert!(dir.join("frozen").exists());
    let scratch = volumes.join(".backup").join(dir.file_name().unwrap());
    std::fs::create_dir_all(scratch.join("copy")).unwrap();
    cluster.spawn_with(&[&store_flag, "--volume-backup-verify=0"]);
    cluster.wait_ready();
    wait_for_file("frozen", false);
    wait_until("the killed backup's copy is removed", || {
        if scratch.exists() { Err("not yet".to_owned()) } else { Ok(()) }
    });

    std::fs::write(dir.join("fail"), "").unwrap();
    wait_until("the backup fails in its pre hook", || {
        let output = volume(&cluster, &["backup", "data"]);
        let has_failed = !output.is_ok() && output.stderr.contains("pre-backup hook of pod app-0");
        if has_failed { Ok(()) } else { Err(output.combined()) }
    });
    assert!(!dir.join("frozen").exists(), "the post hook runs after a failure");
    wait_status(&cluster, "the failure is reported", |it| {
        it["problems"].to_string().contains("VolumeBackup")
    });
    std::fs::remove_file(dir.join("fail")).unwrap();

    // The restart has reset the retention to its default, so this adds to the one scheduled backup.
    std::fs::write(dir.join("file"), "saved").unwrap();
    stdout_of(volume(&cluster, &["backup", "data", "--verify"]));
    std::fs::write(dir.join("file"), "changed").unwrap();
    let listed = json_of(volume(&cluster, &["backups", "data", "-o", "json"]));
    assert_eq!(listed["backups"].as_array().unwrap().len(), 2, "{listed}");
    let repository = listed["backups"][0]["repository"].as_str().unwrap();
    let restic = ["--no-cache", "-r", repository, "-p", &key, "dump", "latest", "/volume/file"];
    assert_eq!(run("restic", &restic), "saved");

    stdout_of(volume(&cluster, &["restore", "data", "--to", "copy"]));
    kubectl.wait_for(&["get", "pvc/copy", "-o", "jsonpath={.status.phase}"], |it| it == "Bound");
    let copy = volumes.join(kubectl.field("pvc/copy", ".spec.volumeName"));
    assert_eq!(std::fs::read_to_string(copy.join("file")).unwrap(), "saved");
    assert!(copy.join("frozen").exists(), "the backup was made between the hooks");
    assert_fails(&volume(&cluster, &["restore", "data", "--to", "copy"]), "already exists");

    stdout_of(volume(&cluster, &["restore", "data", "--yes", "-o", "json"]));
    kubectl.wait_for(&["exec", "app-0", "--", "cat", "/data/file"], |it| it == "saved");
    let listed = wait_until("the replaced data is in the trash", || {
        let listed = json_of(volume(&cluster, &["list", "-o", "json"]));
        let trashed =
            listed["volumes"].as_array().unwrap().iter().find(|it| it["state"] == "Trash");
        trashed.cloned().ok_or(listed.to_string())
    });
    let trashed = Path::new(listed["path"].as_str().unwrap()).join("file");
    assert_eq!(std::fs::read_to_string(trashed).unwrap(), "changed");

    // One volume is lost, and its backup is unreadable at first. The other volume keeps its data.
    std::fs::copy("/bin/sh", copy.join("large")).unwrap();
    stdout_of(volume(&cluster, &["backup", "copy"]));
    std::fs::write(dir.join("file"), "newer").unwrap();
    std::fs::remove_dir_all(&copy).unwrap();
    let packs = Path::new(repository).with_file_name("copy").join("data");
    let hidden = packs.with_file_name("hidden");
    std::fs::rename(&packs, &hidden).unwrap();
    assert_fails(&volume(&cluster, &["restore", "--lost", "--yes"]), "nothing was changed");
    std::fs::rename(&hidden, &packs).unwrap();
    // The largest pack holds file content, which a check of the structure does not read.
    let entries = |dir: &Path| std::fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let all_packs = entries(&packs).flat_map(|it| entries(&it).collect::<Vec<_>>());
    let pack = all_packs.max_by_key(|it| it.metadata().unwrap().len()).unwrap();
    std::fs::rename(&pack, &hidden).unwrap();
    assert_fails(&volume(&cluster, &["restore", "--lost", "--yes"]), "failed to restore");
    stdout_of(volume(&cluster, &["restore", "copy", "--cancel"]));
    assert_fails(&volume(&cluster, &["restore", "copy", "--cancel"]), "is not being restored");
    assert!(!copy.exists());
    std::fs::rename(&hidden, &pack).unwrap();
    stdout_of(volume(&cluster, &["restore", "--lost", "--yes"]));
    assert_eq!(std::fs::read_to_string(copy.join("file")).unwrap(), "saved");
    assert_eq!(std::fs::read_to_string(dir.join("file")).unwrap(), "newer");

    let mut bytes = std::fs::read(&pack).unwrap();
    bytes[100] ^= 1;
    std::fs::write(&pack, bytes).unwrap();
    assert_fails(&volume(&cluster, &["restore", "copy", "--yes"]), "failed to");
    assert_fails(&volume(&cluster, &["backup", "copy"]), "is damaged");
    // A PV that comes back from the trash has no record either.
    let pv = format!("pv/{}", kubectl.field("pvc/copy", ".spec.volumeName"));
    kubectl.ok(&["annotate", &pv, "kactor.dev/backup-status-"]);
    assert_fails(&volume(&cluster, &["backup", "copy"]), "is damaged");
    std::fs::rename(packs.parent().unwrap(), cluster.dir().join("damaged")).unwrap();
    stdout_of(volume(&cluster, &["backup", "copy"]));

    // The disk of the backups is missing after a boot.
    cluster.kill();
    std::fs::rename(&store, cluster.dir().join("unmounted")).unwrap();
    cluster.spawn_with(&[&store_flag]);
    cluster.wait_ready();
    wait_status(&cluster, "the missing backups are reported", |it| {
        it["problems"].to_string().contains("the earlier backups of volumes")
    });
    wait_until("a backup is refused", || {
        let output = volume(&cluster, &["backup", "copy"]);
        if output.stderr.contains("mount their disk") { Ok(()) } else { Err(output.combined()) }
    });
    assert!(!Path::new(&store).exists());
}

#[test]
fn worker_without_flags_gets_the_clusters_bucket_without_a_restart() {
    let is_available =
        busybox::is_available() && has_programs(&[("weed", "version"), ("curl", "--version")]);
    let (Some(binary), true) = (kubectl_binaries().pop(), is_available) else {
        return skip("this needs kubectl, weed and the packages curl and busybox-static");
    };
    let Some(mut hosts) = TestHosts::new(2) else { return };
    let mut server = S3Server::new_stopped().with_address(SERVER_ADDRESS);
    server.start();
    for (index, runtime) in ["none", "embedded"].into_iter().enumerate() {
        hosts.host(index).set_runtime(runtime);
        hosts.host(index).set_env("NO_PROXY", &SERVER_ADDRESS.to_string());
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SHARED_CREDENTIALS_FILE", "AWS_PROFILE"] {
            hosts.host(index).set_env(name, "");
        }
    }
    hosts.host(0).start();
    hosts.join(1, "worker");
    let files = tempfile::tempdir().unwrap();
    import(|it| hosts.all()[1].kactor(it), &busybox::tarball_named(files.path(), BUSYBOX));
    let kubectl = Kubectl::for_host(binary, &hosts.all()[0], "default");
    kubectl.set_up(APPLICATION);
    kubectl.ok(&["rollout", "status", "statefulset/app", "--timeout=100s"]);

    let [key, credentials] = ["key", "s3"].map(|it| files.path().join(it).display().to_string());
    std::fs::write(&key, KEY).unwrap();
    let profile =
        format!("[default]\naws_access_key_id={ACCESS_KEY}\naws_secret_access_key={SECRET_KEY}\n");
    std::fs::write(&credentials, profile).unwrap();
    let endpoint = server.http_endpoint();
    let flags = [
        ["--s3", "--s3-insecure"],
        ["--s3-endpoint", endpoint.as_str()],
        ["--s3-bucket", BUCKET],
        ["--volume-backup-key-file", key.as_str()],
        ["--volume-backup-schedule", "@every 5s"],
        ["--volume-backup-class", "local"],
    ];
    for (access, lacks_credentials) in [
        (&["--s3-access-key", ACCESS_KEY, "--s3-secret-key", SECRET_KEY][..], true),
        (&["--s3-credentials-file", credentials.as_str()][..], false),
    ] {
        hosts.host(0).stop();
        hosts.host(0).spawn_with(&[flags.as_flattened(), access].concat());
        hosts.host(0).wait_ready();
        wait_until("the worker has the new settings", || {
            let problems = hosts.problems(1)?;
            (problems.contains("has no credentials") == lacks_credentials)
                .then_some(())
                .ok_or(problems)
        });
    }
    wait_until("the worker backs up its volume on the cluster's schedule", || {
        let record = kubectl.ok(&["get", "pv", "-o", "yaml"]);
        if record.contains("lastSuccess") { Ok(()) } else { Err(record) }
    });
    stdout_of(hosts.all()[0].kactor(&["volume", "restore", "data", "--to", "copy", "--yes"]));
    server.curl("GET", "/volumes/default/data/config").unwrap();
}
