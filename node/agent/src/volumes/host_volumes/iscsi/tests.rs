//! Login and logout tests against a fake `iscsiadm` that tracks records and sessions and uses open-iscsi 2.1's exit
//! codes.

use kactor_json::json;
use kactor_runtime::env::{BoxFuture, HostRuntime, ProcessOutput, ProcessSpec, Processes};
use parking_lot::Mutex;

use super::*;

const IQN: &str = "iqn.2026-01.com.example:disks";
const PASSWORD: &str = "correct-s3cret";

#[derive(Default)]
struct FakeState {
    /// By portal.
    records: BTreeMap<String, StringMap>,
    sessions: BTreeSet<String>,
    /// Portals that do not respond.
    down: BTreeSet<String>,
    /// Calls with this argument fail.
    failing_arg: Option<&'static str>,
    is_not_installed: bool,
}

struct FakeIscsiadm(Mutex<FakeState>, tempfile::TempDir);

impl FakeIscsiadm {
    fn state(&self) -> parking_lot::MutexGuard<'_, FakeState> {
        self.0.lock()
    }

    fn sessions(&self) -> Vec<String> {
        self.state().sessions.iter().cloned().collect()
    }

    fn exit_code(&self, portal: &str, args: &[&str]) -> i32 {
        let mut state = self.state();
        let disks = [0, 1].map(|it| self.1.path().join(device_name(portal, IQN, it)));
        let (has_session, record) = (state.sessions.contains(portal), state.records.get(portal));
        let password = record.and_then(|it| it.get(CHAP_KEYS[1]));
        match args {
            _ if state.failing_arg.is_some_and(|it| args.contains(&it)) => return 7,
            ["--rescan" | "--logout"] if !has_session => return 21,
            ["--rescan"] => disks.iter().for_each(|it| fs::write(it, "").unwrap()),
            ["-o", "new"] => drop(state.records.insert(portal.to_owned(), StringMap::new())),
            _ if record.is_none() => return 21,
            ["-o", "show"] => {}
            ["-o", "update", "-n", name, "-v", value] => {
                state.records.get_mut(portal).unwrap().insert((*name).into(), (*value).into());
            }
            ["--login"] | ["-o", "delete"] if has_session => return 15,
            ["--login"] if state.down.contains(portal) => return 8,
            ["--login"] if password.is_none_or(|it| it != PASSWORD) => return 24,
            ["--login"] => {
                state.sessions.insert(portal.to_owned());
                disks.iter().for_each(|it| fs::write(it, "").unwrap());
            }
            ["--logout"] => {
                state.sessions.remove(portal);
                disks.iter().for_each(|it| fs::remove_file(it).unwrap());
            }
            ["-o", "delete"] => drop(state.records.remove(portal)),
            other => panic!("{other:?}"),
        }
        0
    }
}

impl Processes for FakeIscsiadm {
    fn id(&self) -> u32 {
        1
    }

    fn spawn_detached(&self, _: &ProcessSpec) -> io::Result<u32> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn run(&self, it: &ProcessSpec, _: Vec<u8>, _: usize) -> BoxFuture<io::Result<ProcessOutput>> {
        if self.state().is_not_installed {
            return Box::pin(async { Err(io::ErrorKind::NotFound.into()) });
        }
        let args: Vec<&str> = it.args.iter().map(String::as_str).collect();
        let code = Some(self.exit_code(args[5], &args[8..]));
        let stderr = args[8..].join(" ").into_bytes();
        Box::pin(async move { Ok(ProcessOutput { code, stdout: PASSWORD.into(), stderr }) })
    }
}

/// Passes the test a function that starts, or restarts, the node's initiator.
fn with_fake_iscsiadm(test: impl AsyncFnOnce(&FakeIscsiadm, &dyn Fn() -> IscsiInitiator)) {
    let runtime = HostRuntime::start();
    let fake = Arc::new(FakeIscsiadm(Mutex::default(), tempfile::tempdir().unwrap()));
    let mut env = runtime.env().clone();
    env.processes = fake.clone();
    let root = fake.1.path();
    let start_initiator = || {
        let csi_manager =
            CsiManager::start(&env, root, &root.join("csi.json"), CALL_TIMEOUT).unwrap();
        let opened =
            IscsiInitiator::open(env.clone(), root.join("iscsi.json"), csi_manager).unwrap();
        IscsiInitiator { by_path_dir: root.to_owned(), ..opened }
    };
    runtime.block_on(test(&fake, &start_initiator)).unwrap();
}

fn lun(number: u8) -> Lun {
    let iscsi = json!({
        "targetPortal": "a", "portals": ["b"], "iqn": IQN, "lun": number,
        "chapAuthSession": true, "secretRef": {"name": "chap"},
    });
    kactor_mounts::iscsi::from_pv(&json!({"spec": {"iscsi": iscsi}}), false).unwrap().unwrap()
}

fn secret(password: &str) -> StringMap {
    [(CHAP_KEYS[0].to_owned(), "user".to_owned()), (CHAP_KEYS[1].to_owned(), password.to_owned())]
        .into()
}

