//! Tests which log file `kubectl logs --previous` gets while a container restarts.

use kactor_drivers::hollow::HollowDriver;
use kactor_drivers::spec::{ContainerSpec, SandboxId, SandboxSpec};
use kactor_drivers::status::ExitReason;
use kactor_protocol::Timestamp;
use kactor_protocol::node::StreamId;
use kactor_runtime::env::HostRuntime;

use super::*;
use crate::hollow::HollowBackends;

#[test]
fn previous_log_is_never_missing_during_a_restart() {
    let (runtime, root) = (HostRuntime::start(), tempfile::tempdir().unwrap());
    let env = runtime.env().clone();
    let driver = Arc::new(HollowDriver::new(env.clone()));
    let backends = Arc::new(HollowBackends::new(driver.clone()));
    let logs = PodLogs::new(env.clone(), root.path().to_owned(), backends.clone());
    let ctx = StreamOpener { env, driver, logs, dialer: backends };
    let exited = || ContainerState::Exited {
        started: Some(Timestamp(1)),
        finished: Timestamp(2),
        exit_code: 1,
        signal: None,
        reason: ExitReason::Error,
        message: String::new(),
    };
    let running = ContainerState::Running { started: Timestamp(3), pid: 1 };
    let test = async move {
        for (uid, states, first_log, expected) in [
            ("running", vec![exited(), running], 0, "0\n"),
            ("created", vec![exited(), ContainerState::Created], 0, "0\n"),
            ("preparing", vec![exited(), exited()], 1, "1\n"),
            ("finished", vec![exited(), exited()], 0, "0\n"),
        ] {
            let mut sandbox = SandboxStatus {
                spec: SandboxSpec::new(uid, "default", "web"),
                state: SandboxState::Ready,
                created: Timestamp(1),
                netns: None,
                addresses: Vec::new(),
                containers: Vec::new(),
            };
            for (attempt, state) in (0..).zip(states) {
                let path = ctx.logs.file(&pod_metadata(&sandbox), "a", attempt);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                if attempt >= first_log {
                    let line = format!("2026-01-01T00:00:00.000000000Z stdout F {attempt}\n");
                    std::fs::write(&path, line).unwrap();
                }
                let id = ContainerId { sandbox: SandboxId(uid.into()), name: "a".into(), attempt };
                sandbox.containers.push(ContainerStatus {
                    spec: ContainerSpec::new(id, "i", path),
                    runtime_id: String::new(),
                    image_id: String::new(),
                    created: Timestamp(1),
                    state,
                    warnings: Vec::new(),
                    user: None,
                });
            }
            let request = OpenStream {
                stream: StreamId(1),
                namespace: "default".into(),
                pod: "web".into(),
                uid: None,
                purpose: StreamPurpose::Kubelet,
            };
            let options = LogOptions { previous: true, ..LogOptions::default() };
            let Ok(StreamSource::Log(mut log)) =
                open_logs(&ctx, &sandbox, &request, ("a", &options))
            else {
                panic!("{uid}: no previous log")
            };
            assert_eq!(log.next().await.unwrap().unwrap_or_default(), expected, "{uid}");
        }
    };
    runtime.block_on(test).unwrap();
}
