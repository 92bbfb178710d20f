//! Tiny C programs that stand in for a new or broken kactor binary. Upgrades do not accept shell scripts.
//!
//! A feature level is a version number that determines which commands a cluster may write to its Raft log. In a trial
//! run, `kactor upgrade` runs a new binary before installing it.

use std::path::Path;
use std::process::Command;

use super::process;

/// Compiles a program that reports a version and this feature level. For any other command, such as `up`, it runs the C
/// statements in `body`.
///
/// # Panics
/// If there is no C compiler, which building kactor also needs.
pub fn compile(path: &Path, feature_level_max: u32, body: &str) {
    let source = format!(
        r#"#include <stdio.h>
#include <string.h>
#include <unistd.h>
int main(int argc, char **argv) {{
    if (!strcmp(argv[1], "version")) puts("kactor 9.9.9");
    else if (!strcmp(argv[1], "upgrade-check"))
        puts("{{\"version\":\"9.9.9\",\"feature_level_max\":{feature_level_max}}}");
    else {{ {body} }}
}}"#
    );
    run_compiler(path, &[], &source);
}

/// Compiles a library for `LD_PRELOAD` that makes kactor exit at the start of an upgrade's trial run if the file
/// `switch` exists.
pub fn compile_trial_crash(path: &Path, switch: &Path) {
    let source = format!(
        r#"#include <stdlib.h>
#include <unistd.h>
__attribute__((constructor)) static void crash(void) {{
    if (getenv("KACTOR_UPGRADE_TRIAL") && !access({switch:?}, F_OK)) _exit(3);
}}"#
    );
    run_compiler(path, &["-shared", "-fPIC"], &source);
}

/// Compiles a library for `LD_PRELOAD` that misspells the nftables expression in the variable `LACKS`, so that the kernel
/// answers as one without its module.
pub fn compile_missing_expression(path: &Path) {
    let source = r#"#define _GNU_SOURCE
#include <linux/netlink.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
ssize_t send(int fd, const void *bytes, size_t len, int flags) {
    int protocol = 0;
    socklen_t size = sizeof protocol;
    getsockopt(fd, SOL_SOCKET, SO_PROTOCOL, &protocol, &size);
    const char *name = getenv("LACKS");
    if (!name || protocol != NETLINK_NETFILTER) return sendto(fd, bytes, len, flags, NULL, 0);
    char attribute[32] = {strlen(name) + 5, 0, 1, 0}, *copy = memcpy(malloc(len), bytes, len), *found;
    strcpy(attribute + 4, name);
    while ((found = memmem(copy, len, attribute, attribute[0]))) found[4] = '?';
    ssize_t result = sendto(fd, copy, len, flags, NULL, 0);
    free(copy);
    return result;
}"#;
    run_compiler(path, &["-shared", "-fPIC"], source);
}

fn run_compiler(path: &Path, flags: &[&str], source: &str) {
    let result =
        process::run(Command::new("cc").args(flags).args(["-xc", "-", "-o"]).arg(path), source);
    assert!(result.is_ok(), "{}", result.combined());
}
