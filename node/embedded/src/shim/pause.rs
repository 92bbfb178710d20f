//! The pod's pause process. It is PID 1 of a shared PID namespace, and node agents find the pod's network through it.
//!
//! Containers can see it, and with CAP_SYS_PTRACE control it. So it has an empty root, no privileges, no descriptors
//! and none of the shim's memory, and its seccomp filter lets it do nothing but sleep.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigHandler, Signal, signal};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::mount::{MountFlags, mount};
use rustix::process::Pid;
use rustix::thread::{CapabilitySet, move_into_link_name_space, set_no_new_privs};

use super::namespaces::join_user_namespace;
use super::{credentials, mounts, process};
use crate::layout::{PINNED_PROCFS, PodLayout};
use crate::oci_spec::OciUser;
use crate::protocol::{PidScope, ShimConfig};
use crate::seccomp::{self, AllowedCall};

/// The user of Kubernetes' pause image, and containerd's OOM score for it.
pub const USER: u32 = 65535;
const OOM_SCORE: i32 = -998;

/// Starts the process in a new PID namespace, and in the pinned namespaces `kinds`.
pub fn start(layout: &PodLayout, config: &ShimConfig, kinds: &[&str]) -> io::Result<Pid> {
    let (mut reader, writer) = io::pipe()?;
    let Some(pid) = process::clone(libc::CLONE_NEWPID)? else {
        let closed = process::close_descriptors_except(writer.as_fd());
        let Err(error) = closed.and_then(|()| confine_and_execute(layout, config, kinds));
        let _ = rustix::io::write(&writer, error.to_string().as_bytes());
        process::exit(1)
    };
    drop(writer);
    let mut error = String::new();
    reader.read_to_string(&mut error)?;
    if error.is_empty() { Ok(pid) } else { Err(io::Error::other(error)) }
}

fn confine_and_execute(
    layout: &PodLayout,
    config: &ShimConfig,
    kinds: &[&str],
) -> io::Result<Infallible> {
    let _ = process::set_oom_score(OOM_SCORE); // Not every host allows it, and the process is tiny.
    if config.pid == PidScope::Pod {
        let procfs = layout.namespace(PINNED_PROCFS);
        fs::create_dir_all(&procfs)?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        mount(c"proc", &procfs, c"proc", flags, None)?;
        mounts::make_read_only(&File::open(&procfs)?.into())?; // It has no masks, and a hostPath may include it.
    }
    for kind in kinds {
        move_into_link_name_space(File::open(layout.namespace(kind))?.as_fd(), None)?;
    }
    let users = config.userns_host_id_base.map(|_| File::open(layout.namespace("user")));
    let program_dir = mounts::new_tmpfs()?;
    write_program(&mounts::path_of(&program_dir).join("pause"))?;
    mounts::make_read_only(&program_dir)?;

    process::join_cgroups(&config.pause_cgroups)?;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWCGROUP)?;
    mounts::stop_propagation_to_host(Path::new("/"))?;
    let root = mounts::new_tmpfs()?;
    mounts::make_read_only(&root)?;
    mounts::attach(&root, File::open(&layout.run_dir)?)?;
    mounts::pivot(root)?;

    users.map_or(Ok(()), |it| join_user_namespace(&it?))?;
    credentials::join_session_keyring(None)?;
    let (user, none) =
        (OciUser { uid: USER, gid: USER, additional_gids: vec![USER] }, CapabilitySet::empty());
    credentials::change_user(&user, none)?;
    credentials::set_capabilities(none, none)?;
    set_no_new_privs(true)?;
    rustix::process::setsid()?;
    process::die_with_parent();
    process::reset_inherited_state();
    // SAFETY: no handler is installed. With SIGCHLD ignored, the kernel reaps the orphans, also after the execve.
    unsafe { signal(Signal::SIGCHLD, SigHandler::SigIgn) }?;
    for stream in [rustix::stdio::stdin(), rustix::stdio::stdout(), rustix::stdio::stderr()] {
        fcntl_setfd(stream, FdFlags::CLOEXEC)?;
    }
    let calls = ["execveat", "exit_group", "ppoll", "restart_syscall", "write"];
    seccomp::install(&seccomp::allow_list(
        &calls.map(|name| AllowedCall { name, arguments: Vec::new() }),
    ))?;
    let args = [c"/pause".as_ptr(), std::ptr::null()];
    let (dir, env) = (program_dir.as_raw_fd(), &args[1..]);
    // SAFETY: the strings are NUL-terminated, the arrays end with a null pointer, and all outlive the call.
    unsafe {
        libc::syscall(libc::SYS_execveat, dir, c"pause".as_ptr(), args.as_ptr(), env.as_ptr(), 0)
    };
    let error = io::Error::last_os_error();
    std::mem::forget(program_dir); // The filter denies close(2).
    Err(error)
}

