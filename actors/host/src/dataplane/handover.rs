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
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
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
    let descriptors: Vec<RawFd> = sockets.iter().map(AsRawFd::as_raw_fd).collect();
    let stream = connection.stream();
    let send_sockets = || -> io::Result<usize> {
        let (data, rights) = ([IoSlice::new(b" ")], [ControlMessage::ScmRights(&descriptors)]);
        Ok(sendmsg::<()>(stream.as_raw_fd(), &data, &rights, MsgFlags::MSG_NOSIGNAL, None)?)
    };
    stream.async_io(Interest::WRITABLE, send_sockets).await?;
    connection.send(state).await
}

/// Requests the sockets and the state on a new connection.
pub async fn request(
    connection: &mut ControlConnection,
) -> io::Result<(Vec<OwnedFd>, HandoverState)> {
    connection.send(&DataplaneRequest::Handover).await?;
    let stream = connection.stream();
    let sockets = stream.async_io(Interest::READABLE, || receive_sockets(stream)).await?;
    Ok((sockets, connection.receive().await?))
}

fn receive_sockets(stream: &impl AsRawFd) -> io::Result<Vec<OwnedFd>> {
    let (mut byte, mut control) = ([0], nix::cmsg_space!([RawFd; SOCKETS_MAX]));
    let mut data = [IoSliceMut::new(&mut byte)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(stream.as_raw_fd(), &mut data, Some(&mut control), flags)?;
    if message.bytes == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    let mut sockets = Vec::new();
    for control_message in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(descriptors) = control_message {
            // SAFETY: the kernel has just created these descriptors for this process, so they have no other owner.
            sockets.extend(descriptors.into_iter().map(|it| unsafe { OwnedFd::from_raw_fd(it) }));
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
