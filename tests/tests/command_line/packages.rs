//! The Debian package, the RPM and the tarball: what they install, what they start, and what remains after removal.
//!
//! dpkg and rpm run in a chroot directory. There, `kactor` and `systemctl` are scripts that record their calls. While
//! the file `/start-error` exists, the fake kactor exits immediately after starting.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::{busybox, skip};

use super::{install_executable, is_root};

/// A fake kactor for the packaging scripts. It contains glibc version strings, as a real binary does.
pub(super) const FAKE_KACTOR: &str = r#"#!/bin/sh
# GLIBC_2.2.5 GLIBC_2.4 GLIBC_2.34
case $1 in
  version) echo "kactor 0.1.0" ;;
  completion) echo "complete kactor" ;;
  *) echo "kactor $*" >>/calls ;;
esac
"#;
const SYSTEMCTL: &str = r#"#!/bin/sh
case $1 in
  start | try-restart) echo "systemctl $*" >>/calls; [ ! -e /start-error ] ;;
  show) echo 7 ;;
  *) echo "systemctl $*" >>/calls ;;
esac
"#;
const JOURNALCTL: &str = "#!/bin/sh\ncase $* in *_ID=7) cat /start-error ;; esac\n";
/// While the file `/no-quorum` exists, every command times out.
const TIMEOUT: &str = "#!/bin/sh\n[ ! -e /no-quorum ] || exit 124\nshift\nexec \"$@\"\n";

pub(super) fn write_script(path: &Path, text: &str) {
    let source = tempfile::NamedTempFile::new().unwrap();
    fs::write(source.path(), text).unwrap();
    install_executable(source.path(), path);
}

/// Runs the command, asserts success and returns stderr.
#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{command:?}: {stderr}");
    stderr
}

/// Builds the package and the tarball.
fn build(dir: &Path) -> (PathBuf, PathBuf) {
    let binary = dir.join("program");
    write_script(&binary, FAKE_KACTOR);
    let release = build_release(&binary, dir);
    (artifact(&release, ".deb"), artifact(&release, ".tar.gz"))
}

/// The command that packages `binary` into `dir/package`.
pub(super) fn build_command(binary: &Path, dir: &Path) -> Command {
    let build = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/packaging/build");
    let mut command = Command::new(build);
    command.arg("--program").arg(binary).env("CARGO_TARGET_DIR", dir);
    command
}

/// Packages `binary` and returns the directory of the release.
pub(super) fn build_release(binary: &Path, dir: &Path) -> PathBuf {
    run(build_command(binary, dir).arg("--no-advisories"));
    dir.join("package")
}

#[track_caller]
pub(super) fn artifact(release: &Path, suffix: &str) -> PathBuf {
    let mut paths = fs::read_dir(release).unwrap().map(|it| it.unwrap().path());
    let found = paths.find(|it| it.to_str().unwrap().ends_with(suffix));
    found.unwrap_or_else(|| panic!("the release has no {suffix} file"))
}

/// A fake root file system. As on Debian, `/lib` is a symlink to `/usr/lib`.
struct FakeRoot(PathBuf);

impl FakeRoot {
    fn new(path: PathBuf) -> Self {
        for name in ["bin", "lib"] {
            fs::create_dir_all(path.join("usr").join(name)).unwrap();
            symlink(format!("usr/{name}"), path.join(name)).unwrap();
        }
        let root = Self(path);
        for dir in ["run/systemd/system", "etc", "var/lib/dpkg/info", "var/lib/dpkg/updates"] {
            fs::create_dir_all(root.path(dir)).unwrap();
        }
        root.create_files(&["dev/null", "proc/self/mountinfo", "var/lib/dpkg/status"]);
        install_executable(Path::new(busybox::BINARY), &root.path("bin/busybox"));
        for name in ["sh", "rm", "rmdir", "cat", "mv", "ls", "readlink", "sed", "tail"] {
            symlink("busybox", root.path("bin").join(name)).unwrap();
        }
        write_script(&root.path("bin/systemctl"), SYSTEMCTL);
        write_script(&root.path("bin/journalctl"), JOURNALCTL);
        write_script(&root.path("bin/timeout"), TIMEOUT);
        root
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.0.join(relative)
    }

