//! Reads the rules of an Ingress, and explains paths that cannot match or that the backend does not know.

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::Cluster;
use crate::code;
use crate::evidence::Run;
use crate::finding::Finding;
use crate::object::{kubectl_name, shell_word, title};
use crate::service::names::{port_text, set_command};

const ANNOTATION_PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// One path of an Ingress, or its default backend.
pub(crate) struct PathRule<'a> {
    /// Empty for any host.
    pub host: &'a str,
    /// Empty for the default backend.
    pub path: &'a str,
    pub is_exact: bool,
    pub service: &'a str,
    pub port: &'a Value,
    /// The JSON pointer of the rule in its Ingress.
    pub pointer: String,
}

pub(crate) fn path_rules(ingress: &Value) -> Vec<PathRule<'_>> {
    let mut entries = Vec::new();
    for (index, rule) in json::list(ingress, "spec.rules").iter().enumerate() {
        for (inner, entry) in json::list(rule, "http.paths").iter().enumerate() {
            let (path, pointer) =
                (json::opt_text(entry, "path"), format!("/spec/rules/{index}/http/paths/{inner}"));
            let is_exact = entry["pathType"] == "Exact";
            entries.push((
                json::text(rule, "host"),
                path.unwrap_or("/"),
                is_exact,
                &entry["backend"],
                pointer,
            ));
        }
    }
    entries.push(("", "", false, &ingress["spec"]["defaultBackend"], String::new()));
    let rules = entries.into_iter().filter_map(|(host, path, is_exact, backend, pointer)| {
        let port = json::find(backend, "service.port.number")
            .unwrap_or(json::get(backend, "service.port.name"));
        Some(PathRule {
            host,
            path,
            is_exact,
            service: json::opt_text(backend, "service.name")?,
            port,
            pointer,
        })
    });
    rules.collect()
}

impl PathRule<'_> {
    pub fn location(&self) -> String {
        match (self.host, self.path) {
            (_, "") => "unmatched requests".to_owned(),
            ("", path) => format!("{path} of any host"),
            (host, path) => format!("{host}{path}"),
        }
    }

    pub fn describe(&self) -> String {
        let exact = if self.is_exact { " (pathType Exact: no path below it)" } else { "" };
        format!("{}{exact} to {}:{}", self.location(), self.service, port_text(self.port))
    }
}

/// Returns an annotation of ingress-nginx.
pub fn annotation<'a>(ingress: &'a Value, name: &str) -> Option<&'a str> {
    meta::annotation(ingress, &format!("{ANNOTATION_PREFIX}{name}"))
}

pub(crate) fn annotate_command(ingress: &Value, name: &str, value: &str) -> String {
    let pair = shell_word(&format!("{ANNOTATION_PREFIX}{name}={value}"));
    format!("`kubectl annotate ingress {} --overwrite {pair}`", kubectl_name(ingress))
}

/// Says how to pass on only the part of the path that follows the rule's prefix.
fn strip_prefix_fix(ingress: &Value, rule: &PathRule<'_>) -> String {
    let prefix =
        rule.path.split(['(', '*']).next().unwrap_or_default().trim_end_matches(['/', '.']);
    let (expression, target) = if prefix.is_empty() {
        ("/(.*)".to_owned(), "/$1")
    } else {
        (format!("{prefix}(/|$)(.*)"), "/$2")
    };
    format!(
        "change the path to {expression} with pathType ImplementationSpecific, and run {}. The annotation applies to \
         all paths of the Ingress.",
        annotate_command(ingress, "rewrite-target", target)
    )
}

pub(crate) fn explain_path(ingress: &Value, rule: &PathRule<'_>) -> Option<Finding> {
    let (subject, path, target) =
        (title(ingress), rule.path, annotation(ingress, "rewrite-target"));
    let is_regex =
        !rule.is_exact && (target.is_some() || annotation(ingress, "use-regex") == Some("true"));
    if !is_regex && path.contains(['*', '(', '[', '$']) {
        let prefix = path
            .strip_suffix("/*")
            .or(path.strip_suffix("/.*"))
            .filter(|it| !it.contains(['*', '(', '[']));
        let set = |field: &str, value: &str| {
            set_command(ingress, &format!("{}/{field}", rule.pointer), value)
        };
        let fix = match prefix {
            _ if rule.is_exact => {
                "Use pathType Prefix with a plain path, which matches all below it.".to_owned()
            }
            Some(prefix) => format!(
                "A prefix matches all paths below it: {}.",
                set("path", if prefix.is_empty() { "/" } else { prefix })
            ),
            None => format!(
                "Enable regular expressions: {}.",
                annotate_command(ingress, "use-regex", "true")
            ),
        };
        let cause = format!(
            "The path {path} of {subject} is matched literally, not as a pattern, so requests get 404."
        );
        return Some(code::INGRESS_PATH.likely(cause).with_fix(fix));
    }
    let target = target.filter(|_| !path.is_empty())?;
    let groups = path.matches('(').count().saturating_sub(path.matches("(?").count());
    let highest = (1..=9).rev().find(|it| target.contains(&format!("${it}")))?;
    (highest > groups).then(|| {
        code::INGRESS_PATH.proved(format!(
                "The rewrite-target {target} of {subject} uses ${highest}, but the path {path} has {groups} capture \
                 groups, so the backend does not get the rest of the requested path."
            )).with_fix(format!(
                "If this path needs no rewrite, move it to an Ingress without the annotation. To strip its prefix, {}",
                strip_prefix_fix(ingress, rule)
            ))
    })
}

