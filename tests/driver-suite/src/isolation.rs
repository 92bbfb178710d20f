//! Isolation test cases for container runtime drivers: what a container sees of itself, its pod and its host.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use kactor_drivers::cpu_set::CpuSet;
use kactor_drivers::driver::exec_sync;
use kactor_drivers::spec::{
    Mount, MountSource, NO_QUOTA, NetworkMode, PidMode, Propagation, Seccomp,
};
use kactor_drivers::topology::CpuTopology;
use kactor_runtime::env::ProcessSpec;

use super::*;

pub(super) fn host_mount(source: &Path, target: &str) -> Mount {
    Mount {
        source: MountSource::Host(source.to_owned()),
        target: target.to_owned(),
        read_only: false,
        propagation: Propagation::Private,
        no_exec: false,
        recursive_read_only: false,
    }
}

fn check_lines(actual: &[String], expected: &[&str]) -> CaseResult {
    ensure(actual == expected, || format!("got {actual:?}, expected {expected:?}"))
}

pub(super) async fn env_and_user(ctx: &CaseContext<'_>) -> CaseResult {
    let script = "echo $GREETING; pwd; id -u; id -g; id -G; hostname; echo $0 $1";
    let mut spec = ctx.shell_container("main", script);
    spec.args = vec!["zero".to_owned(), "first arg".to_owned()];
    spec.env = vec![("GREETING".to_owned(), "hello  world".to_owned())];
    spec.working_dir = Some("/new/work/dir".to_owned());
    spec.security.run_as_user = Some(1234);
    spec.security.run_as_group = Some(2345);
    spec.security.supplemental_groups = vec![3456];
    let lines = ctx.run_for_output(&ctx.sandbox_spec(), &spec).await?;
    let expected = [
        "hello world",
        "/new/work/dir",
        "1234",
        "2345",
        "2345 3456",
        "suite-pod",
        "zero first arg",
    ];
    check_lines(&lines, &expected)
}

pub(super) async fn mounts(ctx: &CaseContext<'_>) -> CaseResult {
    let (ro, rw) = (ctx.dir().join("ro"), ctx.dir().join("rw"));
    for dir in [&ro, &rw] {
        std::fs::create_dir_all(dir).map_err(|it| it.to_string())?;
    }
    std::fs::write(ro.join("file"), "from the host\n").map_err(|it| it.to_string())?;
    let script = "cat /ro/file /one; touch /ro/x 2>/dev/null || echo ro is read-only; \
                  echo out >/rw/file && echo rw is writable; \
                  touch /root-is-read-only 2>/dev/null || echo root is read-only; \
                  echo x >/memory/x && df /memory | grep -q 1024 && echo memory is bounded";
    let mut spec = ctx.shell_container("main", script);
    spec.security.read_only_root = true;
    let mut read_only = host_mount(&ro, "/ro");
    read_only.read_only = true;
    let memory = Mount {
        source: MountSource::Memory { bytes_max: Some(1 << 20) },
        ..host_mount(&ro, "/memory")
    };
    spec.mounts =
        vec![read_only, host_mount(&ro.join("file"), "/one"), host_mount(&rw, "/rw"), memory];
    let (state, log) = ctx.run(&spec).await?;
    let expected = [
        "from the host",
        "from the host",
        "ro is read-only",
        "rw is writable",
        "root is read-only",
        "memory is bounded",
    ];
    check_lines(&log_messages(&log), &expected).map_err(|it| format!("{it} ({state:?})"))?;
    let written = std::fs::read_to_string(rw.join("file")).unwrap_or_default();
    ensure(written == "out\n", || format!("the host sees {written:?}"))
}

