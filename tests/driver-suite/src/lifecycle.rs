//! Test cases for container runtime drivers: the container lifecycle, from creation to removal.

use std::time::Duration;

use kactor_drivers::cgroups::freezer;
use kactor_drivers::driver::exec_sync;
use kactor_drivers::event::DriverEvent;
use kactor_drivers::status::ExitReason;
use kactor_protocol::Timestamp;

use super::*;

pub(super) async fn exit_code(ctx: &CaseContext<'_>) -> CaseResult {
    let spec = ctx.shell_container("main", "exit 7");
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.driver().create_container(&spec).await.map_err(error_message)?;
    let state = ctx.status(&spec.id).await?.state;
    ensure(state == ContainerState::Created, || {
        format!("unexpected state before start: {state:?}")
    })?;
    ctx.driver().start_container(&spec.id).await.map_err(error_message)?;
    let state = ctx.wait_for_exit(&spec.id).await?;
    let exited_with_7 = matches!(
        state,
        ContainerState::Exited {
            exit_code: 7,
            signal: None,
            reason: ExitReason::Error,
            started: Some(started),
            finished,
            ..
        } if started <= finished
    );
    ensure(exited_with_7, || format!("unexpected state after exit 7: {state:?}"))
}

pub(super) async fn cri_log(ctx: &CaseContext<'_>) -> CaseResult {
    let spec = ctx.shell_container("main", "echo one; echo two >&2; printf three");
    let (_, log) = ctx.run(&spec).await?;
    let mut entries: Vec<&str> =
        log.lines().map(|it| it.split_once(' ').map_or("", |(_, rest)| rest)).collect();
    entries.sort_unstable(); // The two streams race.
    ensure(entries == ["stderr F two", "stdout F one", "stdout P three"], || {
        format!("the log is {log:?}")
    })?;
    let timestamps = log.lines().filter_map(|it| it.split(' ').next());
    let is_timestamp = |it: &str| it.ends_with('Z') && it.parse::<Timestamp>().is_ok();
    // Runtimes written in Go omit trailing zeros in timestamps.
    let has_nanoseconds = |it: &str| it.len() > "2016-10-06T00:17:09.669794Z".len();
    ensure(timestamps.clone().all(is_timestamp) && timestamps.clone().any(has_nanoseconds), || {
        format!("invalid timestamps: {:?}", timestamps.collect::<Vec<_>>())
    })
}

pub(super) async fn log_rotation(ctx: &CaseContext<'_>) -> CaseResult {
    let dir = ctx.dir().join("sync");
    std::fs::create_dir_all(&dir).map_err(|it| it.to_string())?;
    let script = "echo before; while [ ! -e /sync/continue ]; do sleep 0.05; done; echo after; exec sleep 1000";
    let mut spec = ctx.shell_container("main", script);
    spec.mounts.push(isolation::host_mount(&dir, "/sync"));
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    ctx.wait_for_log(&spec, "before").await?;
    ctx.driver().rotate_log(&spec.id).await.map_err(error_message)?;
    std::fs::write(dir.join("continue"), "").map_err(|it| it.to_string())?;
    ctx.wait_for_log(&spec, "after").await?;
    let rotated_log = read_log(&PathBuf::from(format!("{}.1", spec.log_path.display())));
    ensure(rotated_log.contains("before") && !read_log(&spec.log_path).contains("before"), || {
        format!("the rotated log is {rotated_log:?}")
    })
}

pub(super) async fn start_failure(ctx: &CaseContext<'_>) -> CaseResult {
    let mut spec = ctx.shell_container("main", "");
    spec.command = vec!["/bin/no-such-program".to_owned()];
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.driver().create_container(&spec).await.map_err(error_message)?;
    match ctx.driver().start_container(&spec.id).await {
        Err(DriverError::Start { reason, .. }) => {
            ensure(reason.contains("no-such-program"), || {
                format!("the error does not name the command: {reason:?}")
            })?;
        }
        other => return Err(format!("start_container returned {other:?}")),
    }
    let state = ctx.status(&spec.id).await?.state;
    let failed = matches!(&state, ContainerState::Exited { reason: ExitReason::StartFailed, .. });
    ensure(failed, || format!("unexpected state after a failed start: {state:?}"))
}

pub(super) async fn no_image(ctx: &CaseContext<'_>) -> CaseResult {
    let mut spec = ctx.shell_container("main", "");
    spec.image = "docker.io/kactor/nonexistent:1".to_owned();
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    match ctx.driver().create_container(&spec).await {
        Err(DriverError::ImageNotFound { .. }) => Ok(()),
        other => Err(format!("create_container returned {other:?}")),
    }
}

