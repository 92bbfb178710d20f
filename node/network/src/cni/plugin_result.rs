//! Parses a CNI plugin's output: a result with the pod's addresses, or an error with a code and message.
//!
//! No IO. See "Result Types" in the CNI specification.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use kactor_json::Value;
use kactor_runtime::env::ProcessOutput;

use super::POD_INTERFACE;

/// Limit on a plugin's output. A typical result is a few hundred bytes.
pub const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// Maximum number of characters of plugin output quoted in a pod Event.
const EXCERPT_CHARS_MAX: usize = 600;

/// A CNI operation (`CNI_COMMAND`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CniOperation {
    Add,
    Check,
    Del,
}

impl CniOperation {
    pub fn name(self) -> &'static str {
        match self {
            Self::Add => "ADD",
            Self::Check => "CHECK",
            Self::Del => "DEL",
        }
    }
}

/// Failure of a CNI plugin invocation.
#[derive(Debug, thiserror::Error)]
pub enum CniPluginError {
    #[error("failed to find plugin {plugin:?} in path {dirs:?}")]
    NotFound { plugin: String, dirs: Vec<PathBuf> },
    #[error("plugin type={plugin:?} failed to start ({})", operation.name())]
    Spawn { plugin: String, operation: CniOperation, source: io::Error },
    #[error("plugin type={plugin:?} was killed ({}): timed out after {seconds} s", operation.name())]
    Timeout { plugin: String, operation: CniOperation, seconds: u64 },
    #[error("plugin type={plugin:?} failed ({}): {message} (code {code})", operation.name())]
    Failed { plugin: String, operation: CniOperation, code: u64, message: String },
    #[error("plugin type={plugin:?} failed ({}) without an error message: {output}", operation.name())]
    FailedWithoutMessage { plugin: String, operation: CniOperation, output: String },
    #[error("plugin type={plugin:?} returned an invalid result ({}): {output}", operation.name())]
    InvalidResult { plugin: String, operation: CniOperation, output: String },
}

/// Returns the result of an ADD, or the plugin's error. Other operations need no result.
pub fn parse_output(
    plugin: &str,
    operation: CniOperation,
    process_output: &ProcessOutput,
) -> Result<Value, CniPluginError> {
    let plugin = plugin.to_owned();
    let stdout_json: Option<Value> =
        serde_json::from_slice(&process_output.stdout).ok().filter(|it: &Value| it.is_object());
    if process_output.code == Some(0) {
        return match stdout_json {
            Some(result) => Ok(result),
            None if operation != CniOperation::Add => Ok(Value::Null),
            None => Err(CniPluginError::InvalidResult {
                plugin,
                operation,
                output: excerpt(&process_output.stdout),
            }),
        };
    }
    let field =
        |name: &str| stdout_json.as_ref().and_then(|it| it[name].as_str()).unwrap_or_default();
    let message = [field("msg"), field("details")].map(str::trim);
    let message: Vec<&str> = message.into_iter().filter(|it| !it.is_empty()).collect();
    if message.is_empty() {
        let raw_output = if process_output.stderr.is_empty() {
            &process_output.stdout
        } else {
            &process_output.stderr
        };
        let status =
            process_output.code.map_or("a signal".to_owned(), |it| format!("exit code {it}"));
        let output = format!("{status}: {}", excerpt(raw_output));
        return Err(CniPluginError::FailedWithoutMessage { plugin, operation, output });
    }
    let code = stdout_json.as_ref().and_then(|it| it["code"].as_u64()).unwrap_or_default();
    let message = excerpt(message.join("; ").as_bytes());
    Err(CniPluginError::Failed { plugin, operation, code, message })
}

fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * EXCERPT_CHARS_MAX)]);
    match text.trim() {
        "" => "no output".to_owned(),
        it => it.chars().take(EXCERPT_CHARS_MAX).collect(),
    }
}

