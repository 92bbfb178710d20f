//! `kactor doctor`: checks each host requirement of kactor and suggests fixes.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use kactor_client::blocking::block_on;
use kactor_control::cidrs;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::{DataDir, LockHolder, data_dir_id};
use kactor_drivers::cgroups::Hierarchy;
use kactor_drivers::features::is_in_user_namespace;
use kactor_host::network::{attached, chosen_parts, pod_network};
use kactor_host::node::components;
use kactor_host::node::kubelet::{self, KUBELET_PORT};
use kactor_network::firewall::{PodTraffic, is_restrictive, legacy_problems, nftables_problems};
use kactor_network::nft::foreign;
use kactor_runtime::env::{Env, OpenMode};
use serde::Serialize;

use crate::container_check;
use crate::flags::{DoctorArgs, OutputFormat, UpArgs};
use crate::print::table;

pub mod leftovers;
mod logs;

pub const NO_LIMITS: &str =
    "no cgroups are delegated, so CPU, memory and process limits are not enforced";

/// Number of syncs to measure.
const SYNC_SAMPLES: usize = 20;
/// A disk whose syncs take longer makes every write slow.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum CheckVerdict {
    Pass,
    Warn,
    Fail,
}

#[derive(Debug, Serialize)]
struct CheckResult {
    check: &'static str,
    verdict: CheckVerdict,
    /// What the check found, and how to fix it.
    #[serde(rename = "found")]
    message: String,
}

