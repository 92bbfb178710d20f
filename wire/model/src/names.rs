//! Validators for names, keys and values, with upstream's messages.
//!
//! Like apimachinery's util/validation, each function returns a list of messages, which is empty for a valid value; the
//! caller wraps them in field errors. The patterns are simple character classes, so they are checked by hand instead of
//! with regexes.

use std::net::IpAddr;

use crate::ip_warnings;

const LABEL_LEN_MAX: usize = 63;
const SUBDOMAIN_LEN_MAX: usize = 253;
/// The length of the random suffix of a generated name.
pub const GENERATED_SUFFIX_LEN: usize = 5;
/// The maximum length of a `generateName` prefix. Longer prefixes are truncated.
pub const GENERATED_BASE_LEN_MAX: usize = LABEL_LEN_MAX - GENERATED_SUFFIX_LEN;
/// The characters of generated suffixes: no vowels, to avoid forming words, and no look-alike characters.
pub const GENERATED_SUFFIX_ALPHABET: &str = "bcdfghjklmnpqrstvwxz2456789";

const LABEL_FORMAT: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const LABEL_MESSAGE: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character";
const SUBDOMAIN_MESSAGE: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character";
const WILDCARD_MESSAGE: &str = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character";
const DNS1035_MESSAGE: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character";
const QUALIFIED_NAME_FORMAT: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
const QUALIFIED_NAME_MESSAGE: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";
const LABEL_VALUE_MESSAGE: &str = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";

pub fn too_long(len_max: usize) -> String {
    format!("must be no more than {len_max} bytes")
}

pub fn out_of_range(min: i64, max: i64) -> String {
    format!("must be between {min} and {max}, inclusive")
}

fn regex_error(message: &str, format: &str, examples: &[&str]) -> String {
    let examples: Vec<String> = examples.iter().map(|it| format!("'{it}'")).collect();
    format!("{message} (e.g. {}, regex used for validation is '{format}')", examples.join(",  or "))
}

fn is_lower_alphanumeric(it: char) -> bool {
    it.is_ascii_lowercase() || it.is_ascii_digit()
}

/// Whether `text` is non-empty, all its characters satisfy `is_valid_char`, and the first and last satisfy
/// `is_valid_edge`.
fn matches_char_classes(
    text: &str,
    is_valid_char: fn(char) -> bool,
    is_valid_edge: fn(char) -> bool,
) -> bool {
    text.chars().all(is_valid_char)
        && text.starts_with(is_valid_edge)
        && text.ends_with(is_valid_edge)
}

fn is_dns1123_label(text: &str) -> bool {
    matches_char_classes(text, |it| is_lower_alphanumeric(it) || it == '-', is_lower_alphanumeric)
}

fn is_dns1123_subdomain(text: &str) -> bool {
    text.split('.').all(is_dns1123_label)
}

/// Validates an RFC 1123 label, such as a namespace or container name.
pub fn dns1123_label(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.len() > LABEL_LEN_MAX {
        errors.push(too_long(LABEL_LEN_MAX));
    }
    if !is_dns1123_label(text) {
        errors.push(match is_dns1123_subdomain(text) {
            true => "must not contain dots".to_owned(),
            false => regex_error(LABEL_MESSAGE, LABEL_FORMAT, &["my-name", "123-abc"]),
        });
    }
    errors
}

/// Validates an RFC 1123 subdomain, the format of most object names.
pub fn dns1123_subdomain(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.len() > SUBDOMAIN_LEN_MAX {
        errors.push(too_long(SUBDOMAIN_LEN_MAX));
    }
    if !is_dns1123_subdomain(text) {
        let format = format!("{LABEL_FORMAT}(\\.{LABEL_FORMAT})*");
        errors.push(regex_error(SUBDOMAIN_MESSAGE, &format, &["example.com"]));
    }
    errors
}

/// Validates a wildcard host such as `*.example.com`.
pub fn wildcard_subdomain(text: &str) -> Vec<String> {
    let is_wildcard = text.strip_prefix("*.").is_some_and(is_dns1123_subdomain);
    let mut errors = Vec::new();
    if text.len() > SUBDOMAIN_LEN_MAX {
        errors.push(too_long(SUBDOMAIN_LEN_MAX));
    }
    if !is_wildcard {
        let format = format!("\\*\\.{LABEL_FORMAT}(\\.{LABEL_FORMAT})*");
        errors.push(regex_error(WILDCARD_MESSAGE, &format, &["*.example.com"]));
    }
    errors
}

