//! The system calls that the proxy and the DNS server may make. All others fail with ENOSYS, which also makes glibc and
//! std fall back from a newer call, such as `clone3`, to an older one whose arguments can be checked.

use std::io;

use kactor_embedded::seccomp::{self, AllowedCall, MaskedArgument};

/// What glibc, mimalloc, std and tokio need. A name that the architecture does not have is ignored.
const UNCONDITIONAL: &str = "\
    read readv pread64 write writev close lseek stat fstat newfstatat statx \
    accept4 bind connect shutdown getsockname getpeername getsockopt setsockopt \
    recvfrom recvmsg recvmmsg sendto sendmsg sendmmsg \
    epoll_create1 epoll_ctl epoll_wait epoll_pwait epoll_pwait2 eventfd2 poll ppoll \
    brk madvise mremap munmap \
    futex rseq set_robust_list sched_getaffinity sched_yield getcpu exit exit_group \
    rt_sigaction rt_sigprocmask rt_sigreturn sigaltstack restart_syscall \
    clock_getres clock_gettime clock_nanosleep gettimeofday nanosleep time \
    getrandom getpid gettid getuid geteuid getgid getegid uname";

pub fn install_filter() -> io::Result<()> {
    seccomp::install(&seccomp::allow_list(&allowed_calls()))
}

fn allowed_calls() -> Vec<AllowedCall> {
    let masked = |index, mask: i32, value: i32| MaskedArgument {
        index,
        mask: mask.cast_unsigned(),
        value: value.cast_unsigned(),
    };
    let equal = |index, value| masked(index, -1, value);
    let lacks = |index, bits| masked(index, bits, 0);
    let call =
        |name, arguments: &[MaskedArgument]| AllowedCall { name, arguments: arguments.to_vec() };
    let writes = libc::O_ACCMODE | libc::O_CREAT | libc::O_TRUNC;
    // The memory limit does not count such mappings.
    let uncounted = libc::MAP_SHARED | libc::MAP_GROWSDOWN;
    let mut calls = vec![
        call("open", &[lacks(1, writes)]),
        call("openat", &[lacks(2, writes)]),
        call("mmap", &[lacks(2, libc::PROT_EXEC), lacks(3, uncounted)]),
        call("mprotect", &[lacks(2, libc::PROT_EXEC)]),
        call("clone", &[masked(0, libc::CLONE_THREAD, libc::CLONE_THREAD)]),
        call("prctl", &[equal(0, libc::PR_SET_NAME)]),
        // For `abort`.
        call("tgkill", &[equal(0, std::process::id().cast_signed())]),
        // For the host's own addresses.
        call("socket", &[equal(0, libc::AF_NETLINK), equal(2, libc::NETLINK_ROUTE)]),
    ];
    calls.extend(UNCONDITIONAL.split_whitespace().map(|name| call(name, &[])));
    // With F_SETOWN and F_SETSIG, a child that has kactor's user could send any signal to kactor.
    for command in
        [libc::F_DUPFD_CLOEXEC, libc::F_GETFD, libc::F_SETFD, libc::F_GETFL, libc::F_SETFL]
    {
        calls.push(call("fcntl", &[equal(1, command)]));
    }
    for request in [libc::FIONBIO as i32, libc::FIONREAD as i32, libc::SIOCGIFINDEX as i32] {
        calls.push(call("ioctl", &[equal(1, request)]));
    }
    let without_flags = !(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK);
    for family in [libc::AF_INET, libc::AF_INET6] {
        for kind in [libc::SOCK_STREAM, libc::SOCK_DGRAM] {
            let arguments = [equal(0, family), masked(1, without_flags, kind), equal(2, 0)];
            calls.push(call("socket", &arguments));
        }
    }
    calls
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    /// The filter applies only to the thread that installs it, and to the threads that it starts.
    #[test]
    fn filter_allows_serving_and_nothing_else() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let serve = || {
            TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            listener.accept().unwrap().0.set_nonblocking(true).unwrap();
            UdpSocket::bind("127.0.0.1:0").unwrap();
            assert!(("localhost", 80).to_socket_addrs().unwrap().next().is_some());
            assert!(kactor_ingress::local_addresses().iter().any(|it| it.is_loopback()));
            assert_eq!(nix::net::if_::if_nametoindex("lo"), Ok(1));
            std::fs::read(file.path()).unwrap();
            let copy = listener.try_clone().unwrap();
            // SAFETY: the call takes no pointers, and 0 means no owner.
            let is_refused = unsafe { libc::fcntl(copy.as_raw_fd(), libc::F_SETOWN, 0) } < 0;
            let errors = [
                is_refused.then(io::Error::last_os_error),
                std::fs::write(file.path(), "").err(),
                std::fs::remove_file(file.path()).err(),
                UnixStream::pair().err(),
                TcpListener::bind("127.0.0.1:0").err(),
            ];
            assert_eq!(errors.map(|it| it?.raw_os_error()), [Some(libc::ENOSYS); 5]);
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                nix::sys::prctl::set_no_new_privs().unwrap();
                install_filter().unwrap();
                std::thread::scope(|scope| scope.spawn(serve).join().unwrap());
            });
        });
    }
}