pub fn run(args: &DoctorArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    if args.remove_leftovers {
        leftovers::remove(&leftovers::find(chosen_parts::load(&dir))?, args.yes)?;
        return Ok(ExitCode::SUCCESS);
    }
    let env = Env::host();
    let lock_holder = dir.lock_holder()?;
    let mut results = vec![
        check_root(),
        check_kernel(&kernel_release(), kactor_embedded::LINUX_MIN),
        check_cgroups(),
        check_device_bpf_programs(
            Path::new("/sys/fs/cgroup/cgroup.controllers").exists() && !is_in_user_namespace(),
            nix::unistd::geteuid().is_root(),
            kactor_embedded::check_device_filter_support,
        ),
        check_kernel_features(),
    ];
    let has_failed = results.iter().any(|it| it.verdict == CheckVerdict::Fail);
    results.extend((!has_failed).then(check_container));
    results.extend([
        block_on(async { Ok(check_disk_sync(&env, dir.root()).await) })?,
        match kactor_host::data_disk::check_mounted(&dir) {
            Ok(()) => check_disk_space(&env, dir.root()),
            Err(error) => check_result("disk space", CheckVerdict::Fail, error.to_string()),
        },
        block_on(async { Ok(check_docker().await) })?,
        block_on(async { Ok(check_cri(&env, &dir).await) })?,
        check_port(
            "API port 6443",
            6443,
            lock_holder.as_ref().filter(|it| it.listen.port() == 6443),
        ),
        check_kubelet_port(kubelet::saved_port(&dir), lock_holder.as_ref()),
        check_networks(&dir),
        block_on(async { Ok(check_firewall(&env, &dir).await) })?,
        check_leftovers(&dir),
        logs::check(&dir, lock_holder.is_some()),
        check_clock(&env),
    ]);
    match args.output {
        OutputFormat::Json => println!("{}", serde_json::to_string_pretty(&results)?),
        OutputFormat::Text => {
            let row = |it: &CheckResult| {
                vec![
                    format!("{:?}", it.verdict).to_lowercase(),
                    it.check.to_owned(),
                    it.message.clone(),
                ]
            };
            print!(
                "{}",
                table(&["VERDICT", "CHECK", "FOUND"], &results.iter().map(row).collect::<Vec<_>>())
            );
        }
    }
    let failed = results.iter().any(|it| it.verdict == CheckVerdict::Fail);
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Explains why this host cannot run containers, if it cannot. `up` calls this before it creates anything.
pub fn containers_unsupported_reason() -> Option<String> {
    let failed_check = [check_kernel(&kernel_release(), KERNEL_MIN), check_cgroups()]
        .into_iter()
        .find(|it| it.verdict == CheckVerdict::Fail)?;
    Some(format!(
        "cannot run containers on this host: {}: {}; --runtime hollow and --runtime none still work",
        failed_check.check, failed_check.message
    ))
}

/// Like `containers_unsupported_reason`, but also runs a container.
pub fn check_containers_can_run() -> anyhow::Result<()> {
    let result = containers_unsupported_reason()
        .map_or_else(container_check::run, |it| Err(anyhow::anyhow!(it)));
    result.map_err(|it| anyhow::anyhow!("{it:#}; {CONTAINER_REMEDY}"))
}

const CONTAINER_REMEDY: &str =
    "in a container, kactor needs --privileged with Docker, and nesting with LXC";

/// Whether this is a user namespace whose pods run without cgroups.
pub fn lacks_cgroups() -> bool {
    Hierarchy::detect().is_ok_and(|it| it.is_some_and(|it| it.is_empty()))
}

/// Without root, containers are optional, and need what a local cluster needs.
fn check_container() -> CheckResult {
    let (check, is_root) = ("container", nix::unistd::geteuid().is_root());
    let result = match is_root {
        true => check_containers_can_run(),
        false => kactor_local::check_requirements().and_then(|()| container_check::run()),
    };
    match result {
        Ok(()) => check_result(check, CheckVerdict::Pass, "a test container ran"),
        Err(error) if is_root => check_result(check, CheckVerdict::Fail, format!("{error:#}")),
        Err(error) => check_result(check, CheckVerdict::Warn, format!("{error:#}")),
    }
}

fn check_result(
    check: &'static str,
    verdict: CheckVerdict,
    message: impl Into<String>,
) -> CheckResult {
    CheckResult { check, verdict, message: message.into() }
}

fn check_root() -> CheckResult {
    if nix::unistd::geteuid().is_root() {
        check_result("user", CheckVerdict::Pass, "root")
    } else {
        check_result(
            "user",
            CheckVerdict::Warn,
            "not root: `up` needs --runtime hollow or none; `kactor cluster create` runs real pods",
        )
    }
}

/// The minimum kernel version for every container runtime; the embedded runtime needs a newer one and checks that at
/// startup. This version is required for overlayfs in other mount namespaces, `pidfd_open` and the nftables set
/// features that kactor's rules use.
const KERNEL_MIN: (u32, u32) = (5, 4);

fn check_kernel(release: &str, required: (u32, u32)) -> CheckResult {
    match parse_version(release) {
        Some(it) if it >= required => check_result("kernel", CheckVerdict::Pass, release),
        Some(_) => {
            let (major, minor) = required;
            let message =
                format!("{release}, but {major}.{minor} or later is required: upgrade the kernel");
            check_result("kernel", CheckVerdict::Fail, message)
        }
        None => check_result(
            "kernel",
            CheckVerdict::Warn,
            format!("cannot parse the kernel version {release:?}"),
        ),
    }
}

fn kernel_release() -> String {
    let release =
        nix::sys::utsname::uname().map(|release| release.release().to_string_lossy().into_owned());
    release.unwrap_or_default()
}

fn parse_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|it: char| !it.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Detects cgroups as the container runtime does: a unified hierarchy with the controllers (v2), or one hierarchy per
/// controller (v1).
fn check_cgroups() -> CheckResult {
    const REQUIRED: [&str; 3] = ["cpu", "memory", "pids"];
    if lacks_cgroups() {
        return check_result("cgroups", CheckVerdict::Warn, NO_LIMITS);
    }
    let root = Path::new("/sys/fs/cgroup");
    let unified = std::fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
    let has = |name: &str| unified.split_whitespace().any(|it| it == name);
    let (version, missing): (&str, Vec<&str>) = match unified.is_empty() {
        false => ("v2", REQUIRED.into_iter().filter(|it| !has(it)).collect()),
        true => (
            "v1",
            REQUIRED.into_iter().filter(|it| !root.join(it).join("tasks").exists()).collect(),
        ),
    };
    if !missing.is_empty() {
        let list = missing.join(", ");
        let message = format!(
            "{version} without {list} under /sys/fs/cgroup: mount cgroup2 there, or enable the \
                 controllers on the kernel command line (cgroup_enable=memory)"
        );
        return check_result("cgroups", CheckVerdict::Fail, message);
    }
    let cgroup_dir = if version == "v2" { root.to_owned() } else { root.join("memory") };
    let is_writable = nix::unistd::access(&cgroup_dir, nix::unistd::AccessFlags::W_OK).is_ok();
    match is_writable || !nix::unistd::geteuid().is_root() {
        true => check_result(
            "cgroups",
            CheckVerdict::Pass,
            format!("{version} ({})", REQUIRED.join(", ")),
        ),
        false => check_result(
            "cgroups",
            CheckVerdict::Fail,
            format!(
                "{} is read-only: if kactor runs in a container, start the container with --privileged",
                cgroup_dir.display()
            ),
        ),
    }
}

/// With cgroup v2, device access is restricted by BPF programs, so no container starts if the kernel cannot load them.
fn check_device_bpf_programs(
    is_v2: bool,
    is_root: bool,
    load: impl FnOnce() -> std::io::Result<()>,
) -> CheckResult {
    let check = "device programs";
    if !is_v2 {
        return check_result(
            check,
            CheckVerdict::Pass,
            "not needed with cgroup v1 or in a user namespace",
        );
    }
    if !is_root {
        return check_result(check, CheckVerdict::Warn, "this check requires root: run it as root");
    }
    match load() {
        Ok(()) => check_result(
            check,
            CheckVerdict::Pass,
            "the kernel supports cgroup device BPF programs",
        ),
        Err(error) => {
            let message = format!(
                "{error}, so containers cannot start: boot a kernel built with CONFIG_CGROUP_BPF; if \
                     kactor runs in a container, start the container with --privileged"
            );
            check_result(check, CheckVerdict::Fail, message)
        }
    }
}

/// The kernel features that pods need, each as a module name and one of its symbols.
const REQUIRED_KERNEL_FEATURES: [(&str, &str); 5] = [
    ("overlay", "ovl_fill_super"),
    ("bridge", "br_add_if"),
    ("veth", "veth_newlink"),
    ("nf_tables", "nft_register_chain_type"),
    ("nft_nat", "nft_nat_init"),
];

/// The sources that show which features the kernel has: modules that are loaded, built in or loadable on demand, and
/// kernel symbols.
struct KernelModules {
    loaded: String,
    /// Module paths, such as `kernel/drivers/net/veth.ko`.
    on_disk: String,
    symbols: String,
}

impl KernelModules {
    fn read() -> Self {
        let file = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let modules = format!("/lib/modules/{}", kernel_release());
        Self {
            loaded: file("/proc/modules"),
            on_disk: file(&format!("{modules}/modules.builtin"))
                + &file(&format!("{modules}/modules.dep")),
            symbols: file("/proc/kallsyms"),
        }
    }

    fn has(&self, module: &str, symbol: &str) -> bool {
        let is_loaded = self.loaded.lines().any(|it| it.split(' ').next() == Some(module));
        let file = format!("/{module}.ko");
        // The kernel has over 100,000 symbols, so splitting each line is slow. A tab precedes a module's name.
        let pattern = regex::Regex::new(&format!(" {}[\t\n]", regex::escape(symbol)));
        is_loaded
            || self.on_disk.contains(&file)
            || pattern.is_ok_and(|it| it.is_match(&self.symbols))
    }
}

fn check_kernel_features() -> CheckResult {
    let kernel = KernelModules::read();
    let missing: Vec<&str> = REQUIRED_KERNEL_FEATURES
        .iter()
        .filter(|(module, symbol)| !kernel.has(module, symbol))
        .map(|(module, _)| *module)
        .collect();
    if missing.is_empty() {
        let list = REQUIRED_KERNEL_FEATURES.map(|(module, _)| module).join(", ");
        return check_result("kernel features", CheckVerdict::Pass, list);
    }
    let list = missing.join(", ");
    // Only a warning: a kernel that hides its symbols may still have the features.
    let message = format!(
        "not found: {list}; pods cannot start without them: run `modprobe -a {}` or boot a kernel that \
             includes them",
        missing.join(" ")
    );
    check_result("kernel features", CheckVerdict::Warn, message)
}

/// Only `--runtime docker` needs Docker, so its absence is not a failure.
async fn check_docker() -> CheckResult {
    let hint = "only --runtime docker needs it";
    let socket = match components::docker_socket() {
        Ok(socket) => socket,
        Err(error) => {
            return check_result("docker", CheckVerdict::Warn, format!("{error} ({hint})"));
        }
    };
    match kactor_docker::DockerEngine::connect(&socket).await {
        Ok(engine) => {
            let socket_path = socket.display();
            check_result(
                "docker",
                CheckVerdict::Pass,
                format!("dockerd {} at {socket_path} ({hint})", engine.version),
            )
        }
        Err(error) => check_result("docker", CheckVerdict::Pass, format!("{error} ({hint})")),
    }
}

/// Only `--runtime cri` needs a CRI runtime, so its absence is not a failure.
async fn check_cri(env: &Env, dir: &DataDir) -> CheckResult {
    let hint = "only --runtime cri needs it";
    let socket = match components::cri_socket(dir, None) {
        Ok(socket) => socket,
        Err(error) => return check_result("cri", CheckVerdict::Warn, format!("{error} ({hint})")),
    };
    match kactor_cri::CriRuntime::connect(&socket, env).await {
        Ok(it) => {
            let (name, socket_path) = (it.kind.scheme(), socket.display());
            check_result(
                "cri",
                CheckVerdict::Pass,
                format!("{name} {} at {socket_path} ({hint})", it.version),
            )
        }
        Err(error) => check_result("cri", CheckVerdict::Pass, format!("{error} ({hint})")),
    }
}

/// Measures fdatasync latency with a small file where the Raft log would be.
async fn check_disk_sync(env: &Env, dir: &Path) -> CheckResult {
    match measure_syncs(env, dir).await {
        Ok(worst) if worst > SLOW_SYNC_THRESHOLD => {
            let message = format!(
                "the slowest of {SYNC_SAMPLES} syncs took {} ms: every write waits for one; use a faster disk for --data-dir",
                worst.as_millis()
            );
            check_result("disk sync", CheckVerdict::Warn, message)
        }
        Ok(worst) => check_result(
            "disk sync",
            CheckVerdict::Pass,
            format!(
                "the slowest of {SYNC_SAMPLES} syncs took {:.1} ms",
                worst.as_secs_f64() * 1000.0
            ),
        ),
        Err(error) => check_result(
            "disk sync",
            CheckVerdict::Fail,
            format!("cannot write to {}: {error}; use another --data-dir", dir.display()),
        ),
    }
}

/// Measures in the directory or its nearest existing ancestor, so that nothing is left behind.
async fn measure_syncs(env: &Env, dir: &Path) -> std::io::Result<Duration> {
    let existing_dir = dir.ancestors().find(|it| it.is_dir()).unwrap_or(Path::new("/"));
    let path = existing_dir.join(format!(".kactor-doctor-{}", std::process::id()));
    let file = env.disk.open(&path, OpenMode::ReadWriteCreate)?;
    let result = async {
        file.allocate(4096)?;
        let mut slowest = Duration::ZERO;
        for n in 0..SYNC_SAMPLES {
            file.write_all_at(0, &[n as u8; 512])?;
            let start = env.monotonic();
            file.sync_data().await?;
            slowest = slowest.max(env.monotonic() - start);
        }
        Ok(slowest)
    };
    let result = result.await;
    env.disk.remove_file(&path)?;
    result
}

fn check_disk_space(env: &Env, dir: &Path) -> CheckResult {
    let existing_dir = dir.ancestors().find(|it| it.exists()).unwrap_or(Path::new("/"));
    match env.disk.free_bytes(existing_dir) {
        Ok(bytes) if bytes < kactor_disk_budget::WARNING_BYTES => check_result(
            "disk space",
            CheckVerdict::Warn,
            format!(
                "{} MiB free at {}: images and logs need more",
                bytes >> 20,
                existing_dir.display()
            ),
        ),
        Ok(bytes) => check_result(
            "disk space",
            CheckVerdict::Pass,
            format!("{} GiB free at {}", bytes >> 30, existing_dir.display()),
        ),
        Err(error) => check_result(
            "disk space",
            CheckVerdict::Fail,
            format!("{}: {error}", existing_dir.display()),
        ),
    }
}

fn check_port(check: &'static str, port: u16, holder: Option<&LockHolder>) -> CheckResult {
    match std::net::TcpListener::bind(("0.0.0.0", port)) {
        Ok(_) => check_result(check, CheckVerdict::Pass, "free"),
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => check_result(
            check,
            CheckVerdict::Fail,
            format!("{error}: choose a port above 1023 with --listen"),
        ),
        Err(error) => match holder {
            Some(it) => check_result(
                check,
                CheckVerdict::Pass,
                format!("in use by kactor (pid {})", it.pid),
            ),
            None => check_result(
                check,
                CheckVerdict::Warn,
                format!(
                    "{error}: `ss -ltnp sport = :{port}` shows which process uses it; stop that process, \
                         or choose another port with `up --listen`"
                ),
            ),
        },
    }
}

/// A port that is in use is not a failure: `up` picks another.
fn check_kubelet_port(saved: Option<u16>, holder: Option<&LockHolder>) -> CheckResult {
    let check = "kubelet port";
    let default_port = KUBELET_PORT;
    if let Some(port) = saved {
        let message =
            format!("{port}, saved in this data directory because {default_port} was in use");
        return check_result(check, CheckVerdict::Pass, message);
    }
    match (std::net::TcpListener::bind(("0.0.0.0", default_port)), holder) {
        (Ok(_), _) => check_result(check, CheckVerdict::Pass, format!("{default_port} is free")),
        (Err(_), Some(it)) => check_result(
            check,
            CheckVerdict::Pass,
            format!("in use by kactor (pid {}) on {default_port}", it.pid),
        ),
        (Err(error), None) => {
            let message = format!(
                "{default_port}: {error}; `up` will pick a free port and save it, unless --kubelet-listen \
                     is given"
            );
            check_result(check, CheckVerdict::Warn, message)
        }
    }
}

/// Checks that the cluster's pod and Service CIDRs, or else the default ones, do not overlap the host's networks.
fn check_networks(dir: &DataDir) -> CheckResult {
    let identity = HostIdentity::read(dir).ok().flatten();
    let (pods, services) = match &identity {
        Some(identity) => (identity.pod_cidr.as_str(), identity.service_cidr.as_str()),
        None => (UpArgs::DEFAULT_POD_CIDR, UpArgs::DEFAULT_SERVICE_CIDR),
    };
    let mut host_networks = attached::host_networks(&data_dir_id(dir));
    if pod_network::cni_settings(dir).is_some() {
        // CNI plugins create their own interfaces in the pod CIDR.
        host_networks = cidrs::excluding_pod_cidrs(pods, host_networks);
    }
    let checked = match identity.as_ref().filter(|it| it.has_fixed_cidrs()) {
        Some(_) => cidrs::validate_fixed(pods, services, &host_networks),
        None => cidrs::validate(pods, services, &host_networks),
    };
    match checked {
        Ok(()) => {
            let message = format!("{pods} for pods and {services} for services are free");
            check_result("networks", CheckVerdict::Pass, message)
        }
        Err(error) => check_result("networks", CheckVerdict::Warn, error.to_string()),
    }
}

/// Reads the host's firewall rules directly, so the result is the same before and after `up`.
async fn check_firewall(env: &Env, dir: &DataDir) -> CheckResult {
    let check = "firewall";
    if !nix::unistd::geteuid().is_root() {
        return check_result(
            check,
            CheckVerdict::Warn,
            "reading the firewall rules requires root: run this as root",
        );
    }
    let tables = match foreign::read_tables() {
        Ok(tables) => tables,
        Err(error) => {
            let message = format!("failed to read the rules: {:#}", anyhow::Error::from(error));
            return check_result(check, CheckVerdict::Warn, message);
        }
    };
    let identity = HostIdentity::read(dir).ok().flatten();
    let cidrs = identity.as_ref().map_or(UpArgs::DEFAULT_POD_CIDR, |it| it.pod_cidr.as_str());
    let pods = PodTraffic {
        cidrs: cidrs.split(',').filter_map(|it| it.parse().ok()).collect(),
        uses_cni_plugins: pod_network::cni_settings(dir).is_some(),
    };
    let mut problems = nftables_problems(&tables, &pods);
    problems.extend(legacy_problems(env, &pods).await);
    if !problems.is_empty() {
        return check_result(check, CheckVerdict::Fail, problems.join("; "));
    }
    let restrictive = tables.iter().filter(|it| is_restrictive(it, &pods));
    let names: Vec<String> = restrictive.map(|it| format!("`{}`", it.qualified_name())).collect();
    if names.is_empty() {
        return check_result(check, CheckVerdict::Pass, "no rules block pod traffic");
    }
    let message = format!(
        "pods can pass the default-deny rules in {}; open 6443/tcp, 6443/udp, 8472-8473/udp and 10250/tcp \
             for other hosts",
        names.join(", ")
    );
    check_result(check, CheckVerdict::Pass, message)
}

fn check_leftovers(dir: &DataDir) -> CheckResult {
    let check = "other Kubernetes";
    let found = match leftovers::find(chosen_parts::load(dir)) {
        Ok(found) => found,
        Err(error) => return check_result(check, CheckVerdict::Warn, format!("{error:#}")),
    };
    match found.describe() {
        Some(message) if found.is_harmful() => check_result(check, CheckVerdict::Fail, message),
        Some(message) => check_result(check, CheckVerdict::Warn, message),
        None => check_result(check, CheckVerdict::Pass, "no rules, links or processes of one"),
    }
}

/// Certificates are issued at startup, and are invalid if the clock is earlier than this release.
fn check_clock(env: &Env) -> CheckResult {
    let now = env.wall();
    match kactor_protocol::certificates::check_clock(now) {
        Ok(()) => check_result("clock", CheckVerdict::Pass, now.to_string()),
        Err(error) => check_result("clock", CheckVerdict::Fail, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_kernel_versions_numerically() {
        for (release, expected) in [
            ("6.1.0-18-amd64", Some((6, 1))),
            ("5.10.0", Some((5, 10))),
            ("4.19-x", Some((4, 19))),
            ("5.4+", Some((5, 4))),
            ("linux", None),
        ] {
            assert_eq!(parse_version(release), expected, "{release}");
        }
        let passes =
            |release, required| check_kernel(release, required).verdict == CheckVerdict::Pass;
        assert!(passes("5.10.0", KERNEL_MIN) && !passes("4.19.0", KERNEL_MIN));
        let embedded = kactor_embedded::LINUX_MIN;
        assert!(passes("5.12.0", embedded) && !passes("5.10.0", embedded));
    }

    #[test]
    fn detects_loaded_builtin_and_loadable_modules() {
        let kernel = KernelModules {
            loaded: "bridge 311296 1 br_netfilter, Live 0x0\n".to_owned(),
            on_disk: "kernel/drivers/net/veth.ko.xz: kernel/x.ko\n".to_owned(),
            symbols: "0000000000000000 t ovl_fill_super\n0 T nft_nat_init_x\n".to_owned(),
        };
        let has: Vec<bool> = REQUIRED_KERNEL_FEATURES
            .iter()
            .map(|(module, symbol)| kernel.has(module, symbol))
            .collect();
        assert_eq!(has, [true, true, true, false, false]);
    }

    #[test]
    fn device_program_check_depends_on_cgroup_version_and_root() {
        let rejected = || Err(std::io::ErrorKind::InvalidInput.into());
        for (is_v2, is_root, is_accepted, expected) in [
            (false, true, false, CheckVerdict::Pass),
            (true, false, false, CheckVerdict::Warn),
            (true, true, false, CheckVerdict::Fail),
            (true, true, true, CheckVerdict::Pass),
        ] {
            let result = check_device_bpf_programs(is_v2, is_root, || {
                if is_accepted { Ok(()) } else { rejected() }
            });
            assert_eq!(
                result.verdict, expected,
                "{is_v2} {is_root} {is_accepted}: {}",
                result.message
            );
        }
    }

    #[test]
    fn measuring_syncs_leaves_no_files() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("not/there/yet");
        let result = block_on(async { Ok(measure_syncs(&Env::host(), &dir).await?) });
        assert!(result.is_ok(), "{result:?}");
        assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0);
    }
}
