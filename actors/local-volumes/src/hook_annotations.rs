//! Reads Velero's backup hooks from a pod's annotations.
//!
//! Upstream: Velero's `internal/hook` and `pkg/podexec`. It also ignores an invalid timeout or error mode.

use kactor_json::Value;
use kactor_model::quantity::duration;
use kactor_model::{json, meta};
use kactor_protocol::node_calls::{Hook, PodHooks};

const DEFAULT_TIMEOUT_MS: u64 = 30_000;
/// A host makes one backup at a time, so a tenant's hook must not take forever.
const TIMEOUT_MS_MAX: u64 = 3_600_000;
/// The hooks of all pods of a node must fit into one message.
const COMMAND_BYTES_MAX: usize = 8 << 10;
/// Longer than any container's name.
const CONTAINER_CHARS_MAX: usize = 64;

/// Returns `None` for a pod without hooks.
pub fn pod_hooks(pod: &Value) -> Option<PodHooks> {
    // Annotations without a phase are the older form of a pre hook.
    let pre = read_hook(pod, "pre.").or_else(|| read_hook(pod, ""));
    let post = read_hook(pod, "post.");
    (pre.is_some() || post.is_some()).then_some(PodHooks { pre, post })
}

fn read_hook(pod: &Value, phase: &str) -> Option<Hook> {
    let read = |name: &str| {
        let value = meta::annotation(pod, &format!("{phase}hook.backup.velero.io/{name}"));
        value.filter(|it| !it.is_empty())
    };
    let command = parse_command(read("command")?);
    let first_container = json::list(pod, "spec.containers").first();
    let container = read("container").or(first_container.map(|it| json::text(it, "name")));
    let timeout_ms = match read("timeout").and_then(duration::parse_nanos) {
        None | Some(0) => DEFAULT_TIMEOUT_MS,
        // In Velero, a negative timeout never expires.
        Some(nanos) => u64::try_from(nanos).map_or(TIMEOUT_MS_MAX, |it| it.div_ceil(1_000_000)),
    };
    Some(Hook {
        pod: meta::name(pod).to_owned(),
        pod_uid: meta::uid(pod).to_owned(),
        container: container.unwrap_or_default().chars().take(CONTAINER_CHARS_MAX).collect(),
        command,
        timeout_ms: timeout_ms.min(TIMEOUT_MS_MAX),
        continue_on_error: read("on-error") == Some("Continue"),
    })
}

/// Anything but a JSON array of strings is the name of one program. It is not split, and no shell runs it.
fn parse_command(text: &str) -> Vec<String> {
    if text.len() > COMMAND_BYTES_MAX {
        return Vec::new();
    }
    let array = serde_json::from_str(text).ok().filter(|_| text.starts_with('['));
    array.unwrap_or_else(|| vec![text.to_owned()])
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    fn hooks(annotations: &[(&str, &str, &str)]) -> Option<PodHooks> {
        let mut pod = json!({"spec": {"containers": [{"name": "first"}, {"name": "second"}]}});
        for (phase, name, value) in annotations {
            meta::set_annotation(&mut pod, &format!("{phase}hook.backup.velero.io/{name}"), value);
        }
        pod_hooks(&pod)
    }

    #[test]
    fn command_is_a_json_array_or_one_program() {
        for (text, expected) in [
            (r#"["sh", "-c", "a b"]"#, &["sh", "-c", "a b"][..]),
            ("sync now", &["sync now"]),
            (r#"["sh", 1]"#, &[r#"["sh", 1]"#]),
            (r#" ["sh"]"#, &[r#" ["sh"]"#]),
            ("[]", &[]),
        ] {
            assert_eq!(parse_command(text), expected, "{text}");
        }
        assert!(parse_command(&"x".repeat(COMMAND_BYTES_MAX + 1)).is_empty());
    }

    #[test]
    fn invalid_options_get_the_defaults() {
        for (timeout, on_error, expected) in [
            ("", "", (30_000, false)),
            ("1m30s", "Continue", (90_000, true)),
            ("90", "continue", (30_000, false)),
            ("0s", "Fail", (30_000, false)),
            ("-1s", "", (TIMEOUT_MS_MAX, false)),
            ("99h", "", (TIMEOUT_MS_MAX, false)),
        ] {
            let annotations = [
                ("post.", "command", "sync"),
                ("post.", "timeout", timeout),
                ("post.", "on-error", on_error),
            ];
            let hook = hooks(&annotations).unwrap().post.unwrap();
            assert_eq!((hook.timeout_ms, hook.continue_on_error), expected, "{timeout}");
            assert_eq!(hook.container, "first");
        }
    }

    #[test]
    fn annotations_without_a_phase_apply_only_without_a_pre_hook() {
        assert_eq!(hooks(&[("pre.", "container", "second"), ("post.", "command", "")]), None);
        let old = [("", "command", "old"), ("", "container", "second"), ("pre.", "command", "new")];
        for (n, expected) in [(2, ("old", "second")), (3, ("new", "first"))] {
            let PodHooks { pre, post } = hooks(&old[..n]).unwrap();
            let pre = pre.unwrap();
            assert_eq!((pre.command[0].as_str(), pre.container.as_str()), expected);
            assert_eq!(post, None);
        }
    }
}