/// A recursive read-only mount also covers its submounts. A driver that does not support it must reject it.
pub(super) async fn recursive_read_only(ctx: &CaseContext<'_>) -> CaseResult {
    let (parent, submount) = (ctx.dir().join("top"), ctx.dir().join("top/submount"));
    std::fs::create_dir_all(&submount).map_err(|it| it.to_string())?;
    let script = "cat /recursive/submount/file; touch /recursive/submount/x 2>/dev/null || echo read-only; touch \
         /writable/submount/x && echo writable elsewhere";
    let mut spec = ctx.shell_container("main", script);
    let recursive_mount =
        Mount { read_only: true, recursive_read_only: true, ..host_mount(&parent, "/recursive") };
    spec.mounts = vec![recursive_mount, host_mount(&parent, "/writable")];
    let features = ctx.driver().features().await.map_err(error_message)?.unwrap_or_default();
    if !features.recursive_read_only {
        ctx.create_pod(&ctx.sandbox_spec()).await?;
        let result = ctx.start(&spec).await;
        let is_rejected = result.as_ref().is_err_and(|it| it.contains("recursiveReadOnly"));
        return ensure(is_rejected, || {
            format!("expected an unsupported-field error, got {result:?}")
        });
    }
    let mount_point = submount.display().to_string();
    run_on_host(ctx, "mount", &["-t", "tmpfs", "tmpfs", &mount_point]).await?;
    let run_result = match std::fs::write(submount.join("file"), "in submount\n") {
        Ok(()) => ctx.run(&spec).await,
        Err(error) => Err(error.to_string()),
    };
    run_on_host(ctx, "umount", &["--lazy", &mount_point]).await?;
    check_lines(&log_messages(&run_result?.1), &["in submount", "read-only", "writable elsewhere"])
}

async fn run_on_host(ctx: &CaseContext<'_>, program: &str, args: &[&str]) -> CaseResult {
    let args = args.iter().map(|it| (*it).to_owned()).collect();
    let command = ProcessSpec { program: program.into(), args, env: Vec::new(), dir: None };
    let output = ctx.fixture.env.processes.run(&command, Vec::new(), 1024).await;
    let output = output.map_err(|it| it.to_string())?;
    ensure(output.code == Some(0), || String::from_utf8_lossy(&output.stderr).into_owned())
}

pub(super) async fn limits(ctx: &CaseContext<'_>) -> CaseResult {
    // cgroup v1 has one tree per controller, and v2 has a single tree. The script tries both layouts.
    let script = "cd /sys/fs/cgroup; cat memory/memory.limit_in_bytes memory.max 2>/dev/null; cat pids/pids.max \
         pids.max 2>/dev/null; cat cpu/cpu.cfs_quota_us 2>/dev/null || cut -d' ' -f1 cpu.max; touch memory/x \
         2>/dev/null || echo cgroup is read-only; case $(cat memory/memory.memsw.limit_in_bytes \
         memory.swap.max 2>/dev/null) in ''|0|67108864) echo no swap;; esac";
    let mut spec = ctx.shell_container("main", script);
    spec.resources.memory_limit_bytes = Some(64 << 20);
    spec.resources.pids_max = Some(77);
    spec.resources.cpu_quota_us = Some(50_000);
    spec.resources.cpu_shares = Some(512);
    let lines = ctx.run_for_output(&ctx.sandbox_spec(), &spec).await?;
    check_lines(&lines, &["67108864", "77", "50000", "cgroup is read-only", "no swap"])
}

/// Mounting the same image volume again returns the same path.
pub(super) async fn image_volume(ctx: &CaseContext<'_>) -> CaseResult {
    let pod = ctx.sandbox_spec();
    ctx.create_pod(&pod).await?;
    let mount = async || ctx.driver().mount_image(&pod.id, "data", BUSYBOX_IMAGE).await;
    let dir = mount().await.map_err(error_message)?;
    ensure(mount().await.map_err(error_message)? == dir, || {
        "the second mount returned a different path".to_owned()
    })?;
    let script = "[ -e /data/bin/sh ] || [ -L /data/bin/sh ]; echo $?; \
                  grep -c '^[^ ]* /data [^ ]* [^ ]*noexec' /proc/mounts";
    let mut spec = ctx.shell_container("main", script);
    spec.mounts = vec![Mount { read_only: true, no_exec: true, ..host_mount(&dir, "/data") }];
    ctx.start(&spec).await?;
    ctx.wait_for_exit(&spec.id).await?;
    check_lines(&log_messages(&read_log(&spec.log_path)), &["0", "1"])
}

