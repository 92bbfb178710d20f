//! `seccompProfile: Localhost`: compiles a profile file in OCI runtime spec format.
//!
//! Behaves like runc with libseccomp: unknown system call names are ignored, and conditions that name the same argument
//! twice become separate rules.

use std::collections::BTreeMap;
use std::path::Path;

use kactor_protocol::text_encoding::{self, TextEncodingError};
use serde::Deserialize;

use super::program::{
    ALLOW, ArchitectureRules, ArgCompare, ArgCondition, INSTRUCTIONS_MAX, SockFilter, SyscallRule,
    compile_filter, errno,
};
use super::syscalls::{self, Architecture};

#[derive(Debug, thiserror::Error)]
pub enum SeccompProfileError {
    #[error("failed to read the profile")]
    Read(#[source] std::io::Error),
    #[error(transparent)]
    Encoding(#[from] TextEncodingError),
    #[error("invalid seccomp profile")]
    Json(#[source] serde_json::Error),
    #[error("{0:?} is not supported")]
    Unsupported(String),
    #[error("the profile exceeds the kernel's filter size limit")]
    TooLong,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SeccompProfileFile {
    default_action: String,
    default_errno_ret: Option<u32>,
    architectures: Option<Vec<String>>,
    syscalls: Option<Vec<SyscallEntry>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SyscallEntry {
    names: Vec<String>,
    action: String,
    errno_ret: Option<u32>,
    args: Option<Vec<SyscallArg>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SyscallArg {
    index: u32,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

/// Reads and compiles a profile file.
pub fn read_profile(path: &Path) -> Result<Vec<SockFilter>, SeccompProfileError> {
    compile_profile(&std::fs::read(path).map_err(SeccompProfileError::Read)?)
}

/// Reads a profile file for an installed runtime, which takes an empty profile as none.
pub fn read_profile_json(path: &Path) -> Result<serde_json::Value, SeccompProfileError> {
    let text = text_encoding::decode(&std::fs::read(path).map_err(SeccompProfileError::Read)?)?;
    let profile: SeccompProfileFile =
        serde_json::from_str(&text).map_err(SeccompProfileError::Json)?;
    action(&profile.default_action, None)?;
    serde_json::from_str(&text).map_err(SeccompProfileError::Json)
}

fn compile_profile(text: &[u8]) -> Result<Vec<SockFilter>, SeccompProfileError> {
    let profile: SeccompProfileFile =
        serde_json::from_str(&text_encoding::decode(text)?).map_err(SeccompProfileError::Json)?;
    let default_action = action(&profile.default_action, profile.default_errno_ret)?;
    let mut entries = Vec::new();
    for entry in profile.syscalls.iter().flatten() {
        entries.push((entry.names.as_slice(), rules(entry)?));
    }
    let listed = |it: &str| profile.architectures.iter().flatten().any(|listed| listed == it);
    let mut sections = Vec::new();
    for (index, architecture) in syscalls::architectures().iter().enumerate() {
        if index == 0 || listed(architecture.name) {
            sections.push(architecture_rules(*architecture, &entries, default_action));
        }
    }
    let instructions = compile_filter(&sections, libc::SECCOMP_RET_KILL_THREAD);
    if instructions.len() > INSTRUCTIONS_MAX {
        Err(SeccompProfileError::TooLong)
    } else {
        Ok(instructions)
    }
}

fn architecture_rules(
    architecture: Architecture,
    entries: &[(&[String], Vec<SyscallRule>)],
    default_action: u32,
) -> ArchitectureRules {
    let mut calls: BTreeMap<u32, Vec<SyscallRule>> = BTreeMap::new();
    for call in syscalls::for_architecture(architecture) {
        let matching = entries.iter().filter(|(names, _)| names.iter().any(|it| it == call.name));
        let mut rules: Vec<SyscallRule> = matching.flat_map(|(_, rules)| rules.clone()).collect();
        // Rules with argument conditions go before unconditional ones.
        rules.sort_by_key(|it| it.conditions.is_empty());
        if !rules.is_empty() {
            calls.insert(call.number, rules);
        }
    }
    let allows_by_default = [ALLOW, libc::SECCOMP_RET_LOG].contains(&default_action);
    let newer_action = if allows_by_default { default_action } else { errno(libc::ENOSYS) };
    ArchitectureRules {
        architecture: architecture.audit_arch,
        calls,
        default_action,
        newer_syscall_action: newer_action,
    }
}

fn rules(entry: &SyscallEntry) -> Result<Vec<SyscallRule>, SeccompProfileError> {
    let verdict = action(&entry.action, entry.errno_ret)?;
    let mut conditions = Vec::new();
    for argument in entry.args.iter().flatten() {
        conditions.push(condition(argument)?);
    }
    let has_repeated_argument = (0..6).any(|index| {
        let is_same_argument = |it: &&ArgCondition| it.argument == index;
        conditions.iter().filter(is_same_argument).count() > 1
    });
    Ok(match has_repeated_argument {
        true => conditions
            .into_iter()
            .map(|it| SyscallRule { conditions: vec![it], action: verdict })
            .collect(),
        false => vec![SyscallRule { conditions, action: verdict }],
    })
}

fn condition(it: &SyscallArg) -> Result<ArgCondition, SeccompProfileError> {
    if it.index > 5 {
        return Err(SeccompProfileError::Unsupported(format!("args[].index {}", it.index)));
    }
    let (compare, value) = match it.op.as_str() {
        "SCMP_CMP_NE" => (ArgCompare::NotEqual, it.value),
        "SCMP_CMP_LT" => (ArgCompare::Less, it.value),
        "SCMP_CMP_LE" => (ArgCompare::AtMost, it.value),
        "SCMP_CMP_EQ" => (ArgCompare::Equal { mask: u64::MAX }, it.value),
        "SCMP_CMP_GE" => (ArgCompare::AtLeast, it.value),
        "SCMP_CMP_GT" => (ArgCompare::Greater, it.value),
        "SCMP_CMP_MASKED_EQ" => (ArgCompare::Equal { mask: it.value }, it.value_two),
        other => return Err(SeccompProfileError::Unsupported(other.to_owned())),
    };
    Ok(ArgCondition { argument: it.index, compare, value })
}

fn action(name: &str, errno_ret: Option<u32>) -> Result<u32, SeccompProfileError> {
    let number = errno_ret.unwrap_or(libc::EPERM as u32) & 0xffff;
    Ok(match name {
        "SCMP_ACT_ALLOW" => ALLOW,
        "SCMP_ACT_LOG" => libc::SECCOMP_RET_LOG,
        "SCMP_ACT_ERRNO" => libc::SECCOMP_RET_ERRNO | number,
        "SCMP_ACT_TRACE" => libc::SECCOMP_RET_TRACE | number,
        "SCMP_ACT_TRAP" => libc::SECCOMP_RET_TRAP,
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => libc::SECCOMP_RET_KILL_THREAD,
        "SCMP_ACT_KILL_PROCESS" => libc::SECCOMP_RET_KILL_PROCESS,
        other => return Err(SeccompProfileError::Unsupported(other.to_owned())),
    })
}

#[cfg(test)]
mod tests {
    use super::super::program::evaluate;
    use super::*;

    fn action_for(profile: &str, name: &str, first_arg: u64) -> u32 {
        let instructions = compile_profile(profile.as_bytes()).unwrap();
        let native = syscalls::architectures()[0];
        let call = syscalls::for_architecture(native).find(|it| it.name == name).unwrap();
        evaluate(&instructions, native.audit_arch, call.number, [first_arg, 0, 0, 0, 0, 0])
    }

    #[test]
    fn reads_profile_with_byte_order_mark() {
        assert_eq!(action_for("\u{feff}{\"defaultAction\":\"SCMP_ACT_ALLOW\"}", "read", 0), ALLOW);
    }

    #[test]
    fn compiles_allow_lists_and_deny_lists() {
        let allow_list = r#"{"defaultAction":"SCMP_ACT_ERRNO","defaultErrnoRet":13,"syscalls":[
            {"names":["read","unknown_syscall","tgkill"],"action":"SCMP_ACT_ALLOW"},
            {"names":["socket"],"action":"SCMP_ACT_ALLOW","args":[{"index":0,"value":2,"op":"SCMP_CMP_EQ"}]}]}"#;
        let deny_list = r#"{"defaultAction":"SCMP_ACT_ALLOW","architectures":null,"syscalls":[
            {"names":["mkdirat"],"action":"SCMP_ACT_KILL_PROCESS","args":null},
            {"names":["socket"],"action":"SCMP_ACT_ERRNO","errnoRet":97,"args":[
                {"index":0,"value":2,"op":"SCMP_CMP_EQ"},{"index":0,"value":10,"op":"SCMP_CMP_EQ"}]}]}"#;
        for (profile, name, first_arg, expected) in [
            (allow_list, "read", 0, ALLOW),
            (allow_list, "socket", 2, ALLOW),
            (allow_list, "socket", 3, errno(13)),
            (allow_list, "getpid", 0, errno(13)),
            (allow_list, "openat2", 0, errno(libc::ENOSYS)),
            (deny_list, "read", 0, ALLOW),
            (deny_list, "openat2", 0, ALLOW),
            (deny_list, "mkdirat", 0, libc::SECCOMP_RET_KILL_PROCESS),
            (deny_list, "socket", 10, errno(97)),
            (deny_list, "socket", 1, ALLOW),
        ] {
            assert_eq!(action_for(profile, name, first_arg), expected, "{name} {first_arg}");
        }
    }

    #[test]
    fn reports_invalid_and_unsupported_profiles() {
        for (profile, expected) in [
            ("{", "invalid seccomp profile"),
            (r#"{"defaultAction":"SCMP_ACT_NOTIFY"}"#, r#""SCMP_ACT_NOTIFY" is not supported"#),
        ] {
            assert_eq!(compile_profile(profile.as_bytes()).unwrap_err().to_string(), expected);
        }
    }
}
