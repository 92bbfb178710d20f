//! Runs the manual's drill and its runbook for a lost cluster on three hosts.
//!
//! Only `$S3` and the placeholders in capitals are replaced. The harness adds each host's name, address and directories.

use std::collections::BTreeMap;
use std::process::Command;

use kactor_tests::harness::terminal::Terminal;
use kactor_tests::harness::{process, wait_until};
use kactor_tests::tidy;

use super::site::{SERVER_ADDRESS, Site, words};
use crate::backup::s3_server::{ACCESS_KEY, BUCKET, S3Server, SECRET_KEY};
use crate::backup::stdout_of;

const APPS: [(&str, &str); 3] = [("a", "host-1"), ("b", "host-2"), ("c", "host-3")];

type Placeholders = BTreeMap<&'static str, String>;

/// Returns the prompt and kactor's arguments for each line in the code blocks of a section.
fn read_commands(heading: &str) -> Vec<(String, String)> {
    let page = std::fs::read_to_string(tidy::root().join("docs/volume-backup.md")).unwrap();
    let section = page.split("\n## ").find(|it| it.starts_with(heading)).expect(heading);
    let lines = section.split("```").skip(1).step_by(2).flat_map(|it| it.trim().lines().skip(1));
    let commands = lines.map(|it| it.trim().split_once(" kactor ").expect(it));
    commands.map(|(prompt, args)| (prompt.to_owned(), args.to_owned())).collect()
}

fn fill_in(line: &str, values: &Placeholders) -> String {
    let filled = line.split_whitespace().map(|it| values.get(it).map_or(it, String::as_str));
    Vec::from_iter(filled).join(" ")
}

fn command_on(site: &Site, index: usize, line: &str) -> Command {
    let mut command = site.hosts.all()[index].command(&words(line));
    command.current_dir(site.dir()).env("NO_PROXY", SERVER_ADDRESS).env_remove("AWS_PROFILE");
    command
}

/// Runs one command, and notes what a reader would copy from its output.
fn run_step(site: &mut Site, index: usize, line: &str, values: &mut Placeholders) {
    if let Some(flags) = line.strip_prefix("up ") {
        return site.up(index, flags);
    }
    let mut command = command_on(site, index, line);
    command.arg("--data-dir").arg(site.hosts.all()[index].data_dir());
    if line.starts_with("snapshot restore") || line.starts_with("leave") {
        let mut terminal = Terminal::start(&mut command, 24, 200);
        terminal.wait_for("continue?");
        terminal.type_in("y\n");
        assert_eq!(terminal.wait(), 0, "{line}");
        return;
    }
    // A request can fail while the voters change.
    let output = wait_until(line, || {
        let output = process::run(&mut command, "");
        if output.is_ok() { Ok(output.stdout) } else { Err(output.combined()) }
    });
    for pair in words(&output).windows(2) {
        let (name, value) = match pair[0] {
            "--join" => ("ADDRESS", pair[1]),
            "--token" => ("TOKEN", pair[1]),
            file if file.starts_with("kactor-host-1-") => ("SNAPSHOT", file),
            _ => continue,
        };
        values.insert(name, value.to_owned());
    }
}

/// Only the first host has flags. Each volume has one backup from before the snapshot, and one from after it.
fn run_and_lose_cluster(site: &mut Site, s3: &str) {
    let recipient = site.shell("age-keygen -o key.txt; age-keygen -y key.txt");
    let flags = format!("{s3} {} --snapshot-age-recipient {recipient}", site.flags[1]);
    site.up(0, &flags);
    for index in [1, 2] {
        let flags = site.hosts.join_args("any").join(" ");
        site.up(index, &flags);
    }
    site.hosts.wait_voters(3);
    for (name, host) in APPS {
        site.create_app(name, host, name);
    }
    site.kubectl().ok(&["label", "pvc", "--all", "kactor.dev/backup=true"]);
    site.ok("volume backup a b c");
    site.ok("snapshot save");
    for (name, _) in APPS {
        site.append(name, "tuesday");
    }
    site.ok("volume backup a b c");
    (0..3).for_each(|it| site.wipe(it));
    site.shell("rm key");
}

#[test]
fn drill_and_rebuild_work_as_the_manual_has_them() {
    let Some(mut site) = Site::new(3, &["weed", "age-keygen", "curl"]) else { return };
    let mut server = S3Server::new_stopped().with_address(SERVER_ADDRESS.parse().unwrap());
    server.start();
    let credentials = site.dir().join("s3");
    let profile =
        format!("[default]\naws_access_key_id={ACCESS_KEY}\naws_secret_access_key={SECRET_KEY}\n");
    std::fs::write(&credentials, profile).unwrap();
    let s3 = format!(
        "--s3 --s3-insecure --s3-endpoint {} --s3-bucket {BUCKET} --s3-credentials-file {}",
        server.http_endpoint(),
        credentials.display()
    );
    run_and_lose_cluster(&mut site, &s3);

    let mut values = Placeholders::from([("$S3", s3)]);
    let mut drill = command_on(&site, 2, &fill_in(&read_commands("Test a rebuild")[0].1, &values));
    // With the name, time and checksum of each object.
    let list_bucket = || String::from_utf8(server.curl("GET", "").unwrap()).unwrap();
    let before = list_bucket();
    let report = stdout_of(process::run(&mut drill, ""));
    assert!(report.contains("0 of 3 volumes would be lost"), "{report}");
    assert_eq!(list_bucket(), before);

    for (prompt, line) in read_commands("Rebuild a lost cluster") {
        println!("{prompt} kactor {line}");
        let index = APPS.iter().position(|it| prompt.strip_suffix('#') == Some(it.1)).unwrap();
        let line = fill_in(&line, &values);
        run_step(&mut site, index, &line, &mut values);
    }
    site.hosts.wait_voters(3);
    for (name, host) in APPS {
        site.assert_rows(name, &format!("{name} tuesday"));
        assert_eq!(site.kubectl().field(&format!("pod/{name}-0"), ".spec.nodeName"), host);
    }
    site.wait_no_volume_problem();
    let saved = stdout_of(site.hosts.all()[1].kactor(&["snapshot", "save"]));
    assert!(saved.contains("(encrypted)") && saved.contains("uploaded and verified"), "{saved}");

    for pack in
        list_bucket().split(['<', '>']).filter(|it| it.starts_with("volumes/default/b/data/"))
    {
        server.curl("DELETE", &format!("/{pack}")).unwrap();
    }
    let damaged = process::run(&mut drill, "");
    let is_reported = damaged.stdout.contains("1 of 3 volumes would be lost");
    assert!(damaged.code == 1 && is_reported, "{}", damaged.combined());
}