/// Finds a well-known annotation whose prefix or name is wrong, and which is not also set correctly.
pub(crate) fn explain_ignored_annotation(ingress: &Value) -> Option<Finding> {
    const NAMES: [&str; 6] = [
        "rewrite-target",
        "proxy-body-size",
        "backend-protocol",
        "proxy-read-timeout",
        "enable-cors",
        "use-regex",
    ];
    json::entries(ingress, "metadata.annotations").find_map(|(key, value)| {
        let (prefix, name) = key.split_once('/')?;
        let is_nginx = ["ingress.kubernetes.io", "nginx.kubernetes.io"].contains(&prefix)
            || key.starts_with(ANNOTATION_PREFIX);
        let normal = name.replace('_', "-").to_lowercase();
        let name = NAMES.into_iter().find(|it| is_nginx && *it == normal && annotation(ingress, it).is_none())?;
        Some(code::ANNOTATION_IGNORED.proved(format!("The annotation {key} of {} has no effect; it must be written {ANNOTATION_PREFIX}{name}.", title(ingress))).with_fix(format!("Remove it, and if the setting is needed, run {}.", annotate_command(ingress, name, value.as_str()?))))
    })
}

/// Explains a backend whose access log shows that it answers the rule's requests with 404.
pub(crate) async fn explain_output(
    cluster: &Cluster<'_>,
    ingress: &Value,
    rule: &PathRule<'_>,
    pod: &Value,
) -> Option<Finding> {
    let prefix = rule.path.trim_end_matches('/');
    if prefix.is_empty() || annotation(ingress, "rewrite-target").is_some() {
        return None;
    }
    let container = json::text(json::list(pod, "spec.containers").first()?, "name");
    let lines = cluster.output(pod, container, Run::Current).await?;
    let request = format!(" {prefix}");
    let statuses: Vec<(&String, u16)> = lines
        .iter()
        .filter_map(|line| {
            let mut words = line.split_once(&request)?.1.split(' ').skip(1);
            Some((line, words.find_map(|it| it.parse().ok().filter(|it| (200..600).contains(it)))?))
        })
        .collect();
    let (line, _) = statuses.last().filter(|_| statuses.iter().all(|it| it.1 == 404))?;
    let finding = code::INGRESS_PATH.likely(format!(
            "{} answers the requests for {prefix} with 404. {} passes the path on unchanged, and the program likely \
             does not expect the prefix {prefix}.",
            title(pod),
            title(ingress)
        )).with_fix(format!(
            "Let the program serve {prefix}, or strip the prefix: {}",
            strip_prefix_fix(ingress, rule)
        ));
    Some(finding.with_evidence(format!("Output of {}: {line}", title(pod))))
}

/// Describes what an Ingress without a known problem does, so that a wrong expectation shows.
pub(crate) fn describe_settings(
    ingress: &Value,
    rules: &[PathRule<'_>],
) -> (String, Option<String>) {
    let (mut text, mut hint) = (String::new(), None);
    let prefixed = rules.iter().find(|it| it.path.len() > 1 && !it.is_exact);
    match (annotation(ingress, "rewrite-target"), prefixed) {
        (Some(target), Some(rule)) if !target.contains('$') => {
            text += &format!(
                " Its rewrite-target replaces the whole path, so every request arrives as {target}."
            );
            hint =
                Some(format!("To keep the rest of the path, {}", strip_prefix_fix(ingress, rule)));
        }
        (Some(target), _) => text += &format!(" Paths are rewritten to {target}."),
        (None, Some(rule)) => {
            text += &format!(" The backend gets the path unchanged, including {}.", rule.path);
            hint = Some(format!(
                "If the backend does not expect that prefix, {}",
                strip_prefix_fix(ingress, rule)
            ));
        }
        (None, None) => {}
    }
    if let Some(rule) = rules.iter().find(|it| it.is_exact) {
        let command = set_command(ingress, &format!("{}/pathType", rule.pointer), "Prefix");
        hint =
            Some(format!("If the paths below {} should be served too, run {command}.", rule.path));
    }
    if rules.iter().all(|it| !it.host.is_empty()) && !rules.is_empty() {
        text += " It serves no other Host header, and so no request to a bare IP address.";
    }
    for (name, effect) in [
        ("proxy-body-size", "larger request bodies get 413"),
        ("proxy-read-timeout", "a backend that is silent for more seconds causes 504"),
        ("whitelist-source-range", "other clients get 403"),
        ("allowlist-source-range", "other clients get 403"),
        ("limit-rps", "further requests get 429"),
        ("backend-protocol", "the backend must speak it"),
        ("force-ssl-redirect", "plain HTTP is redirected"),
    ] {
        if let Some(value) = annotation(ingress, name).filter(|it| !["0", "false"].contains(it)) {
            text += &format!(" Its annotation {name} is {value}: {effect}.");
            let advice = match name {
                "whitelist-source-range" | "allowlist-source-range" => {
                    "If a client gets 403, add its address as the proxy sees it; behind another proxy, that is the other proxy's."
                }
                "force-ssl-redirect" if json::list(ingress, "spec.tls").is_empty() => {
                    "If redirects loop behind a load balancer that ends TLS, set force-ssl-redirect to false."
                }
                "proxy-body-size" => "If uploads get 413, raise proxy-body-size.",
                "limit-rps" => "If ordinary clients get 429, raise limit-rps.",
                _ => continue,
            };
            hint = Some(hint.map_or(advice.to_owned(), |it| format!("{it} {advice}")));
        }
    }
    (text, hint)
}