/// New limits are visible both in the running container and in the driver's status.
pub(super) async fn resize_in_place(ctx: &CaseContext<'_>) -> CaseResult {
    // The container keeps running, because a runtime fails an update if the container exits in the middle of it.
    let script = "cd /sys/fs/cgroup; \
                  until cat memory/memory.limit_in_bytes memory.max 2>/dev/null | grep -qx 134217728; \
                  do sleep 0.2; done; echo resized; exec sleep 100000";
    let mut spec = ctx.shell_container("main", script);
    spec.resources.memory_limit_bytes = Some(64 << 20);
    spec.resources.cpu_quota_us = Some(50_000);
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    spec.resources.memory_limit_bytes = Some(128 << 20);
    spec.resources.cpu_quota_us = Some(70_000);
    ctx.driver().resize_container(&spec.id, &spec.resources).await.map_err(error_message)?;
    ctx.wait_for_log(&spec, "resized").await?;
    ctx.driver().stop_container(&spec.id, Duration::ZERO).await.map_err(error_message)?;
    ctx.wait_for_exit(&spec.id).await?;
    let reported = ctx.status(&spec.id).await?.spec.resources;
    let limits = (reported.memory_limit_bytes, reported.cpu_quota_us);
    ensure(limits == (Some(128 << 20), Some(70_000)), || {
        format!("unexpected resources in status: {reported:?}")
    })
}

/// A container starts on its cpuset and can be moved while running. Changing the cpuset preserves the limits, and vice
/// versa.
pub(super) async fn cpuset(ctx: &CaseContext<'_>) -> CaseResult {
    let all_cpus = CpuTopology::detect().map_err(|error| error.to_string())?.all_cpus();
    let first_cpu: CpuSet = all_cpus.iter().take(1).collect();
    let last_cpu: CpuSet = all_cpus.iter().last().into_iter().collect();
    let mut spec = ctx.shell_container("main", "exec sleep 100000");
    spec.cpus = Some(last_cpu.clone());
    spec.resources.memory_limit_bytes = Some(64 << 20);
    spec.resources.cpu_quota_us = Some(NO_QUOTA);
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    let expect_cpus_and_memory = async |cpus: &CpuSet, memory: &str| {
        let script = "sed -n 's/^Cpus_allowed_list:[^0-9]*//p' /proc/1/status /proc/self/status; cd /sys/fs/cgroup; \
                      cat memory/memory.limit_in_bytes memory.max 2>/dev/null; \
                      cat cpu/cpu.cfs_quota_us cpu.max 2>/dev/null | sed 's/^max .*/-1/'";
        let command = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
        let output = exec_sync(ctx.driver(), &spec.id, command).await.map_err(error_message)?;
        let actual = String::from_utf8_lossy(&output.stdout).into_owned();
        let expected = format!("{cpus}\n{cpus}\n{memory}\n-1\n");
        ensure(actual == expected, || format!("got {actual:?}, expected {expected:?}"))
    };
    expect_cpus_and_memory(&last_cpu, "67108864").await?;
    ctx.driver().set_container_cpuset(&spec.id, &first_cpu).await.map_err(error_message)?;
    expect_cpus_and_memory(&first_cpu, "67108864").await?;
    let mut higher_limits = spec.resources.clone();
    higher_limits.memory_limit_bytes = Some(128 << 20);
    ctx.driver().resize_container(&spec.id, &higher_limits).await.map_err(error_message)?;
    let reported = ctx.status(&spec.id).await?.spec.resources;
    ensure(reported.cpu_quota_us == Some(NO_QUOTA), || {
        format!("unexpected resources in status: {reported:?}")
    })?;
    expect_cpus_and_memory(&first_cpu, "134217728").await
}

