//! What is done for a pod, with a pretended host.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::StreamExt;
use futures::future::{Either, select};
use kactor_devices::Times;
use kactor_drivers::hollow::HollowDriver;
use kactor_drivers::{Image, ImageConfig};
use kactor_images::Keyring;
use kactor_protocol::node::ApiReply;
use kactor_runtime::env::Machine;
use kactor_volumes::plan::Source;

use super::*;
use crate::host_volumes::HostVolumes;
use crate::machine::Subject;
use crate::ports::Unanswered;
use crate::start::NodeParts;

/// Knows no object, and notes which were asked for.
#[derive(Default)]
struct Empty(Mutex<Vec<Option<String>>>);

#[async_trait]
impl ControlPlane for Empty {
    async fn call(&self, call: CallApi) -> Result<ApiReply, Unanswered> {
        self.0.lock().unwrap().push(call.target.name);
        Ok(ApiReply { code: 404, body: bytes::Bytes::new() })
    }
}

/// Cannot be reached.
struct Away;

#[async_trait]
impl ControlPlane for Away {
    async fn call(&self, _: CallApi) -> Result<ApiReply, Unanswered> {
        Err(Unanswered { why: "nobody is there".to_owned() })
    }
}

/// Has every pull secret that it is asked for, each with a password of its own.
struct Keys;

fn pull_secret(name: &str) -> Value {
    let config = json!({"auths": {"r.io": {"username": "u", "password": name}}}).to_string();
    json!({
        "metadata": {"namespace": "d", "name": name, "uid": name},
        "type": "kubernetes.io/dockerconfigjson",
        "data": {".dockerconfigjson": BASE64.encode(config)},
    })
}

#[async_trait]
impl ControlPlane for Keys {
    async fn call(&self, call: CallApi) -> Result<ApiReply, Unanswered> {
        let secret = pull_secret(&call.target.name.unwrap_or_default());
        Ok(ApiReply { code: 200, body: secret.to_string().into() })
    }
}

pub(crate) fn host(machine: &Machine, control: Arc<dyn ControlPlane>) -> Host {
    let config = NodeConfig {
        node_name: "n".to_owned(),
        domain: "cluster.local".to_owned(),
        pod_logs: PathBuf::new(),
        host_resolver: Resolver::default(),
        facts: NodeFacts::default(),
        memory_bytes: 0,
    };
    let driver = Arc::new(HollowDriver::new(machine.env().clone()));
    NodeParts::pretending(driver).host(machine.env(), control, config)
}

#[test]
fn a_pod_is_told_the_addresses_that_it_has() {
    let machine = Machine::start();
    let mut host = host(&machine, Arc::new(Empty::default()));
    host.addresses = HostAddresses::fixed(vec!["192.0.2.1".to_owned()]);
    let sandbox = Sandbox::Ready { id: "s".to_owned(), addresses: vec!["10.0.0.9".to_owned()] };
    let seen = Observed { sandbox, ..Observed::default() };
    for (spec, expected) in [("", "10.0.0.9"), (r#","hostNetwork":true"#, "192.0.2.1")] {
        let text = format!(r#"{{"metadata":{{"uid":"u"}},"spec":{{"containers":[]{spec}}}}}"#);
        let pod = crate::spec::parse(text.as_bytes()).unwrap();
        let facts = facts(&host, &pod, &seen);
        assert_eq!(
            (facts.pod_addresses, facts.host_addresses),
            (vec![expected.to_owned()], vec!["192.0.2.1".to_owned()])
        );
    }
}

#[test]
fn a_volume_whose_object_is_gone_hinders_no_other() {
    let machine = Machine::start();
    let host = host(&machine, Arc::new(Empty::default()));
    let pod = crate::spec::parse(
        br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{"containers":[],
        "volumes":[{"name":"a","configMap":{"name":"gone"}},{"name":"b","emptyDir":{}}]}}"#,
    )
    .unwrap();
    let bring = async move {
        let seen = Observed::default();
        let again = bring_up_to_date(&host, &pod, &seen).await;
        (again, mount_all(&host, &pod, &seen).await)
    };
    let (again, first) = machine.block_on(bring).unwrap();
    let why = "MountVolume.SetUp failed for volume \"a\" : configmap \"gone\" not found";
    let (places, trouble) = again.unwrap();
    assert_eq!(places.into_keys().collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(trouble.as_deref(), Some(why));
    assert_eq!(first.unwrap_err(), why);
}

/// The volume `a` is a claim's, `b` a Secret's that need not exist.
fn with_a_claim() -> Pod {
    crate::spec::parse(
        br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{"containers":[],
        "volumes":[{"name":"a","persistentVolumeClaim":{"claimName":"claim"}},
        {"name":"b","secret":{"secretName":"later","optional":true}}]}}"#,
    )
    .unwrap()
}

#[test]
fn a_running_pods_files_need_no_claim() {
    let machine = Machine::start();
    let control = Arc::new(Empty::default());
    let host = host(&machine, control.clone());
    let work = async move { refresh(&host, &with_a_claim(), &Observed::default()).await };
    assert_eq!(machine.block_on(work).unwrap(), Ok(()));
    assert_eq!(*control.0.lock().unwrap(), [Some("later".to_owned())]);
}

#[test]
fn a_container_begins_again_in_volumes_that_nobody_can_ask_for() {
    let machine = Machine::start();
    let host = host(&machine, Arc::new(Away));
    let folder = Source::Folder { volume: "pvc-1".to_owned() };
    let claims = [("a".to_owned(), folder)].into();
    let seen = Observed { claims, ..Observed::default() };
    let work = async move { bring_up_to_date(&host, &with_a_claim(), &seen).await };
    let (places, trouble) = machine.block_on(work).unwrap().unwrap();
    assert_eq!(places.into_keys().collect::<Vec<_>>(), ["a", "b"]);
    assert!(trouble.is_some());
}

#[test]
fn an_image_that_is_a_volume_is_fetched_with_that_of_its_container() {
    let machine = Machine::start();
    let control = Arc::new(Empty::default());
    let host = host(&machine, control.clone());
    let pod = crate::spec::parse(
        br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{
        "imagePullSecrets":[{"name":"key"}],
        "volumes":[{"name":"v","image":{"reference":"r.io/data:1","pullPolicy":"Always"}},
        {"name":"unused","image":{"reference":"r.io/other:1","pullPolicy":"Always"}}],
        "containers":[{"name":"a","image":"r.io/app:1","imagePullPolicy":"Always",
        "volumeMounts":[{"name":"v","mountPath":"/v"}]}]}}"#,
    );
    let task = Task {
        pod: Arc::new(pod.unwrap()),
        seen: Observed::default(),
        action: Action::EnsureImage { container: "a".to_owned() },
        kill_at: None,
    };
    let (told, _news) = Told::of(&Subject::Container("a".to_owned()));
    let effect = machine.block_on(async move { perform(&host, &task, told).await });
    assert_eq!(effect.unwrap(), Effect::ImageReady { container: "a".to_owned() });
    // Each pull asks for its key: one for the container, one for what it mounts.
    assert_eq!(*control.0.lock().unwrap(), vec![Some("key".to_owned()); 2]);
}