pub(super) async fn stop_gracefully(ctx: &CaseContext<'_>) -> CaseResult {
    let script = "trap 'echo bye; exit 3' TERM; echo ready; while true; do sleep 0.05; done";
    let spec = ctx.shell_container("main", script);
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    ctx.wait_for_log(&spec, "ready").await?;
    ctx.driver().stop_container(&spec.id, Duration::from_secs(600)).await.map_err(error_message)?;
    let state = ctx.status(&spec.id).await?.state;
    let stopped = matches!(state, ContainerState::Exited { exit_code: 3, .. });
    ensure(stopped, || format!("unexpected final state: {state:?}"))?;
    ensure(read_log(&spec.log_path).contains("bye"), || {
        "the container's final output is missing from the log".to_owned()
    })
}

pub(super) async fn kill_after_grace(ctx: &CaseContext<'_>) -> CaseResult {
    let spec =
        ctx.shell_container("main", "trap '' TERM; echo ready; while true; do sleep 0.05; done");
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    ctx.wait_for_log(&spec, "ready").await?;
    ctx.driver()
        .stop_container(&spec.id, Duration::from_millis(50))
        .await
        .map_err(error_message)?;
    let state = ctx.status(&spec.id).await?.state;
    // A runtime that reports only exit codes cannot name the signal.
    let killed =
        matches!(state, ContainerState::Exited { exit_code: 137, signal: Some(9) | None, .. });
    ensure(killed, || format!("unexpected final state: {state:?}"))
}

pub(super) async fn out_of_memory(ctx: &CaseContext<'_>) -> CaseResult {
    // Docker can miss an OOM kill right after the container starts, and does not report when its OOM monitoring is
    // ready, so the script sleeps first. It also misses a kill whose event arrives after the exit event. Under cgroup
    // v1 the shell survives the kills of its children, whose events therefore come well before the exit.
    let script = "sleep 2; for it in 1 2 3 4 5 6 7 8; do tail /dev/zero; done; exec tail /dev/zero";
    let mut spec = ctx.shell_container("main", script);
    spec.resources.memory_limit_bytes = Some(16 << 20);
    let (state, _) = ctx.run(&spec).await?;
    let is_oom = |it: &ContainerState| {
        matches!(it, ContainerState::Exited { exit_code: 137, reason: ExitReason::OomKilled, .. })
    };
    if ctx.driver().name() == "embedded" {
        return ensure(is_oom(&state), || format!("unexpected final state: {state:?}"));
    }
    // containerd reports the OOM kill and the exit as separate events, in either order.
    ctx.wait_until(&format!("the OOM kill is reported; the exit was {state:?}"), async || {
        Ok(is_oom(&ctx.status(&spec.id).await?.state).then_some(()))
    })
    .await
}

pub(super) async fn repeated_requests(ctx: &CaseContext<'_>) -> CaseResult {
    let driver = ctx.driver();
    let spec = ctx.shell_container("main", "exit 0");
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    match driver.create_sandbox(&ctx.sandbox_spec()).await {
        Err(DriverError::AlreadyExists { .. }) => {}
        other => return Err(format!("a second create_sandbox returned {other:?}")),
    }
    driver.create_container(&spec).await.map_err(error_message)?;
    match driver.create_container(&spec).await {
        Err(DriverError::AlreadyExists { .. }) => {}
        other => return Err(format!("a second create_container returned {other:?}")),
    }
    driver.start_container(&spec.id).await.map_err(error_message)?;
    ctx.wait_for_exit(&spec.id).await?;
    ensure(driver.start_container(&spec.id).await.is_err(), || {
        "the container started twice".to_owned()
    })?;
    driver.stop_container(&spec.id, Duration::ZERO).await.map_err(error_message)?;
    driver.remove_container(&spec.id).await.map_err(error_message)?;
    driver.remove_container(&spec.id).await.map_err(error_message)?;
    driver.stop_container(&spec.id, Duration::ZERO).await.map_err(error_message)?;
    driver.remove_sandbox(&ctx.sandbox_spec().id).await.map_err(error_message)?;
    driver.remove_sandbox(&ctx.sandbox_spec().id).await.map_err(error_message)
}

pub(super) async fn exit_event(ctx: &CaseContext<'_>) -> CaseResult {
    let mut events = ctx.driver().events();
    let spec = ctx.shell_container("main", "exit 0");
    ctx.run(&spec).await?;
    for _ in 0..100 {
        match events.next().await {
            Some(DriverEvent::ContainerExited(id)) if id == spec.id => return Ok(()),
            Some(_) => {}
            None => break,
        }
    }
    Err("no ContainerExited event was received".to_owned())
}