/// A container must not be able to change its own limits.
pub(super) async fn cgroup_is_read_only(ctx: &CaseContext<'_>) -> CaseResult {
    // Writes back the current value, which is harmless if the write succeeds.
    let script = "for f in /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/cpu/cpu.shares \
         /sys/fs/cgroup/memory.max /sys/fs/cgroup/cpu.max /proc/sys/net/ipv4/ip_forward; do [ -e $f ] || \
         continue; v=$(cat $f); (echo $v >$f) 2>/dev/null && echo $f is writable; done; grep '^cgroup' \
         /proc/mounts | grep -v ' ro,'; cut -d: -f3 /proc/self/cgroup | grep kactor; echo done";
    check_lines(&ctx.run_script(script).await?, &["done"])
}

pub(super) async fn capabilities(ctx: &CaseContext<'_>) -> CaseResult {
    let script = "sed -n 's/^CapBnd:\\s*0*//p;s/^NoNewPrivs:\\s*/nnp /p' /proc/self/status; \
                  [ -r /proc/kcore ] && [ -s /proc/kcore ] && echo sees kcore; true";
    check_lines(&ctx.run_script(script).await?, &["a80425fb", "nnp 0"])?;
    let mut spec = ctx.shell_container("main", script);
    spec.security.capabilities.add = vec!["NET_ADMIN".to_owned()];
    spec.security.capabilities.drop = vec!["ALL".to_owned()];
    spec.security.no_new_privileges = true;
    check_lines(&ctx.run_for_output(&ctx.sandbox_spec(), &spec).await?, &["1000", "nnp 1"])?;
    let mut spec = ctx.shell_container("main", script);
    spec.security.privileged = true;
    let lines = ctx.run_for_output(&ctx.sandbox_spec(), &spec).await?;
    let bits = lines.first().and_then(|it| u64::from_str_radix(it, 16).ok()).unwrap_or_default();
    const SYS_ADMIN: u32 = 21;
    ensure(bits & (1 << SYS_ADMIN) != 0, || {
        format!("a privileged container lacks CAP_SYS_ADMIN: {lines:?}")
    })
}

/// Root can create any device node, but must not be able to open a disk. The case uses a loop device, which need not
/// exist.
pub(super) async fn devices(ctx: &CaseContext<'_>) -> CaseResult {
    let script = "cd /; busybox mknod zero c 1 5; busybox mknod disk b 7 0; for it in zero disk; do \
                  (: <$it) 2>&1 | grep -o 'not permitted' || echo $it opens; done";
    check_lines(&ctx.run_script(script).await?, &["zero opens", "not permitted"])
}

pub(super) async fn seccomp(ctx: &CaseContext<'_>) -> CaseResult {
    let script = "sed -n 's/^Seccomp:\\s*//p' /proc/self/status; sed -n 's/^CapEff:\\s*0*//p' /proc/self/status; \
         unshare -U true 2>/dev/null || echo denied";
    let mut spec = ctx.shell_container("main", script);
    spec.security.seccomp = Seccomp::RuntimeDefault;
    check_lines(
        &ctx.run_for_output(&ctx.sandbox_spec(), &spec).await?,
        &["2", "a80425fb", "denied"],
    )?;
    spec.security.run_as_user = Some(1000);
    let lines = ctx.run_for_output(&ctx.sandbox_spec(), &spec).await?;
    check_lines(&lines, &["2", "", "denied"])
}

/// A 32-bit x86 executable that prints "32": an ELF header, one segment and 31 bytes of instructions.
const ELF32_BINARY: &[u8] =
    b"\x7fELF\x01\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\x03\0\x01\0\0\0\x54\x80\x04\x08\x34\0\0\0\
\0\0\0\0\0\0\0\0\x34\0\x20\0\x01\0\0\0\0\0\0\0\
\x01\0\0\0\0\0\0\0\0\x80\x04\x08\0\x80\x04\x08\x76\0\0\0\x76\0\0\0\x05\0\0\0\0\x10\0\0\
\xb8\x04\0\0\0\xbb\x01\0\0\0\xb9\x73\x80\x04\x08\xba\x03\0\0\0\xcd\x80\
\xb8\x01\0\0\0\x31\xdb\xcd\x8032\n";