#[test]
fn a_missing_pull_secret_is_told_of_and_one_without_a_name_is_passed_over() {
    let machine = Machine::start();
    let control = Arc::new(Empty::default());
    let host = host(&machine, control.clone());
    let pod = crate::spec::parse(
        br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{
        "imagePullSecrets":[{"name":""},{},{"name":"later"}],
        "containers":[{"name":"a","image":"r.io/app:1","imagePullPolicy":"Always"}]}}"#,
    );
    let task = Task {
        pod: Arc::new(pod.unwrap()),
        seen: Observed::default(),
        action: Action::EnsureImage { container: "a".to_owned() },
        kill_at: None,
    };
    let (told, news) = Told::of(&Subject::Container("a".to_owned()));
    let effect = machine.block_on(async move { perform(&host, &task, told).await });
    let told: Vec<Happened> = futures::executor::block_on(news.collect());
    assert_eq!(effect.unwrap(), Effect::ImageReady { container: "a".to_owned() });
    assert_eq!(*control.0.lock().unwrap(), [Some("later".to_owned())]);
    let warned = told.iter().find(|it| !it.normal).unwrap();
    assert_eq!(warned.reason, "FailedToRetrieveImagePullSecret");
    assert!(warned.message.contains("(later)"), "{}", warned.message);
}

#[test]
fn a_pod_that_ended_while_its_node_began_anew_leaves_no_volumes() {
    let machine = Machine::start();
    let mut host = host(&machine, Arc::new(Empty::default()));
    let root = tempfile::tempdir().unwrap();
    host.volumes = Arc::new(HostVolumes::new(machine.env().clone(), root.path().to_owned()));
    let left = root.path().join("pods/u/volumes/kubernetes.io~empty-dir/b");
    std::fs::create_dir_all(&left).unwrap();
    let task = Task {
        pod: Arc::new(with_a_claim()),
        seen: Observed::default(),
        action: Action::GiveUpObject,
        kill_at: None,
    };
    let (told, _news) = Told::of(&Subject::Object);
    let effect = machine.block_on(async move { perform(&host, &task, told).await });
    assert_eq!(effect.unwrap(), Effect::ObjectGivenUp);
    assert!(!root.path().join("pods/u").exists());
}

