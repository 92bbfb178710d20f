//! Computes a container's command line and environment from the image config and the container spec.
//!
//! See "Define a Command and Arguments for a Container" in the Kubernetes docs: `command` replaces the entrypoint and
//! drops the image's cmd, while `args` alone replaces cmd.

use std::collections::BTreeMap;

use kactor_drivers::ImageConfig;

/// Returns the executable and its arguments. Empty if neither the image nor the container specifies one.
pub fn command_line(image: &ImageConfig, command: &[String], args: &[String]) -> Vec<String> {
    let (program, rest) = match (command.is_empty(), args.is_empty()) {
        (false, _) => (command, args),
        (true, false) => (image.entrypoint.as_slice(), args),
        (true, true) => (image.entrypoint.as_slice(), image.cmd.as_slice()),
    };
    program.iter().chain(rest).cloned().collect()
}

/// Returns `NAME=value` entries from the image and then the container. A later value replaces an earlier one in place.
/// PATH is always set.
pub fn environment(image: &ImageConfig, container: &[(String, String)]) -> Vec<String> {
    const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let overrides = container.iter().map(|(name, value)| format!("{name}={value}"));
    let mut lines: Vec<String> = Vec::new();
    let mut positions = BTreeMap::new();
    for line in std::iter::once(PATH.to_owned()).chain(image.env.iter().cloned()).chain(overrides) {
        let position = *positions.entry(name_of(&line).to_owned()).or_insert(lines.len());
        match lines.get_mut(position) {
            Some(slot) => *slot = line,
            None => lines.push(line),
        }
    }
    lines
}

fn name_of(line: &str) -> &str {
    line.split('=').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn command_and_args_override_image() {
        // Image entrypoint, image cmd, container command, container args, expected command line.
        let cases = [
            ("/ep-1", "foo bar", "", "", "/ep-1 foo bar"),
            ("/ep-1", "foo bar", "/ep-2", "", "/ep-2"),
            ("/ep-1", "foo bar", "", "zoo boo", "/ep-1 zoo boo"),
            ("/ep-1", "foo bar", "/ep-2", "zoo boo", "/ep-2 zoo boo"),
            ("", "sh", "", "", "sh"),
            ("", "", "", "", ""),
        ];
        for (entrypoint, cmd, command, args, expected) in cases {
            let image = ImageConfig {
                entrypoint: list(entrypoint),
                cmd: list(cmd),
                ..ImageConfig::default()
            };
            assert_eq!(command_line(&image, &list(command), &list(args)), list(expected));
        }
    }

    #[test]
    fn container_env_overrides_image_and_path_is_set() {
        let image = ImageConfig { env: list("A=1 B=2"), ..ImageConfig::default() };
        let container = [("B".to_owned(), "x=y".to_owned()), ("C".to_owned(), String::new())];
        let lines = environment(&image, &container);
        assert!(lines[0].starts_with("PATH=/usr/local/sbin"));
        assert_eq!(lines[1..], ["A=1", "B=x=y", "C="]);
        let image_with_path = ImageConfig { env: list("PATH=/only"), ..ImageConfig::default() };
        assert_eq!(environment(&image_with_path, &[]), ["PATH=/only"]);
    }

    #[test]
    fn entrypoint_of_one_empty_string_counts_as_none() {
        let json = br#"{"config":{"Entrypoint":[""],"Cmd":["sh"]},"rootfs":{}}"#;
        let config: crate::manifest::ConfigBlob = crate::manifest::parse("", json).unwrap();
        assert_eq!(command_line(&config.to_image_config(), &[], &[]), ["sh"]);
    }

    /// A search of the list for each variable would take 10^11 comparisons.
    #[test]
    fn merges_as_many_variables_as_a_config_can_hold() {
        let env = (0..450_000).map(|it| format!("{it:x}=")).collect();
        let image = ImageConfig { env, ..ImageConfig::default() };
        let lines = environment(&image, &[("0".to_owned(), "new".to_owned())]);
        assert_eq!(lines[1], "0=new");
        assert!(lines[2..] == image.env[1..]);
    }
}
