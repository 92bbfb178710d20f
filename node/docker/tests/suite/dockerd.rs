//! Finds the host's dockerd for a test, through DOCKER_HOST or the default socket.

use std::path::{Path, PathBuf};

pub struct Dockerd {
    socket: PathBuf,
}

impl Dockerd {
    /// Returns `None` if the test cannot run here. With `KACTOR_E2E=1`, that fails the test instead.
    pub fn find_or_skip() -> Option<Self> {
        let host = std::env::var("DOCKER_HOST").ok();
        let socket = kactor_docker::socket_path(host.as_deref()).expect("DOCKER_HOST is usable");
        let reason = match () {
            () if !nix::unistd::geteuid().is_root() => Some("requires root".to_owned()),
            () if !Path::new("/bin/busybox").exists() => {
                Some("requires /bin/busybox: apt-get install busybox-static".to_owned())
            }
            () => std::os::unix::net::UnixStream::connect(&socket)
                .err()
                .map(|it| format!("requires dockerd at {}: {it}", socket.display())),
        };
        match reason {
            None => Some(Self { socket }),
            Some(reason) => {
                kactor_skip::skip(&reason);
                None
            }
        }
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }
}
