//! The schema `format`s that Kubernetes validates. Unknown formats are ignored.
//!
//! Each format accepts exactly what go-openapi's strfmt accepts, quirks included, because objects move between
//! clusters.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::LazyLock;

use regex::Regex;

use crate::names;

use super::node::JsonType;

/// Returns whether a string has the format.
type FormatCheck = fn(&str) -> bool;

/// A known format that applies to the node's type.
#[derive(Debug, Clone)]
pub(super) struct SchemaFormat {
    /// The name as written in the schema.
    pub name: String,
    check: FormatCheck,
}

impl SchemaFormat {
    /// `json_type` is `None` if the value can have several types.
    pub fn parse(name: &str, json_type: Option<JsonType>) -> Option<SchemaFormat> {
        let stripped = name.replace('-', "");
        let check: FormatCheck = match json_type {
            None | Some(JsonType::String) => {
                STRING_FORMATS.iter().find(|(format_name, _)| *format_name == stripped)?.1
            }
            Some(JsonType::Integer) if matches!(name, "int32" | "int64") => accept_any,
            Some(JsonType::Number) if matches!(name, "float" | "double") => accept_any,
            Some(_) => return None,
        };
        Some(SchemaFormat { name: name.to_owned(), check })
    }

    pub fn accepts(&self, text: &str) -> bool {
        (self.check)(text)
    }
}

/// Keyed by name without dashes, because `date-time` and `datetime` are the same format.
const STRING_FORMATS: &[(&str, FormatCheck)] = &[
    ("bsonobjectid", |text| text.len() == 24 && is_hex(text)),
    ("byte", is_base64),
    ("cidr", is_cidr),
    ("creditcard", is_credit_card),
    ("date", is_date),
    ("datetime", is_date_time),
    ("duration", is_duration),
    ("email", is_email),
    ("hexcolor", is_hex_color),
    ("hostname", is_hostname),
    ("ipv4", is_ipv4),
    ("ipv6", |text| text.parse::<Ipv6Addr>().is_ok()),
    ("isbn", |text| is_isbn10(text) || is_isbn13(text)),
    ("isbn10", is_isbn10),
    ("isbn13", is_isbn13),
    ("k8slongname", |text| names::dns1123_subdomain(text).is_empty()),
    ("k8sshortname", |text| names::dns1123_label(text).is_empty()),
    ("mac", is_mac),
    ("password", accept_any),
    ("rgbcolor", |text| RGB_COLOR.is_match(text)),
    ("ssn", |text| text.len() == 11 && SSN.is_match(text)),
    ("uri", is_uri),
    ("uuid", |text| is_uuid(text, None)),
    ("uuid3", |text| is_uuid(text, Some('3'))),
    ("uuid4", |text| is_uuid(text, Some('4'))),
    ("uuid5", |text| is_uuid(text, Some('5'))),
];

fn accept_any(_: &str) -> bool {
    true
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_hexdigit())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit())
}

/// Padded base64 of at least one byte.
fn is_base64(text: &str) -> bool {
    let stripped = text.trim_end_matches('=');
    let is_valid_char = |it: u8| it.is_ascii_alphanumeric() || matches!(it, b'+' | b'/');
    !stripped.is_empty()
        && text.len().is_multiple_of(4)
        && text.len() - stripped.len() <= 2
        && stripped.bytes().all(is_valid_char)
}

/// Accepts leading zeros, as older Go versions did.
fn is_ipv4(text: &str) -> bool {
    let parts: Vec<&str> = text.split('.').collect();
    let is_octet = |it: &&str| is_digits(it) && it.parse::<u64>().is_ok_and(|it| it <= 255);
    let is_mapped = || text.contains('.') && text.parse::<Ipv6Addr>().is_ok();
    (parts.len() == 4 && parts.iter().all(is_octet)) || is_mapped()
}

fn is_cidr(text: &str) -> bool {
    let Some((ip, len)) = text.split_once('/') else { return false };
    let len_max = match ip.parse::<IpAddr>() {
        Ok(IpAddr::V6(_)) => 128,
        _ if is_ipv4(ip) => 32,
        _ => return false,
    };
    is_digits(len) && len.parse::<u32>().is_ok_and(|it| it <= len_max)
}

