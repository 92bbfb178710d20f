//! Checks what a local cluster needs of the machine, and names the command that adds what is missing.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::geteuid;

use crate::process::find_program;
use crate::step::Step;
use crate::user_namespace;

/// Each program with its package on Debian and on Fedora. Root does not need the last one.
const PROGRAMS: [(&str, &str, &str); 4] = [
    ("pasta", "passt", "passt"),
    ("ip", "iproute2", "iproute"),
    ("nft", "nftables", "nftables"),
    ("newuidmap", "uidmap", "shadow-utils"),
];
/// Settings that keep an ordinary user from using user namespaces: the name, the blocking value and a working one.
const RESTRICTIONS: [(&str, &str, &str); 3] = [
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("user.max_user_namespaces", "0", "15000"),
];

pub fn check_requirements() -> anyhow::Result<()> {
    let is_root = geteuid().is_root();
    let needed = &PROGRAMS[..PROGRAMS.len() - usize::from(is_root)];
    let missing: Vec<_> = needed.iter().filter(|it| find_program(it.0).is_none()).collect();
    let mut problems = Vec::new();
    if !missing.is_empty() {
        let programs = Vec::from_iter(missing.iter().map(|it| it.0)).join(", ");
        let debian = Vec::from_iter(missing.iter().map(|it| it.1)).join(" ");
        let fedora = Vec::from_iter(missing.iter().map(|it| it.2)).join(" ");
        problems.push(format!(
            "{programs} not found; run `sudo apt install {debian}` or `sudo dnf install {fedora}`"
        ));
    }
    if !is_root {
        problems.extend(user_namespace::subordinate_ids().err().map(|it| it.to_string()));
    }
    if let Err(error) = std::fs::File::options().read(true).write(true).open("/dev/net/tun") {
        problems.push(format!(
            "cannot open /dev/net/tun ({error}); run `sudo modprobe tun && sudo chmod 666 /dev/net/tun`"
        ));
    }
    ensure!(problems.is_empty(), "{}", problems.join("; also, "));
    let read =
        |name: &str| std::fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/")));
    let remedy = || namespace_remedy(|name| read(name).ok().filter(|_| !is_root));
    Step::TryNamespaces.run(Path::new("/")).map_err(|it| anyhow!("{it}; {}", remedy()))
}

fn namespace_remedy(read_sysctl: impl Fn(&str) -> Option<String>) -> String {
    let blocks =
        |it: &&(&str, &str, &str)| read_sysctl(it.0).is_some_and(|text| text.trim() == it.1);
    match RESTRICTIONS.iter().find(blocks) {
        Some((name, _, value)) => format!(
            "run `sudo sysctl -w {name}={value}`, which allows user namespaces for all programs until the next boot"
        ),
        None => "if this is a container, start it with --privileged".to_owned(),
    }
}

/// Returns what to add to the error of a pasta that has failed to start.
pub(crate) fn pasta_advice() -> String {
    apparmor_advice(|it| std::fs::read_to_string(it).ok()).unwrap_or_default()
}

/// The profiles of Debian 12 and 13 allow what kactor needs, but another one may not.
fn apparmor_advice(read: impl Fn(&str) -> Option<String>) -> Option<String> {
    read("/sys/module/apparmor/parameters/enabled").filter(|it| it.trim() == "Y")?;
    let profiles = ["/etc/apparmor.d/usr.bin.pasta", "/etc/apparmor.d/usr.bin.passt"];
    let profile = profiles.into_iter().find(|it| read(it).is_some())?;
    Some(format!(
        "; if `sudo dmesg` shows that AppArmor has denied it, install a newer passt, or lift the profile with `sudo \
         aa-complain {profile}` from the package apparmor-utils"
    ))
}

/// Under Ubuntu's restriction, a user namespace can be created, but nothing in it.
pub(crate) fn try_namespaces() -> anyhow::Result<()> {
    user_namespace::become_root()?;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)
        .context("failed to create namespaces")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_apparmor_profile_of_pasta() {
        let debian_12 = apparmor_advice(|it| (!it.ends_with("pasta")).then(|| "Y\n".to_owned()));
        assert!(debian_12.unwrap().contains("aa-complain /etc/apparmor.d/usr.bin.passt`"));
        assert_eq!(apparmor_advice(|_| Some("N\n".to_owned())), None);
    }

    #[test]
    fn names_the_setting_that_restricts_user_namespaces() {
        let ubuntu = namespace_remedy(|_| Some("1\n".to_owned()));
        assert!(ubuntu.contains("-w kernel.apparmor_restrict_unprivileged_userns=0`"), "{ubuntu}");
        assert!(namespace_remedy(|_| None).contains("--privileged"));
    }
}
