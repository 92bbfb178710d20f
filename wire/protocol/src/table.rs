//! The message table: one entry for every message that can be sent between hosts.
//!
//! To add a message, define a struct in the file for its subject and add an entry here with an unused ID (see
//! README.md). IDs are grouped by hundreds: 1xx store, 2xx nodes, 3xx cluster, 4xx volumes, 9xx inspection. Entries
//! are never changed or removed. An entry that ends with `Bulk` uses the bulk connection instead of the low-latency
//! one; all messages of one exchange use the same priority.
//!
//! A message's name appears in `kactor tap` and in the names of its golden files. It is the name of the type, unless
//! `as "Name"` gives the name under which the message was released.
//!
//! An entry reads `ID request => reply, from [permitted senders], policy`. The policy applies when the receiver's
//! mailbox is full. The sender `WorkerSelf` is a worker host that sends a message about itself.

use crate::ids::MessageTypeId;
use crate::message::{
    Message, MessageDescriptor, OverloadPolicy, PermittedSender, Priority, reencode,
};
use crate::{
    certificates, cluster, health, inspection, node, node_calls, raft, roles, standby, store,
    upgrade, v0_2, volumes, work,
};

/// Does something for each type in the table, such as deriving its golden files.
pub trait MessageVisitor {
    fn visit<M: Message>(&mut self);
}

macro_rules! priority {
    () => {
        Priority::Latency
    };
    ($priority:ident) => {
        Priority::$priority
    };
}

macro_rules! message_name {
    ($message:ty) => {
        last_segment(stringify!($message))
    };
    ($message:ty, $name:literal) => {
        $name
    };
}

macro_rules! messages {
    ($(
        $id:literal $message:ty $(as $name:literal)? => $reply:ty,
        from [$($sender:ident),+], $overload:ident $(, $priority:ident)?;
    )*) => {
        /// All message descriptors, in ascending ID order.
        pub const MESSAGES: &[MessageDescriptor] = &[$(<$message as Message>::DESCRIPTOR),*];

        /// Calls the visitor with the type of each message.
        pub fn visit(visitor: &mut impl MessageVisitor) {
            $(visitor.visit::<$message>();)*
        }

        $(impl Message for $message {
            type Reply = $reply;
            const DESCRIPTOR: MessageDescriptor = MessageDescriptor {
                id: MessageTypeId($id),
                name: message_name!($message $(, $name)?),
                senders: &[$(PermittedSender::$sender),+],
                overload: OverloadPolicy::$overload,
                priority: priority!($($priority)?),
                reencode_request: reencode::<$message>,
                reencode_reply: reencode::<$reply>,
            };
        })*
    };
}

messages! {
    101 store::Propose => Result<store::CommitResult, store::ProposeError>, from [Control], Wait;
    102 raft::ReadIndex => Result<u64, raft::ReadIndexError>, from [Control], Wait;
    103 raft::ProposeBatch => raft::BatchReply, from [Control], Wait;
    111 raft::AppendEntries => Result<raft::AppendReply, raft::RaftRejection>, from [Replica], Wait;
    112 raft::RequestVote => Result<raft::VoteReply, raft::RaftRejection>, from [Replica], Wait;
    113 raft::InstallSnapshot => Result<raft::SnapshotReply, raft::RaftRejection>, from [Replica], Wait, Bulk;
    114 raft::CompareState => Result<raft::StateChecksums, raft::RaftRejection>, from [Replica], Wait;
    115 raft::TransferLeader => Result<raft::TransferReply, raft::RaftRejection>, from [Replica], Wait;
    116 v0_2::ConfirmBoot => Result<v0_2::ConfirmBootReply, raft::RaftRejection>, from [Replica], Wait;
    117 raft::CompareStates => Result<raft::StateComparison, raft::CompareError>, from [Control], Shed;
    118 raft::AgreeOnRejected => Result<raft::RejectedReply, raft::RaftRejection>, from [Replica], Wait;
    119 raft::AnnounceBoot => Result<raft::BootReply, raft::RaftRejection>, from [Replica], Wait;
    201 node::CallApi => Result<node::ApiReply, node::CallApiError>, from [WorkerSelf], Wait;
    202 node::StartNodeWatch as "Follow" => node::StartNodeWatchReply, from [WorkerSelf], Wait, Bulk;
    203 node::Heartbeat => (), from [WorkerSelf], Coalesce;
    204 node::OpenSession => Result<node::SessionOpened, node::OpenSessionError>, from [WorkerSelf], Shed;
    205 node::Heartbeats => (), from [Control], Shed;
    206 node::SilentHosts => (), from [Control], Shed;
    207 node_calls::BackupCall => Result<node_calls::BackupReply, node_calls::NodeCallError>, from [WorkerSelf], Wait;
    208 node_calls::PollIngress => Result<bytes::Bytes, node_calls::NodeCallError>, from [WorkerSelf], Wait;
    211 node::ObjectsChanged => (), from [Control], Wait, Bulk;
    221 node::OpenStream => Result<(), node::OpenStreamError>, from [Control], Shed, Bulk;
    222 node::StreamData => (), from [Control, WorkerSelf], Wait, Bulk;
    223 node::StreamCredit => (), from [Control, WorkerSelf], Wait, Bulk;
    224 node::StreamResize => (), from [Control], Wait, Bulk;
    225 node::StreamEnded => (), from [Control, WorkerSelf], Wait, Bulk;
    301 cluster::AnnounceHost => Result<cluster::KnownHosts, cluster::AnnounceError>, from [WorkerSelf], Shed;
    303 certificates::RenewCertificate => Result<certificates::RenewedCertificate, certificates::RenewError>, from [WorkerSelf, Control], Shed;
    304 cluster::Rejoin => Result<cluster::RejoinReply, cluster::RejoinError>, from [WorkerSelf, Control], Shed;
    305 cluster::ReplaceReplica as "Replace" => Result<cluster::RejoinAssignment, cluster::RejoinError>, from [Control], Shed;
    306 cluster::FindHosts => cluster::FindHostsReply, from [WorkerSelf, Control], Shed;
    307 roles::CheckRole => Result<(), roles::RoleRefusal>, from [Control], Shed;
    308 roles::AssignRole => Result<roles::RoleProgress, roles::RoleRefusal>, from [Control], Shed;
    310 certificates::SyncCa => certificates::CaSyncStatus, from [Control], Shed;
    321 upgrade::UpgradeRequest => Result<upgrade::UpgradeReply, upgrade::UpgradeError>, from [Control], Shed, Bulk;
    401 volumes::StartVolumeOperation => Result<volumes::OperationStatus, volumes::VolumeError>, from [Control], Shed, Bulk;
    402 volumes::PollVolumeOperation => Result<volumes::OperationStatus, volumes::VolumeError>, from [Control], Shed, Bulk;
    403 standby::RenewLease => Result<standby::LeaseGrant, standby::StandbyError>, from [WorkerSelf, Partner], Shed;
    404 standby::MirrorCall => Result<bytes::Bytes, standby::StandbyError>, from [WorkerSelf, Partner], Shed, Bulk;
    405 standby::CommitMirror => Result<(), standby::StandbyError>, from [WorkerSelf, Partner], Shed, Bulk;
    901 inspection::InspectionQuery as "Insight" => inspection::InspectionReply, from [Admin], Shed;
    902 inspection::ForwardInspection as "LookInside" => inspection::InspectionReply, from [Control], Shed, Bulk;
    903 work::WorkQuery => work::WorkReport, from [Control], Shed, Bulk;
    950 health::ReportFailingActors => (), from [WorkerSelf, Control], Shed;
    959 health::GetVitals => health::HostVitals, from [WorkerSelf, Control], Shed;
}