pub(super) async fn image_in_use(ctx: &CaseContext<'_>) -> CaseResult {
    let driver = ctx.driver();
    let image = driver.image(BUSYBOX_IMAGE).await.map_err(error_message)?;
    let image = image.ok_or_else(|| format!("{BUSYBOX_IMAGE} is not present"))?;
    let spec = ctx.shell_container("main", "exit 0");
    ctx.run(&spec).await?;
    let status = ctx.status(&spec.id).await?;
    ensure(status.image_id == *image.digests.first().unwrap_or(&image.id), || {
        format!("the container runs image {}, expected {}", status.image_id, image.id)
    })?;
    match driver.remove_image(BUSYBOX_IMAGE).await {
        Err(DriverError::ImageInUse { .. }) => {}
        other => return Err(format!("removing an image in use returned {other:?}")),
    }
    let listed = driver.images().await.map_err(error_message)?;
    ensure(listed.iter().any(|it| it.id == image.id), || "the image is no longer listed".to_owned())
}

pub(super) async fn remove_all(ctx: &CaseContext<'_>) -> CaseResult {
    let mut pod = ctx.sandbox_spec();
    pod.resources.memory_limit_bytes = Some(256 << 20);
    ctx.create_pod(&pod).await?;
    // Grandchildren that ignore SIGTERM, in a container that is never stopped explicitly.
    let script = "trap '' TERM; (trap '' TERM; while true; do sleep 1; done) & echo ready; wait";
    let ignores_sigterm = ctx.shell_container("ignores-sigterm", script);
    ctx.start(&ignores_sigterm).await?;
    ctx.wait_for_log(&ignores_sigterm, "ready").await?;
    ctx.driver()
        .create_container(&ctx.shell_container("not-started", "true"))
        .await
        .map_err(error_message)?;
    ctx.driver().remove_sandbox(&pod.id).await.map_err(error_message)?;
    let listed = ctx.driver().list().await.map_err(error_message)?;
    ensure(!listed.iter().any(|it| it.spec.id == pod.id), || {
        "the sandbox is still listed".to_owned()
    })?;
    let leftovers = (ctx.fixture.leftovers)(&pod.id.0);
    ensure(leftovers.is_empty(), || format!("left behind: {leftovers:?}"))?;
    ensure(read_log(&ignores_sigterm.log_path).contains("ready"), || {
        "the log was removed with the sandbox".to_owned()
    })
}

/// A frozen container still counts as running, an exec waits for the thaw, and a stop asks for it.
pub(super) async fn freeze(ctx: &CaseContext<'_>) -> CaseResult {
    let (pod, spec) = (ctx.sandbox_spec(), ctx.shell_container("main", "exec sleep 1000"));
    ctx.create_pod(&pod).await?;
    ctx.start(&spec).await?;
    let gate = ctx.driver().freeze_gate().ok_or("the driver has no gate")?;
    let (closed, dirs) = (gate.close(&pod.id), ctx.driver().freezer_cgroups(&pod));
    let below = |dir: &PathBuf| cgroups::Hierarchy::V2(dir.clone()).pids("");
    let is_main = |pid: i32| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.contains("1000"))
    };
    ctx.wait_until("the container is in one of the cgroups", async || {
        Ok(dirs.iter().flat_map(below).any(is_main).then_some(()))
    })
    .await?;
    let while_frozen = async {
        let frozen = ctx.wait_until("the pod is frozen", async || {
            dirs.iter().try_for_each(|it| freezer::freeze(it)).map_err(|it| it.to_string())?;
            Ok(dirs.iter().all(|it| freezer::is_frozen(it)).then_some(()))
        });
        let status = frozen.await.and(ctx.status(&spec.id).await);
        dirs.iter().try_for_each(|it| freezer::thaw(it)).map_err(|it| it.to_string())?;
        drop(closed);
        status
    };
    let exec =
        exec_sync(ctx.driver(), &spec.id, ["/bin/sh", "-c", ":"].map(str::to_owned).to_vec());
    let (status, exec) = futures::join!(while_frozen, exec);
    let (state, code) = (status?.state, exec.map_err(error_message)?.code);
    ensure(matches!(state, ContainerState::Running { .. }) && code == 0, || {
        format!("the frozen container was {state:?}, and the exec exited with {code}")
    })?;

    let closed = gate.close(&pod.id).ok_or("the gate does not close again")?;
    let mut stop = ctx.driver().stop_container(&spec.id, Duration::ZERO);
    tokio::select! {
        biased;
        _ = &mut stop => return Err("the stop did not wait for the gate".to_owned()),
        () = closed.interrupted() => {}
    }
    drop(closed);
    stop.await.map_err(error_message)
}
