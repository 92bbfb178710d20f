//! Tests that the network holds new pods back from the start, whichever watch delivers its list first.

use kactor_interfaces::NetworkSetupError;

use super::*;

#[derive(Default)]
struct RelistRecorder(Mutex<Vec<NodeWatchKind>>);

impl NetworkWatchSink for RelistRecorder {
    fn configure(&self, _: &str) -> Result<(), NetworkSetupError> {
        Ok(())
    }

    fn begin_relist(&self, watch_kind: NodeWatchKind) {
        self.0.lock().push(watch_kind);
    }

    fn object_changed(&self, _: NodeWatchKind, _: &str, _: &str, _: Option<&Value>) {}

    fn complete_relist(&self, _: NodeWatchKind) {}
}

#[test]
fn network_expects_policies_before_their_first_batch() {
    with_simulated_time(async |env, runtime| {
        let network = Arc::new(RelistRecorder::default());
        let mut backends = NodeBackends::with_hollow_driver(runtime.clone());
        backends.network = network.clone();
        let mut node =
            TestNode::start_with_backends(&env, &runtime, KubeletConfig::default(), backends);
        node.send_watch_batch(NodeWatchKind::Pods, BatchKind::Relist, &[]).await;
        assert_eq!(*network.0.lock(), [NodeWatchKind::Policies]);
    });
}
