//! Messages of the kubelet's Pods API, with upstream's field numbers. Each pod is an encoded `v1.Pod`.

use prost::Message;

/// The values of `WatchPodsEvent::event_type`.
pub(crate) const ADDED: i32 = 1;
pub(crate) const MODIFIED: i32 = 2;
pub(crate) const DELETED: i32 = 3;
pub(crate) const INITIAL_SYNC_COMPLETE: i32 = 4;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListPodsResponse {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub pods: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct GetPodRequest {
    #[prost(string, tag = "1")]
    pub pod_uid: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct GetPodResponse {
    #[prost(bytes = "vec", tag = "1")]
    pub pod: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchPodsEvent {
    #[prost(int32, tag = "1")]
    pub event_type: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub pod: Vec<u8>,
}
