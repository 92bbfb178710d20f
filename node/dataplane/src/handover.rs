//! Passes the listening sockets and the current state from a running dataplane process to its replacement.
//!
//! ```text
//! new ──Handover──► old      the old process keeps serving
//! new ◄──────────── old      one byte with the sockets attached, then `HandoverState`
//! new ──MoreSockets► old     while sockets are missing; the reply is one byte with the next ones attached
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

use crate::protocol::{ControlConnection, DataplaneRequest};

/// The kernel's limit for one message (`SCM_MAX_FD`).
pub const SOCKETS_MAX: usize = 253;

/// The DNS zone and the ingress configuration, in the format of `state_files`.
#[derive(Serialize, Deserialize)]
pub struct HandoverState {
    pub zone: Option<Box<RawValue>>,
    pub ingress: Option<Box<RawValue>>,
    /// The number of all sockets. Earlier versions neither send nor read it, and use only the first message.
    #[serde(default)]
    pub n_sockets: usize,
}

/// Replies to `Handover`. The receiver identifies the sockets by their type and address.
pub async fn send(
    connection: &mut ControlConnection,
    sockets: &[OwnedFd],
    state: &HandoverState,
) -> io::Result<()> {
    send_sockets(connection, sockets).await?;
    connection.send(state).await
}

/// Requests the sockets and the state on a new connection.
pub async fn request(
    connection: &mut ControlConnection,
) -> io::Result<(Vec<OwnedFd>, HandoverState)> {
    connection.send(&DataplaneRequest::Handover).await?;
    let mut sockets = receive_sockets(connection).await?;
    let state: HandoverState = connection.receive().await?;
    while sockets.len() < state.n_sockets {
        connection.send(&DataplaneRequest::MoreSockets { skip: sockets.len() }).await?;
        let more = receive_sockets(connection).await?;
        if more.is_empty() {
            break;
        }
        sockets.extend(more);
    }
    Ok((sockets, state))
}

/// Sends the first `SOCKETS_MAX` sockets. The peer must have read everything that was sent before.
pub async fn send_sockets(connection: &ControlConnection, sockets: &[OwnedFd]) -> io::Result<()> {
    let (stream, sockets) = (connection.stream(), &sockets[..sockets.len().min(SOCKETS_MAX)]);
    stream.async_io(Interest::WRITABLE, || try_send(stream.as_fd(), sockets)).await.map(drop)
}

pub async fn receive_sockets(connection: &ControlConnection) -> io::Result<Vec<OwnedFd>> {
    let stream = connection.stream();
    stream.async_io(Interest::READABLE, || try_receive(stream.as_fd())).await
}

fn try_send(stream: BorrowedFd<'_>, sockets: &[OwnedFd]) -> io::Result<usize> {
    let sockets: Vec<BorrowedFd<'_>> = sockets.iter().map(AsFd::as_fd).collect();
    let rights = SendAncillaryMessage::ScmRights(&sockets);
    let mut space = vec![MaybeUninit::uninit(); rights.size()];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(rights);
    Ok(sendmsg(stream, &[IoSlice::new(b" ")], &mut control, SendFlags::NOSIGNAL)?)
}

fn try_receive(stream: BorrowedFd<'_>) -> io::Result<Vec<OwnedFd>> {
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

    use kactor_client::blocking::block_on;
    use tokio::net::UnixStream;

    use super::*;

    fn hand_over(sockets: Vec<OwnedFd>) -> (Vec<OwnedFd>, HandoverState) {
        let text = r#"{"zone":{"format":1},"ingress":null}"#;
        let state =
            HandoverState { n_sockets: sockets.len(), ..serde_json::from_str(text).unwrap() };
        let handover = async {
            let (old, new) = UnixStream::pair()?;
            let (mut old, mut new) = (ControlConnection::new(old), ControlConnection::new(new));
            let reply = async {
                assert!(matches!(old.receive().await?, DataplaneRequest::Handover));
                send(&mut old, &sockets, &state).await?;
                if sockets.len() > SOCKETS_MAX
                    && let DataplaneRequest::MoreSockets { skip } = old.receive().await?
                {
                    send_sockets(&old, &sockets[skip..]).await?;
                }
                io::Result::Ok(())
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

    #[test]
    fn more_sockets_than_fit_in_one_message_are_handed_over() {
        let socket = OwnedFd::from(TcpListener::bind("127.0.0.1:0").unwrap());
        let sockets = (0..=SOCKETS_MAX).map(|_| socket.try_clone().unwrap()).collect();
        assert_eq!(hand_over(sockets).0.len(), SOCKETS_MAX + 1);
    }
}
