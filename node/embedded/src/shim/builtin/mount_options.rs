//! Parses the options of an OCI mount.

use libc::{MS_NOATIME, MS_NODEV, MS_NODIRATIME, MS_NOEXEC, MS_NOSUID, MS_RDONLY};

/// The option that sets a flag, the one that clears it, and the flag.
const FLAGS: [(&str, &str, u64); 10] = [
    ("ro", "rw", MS_RDONLY),
    ("nosuid", "suid", MS_NOSUID),
    ("nodev", "dev", MS_NODEV),
    ("noexec", "exec", MS_NOEXEC),
    ("noatime", "atime", MS_NOATIME),
    ("nodiratime", "diratime", MS_NODIRATIME),
    ("relatime", "norelatime", libc::MS_RELATIME),
    ("strictatime", "nostrictatime", libc::MS_STRICTATIME),
    ("sync", "async", libc::MS_SYNCHRONOUS),
    ("mand", "nomand", libc::MS_MANDLOCK),
];
const PROPAGATIONS: [(&str, u64); 4] = [
    ("private", libc::MS_PRIVATE),
    ("slave", libc::MS_SLAVE),
    ("shared", libc::MS_SHARED),
    ("unbindable", libc::MS_UNBINDABLE),
];

/// The flags that a bind mount can add. For these, `MS_*` and `MOUNT_ATTR_*` have the same values.
pub const BIND_FLAGS: u64 = MS_RDONLY | MS_NOSUID | MS_NODEV | MS_NOEXEC;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct MountOptions {
    pub flags: u64,
    /// The flags for the submounts too, such as `rro`.
    pub recursive_flags: u64,
    /// The type, and whether it applies to the submounts too.
    pub propagation: Option<(u64, bool)>,
    /// The options of the file system.
    pub data: Vec<String>,
}

impl MountOptions {
    pub fn parse(options: &[String]) -> Self {
        let mut parsed = Self::default();
        for option in options {
            let (name, is_recursive) =
                option.strip_prefix('r').map_or((option.as_str(), false), |it| (it, true));
            if let Some((_, kind)) = PROPAGATIONS.iter().find(|it| it.0 == name) {
                parsed.propagation = Some((*kind, is_recursive));
            } else if !(update(&mut parsed.flags, option)
                || update(&mut parsed.recursive_flags, name)
                || matches!(name, "bind" | "defaults"))
            {
                parsed.data.push(option.clone());
            }
        }
        parsed
    }
}

/// Returns whether the option names a flag.
fn update(flags: &mut u64, option: &str) -> bool {
    let Some((set, _, flag)) = FLAGS.iter().find(|it| it.0 == option || it.1 == option) else {
        return false;
    };
    *flags = if *set == option { *flags | flag } else { *flags & !flag };
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separates_flags_propagation_and_data() {
        let options = ["rbind", "noexec", "ro", "exec", "rro", "rslave", "relatime", "size=1k"];
        let expected = MountOptions {
            flags: MS_RDONLY | libc::MS_RELATIME,
            recursive_flags: MS_RDONLY,
            propagation: Some((libc::MS_SLAVE, true)),
            data: vec!["size=1k".to_owned()],
        };
        assert_eq!(MountOptions::parse(&options.map(str::to_owned)), expected);
    }
}
