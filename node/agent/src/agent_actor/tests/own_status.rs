//! What the API has last of the node is how the node is.

use super::*;

#[test]
fn a_status_that_the_api_is_slow_to_take_does_not_have_the_last_word() {
    with_driver(async |env, driver| {
        let mut node = Node::start(&env, &driver, Care::default(), &[]).await;
        let notes = node.notes.clone();
        let told = || -> Vec<Value> {
            let all = notes.0.lock().unwrap();
            let ready = all.iter().map(|it| condition(&it.1["status"], "Ready")["status"].clone());
            ready.filter(Value::is_string).collect()
        };
        let (unready, ready) = (json!("False"), json!("True"));
        node.until("a ready node", async || (told().last() == Some(&ready)).then_some(())).await;
        let slow = notes.1.write().await;
        for range in ["no range", "10.9.8.0/24"] {
            let own =
                json!({ "metadata": { "name": "n", "uid": "n" }, "spec": { "podCIDR": range } });
            node.feed(Feed::Nodes, Begin::Continue, &[own]).await;
        }
        let n_before = told().len();
        drop(slow);
        node.until("two more", async || (told().len() >= n_before + 2).then_some(())).await;
        assert_eq!(told()[n_before..n_before + 2], [unready, ready]);
    });
}
