//! Suspects among a container's environment variables and arguments.

use kactor_model::{json, meta};

use super::case::{Case, Suspect};
use super::output::names;
use crate::code::{BAD_COMMAND, BAD_VARIABLE};
use crate::near_miss::closest;

const NAMES_MAX: usize = 16;
/// Variables that the shell or the runtime sets.
const BUILT_IN: [&str; 9] =
    ["PATH", "HOME", "HOSTNAME", "PWD", "RANDOM", "SECONDS", "UID", "USER", "BASH_REMATCH"];

fn is_variable_name(word: &str) -> bool {
    word.len() >= 3
        && word.starts_with(|it: char| it.is_ascii_uppercase())
        && word.chars().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_')
}

/// Whether the node sets the variable for a Service.
fn is_injected(name: &str) -> bool {
    name.contains("_SERVICE_") || name.contains("_PORT_")
}

/// A variable's name may be a whole sentence.
fn quote_name(name: &str) -> String {
    match name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_') {
        true => name.to_owned(),
        false => format!("{name:?}"),
    }
}

/// Returns the name in each `$NAME`, `${NAME}` and `$(NAME)`, and all that follows its `$`.
fn references(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split('$').skip(1).filter_map(|rest| {
        let start = rest.trim_start_matches(['(', '{']);
        let name = start.split(|it: char| !it.is_alphanumeric() && it != '_').next()?;
        is_variable_name(name).then_some((name, rest))
    })
}

/// Mistakes that Kubernetes accepts, and that the program may or may not notice.
pub(super) fn mistakes(case: &Case<'_>) -> Vec<Suspect> {
    // Values with several lines, such as keys, end with a newline by design.
    let newline = case.config.variables.iter().find(|it| {
        it.is_secret && it.value.strip_suffix('\n').is_some_and(|it| !it.contains('\n'))
    });
    let newline = newline.map(|it| {
        let reason = format!("{} ends with a newline, which the variable keeps", it.place);
        let fix = "Encode the value with `printf %s VALUE | base64`, and restart the pod.";
        Suspect::new(BAD_VARIABLE, reason, fix).about(&it.name)
    });
    [lost_arguments(case), unexpanded(case), newline].into_iter().flatten().collect()
}

/// Finds a reference to a variable that reaches the program unexpanded.
fn unexpanded(case: &Case<'_>) -> Option<Suspect> {
    let (command, env) = (case.container.command_line(), json::list(case.container.spec, "env"));
    let has_shell = command.iter().any(|it| it.ends_with("sh"));
    // A shell expands its own script, and the image's entrypoint may be a shell.
    let is_literal = case.container.spec["command"].is_array() && !has_shell;
    let values = env.iter().map(|it| json::text(it, "value"));
    let texts = values.chain([case.command.as_str()]).enumerate();
    for (index, text) in texts.filter(|it| !it.1.contains("$$")) {
        let place = env.get(index).map(|it| quote_name(json::text(it, "name")));
        let is_literal = is_literal || place.is_some();
        let place = place.as_deref().unwrap_or("its command line");
        for (name, rest) in references(text) {
            let is_set = case.config.variable(name).is_some();
            let fix = match rest.starts_with('(') {
                false if is_literal && (is_set || name == "PATH") => {
                    format!("Write $({name}) and define it earlier in env, or use `sh -c`.")
                }
                true if env.iter().skip(index + 1).any(|it| it["name"] == name) => {
                    format!("Move {name} above {place} in env.")
                }
                true if !is_set && !is_injected(name) && !case.config.is_partial => {
                    format!("Define {name} earlier in env, from a source that exists.")
                }
                _ => continue,
            };
            let reason = format!("the reference to {name} in {place} is not expanded");
            return Some(Suspect::new(BAD_VARIABLE, reason, fix).about(name));
        }
    }
    None
}

/// Finds list items after `sh -c SCRIPT` that the script does not pass on.
fn lost_arguments(case: &Case<'_>) -> Option<Suspect> {
    let command = case.container.command_line();
    let [shell, flag, script, first, ..] = &command[..] else { return None };
    let is_script = shell.ends_with("sh") && flag.starts_with('-') && flag.ends_with('c');
    let mut expansions = script.split('$').skip(1).map(|it| it.trim_start_matches('{'));
    // The first item becomes $0, which "$@" leaves out.
    let is_lost = !script.contains([' ', '$', '\n'])
        || first.starts_with('-') && first != "--" && !expansions.any(|it| it.starts_with('0'));
    let reason = "`sh -c` runs only the next list item, and ignores the rest";
    let fix = "Put the script and its arguments into one list item.";
    (is_script && is_lost).then(|| Suspect::new(BAD_COMMAND, reason, fix))
}

/// Variables that the script or the output names, and that the container does not get.
pub(super) async fn missing(case: &Case<'_>) -> Vec<Suspect> {
    let mut suspects = Vec::from_iter(service_link(case).await);
    if case.config.is_partial {
        return suspects;
    }
    let script = &case.command;
    // A script can also get variables from its own statements, from a file, or from a default.
    let reads_file = names(script, "source") || script.contains(". /");
    let needed = references(script).filter(|(name, rest)| {
        let count = |text: &str| script.matches(text).count();
        let is_own = count(&format!("{name}="))
            + count(&format!(" {name} in "))
            + count(&format!("read {name}"))
            > 0;
        !is_own && !reads_file && !rest.contains(&format!("{name}:-")) && !name.ends_with("_OPTS")
    });
    let printed = case.output.words().into_iter().map(|it| it.trim_start_matches('$'));
    let printed = printed.filter(|it| is_variable_name(it) && it.contains('_'));
    let all = needed.map(|it| (it.0, true)).chain(printed.map(|it| (it, false)));
    let all = all.filter(|(name, _)| {
        !BUILT_IN.contains(name) && !is_injected(name) && case.config.variable(name).is_none()
    });
    suspects.extend(
        all.take(NAMES_MAX).map(|(name, is_needed)| unset(case, name, is_needed).about(name)),
    );
    suspects
}

/// A name that is only printed may be any constant, so it counts only if the spec nearly sets it.
fn unset(case: &Case<'_>, name: &str, is_needed: bool) -> Suspect {
    let set = case.config.variables.iter().map(|it| it.name.as_str());
    let similar = closest(name, set).map(quote_name);
    let near = similar.as_ref().map(|it| format!(", but it sets {it}")).unwrap_or_default();
    let reason = format!("its spec does not set the variable {name}{near}");
    let fix = format!("Add {name} to env, or as a key to a source in envFrom that exists.");
    Suspect::new(BAD_VARIABLE, reason, fix).guess_unless(is_needed || similar.is_some())
}

/// Finds the value in the output that the node gives the variable `NAME_PORT` of a Service.
async fn service_link(case: &Case<'_>) -> Option<Suspect> {
    let address = case.output.words().into_iter().find_map(|it| it.strip_prefix("tcp://"))?;
    let (pod, ip) = (case.container.pod, address.split(':').next()?);
    let services = case.cluster.services_near(pod).await;
    let service = meta::name(services.iter().find(|it| it["spec"]["clusterIP"] == ip)?);
    let name = format!("{}_PORT", service.to_uppercase().replace('-', "_"));
    let is_set =
        pod["spec"]["enableServiceLinks"] != false && case.config.variable(&name).is_none();
    let reason = format!("Kubernetes sets {name}=tcp://{address} for Service {service}");
    let fix = format!("Set enableServiceLinks: false in the pod's spec, or set {name} in env.");
    is_set.then(|| Suspect::new(BAD_VARIABLE, reason, fix).about(address))
}
