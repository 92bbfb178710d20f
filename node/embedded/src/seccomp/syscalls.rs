//! The table of Linux system calls, with their numbers and their rules under `RuntimeDefault`.
//!
//! Each line of `syscalls.txt` has a name, a rule, and the numbers for x86_64, i386, the newer 64-bit architectures
//! (aarch64, riscv64) and arm, with `.` for a missing call. The rule is `+` (allowed), `-` (denied), a list of
//! capabilities of which any one allows the call, or a lowercase keyword for a call that is filtered by its arguments
//! (see `default_profile`).

const TABLE: &str = include_str!("syscalls.txt");

/// A system call ABI.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Architecture {
    /// The AUDIT_ARCH_* value that the kernel passes to a filter.
    pub audit_arch: u32,
    /// The name used in seccomp profiles.
    pub name: &'static str,
    table_column: usize,
}

const X86_64: Architecture =
    Architecture { audit_arch: 0xc000_003e, name: "SCMP_ARCH_X86_64", table_column: 0 };
const I386: Architecture =
    Architecture { audit_arch: 0x4000_0003, name: "SCMP_ARCH_X86", table_column: 1 };
const AARCH64: Architecture =
    Architecture { audit_arch: 0xc000_00b7, name: "SCMP_ARCH_AARCH64", table_column: 2 };
const RISCV64: Architecture =
    Architecture { audit_arch: 0xc000_00f3, name: "SCMP_ARCH_RISCV64", table_column: 2 };
const ARM: Architecture =
    Architecture { audit_arch: 0x4000_0028, name: "SCMP_ARCH_ARM", table_column: 3 };

/// Returns the host's native architecture, followed by its 32-bit one if it has one.
pub fn architectures() -> &'static [Architecture] {
    if cfg!(target_arch = "x86_64") {
        &[X86_64, I386]
    } else if cfg!(target_arch = "aarch64") {
        &[AARCH64, ARM]
    } else {
        &[RISCV64]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Syscall {
    pub name: &'static str,
    pub rule: &'static str,
    pub number: u32,
}

/// Returns the system calls of an architecture.
pub fn for_architecture(architecture: Architecture) -> impl Iterator<Item = Syscall> {
    TABLE.lines().filter_map(move |line| {
        let mut fields = line.split(' ');
        let (name, rule) = (fields.next()?, fields.next()?);
        let number = fields.nth(architecture.table_column)?.parse().ok()?;
        Some(Syscall { name, rule, number })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_matches_host_syscall_numbers() {
        for line in TABLE.lines() {
            assert_eq!(line.split(' ').count(), 6, "{line}");
        }
        let native = architectures()[0];
        for (name, number) in [
            ("read", libc::SYS_read),
            ("execve", libc::SYS_execve),
            ("clone3", libc::SYS_clone3),
            ("keyctl", libc::SYS_keyctl),
            ("openat2", libc::SYS_openat2),
        ] {
            let syscall = for_architecture(native).find(|it| it.name == name).unwrap();
            assert_eq!(i64::from(syscall.number), number, "{name}");
        }
    }
}