/// Validates an RFC 1035 label, which must start with a letter.
pub fn dns1035_label(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.len() > LABEL_LEN_MAX {
        errors.push(too_long(LABEL_LEN_MAX));
    }
    let starts_with_letter = text.starts_with(|it: char| it.is_ascii_lowercase());
    if !starts_with_letter || !is_dns1123_label(text) {
        errors.push(regex_error(
            DNS1035_MESSAGE,
            "[a-z]([-a-z0-9]*[a-z0-9])?",
            &["my-name", "abc-123"],
        ));
    }
    errors
}

/// Validates a name that may be any URL path segment, such as an RBAC name.
pub fn path_segment(text: &str) -> Vec<String> {
    if text == "." || text == ".." {
        return vec![format!("may not be '{text}'")];
    }
    ["/", "%"]
        .iter()
        .filter(|it| text.contains(**it))
        .map(|it| format!("may not contain '{it}'"))
        .collect()
}

/// Validates `[prefix/]name`, the format of label keys, annotation keys and resource names.
pub fn qualified_name(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let format_error =
        |text: &str| regex_error(text, QUALIFIED_NAME_FORMAT, &["MyName", "my.name", "123-abc"]);
    let parts: Vec<&str> = text.split('/').collect();
    let name = match parts.as_slice() {
        [name] => *name,
        [prefix, name] => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".to_owned());
            } else {
                let prefix_errors = dns1123_subdomain(prefix);
                errors.extend(prefix_errors.into_iter().map(|it| format!("prefix part {it}")));
            }
            *name
        }
        _ => {
            let message = format_error(&format!("a valid label key {QUALIFIED_NAME_MESSAGE}"));
            let prefix_hint =
                " with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')";
            return vec![format!("{message}{prefix_hint}")];
        }
    };
    if name.is_empty() {
        errors.push("name part must be non-empty".to_owned());
    } else if name.len() > LABEL_LEN_MAX {
        errors.push(format!("name part {}", too_long(LABEL_LEN_MAX)));
    }
    if !is_valid_name_part(name) {
        errors.push(format!("name part {}", format_error(QUALIFIED_NAME_MESSAGE)));
    }
    errors
}

fn is_valid_name_part(text: &str) -> bool {
    matches_char_classes(
        text,
        |it| it.is_ascii_alphanumeric() || "-_.".contains(it),
        |it| it.is_ascii_alphanumeric(),
    )
}

pub fn label_value(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.len() > LABEL_LEN_MAX {
        errors.push(too_long(LABEL_LEN_MAX));
    }
    if !text.is_empty() && !is_valid_name_part(text) {
        errors.push(regex_error(
            LABEL_VALUE_MESSAGE,
            "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?",
            &["MyValue", "my_value", "12345"],
        ));
    }
    errors
}

/// Validates the name of a container or Service port (an IANA service name).
pub fn port_name(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.len() > 15 {
        errors.push(too_long(15));
    }
    if text.is_empty() || !text.chars().all(|it| is_lower_alphanumeric(it) || it == '-') {
        errors.push(
            "must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".to_owned(),
        );
    }
    if !text.contains(|it: char| it.is_ascii_lowercase()) {
        errors.push("must contain at least one letter (a-z)".to_owned());
    }
    if text.contains("--") {
        errors.push("must not contain consecutive hyphens".to_owned());
    }
    if text.starts_with('-') || text.ends_with('-') {
        errors.push("must not begin or end with a hyphen".to_owned());
    }
    errors
}

pub fn port_number(port: i64) -> Vec<String> {
    match port {
        1..=65535 => Vec::new(),
        _ => vec![out_of_range(1, 65535)],
    }
}

/// Validates an environment variable name: any printable ASCII except `=`, as Kubernetes allows since 1.34.
pub fn environment_variable(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.is_empty() {
        errors.push("environment variable name must be non-empty".to_owned());
    }
    if !text.chars().all(|it| (' '..='~').contains(&it) && it != '=') {
        errors.push("a valid environment variable name must consist only of printable ASCII characters other than '='".to_owned());
    }
    errors
}