/// `01:23:45:67:89:ab`, the same with dashes, or `0123.4567.89ab`; 6, 8 or 20 bytes long.
fn is_mac(text: &str) -> bool {
    if is_hex(text) {
        return matches!(text.len(), 12 | 16 | 40);
    }
    let (separator, digits) = match text.as_bytes().get(2) {
        Some(b':') => (':', 2),
        Some(b'-') => ('-', 2),
        _ => ('.', 4),
    };
    let parts: Vec<&str> = text.split(separator).collect();
    let n_bytes = parts.len() * digits / 2;
    matches!(n_bytes, 6 | 8 | 20) && parts.iter().all(|it| it.len() == digits && is_hex(it))
}

/// Each dash is optional.
fn is_uuid(text: &str, version: Option<char>) -> bool {
    let mut rest = text;
    for (group, digits) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        if group > 0 {
            rest = rest.strip_prefix('-').unwrap_or(rest);
        }
        let Some((part, after)) = rest.split_at_checked(digits) else { return false };
        let has_variant = part.starts_with(['8', '9', 'a', 'b', 'A', 'B']);
        let matches_version = match (group, version) {
            (2, Some(version)) => part.starts_with(version),
            (3, Some('4' | '5')) => has_variant,
            _ => true,
        };
        if !matches_version || !is_hex(part) {
            return false;
        }
        rest = after;
    }
    rest.is_empty()
}

fn is_date(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    let [year, month, day] = parts[..] else { return false };
    if !(parts.iter().all(|it| is_digits(it)) && (year.len(), month.len(), day.len()) == (4, 2, 2))
    {
        return false;
    }
    match (year.parse(), month.parse(), day.parse()) {
        (Ok(year), Ok(month), Ok(day)) => jiff::civil::Date::new(year, month, day).is_ok(),
        _ => false,
    }
}

static TIME: LazyLock<Regex> = LazyLock::new(|| {
    let text =
        r"^(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:.[0-9]+)?(?:z|[+-][0-9]{2}:[0-9]{2})$";
    Regex::new(text).expect("the regex is valid")
});

fn is_date_time(text: &str) -> bool {
    let lower = text.to_lowercase();
    let mut parts = lower.split('t');
    let (day, time) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    is_date(day) && TIME.is_match(time)
}

static DURATION_COMPONENT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"([0-9]+)\s*([A-Za-zµ]+)").expect("the regex is valid"));

/// A Go duration (`1h30m`) or a Scala duration (`3 days`).
fn is_duration(text: &str) -> bool {
    const UNIT_ABBREVIATIONS: [&str; 11] =
        ["ns", "us", "µs", "ms", "s", "m", "h", "hr", "d", "w", "wk"];
    const UNIT_PREFIXES: [&str; 8] =
        ["nano", "micro", "milli", "sec", "min", "hour", "day", "week"];
    let mut has_unit = false;
    for captures in DURATION_COMPONENT.captures_iter(text) {
        if captures[1].parse::<i64>().is_err() {
            return false;
        }
        let unit = captures[2].to_lowercase();
        has_unit |= UNIT_ABBREVIATIONS.contains(&unit.as_str())
            || UNIT_PREFIXES.iter().any(|it| unit.starts_with(it));
    }
    has_unit || matches!(text, "0" | "+0" | "-0")
}

/// `a@b.c`, optionally with a display name: `Anna <a@b.c>`.
fn is_email(text: &str) -> bool {
    let address = match text.trim().strip_suffix('>') {
        Some(with_display_name) => {
            with_display_name.rsplit_once('<').map_or("", |(_, address)| address)
        }
        None => text.trim(),
    };
    let is_atom = |it: &str| {
        let is_valid_char = |it: char| {
            it.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(it) || !it.is_ascii()
        };
        !it.is_empty() && it.chars().all(is_valid_char)
    };
    let is_quoted = |it: &str| it.len() > 2 && it.starts_with('"') && it.ends_with('"');
    let is_literal = |it: &str| it.len() > 2 && it.starts_with('[') && it.ends_with(']');
    let Some((local, domain)) = address.rsplit_once('@') else { return false };
    (local.split('.').all(is_atom) || is_quoted(local))
        && (domain.split('.').all(is_atom) || is_literal(domain))
}

