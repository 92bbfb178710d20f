//! What kactor does while it is recorded. Together, the scenarios write every kind of file of a single host.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use kactor_tests::harness::{RestRequest, binary, busybox, skip, wait_until};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::cuts::LossPattern;
use super::machine::Machine;
use super::promises::{
    self, CONFIG_MAPS, PODS, Promise, SECRETS, check_dns, check_ingress, check_pod_serves,
    http_server_pod,
};
use super::run::ScenarioRun;

/// Two values for Secrets and ConfigMaps: `one` and `two` in Base64.
const ONE: Option<&str> = Some("b25l");
const TWO: Option<&str> = Some("dHdv");

fn without_containers() -> Option<ScenarioRun> {
    Machine::new("hollow").map(ScenarioRun::new)
}

fn with_containers() -> Option<ScenarioRun> {
    if !busybox::is_available() {
        skip("containers need the package busybox-static");
        return None;
    }
    Machine::new("embedded").map(ScenarioRun::new)
}

fn create_update_and_delete(run: &ScenarioRun, prefix: &str) {
    for collection in [CONFIG_MAPS, SECRETS] {
        let [kept, deleted] = ["kept", "deleted"].map(|it| format!("{prefix}-{it}"));
        run.change(collection, &kept, None, ONE);
        run.change(collection, &deleted, None, ONE);
        run.change(collection, &kept, ONE, TWO);
        run.change(collection, &deleted, ONE, None);
    }
}

fn create_token(run: &ScenarioRun, subject: &str) -> String {
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let response =
        run.api().post(path, &json!({"spec": {"expirationSeconds": 30 * 86_400}})).unwrap();
    let token = response["status"]["token"].as_str().unwrap().to_owned();
    run.promise(subject, Promise::Token { token: token.clone(), is_valid: true });
    token
}

fn create(run: &ScenarioRun, collection: &str, object: &Value) -> Value {
    let created = run.api().post(collection, object).unwrap();
    let path = format!("{collection}/{}", object["metadata"]["name"].as_str().unwrap());
    run.promise(&path, Promise::Exists(path.clone()));
    created
}

/// Waits until a field of `kactor status -o json` is set and differs from `old`.
fn wait_status_change(run: &ScenarioRun, pointer: &str, old: &Value) -> Value {
    wait_until(&format!("{pointer} in the status changes"), || {
        let status = promises::status(&run.machine)?;
        let value = status.pointer(pointer).filter(|it| !it.is_null() && *it != old);
        value.cloned().ok_or_else(|| status.to_string())
    })
}

#[test]
fn first_start() {
    let Some(mut run) = without_containers() else { return };
    run.up();
    create_token(&run, "a token");
    create_update_and_delete(&run, "first");
    run.try_power_cuts();
}

#[test]
fn clean_stop_and_restart() {
    let Some(mut run) = without_containers() else { return };
    run.up();
    run.end_setup();
    create_update_and_delete(&run, "before");
    run.down();
    run.up();
    create_update_and_delete(&run, "after");
    run.try_power_cuts();
}

/// Each round writes enough for a checkpoint. Long names spread its rows over many pages.
#[test]
fn writes_across_checkpoints() {
    const ROUNDS: usize = 4;
    const OBJECTS_PER_ROUND: usize = 1100;
    const CHECKPOINT: &str = "/store/checkpoint/index";
    let Some(mut run) = without_containers() else { return };
    run.up();
    create_update_and_delete(&run, "before");
    run.end_setup();
    let value = "x".repeat(8000);
    for round in 0..ROUNDS {
        let checkpoint = promises::status(&run.machine).unwrap().pointer(CHECKPOINT).cloned();
        let names: Vec<String> = (0..OBJECTS_PER_ROUND)
            .map(|it| sha256(format!("{round}-{it}").as_bytes())[..32].repeat(7))
            .collect();
        let objects =
            names.iter().map(|it| json!({"metadata": {"name": it}, "data": {"value": value}}));
        let requests: Vec<_> = objects.map(|it| RestRequest::post(CONFIG_MAPS, &it)).collect();
        run.api()
            .send_all(&requests, |it| run.promise_values(CONFIG_MAPS, &names[it], &[Some(&value)]));
        wait_status_change(&run, CHECKPOINT, &checkpoint.unwrap_or_default());
    }
    run.try_power_cuts();
}

