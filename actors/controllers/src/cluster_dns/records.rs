//! Static DNS records and rewrites: validates the keys `hosts` and `rewrites` of the `kube-dns` ConfigMap and encodes
//! them for the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(super) use kactor_model::well_known::DNS_RECORDS_ANNOTATION as ANNOTATION;
use kactor_objects::names::dns1123_subdomain;
use serde_json::{Value, json};

/// Leaves room for the stub domains within the 256 KiB of a Service's annotations.
const ANNOTATION_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, thiserror::Error)]
pub(super) enum DnsRecordsError {
    #[error("{0} is not UTF-8 text; save the file as UTF-8 and create the ConfigMap again")]
    Binary(&'static str),
    #[error("hosts, line {0}: expected an IP address and names, like `192.0.2.1 nas.example`")]
    HostsLine(usize),
    #[error("{key}: invalid name {name:?}: expected one like git.example or *.apps.example")]
    Name { key: &'static str, name: String },
    #[error(r#"rewrites is not JSON like {{"git.example": "git.tools.svc.cluster.local"}}: {0}"#)]
    Json(serde_json::Error),
    #[error("rewrites, {0}: the target can only be a wildcard if the name is also a wildcard")]
    WildcardTarget(String),
    #[error("{0} is in both hosts and rewrites; remove one")]
    Duplicate(String),
    #[error(
        "hosts and rewrites take {0} bytes as JSON; at most {ANNOTATION_BYTES_MAX} are allowed"
    )]
    TooLarge(usize),
}

/// Builds the annotation value; `None` if the ConfigMap has no records or rewrites.
pub(super) fn build_annotation(config_map: &Value) -> Result<Option<String>, DnsRecordsError> {
    let text = |key: &'static str| match config_map["binaryData"].get(key) {
        Some(_) => Err(DnsRecordsError::Binary(key)),
        None => {
            let text = config_map["data"][key].as_str().unwrap_or_default();
            Ok(text.trim_start_matches('\u{feff}'))
        }
    };
    let (hosts, rewrites) = (parse_hosts(text("hosts")?)?, parse_rewrites(text("rewrites")?)?);
    if let Some(name) = rewrites.keys().find(|it| hosts.contains_key(*it)) {
        return Err(DnsRecordsError::Duplicate(name.clone()));
    }
    if hosts.is_empty() && rewrites.is_empty() {
        return Ok(None);
    }
    let annotation = json!({"hosts": hosts, "rewrites": rewrites}).to_string();
    match annotation.len() {
        len if len > ANNOTATION_BYTES_MAX => Err(DnsRecordsError::TooLarge(len)),
        _ => Ok(Some(annotation)),
    }
}

/// Parses the format of `/etc/hosts`.
fn parse_hosts(text: &str) -> Result<BTreeMap<String, BTreeSet<IpAddr>>, DnsRecordsError> {
    let mut hosts: BTreeMap<String, BTreeSet<IpAddr>> = BTreeMap::new();
    for (index, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        let words: Vec<&str> =
            line.split('#').next().unwrap_or_default().split_whitespace().collect();
        let Some((address, names)) = words.split_first() else { continue };
        let address = address.parse::<IpAddr>().ok().filter(|_| !names.is_empty());
        let address = address.ok_or(DnsRecordsError::HostsLine(index + 1))?;
        for name in names {
            hosts.entry(parse_name("hosts", name)?).or_default().insert(address);
        }
    }
    Ok(hosts)
}

fn parse_rewrites(text: &str) -> Result<BTreeMap<String, String>, DnsRecordsError> {
    if text.trim().is_empty() {
        return Ok(BTreeMap::new());
    }
    let entries: BTreeMap<String, String> =
        serde_json::from_str(text).map_err(DnsRecordsError::Json)?;
    let rewrite = |(name, target): (&String, &String)| {
        let (name, target) = (parse_name("rewrites", name)?, parse_name("rewrites", target)?);
        match target.starts_with('*') && !name.starts_with('*') {
            true => Err(DnsRecordsError::WildcardTarget(name)),
            false => Ok((name, target)),
        }
    };
    entries.iter().map(rewrite).collect()
}

/// Returns the name in lowercase and without a trailing dot.
fn parse_name(key: &'static str, text: &str) -> Result<String, DnsRecordsError> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let domain = name.strip_prefix("*.").unwrap_or(&name);
    if !dns1123_subdomain(domain).is_empty() || domain.split('.').any(|it| it.len() > 63) {
        return Err(DnsRecordsError::Name { key, name: text.to_owned() });
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use proptest::prelude::*;

    use super::*;

    fn outcome(hosts: &str, rewrites: &str) -> String {
        match build_annotation(&json!({"data": {"hosts": hosts, "rewrites": rewrites}})) {
            Ok(text) => format!("{}\n", text.as_deref().unwrap_or("none")),
            Err(error) => format!("{error}\n"),
        }
    }

    #[test]
    fn parses_records_and_reports_errors() {
        let many: String = (0..3000).map(|it| format!("192.0.2.1 h{it:04}.example\n")).collect();
        let lines = [
            ("# nothing\n", " "),
            ("192.0.2.1 NAS.example. nas # storage\n2001:db8::1\tnas.example", ""),
            ("192.0.2.1 *.apps.example", r#"{"*.old.example": "*.new.example."}"#),
            ("\r\nnas.example 192.0.2.1", ""),
            ("192.0.2.1", ""),
            ("192.0.2.1 a.*.example", ""),
            ("", "git.example: git"),
            ("", r#"{"git.example": ""}"#),
            ("", r#"{"git.example": "*.example"}"#),
            ("192.0.2.1 git.example", r#"{"Git.example": "a.example"}"#),
            (many.as_str(), ""),
        ];
        expect![[r#"
            none
            {"hosts":{"nas":["192.0.2.1"],"nas.example":["192.0.2.1","2001:db8::1"]},"rewrites":{}}
            {"hosts":{"*.apps.example":["192.0.2.1"]},"rewrites":{"*.old.example":"*.new.example"}}
            hosts, line 2: expected an IP address and names, like `192.0.2.1 nas.example`
            hosts, line 1: expected an IP address and names, like `192.0.2.1 nas.example`
            hosts: invalid name "a.*.example": expected one like git.example or *.apps.example
            rewrites is not JSON like {"git.example": "git.tools.svc.cluster.local"}: expected value at line 1 column 1
            rewrites: invalid name "": expected one like git.example or *.apps.example
            rewrites, git.example: the target can only be a wildcard if the name is also a wildcard
            git.example is in both hosts and rewrites; remove one
            hosts and rewrites take 90025 bytes as JSON; at most 65536 are allowed
        "#]]
        .assert_eq(&lines.map(|it| outcome(it.0, it.1)).concat());
        // kubectl stores a UTF-16 file as binary data.
        let error = build_annotation(&json!({"binaryData": {"hosts": "//4="}})).unwrap_err();
        assert!(error.to_string().starts_with("hosts is not UTF-8"), "{error}");
    }

    proptest! {
        #[test]
        fn line_endings_and_bom_do_not_matter(
            text in "((192\\.0\\.2\\.[0-9]|::1|x)( [a-c*.#]{1,4}){0,2}\n){0,4}",
        ) {
            for ending in ["\r\n", "\r"] {
                let saved = format!("\u{feff}{}", text.replace('\n', ending));
                prop_assert_eq!(outcome(&saved, ""), outcome(&text, ""));
            }
        }
    }
}
