//! Describes the processes of a pod from the host's /proc, in words that do not depend on the runtime's IDs.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde_json::Value;

/// Something that several processes share is named after the first of them.
const ROLES: [&str; 4] = ["pause", "main", "exec", "other"];
const STATUS_FIELDS: [&str; 7] = ["Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp:", "Umask"];

pub struct PodProcesses {
    pod: Value,
    /// The directories in /proc, in the order of `ROLES`.
    dirs: Vec<PathBuf>,
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap_or_default()
}

fn variable(dir: &Path, name: &str) -> Option<String> {
    let environment = read(dir, "environ");
    environment
        .split('\0')
        .find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
}

fn namespace(dir: &Path, kind: &str) -> Option<PathBuf> {
    fs::read_link(dir.join("ns").join(kind)).ok()
}

impl PodProcesses {
    /// Finds what is in the pod's cgroup, except the shim, and what is in one of its PID namespaces.
    pub fn find(pod: &Value) -> Result<Self, String> {
        let entries = fs::read_dir("/proc").unwrap().flatten().map(|it| it.path());
        let all: Vec<PathBuf> = entries.collect();
        let uid = pod["metadata"]["uid"].as_str().unwrap();
        let is_member =
            |it: &&PathBuf| read(it, "cgroup").contains(uid) && read(it, "comm") != "kactor-shim\n";
        let mut dirs: BTreeSet<&PathBuf> = all.iter().filter(is_member).collect();
        let mut visible: BTreeSet<_> = dirs.iter().filter_map(|it| namespace(it, "pid")).collect();
        visible.remove(&namespace(Path::new("/proc/self"), "pid").unwrap());
        dirs.extend(
            all.iter().filter(|it| namespace(it, "pid").is_some_and(|it| visible.contains(&it))),
        );
        let role = |it: &PathBuf| variable(it, "ROLE").unwrap_or_else(|| "pause".to_owned());
        let mut dirs: Vec<PathBuf> = dirs.into_iter().cloned().collect();
        dirs.sort_by_cached_key(|it| ROLES.iter().position(|name| *name == role(it)));
        match dirs.iter().map(role).eq(ROLES) {
            true => Ok(Self { pod: pod.clone(), dirs }),
            false => {
                Err(format!("{:?}", Vec::from_iter(dirs.iter().map(|it| read(it, "cmdline")))))
            }
        }
    }

    pub fn describe(&self) -> impl Iterator<Item = (&'static str, Vec<String>)> {
        ROLES.into_iter().zip(&self.dirs).map(|(role, dir)| {
            (
                role,
                [
                    self.shared(dir),
                    self.cgroups(dir),
                    privileges(dir),
                    descriptors(dir),
                    mounts(dir),
                ]
                .concat(),
            )
        })
    }

    /// The namespaces, the root and the keyring.
    fn shared(&self, dir: &Path) -> Vec<String> {
        let status = read(&self.dirs[0], "status");
        let shim = status.lines().find_map(|it| it.strip_prefix("PPid:\t")).unwrap();
        let shim = Path::new("/proc").join(shim);
        let owner = |identify: &dyn Fn(&Path) -> Option<String>| {
            let mut all =
                [("the host", &shim)].into_iter().chain(ROLES.into_iter().zip(&self.dirs));
            all.find(|(_, it)| identify(it) == identify(dir)).unwrap().0
        };
        let mut facts = Vec::new();
        for kind in ["cgroup", "ipc", "mnt", "net", "pid", "user", "uts"] {
            let owner = owner(&|it| Some(namespace(it, kind)?.display().to_string()));
            facts.push(format!("namespace {kind} of {owner}"));
        }
        let root = |it: &Path| {
            it.join("root").metadata().ok().map(|it| format!("{} {}", it.dev(), it.ino()))
        };
        facts.push(match fs::read_dir(dir.join("root")).unwrap().count() {
            0 => "root empty".to_owned(),
            _ => format!("root of {}", owner(&root)),
        });
        facts.extend(variable(dir, "KEYRING").map(|id| match id.parse::<i64>().unwrap() {
            -1 => "keyring denied".to_owned(),
            _ => format!("keyring of {}", owner(&|it| variable(it, "KEYRING"))),
        }));
        facts
    }

    fn cgroups(&self, dir: &Path) -> Vec<String> {
        let mut text = read(dir, "cgroup");
        for it in self.pod["status"]["containerStatuses"].as_array().unwrap() {
            let (_, id) = it["containerID"].as_str().unwrap().split_once("://").unwrap();
            text = text.replace(id, &format!("ID of {}", it["name"]));
        }
        let pod = format!("/pod{}", self.pod["metadata"]["uid"].as_str().unwrap());
        // Runtimes differ in whether they know these controllers, which limit nothing of a pod.
        let lines = text.lines().filter(|it| !it.contains(":misc:") && !it.contains(":rdma:"));
        let places = lines.map(|it| match it.split_once(&pod) {
            Some((_, below)) => format!("cgroup POD{below}"),
            None => "cgroup outside".to_owned(),
        });
        BTreeSet::from_iter(places).into_iter().collect()
    }
}

fn privileges(dir: &Path) -> Vec<String> {
    let status = read(dir, "status").replace("0000000000000000", "0");
    let lines = status.lines().filter(|it| STATUS_FIELDS.iter().any(|name| it.starts_with(name)));
    let is_enforced = read(dir, "attr/apparmor/current").contains("(enforce)");
    let lines = lines.map(|it| Vec::from_iter(it.split_whitespace()).join(" "));
    lines.chain([format!("AppArmor enforced: {is_enforced}")]).collect()
}

fn descriptors(dir: &Path) -> Vec<String> {
    let own =
        ["root/dev", "root/dev/pts"].map(|it| dir.join(it).metadata().ok().map(|it| it.dev()));
    let describe = |entry: fs::DirEntry| {
        let file = entry.path().metadata().unwrap();
        let kind = match file.file_type() {
            it if it.is_fifo() => "pipe".to_owned(),
            _ if own.contains(&Some(file.dev())) => format!("own device {:x}", file.rdev()),
            _ => format!("{} of the host", entry.path().read_link().unwrap().display()),
        };
        format!("descriptor {} {kind}", entry.file_name().display())
    };
    fs::read_dir(dir.join("fd")).unwrap().flatten().map(describe).collect()
}

/// In the notation of `report.sh`.
fn mounts(dir: &Path) -> Vec<String> {
    let describe = |line: &str| {
        let (mount, file_system) = line.split_once(" - ").unwrap();
        let fields: Vec<&str> = mount.split(' ').collect();
        let propagation = fields.get(6).map_or("private", |it| it.split(':').next().unwrap());
        format!(
            "mount {} {} {propagation} {}",
            fields[4],
            fields[5],
            file_system.split(' ').next().unwrap()
        )
    };
    read(dir, "mountinfo").lines().map(describe).collect()
}
