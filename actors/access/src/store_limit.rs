//! The value of `--store-size-limit`, and its default.

use std::path::{Path, PathBuf};

use kactor_objects::Quantity;

/// The smallest accepted limit. A new cluster holds about 0.3 MiB.
const LIMIT_MIN: u64 = 1 << 20;
/// The upper bound of the default: enough for 150,000 pods of 20 kB with their workloads and Events.
const DEFAULT_MAX: u64 = 4 << 30;
/// The default is the host's memory divided by this, because memory holds not only the objects but also their recent
/// versions and the controllers' cache.
const MEMORY_DIVISOR: u64 = 4;

pub fn parse(text: &str) -> Result<u64, String> {
    let bytes = text.parse::<Quantity>().ok().and_then(|it| u64::try_from(it.value()).ok());
    let bytes = bytes.filter(|it| *it >= LIMIT_MIN);
    bytes.ok_or_else(|| "expected a size of at least 1Mi, such as 512Mi or 2Gi".to_owned())
}

pub(super) fn default_limit() -> u64 {
    default_limit_from(|path| std::fs::read_to_string(path).unwrap_or_default())
}

fn default_limit_from(read: impl Fn(&Path) -> String) -> u64 {
    let meminfo = read(Path::new("/proc/meminfo"));
    let total = meminfo.lines().find_map(|it| it.strip_prefix("MemTotal:"));
    let total = total.and_then(|it| it.trim().trim_end_matches(" kB").parse::<u64>().ok());
    let files = cgroup_limit_files(&read(Path::new("/proc/self/cgroup")));
    let limits = files.iter().filter_map(|it| read(it).trim().parse::<u64>().ok());
    let memory = limits.chain(total.map(|kib| kib * 1024)).min();
    memory.map_or(DEFAULT_MAX, |it| (it / MEMORY_DIVISOR).clamp(LIMIT_MIN, DEFAULT_MAX))
}

/// The files with the memory limits of this process' cgroup and its ancestors, under cgroup v1 and v2.
fn cgroup_limit_files(cgroups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let (root, file, cgroup) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", cgroup] => ("/sys/fs/cgroup", "memory.max", cgroup),
            [_, "memory", cgroup] => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", cgroup),
            _ => continue,
        };
        let ancestors = Path::new(cgroup.trim_start_matches('/')).ancestors();
        files.extend(ancestors.map(|it| Path::new(root).join(it).join(file)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_is_quarter_of_available_memory() {
        for (gib, cgroup, expected) in [
            (64, "0::/free", DEFAULT_MAX),
            (8, "0::/free", 2 << 30),
            (8, "0::/capped/kactor", 256 << 20),
            (8, "5:cpu:/x\n4:memory:/capped", 256 << 20),
        ] {
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/meminfo" => format!("MemTotal:  {} kB\nMemFree: 1 kB\n", gib << 20),
                "/proc/self/cgroup" => cgroup.to_owned(),
                "/sys/fs/cgroup/capped/memory.max"
                | "/sys/fs/cgroup/memory/capped/memory.limit_in_bytes" => "1073741824\n".to_owned(),
                _ => "max\n".to_owned(),
            };
            assert_eq!(default_limit_from(read), expected, "{gib} {cgroup}");
        }
    }

    #[test]
    fn limit_must_be_quantity_of_at_least_1mi() {
        assert_eq!(parse("2Gi"), Ok(2 << 30));
        assert!(["0", "-1Gi", "100Ki", "much"].iter().all(|it| parse(it).is_err()));
    }
}