#[test]
fn an_image_that_was_pulled_with_a_secret_is_for_pods_that_have_it() {
    const IMAGE: &str = "r.io/app:1";
    let machine = Machine::start();
    let host = host(&machine, Arc::new(Keys));
    let image = Image {
        id: "sha256:1".to_owned(),
        tags: vec![IMAGE.to_owned()],
        digests: vec!["r.io/app@sha256:2".to_owned()],
        size_bytes: 1,
        config: ImageConfig::default(),
    };
    let owner = Keyring::new(&[pull_secret("key")]).find(IMAGE).remove(0).credentials;
    host.pulled.begin(IMAGE).unwrap().came(&image, owner.as_ref()).unwrap();
    for (secrets, expected) in [
        ("", false),
        (r#"{"name":"key"}"#, true),
        (r#"{"name":"other"}"#, false),
        (r#"{"name":"other"},{"name":"key"}"#, true),
    ] {
        let text = format!(
            r#"{{"metadata":{{"name":"web","namespace":"d","uid":"u"}},
            "spec":{{"containers":[],"imagePullSecrets":[{secrets}]}}}}"#
        );
        let pod = crate::spec::parse(text.as_bytes()).unwrap();
        let (host, image) = (host.clone(), image.clone());
        let work = async move { may_use(&host, &pod, IMAGE, &image).await };
        assert_eq!(machine.block_on(work).unwrap(), expected, "{secrets}");
    }
}

#[test]
fn what_pods_have_left_is_taken_back_by_one_at_a_time() {
    let (machine, folder) = (Machine::start(), tempfile::tempdir().unwrap());
    let held = r#"{"cu":{"namespace":"d","name":"c","drivers":["away.io"],"pods":{"gone":["g"]}}}"#;
    std::fs::write(folder.path().join("claims.json"), held).unwrap();
    let times = Times::default();
    let devices = Devices::start(machine.env(), folder.path(), folder.path(), times).unwrap();
    let mut host = host(&machine, Arc::new(Empty::default()));
    host.devices = Some(Arc::new(devices));
    let ended = machine.block_on(async move {
        let first = Box::pin(take_back_left(&host, &BTreeSet::new()));
        let soon = || Box::pin(host.env.sleep(Duration::from_secs(2)));
        let Either::Right((_, first)) = select(first, soon()).await else {
            panic!("the driver is away")
        };
        let _second = take_back_left(&host, &BTreeSet::new());
        matches!(select(first, soon()).await, Either::Left(_))
    });
    assert!(ended.unwrap());
}

#[test]
fn variables_come_from_files_inside_the_pods_volume_and_from_no_others() {
    let (machine, root) = (Machine::start(), tempfile::tempdir().unwrap());
    let volume = root.path().join("volume");
    std::fs::create_dir(&volume).unwrap();
    std::fs::write(volume.join("env"), "K='inside'").unwrap();
    std::fs::write(volume.join("long"), vec![b'\n'; 2 << 20]).unwrap();
    std::fs::write(root.path().join("env"), "K='outside'").unwrap();
    std::os::unix::fs::symlink("../env", volume.join("link")).unwrap();
    let volumes = Arc::new(HostVolumes::new(machine.env().clone(), root.path().to_owned()));
    let host = Host { volumes, ..host(&machine, Arc::new(Away)) };
    let folders = [("v".to_owned(), volume)].into();
    for (path, key, optional, expected) in [
        ("env", "K", false, Ok("A=inside B=inside!")),
        ("/env", "K", false, Ok("A=inside B=inside!")),
        ("env", "L", true, Ok("B=$(A)!")),
        ("none", "K", true, Ok("B=$(A)!")),
        (
            "env",
            "L",
            false,
            Err("env A: file \"env\" of volume \"v\": it has no value for key \"L\""),
        ),
        ("none", "K", false, Err("it does not exist")),
        ("link", "K", true, Err("it leads out of the volume")),
        (".", "K", true, Err("it is no regular file")),
        ("long", "K", true, Err("it has more than 1048576 bytes")),
    ] {
        let from = json!({ "volumeName": "v", "path": path, "key": key, "optional": optional });
        let env = json!([{ "name": "A", "valueFrom": { "fileKeyRef": from } }, { "name": "B", "value": "$(A)!" }]);
        let pod =
            json!({ "metadata": {}, "spec": { "containers": [{ "name": "a", "env": env }] } });
        let pod = crate::spec::parse(pod.to_string().as_bytes()).unwrap();
        let container = &pod.spec.containers[0];
        let read = machine.block_on(env_files::read(&host, container, &folders)).unwrap();
        let got = read.map(|file_keys| {
            let fetched = Fetched { file_keys, ..Fetched::default() };
            let known = PodReferences { pod: &pod, facts: &host.config.facts, fetched: &fetched };
            let all = environment(&pod, container, &[], &known).unwrap();
            all.iter().map(|(name, it)| format!("{name}={it}")).collect::<Vec<_>>().join(" ")
        });
        match (got, expected) {
            (Ok(got), Ok(expected)) => assert_eq!(got, expected, "{path}"),
            (Err(why), Err(cause)) => assert!(why.ends_with(cause), "{why}"),
            (other, _) => panic!("{path}: {other:?}"),
        }
    }
}
