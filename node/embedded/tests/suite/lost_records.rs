//! Tests pods whose records are damaged or cannot be written.

use std::fs;

use kactor_drivers::{Driver, SandboxSpec, SandboxState};

use crate::node::with_node;

#[test]
fn pod_is_lost_without_the_record_of_its_user_ids() {
    with_node("lost-ids", async |node| {
        let mut spec = SandboxSpec::new("ids", "d", "p");
        spec.user_namespace = true;
        assert_eq!(node.driver.create_sandbox(&spec).await.unwrap().state, SandboxState::Ready);
        fs::write(node.dir.join("state/pods/ids/shim.json"), "").unwrap();
        assert_eq!(node.driver.sandbox(&spec.id).await.unwrap().state, SandboxState::Lost);
    });
}