/// `store::Propose` → `Propose`.
const fn last_segment(path: &'static str) -> &'static str {
    let bytes = path.as_bytes();
    let mut start = bytes.len();
    while start > 0 && bytes[start - 1] != b':' && bytes[start - 1] != b' ' {
        start -= 1;
    }
    path.split_at(start).1
}

#[cfg(test)]
mod tests {
    use super::MESSAGES;
    use crate::address::HostId;
    use crate::frame::{PROTOCOL_VERSION, Rejection};
    use crate::ids::MessageTypeId;
    use crate::message::{MessageDescriptor, PeerIdentity, PeerRole, PermittedSender};

    #[test]
    fn ids_ascend_and_names_are_unique() {
        assert!(MESSAGES.windows(2).all(|pair| pair[0].id < pair[1].id), "ids ascend");
        let mut names: Vec<_> = MESSAGES.iter().map(|it| it.name).collect();
        names.sort_unstable();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{names:?}");
        assert!(names.iter().all(|it| it.chars().all(char::is_alphanumeric)), "{names:?}");
    }

    #[test]
    fn unknown_id_is_unsupported_and_reports_both_versions() {
        assert_eq!(
            MessageDescriptor::lookup(MessageTypeId(65_000), 7).err(),
            Some(Rejection::Unsupported {
                message: MessageTypeId(65_000),
                theirs: 7,
                ours: PROTOCOL_VERSION
            })
        );
    }

    /// Checks every message with every role: only the listed senders are authorized, and a worker only for itself.
    #[test]
    fn only_listed_senders_are_authorized() {
        let (peer_host, other_host) = (HostId::new("n1").unwrap(), HostId::new("n2").unwrap());
        for descriptor in MESSAGES {
            for (role, sender) in [
                (PeerRole::Replica, PermittedSender::Replica),
                (PeerRole::Control, PermittedSender::Control),
                (PeerRole::Worker, PermittedSender::WorkerSelf),
                (PeerRole::Admin, PermittedSender::Admin),
                (PeerRole::Partner, PermittedSender::Partner),
            ] {
                let peer = PeerIdentity { host: peer_host.clone(), roles: vec![role] };
                let is_listed = descriptor.senders.contains(&sender);
                assert_eq!(
                    descriptor.authorize(&peer, &peer_host).is_ok(),
                    is_listed,
                    "{} {role:?}",
                    descriptor.name
                );
                let may_send_for_other_host =
                    is_listed && !matches!(role, PeerRole::Worker | PeerRole::Partner);
                assert_eq!(
                    descriptor.authorize(&peer, &other_host).is_ok(),
                    may_send_for_other_host,
                    "{}",
                    descriptor.name
                );
            }
            let without_roles = PeerIdentity { host: peer_host.clone(), roles: Vec::new() };
            assert!(
                descriptor.authorize(&without_roles, &peer_host).is_err(),
                "a certificate alone permits nothing"
            );
        }
    }
}
