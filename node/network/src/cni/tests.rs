//! Tests of CNI plugin invocation and failure handling, using shell scripts as plugins.

use std::fs;
use std::os::unix::fs::symlink;

use kactor_interfaces::PortMapping;
use kactor_json::json;
use kactor_runtime::env::HostRuntime;
use tempfile::TempDir;

use super::*;

/// A script that prints a result with one address.
const PRINT_RESULT: &str = r#"echo '{"cniVersion":"1.0.0","ips":[{"address":"10.1.2.3/24"}]}'"#;

/// A temporary directory with plugins, their configuration and a pod's network namespace.
struct CniFixture {
    dir: TempDir,
    runtime: HostRuntime,
}

impl CniFixture {
    /// `scripts` maps `PLUGIN.OPERATION`, such as `bridge.ADD`, to the script to run.
    fn new(plugins: &[&str], scripts: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/src/cni/testdata/plugin.sh");
        for name in plugins {
            symlink(script, dir.path().join(name)).unwrap();
        }
        for (file, script) in scripts {
            fs::write(dir.path().join(file), script).unwrap();
        }
        symlink("/proc/self/ns/net", dir.path().join("netns")).unwrap();
        Self { dir, runtime: HostRuntime::start() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn configure(&self, plugins: &Value) {
        let list = json!({ "cniVersion": "1.0.0", "name": "net", "plugins": plugins });
        fs::write(self.path("10-net.conflist"), list.to_string()).unwrap();
    }

    /// Creates a new runner, as after a restart of kactor.
    fn runner(&self, timeout: Duration) -> CniRunner {
        let settings = CniSettings {
            config_dir: self.dir.path().to_owned(),
            bin_dirs: vec!["/nonexistent".into(), self.dir.path().to_owned()],
            records_dir: self.path("records"),
            timeout,
        };
        CniRunner::new(self.runtime.env().clone(), settings)
    }

    fn add(
        &self,
        timeout: Duration,
        request: &PodNetworkRequest,
    ) -> Result<CniAttachment, CniError> {
        let runner = self.runner(timeout);
        let netns = self.path("netns");
        self.runtime.block_on(async { runner.add("uid-1", &netns, request).await }).unwrap()
    }

    fn del(&self) -> Result<(), CniError> {
        let runner = self.runner(LONG_TIMEOUT);
        self.runtime.block_on(async { runner.del("uid-1").await }).unwrap()
    }

    /// Returns and clears the logged plugin calls, each with its stdin.
    fn calls(&self) -> Vec<(String, Value)> {
        let text = fs::read_to_string(self.path("log")).unwrap_or_default();
        let _ = fs::remove_file(self.path("log"));
        let lines: Vec<&str> = text.lines().collect();
        let call = |it: &[&str]| (it[0].to_owned(), serde_json::from_str::<Value>(it[1]).unwrap());
        lines.chunks(2).map(call).collect()
    }
}

const LONG_TIMEOUT: Duration = Duration::from_secs(30);

fn call_lines(calls: &[(String, Value)]) -> Vec<&str> {
    calls.iter().map(|it| it.0.as_str()).collect()
}

fn pod_request() -> PodNetworkRequest {
    let port = PortMapping {
        host_address: None,
        host_port: 8080,
        container_port: 80,
        protocol: "TCP".to_owned(),
    };
    PodNetworkRequest {
        namespace: "default".to_owned(),
        name: "web".to_owned(),
        ports: vec![port],
        ..PodNetworkRequest::default()
    }
}

#[test]
fn runs_add_in_order_and_del_in_reverse_after_restart() {
    let fixture =
        CniFixture::new(&["one", "two"], &[("one.ADD", PRINT_RESULT), ("two.ADD", PRINT_RESULT)]);
    fixture.configure(&json!([
        { "type": "one" },
        { "type": "two", "capabilities": { "portMappings": true } },
    ]));
    let netns = fixture.path("netns").display().to_string();
    let call = |it: &str| format!("{it} uid-1 netns={netns} eth0");

    let record = fixture.add(LONG_TIMEOUT, &pod_request()).unwrap();
    let result = record.result.clone().unwrap();
    assert_eq!(
        plugin_result::pod_addresses(&result),
        ["10.1.2.3".parse::<std::net::IpAddr>().unwrap()]
    );
    let calls = fixture.calls();
    assert_eq!(call_lines(&calls), [call("ADD one"), call("ADD two")]);
    assert_eq!(calls[0].1, json!({ "cniVersion": "1.0.0", "name": "net", "type": "one" }));
    let mapping = json!({ "hostPort": 8080, "containerPort": 80, "protocol": "tcp" });
    assert_eq!(calls[1].1["runtimeConfig"], json!({ "portMappings": [mapping] }));
    assert_eq!(calls[1].1["prevResult"], result);

    assert_eq!(
        fixture.add(LONG_TIMEOUT, &pod_request()).unwrap(),
        record,
        "adding again changes nothing"
    );
    assert_eq!(call_lines(&fixture.calls()), [call("CHECK one"), call("CHECK two")]);
    assert_eq!(
        fixture.runner(LONG_TIMEOUT).attachments().into_keys().collect::<Vec<_>>(),
        ["uid-1"]
    );

    fs::remove_file(fixture.path("10-net.conflist")).unwrap();
    fs::remove_file(fixture.path("netns")).unwrap();
    fs::write(fixture.path("netns"), "").unwrap(); // The path is now a regular file instead of a namespace, as after a reboot of a host whose `/run` is persistent.
    fixture.del().unwrap();
    let calls = fixture.calls();
    assert_eq!(call_lines(&calls), ["DEL two uid-1 netns= eth0", "DEL one uid-1 netns= eth0"]);
    assert_eq!(calls[0].1["prevResult"], result);
    fixture.del().unwrap();
    assert!(fixture.calls().is_empty(), "a second delete runs no plugin");
}

#[test]
fn failed_add_is_rolled_back_and_reports_cause() {
    let failing_script = r#"echo '{"cniVersion":"1.0.0","code":11,"msg":"try later"}'; exit 1"#;
    for (second_plugin, script, expected, is_rolled_back) in [
        ("two", failing_script, "plugin type=\"two\" failed (ADD): try later (code 11)", true),
        ("two", "echo not-json", "invalid result (ADD): not-json", true),
        ("two", "echo '{}'", "CNI network net assigned no IP address to the pod", true),
        ("two", "sleep 60", "timed out after 5 s", true),
        ("missing", "", "failed to find plugin \"missing\" in path", false),
    ] {
        let fixture =
            CniFixture::new(&["one", "two"], &[("one.ADD", PRINT_RESULT), ("two.ADD", script)]);
        fixture.configure(&json!([{ "type": "one" }, { "type": second_plugin }]));
        let timeout = if script == "sleep 60" { Duration::from_secs(5) } else { LONG_TIMEOUT };
        let error = fixture.add(timeout, &pod_request()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        let calls = fixture.calls();
        let operations: Vec<&str> = calls.iter().map(|it| &it.0[..7]).collect();
        if is_rolled_back {
            assert_eq!(operations, ["ADD one", "ADD two", "DEL two", "DEL one"]);
            assert!(fixture.runner(LONG_TIMEOUT).attachments().is_empty());
        } else {
            assert_eq!(operations, ["ADD one"]);
            assert_eq!(
                fixture.runner(LONG_TIMEOUT).attachments().len(),
                1,
                "the record remains until DEL succeeds"
            );
        }
    }
}

#[test]
fn damaged_record_is_torn_down_with_the_current_config() {
    let fixture = CniFixture::new(&["one"], &[("one.ADD", PRINT_RESULT)]);
    fixture.configure(&json!([{ "type": "one" }]));
    let record = fixture.add(LONG_TIMEOUT, &pod_request()).unwrap();
    let file = fixture.path("records/uid-1.json");
    let operations =
        || -> Vec<String> { fixture.calls().iter().map(|it| it.0[..3].to_owned()).collect() };
    assert_eq!(operations(), ["ADD"]);

    fs::write(&file, r#"{"version":2}"#).unwrap();
    assert!(fixture.add(LONG_TIMEOUT, &pod_request()).is_err() && fixture.del().is_err());
    assert!(operations().is_empty(), "a newer record is not damaged");

    for text in ["", r#"{"version":1,"name"#, r#"{"version":1}"#] {
        fs::write(&file, text).unwrap();
        assert_eq!(fixture.add(LONG_TIMEOUT, &pod_request()).unwrap(), record, "{text}");
        assert_eq!(operations(), ["DEL", "ADD"], "{text}");
    }

    fs::write(&file, "").unwrap();
    fs::write(fixture.path("one.DEL"), "exit 3").unwrap();
    fixture.del().unwrap();
    assert_eq!(operations(), ["DEL"]);
    assert!(!file.exists());
}

#[test]
fn uninstalled_plugin_blocks_no_del_and_current_plugins_get_it() {
    // Its program is gone, does nothing, or fails without its daemon.
    for leftover in [None, Some("exit 0"), Some("exit 3")] {
        let fixture = CniFixture::new(&["old", "new"], &[("old.ADD", PRINT_RESULT)]);
        fixture.configure(&json!([{ "type": "old" }]));
        fixture.add(LONG_TIMEOUT, &pod_request()).unwrap();
        fixture.configure(&json!([{ "type": "new", "capabilities": { "portMappings": true } }]));
        match leftover {
            Some(script) => fs::write(fixture.path("old.DEL"), script).unwrap(),
            None => fs::remove_file(fixture.path("old")).unwrap(),
        }
        fixture.del().unwrap();
        let (call, input) = fixture.calls().pop().unwrap();
        assert!(call.starts_with("DEL new"), "{call}");
        assert!(input["runtimeConfig"].to_string().contains("8080"), "{input}");
        assert!(fixture.runner(LONG_TIMEOUT).attachments().is_empty());
    }
}

#[test]
fn failed_del_can_be_retried() {
    let fixture = CniFixture::new(&["one"], &[("one.ADD", PRINT_RESULT), ("one.DEL", "exit 3")]);
    fixture.configure(&json!([{ "type": "one" }]));
    fixture.add(LONG_TIMEOUT, &pod_request()).unwrap();
    let error = fixture.del().unwrap_err().to_string();
    assert!(error.contains("failed (DEL) without an error message: exit code 3"), "{error}");
    fs::remove_file(fixture.path("one.DEL")).unwrap();
    fixture.del().unwrap();
    assert!(fixture.runner(LONG_TIMEOUT).attachments().is_empty());
}

#[test]
fn reports_kubelet_not_ready_message_without_config() {
    let fixture = CniFixture::new(&[], &[]);
    let not_ready_reason =
        || ErrorChain(&fixture.runner(LONG_TIMEOUT).load_config().unwrap_err()).to_string();
    let reason = not_ready_reason();
    assert!(reason.ends_with("message:Network plugin returns error: cni plugin not initialized"));
    fs::write(fixture.path("05-broken.conf"), "{").unwrap();
    fixture.configure(&json!([{ "type": "one" }]));
    let reason = not_ready_reason();
    assert!(reason.contains("05-broken.conf: failed to load the configuration"), "{reason}");
    let error = fixture.add(LONG_TIMEOUT, &pod_request()).unwrap_err();
    assert!(matches!(error, CniError::NotReady { .. }), "{error}");
    fs::remove_file(fixture.path("05-broken.conf")).unwrap();
    assert_eq!(fixture.runner(LONG_TIMEOUT).load_config().unwrap().name, "net");
}

#[test]
fn editing_the_config_lifts_no_attached_pods_isolation() {
    for (plugin, expected) in
        [("bridge", None), ("calico", Some(PolicyLimitation::Delegated("calico")))]
    {
        let add = format!("{plugin}.ADD");
        let fixture = CniFixture::new(&[plugin], &[(add.as_str(), PRINT_RESULT)]);
        let limitation = || fixture.runner(LONG_TIMEOUT).policy_limitation(true);
        assert_eq!(limitation(), None, "no pod is attached");
        fixture.configure(&json!([{ "type": plugin }]));
        fixture.add(LONG_TIMEOUT, &pod_request()).unwrap();
        assert_eq!(limitation(), expected, "{plugin}");
        fs::write(fixture.path("10-net.conflist"), "{").unwrap();
        assert_eq!(limitation(), expected, "{plugin}, truncated file");
        fixture.configure(&json!([{ "type": "calico" }]));
        assert_eq!(limitation(), expected, "{plugin}, then calico");
    }
}
