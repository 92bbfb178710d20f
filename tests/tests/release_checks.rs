//! `tests/release` in a repository of its own, whose checks only say that they ran.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use kactor_tests::tidy::root;

/// Fails while the file `broken` names it.
const CHECK: &str = "#!/bin/sh\necho $0 >>target/ran\nmkdir -p target/test-logs\necho detail >target/test-logs/one\n\
                     ! grep -qs $0 target/broken\n";

struct Repository(tempfile::TempDir);

impl Repository {
    fn new() -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        repository
            .write("tests/release", &fs::read_to_string(root().join("tests/release")).unwrap());
        for path in ["tests/soak", "tests/vm/run", "target/kactor"] {
            repository.write(path, CHECK);
        }
        repository.shell("git init -q");
        repository.commit(".gitignore", "target");
        repository
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn shell(&self, script: &str) -> Output {
        let mut command = Command::new("bash");
        command.args(["-c", script]).current_dir(self.0.path()).env_remove("KACTOR_RELEASE_DIR");
        command.output().unwrap()
    }

    fn commit(&self, path: &str, text: &str) {
        self.write(path, text);
        let script =
            "git add -A && git -c user.name=t -c user.email=t@example.com commit -qm change";
        assert!(self.shell(script).status.success());
    }

    /// Returns the exit code and the checks that ran.
    fn release(&self) -> (Option<i32>, String) {
        self.write("target/ran", "");
        let output = self.shell("bash tests/release target/kactor soak vm");
        let ran = fs::read_to_string(self.0.path().join("target/ran")).unwrap();
        (output.status.code(), Vec::from_iter(ran.lines()).join(" "))
    }
}

#[test]
fn repeats_only_what_has_failed_or_is_affected() {
    let (repository, both) = (Repository::new(), "tests/soak tests/vm/run".to_owned());
    repository.write("target/broken", "tests/soak");
    assert_eq!(repository.release(), (Some(1), both.clone()));
    let kept = repository.shell("cat target/release-checks/soak-*/target/test-logs/one");
    assert_eq!(kept.stdout, b"detail\n");
    repository.write("target/broken", "");
    assert_eq!(repository.release(), (Some(0), "tests/soak".to_owned()));
    assert_eq!(repository.release(), (Some(0), String::new()));
    repository.write("target/kactor", "another build");
    assert_eq!(repository.release(), (Some(0), both.clone()));
    for (path, expected) in [
        ("README.md", ""),
        ("tests/vm/guest.sh", "tests/vm/run"),
        ("node/agent/src/lib.rs", &both),
        ("unknown", &both),
    ] {
        repository.commit(path, "changed");
        assert_eq!(repository.release(), (Some(0), expected.to_owned()), "{path}");
    }
    let summary = repository.shell("bash tests/release --plan target/kactor").stdout;
    assert!(String::from_utf8(summary).unwrap().contains("2 of 11 checks have passed"));
    repository.write("unknown", "not committed");
    assert_eq!(repository.release(), (Some(2), String::new()));
}
