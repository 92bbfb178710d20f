//! Resolves a container's user and groups from the image's user, the pod's security context and the image's passwd and
//! group files.
//!
//! The image's user is `user[:group]`, by number or name, as in Docker. The files are untrusted, so their size is
//! limited and symlinks cannot leave the root.

use std::path::Path;

use kactor_drivers::{ContainerUser, DriverError, Security, validation};
use kactor_images::rooted_dir::RootedDir;

pub const PASSWD_BYTES_MAX: u64 = 1 << 20;

/// The resolved IDs and home directory of a container's user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserIdentity {
    pub uid: u32,
    pub gid: u32,
    /// Sorted, without `gid`.
    pub groups: Vec<u32>,
    pub home: String,
}

impl UserIdentity {
    /// Converts to the status format. As with `id` and containerd, the groups include the primary group.
    pub fn to_container_user(&self) -> ContainerUser {
        let groups = std::iter::once(self.gid).chain(self.groups.iter().copied()).collect();
        ContainerUser { uid: self.uid, gid: self.gid, groups }
    }
}

/// Resolves the user from the passwd and group files under `root`.
pub fn resolve_user(
    root: &Path,
    image_user: &str,
    security: &Security,
) -> Result<UserIdentity, DriverError> {
    let root_dir = RootedDir::open(root)
        .map_err(|it| DriverError::io(format!("opening {}", root.display()), it))?;
    let read = |path: &str| {
        let bytes = root_dir.read(Path::new(path), PASSWD_BYTES_MAX);
        let bytes =
            bytes.map_err(|it| DriverError::io(format!("reading the image's /{path}"), it))?;
        Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
    };
    resolve(&read("etc/passwd")?, &read("etc/group")?, image_user, security)
}

fn resolve(
    passwd: &str,
    group_file: &str,
    image_user: &str,
    security: &Security,
) -> Result<UserIdentity, DriverError> {
    let (user, image_group) = match image_user.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (image_user, None),
    };
    validation::validate_run_as_non_root(security, image_user)?;
    let invalid = |reason: String| DriverError::Invalid { field: "image.config.User", reason };
    let users = || entries(passwd).filter_map(parse_user);
    let by_id = |uid: u32| users().find(|it| it.uid == uid).unwrap_or(PasswdEntry::unlisted(uid));
    let entry = match security.run_as_user {
        Some(uid) => by_id(uid),
        None if user.is_empty() => by_id(0),
        None if is_number(user) => {
            by_id(parse_id(user).ok_or_else(|| invalid(format!("invalid user ID {user}")))?)
        }
        None => users()
            .find(|it| it.name == user)
            .ok_or_else(|| invalid(format!("the image's /etc/passwd has no user {user:?}")))?,
    };
    let image_group = image_group.filter(|it| security.run_as_user.is_none() && !it.is_empty());
    let gid = match (security.run_as_group, image_group) {
        (Some(gid), _) => gid,
        (None, None) => entry.gid,
        (None, Some(name)) if is_number(name) => {
            parse_id(name).ok_or_else(|| invalid(format!("invalid group ID {name}")))?
        }
        (None, Some(name)) => find_group(group_file, name)
            .ok_or_else(|| invalid(format!("the image's /etc/group has no group {name:?}")))?,
    };
    let mut groups = security.supplemental_groups.clone();
    if !security.without_image_groups {
        groups.extend(memberships(group_file, &entry.name));
    }
    groups.sort_unstable();
    groups.dedup();
    groups.retain(|it| *it != gid);
    Ok(UserIdentity { uid: entry.uid, gid, groups, home: entry.home })
}

/// Returns the home directory of a user ID, or `/` if the file has none.
pub fn find_home(passwd: &str, uid: u32) -> String {
    let entry = entries(passwd).filter_map(parse_user).find(|it| it.uid == uid);
    entry.unwrap_or(PasswdEntry::unlisted(uid)).home
}

/// Returns the lines of a passwd or group file as runc reads them: trimmed, and without comments.
fn entries(file: &str) -> impl Iterator<Item = &str> {
    file.lines().map(str::trim).filter(|it| !it.starts_with('#'))
}

struct PasswdEntry {
    name: String,
    uid: u32,
    gid: u32,
    home: String,
}

impl PasswdEntry {
    fn unlisted(uid: u32) -> Self {
        Self { name: String::new(), uid, gid: 0, home: "/".to_owned() }
    }
}

/// Returns whether the text is a number. A number is never looked up as a name, or the image could map it to any other
/// user.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit())
}

/// Parses a UID or GID. `u32::MAX` is rejected: the kernel treats it as "keep the current ID", which is root's.
fn parse_id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|it| *it != u32::MAX)
}