#[test]
fn key_rotation() {
    let Some(mut run) = without_containers() else { return };
    run.up();
    create_update_and_delete(&run, "old-key");
    let old_token = create_token(&run, "the old token");
    run.end_setup();
    run.promise("the rotation", Promise::UnfinishedRotation);
    run.command(&["rotate", "secrets-key"]);
    create_update_and_delete(&run, "new-key");
    run.command(&["rotate", "token-key"]);
    create_token(&run, "the new token");
    run.withdraw("the old token");
    run.command(&["rotate", "token-key", "--revoke-old", "--force"]);
    run.promise("the old token", Promise::Token { token: old_token, is_valid: false });
    run.command(&["rotate", "ca"]);
    run.try_power_cuts();
}

#[test]
fn snapshot_save_and_restore() {
    let Some(mut machine) = Machine::new("hollow") else { return };
    fs::create_dir(machine.path("backup")).unwrap();
    machine.flags.extend(["--snapshot-schedule", "@every 2s", "--snapshot-retention", "10000"]);
    let mut run = ScenarioRun::new(machine);
    run.up();
    create_update_and_delete(&run, "saved");
    create_token(&run, "a token");
    let scheduled = wait_status_change(&run, "/snapshots/file", &Value::Null);
    run.end_setup();
    let snapshot = run.machine.path("backup/manual.snapshot");
    run.command(&["snapshot", "save", snapshot.to_str().unwrap()]);
    run.promise("the saved snapshot", Promise::Snapshot(snapshot.clone()));
    let scheduled = wait_status_change(&run, "/snapshots/file", &scheduled);
    run.promise("the scheduled snapshot", Promise::Snapshot(scheduled.as_str().unwrap().into()));
    run.change(CONFIG_MAPS, "saved-kept", TWO, ONE);
    run.down();
    run.machine.flags.truncate(2);

    run.promise("the restore", Promise::UnfinishedRestore(snapshot.clone()));
    run.promise_values(CONFIG_MAPS, "saved-kept", &[ONE, TWO]);
    run.withdraw("the cluster ID");
    run.command(&["snapshot", "restore", snapshot.to_str().unwrap(), "--force", "--yes"]);
    run.withdraw("the restore");
    run.promise_values(CONFIG_MAPS, "saved-kept", &[TWO]);
    run.up();
    create_update_and_delete(&run, "restored");
    run.try_power_cuts();
}

fn import_image(run: &mut ScenarioRun) {
    let tarball = busybox::tarball(run.machine.host().dir());
    // The node accepts images a little after the API is ready.
    wait_until("the node is ready", || {
        let log = run.machine.log();
        if log.contains("\n  ready ") { Ok(()) } else { Err(log) }
    });
    run.command(&["image", "import", tarball.to_str().unwrap()]);
    run.promise("the image", Promise::Image);
}

fn wait_pod_serves(run: &ScenarioRun, pod: &str, path: &str, text: &str) {
    wait_until(&format!("{pod} serves {path}"), || check_pod_serves(run.api(), pod, path, text));
}

/// As soon as the pod is stored, it must run after every power cut.
fn start_plain_pod(run: &ScenarioRun, pod: &'static str) {
    let (path, text) = ("/etc/passwd", "root:");
    run.api().post(PODS, &http_server_pod(pod, "")).unwrap();
    run.promise(&format!("the pod {pod}"), Promise::PodServes { pod, path, text });
    wait_pod_serves(run, pod, path, text);
}