/// Validates a ConfigMap or Secret key, which is also used as a file name in volumes.
pub fn config_key(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.len() > SUBDOMAIN_LEN_MAX {
        errors.push(too_long(SUBDOMAIN_LEN_MAX));
    }
    let is_key_char = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    if text.is_empty() || !text.chars().all(is_key_char) {
        errors.push(regex_error(
            "a valid config key must consist of alphanumeric characters, '-', '_' or '.'",
            "[-._a-zA-Z0-9]+",
            &["key.name", "KEY_NAME", "key-name"],
        ));
    }
    match text {
        "." => errors.push("must not be '.'".to_owned()),
        ".." => errors.push("must not be '..'".to_owned()),
        it if it.starts_with("..") => errors.push("must not start with '..'".to_owned()),
        _ => {}
    }
    errors
}

/// Validates a relative path that does not escape its base directory.
pub fn descending_path(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.starts_with('/') {
        errors.push("must be a relative path".to_owned());
    }
    if text.split('/').any(|it| it == "..") {
        errors.push("must not contain '..'".to_owned());
    }
    errors
}

/// Validates an unambiguous IP address: no leading zeros, and not an IPv4-mapped IPv6 address.
pub fn ip(text: &str) -> Vec<String> {
    let message = match text.parse::<IpAddr>() {
        Ok(ip) if ip.to_canonical() != ip => "must not be an IPv4-mapped IPv6 address",
        Ok(_) => return Vec::new(),
        Err(_) if is_padded_ipv4(text) => "must not have leading 0s",
        Err(_) => "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
    };
    vec![message.to_owned()]
}

/// Whether a string that failed to parse is an IPv4 address with leading zeros.
fn is_padded_ipv4(text: &str) -> bool {
    let is_octet = |it: &str| !it.starts_with('+') && it.parse::<u8>().is_ok();
    text.split('.').count() == 4 && text.split('.').all(is_octet)
}

/// Validates an IP address in RFC 5952 canonical form, which newer fields require.
pub fn canonical_ip(text: &str) -> Vec<String> {
    match text.parse::<IpAddr>() {
        Ok(it) if it.to_canonical() == it && it.to_string() != text => {
            not_canonical(&it.to_string())
        }
        _ => ip(text),
    }
}

/// Validates a network in CIDR notation without host bits.
pub fn cidr(text: &str) -> Vec<String> {
    let has_padded_length = text.split_once("/0").is_some_and(|(_, rest)| !rest.is_empty());
    let message = match ip_warnings::parse_cidr(text) {
        None => "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
        Some(_) if has_padded_length => "must not have leading 0s in IP or prefix length",
        Some((ip, _)) if ip.to_canonical() != ip => "must not have an IPv4-mapped IPv6 address",
        Some((ip, len)) if ip_warnings::network_address(ip, len) != ip => {
            "must not have bits set beyond the prefix length"
        }
        Some(_) => return Vec::new(),
    };
    vec![message.to_owned()]
}

/// Validates a CIDR in canonical form, which newer fields require.
pub fn canonical_cidr(text: &str) -> Vec<String> {
    let errors = cidr(text);
    if errors.is_empty() { interface_address(text) } else { errors }
}

/// Validates an address with its prefix length, in canonical form.
pub fn interface_address(text: &str) -> Vec<String> {
    let Some((ip, len)) = ip_warnings::parse_cidr(text) else {
        let message = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
        return vec![message.to_owned()];
    };
    let canonical = format!("{}/{len}", ip.to_canonical());
    if canonical == text { Vec::new() } else { not_canonical(&canonical) }
}

fn not_canonical(canonical: &str) -> Vec<String> {
    vec![format!("must be in canonical form (\"{canonical}\")")]
}

/// Validates a C identifier, the format of device attribute names.
pub fn c_identifier(text: &str) -> Vec<String> {
    let is_start = |it: char| it.is_ascii_alphabetic() || it == '_';
    if text.starts_with(is_start) && text.chars().all(|it| is_start(it) || it.is_ascii_digit()) {
        return Vec::new();
    }
    vec![regex_error(
        "a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_'",
        "[A-Za-z_][A-Za-z0-9_]*",
        &["my_name", "MY_NAME", "MyName"],
    )]
}

/// Builds a name from `generateName`: the prefix, truncated if necessary, followed by the suffix.
pub fn generate_name(base: &str, suffix: &str) -> String {
    let prefix_len = (0..=base.len().min(GENERATED_BASE_LEN_MAX))
        .rev()
        .find(|index| base.is_char_boundary(*index))
        .unwrap_or(0);
    format!("{}{suffix}", &base[..prefix_len])
}

#[cfg(test)]
mod tests;
