//! Points the command of `kactor try` or `chaos` at the fork, and refuses a command line that points elsewhere.
//!
//! This guards against mistakes. The command can still read any file and reach any address that the user can.

use std::path::Path;
use std::process::Command;

use anyhow::bail;
use kactor_fork::CONTEXT_NAME;
use kactor_json::Value;

use crate::command_line::TRY_VARIABLE;

pub const KUBECONFIG_FILE: &str = "kubeconfig";
pub const CONFIG_FILE: &str = "config.yaml";

/// The beginnings of the variables with which kubectl, Helm, client libraries, Terraform, Ansible, Argo CD and kactor
/// find a cluster. Helm's SQL driver would record the release in the real database.
const CLUSTER_VARIABLES: [&str; 8] = [
    "KUBECONFIG",
    "KUBERNETES_",
    "KUBE_",
    "HELM_KUBE",
    "HELM_DRIVER_SQL",
    "K8S_AUTH_",
    "ARGOCD_",
    "KACTOR_",
];
const CLIENT_GO_FEATURE_PREFIX: &str = "KUBE_FEATURE_";
const CONTEXT_FLAGS: [&str; 3] = ["--context", "--kube-context", "--cluster"];
/// Go's `flag` package, which controller-runtime uses, also takes a single dash.
const SERVER_FLAGS: [&str; 8] = [
    "--kubeconfig",
    "-kubeconfig",
    "--kube-config",
    "--master",
    "-master",
    "--server",
    "--kube-apiserver",
    "--data-dir",
];
/// These run their command without this environment.
const ESCAPING_PROGRAMS: [&str; 4] = ["sudo", "doas", "su", "ssh"];
/// These take the name of another program as mere text.
const TEXT_PROGRAMS: [&str; 6] = ["echo", "printf", "grep", "jq", "yq", "tr"];
/// Their arguments are files. Any other program may be a wrapper that runs its arguments, as `timeout` does.
const FILE_PROGRAMS: [&str; 6] = ["cat", "cd", "cp", "ls", "mkdir", "kustomize"];
const KEYWORDS: [&str; 9] = ["if", "then", "elif", "else", "while", "until", "do", "!", "{"];
const SHELLS: [&str; 6] = ["sh", "bash", "dash", "ash", "ksh", "zsh"];

fn selects_cluster(variable: &str) -> bool {
    CLUSTER_VARIABLES.iter().any(|it| variable.starts_with(it))
        && !variable.starts_with(CLIENT_GO_FEATURE_PREFIX)
}

/// `dir` is going to hold the two files.
pub fn set_environment(command: &mut Command, dir: &Path) {
    for (name, _) in std::env::vars_os().filter(|it| selects_cluster(&it.0.to_string_lossy())) {
        command.env_remove(name);
    }
    for name in ["KUBECONFIG", "KUBE_CONFIG_PATH", "K8S_AUTH_KUBECONFIG"] {
        command.env(name, dir.join(KUBECONFIG_FILE));
    }
    // A kuberc file can add any flag to kubectl.
    command.env("KUBERC", "off").env("KUBECACHEDIR", dir.join("cache"));
    command.env(TRY_VARIABLE, "1").env("KACTOR_CONFIG_FILE", dir.join(CONFIG_FILE));
}

/// Returns a configuration file that keeps commands such as `kactor down` away from this host's data directory.
pub fn config(dir: &Path) -> String {
    format!("data-dir: {}\n", Value::from(dir.join("data").display().to_string()))
}

/// Splits a shell script into its simple commands. What is quoted stays together, so an operator in an argument
/// cannot separate a flag from its program.
fn split_script(script: &str) -> Vec<String> {
    let (mut commands, mut outer, mut command) = (Vec::new(), Vec::new(), String::new());
    let (mut quote, mut previous, mut is_escaped) = (None, ' ', false);
    for it in script.chars() {
        match (it, quote) {
            _ if is_escaped => command.push(it),
            ('\\', None | Some('"')) => {}
            ('\'' | '"', None) => quote = Some(it),
            _ if Some(it) == quote => quote = None,
            ('(', None | Some('"')) if quote.is_none() || previous == '$' => {
                outer.push((std::mem::take(&mut command), quote.take()));
            }
            (')', None) => {
                commands.push(command);
                (command, quote) = outer.pop().unwrap_or_default();
            }
            (';' | '|' | '&' | '\n', None) if !"<>".contains(previous) => {
                commands.push(std::mem::take(&mut command));
            }
            _ => command.push(it),
        }
        is_escaped = it == '\\' && !is_escaped && quote != Some('\'');
        previous = it;
    }
    commands.push(command);
    commands.extend(outer.into_iter().map(|it| it.0));
    commands
}

/// Checks the command, and each command in the script of `sh -c`.
pub fn check_command_line(argv: &[String]) -> anyhow::Result<()> {
    let is_script = |index: &usize| {
        let (earlier, flag) = (&argv[..*index], &argv[index - 1]);
        flag.starts_with('-')
            && flag.ends_with('c')
            && earlier.iter().any(|it| SHELLS.contains(&base_name(it)))
            && !earlier.iter().any(|it| it == "--")
    };
    let Some(index) = (1..argv.len()).find(is_script) else {
        return check_command(&argv.join(" "));
    };
    check_command(&[&argv[..index], &argv[index + 1..]].concat().join(" "))?;
    split_script(&argv[index]).iter().try_for_each(|it| check_command(it))
}

fn base_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

/// Whether an option of `env` removes `KUBECONFIG`, so that kubectl would use `~/.kube/config`.
fn drops_kubeconfig(option: &str) -> bool {
    let Some(letters) = option.strip_prefix('-') else { return false };
    letters.is_empty()
        || letters.trim_start_matches(['v', '0']).starts_with('i')
        || letters.starts_with("-ignore-e")
        || letters.ends_with("KUBECONFIG")
}