/// Waits until the node has removed the pod's record.
fn delete_plain_pod(run: &ScenarioRun, pod: &str) {
    run.withdraw(&format!("the pod {pod}"));
    let path = format!("{PODS}/{pod}");
    let uid = run.api().get(&path).unwrap()["metadata"]["uid"].take();
    run.api().send(RestRequest::delete(&path)).unwrap();
    let record = run.machine.host().data_dir().join("pods/pods").join(uid.as_str().unwrap());
    wait_until("the pod's record is removed", || match record.exists() {
        true => Err(format!("{record:?} exists")),
        false => Ok(()),
    });
}

#[test]
fn image_import_and_first_use() {
    let Some(mut run) = with_containers() else { return };
    run.up();
    run.end_setup();
    import_image(&mut run);
    start_plain_pod(&run, "first");
    delete_plain_pod(&run, "first");
    run.try_power_cuts();
}

/// Starts the pod `web`, which mounts a PVC, a ConfigMap, a Secret and an `emptyDir`. It writes a file to the PVC and
/// syncs it. Once the ConfigMap `volume-used` exists, a new container leaves the file alone, so that its loss shows.
fn start_pod_with_volumes(run: &ScenarioRun) {
    run.change(CONFIG_MAPS, "settings", None, Some("from-a-configmap"));
    run.change(SECRETS, "password", None, ONE);
    let claim = json!({
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });
    create(run, "/api/v1/namespaces/default/persistentvolumeclaims", &claim);
    let script = "[ \"$USED\" ] || { echo first >>/data/file; busybox sync /data/file /data; }
                  echo scratch >/scratch/file";
    let mut pod = http_server_pod("web", script);
    pod["spec"]["volumes"] = json!([
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "settings", "configMap": {"name": "settings"}},
        {"name": "password", "secret": {"secretName": "password"}},
        {"name": "scratch", "emptyDir": {}},
    ]);
    let container = &mut pod["spec"]["containers"][0];
    container["volumeMounts"] = ["data", "settings", "password", "scratch"]
        .into_iter()
        .map(|it| json!({"name": it, "mountPath": format!("/{it}")}))
        .collect();
    let used = json!({"name": "volume-used", "key": "value", "optional": true});
    container["env"] = json!([{"name": "USED", "valueFrom": {"configMapKeyRef": used}}]);
    create(run, PODS, &pod);
    for (path, text) in [
        ("/data/file", "first"),
        ("/settings/value", "from-a-configmap"),
        ("/password/value", "one"),
        ("/scratch/file", "scratch"),
        ("/etc/hosts", "localhost"),
        ("/etc/resolv.conf", "nameserver"),
    ] {
        run.promise(
            &format!("{path} in the pod web"),
            Promise::PodServes { pod: "web", path, text },
        );
    }
    wait_pod_serves(run, "web", "/data/file", "first");
    run.change(CONFIG_MAPS, "volume-used", None, ONE);
}

