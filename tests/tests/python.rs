//! The official Python client, from the venv that `tests/run` creates, against a kactor cluster with a hollow
//! (simulated) node. The scenarios are in `tests/python/client.py`; each runs in its own cluster.

use std::path::PathBuf;
use std::process::Command;

use kactor_tests::harness::{NodeRuntime, TestCluster, process, skip};
use kactor_tests::tidy::root;

/// Returns `KACTOR_PYTHON` or the venv of `tests/run`, or `None` if the client is not installed there.
fn python() -> Option<PathBuf> {
    let configured = std::env::var_os("KACTOR_PYTHON").map(PathBuf::from);
    let interpreter = configured.unwrap_or_else(|| root().join("target/python/bin/python"));
    // Importing the client takes as long as most scenarios.
    let probe = "import importlib.util as it; assert it.find_spec('kubernetes')";
    let has_client = Command::new(&interpreter).args(["-c", probe]).status().ok()?.success();
    has_client.then_some(interpreter)
}

#[track_caller]
fn scenario(name: &str) {
    let Some(python) = python() else {
        return skip::skip(
            "no Python with the kubernetes client: run tests/run, which installs it, or set KACTOR_PYTHON",
        );
    };
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let mut command = Command::new(python);
    command.arg(root().join("tests/python/client.py")).arg(cluster.kubeconfig()).arg(name);
    command.env("HOME", cluster.dir().join("home"));
    // Without `.pyc` files, each scenario would compile the whole client again.
    command.env_remove("PYTHONDONTWRITEBYTECODE");
    let result = process::run(&mut command, "");
    assert!(result.is_ok(), "{}", result.combined());
    assert!(result.stdout.contains(&format!("{name}: passed")), "{}", result.combined());
}

macro_rules! scenarios {
    ($($name:ident),+ $(,)?) => {
        $(#[test]
        fn $name() {
            scenario(stringify!($name));
        })+

        /// Checks that no scenario of the script is left out.
        #[test]
        fn every_scenario_of_the_script_is_run() {
            let script = std::fs::read_to_string(root().join("tests/python/client.py"));
            let script = script.expect("the script exists");
            let (_, list) = script.split_once("SCENARIOS = [").expect("the script defines SCENARIOS");
            let (list, _) = list.split_once(']').expect("SCENARIOS has a closing bracket");
            let listed: Vec<&str> = list.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
            assert_eq!(listed, [$(stringify!($name)),+]);
        }
    };
}

scenarios![
    deleting_namespace_deletes_its_contents,
    config_map_and_secret_crud,
    paginated_list_is_a_consistent_snapshot,
    watch_resumes_from_resource_version,
    supports_every_patch_type,
    deployment_rolls_out_scales_and_is_deleted,
    pod_logs_and_exec,
    dynamic_client_discovers_kinds,
    leader_election_has_one_leader_at_a_time,
    errors_carry_code_reason_and_status,
    creates_lists_and_watches_recent_kinds,
];
