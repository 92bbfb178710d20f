//! A connection to a pod's shim: sends request frames, and receives reply frames and file descriptors.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use futures::FutureExt;
use kactor_drivers::{DriverError, SandboxId};
use kactor_runtime::env::Env;
use tokio::io::Interest;
use tokio::net::UnixStream;

use super::REPLY_TIMEOUT;
use crate::layout::PodLayout;
use crate::protocol::wire::{FrameReader, frame, send};
use crate::protocol::{ShimReply, ShimRequest};

pub struct ShimConnection {
    stream: UnixStream,
    reader: FrameReader,
    shim_name: String,
}

impl ShimConnection {
    /// Must be called within a tokio runtime.
    pub fn open(pod: &PodLayout, id: &SandboxId) -> Result<Self, DriverError> {
        let shim_name = format!("the shim of pod {id}");
        let opened = open_socket(pod);
        let stream = opened.map_err(|it| DriverError::Unreachable {
            service: shim_name.clone(),
            reason: it.to_string(),
        })?;
        Ok(Self { stream, reader: FrameReader::default(), shim_name })
    }

    fn unreachable_error(&self, reason: impl ToString) -> DriverError {
        DriverError::Unreachable { service: self.shim_name.clone(), reason: reason.to_string() }
    }

    pub fn unexpected_reply_error(&self, reply: &ShimReply) -> DriverError {
        match reply {
            ShimReply::Rejected { reason, .. } => {
                DriverError::Runtime { operation: self.shim_name.clone(), reason: reason.clone() }
            }
            other => self.unreachable_error(format!("unexpected reply {other:?}")),
        }
    }

    /// Sends a request and waits up to `REPLY_TIMEOUT` for the reply.
    pub async fn call(
        &mut self,
        request: &ShimRequest,
        env: &Env,
    ) -> Result<ShimReply, DriverError> {
        let shim_name = self.shim_name.clone();
        let mut sleep = env.sleep(REPLY_TIMEOUT).fuse();
        let mut reply = std::pin::pin!(
            async {
                self.send(request).await?;
                self.receive().await
            }
            .fuse()
        );
        futures::select_biased! {
            reply = reply => reply,
            () = sleep => Err(DriverError::Timeout {
                operation: format!("waiting for {shim_name}"),
                limit_ms: REPLY_TIMEOUT.as_millis() as u64,
            }),
        }
    }

    pub async fn send(&mut self, request: &ShimRequest) -> Result<(), DriverError> {
        let body = serde_json::to_vec(request).map_err(|it| self.unreachable_error(it))?;
        let bytes = frame(&body);
        let mut sent = 0;
        while sent < bytes.len() {
            self.stream.writable().await.map_err(|it| self.unreachable_error(it))?;
            let result = self
                .stream
                .try_io(Interest::WRITABLE, || send(self.stream.as_fd(), &bytes[sent..], &[]));
            match result {
                Ok(n) => sent += n,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(self.unreachable_error(error)),
            }
        }
        Ok(())
    }

    pub async fn receive(&mut self) -> Result<ShimReply, DriverError> {
        loop {
            if let Some(body) = self.reader.next_frame().map_err(|it| self.unreachable_error(it))? {
                return serde_json::from_slice(&body).map_err(|it| self.unreachable_error(it));
            }
            self.stream.readable().await.map_err(|it| self.unreachable_error(it))?;
            let (stream, reader) = (&self.stream, &mut self.reader);
            match stream.try_io(Interest::READABLE, || reader.fill(stream.as_fd())) {
                Ok(true) => {}
                Ok(false) => return Err(self.unreachable_error("connection closed")),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(self.unreachable_error(error)),
            }
        }
    }

    /// Returns the file descriptors received so far.
    pub fn take_descriptors(&mut self) -> VecDeque<OwnedFd> {
        std::iter::from_fn(|| self.reader.take_descriptor()).collect()
    }
}

/// Connects through the directory's descriptor, because the full path may exceed the socket address limit.
fn open_socket(pod: &PodLayout) -> io::Result<UnixStream> {
    let mut options = std::fs::OpenOptions::new();
    let dir =
        options.read(true).custom_flags(libc::O_PATH | libc::O_DIRECTORY).open(&pod.run_dir)?;
    let name = pod.socket();
    let name = name.file_name().expect("the socket has a name").to_string_lossy().into_owned();
    let path = format!("/proc/self/fd/{}/{name}", dir.as_raw_fd());
    let stream = std::os::unix::net::UnixStream::connect(path)?;
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}
