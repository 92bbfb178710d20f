//! Recovery cases: after a restart, the agent finds the containers that it started earlier.

use kactor_drivers::DriverEvent;

use super::*;

pub(super) async fn recovers_running_container(ctx: &CaseContext<'_>) -> CaseResult {
    let mut spec = ctx
        .shell_container("main", "n=0; while true; do n=$((n+1)); echo tick $n; sleep 0.05; done");
    spec.annotations.insert("example".to_owned(), "value".to_owned());
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    ctx.wait_for_log(&spec, "tick 1").await?;
    let before = ctx.status(&spec.id).await?;
    let driver = (ctx.fixture.restart)().await;
    let listed = driver.list().await.map_err(error_message)?;
    let pod = listed.into_iter().find(|it| it.spec.id == ctx.sandbox_spec().id);
    let pod = pod.ok_or("the pod is not listed")?;
    ensure(pod.spec == ctx.sandbox_spec(), || {
        format!("the sandbox's spec changed: {:?}", pod.spec)
    })?;
    ensure(pod.containers == [before.clone()], || {
        format!("{:?} became {:?}", before.state, pod.containers)
    })?;
    let n_lines = read_log(&spec.log_path).lines().count();
    ctx.wait_for_log(&spec, &format!("tick {}", n_lines + 3)).await?;
    // The new driver can stop the container.
    driver.stop_container(&spec.id, Duration::ZERO).await.map_err(error_message)?;
    let state = ctx.status(&spec.id).await?.state;
    ensure(matches!(state, ContainerState::Exited { exit_code: 137, .. }), || format!("{state:?}"))
}

pub(super) async fn recovers_exited_container(ctx: &CaseContext<'_>) -> CaseResult {
    let dir = ctx.dir().join("sync");
    std::fs::create_dir_all(&dir).map_err(|it| it.to_string())?;
    let script = "while [ ! -e /sync/continue ]; do sleep 0.02; done; echo final output; exit 9";
    let mut spec = ctx.shell_container("main", script);
    spec.mounts.push(isolation::host_mount(&dir, "/sync"));
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    // Do not call the driver while the container exits; watch its log instead.
    std::fs::write(dir.join("continue"), "").map_err(|it| it.to_string())?;
    ctx.wait_for_log(&spec, "final output").await?;
    let driver = (ctx.fixture.restart)().await;
    let state = ctx
        .wait_until("the new driver reports the exit", async || {
            let pod = driver.sandbox(&spec.id.sandbox).await.map_err(error_message)?;
            let state = pod.containers.into_iter().next().map(|it| it.state);
            Ok(state.filter(|it| matches!(it, ContainerState::Exited { .. })))
        })
        .await?;
    ensure(matches!(state, ContainerState::Exited { exit_code: 9, .. }), || format!("{state:?}"))
}

pub(super) async fn survives_panics(ctx: &CaseContext<'_>, actors: &[&str]) -> CaseResult {
    let dir = ctx.dir().join("sync");
    std::fs::create_dir_all(&dir).map_err(|it| it.to_string())?;
    let script =
        "for it in one two; do echo $it; until [ -e /sync/$it ]; do sleep 0.02; done; done";
    let mut spec = ctx.shell_container("main", script);
    spec.mounts.push(isolation::host_mount(&dir, "/sync"));
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    ctx.wait_for_log(&spec, "one").await?;
    let mut events = ctx.driver().events();
    for actor in actors {
        ctx.fixture.env.panic_actors(actor).await;
    }
    ctx.wait_until("the driver reports that events were lost", async || {
        Ok(events.next().now_or_never().flatten().filter(|it| *it == DriverEvent::Resync))
    })
    .await?;
    std::fs::write(dir.join("one"), "").map_err(|it| it.to_string())?;
    ctx.wait_for_log(&spec, "two").await?;
    std::fs::write(dir.join("two"), "").map_err(|it| it.to_string())?;
    let exited = DriverEvent::ContainerExited(spec.id.clone());
    ctx.wait_until("the driver reports the exit", async || {
        Ok(events.next().now_or_never().flatten().filter(|it| *it == exited))
    })
    .await?;
    ctx.wait_for_exit(&spec.id).await?;
    let lines = log_messages(&read_log(&spec.log_path));
    ensure(lines == ["one", "two"], || format!("the log has {lines:?}"))
}