/// 32-bit executables behave the same with and without the default seccomp profile.
pub(super) async fn elf32_binary(ctx: &CaseContext<'_>) -> CaseResult {
    let dir = ctx.dir().join("elf32");
    let mut spec = ctx.shell_container("main", "/elf32/program; true");
    spec.mounts = vec![host_mount(&dir, "/elf32")];
    let mut outputs = Vec::new();
    for seccomp in [Seccomp::Unconfined, Seccomp::RuntimeDefault] {
        let program = dir.join("program");
        let created = std::fs::create_dir_all(&dir) // Cleaning up each pod deletes the directory.
            .and_then(|()| std::fs::write(&program, ELF32_BINARY))
            .and_then(|()| std::fs::set_permissions(&program, Permissions::from_mode(0o755)));
        created.map_err(|it| it.to_string())?;
        spec.security.seccomp = seccomp;
        outputs.push(ctx.run_for_output(&ctx.sandbox_spec(), &spec).await?);
    }
    ensure(outputs[0] == outputs[1], || {
        format!(
            "the output is {:?} without a seccomp filter, but {:?} with one",
            outputs[0], outputs[1]
        )
    })
}

/// The agent enforces ephemeral storage limits based on the usage that the driver reports.
pub(super) async fn writable_layer_usage(ctx: &CaseContext<'_>) -> CaseResult {
    let spec =
        ctx.shell_container("main", "cat /bin/busybox /bin/busybox >/copy; exec sleep 100000");
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    ctx.wait_until("the writable layer uses more than 1 MiB", async || {
        let bytes = ctx.driver().writable_layer_bytes(&spec.id).await.map_err(error_message)?;
        Ok((bytes > 1 << 20).then_some(()))
    })
    .await
}

pub(super) async fn non_root(ctx: &CaseContext<'_>) -> CaseResult {
    let mut spec = ctx.shell_container("main", "id -u");
    spec.security.run_as_non_root = true;
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    match ctx.driver().create_container(&spec).await {
        Err(DriverError::Invalid { .. }) => {}
        other => {
            return Err(format!(
                "expected an image that runs as root to be rejected, got {other:?}"
            ));
        }
    }
    ctx.clean_up().await?;
    spec.security.run_as_user = Some(1000);
    check_lines(&ctx.run_for_output(&ctx.sandbox_spec(), &spec).await?, &["1000"])
}

/// Returns the output of two containers of one pod. Both keep running, because the IDs of destroyed namespaces are
/// reused.
async fn run_two_containers(
    ctx: &CaseContext<'_>,
    pod: &SandboxSpec,
    script: &str,
) -> Result<Vec<String>, String> {
    ctx.create_pod(pod).await?;
    let mut lines = Vec::new();
    for name in ["one", "two"] {
        let spec = ctx.shell_container(name, &format!("{script}; echo printed; exec sleep 100000"));
        ctx.start(&spec).await?;
        ctx.wait_for_log(&spec, "printed").await?;
        lines.extend(log_messages(&read_log(&spec.log_path)));
    }
    lines.retain(|it| it != "printed");
    ctx.clean_up().await?;
    Ok(lines)
}

fn host_namespace(kind: &str) -> String {
    let link = std::fs::read_link(format!("/proc/self/ns/{kind}")).unwrap_or_default();
    link.display().to_string()
}

pub(super) async fn shared_network(ctx: &CaseContext<'_>) -> CaseResult {
    let script =
        "readlink /proc/self/ns/net; readlink /proc/self/ns/ipc; readlink /proc/self/ns/pid";
    let actual = run_two_containers(ctx, &ctx.sandbox_spec(), script).await?;
    let [net, ipc, pid, net2, ipc2, pid2] = actual.as_slice() else {
        return Err(format!("{actual:?}"));
    };
    ensure(net == net2 && ipc == ipc2, || {
        format!("the containers do not share namespaces: {actual:?}")
    })?;
    ensure(pid != pid2, || format!("the containers share a PID namespace: {actual:?}"))?;
    ensure(*net != host_namespace("net") && *ipc != host_namespace("ipc"), || {
        format!("the containers use the host's namespaces: {actual:?}")
    })
}

