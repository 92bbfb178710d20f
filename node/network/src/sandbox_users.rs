//! The user and group IDs of the sandboxed processes. The kernel's rules recognize the Ingress proxy by its user.
//!
//! Both choices are in ranges that distributions and systemd leave unused. The second is for a host that is itself a
//! container with 65,536 IDs.

pub const PROXY: [u32; 2] = [2_000_065_521, 65_521];
pub const DNS: [u32; 2] = [2_000_065_522, 65_522];

/// Returns the first ID that exists in this process's user namespace.
pub fn first_usable(ids: [u32; 2]) -> Option<u32> {
    // A kernel without user namespaces has no maps.
    let maps =
        ["uid_map", "gid_map"].map(|it| std::fs::read_to_string(format!("/proc/self/{it}")).ok());
    ids.into_iter().find(|id| maps.iter().flatten().all(|it| is_mapped(it, *id)))
}

/// Each line of a map is `FIRST FIRST_OUTSIDE COUNT`.
fn is_mapped(map: &str, id: u32) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|it| it.parse().ok()).collect();
        matches!(numbers[..], [first, _, count] if (first..first + count).contains(&u64::from(id)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_id_fits_the_user_namespace() {
        for (map, expected) in [
            ("         0          0 4294967295\n", Some(2_000_065_521)),
            ("0 1000 1\n1 100000 65536\n", Some(65_521)),
            ("0 1000 1\n", None),
        ] {
            assert_eq!(PROXY.into_iter().find(|it| is_mapped(map, *it)), expected);
        }
    }
}
