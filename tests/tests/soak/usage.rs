//! Measures what a host uses, by asking the kernel instead of kactor.

use std::fs;
use std::process::Command;

use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::{leftovers, process};
use serde_json::Value;

pub struct Metric {
    pub name: &'static str,
    /// By how much its floor may rise from one window to the next.
    pub tolerance: u64,
    measure: fn(&HostResources) -> u64,
}

/// The store and the history vary by megabytes, which would hide a leak in the other files. So they have their own
/// column.
pub const METRICS: [Metric; 10] = [
    Metric { name: "memory KiB", tolerance: 2048, measure: memory_kib },
    Metric { name: "store KiB", tolerance: 4096, measure: store_kib },
    Metric { name: "other KiB", tolerance: 64, measure: other_kib },
    Metric { name: "files", tolerance: 5, measure: |it| du("--inodes", &it.of_kind("directory ")) },
    Metric { name: "descriptors", tolerance: 1, measure: descriptors },
    Metric { name: "processes", tolerance: 0, measure: |it| it.of_kind("process ").len() as u64 },
    Metric { name: "mounts", tolerance: 0, measure: |it| it.of_kind("mount ").len() as u64 },
    Metric { name: "cgroups", tolerance: 0, measure: cgroups },
    Metric { name: "links", tolerance: 0, measure: links },
    Metric { name: "nft rules", tolerance: 0, measure: nftables_rules },
];

/// One value for each of `METRICS`.
pub type Usage = [u64; METRICS.len()];

pub fn measure(host: &TestHost) -> Usage {
    let resources = HostResources { host, lines: leftovers::list(&host.data_dir()) };
    METRICS.map(|metric| {
        let value = (metric.measure)(&resources);
        // A measurement that finds nothing would never grow.
        assert!(value > 0, "failed to measure {} on {}", metric.name, host.name());
        value
    })
}

struct HostResources<'a> {
    host: &'a TestHost,
    /// The output of `leftovers::list`.
    lines: Vec<String>,
}

impl HostResources<'_> {
    fn of_kind(&self, prefix: &str) -> Vec<&str> {
        self.lines.iter().filter_map(|it| it.strip_prefix(prefix)).collect()
    }

    /// Sums a value over kactor, its dataplane, its shims and its containers. One that has just exited counts as zero.
    fn sum_over_processes(&self, value: impl Fn(&str) -> Option<u64>) -> u64 {
        let processes = self.of_kind("process ");
        processes.iter().filter_map(|it| value(it.split_once(':')?.0)).sum()
    }

    fn run_in_netns(&self, program: &str, args: &[&str]) -> String {
        let result = self.host.in_netns(|| process::run(Command::new(program).args(args), ""));
        assert!(result.is_ok(), "{}", result.combined());
        result.stdout
    }
}

/// Anonymous memory only, because the kernel can drop the pages of mapped files.
fn memory_kib(resources: &HostResources) -> u64 {
    resources.sum_over_processes(|pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let kib = |name: &str| -> Option<u64> {
            let value = status.lines().find_map(|it| it.strip_prefix(name))?;
            value.split_whitespace().next()?.parse().ok()
        };
        Some(kib("RssAnon:")? + kib("VmSwap:")?)
    })
}

fn descriptors(resources: &HostResources) -> u64 {
    resources
        .sum_over_processes(|it| Some(fs::read_dir(format!("/proc/{it}/fd")).ok()?.count() as u64))
}

/// Returns du's total without other file systems. Its exit code is ignored, because files vanish while it runs.
fn du(unit: &str, args: &[&str]) -> u64 {
    let output = process::run(Command::new("du").args(["-scx", unit]).args(args), "");
    let total =
        output.stdout.lines().last().and_then(|it| it.strip_suffix("\ttotal")?.parse().ok());
    total.unwrap_or_else(|| panic!("du failed: {}", output.combined()))
}

fn store_directories(resources: &HostResources) -> [String; 2] {
    ["store", "history"].map(|it| resources.host.data_dir().join(it).display().to_string())
}

fn store_kib(resources: &HostResources) -> u64 {
    let [store, history] = store_directories(resources);
    du("-k", &[&store, &history])
}

fn other_kib(resources: &HostResources) -> u64 {
    let [store, history] = store_directories(resources);
    let exclusions = vec!["--exclude", &store, "--exclude", &history];
    du("-k", &[exclusions, resources.of_kind("directory ")].concat())
}

fn cgroups(resources: &HostResources) -> u64 {
    let mut find = Command::new("find");
    find.args(resources.of_kind("cgroup ")).args(["-type", "d"]);
    process::run(&mut find, "").stdout.lines().count() as u64
}

fn links(resources: &HostResources) -> u64 {
    resources.run_in_netns("ip", &["-oneline", "link"]).lines().count() as u64
}

/// Counts tables, chains, rules, sets and maps, and the elements of the last two.
fn nftables_rules(resources: &HostResources) -> u64 {
    let ruleset: Value =
        resources.run_in_netns("nft", &["--json", "list", "ruleset"]).parse().unwrap();
    let elements = |it: &Value| it["elem"].as_array().map_or(0, Vec::len) as u64;
    let objects = ruleset["nftables"].as_array().unwrap().iter();
    objects.map(|it| 1 + elements(&it["set"]) + elements(&it["map"])).sum()
}