/// The ELF machine type, and the code of `loop { ppoll(NULL, 0, NULL, NULL) }`.
#[cfg(target_arch = "x86_64")]
const MACHINE_CODE: (u16, &[&[u8]]) = (
    libc::EM_X86_64,
    &[
        &[0x31, 0xff],             // xor edi, edi
        &[0x31, 0xf6],             // xor esi, esi
        &[0x31, 0xd2],             // xor edx, edx
        &[0x45, 0x31, 0xd2],       // xor r10d, r10d
        &[0xb8, 0x0f, 0x01, 0, 0], // mov eax, 271
        &[0x0f, 0x05],             // syscall
        &[0xeb, 0xee],             // jmp to the start
    ],
);
#[cfg(target_arch = "aarch64")]
const MACHINE_CODE: (u16, &[&[u8]]) = (
    libc::EM_AARCH64,
    &[
        &0xd280_0000_u32.to_le_bytes(), // mov x0, 0
        &0xd280_0001_u32.to_le_bytes(), // mov x1, 0
        &0xd280_0002_u32.to_le_bytes(), // mov x2, 0
        &0xd280_0003_u32.to_le_bytes(), // mov x3, 0
        &0xd280_0928_u32.to_le_bytes(), // mov x8, 73
        &0xd400_0001_u32.to_le_bytes(), // svc 0
        &0x17ff_fffa_u32.to_le_bytes(), // b to the start
    ],
);
#[cfg(target_arch = "riscv64")]
const MACHINE_CODE: (u16, &[&[u8]]) = (
    libc::EM_RISCV,
    &[
        &0x0000_0513_u32.to_le_bytes(), // li a0, 0
        &0x0000_0593_u32.to_le_bytes(), // li a1, 0
        &0x0000_0613_u32.to_le_bytes(), // li a2, 0
        &0x0000_0693_u32.to_le_bytes(), // li a3, 0
        &0x0490_0893_u32.to_le_bytes(), // li a7, 73
        &0x0000_0073_u32.to_le_bytes(), // ecall
        &0xfe9f_f06f_u32.to_le_bytes(), // j to the start
    ],
);

/// Writes a static executable that sleeps for ever. kactor's own binary would need the host's libraries in the root.
pub fn write_program(path: &Path) -> io::Result<()> {
    const ADDRESS: u64 = 0x40_0000;
    const FILE_HEADER_BYTES: u16 = 64;
    const SEGMENT_HEADER_BYTES: u16 = 56;
    let (machine, code) = (MACHINE_CODE.0, MACHINE_CODE.1.concat());
    let code_offset = u64::from(FILE_HEADER_BYTES + SEGMENT_HEADER_BYTES);
    let size = code_offset + code.len() as u64;
    let parts = [
        b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec(), // 64 bits, little endian
        [libc::ET_EXEC, machine, 1, 0].map(u16::to_le_bytes).concat(),
        // The entry point, and the offsets of the segment table and the section table.
        [ADDRESS + code_offset, FILE_HEADER_BYTES.into(), 0].map(u64::to_le_bytes).concat(),
        // No flags, one segment and no sections.
        [0, 0, FILE_HEADER_BYTES, SEGMENT_HEADER_BYTES, 1, 0, 0, 0].map(u16::to_le_bytes).concat(),
        // The segment is the whole file, aligned for pages of up to 64 KiB.
        [libc::PT_LOAD, libc::PF_R | libc::PF_X].map(u32::to_le_bytes).concat(),
        [0, ADDRESS, ADDRESS, size, size, 1 << 16].map(u64::to_le_bytes).concat(),
        code,
    ];
    let mut options = File::options();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o555)
        .open(path)?
        .write_all(&parts.concat())
}