/// Arguments are split into words, because one of them may be a script again.
fn check_command(command: &str) -> anyhow::Result<()> {
    let words = command.split(|it: char| it.is_whitespace() || ";&|()`".contains(it));
    let mut words =
        words.map(|it| it.trim_matches(['"', '\''])).filter(|it| !it.is_empty()).peekable();
    let first = words
        .clone()
        .find(|it| !it.contains('=') && !KEYWORDS.contains(it))
        .map_or("sh", base_name);
    let is_text = TEXT_PROGRAMS.contains(&first) && !command.contains('`');
    let may_wrap = !FILE_PROGRAMS.contains(&first) || command.contains('`');
    let (mut program, mut previous) = ("", "");
    while let Some(word) = words.next() {
        let base_name = base_name(word);
        if ["kubectl", "oc", "helm", "kactor", "env"].contains(&base_name)
            && previous != "set"
            && !is_text
        {
            program = base_name;
        } else if word == "--" && program == "kubectl" {
            program = "container"; // What follows is the command line of a container.
        } else if program == "env" && !word.contains(['-', '=']) && !previous.starts_with('-') {
            program = ""; // The options of `env` end at the program that it runs.
        }
        let (name, value) =
            word.split_once('=').unwrap_or((word, words.peek().copied().unwrap_or("")));
        let leaves_copy = match program {
            "container" => name == "KUBECONFIG",
            "kubectl" | "oc" if word.starts_with("-s") => true,
            "kactor" if name == "--config" => true,
            "env" if drops_kubeconfig(word) => true,
            _ => {
                SERVER_FLAGS.contains(&name)
                    || (CONTEXT_FLAGS.contains(&name) && value != CONTEXT_NAME)
                    || name == "KUBECONFIG"
                    || (word.contains('=')
                        && ["HELM_KUBE", "KACTOR_"].iter().any(|it| name.starts_with(it)))
                    || (ESCAPING_PROGRAMS.contains(&base_name)
                        && !word.contains('=')
                        && (previous == "-c" || (may_wrap && ["", "env"].contains(&program)))
                        && !is_text)
                    || (word == "sudo" && !is_text)
            }
        };
        if leaves_copy {
            let program = if ["", "container"].contains(&program) { first } else { program };
            let refused = match program == base_name {
                true => format!("`{program}`"),
                false => format!("`{program}` with `{name}`"),
            };
            bail!("refusing to run {refused}, which could change a real cluster; remove it");
        }
        previous = word;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_command_lines_that_name_another_cluster() {
        for (line, is_allowed) in [
            ("kubectl apply --server-side -f a.yaml", true),
            ("kubectl --context kactor-fork delete secret ssh", true),
            ("kubectl set env deploy/web A=b", true),
            ("kubectl create deployment a --image=a -- serve --server=b -s", true),
            ("helm template -s a.yaml .", true),
            ("sh -c kubectl get cm a -o json | jq -s . | tr -s a", true),
            ("bash -ec a=\"$(kubectl get cm -o json | jq -s .)\"; ls -s", true),
            ("sh -c env | grep -i kube; echo sudo; grep -c ssh a", true),
            ("env A=b grep -i kube a", true),
            ("sh -c kubectl get cm -l 'a in (b);|' $(echo a | cat) 2>&1 \\\n -s a", false),
            ("sh -c echo \"$(sudo kubectl apply)\"", false),
            ("sh -c echo `sudo kubectl apply`", false),
            ("sh -c true && ssh a kubectl apply", false),
            ("sh -c echo a | xargs sudo kubectl delete ns", false),
            ("env -u A -i kubectl apply", false),
            ("kubectl --context=prod apply", false),
            ("/bin/kubectl -s https://a.example get pods", false),
            ("kubectl get pods --kubeconfig a", false),
            ("helm upgrade --kube-context prod", false),
            ("helm upgrade --kube-apiserver=https://a.example", false),
            ("sh -c true;KUBECONFIG=a kubectl apply", false),
            ("sh -c kubectl run a -- b && kubectl --server=c get pods", false),
            ("env -i kubectl apply", false),
            ("env -iv kubectl apply", false),
            ("env --unset=KUBECONFIG kubectl apply", false),
            ("env -uKUBECONFIG kubectl apply", false),
            ("env -uA kubectl apply -f apps/ssh", true),
            ("sh -c unset A KUBECONFIG; kubectl apply", false),
            ("timeout 5 ssh a", false),
            ("timeout 5 /usr/bin/sudo a", false),
            ("sh -c if true; then ssh a; fi", false),
            ("sh -c for a in b; do A=b nice doas a; done", false),
            ("sh -c if true; then echo ssh; kustomize build apps/ssh; fi", true),
            ("sudo kubectl apply", false),
            ("bin/manager -kubeconfig=a", false),
            ("controller --master=http://127.0.0.1:8001", false),
            ("kactor down --data-dir /var/lib/kactor", false),
        ] {
            let argv: Vec<String> = line.splitn(3, ' ').map(str::to_owned).collect();
            assert_eq!(check_command_line(&argv).is_ok(), is_allowed, "{line}");
        }
        let error = check_command("time env -i kubectl apply").unwrap_err().to_string();
        assert!(error.starts_with("refusing to run `env` with `-i`,"), "{error}");
    }

    #[test]
    fn feature_gates_of_client_go_are_kept() {
        assert!(!selects_cluster("KUBE_FEATURE_WatchListClient") && selects_cluster("KUBE_HOST"));
    }
}