/// Returns the pod's addresses, IPv4 first. Addresses of host-side interfaces in the result are skipped.
pub fn pod_addresses(result: &Value) -> Vec<IpAddr> {
    let belongs_to_pod = |ip: &Value| {
        let Some(index) = ip["interface"].as_u64().and_then(|it| usize::try_from(it).ok()) else {
            return true;
        };
        let interface = &result["interfaces"][index];
        interface["name"] == POD_INTERFACE
            || interface["sandbox"].as_str().is_some_and(|it| !it.is_empty())
    };
    let pod_ips = result["ips"].as_array().into_iter().flatten().filter(|it| belongs_to_pod(it));
    let legacy_ips = [&result["ip4"]["ip"], &result["ip6"]["ip"]];
    let pod_ips = pod_ips.map(|it| &it["address"]).chain(legacy_ips);
    let mut out: Vec<IpAddr> =
        pod_ips.filter_map(|it| it.as_str()?.split('/').next()?.parse().ok()).collect();
    out.sort_by_key(IpAddr::is_ipv6);
    out
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    fn process_output(code: Option<i32>, stdout: &str, stderr: &str) -> ProcessOutput {
        ProcessOutput {
            code,
            stdout: stdout.as_bytes().to_vec(),
            stderr: stderr.as_bytes().to_vec(),
        }
    }

    #[test]
    fn converts_plugin_output_to_result_or_error() {
        let error_json =
            r#"{"cniVersion":"1.0.0","code":7,"msg":"range is full","details":"10.1.0.0/30"}"#;
        for (operation, output, expected) in [
            (
                CniOperation::Add,
                process_output(Some(0), r#"{"ips":[]}"#, "debug log"),
                r#"{"ips":[]}"#,
            ),
            (CniOperation::Del, process_output(Some(0), "", ""), "null"),
            (
                CniOperation::Add,
                process_output(Some(0), "", ""),
                r#"plugin type="p" returned an invalid result (ADD): no output"#,
            ),
            (
                CniOperation::Add,
                process_output(Some(0), "hello", ""),
                r#"plugin type="p" returned an invalid result (ADD): hello"#,
            ),
            (
                CniOperation::Add,
                process_output(Some(1), error_json, ""),
                r#"plugin type="p" failed (ADD): range is full; 10.1.0.0/30 (code 7)"#,
            ),
            (
                CniOperation::Del,
                process_output(Some(2), "", "panic: x\n"),
                r#"plugin type="p" failed (DEL) without an error message: exit code 2: panic: x"#,
            ),
            (
                CniOperation::Check,
                process_output(None, "", ""),
                r#"plugin type="p" failed (CHECK) without an error message: a signal: no output"#,
            ),
        ] {
            let outcome = parse_output("p", operation, &output);
            let text = outcome.map_or_else(|it| it.to_string(), |it| it.to_string());
            assert_eq!(text, expected);
        }
        let long =
            parse_output("p", CniOperation::Add, &process_output(Some(1), "", &"é".repeat(9000)))
                .unwrap_err();
        assert!(long.to_string().chars().count() < EXCERPT_CHARS_MAX + 100);
    }

    #[test]
    fn pod_addresses_exclude_host_interfaces() {
        let interfaces = json!([
            { "name": "cni0" }, { "name": "eth0", "sandbox": "/run/netns/a" },
        ]);
        for (ips, expected) in [
            (
                json!([{ "address": "10.1.0.1/24", "interface": 0 }, { "address": "10.1.0.2/24", "interface": 1 }]),
                vec!["10.1.0.2"],
            ),
            (
                json!([{ "address": "fd00::2/64" }, { "address": "10.1.0.2/32" }]),
                vec!["10.1.0.2", "fd00::2"],
            ),
            (json!([{ "address": "invalid" }, {}]), vec![]),
            (json!(null), vec![]),
        ] {
            let addresses = pod_addresses(&json!({ "interfaces": interfaces, "ips": ips }));
            let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
            assert_eq!(addresses, expected);
        }
    }
}
