//! Tests how long a node waits before it restarts a crashing container. Time is simulated.

use kactor_drivers::ExitReason;
use kactor_drivers::hollow::HollowExit;

use super::*;

#[test]
fn backoff_doubles_up_to_the_nodes_maximum() {
    for (max, expected) in [(300, [0, 10, 20, 40]), (15, [0, 10, 15, 15]), (2, [0, 2, 2, 2])] {
        with_simulated_time(async |env, runtime| {
            let restart_backoff_max = Duration::from_secs(max);
            let config = KubeletConfig { restart_backoff_max, ..KubeletConfig::default() };
            let node =
                TestNode::start(&env, &runtime, config, &[pod("p", json!({}), json!({}))]).await;
            let running = async || node.running_container("p").await;
            let mut waits = Vec::new();
            for _ in expected {
                let id = node.wait_until("the start", running).await.id;
                env.sleep(Duration::from_secs(1)).await;
                let exit = HollowExit { code: 1, signal: None, reason: ExitReason::Error };
                assert!(runtime.simulate_exit(&id, exit));
                let crashed_at = env.monotonic();
                node.wait_until("the restart", running).await;
                waits.push((env.monotonic() - crashed_at + Duration::from_millis(500)).as_secs());
            }
            assert_eq!(waits, expected);
            let message = format!("back-off {}s restarting", expected[3]);
            assert!(node.find_status("p", |it| it.to_string().contains(&message)).is_some());
        });
    }
}
