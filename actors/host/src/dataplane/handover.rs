//! Passes the listening sockets and the current state from a running dataplane process to its replacement.
//!
//! ```text
//! new ──Handover──► old      the old process keeps serving
//! new ◄──────────── old      one byte with the sockets attached, then `HandoverState`
//! new ──Drain─────► old      once the new process is serving
//! ```
//!
//! Both processes share the same sockets, so the kernel never refuses a connection or drops a queued one. If the new
//! process fails before it sends `Drain`, nothing has changed.
//!
//! The dataplane process serves cluster DNS and runs the ingress proxy.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::io::Interest;

use super::protocol::{ControlConnection, DataplaneRequest};

/// The kernel's limit for one message (`SCM_MAX_FD`).
const SOCKETS_MAX: usize = 253;

/// The DNS zone and the ingress configuration, in the format of `state_files`.
#[derive(Serialize, Deserialize)]
pub struct HandoverState {
    pub zone: Option<Box<RawValue>>,
    pub ingress: Option<Box<RawValue>>,
}

/// Replies to `Handover`. The receiver identifies the sockets by their type and address.
pub async fn send(
    connection: &mut ControlConnection,
    sockets: &[OwnedFd],
    state: &HandoverState,
) -> io::Result<()> {
    let stream = connection.stream();
    stream.async_io(Interest::WRITABLE, || send_sockets(stream.as_fd(), sockets)).await?;
    connection.send(state).await
}

/// Requests the sockets and the state on a new connection.
pub async fn request(
    connection: &mut ControlConnection,
) -> io::Result<(Vec<OwnedFd>, HandoverState)> {
    connection.send(&DataplaneRequest::Handover).await?;
    let stream = connection.stream();
    let sockets = stream.async_io(Interest::READABLE, || receive_sockets(stream.as_fd())).await?;
    Ok((sockets, connection.receive().await?))
}

fn send_sockets(stream: BorrowedFd<'_>, sockets: &[OwnedFd]) -> io::Result<usize> {
    let sockets: Vec<BorrowedFd<'_>> = sockets.iter().map(AsFd::as_fd).collect();
    let rights = SendAncillaryMessage::ScmRights(&sockets);
    let mut space = vec![MaybeUninit::uninit(); rights.size()];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(rights);
    Ok(sendmsg(stream, &[IoSlice::new(b" ")], &mut control, SendFlags::NOSIGNAL)?)
}

fn receive_sockets(stream: BorrowedFd<'_>) -> io::Result<Vec<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let (mut byte, mut control) = ([0], RecvAncillaryBuffer::new(&mut space));
    let message =
        recvmsg(stream, &mut [IoSliceMut::new(&mut byte)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    if message.bytes == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    if message.flags.contains(ReturnFlags::CTRUNC) {
        return Err(Errno::NOBUFS.into());
    }
    let mut sockets = Vec::new();
    for control_message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = control_message {
            sockets.extend(descriptors);
        }
    }
    Ok(sockets)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use tokio::net::UnixStream;

    use super::*;
    use crate::blocking::block_on;

    fn hand_over(sockets: Vec<OwnedFd>) -> (Vec<OwnedFd>, HandoverState) {
        let text = r#"{"zone":{"format":1},"ingress":null}"#;
        let handover = async {
            let (old, new) = UnixStream::pair()?;
            let (mut old, mut new) = (ControlConnection::new(old), ControlConnection::new(new));
            let reply = async {
                assert!(matches!(old.receive().await?, DataplaneRequest::Handover));
                send(&mut old, &sockets, &serde_json::from_str(text)?).await
            };
            Ok(futures::try_join!(reply, request(&mut new))?.1)
        };
        block_on(handover).unwrap()
    }

    #[test]
    fn queued_connection_is_accepted_by_the_new_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut sockets, state) = hand_over(vec![listener.into()]);
        assert_eq!(state.zone.unwrap().get(), r#"{"format":1}"#);
        let (_, peer) = TcpListener::from(sockets.remove(0)).accept().unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
        assert!(hand_over(Vec::new()).0.is_empty());
    }
}
