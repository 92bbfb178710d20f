//! A worker's calls about backups and Ingresses, in their own messages and in the form of kactor 0.2.

use std::sync::Arc;

use bytes::Bytes;
use kactor_agent::ports::SessionClient;
use kactor_agent::start::start_session_client;
use kactor_protocol::frame::{Frame, Rejection};
use kactor_protocol::message::PeerRole;
use kactor_protocol::node::CallApi;
use kactor_protocol::node_calls::{BackupCall, BackupReply, NodeCallError, PollIngress};
use kactor_protocol::{HostId, Incarnation, Message, MessageTypeId};
use kactor_runtime::env::BoxFuture;
use kactor_runtime::{ActorSystem, LocalDelivery, Transport};
use kactor_sessions::internal_calls::InternalCalls;

use crate::worker::harness::{self, host};

/// Makes the other hosts appear not to know some messages.
struct RejectingTransport {
    inner: Arc<dyn Transport>,
    unknown: Vec<MessageTypeId>,
}

impl Transport for RejectingTransport {
    fn tell(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<(), Rejection>> {
        self.inner.tell(to, frame)
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        let message = Frame::decode(frame.clone()).unwrap().header.message;
        if self.unknown.contains(&message) {
            return Box::pin(
                async move { Err(Rejection::Unsupported { message, theirs: 1, ours: 1 }) },
            );
        }
        self.inner.ask(to, frame)
    }
}

#[test]
fn calls_arrive_in_either_form_and_keep_their_session() {
    for unknown in [vec![CallApi::ID], vec![BackupCall::ID, PollIngress::ID]] {
        harness::run(1, |cluster| async move {
            let control = cluster.start_control_host("c1", None);
            cluster.control_hosts.send_replace(vec![host("c1")]);
            let (env, inner) =
                (cluster.world.host("w1").env().clone(), cluster.net.transport(&host("w1")));
            let is_0_2 = unknown.contains(&BackupCall::ID);
            let (boot, transport) =
                (Incarnation(1), Arc::new(RejectingTransport { inner, unknown }));
            let system = ActorSystem::with_transport(
                env,
                host("w1"),
                boot,
                LocalDelivery::ByValue,
                transport,
            );
            cluster.net.attach(&system, &[PeerRole::Worker]);
            let session =
                start_session_client(&system, boot, cluster.control_hosts.subscribe()).unwrap();
            assert_eq!(
                session.call_backups(BackupCall::ReadKey).await,
                Err(NodeCallError::NotServed)
            );
            let mut current = session.current();
            current.mark_unchanged();

            control.internal_calls.get_or_init(|| InternalCalls {
                backups: Box::new(|node, _| {
                    Box::pin(std::future::ready(Ok(BackupReply::Key(Some(node.to_owned())))))
                }),
                ingress_polls: Box::new(|_, it| Box::pin(std::future::ready(Ok(it.poll)))),
            });
            let reply = session.call_backups(BackupCall::ReadKey).await;
            assert_eq!(reply, Ok(BackupReply::Key(Some("w1".to_owned()))));
            let reply = session.call_backups(BackupCall::ReadSettings).await;
            assert_eq!(reply == Ok(BackupReply::Settings(None)), is_0_2);
            let reply = session.poll_ingress(PollIngress { poll: "{}".into() }).await;
            assert_eq!(reply.unwrap(), "{}");
            assert!(
                futures::FutureExt::now_or_never(current.changed()).is_none(),
                "the session changed"
            );
        });
    }
}
