//! The priority of API versions within a group: `v2`, then `v1`, `v1beta1`, `v1alpha1`, and finally all other names.

/// A sort key for version names. Greater is preferred, by Kubernetes' rules.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionOrder {
    stability: Stability,
    major: u32,
    minor: u32,
    /// Other names sort alphabetically, with the first one preferred.
    other: std::cmp::Reverse<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stability {
    Unknown,
    Alpha,
    Beta,
    Stable,
}

impl VersionOrder {
    pub fn of(version: &str) -> Self {
        let unknown = || Self {
            stability: Stability::Unknown,
            major: 0,
            minor: 0,
            other: std::cmp::Reverse(version.to_owned()),
        };
        let Some(rest) = version.strip_prefix('v') else { return unknown() };
        let digits = rest.find(|it: char| !it.is_ascii_digit()).unwrap_or(rest.len());
        let (major, tail) = rest.split_at(digits);
        let (stability, minor) = match tail {
            "" => (Stability::Stable, "0"),
            _ => match (tail.strip_prefix("beta"), tail.strip_prefix("alpha")) {
                (Some(minor), _) => (Stability::Beta, minor),
                (_, Some(minor)) => (Stability::Alpha, minor),
                _ => return unknown(),
            },
        };
        let number = |text: &str| match text.bytes().next() {
            Some(b'1'..=b'9') => text.parse().ok(),
            Some(b'0') if stability == Stability::Stable => text.parse().ok(),
            _ => None,
        };
        match (number(major), number(minor)) {
            (Some(major), Some(minor)) => {
                Self { stability, major, minor, other: std::cmp::Reverse(String::new()) }
            }
            _ => unknown(),
        }
    }
}

#[test]
fn versions_sort_as_documented() {
    // The example from the Kubernetes documentation on CRD versions.
    let expected = [
        "v10",
        "v2",
        "v1",
        "v11beta2",
        "v10beta3",
        "v3beta1",
        "v12alpha1",
        "v11alpha2",
        "foo1",
        "foo10",
    ];
    let mut sorted = expected;
    sorted.reverse();
    sorted.sort_by_key(|it| std::cmp::Reverse(VersionOrder::of(it)));
    assert_eq!(sorted, expected);
}
