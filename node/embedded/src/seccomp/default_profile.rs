//! `seccompProfile: RuntimeDefault`: containerd's default profile, by architecture and capabilities.
//!
//! A system call's `rule` is `+` (allow), `-` (deny), a list of capabilities of which any one allows the call, or the
//! name of a special case in `rules`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::program::{
    ALLOW, ARM_PRIVATE_BASE, ArchitectureRules, ArgCompare, ArgCondition, SockFilter, SyscallRule,
    compile_filter, errno,
};
use super::syscalls::{self, Architecture, Syscall};

/// CLONE_NEWCGROUP, NEWUTS, NEWIPC, NEWUSER, NEWPID, NEWNET, NEWNS.
const CLONE_NEW: u64 = 0x7e02_0000;

/// The kernel's crypto API (AF_ALG) and sockets to a VM's host (AF_VSOCK) are denied. The others are listed, because the
/// kernel reads only 32 bits of the argument: a rule that denies a family would miss it with an upper bit set.
const AF_ALG: u64 = 38;
const ALLOWED_FAMILIES_ABOVE_AF_ALG: [u64; 6] = [39, 41, 42, 43, 44, 45];

/// PER_LINUX, PER_LINUX32, UNAME26, the last two combined, and the query value.
const PERSONALITIES: [u64; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// Compiles the profile for a container with these capabilities, named with or without `CAP_`.
pub fn default_profile(capability_set: &BTreeSet<String>) -> Vec<SockFilter> {
    let section = |it: &Architecture| architecture_rules(*it, capability_set);
    let sections: Vec<ArchitectureRules> = syscalls::architectures().iter().map(section).collect();
    compile_filter(&sections, errno(libc::ENOSYS))
}

/// The same rules in the format of the OCI runtime spec, for an installed runtime.
pub fn default_profile_json(capability_set: &BTreeSet<String>) -> Value {
    let architectures = syscalls::architectures();
    let calls = architectures.iter().flat_map(|it| syscalls::for_architecture(*it));
    let calls: BTreeMap<&str, Syscall> = calls.map(|it| (it.name, it)).collect();
    let (mut always_allowed, mut entries) = (Vec::new(), Vec::new());
    for (name, call) in calls {
        for SyscallRule { conditions, action } in rules(call, capability_set) {
            let args: Vec<Value> = conditions.iter().map(condition_json).collect();
            if action == ALLOW && args.is_empty() {
                always_allowed.push(name);
            } else if action == ALLOW {
                entries.push(json!({ "names": [name], "action": "SCMP_ACT_ALLOW", "args": args }));
            } else if action == errno(libc::ENOSYS) {
                entries.push(json!({ "names": [name], "action": "SCMP_ACT_ERRNO", "errnoRet": libc::ENOSYS }));
            }
        }
    }
    entries.push(json!({ "names": always_allowed, "action": "SCMP_ACT_ALLOW" }));
    let names: Vec<&str> = architectures.iter().map(|it| it.name).collect();
    json!({ "defaultAction": "SCMP_ACT_ERRNO", "architectures": names, "syscalls": entries })
}

fn condition_json(it: &ArgCondition) -> Value {
    let (op, value, value_two) = match it.compare {
        ArgCompare::Equal { mask: u64::MAX } => ("SCMP_CMP_EQ", it.value, 0),
        ArgCompare::Equal { mask } => ("SCMP_CMP_MASKED_EQ", mask, it.value),
        ArgCompare::NotEqual => ("SCMP_CMP_NE", it.value, 0),
        ArgCompare::Less => ("SCMP_CMP_LT", it.value, 0),
        ArgCompare::AtMost => ("SCMP_CMP_LE", it.value, 0),
        ArgCompare::Greater => ("SCMP_CMP_GT", it.value, 0),
        ArgCompare::AtLeast => ("SCMP_CMP_GE", it.value, 0),
    };
    json!({ "index": it.argument, "op": op, "value": value, "valueTwo": value_two })
}

fn architecture_rules(
    architecture: Architecture,
    capability_set: &BTreeSet<String>,
) -> ArchitectureRules {
    // Calls newer than the newest allowed one return ENOSYS like unknown calls, so that programs use their fallbacks.
    let allowed =
        syscalls::for_architecture(architecture).filter(|it| it.rule != "-").map(|it| it.number);
    let newest_allowed = allowed.filter(|it| *it < ARM_PRIVATE_BASE).max().unwrap_or(0);
    let listed = syscalls::for_architecture(architecture)
        .filter(|it| it.rule != "-" || it.number < newest_allowed);
    let calls: BTreeMap<u32, Vec<SyscallRule>> =
        listed.map(|it| (it.number, rules(it, capability_set))).collect();
    ArchitectureRules {
        architecture: architecture.audit_arch,
        calls,
        default_action: errno(libc::EPERM),
        newer_syscall_action: errno(libc::ENOSYS),
    }
}

fn rules(call: Syscall, capability_set: &BTreeSet<String>) -> Vec<SyscallRule> {
    let has_capability = |name: &str| {
        capability_set.contains(name) || capability_set.contains(&format!("CAP_{name}"))
    };
    let first_arg_is = |compare, value| vec![ArgCondition { argument: 0, compare, value }];
    let equals = ArgCompare::Equal { mask: u64::MAX };
    let allowed = vec![SyscallRule::always(ALLOW)];
    match call.rule {
        "+" => allowed,
        "-" => vec![SyscallRule::always(errno(libc::EPERM))],
        "clone" | "clone3" if has_capability("SYS_ADMIN") => allowed,
        "clone" => {
            let conditions = first_arg_is(ArgCompare::Equal { mask: CLONE_NEW }, 0);
            vec![SyscallRule { conditions, action: ALLOW }]
        }
        // clone3 passes its flags in memory, which a filter cannot read. ENOSYS makes programs fall back to clone.
        "clone3" => vec![SyscallRule::always(errno(libc::ENOSYS))],
        "socket" => {
            let listed = ALLOWED_FAMILIES_ABOVE_AF_ALG.map(|it| first_arg_is(equals, it));
            let families = [first_arg_is(ArgCompare::Less, AF_ALG)].into_iter().chain(listed);
            families.map(|conditions| SyscallRule { conditions, action: ALLOW }).collect()
        }
        "personality" => {
            let rule_for = |it| SyscallRule { conditions: first_arg_is(equals, it), action: ALLOW };
            PERSONALITIES.map(rule_for).to_vec()
        }
        capabilities if capabilities.split(',').any(has_capability) => allowed,
        _ => vec![SyscallRule::always(errno(libc::EPERM))],
    }
}

#[cfg(test)]
mod tests {
    use super::super::program::{INSTRUCTIONS_MAX, evaluate};
    use super::*;

    const EPERM: u32 = errno(libc::EPERM);
    const ENOSYS: u32 = errno(libc::ENOSYS);

    /// Returns the filter's action for a named call, on the architecture at `index`.
    #[track_caller]
    fn action_for(capability_set: &[&str], index: usize, name: &str, first_arg: u64) -> u32 {
        let capability_set = capability_set.iter().map(|it| it.to_string()).collect();
        let program = default_profile(&capability_set);
        assert!(program.len() < INSTRUCTIONS_MAX, "{} instructions", program.len());
        let architecture = syscalls::architectures()[index];
        let call = syscalls::for_architecture(architecture).find(|it| it.name == name).unwrap();
        evaluate(&program, architecture.audit_arch, call.number, [first_arg, 0, 0, 0, 0, 0])
    }

    #[test]
    fn allows_ordinary_calls_and_gates_others_by_capability() {
        for name in ["read", "execve", "openat", "ptrace", "rt_sigreturn", "futex", "statx"] {
            assert_eq!(action_for(&[], 0, name, 0), ALLOW, "{name}");
        }
        for (name, capability) in [
            ("mount", "CAP_SYS_ADMIN"),
            ("unshare", "CAP_SYS_ADMIN"),
            ("bpf", "CAP_BPF"),
            ("bpf", "CAP_SYS_ADMIN"),
            ("reboot", "CAP_SYS_BOOT"),
            ("chroot", "SYS_CHROOT"),
            ("mbind", "CAP_SYS_NICE"),
        ] {
            assert_eq!(action_for(&[], 0, name, 0), EPERM, "{name}");
            assert_eq!(action_for(&[capability], 0, name, 0), ALLOW, "{name} with {capability}");
        }
        for name in ["keyctl", "io_uring_setup", "kexec_load", "userfaultfd"] {
            assert_eq!(action_for(&["CAP_SYS_ADMIN"], 0, name, 0), EPERM, "{name}");
        }
        for name in ["open_tree_attr", "file_getattr"] {
            assert_eq!(action_for(&[], 0, name, 0), ENOSYS, "{name}");
        }
    }

    #[test]
    fn filters_some_calls_by_arguments() {
        for (name, first_arg, expected) in [
            ("clone", libc::SIGCHLD as u64, ALLOW),
            ("clone", libc::CLONE_NEWUSER as u64, EPERM),
            ("clone3", 0, ENOSYS),
            ("socket", libc::AF_INET as u64, ALLOW),
            ("socket", 38, EPERM),
            ("socket", 40, EPERM),
            ("socket", 1 << 32 | 38, EPERM),
            ("socket", libc::AF_XDP as u64, ALLOW),
            ("personality", 0xffff_ffff, ALLOW),
            ("personality", 0x4_0000, EPERM), // ADDR_NO_RANDOMIZE
        ] {
            assert_eq!(action_for(&[], 0, name, first_arg), expected, "{name} {first_arg:#x}");
        }
        assert_eq!(action_for(&["CAP_SYS_ADMIN"], 0, "clone", libc::CLONE_NEWNS as u64), ALLOW);
    }

    #[cfg(target_arch = "x86_64")]
    #[test]
    fn applies_same_rules_to_32_bit_processes() {
        assert_eq!(action_for(&[], 1, "socketcall", 0), ALLOW);
        assert_eq!(action_for(&[], 1, "mount", 0), EPERM);
        assert_eq!(action_for(&[], 1, "clone", libc::CLONE_NEWUSER as u64), EPERM);
        let program = default_profile(&BTreeSet::new());
        const X32_READ: u32 = 0x4000_0000;
        let native = syscalls::architectures()[0].audit_arch;
        assert_eq!(evaluate(&program, native, X32_READ, [0; 6]), ENOSYS);
        assert_eq!(evaluate(&program, 8, 0, [0; 6]), ENOSYS, "MIPS");
    }
}
