//! Tests that a container is replaced when its image changes, without ending its pod.

use super::*;

#[test]
fn new_image_replaces_the_only_container_of_a_pod_that_never_restarts() {
    with_simulated_time(async |env, runtime| {
        let hook = json!({ "lifecycle": { "postStart": { "sleep": { "seconds": 3 } } } });
        let mut pods = [pod("p", hook, json!({ "restartPolicy": "Never" }))];
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        pods[0]["status"] = node.wait_for_phase("p", "Running").await;
        pods[0]["spec"]["containers"][0]["image"] = json!("j");
        node.send_pod(&pods[0]).await;
        let main = |it: &Value| it["containerStatuses"][0].clone();
        let is_replaced =
            |it: &Value| main(it)["image"] == "j" && main(it)["state"]["running"].is_object();
        let (_, status) =
            node.wait_until("the new image", async || node.find_status("p", is_replaced)).await;
        assert_eq!(main(&status)["restartCount"], 1);
        assert_eq!(node.running_container("p").await.unwrap().image, "j");
        let has_ended = |it: &Value| {
            it["phase"] == "Failed"
                || it["phase"] == "Succeeded"
                || main(it)["state"]["terminated"].is_object()
        };
        assert_eq!(node.find_status("p", has_ended), None);
    });
}