#[test]
fn session_ends_with_last_pod_across_restart_and_failure() {
    with_fake_iscsiadm(async |fake, start_initiator| {
        let initiator = start_initiator();
        initiator.mark_in_use("first", "pv").await.unwrap();
        for (pod, number) in [("first", 0), ("first", 0), ("second", 1)] {
            let device = initiator.log_in(pod, &lun(number), &secret(PASSWORD)).await.unwrap();
            assert!(device.ends_with(format!("ip-a:3260-iscsi-{IQN}-lun-{number}")));
        }
        let written = fs::read_to_string(fake.1.path().join("iscsi.json")).unwrap();
        assert!(!written.contains(PASSWORD));
        let initiator = start_initiator();
        let in_use = || initiator.csi_manager.subscribe().borrow().in_use.len();
        initiator.log_out("second").await.unwrap();
        assert_eq!((fake.sessions().len(), in_use()), (1, 1));
        fake.state().failing_arg = Some("delete");
        assert!(
            initiator.log_out("first").await.unwrap_err().to_string().contains("exit status 7")
        );
        assert_eq!(initiator.pods(), ["first".to_owned()].into());
        fake.state().failing_arg = None;
        initiator.log_out("first").await.unwrap();
        assert!(fake.sessions().is_empty() && fake.state().records.is_empty());
        assert!(in_use() == 0 && initiator.state.inspect(|it| *it == IscsiState::default()));
    });
}

#[test]
fn pods_share_the_first_working_portal() {
    with_fake_iscsiadm(async |fake, start_initiator| {
        let initiator = start_initiator();
        fake.state().down.insert("a:3260".to_owned());
        let first = initiator.log_in("first", &lun(0), &secret(PASSWORD)).await.unwrap();
        assert_eq!(fake.state().records.keys().collect::<Vec<_>>(), ["b:3260"]);
        fake.state().down.clear();
        assert_eq!(initiator.log_in("second", &lun(0), &secret(PASSWORD)).await.unwrap(), first);
        assert_eq!(fake.sessions(), ["b:3260"]);
    });
}

#[test]
fn reuses_and_keeps_existing_host_session() {
    with_fake_iscsiadm(async |fake, start_initiator| {
        fake.state().sessions.insert("a:3260".to_owned());
        let initiator = start_initiator();
        initiator.log_in("p", &lun(1), &secret(PASSWORD)).await.unwrap();
        initiator.log_out("p").await.unwrap();
        assert_eq!(fake.sessions(), ["a:3260"]);
    });
}

#[test]
fn reuses_and_keeps_existing_host_record() {
    for password in [PASSWORD, "stale"] {
        with_fake_iscsiadm(async |fake, start_initiator| {
            let records =
                BTreeMap::from(["a:3260", "b:3260"].map(|it| (it.to_owned(), secret(password))));
            fake.state().records = records.clone();
            match start_initiator().log_in("p", &lun(0), &secret("another")).await {
                Ok(_) => assert_eq!(password, PASSWORD),
                Err(error) => {
                    assert!(
                        password != PASSWORD
                            && error.to_string().contains("existing iscsiadm node record"),
                        "{error}"
                    )
                }
            }
            start_initiator().log_out("p").await.unwrap();
            assert!(fake.sessions().is_empty());
            assert_eq!(fake.state().records, records);
        });
    }
}

#[test]
fn failure_reports_cause_without_password_and_cleans_up() {
    for (password, failing_arg, is_not_installed, expected) in [
        ("wrong-s3cret", None, false, "portal b:3260: iscsiadm --login failed: exit status 24"),
        (PASSWORD, Some(CHAP_KEYS[1]), false, "rejected node.session.auth.password of the Secret"),
        (PASSWORD, Some("show"), false, "iscsiadm -o show failed: exit status 7"),
        (PASSWORD, None, true, "this host has no iscsiadm, which comes with open-iscsi"),
        (
            "s3cret\nnode.startup = automatic",
            None,
            false,
            "auth.password of secret chap has a control",
        ),
        ("", None, false, "secret chap has no node.session.auth.password"),
    ] {
        with_fake_iscsiadm(async |fake, start_initiator| {
            *fake.state() = FakeState { failing_arg, is_not_installed, ..FakeState::default() };
            let initiator = start_initiator();
            let error =
                initiator.log_in("p", &lun(0), &secret(password)).await.unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
            assert!(fake.state().records.is_empty());
            initiator.log_out("p").await.unwrap();
            assert!(initiator.pods().is_empty());
        });
    }
}

#[test]
fn state_file_v1_round_trips() {
    // `begun` lists the sessions that this node logged in to, and `recorded` those whose node record it created.
    const GOLDEN: &str = r#"{"version":1,"pods":{"u":{"volumes":["pv"],"disks":[[{"portal":"a:3260","iqn":"i","interface":"default"},3]]}},"begun":[{"portal":"a:3260","iqn":"i","interface":"default"}],"recorded":[{"portal":"a:3260","iqn":"i","interface":"default"}]}"#;
    let read: IscsiState =
        kactor_plugins::versioned::parse(Path::new("f"), GOLDEN.as_bytes()).unwrap();
    assert_eq!(kactor_plugins::versioned::serialize(&read).unwrap(), GOLDEN.as_bytes());
}
