//! Carries the messages of the leader and of other hosts to a host as encoded frames. A request or its reply can be
//! lost, and a request arrives even if its sender is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kactor_protocol::codec::decode;
use kactor_protocol::frame::{Frame, FrameKind, Rejection};
use kactor_protocol::message::{PeerIdentity, PeerRole};
use kactor_protocol::volumes::{
    OperationId, OperationStatus, PollVolumeOperation, StartVolumeOperation, VolumeError,
    VolumeOperation,
};
use kactor_protocol::{HostId, Message};
use kactor_runtime::Transport;
use kactor_runtime::env::{BoxFuture, Executor};
use parking_lot::Mutex;

use crate::model::{Model, Process};
use crate::truth::{Fault, HostName};

pub(crate) struct LeaderTransport {
    model: Arc<Model>,
    /// By slot, the PV of its latest transfer step.
    transfers: Mutex<BTreeMap<u64, Option<String>>>,
    /// The requests whose first reply was swallowed.
    swallowed: Mutex<BTreeSet<Bytes>>,
}

impl LeaderTransport {
    pub fn new(model: Arc<Model>) -> Self {
        Self { model, transfers: Mutex::default(), swallowed: Mutex::default() }
    }

    fn transfer_of(&self, request: &Frame) -> Option<String> {
        let mut transfers = self.transfers.lock();
        if request.header.message == PollVolumeOperation::ID {
            self.model.truth().cover("poll");
            let PollVolumeOperation { id } = decode(&request.body).expect("the leader encoded it");
            return transfers.get(&id.slot)?.clone();
        }
        let StartVolumeOperation { id: OperationId { slot, .. }, operation } =
            decode(&request.body).expect("the leader encoded it");
        let transfer = match operation {
            VolumeOperation::Transfer(call) => Some(call.transfer),
            _ => None,
        };
        transfers.insert(slot, transfer.clone());
        transfer
    }
}

fn error_in(response: &Bytes) -> Option<VolumeError> {
    let frame = Frame::decode(response.clone()).expect("the host encoded it");
    let body = (frame.header.kind == FrameKind::Reply).then_some(frame.body)?;
    decode::<Result<OperationStatus, VolumeError>>(&body).expect("the host encoded it").err()
}

impl Transport for LeaderTransport {
    fn tell(&self, _: &HostId, _: Bytes) -> BoxFuture<Result<(), Rejection>> {
        unreachable!("the leader only asks")
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        let (model, host) = (self.model.clone(), to.to_string());
        model.panic_on(Fault::LeaderPanic);
        let process = model.process(&host).filter(|_| model.is_reachable(&host));
        let Some(Process { env, system, .. }) = process else {
            let rejection = Rejection::Unreachable { host, reason: "it is down".to_owned() };
            return Box::pin(std::future::ready(Err(rejection)));
        };
        let request = Frame::decode(frame.clone()).expect("the leader encoded it");
        let transfer = self.transfer_of(&request);
        let is_swallowed =
            model.has_fault(Fault::SwallowedReplies) && self.swallowed.lock().insert(request.body);
        let delay_ms =
            if model.has_fault(Fault::DelayedLeader) { model.rng.below(8000) } else { 0 };
        let store_id = model.control().store_id.clone();
        let lost = Rejection::Lost { host: host.clone(), reason: "it closed".to_owned() };
        let (sender, receiver) = tokio::sync::oneshot::channel();
        env.spawn(Executor::Node, async move {
            if delay_ms > 0 {
                model.sleep_ms(delay_ms).await;
            }
            if !model.carry(&host, &store_id).await {
                return;
            }
            let leader = HostId::new("control").expect("the name is valid");
            let peer = PeerIdentity { host: leader, roles: vec![PeerRole::Control] };
            let response = system.receive(&peer, frame).await.expect("an ask has a response");
            if let Some(error) = error_in(&response) {
                model.note_refusal(&host, &error.to_string(), transfer.as_deref());
            }
            if model.carry(&host, &store_id).await {
                let _ = sender.send(response); // A former leader no longer waits.
            }
        });
        Box::pin(async move {
            if is_swallowed {
                return std::future::pending().await;
            }
            receiver.await.map_err(|_| lost)
        })
    }
}

pub(crate) struct PeerTransport {
    pub model: Arc<Model>,
    pub host: HostName,
}

impl Model {
    fn are_connected(&self, from: &str, to: &str) -> bool {
        let truth = self.truth();
        truth.machines[from].reaches_peers() && truth.machines[to].reaches_peers()
    }

    /// Takes the time of a message between two hosts. Returns whether it arrives.
    async fn carry_between(&self, from: &str, to: &str) -> bool {
        let is_sent = self.are_connected(from, to);
        let is_delayed = self.has_fault(Fault::DelayedPeers) && self.rng.percent_chance(20);
        self.sleep_ms(2 + self.rng.below(if is_delayed { 40_000 } else { 40 })).await;
        is_sent && !(self.has_fault(Fault::LostMessages) && self.rng.percent_chance(10))
    }
}

impl Transport for PeerTransport {
    fn tell(&self, _: &HostId, _: Bytes) -> BoxFuture<Result<(), Rejection>> {
        unreachable!("a source only asks")
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        let (model, from, host) = (self.model.clone(), self.host, to.to_string());
        let Some(Process { env, system, .. }) =
            model.process(&host).filter(|_| model.are_connected(from, &host))
        else {
            let rejection = Rejection::Unreachable { host, reason: "it is down".to_owned() };
            return Box::pin(std::future::ready(Err(rejection)));
        };
        let lost = Rejection::Lost { host: host.clone(), reason: "it closed".to_owned() };
        let (sender, receiver) = tokio::sync::oneshot::channel();
        env.spawn(Executor::Node, async move {
            if !model.carry_between(from, &host).await {
                return;
            }
            let peer = PeerIdentity {
                host: HostId::new(from).expect("the name is valid"),
                roles: vec![PeerRole::Partner],
            };
            let response = system.receive(&peer, frame).await.expect("an ask has a response");
            if model.carry_between(&host, from).await {
                let _ = sender.send(response); // The source may have given up.
            }
        });
        Box::pin(async move { receiver.await.map_err(|_| lost) })
    }
}
