//! Device access control. cgroup v1 takes rules as text. With v2 the kernel runs an eBPF program whenever a device is
//! created or opened; the program is generated here, and is freed with its cgroup.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::oci_spec::{DeviceKind, OciDeviceRule};
use program::{BpfInstruction, DeviceRule, DeviceType, MKNOD, READ, WRITE};

mod program;

/// Devices that every container may use, as in runc: null, zero, full, random, urandom, tty, ptmx, all of /dev/pts, and
/// tun.
const DEFAULT_DEVICES: [(i32, Option<i32>); 9] = [
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    (5, Some(0)),
    (5, Some(2)),
    (136, None),
    (10, Some(200)),
];

/// Failure to restrict a container's access to devices.
#[derive(Debug, thiserror::Error)]
pub enum DeviceFilterError {
    #[error("invalid device rule {rule}")]
    InvalidRule { rule: String },
    #[error("failed to load the cgroup device filter")]
    Load(#[source] io::Error),
    #[error("failed to attach the device filter to {}", cgroup.display())]
    Attach { cgroup: PathBuf, source: io::Error },
    #[error("failed to write a device rule")]
    WriteRule(#[source] io::Error),
}

/// Enforces a container's device rules on its cgroups.
pub fn enforce(cgroups: &[PathBuf], rules: &[OciDeviceRule]) -> Result<(), DeviceFilterError> {
    if let Some(v1) = cgroups.iter().find(|it| it.join("devices.allow").exists()) {
        let mut lines = with_defaults(rules)?.into_iter().flat_map(v1_lines);
        return lines
            .try_for_each(|(file, line)| std::fs::write(v1.join(file), line))
            .map_err(DeviceFilterError::WriteRule);
    }
    let instructions = program::compile(&with_defaults(rules)?);
    let program = load(&instructions).map_err(DeviceFilterError::Load)?;
    cgroups.iter().try_for_each(|cgroup| {
        attach(&program, cgroup)
            .map_err(|source| DeviceFilterError::Attach { cgroup: cgroup.clone(), source })
    })
}

/// Returns the files of cgroup v1 and what to write to each. The type `a` ignores numbers and permissions.
fn v1_lines(rule: DeviceRule) -> Vec<(&'static str, String)> {
    let file = if rule.allow { "devices.allow" } else { "devices.deny" };
    let kinds = match (rule.kind, rule.major.or(rule.minor)) {
        (None, None) if rule.access == READ | WRITE | MKNOD => "a",
        (None, _) => "bc",
        (Some(DeviceType::Block), _) => "b",
        (Some(DeviceType::Character), _) => "c",
    };
    let [major, minor] =
        [rule.major, rule.minor].map(|it| it.map_or("*".to_owned(), |it| it.to_string()));
    let permissions = [('r', READ), ('w', WRITE), ('m', MKNOD)].into_iter();
    let access: String = permissions.filter(|it| rule.access & it.1 != 0).map(|it| it.0).collect();
    kinds.chars().map(|kind| (file, format!("{kind} {major}:{minor} {access}"))).collect()
}

/// Checks that the kernel supports device filters (`CONFIG_CGROUP_BPF`). The test program is never attached.
pub fn check_device_filter_support() -> io::Result<()> {
    load(&program::compile(&[])).map(drop)
}

fn with_defaults(rules: &[OciDeviceRule]) -> Result<Vec<DeviceRule>, DeviceFilterError> {
    // Some device plugins specify an empty access string, which grants nothing.
    let rules = rules.iter().filter(|it| !it.access.is_empty());
    let mut device_rules =
        rules.map(convert_rule).collect::<Result<Vec<DeviceRule>, DeviceFilterError>>()?;
    // Allow mknod for any device. Access is restricted when the node is opened.
    device_rules.push(DeviceRule {
        allow: true,
        kind: None,
        major: None,
        minor: None,
        access: MKNOD,
    });
    device_rules.extend(DEFAULT_DEVICES.iter().map(|(major, minor)| DeviceRule {
        allow: true,
        kind: Some(DeviceType::Character),
        major: Some(*major),
        minor: *minor,
        access: MKNOD | READ | WRITE,
    }));
    Ok(device_rules)
}

fn convert_rule(it: &OciDeviceRule) -> Result<DeviceRule, DeviceFilterError> {
    let invalid = || DeviceFilterError::InvalidRule { rule: format!("{it:?}") };
    let number = |it: Option<i64>| match it.map(i32::try_from) {
        None => Ok(None),
        Some(Ok(number @ 0..)) => Ok(Some(number)),
        Some(_) => Err(invalid()),
    };
    let mut access = 0;
    for permission in it.access.chars() {
        access |= match permission {
            'm' => MKNOD,
            'r' => READ,
            'w' => WRITE,
            _ => return Err(invalid()),
        };
    }
    if access == 0 {
        return Err(invalid());
    }
    let kind = match it.kind {
        DeviceKind::Any => None,
        DeviceKind::Block => Some(DeviceType::Block),
        DeviceKind::Character => Some(DeviceType::Character),
        DeviceKind::Fifo => return Err(invalid()),
    };
    let (major, minor) = (number(it.major)?, number(it.minor)?);
    Ok(DeviceRule { allow: it.allow, kind, major, minor, access })
}

const PROGRAM_LOAD: libc::c_int = 5;
const PROGRAM_ATTACH: libc::c_int = 8;
/// BPF_PROG_TYPE_CGROUP_DEVICE
const PROGRAM_TYPE_CGROUP_DEVICE: u32 = 15;
/// BPF_CGROUP_DEVICE
const ATTACH_TYPE_CGROUP_DEVICE: u32 = 6;
/// BPF_F_ALLOW_MULTI: a nested container runtime may attach more programs below, and all must allow an access.
const ALLOW_MULTI: u32 = 2;

/// The leading fields of `union bpf_attr` for `PROGRAM_LOAD`. The rest is zero.
#[repr(C)]
struct BpfLoadAttr {
    kind: u32,
    n_instructions: u32,
    instructions: *const BpfInstruction,
    license: *const libc::c_char,
}

/// The leading fields of `union bpf_attr` for `PROGRAM_ATTACH`.
#[repr(C)]
struct BpfAttachAttr {
    cgroup: RawFd,
    program: RawFd,
    attach_type: u32,
    flags: u32,
}

fn load(instructions: &[BpfInstruction]) -> io::Result<OwnedFd> {
    let n_instructions =
        u32::try_from(instructions.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let license = c"Apache-2.0".as_ptr();
    let attr = BpfLoadAttr {
        kind: PROGRAM_TYPE_CGROUP_DEVICE,
        n_instructions,
        instructions: instructions.as_ptr(),
        license,
    };
    // Before Linux 5.11, programs count against RLIMIT_MEMLOCK, whose default a few containers exhaust. Restore the
    // limit afterward, because later containers inherit it from the shim.
    let original = getrlimit(Resource::Memlock);
    let _ = setrlimit(Resource::Memlock, Rlimit { current: None, maximum: None });
    // SAFETY: `attr` and what it points to outlive the call, and the kernel copies and verifies the instructions.
    let fd = unsafe {
        libc::syscall(libc::SYS_bpf, PROGRAM_LOAD, &raw const attr, size_of::<BpfLoadAttr>())
    };
    let program = match RawFd::try_from(fd) {
        // SAFETY: the descriptor was just created and has no other owner.
        Ok(fd @ 0..) => Ok(unsafe { OwnedFd::from_raw_fd(fd) }),
        _ => Err(io::Error::last_os_error()),
    };
    let _ = setrlimit(Resource::Memlock, original);
    program
}

fn attach(program: &OwnedFd, cgroup: &Path) -> io::Result<()> {
    let cgroup = File::open(cgroup)?;
    let attr = BpfAttachAttr {
        cgroup: cgroup.as_raw_fd(),
        program: program.as_raw_fd(),
        attach_type: ATTACH_TYPE_CGROUP_DEVICE,
        flags: ALLOW_MULTI,
    };
    // SAFETY: `attr` outlives the call and its size is passed along. Both descriptors are open.
    let result = unsafe {
        libc::syscall(libc::SYS_bpf, PROGRAM_ATTACH, &raw const attr, size_of::<BpfAttachAttr>())
    };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests;