fn parse_user(line: &str) -> Option<PasswdEntry> {
    let fields: Vec<&str> = line.split(':').collect();
    let [name, _, uid, gid, rest @ ..] = fields.as_slice() else {
        return None;
    };
    // A variable cannot hold a NUL.
    let home = rest.get(1).filter(|it| !it.is_empty() && !it.contains('\0'));
    Some(PasswdEntry {
        name: (*name).to_owned(),
        uid: parse_id(uid)?,
        gid: parse_id(gid)?,
        home: (*home.unwrap_or(&"/")).to_owned(),
    })
}

fn find_group(group_file: &str, name: &str) -> Option<u32> {
    entries(group_file).find_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        (fields.first() == Some(&name)).then(|| parse_id(fields.get(2)?)).flatten()
    })
}

fn memberships<'a>(group_file: &'a str, user: &'a str) -> impl Iterator<Item = u32> + 'a {
    entries(group_file).filter(|_| !user.is_empty()).filter_map(move |line| {
        let fields: Vec<&str> = line.split(':').collect();
        let is_member = fields.get(3)?.split(',').any(|it| it == user);
        is_member.then(|| parse_id(fields[2])).flatten()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:100:101::/srv:/bin/sh\nbroken\n";
    const GROUP: &str = "root:x:0:\nweb:x:101:\nlogs:x:200:web,other\n";

    #[track_caller]
    fn check(
        image_user: &str,
        security: &Security,
        uid: u32,
        gid: u32,
        groups: &[u32],
        home: &str,
    ) {
        let identity = resolve(PASSWD, GROUP, image_user, security).unwrap();
        assert_eq!((identity.uid, identity.gid, identity.groups.as_slice()), (uid, gid, groups));
        assert_eq!(identity.home, home);
    }

    #[test]
    fn security_context_overrides_image_user() {
        let defaults = Security::default();
        check("", &defaults, 0, 0, &[], "/root");
        check("web", &defaults, 100, 101, &[200], "/srv");
        check("100", &defaults, 100, 101, &[200], "/srv");
        check("web:logs", &defaults, 100, 200, &[], "/srv");
        check("5000", &defaults, 5000, 0, &[], "/");
        check("5000:6000", &defaults, 5000, 6000, &[], "/");
        let explicit = Security {
            run_as_user: Some(1000),
            run_as_group: Some(3000),
            supplemental_groups: vec![4000, 3000],
            ..Security::default()
        };
        check("web:logs", &explicit, 1000, 3000, &[4000], "/");
        let strict = Security {
            without_image_groups: true,
            supplemental_groups: vec![7],
            ..Security::default()
        };
        check("web", &strict, 100, 101, &[7], "/srv");
    }

    #[test]
    fn files_are_read_as_people_edit_them() {
        let passwd = "#app:x:7:7::/old:\r\n  app:x:7:8::/home/app\r\nshort:x:9:10\n";
        let group = "#old:x:3000:app\n new:x:4000:app \r\n";
        let identity = |user| resolve(passwd, group, user, &Security::default()).unwrap();
        let home = "/home/app".to_owned();
        assert_eq!(identity("7"), UserIdentity { uid: 7, gid: 8, groups: vec![4000], home });
        assert_eq!((identity("short").gid, find_home(passwd, 9).as_str()), (10, "/"));
    }

    #[test]
    fn rejects_unknown_names_and_root_with_run_as_non_root() {
        let defaults = Security::default();
        assert!(resolve(PASSWD, GROUP, "missing-user", &defaults).is_err());
        assert!(resolve(PASSWD, GROUP, "web:nogroup", &defaults).is_err());
        let non_root = Security { run_as_non_root: true, ..Security::default() };
        assert!(resolve(PASSWD, GROUP, "", &non_root).is_err());
        assert!(resolve(PASSWD, GROUP, "web", &non_root).is_err());
        assert!(resolve(PASSWD, GROUP, "100", &non_root).is_ok());
    }

    #[test]
    fn image_cannot_redefine_numeric_ids() {
        let passwd = "1001:x:2002:2002::/:\nmaxid:x:4294967295:1::/:\nmaxgid:x:7:4294967295::/:\n";
        let group = "3000:x:0:\nmaxid:x:4294967295:\n";
        let ids = |user: &str, run_as_user| {
            let security = Security { run_as_user, ..Security::default() };
            resolve(passwd, group, user, &security).ok().map(|it| (it.uid, it.gid))
        };
        assert_eq!(ids("", Some(1001)), Some((1001, 0)));
        assert_eq!(ids("", Some(7)), Some((7, 0)));
        assert_eq!(ids("1001:3000", None), Some((1001, 3000)));
        for user in ["4294967295", "4294967296", "-1", "maxid", "maxgid", "5:4294967295", "5:maxid"]
        {
            assert_eq!(ids(user, None), None, "{user}");
        }
    }
}
