//! Logins and logouts, with a stand-in for `iscsiadm` that keeps records and sessions and ends as open-iscsi 2.1 does.

use std::sync::Mutex;

use kactor_runtime::env::{BoxFuture, Command, Ended, Machine, Processes};
use serde_json::json;

use super::*;

const IQN: &str = "iqn.2026-01.com.example:disks";
const PASSWORD: &str = "open sesame";

#[derive(Default)]
struct State {
    /// By portal.
    records: BTreeMap<String, Texts>,
    sessions: BTreeSet<String>,
    /// Portals that do not answer.
    down: BTreeSet<String>,
    /// A word of the calls that fail.
    fails: Option<&'static str>,
    is_missing: bool,
}

struct StandIn(Mutex<State>, tempfile::TempDir);

impl StandIn {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn sessions(&self) -> Vec<String> {
        self.state().sessions.iter().cloned().collect()
    }

    fn code(&self, portal: &str, what: &[&str]) -> i32 {
        let mut state = self.state();
        let disks = [0, 1].map(|it| self.1.path().join(device_name(portal, IQN, it)));
        let (has_session, record) = (state.sessions.contains(portal), state.records.get(portal));
        let password = record.and_then(|it| it.get(CHAP[1]));
        match what {
            _ if state.fails.is_some_and(|it| what.contains(&it)) => return 7,
            ["--rescan" | "--logout"] if !has_session => return 21,
            ["--rescan"] => disks.iter().for_each(|it| fs::write(it, "").unwrap()),
            ["-o", "new"] => drop(state.records.insert(portal.to_owned(), Texts::new())),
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

impl Processes for StandIn {
    fn id(&self) -> u32 {
        1
    }

    fn spawn_detached(&self, _: &Command) -> io::Result<u32> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn run(&self, it: &Command, _: Vec<u8>, _: usize) -> BoxFuture<io::Result<Ended>> {
        if self.state().is_missing {
            return Box::pin(async { Err(io::ErrorKind::NotFound.into()) });
        }
        let words: Vec<&str> = it.args.iter().map(String::as_str).collect();
        let code = Some(self.code(words[5], &words[8..]));
        let stderr = words[8..].join(" ").into_bytes();
        Box::pin(async move { Ok(Ended { code, stdout: PASSWORD.into(), stderr }) })
    }
}

/// The test is given what begins a life of the node.
fn with(test: impl AsyncFnOnce(&StandIn, &dyn Fn() -> Initiator)) {
    let machine = Machine::start();
    let host = Arc::new(StandIn(Mutex::default(), tempfile::tempdir().unwrap()));
    let mut env = machine.env().clone();
    env.processes = host.clone();
    let root = host.1.path();
    let life = || {
        let storage = Storage::start(&env, root, &root.join("csi.json"), CALL_MAX).unwrap();
        let opened = Initiator::open(env.clone(), root.join("iscsi.json"), storage).unwrap();
        Initiator { devices: root.to_owned(), ..opened }
    };
    machine.block_on(test(&host, &life)).unwrap();
}

fn lun(number: u8) -> Lun {
    let iscsi = json!({
        "targetPortal": "a", "portals": ["b"], "iqn": IQN, "lun": number,
        "chapAuthSession": true, "secretRef": {"name": "chap"},
    });
    kactor_volumes::iscsi::of_volume(&json!({"spec": {"iscsi": iscsi}}), false).unwrap().unwrap()
}

fn secret(password: &str) -> Texts {
    [(CHAP[0].to_owned(), "me".to_owned()), (CHAP[1].to_owned(), password.to_owned())].into()
}

#[test]
fn a_session_ends_with_its_last_pod_also_after_a_restart_and_a_failure() {
    with(async |host, life| {
        let node = life();
        node.expect("first", "pv").await.unwrap();
        for (pod, number) in [("first", 0), ("first", 0), ("second", 1)] {
            let device = node.log_in(pod, &lun(number), &secret(PASSWORD)).await.unwrap();
            assert!(device.ends_with(format!("ip-a:3260-iscsi-{IQN}-lun-{number}")));
        }
        let written = fs::read_to_string(host.1.path().join("iscsi.json")).unwrap();
        assert!(!written.contains(PASSWORD));
        let node = life();
        let in_use = || node.storage.shown().borrow().in_use.len();
        node.log_out("second").await.unwrap();
        assert_eq!((host.sessions().len(), in_use()), (1, 1));
        host.state().fails = Some("delete");
        assert!(node.log_out("first").await.unwrap_err().contains("exit status 7"));
        assert_eq!(node.pods(), ["first".to_owned()].into());
        host.state().fails = None;
        node.log_out("first").await.unwrap();
        assert!(host.sessions().is_empty() && host.state().records.is_empty());
        assert!(in_use() == 0 && node.book.look(|it| *it == Ledger::default()));
    });
}

#[test]
fn all_pods_reach_a_disk_through_the_portal_that_answered_first() {
    with(async |host, life| {
        let node = life();
        host.state().down.insert("a:3260".to_owned());
        let first = node.log_in("first", &lun(0), &secret(PASSWORD)).await.unwrap();
        assert_eq!(host.state().records.keys().collect::<Vec<_>>(), ["b:3260"]);
        host.state().down.clear();
        assert_eq!(node.log_in("second", &lun(0), &secret(PASSWORD)).await, Ok(first));
        assert_eq!(host.sessions(), ["b:3260"]);
    });
}

#[test]
fn a_session_of_the_host_itself_is_used_and_stays() {
    with(async |host, life| {
        host.state().sessions.insert("a:3260".to_owned());
        let node = life();
        node.log_in("p", &lun(1), &secret(PASSWORD)).await.unwrap();
        node.log_out("p").await.unwrap();
        assert_eq!(host.sessions(), ["a:3260"]);
    });
}

#[test]
fn a_record_of_the_host_itself_is_used_as_it_is_and_stays() {
    for password in [PASSWORD, "stale"] {
        with(async |host, life| {
            let records =
                BTreeMap::from(["a:3260", "b:3260"].map(|it| (it.to_owned(), secret(password))));
            host.state().records = records.clone();
            match life().log_in("p", &lun(0), &secret("another")).await {
                Ok(_) => assert_eq!(password, PASSWORD),
                Err(why) => {
                    assert!(password != PASSWORD && why.contains("its own record"), "{why}")
                }
            }
            life().log_out("p").await.unwrap();
            assert!(host.sessions().is_empty());
            assert_eq!(host.state().records, records);
        });
    }
}

#[test]
fn a_failure_says_why_and_no_password_and_leaves_nothing() {
    for (password, fails, is_missing, expected) in [
        ("not sesame", None, false, "portal b:3260: iscsiadm --login failed: exit status 24"),
        (PASSWORD, Some(CHAP[1]), false, "does not take node.session.auth.password of the Secret"),
        (PASSWORD, Some("show"), false, "iscsiadm -o show failed: exit status 7"),
        (PASSWORD, None, true, "this host has no iscsiadm, which comes with open-iscsi"),
        (
            "sesame\nnode.startup = automatic",
            None,
            false,
            "auth.password of secret chap has a control",
        ),
        ("", None, false, "secret chap has no node.session.auth.password"),
    ] {
        with(async |host, life| {
            *host.state() = State { fails, is_missing, ..State::default() };
            let node = life();
            let why = node.log_in("p", &lun(0), &secret(password)).await.unwrap_err();
            assert!(why.contains(expected) && !why.contains("sesame"), "{why}");
            assert!(host.state().records.is_empty());
            node.log_out("p").await.unwrap();
            assert!(node.pods().is_empty());
        });
    }
}

#[test]
fn the_first_ledger_is_read_and_written_as_it_was() {
    const GOLDEN: &str = r#"{"version":1,"pods":{"u":{"volumes":["pv"],"disks":[[{"portal":"a:3260","iqn":"i","interface":"default"},3]]}},"begun":[{"portal":"a:3260","iqn":"i","interface":"default"}],"recorded":[{"portal":"a:3260","iqn":"i","interface":"default"}]}"#;
    let read: Ledger = kactor_plugins::versioned::parse(Path::new("f"), GOLDEN.as_bytes()).unwrap();
    assert_eq!(kactor_plugins::versioned::print(&read).unwrap(), GOLDEN.as_bytes());
}
