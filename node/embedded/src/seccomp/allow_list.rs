//! Filters for kactor's own processes, which allow a list of calls of the native architecture.

use std::collections::BTreeMap;

use super::program::{
    ALLOW, ArchitectureRules, ArgCompare, ArgCondition, SockFilter, SyscallRule, compile_filter,
    errno,
};
use super::syscalls;

/// Holds if `argument & mask == value`. The upper 32 bits of the argument are ignored.
#[derive(Debug, Clone, Copy)]
pub struct MaskedArgument {
    pub index: u32,
    pub mask: u32,
    pub value: u32,
}

/// A call that is allowed if all of its `arguments` hold. A name may be listed several times.
#[derive(Debug, Clone)]
pub struct AllowedCall {
    pub name: &'static str,
    pub arguments: Vec<MaskedArgument>,
}

/// Compiles a filter under which every other call fails with ENOSYS.
pub fn allow_list(allowed: &[AllowedCall]) -> Vec<SockFilter> {
    let (native, denied) = (syscalls::architectures()[0], errno(libc::ENOSYS));
    let condition = |it: &MaskedArgument| ArgCondition {
        argument: it.index,
        compare: ArgCompare::Equal { mask: it.mask.into() },
        value: it.value.into(),
    };
    let mut calls: BTreeMap<u32, Vec<SyscallRule>> = BTreeMap::new();
    for syscall in syscalls::for_architecture(native) {
        for call in allowed.iter().filter(|it| it.name == syscall.name) {
            let conditions = call.arguments.iter().map(condition).collect();
            calls
                .entry(syscall.number)
                .or_default()
                .push(SyscallRule { conditions, action: ALLOW });
        }
    }
    let rules = ArchitectureRules {
        architecture: native.audit_arch,
        calls,
        default_action: denied,
        newer_syscall_action: denied,
    };
    compile_filter(&[rules], denied)
}
