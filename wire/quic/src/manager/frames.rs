//! Routes each received frame: a reply to the request that waits for it, and anything else to the `PeerHandler`.

use bytes::Bytes;
use kactor_protocol::frame::{Frame, FrameKind, FramePeek, Rejection};
use kactor_protocol::message::Priority;

use super::ConnectionManager;
use crate::identity::CertifiedIdentity;
use crate::priority::index;

impl ConnectionManager {
    pub(super) fn handle_frame(&self, peer: &CertifiedIdentity, priority: Priority, frame: Bytes) {
        let Some(peek) = Frame::peek(&frame) else { return };
        if matches!(peek.kind, Some(FrameKind::Reply | FrameKind::Rejection)) {
            let pending = self
                .peers()
                .get_mut(&peer.host)
                .and_then(|it| it.connections[index(priority)].pending.remove(&peek.cause));
            if let Some(pending) = pending {
                let _ = pending.reply.send(Ok(frame)); // Fails if the caller's deadline has passed.
            }
            return;
        }
        let ask_permits = match self.peers().get(&peer.host) {
            Some(it) => it.connections[index(priority)].ask_permits.clone(),
            None => return,
        };
        let Ok(permit) = ask_permits.try_acquire_owned() else {
            return self.reject_overloaded(peer, priority, &peek, &frame);
        };
        let reply = self.0.handler.receive(peer, frame);
        if peek.kind == Some(FrameKind::Tell) {
            return; // The message is now in a mailbox, or a dead letter.
        }
        let (manager, peer) = (self.clone(), peer.host.clone());
        self.spawn(async move {
            let reply = reply.await;
            drop(permit);
            if let Some(reply) = reply {
                let _ = manager.tell(&peer, priority, reply).await; // On failure the caller gets `Lost`.
            }
        });
    }

    fn reject_overloaded(
        &self,
        peer: &CertifiedIdentity,
        priority: Priority,
        peek: &FramePeek,
        frame: &Bytes,
    ) {
        if peek.kind != Some(FrameKind::Ask) {
            return;
        }
        let Ok(request) = Frame::decode(frame.clone()) else { return };
        let reply = Frame::reject(&request.header, &Rejection::Overloaded);
        // Do not wait for capacity: a flood must not pile up tasks.
        if let Ok(channel) = self.channel(&peer.host, priority) {
            let _ = futures::FutureExt::now_or_never(channel.send(reply));
        }
    }
}
