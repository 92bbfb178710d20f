//! Tests of the Pods API, as a client of its socket.

use kactor_devices::messages::Empty;
use kactor_plugins::{GrpcCode, PluginClient};

use super::*;
use crate::agent_actor::pods_api::messages::{
    ADDED, DELETED, GetPodRequest, GetPodResponse, INITIAL_SYNC_COMPLETE, ListPodsResponse,
    MODIFIED, WatchPodsEvent,
};
use crate::agent_actor::pods_api::serve_pods_api;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn lists_gets_and_watches_pods_once_synced() {
    with_hollow_runtime(async |env, runtime| {
        let dir = tempfile::tempdir().unwrap();
        let node = TestNode::start_unsynced(&env, &runtime, KubeletConfig::default());
        serve_pods_api(&node.system, AGENT, dir.path());
        let client = PluginClient::new(env.clone(), dir.path().join("pods-api/pods-api.sock"));
        let list = async || {
            client.call::<ListPodsResponse>("/v1alpha1.Pods/ListPods", &Empty {}, TIMEOUT).await
        };
        let refusal =
            async || list().await.err().filter(|it| it.has_code(GrpcCode::FAILED_PRECONDITION));
        node.wait_until("the socket", refusal).await;

        let mut web = pod("web", json!({}), json!({}));
        let mut node = node.with_initial_pods(std::slice::from_ref(&web)).await;
        let get = async |uid: &str| {
            let request = GetPodRequest { pod_uid: uid.to_owned() };
            client.call::<GetPodResponse>("/v1alpha1.Pods/GetPod", &request, TIMEOUT).await
        };
        let encoded = get("web").await.unwrap().pod;
        // Field 1 is the metadata, whose field 1 is the name.
        assert_eq!(encoded[0], 0x0a);
        assert!(encoded.windows(5).any(|it| it == b"\x0a\x03web"));
        assert_eq!(list().await.unwrap().pods, [encoded]);
        assert!(get("other").await.unwrap_err().has_code(GrpcCode::NOT_FOUND));

        let (sender, mut events) = tokio::sync::mpsc::channel(16);
        let request = Empty {};
        let watch = client.call_streaming(
            "/v1alpha1.Pods/WatchPods",
            &request,
            move |it: WatchPodsEvent| sender.try_send(it.event_type).unwrap(),
        );
        let changes = async {
            assert_eq!(events.recv().await, Some(ADDED));
            assert_eq!(events.recv().await, Some(INITIAL_SYNC_COMPLETE));
            web["metadata"]["labels"] = json!({ "a": "b" });
            node.send_pod(&web).await;
            assert_eq!(events.recv().await, Some(MODIFIED));
            node.send_watch_batch(NodeWatchKind::Pods, BatchKind::Relist, &[]).await;
            node.send_watch_batch(NodeWatchKind::Pods, BatchKind::Complete, &[]).await;
            assert_eq!(events.recv().await, Some(DELETED));
        };
        tokio::select! {
            result = watch => panic!("the watch ended: {result:?}"),
            () = changes => {}
        }
    });
}