/// Exposes the pod `web`, and waits until the dataplane serves it and has saved its state.
fn expose_pod(run: &ScenarioRun) {
    const ADDRESS: [u8; 4] = [10, 96, 7, 7];
    let (path, text) = ("/etc/passwd", "root:");
    let service = json!({
        "metadata": {"name": "web"},
        "spec": {"selector": {"app": "web"}, "clusterIP": "10.96.7.7", "ports": [{"port": 80}]},
    });
    create(run, "/api/v1/namespaces/default/services", &service);
    run.promise("cluster DNS", Promise::Dns(ADDRESS));
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let rule = json!({"host": "web.test", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    let ingress = json!({"metadata": {"name": "web"}, "spec": {"ingressClassName": "kactor", "rules": [rule]}});
    create(run, "/apis/networking.k8s.io/v1/namespaces/default/ingresses", &ingress);
    run.promise("the Ingress", Promise::Ingress { path, text });
    wait_until("cluster DNS answers", || check_dns(&run.machine, ADDRESS));
    wait_until("the Ingress serves", || check_ingress(&run.machine, path, text));
    for (file, text) in [("zone.json", "10.96.7.7"), ("ingress.json", "web.test")] {
        wait_until(&format!("the dataplane saves {file}"), || {
            let path = run.machine.host().data_dir().join("dataplane").join(file);
            let saved = fs::read_to_string(path).unwrap_or_default();
            if saved.contains(text) { Ok(()) } else { Err(saved) }
        });
    }
}

#[test]
fn pods_volumes_and_dataplane() {
    let Some(mut run) = with_containers() else { return };
    run.up();
    import_image(&mut run);
    start_plain_pod(&run, "deleted");
    run.end_setup();
    start_pod_with_volumes(&run);
    delete_plain_pod(&run, "deleted");
    expose_pod(&run);
    run.try_power_cuts();
}

/// The power fails again while the host recovers from a cut.
#[test]
fn second_power_cut() {
    let Some(mut run) = with_containers() else { return };
    run.up();
    import_image(&mut run);
    start_plain_pod(&run, "old");
    run.end_setup();
    create_update_and_delete(&run, "before");
    run.reboot(LossPattern::Data);
    run.up();
    wait_pod_serves(&run, "old", "/etc/passwd", "root:");
    create_update_and_delete(&run, "between");
    run.try_power_cuts();
}

fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|it| format!("{it:02x}")).collect()
}

#[test]
fn upgrade_command() {
    let Some(mut machine) = Machine::new("hollow") else { return };
    let (path, next) = (machine.path("bin/kactor"), machine.host().dir().join("next"));
    fs::create_dir(machine.path("bin")).unwrap();
    // Without its symbols, the binary takes half as long to send.
    machine.run(Command::new("strip").arg("-o").arg(&path).arg(binary::kactor())).unwrap();
    machine.set_program(&path);
    let old: Arc<[u8]> = fs::read(&path).unwrap().into();
    // Trailing bytes give the binary another checksum.
    let new: Arc<[u8]> = [&old[..], b"next"].concat().into();
    fs::write(&next, &new).unwrap();
    let checksum = machine.run(Command::new("sha256sum").arg(&next)).unwrap();

    let mut run = ScenarioRun::new(machine);
    run.up();
    create_update_and_delete(&run, "before");
    run.end_setup();
    let contents = vec![old.clone(), new.clone()];
    run.promise("the binary", Promise::File { path: path.clone(), contents });
    run.command(&[
        "upgrade",
        next.to_str().unwrap(),
        "--sha256",
        &checksum[..64],
        "--min-ready",
        "0",
    ]);
    run.promise("the binary", Promise::File { path, contents: vec![new] });
    let path = run.machine.host().data_dir().join("previous-binary");
    run.promise("the previous binary", Promise::File { path, contents: vec![old] });
    run.try_power_cuts();
}

/// This build starts on the data of a released version, and may convert its formats.
#[test]
fn first_start_on_released_data() {
    let Some(mut machine) = Machine::new("hollow") else { return };
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/released/6c6b7c95");
    let mut unpack = Command::new("tar");
    unpack.args(["--transform", "s/^one/data/", "-xf"]).arg(released.join("killed.tar.gz"));
    machine.run(unpack.current_dir(machine.disk().root())).unwrap();
    machine.flags.extend(["--pod-cidr", "10.61.0.0/16", "--service-cidr", "10.62.0.0/16"]);
    let mut run = ScenarioRun::new(machine);
    for name in fs::read_to_string(released.join("acknowledged.txt")).unwrap().lines() {
        run.promise(name, Promise::Exists(format!("/api/v1/namespaces/shop/configmaps/{name}")));
    }
    run.up();
    create_update_and_delete(&run, "upgraded");
    run.down();
    run.try_power_cuts();
}