/// Accepts a single label whose only dash, if any, is its second character, or several labels with an alphabetic
/// top-level domain.
fn is_hostname(text: &str) -> bool {
    let is_symbol = |it: char| "$+<=>^`|~".contains(it);
    let is_non_ascii = |it: char| !it.is_ascii() && !it.is_numeric() && !it.is_whitespace();
    let is_label_char = |it: char| it.is_ascii_alphanumeric() || is_symbol(it) || is_non_ascii(it);
    let is_label = |it: &str| {
        it.starts_with(is_label_char)
            && it.ends_with(is_label_char)
            && it.chars().all(|it| is_label_char(it) || it == '-')
    };
    if text.len() > 255 || text.split('.').any(|it| it.len() > 63) {
        return false;
    }
    match text.rsplit_once('.') {
        None => {
            let mut chars = text.chars();
            let has_valid_start = chars.next().is_some_and(is_label_char);
            let rest = chars.as_str();
            has_valid_start && rest.strip_prefix('-').unwrap_or(rest).chars().all(is_label_char)
        }
        Some((subdomains, tld)) => {
            tld.chars().count() >= 2
                && tld.chars().all(char::is_alphabetic)
                && subdomains.split('.').all(is_label)
        }
    }
}

/// An absolute URI or an absolute path.
fn is_uri(text: &str) -> bool {
    if text.chars().any(|it| it.is_ascii_control()) {
        return false;
    }
    let is_scheme = |it: &str| {
        it.starts_with(|it: char| it.is_ascii_alphabetic())
            && it.chars().all(|it| it.is_ascii_alphanumeric() || "+-.".contains(it))
    };
    let (rest, has_scheme) = match text.split_once(':') {
        Some((scheme, rest)) if is_scheme(scheme) => (rest, true),
        _ => (text, false),
    };
    let rest = rest.split('?').next().unwrap_or_default();
    let Some(authority) = rest.strip_prefix("//").filter(|_| has_scheme) else {
        return (has_scheme || rest.starts_with('/') || text == "*") && has_valid_escapes(rest);
    };
    let (authority, path) = authority.split_at(authority.find('/').unwrap_or(authority.len()));
    let host = authority.rsplit('@').next().unwrap_or_default();
    let port = host.rsplit(']').next().unwrap_or_default().split_once(':').map_or("", |it| it.1);
    let is_host_char =
        |it: char| !it.is_ascii() || it.is_ascii_graphic() && !r"\^{}|`#".contains(it);
    host.chars().all(is_host_char)
        && port.bytes().all(|it| it.is_ascii_digit())
        && has_valid_escapes(host)
        && has_valid_escapes(path)
}

/// Whether every `%` is followed by two hex digits.
fn has_valid_escapes(text: &str) -> bool {
    let starts_with_hex_pair =
        |it: &str| it.as_bytes().get(..2).is_some_and(|it| it.iter().all(u8::is_ascii_hexdigit));
    text.split('%').skip(1).all(starts_with_hex_pair)
}

fn is_hex_color(text: &str) -> bool {
    let digits = text.strip_prefix('#').unwrap_or(text);
    matches!(digits.len(), 3 | 6) && is_hex(digits)
}

static RGB_COLOR: LazyLock<Regex> = LazyLock::new(|| {
    let part = r"\s*(?:0|[1-9][0-9]?|1[0-9]{2}|2[0-4][0-9]|25[0-5])\s*";
    Regex::new(&format!(r"^rgb\({part},{part},{part}\)$")).expect("the regex is valid")
});

static SSN: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new("^[0-9]{3}[- ]?[0-9]{2}[- ]?[0-9]{4}$").expect("the regex is valid")
});

static CREDIT_CARD: LazyLock<Regex> = LazyLock::new(|| {
    let issuers = [
        "4[0-9]{12}(?:[0-9]{3})?",
        "5[1-5][0-9]{14}",
        "6(?:011|5[0-9]{2})[0-9]{12}",
        "3[47][0-9]{13}",
        "3(?:0[0-5]|[68][0-9])[0-9]{11}",
        "(?:2131|1800|35[0-9]{3})[0-9]{11}",
    ];
    Regex::new(&format!("^(?:{})$", issuers.join("|"))).expect("the regex is valid")
});

/// Ignores non-digits and verifies the Luhn checksum.
fn is_credit_card(text: &str) -> bool {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let sum: u32 = digits
        .bytes()
        .rev()
        .enumerate()
        .map(|(index, digit)| match u32::from(digit - b'0') {
            digit if index.is_multiple_of(2) => digit,
            digit if digit > 4 => digit * 2 - 9,
            digit => digit * 2,
        })
        .sum();
    CREDIT_CARD.is_match(&digits) && sum.is_multiple_of(10)
}

fn without_dashes(text: &str) -> String {
    text.chars().filter(|it| !it.is_ascii_whitespace() && *it != '-').collect()
}

