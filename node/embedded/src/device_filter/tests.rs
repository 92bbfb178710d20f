//! Tests of device filter programs against a reference implementation and the host's kernel.

use serde_json::json;

use super::program::{compile, exit_with, run};
use super::*;

/// Parses a rule: `+ c 1:3 rw` allows, `- a *:* rwm` denies.
fn parse(text: &str) -> OciDeviceRule {
    let words: Vec<&str> = text.split(' ').collect();
    let (major, minor) = words[2].split_once(':').unwrap();
    let number = |it: &str| it.parse::<i64>().ok();
    let rule = json!({
        "allow": words[0] == "+", "type": words[1], "major": number(major), "minor": number(minor),
        "access": words[3],
    });
    serde_json::from_value(rule).unwrap()
}

fn parse_all(texts: &[&str]) -> Vec<OciDeviceRule> {
    texts.iter().map(|it| parse(it)).collect()
}

fn bits(access: &str) -> i32 {
    [('m', MKNOD), ('r', READ), ('w', WRITE)]
        .into_iter()
        .filter(|(permission, _)| access.contains(*permission))
        .map(|(_, bit)| bit)
        .sum()
}

/// The reference implementation: each permission is decided by the last matching rule that covers it.
fn is_allowed(rules: &[OciDeviceRule], kind: &str, numbers: (i64, i64), access: &str) -> bool {
    access.chars().all(|permission| {
        let last = rules.iter().rev().find(|it| {
            [DeviceKind::Any, serde_json::from_value(json!(kind)).unwrap()].contains(&it.kind)
                && it.major.is_none_or(|it| it == numbers.0)
                && it.minor.is_none_or(|it| it == numbers.1)
                && it.access.contains(permission)
        });
        last.is_some_and(|it| it.allow)
    })
}

#[test]
fn program_matches_reference_implementation() {
    const NUMBERS: [(i64, i64); 6] = [(1, 3), (1, 5), (8, 0), (8, 1), (136, 3), (4095, 1_048_575)];
    let lists: [&[&str]; 8] = [
        &[],
        &["+ a *:* rwm"],
        &["- a *:* rwm", "+ c 1:3 rw"],
        &["- a *:* rwm", "+ c 1:3 r", "+ c 1:* w", "+ b *:1 rm"],
        &["+ a *:* rwm", "- b 8:* w", "- c *:3 r"],
        &["+ a *:* rwm", "- b 8:* rwm", "+ b 8:1 r"],
        &["+ c 1:3 rwm", "- a *:* m", "+ a 8:* m", "- a *:1 rw", "+ c 4095:1048575 rw"],
        &["+ c 1:3 rwm", "- a *:* rwm"],
    ];
    for rules in lists {
        let parsed = parse_all(rules);
        let converted: Vec<DeviceRule> =
            parsed.iter().map(|it| convert_rule(it).unwrap()).collect();
        let program = compile(&converted);
        for (name, kind) in [("b", DeviceType::Block), ("c", DeviceType::Character)] {
            for numbers in NUMBERS {
                for access in ["m", "r", "w", "rw", "rm", "wm", "rwm"] {
                    let expected = is_allowed(&parsed, name, numbers, access);
                    let actual = run(&program, kind, numbers, bits(access));
                    assert_eq!(actual, expected, "{name} {numbers:?} {access} under {rules:?}");
                }
            }
        }
    }
}

#[test]
fn allows_mknod_but_opens_only_assigned_devices() {
    let (disk, gpu, null, terminal) = ((8, 0), (195, 0), (1, 3), (136, 9));
    let assigned = &["- a *:* rwm", "+ c 195:0 rw"][..];
    let privileged = &["+ a *:* rwm"][..];
    for (rules, kind, numbers, access, expected) in [
        (assigned, DeviceType::Block, disk, "m", true),
        (assigned, DeviceType::Block, disk, "r", false),
        (assigned, DeviceType::Block, disk, "rw", false),
        (assigned, DeviceType::Character, gpu, "rw", true),
        (assigned, DeviceType::Block, gpu, "r", false),
        (assigned, DeviceType::Character, null, "rw", true),
        (assigned, DeviceType::Character, terminal, "rw", true),
        (privileged, DeviceType::Block, disk, "rwm", true),
    ] {
        let program = compile(&with_defaults(&parse_all(rules)).unwrap());
        let actual = run(&program, kind, numbers, bits(access));
        assert_eq!(actual, expected, "{kind:?} {numbers:?} {access} under {rules:?}");
    }
}

#[test]
fn rejects_invalid_rules() {
    for text in ["+ p 1:3 rw", "+ c 1:3 rx", "+ c -1:3 r", "- c 1:4294967296 r", "- c 1:3 "] {
        let error = convert_rule(&parse(text)).unwrap_err();
        assert!(matches!(error, DeviceFilterError::InvalidRule { .. }), "{text}");
    }
}

#[test]
fn cgroup_v1_gets_the_type_a_only_for_all_access_to_all_devices() {
    for (rule, file, expected) in [
        ("- a *:* rwm", "devices.deny", &["a *:* rwm"][..]),
        ("+ a *:* m", "devices.allow", &["b *:* m", "c *:* m"]),
        ("+ a 8:* rwm", "devices.allow", &["b 8:* rwm", "c 8:* rwm"]),
        ("+ b 8:1 r", "devices.allow", &["b 8:1 r"]),
    ] {
        let expected = Vec::from_iter(expected.iter().map(|it| (file, (*it).to_owned())));
        assert_eq!(v1_lines(convert_rule(&parse(rule)).unwrap()), expected);
    }
}

/// Returns the cgroup v2 mount point, or `None` after reporting a skip.
fn cgroup_v2_root() -> Option<&'static Path> {
    if !rustix::process::geteuid().is_root() {
        kactor_skip::skip("loading BPF programs needs root");
        return None;
    }
    let mounts = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
    let root = mounts.into_iter().find(|it| it.join("cgroup.controllers").exists());
    if root.is_none() {
        kactor_skip::skip_for_kernel(kactor_skip::KernelFeature::CgroupV2);
    }
    root
}

#[test]
fn kernel_accepts_programs() {
    if cgroup_v2_root().is_none() {
        return;
    }
    load(&exit_with(true)).unwrap();
    let mut rules = parse_all(&["+ a *:* rwm", "- b 8:* w", "- a *:* rwm"]);
    for n_devices in [0, 1, 200] {
        rules.extend((0..n_devices).map(|it| parse(&format!("+ c 195:{it} rw"))));
        load(&compile(&with_defaults(&rules).unwrap())).unwrap();
    }
}

#[test]
fn filter_applies_to_processes_in_cgroup() {
    let Some(root) = cgroup_v2_root() else { return };
    let cgroup = root.join(format!("kactor-test-{}", std::process::id()));
    std::fs::create_dir(&cgroup).unwrap();
    // Not in /tmp, which Debian 13 mounts with `nodev`.
    let dir = tempfile::tempdir_in("/dev").unwrap();
    let disk = dir.path().join("disk");
    let result = enforce(std::slice::from_ref(&cgroup), &parse_all(&["- a *:* rwm"]));
    let script = "echo $$ > $0/cgroup.procs && mknod $1 b 7 0 && head -c 1 /dev/zero | wc -c && exec head -c 1 $1";
    let output = std::process::Command::new("sh")
        .args(["-c", script])
        .args([&cgroup, &disk])
        .env("LC_ALL", "C")
        .output()
        .unwrap();
    std::fs::remove_dir(&cgroup).unwrap();
    result.unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "1", "{output:?}");
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(error.contains("Operation not permitted"), "{error}");
}
