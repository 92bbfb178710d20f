//! `top` and `status` name a host on which kactor waits for the processor.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use kactor_tests::harness::{TestHosts, skip, wait_until};

/// A new cgroup with a tenth of a core, and a busy process that uses it up.
struct SmallCgroup {
    dir: PathBuf,
    neighbor: Child,
}

impl SmallCgroup {
    fn new() -> Option<Self> {
        let (root, file, quota) = match Path::new("/sys/fs/cgroup/cpu/cpu.cfs_quota_us").exists() {
            true => ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us", "10000"),
            false => ("/sys/fs/cgroup", "cpu.max", "10000 100000"),
        };
        let dir = Path::new(root).join(format!("kactor-test-small-{}", std::process::id()));
        fs::create_dir(&dir).ok()?;
        let neighbor = Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap();
        let cgroup = Self { dir, neighbor };
        fs::write(cgroup.dir.join(file), quota).ok()?;
        cgroup.add(cgroup.neighbor.id());
        Some(cgroup)
    }

    fn add(&self, pid: u32) {
        fs::write(self.dir.join("cgroup.procs"), pid.to_string()).unwrap();
    }
}

impl Drop for SmallCgroup {
    fn drop(&mut self) {
        let _ = self.neighbor.kill();
        let _ = self.neighbor.wait();
        for pid in fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(self.dir.with_file_name("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.dir);
    }
}

#[test]
fn top_and_status_name_a_starved_host() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).start();
    hosts.join(1, "worker");
    let Some(cgroup) = SmallCgroup::new() else {
        return skip("cannot create a cgroup with a CPU limit");
    };
    let starved = &hosts.all()[1];
    cgroup.add(starved.pid());
    let cause = format!("kactor on {} waits for the processor: the cgroup", starved.name());
    for (index, host) in hosts.all().iter().enumerate() {
        wait_until("`status` names it first", || {
            let status = hosts.status(index)?;
            let first = &status["problems"][0];
            let is_found =
                first["kind"] == "Starved" && first["message"].to_string().contains(&cause);
            if is_found { Ok(()) } else { Err(status["pressure"].to_string()) }
        });
        wait_until("`top` names it first", || {
            let top = host.kactor(&["top", "-o", "json"]).json()?;
            let first = top["Top"]["bottlenecks"][0].to_string();
            if first.contains(&cause) { Ok(()) } else { Err(first) }
        });
    }
    wait_until("`top` has a row for each host", || {
        let top = hosts.all()[0].kactor(&["top"]).combined();
        let table = top.split_once("THROTTLED").unwrap_or_default().1.split("\n\n").next().unwrap();
        if hosts.all().iter().all(|it| table.contains(it.name())) { Ok(()) } else { Err(top) }
    });
}