fn is_isbn10(text: &str) -> bool {
    let stripped = without_dashes(text);
    let Some((digits, last)) = stripped.split_at_checked(9) else { return false };
    let last = match last {
        "X" => 10,
        it if it.len() == 1 && is_digits(it) => u32::from(it.as_bytes()[0] - b'0'),
        _ => return false,
    };
    let weighted = |(index, digit): (u32, u8)| index * u32::from(digit - b'0');
    let sum = || (1..).zip(digits.bytes()).map(weighted).sum::<u32>() + 10 * last;
    is_digits(digits) && sum().is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let stripped = without_dashes(text);
    let weighted = |(index, digit): (usize, u8)| u32::from(digit - b'0') * [1, 3][index % 2];
    stripped.len() == 13
        && is_digits(&stripped)
        && stripped.bytes().enumerate().map(weighted).sum::<u32>().is_multiple_of(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_match_kubernetes() {
        let cases: &[(&str, &[&str], &[&str])] = &[
            ("date", &["2024-02-29"], &["2023-02-29", "2024-2-9", "2024-13-01", ""]),
            (
                "date-time",
                &["2024-01-02T03:04:05Z", "2024-01-02t03:04:05.123+01:00"],
                &["2024-01-02", "2024-01-02T24:00:00Z", "2024-01-02T03:04:05", "t"],
            ),
            ("duration", &["1h30m", "0", "22 ns", "3 days", "1.5s"], &["1", "x", "5 moons", "-"]),
            (
                "ipv4",
                &["10.0.0.1", "010.0.0.1", "::ffff:1.2.3.4"],
                &["10.0.0", "10.0.0.256", "::1"],
            ),
            ("ipv6", &["::1", "fd00::1"], &["10.0.0.1", "::1%eth0", "x"]),
            ("cidr", &["10.0.0.0/8", "fd00::/64"], &["10.0.0.0", "10.0.0.0/33", "10.0.0.0/-1"]),
            ("mac", &["01:23:45:67:89:ab", "0123.4567.89ab"], &["01:23:45", "01-23:45:67:89:ab"]),
            (
                "uuid",
                &["123e4567-e89b-12d3-a456-426614174000", "123E4567e89b12d3a456426614174000"],
                &["123e4567", "123e4567-e89b-12d3-a456-42661417400g"],
            ),
            (
                "uuid4",
                &["123e4567-e89b-42d3-a456-426614174000"],
                &["123e4567-e89b-12d3-a456-426614174000", "123e4567-e89b-42d3-c456-426614174000"],
            ),
            (
                "uri",
                &["https://example.com:80/a?b", "/path", "mailto:a@b", "http://[::1]:80/"],
                &["", "example", "http://a b/", "http://a:port/", "/%zz"],
            ),
            ("email", &["a.b@example.com", "Anna <a@b>"], &["a", "a@", "@b", "a b@c", "a..b@c"]),
            (
                "hostname",
                &["localhost", "a-b", "www.my-site.example", "888.com"],
                &["my-host-name", "-a", "a.b.c1", "a..com", ""],
            ),
            ("byte", &["YQ==", "YWJj"], &["", "YQ=", "Y===", "a b="]),
            ("hexcolor", &["#fff", "00ff00"], &["#ffff", "#ggg"]),
            ("rgbcolor", &["rgb(0, 128,255)"], &["rgb(0,0,256)", "rgb(1,2)"]),
            ("ssn", &["111-22-3333"], &["111223333", "x"]),
            ("creditcard", &["4111 1111 1111 1111"], &["4111 1111 1111 1112", "1"]),
            ("isbn", &["0321751043", "978-0321751041"], &["0321751044", "978-0321751042", "é"]),
            ("k8s-short-name", &["a-b"], &["a.b", "A"]),
            ("k8s-long-name", &["a.b"], &["a_b"]),
            ("password", &["", "x"], &[]),
        ];
        for (name, good, bad) in cases {
            let format = SchemaFormat::parse(name, Some(JsonType::String)).expect("a known format");
            for text in *good {
                assert!(format.accepts(text), "{name}: {text:?}");
            }
            for text in *bad {
                assert!(!format.accepts(text), "{name}: {text:?}");
            }
        }
    }

    #[test]
    fn formats_apply_only_to_their_type() {
        let is_known = |name, json_type| SchemaFormat::parse(name, json_type).is_some();
        assert!(is_known("int32", Some(JsonType::Integer)));
        assert!(is_known("double", Some(JsonType::Number)));
        assert!(is_known("ipv4", None));
        assert!(!is_known("int32", Some(JsonType::String)));
        assert!(!is_known("ipv4", Some(JsonType::Integer)));
        assert!(!is_known("colour", None));
        assert!(!is_known("", None));
    }
}