pub(super) async fn host_network(ctx: &CaseContext<'_>) -> CaseResult {
    let mut pod = ctx.sandbox_spec();
    pod.network = NetworkMode::Host;
    let script = "readlink /proc/self/ns/net; readlink /proc/self/ns/uts";
    let actual = ctx.run_for_output(&pod, &ctx.shell_container("main", script)).await?;
    check_lines(&actual, &[&host_namespace("net"), &host_namespace("uts")])
}

pub(super) async fn host_pids(ctx: &CaseContext<'_>) -> CaseResult {
    let mut pod = ctx.sandbox_spec();
    pod.pid = PidMode::Host;
    ctx.create_pod(&pod).await?;
    let script = "readlink /proc/self/ns/pid; sleep 100000 & exec sleep 100000";
    let spec = ctx.shell_container("main", script);
    ctx.start(&spec).await?;
    ctx.wait_for_log(&spec, "pid:").await?;
    check_lines(&log_messages(&read_log(&spec.log_path)), &[&host_namespace("pid")])?;
    // Stopping the container also kills its other processes.
    ctx.driver().stop_container(&spec.id, Duration::ZERO).await.map_err(error_message)?;
    ctx.wait_until("the container's child processes have exited", async || {
        let stats = ctx.driver().stats(&spec.id).await.map_err(error_message)?;
        Ok((stats.n_processes == 0).then_some(()))
    })
    .await
}

pub(super) async fn shared_pids(ctx: &CaseContext<'_>) -> CaseResult {
    let mut pod = ctx.sandbox_spec();
    pod.pid = PidMode::Pod;
    ctx.create_pod(&pod).await?;
    let first = ctx.shell_container("one", "exec sleep 98765");
    ctx.start(&first).await?;
    let second =
        ctx.shell_container("two", "[ $$ != 1 ] && echo not first; ps | grep -c 'sleep [9]8765'");
    ctx.start(&second).await?;
    ctx.wait_for_exit(&second.id).await?;
    check_lines(&log_messages(&read_log(&second.log_path)), &["not first", "1"])?;
    ctx.driver().stop_container(&first.id, Duration::ZERO).await.map_err(error_message)
}

pub(super) async fn target_pids(ctx: &CaseContext<'_>) -> CaseResult {
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    let first = ctx.shell_container("one", "exec sleep 98765");
    ctx.start(&first).await?;
    let script = "ps | grep -c 'sleep [9]8765'; sleep 100000 & exit 0";
    let mut second = ctx.shell_container("two", script);
    second.pid_target = Some(first.id.clone());
    ctx.start(&second).await?;
    ctx.wait_for_exit(&second.id).await?;
    check_lines(&log_messages(&read_log(&second.log_path)), &["1"])?;
    ctx.wait_until(
        "the container's processes in the target's PID namespace have exited",
        async || {
            let stats = ctx.driver().stats(&second.id).await.map_err(error_message)?;
            Ok((stats.n_processes == 0).then_some(()))
        },
    )
    .await?;
    let state = ctx.status(&first.id).await?.state;
    ensure(matches!(state, ContainerState::Running { .. }), || {
        format!("the target is not running: {state:?}")
    })?;
    ctx.driver().stop_container(&first.id, Duration::ZERO).await.map_err(error_message)?;
    let mut third = ctx.shell_container("three", "exit 0");
    third.pid_target = Some(first.id);
    match ctx.driver().create_container(&third).await {
        Err(DriverError::WrongState { .. }) => Ok(()),
        other => Err(format!("expected an exited target to be rejected, got {other:?}")),
    }
}

pub(super) async fn stats(ctx: &CaseContext<'_>) -> CaseResult {
    let spec = ctx.shell_container(
        "main",
        "i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done; exec sleep 100000",
    );
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    ctx.wait_until("the container has used memory and CPU", async || {
        let stats = ctx.driver().stats(&spec.id).await.map_err(error_message)?;
        let has_usage =
            stats.cpu_usage_ns > 0 && stats.memory_usage_bytes > 0 && stats.n_processes > 0;
        let has_usage = has_usage && stats.memory_rss_bytes > 0 && stats.page_faults > 0;
        Ok((has_usage && stats.memory_working_set_bytes <= stats.memory_usage_bytes).then_some(()))
    })
    .await
}