    fn create_files(&self, paths: &[&str]) {
        for path in paths.iter().map(|it| self.path(it)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
    }

    /// Runs dpkg and returns the recorded calls.
    #[track_caller]
    fn dpkg(&self, args: &[&str]) -> Vec<String> {
        self.record_calls(|| self.dpkg_stderr(args))
    }

    /// Like `dpkg`.
    #[track_caller]
    fn rpm(&self, args: &[&str]) -> Vec<String> {
        let mut rpm = Command::new("rpm");
        rpm.arg("--root").arg(&self.0).args(["--dbpath", "/var/lib/rpm", "--nodeps"]).args(args);
        self.record_calls(|| run(&mut rpm))
    }

    fn record_calls(&self, run: impl FnOnce() -> String) -> Vec<String> {
        let _ = fs::remove_file(self.path("calls"));
        run();
        let calls = fs::read_to_string(self.path("calls")).unwrap_or_default();
        calls.lines().filter(|it| *it != "systemctl daemon-reload").map(str::to_owned).collect()
    }

    #[track_caller]
    fn dpkg_stderr(&self, args: &[&str]) -> String {
        let root = format!("--root={}", self.0.display());
        run(Command::new("dpkg").args([&root, "--force-depends"]).args(args))
    }
}

#[test]
fn package_installs_upgrades_and_removes_but_keeps_data() {
    if !is_root() || !busybox::is_available() {
        return skip::skip("dpkg needs root and the package busybox-static");
    }
    let temp = tempfile::tempdir().unwrap();
    let (package, _) = build(temp.path());
    let package = package.to_str().unwrap();
    let root = FakeRoot::new(temp.path().join("root"));
    let start_calls = ["systemctl enable --quiet kactor.service", "systemctl start kactor.service"];
    assert_eq!(root.dpkg(&["-i", package]), start_calls);
    assert!(root.path("usr/lib/systemd/system/kactor.service").exists());

    let flags = "KACTOR_UP_FLAGS=\"--runtime docker\"\n";
    fs::write(root.path("etc/default/kactor"), flags).unwrap();
    assert_eq!(root.dpkg(&["-i", package]), ["systemctl try-restart kactor.service"]);

    fs::create_dir_all(root.path("var/lib/kactor")).unwrap();
    fs::write(root.path("var/lib/kactor/kactor.lock"), "").unwrap();
    let removal_calls = |data: &str| {
        let purge = format!("kactor down --purge --keep-data --data-dir {data}");
        ["systemctl disable --quiet --now kactor.service".to_owned(), purge]
    };
    assert_eq!(root.dpkg(&["-r", "kactor"]), removal_calls("/var/lib/kactor"));
    assert!(!root.path("usr/bin/kactor").exists());
    assert!(root.path("var/lib/kactor/kactor.lock").exists());

    assert_eq!(root.dpkg(&["-i", package]), start_calls, "a later install reuses the data");
    assert_eq!(fs::read_to_string(root.path("etc/default/kactor")).unwrap(), flags);
    root.dpkg(&["-P", "kactor"]);
    for path in ["var/lib/kactor", "etc/default/kactor", "usr/bin/kactor", "usr/share/doc/kactor"] {
        assert!(!root.path(path).exists(), "{path} was not removed");
    }
}

#[test]
fn rpm_is_reproducible_and_behaves_like_the_debian_package() {
    if !is_root() || !busybox::is_available() {
        return skip::skip("rpm needs root and the package busybox-static");
    }
    let temp = tempfile::tempdir().unwrap();
    let build = |name: &str, version: &str| {
        let (dir, binary) = (temp.path().join(name), temp.path().join("program"));
        write_script(&binary, &FAKE_KACTOR.replace("0.1.0", version));
        artifact(&build_release(&binary, &dir), ".rpm").to_str().unwrap().to_owned()
    };
    let (old, new, again) = (build("a", "0.2.0-rc1"), build("b", "0.2.0"), build("c", "0.2.0"));
    assert!(fs::read(&new).unwrap() == fs::read(again).unwrap(), "two builds differ");
    let sums = fs::read_to_string(temp.path().join("b/package/SHA256SUMS")).unwrap();
    assert!(sums.contains(".rpm\n"), "{sums}");
    let requires = Command::new("rpm").args(["-qp", "--requires", &new]).output().unwrap().stdout;
    let requires = String::from_utf8(requires).unwrap();
    let mut requires: Vec<&str> =
        requires.lines().filter(|it| !it.starts_with("rpmlib(")).collect();
    requires.dedup();
    let on_rhel_9 =
        ["/bin/sh", "coreutils", "glibc >= 2.34", "grep", "libgcc_s.so.1()(64bit)", "sed"];
    assert_eq!(requires, on_rhel_9);

    let root = FakeRoot::new(temp.path().join("root"));
    let start_calls = ["systemctl enable --quiet kactor.service", "systemctl start kactor.service"];
    assert_eq!(root.rpm(&["-U", &old]), start_calls);
    let flags = "KACTOR_UP_FLAGS=\"--data-dir /srv/k\"\n";
    fs::write(root.path("etc/default/kactor"), flags).unwrap();
    fs::create_dir_all(root.path("srv/k")).unwrap();
    fs::write(root.path("srv/k/kactor.lock"), "").unwrap();
    assert_eq!(root.rpm(&["-U", &new]), ["systemctl try-restart kactor.service"]);
    let mut script = Command::new("sh");
    script.arg(temp.path().join("b/package/install.sh")).arg("--root").arg(&root.0);
    assert!(
        String::from_utf8_lossy(&script.output().unwrap().stderr).contains("the RPM is installed")
    );

    let removal_calls = [
        "systemctl disable --quiet --now kactor.service",
        "kactor down --purge --keep-data --data-dir /srv/k",
    ];
    assert_eq!(root.rpm(&["-e", "kactor"]), removal_calls);
    assert!(!root.path("usr/bin/kactor").exists() && root.path("srv/k/kactor.lock").exists());
    fs::create_dir_all(root.path("var/lib/rancher/k3s/agent")).unwrap();
    assert_eq!(root.rpm(&["-U", &new]), [""; 0], "the service stays off beside k3s");
    assert_eq!(fs::read_to_string(root.path("etc/default/kactor")).unwrap(), flags);
}

/// Returns a fake root with the package installed, or `None` if the test must be skipped.
fn installed(dir: &Path) -> Option<(FakeRoot, String)> {
    if !is_root() || !busybox::is_available() {
        skip::skip("dpkg needs root and the package busybox-static");
        return None;
    }
    let (package, _) = build(dir);
    let root = FakeRoot::new(dir.join("root"));
    let package = package.to_str().unwrap().to_owned();
    root.dpkg(&["-i", &package]);
    Some((root, package))
}

#[test]
fn package_leaves_the_service_off_beside_another_kubernetes() {
    let temp = tempfile::tempdir().unwrap();
    let Some((root, package)) = installed(temp.path()) else { return };
    for other in ["var/lib/rancher/k3s/agent", "var/lib/kubelet/pki"] {
        root.dpkg(&["-P", "kactor"]);
        fs::create_dir_all(root.path(other)).unwrap();
        assert_eq!(root.dpkg(&["-i", &package]), [""; 0], "{other}");
        assert_eq!(root.dpkg(&["-i", &package]), ["systemctl try-restart kactor.service"]);
        fs::remove_dir(root.path(other)).unwrap();
    }
    // A machine that has been moved keeps k3s' files.
    root.dpkg(&["-r", "kactor"]);
    for dir in ["var/lib/rancher/k3s/server", "var/lib/kactor/store"] {
        fs::create_dir_all(root.path(dir)).unwrap();
    }
    assert!(root.dpkg(&["-i", &package]).iter().any(|it| it == "systemctl start kactor.service"));
}

#[test]
fn install_reports_why_kactor_failed_to_start() {
    let temp = tempfile::tempdir().unwrap();
    let Some((root, package)) = installed(temp.path()) else { return };
    fs::write(root.path("start-error"), "kactor: no cgroups here\n").unwrap();
    let stderr = root.dpkg_stderr(&["-i", &package]);
    assert!(stderr.contains("kactor: no cgroups here\nkactor does not start"), "{stderr}");
    fs::write(root.path("no-quorum"), "").unwrap();
    let stderr = root.dpkg_stderr(&["-i", &package]);
    assert!(stderr.contains("kactor is still starting"), "{stderr}");
    // After the user fixes the flags, systemd must not refuse the start because of the earlier failures.
    let unit = fs::read_to_string(root.path("usr/lib/systemd/system/kactor.service")).unwrap();
    assert!(unit.contains("\nStartLimitIntervalSec=0\n"), "{unit}");
    // A host that `kactor down` stops while it is still starting must stay down, so that it can be recovered.
    assert!(unit.contains("\nRestartPreventExitStatus=0 SIGTERM\n"), "{unit}");
}

#[test]
fn removal_purges_pods_of_custom_data_directory() {
    let temp = tempfile::tempdir().unwrap();
    let Some((root, package)) = installed(temp.path()) else { return };
    fs::create_dir_all(root.path("srv/k")).unwrap();
    fs::write(root.path("srv/k/kactor.lock"), "").unwrap();
    for flags in ["\"--runtime docker --data-dir /srv/k\"", "--data-dir=/srv/k --runtime docker"] {
        fs::write(root.path("etc/default/kactor"), format!("KACTOR_UP_FLAGS={flags}\n")).unwrap();
        let calls = root.dpkg(&["-r", "kactor"]);
        let purge = "kactor down --purge --keep-data --data-dir /srv/k";
        assert!(calls.iter().any(|it| it == purge), "{flags}: {calls:?}");
        root.dpkg(&["-i", &package]);
    }
}

#[test]
fn removal_purges_pods_of_the_directory_that_the_service_has_locked() {
    let temp = tempfile::tempdir().unwrap();
    let Some((root, _)) = installed(temp.path()) else { return };
    root.create_files(&["srv/my data/kactor.lock", "proc/7/fd/0"]);
    symlink("/srv/my data/kactor.lock", root.path("proc/7/fd/9")).unwrap();
    let calls = [
        "kactor config data-dir --data-dir /srv/my data",
        "systemctl disable --quiet --now kactor.service",
        "kactor down --purge --keep-data --data-dir /srv/my data",
    ];
    assert_eq!(root.dpkg(&["-r", "kactor"]), calls);
}

#[test]
fn purge_keeps_a_directory_that_kactor_has_not_used() {
    let temp = tempfile::tempdir().unwrap();
    let Some((root, _)) = installed(temp.path()) else { return };
    root.create_files(&["var/lib/kactor/images/1.jpg"]);
    let stderr = root.dpkg_stderr(&["-P", "kactor"]);
    assert!(root.path("var/lib/kactor/images/1.jpg").exists());
    assert!(stderr.contains("kept /var/lib/kactor"), "{stderr}");
}

#[test]
fn purge_keeps_other_files_and_mounted_disks() {
    let temp = tempfile::tempdir().unwrap();
    let Some((root, _)) = installed(temp.path()) else { return };
    let kept = ["srv/a disk/notes", "srv/a disk/kubelet/volumes/v/f", "srv/a disk/kactor.lock"];
    root.create_files(&kept);
    root.create_files(&["srv/a disk/pki/ca.key"]);
    symlink("../../srv/a disk", root.path("var/lib/kactor")).unwrap();
    let mounts = "30 1 8:1 / /srv/a\\040disk rw - ext4 /dev/sda1 rw\n\
                  31 30 8:2 / /srv/a\\040disk/kubelet/volumes/v rw - ext4 /dev/sda2 rw\n";
    fs::write(root.path("proc/self/mountinfo"), mounts).unwrap();
    let stderr = root.dpkg_stderr(&["-P", "kactor"]);
    for path in kept {
        assert!(root.path(path).exists(), "{path} was removed");
    }
    assert!(!root.path("srv/a disk/pki").exists());
    assert!(stderr.contains("kept /var/lib/kactor/kubelet"), "{stderr}");
}

#[test]
fn purge_empties_symlinked_data_directory() {
    let temp = tempfile::tempdir().unwrap();
    let Some((root, _)) = installed(temp.path()) else { return };
    root.create_files(&[
        "srv/disk/kactor.lock",
        "srv/disk/store/.hidden",
        "srv/disk/hosts.new",
        "srv/disk/admin.kubeconfig.kactor-12",
        "srv/disk/before-restore-20270101T120000Z/pki/ca.key",
    ]);
    symlink("../../srv/disk", root.path("var/lib/kactor")).unwrap();
    root.dpkg(&["-P", "kactor"]);
    assert_eq!(fs::read_dir(root.path("srv/disk")).unwrap().count(), 0);
    assert!(root.path("var/lib/kactor").is_symlink(), "the administrator's symlink is kept");
}

#[test]
fn tarball_unpacks_over_root_without_damage() {
    if !busybox::is_available() {
        return skip::skip("the fake root needs the package busybox-static");
    }
    let temp = tempfile::tempdir().unwrap();
    let (_, tarball) = build(temp.path());
    let root = FakeRoot::new(temp.path().join("root"));
    fs::create_dir_all(root.path("etc/default")).unwrap();
    fs::write(root.path("etc/default/kactor"), "mine").unwrap();
    run(Command::new("tar").arg("-xzf").arg(&tarball).arg("-C").arg(&root.0));
    assert!(root.path("lib").is_symlink(), "the dynamic loader is found through this symlink");
    assert_eq!(fs::read_to_string(root.path("etc/default/kactor")).unwrap(), "mine");
    for path in ["usr/bin/kactor", "lib/systemd/system/kactor.service"] {
        assert!(root.path(path).exists(), "{path} is missing");
    }
}
