//! Checks the values of a container's variables and files for slips, such as a file that no longer parses.
//!
//! Values are matched by variable name or file path, so a renamed ConfigMap is compared too. No message has a value.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_why::Confidence;
use kactor_why::near_miss::closest;

use super::codes::{BROKEN_VALUE, RISKY_SETTING, SUSPICIOUS_VALUE, UNKNOWN_ADDRESS};
use super::report::{ChangeReport, Finding};
use super::services::{SERVICES, parse_addresses};
use super::slips::{
    ADDRESSES, COMMAND_LINE, Receiver, Values, describe_slip, has_any, has_word, is_any,
};
use super::state::{
    ClusterObjects, command_line, containers, declared_ports, image_name, limit, writes_claim,
};

/// Words in the names of values that a server stores on its volume when it first starts.
const STORED: &str =
    "PASSWORD|_PASS|ERLANG_COOKIE|PGDATA|POSTGRES_USER|POSTGRES_DB|MYSQL_USER|MYSQL_DATABASE";
const DATABASES: &str = "postgres|mysql|mariadb|mongo|rabbitmq";
/// The settings of a memory size, each with its unit in bytes for a bare number.
const SIZES: [(&str, i64); 7] = [
    ("-Xmx", 1),
    ("-Xms", 1),
    ("--max-old-space-size", 1 << 20),
    ("--max_old_space_size", 1 << 20),
    ("GOMEMLIMIT", 1),
    ("maxmemory", 1),
    ("shared_buffers", 8 << 10),
];

pub(super) fn values(state: &ClusterObjects, pod: &Value, container: &Value) -> Values {
    let read = |holder: &Value, [config_map, secret]: [&str; 2]| {
        let is_secret = !holder[secret].is_null();
        let (kind, prefix, source) = match is_secret {
            true => ("Secret", "//secrets/", &holder[secret]),
            false => ("ConfigMap", "//configmaps/", &holder[config_map]),
        };
        let name = json::opt_text(source, "name").unwrap_or(json::text(source, "secretName"));
        let object = state.get(prefix, meta::namespace(pod), name).unwrap_or_default();
        let entry = |key: &str, target: &str| {
            let text = object["data"][key].as_str()?;
            let text = match is_secret {
                true => String::from_utf8(STANDARD.decode(text).ok()?).ok()?,
                false => text.to_owned(),
            };
            Some((target.to_owned(), (format!(" ({kind} {name})"), text)))
        };
        match (json::opt_text(source, "key"), json::list(source, "items")) {
            (Some(key), _) => Values::from_iter(entry(key, key)),
            (_, []) => json::entries(object, "data").filter_map(|it| entry(it.0, it.0)).collect(),
            (_, items) => items
                .iter()
                .filter_map(|it| entry(json::text(it, "key"), json::text(it, "path")))
                .collect(),
        }
    };
    let mut found = Values::new();
    found.insert(COMMAND_LINE.to_owned(), (String::new(), command_line(container)));
    for source in json::list(container, "envFrom") {
        for (key, value) in read(source, ["configMapRef", "secretRef"]) {
            found.insert(format!("{}{key}", json::text(source, "prefix")), value);
        }
    }
    for variable in json::list(container, "env") {
        let name = json::text(variable, "name");
        let value = match &variable["valueFrom"] {
            Value::Null => Some((String::new(), json::text(variable, "value").to_owned())),
            source => read(source, ["configMapKeyRef", "secretKeyRef"]).into_values().next(),
        };
        found.remove(name);
        found.extend(value.map(|it| (name.to_owned(), it)));
    }
    for mount in json::list(container, "volumeMounts") {
        let path = json::text(mount, "mountPath").trim_end_matches('/');
        let volumes =
            json::list(pod, "spec.volumes").iter().filter(|it| it["name"] == mount["name"]);
        let sources = volumes.flat_map(|it| json::list(it, "projected.sources").iter().chain([it]));
        for (key, value) in sources.flat_map(|it| read(it, ["configMap", "secret"])) {
            match json::opt_text(mount, "subPath") {
                None => found.extend([(format!("{path}/{key}"), value)]),
                Some(only) => found.extend((only == key).then(|| (path.to_owned(), value))),
            }
        }
    }
    found
}

/// Reads a size such as `=1g` or ` 512MB` at the start of the text.
fn size(text: &str, bare_unit: i64) -> Option<i64> {
    let text = text.trim_start_matches([' ', '\t', '=', '\'', '"']);
    let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit = match unit.bytes().next().map(|it| it.to_ascii_lowercase()) {
        Some(b'k') => 1 << 10,
        Some(b'm') => 1 << 20,
        Some(b'g') => 1 << 30,
        _ => bare_unit,
    };
    Some(digits.parse::<i64>().ok()?.saturating_mul(unit))
}

/// Returns the settings that reach the memory limit. Of several values the smallest counts, as it may override the rest.
fn oversized(container: &Value, values: &Values) -> Vec<&'static str> {
    let Some(limit) = limit(container, "memory") else { return Vec::new() };
    let mut text = String::new();
    for (name, (_, value)) in values {
        text.extend(["\n", name, "=", value]);
    }
    let lines = Vec::from_iter(text.lines().filter_map(|it| it.split('#').next()));
    let reached = SIZES.into_iter().filter(|(setting, unit)| {
        let rests = lines.iter().flat_map(|it| it.split(setting).skip(1));
        rests.filter_map(|it| size(it, *unit)).min().is_some_and(|it| it >= limit.value())
    });
    reached.map(|it| it.0).collect()
}

/// Whether an address that named a Service now has the form of a Service's address, but names none.
fn loses_service(states: [&ClusterObjects; 2], namespace: &str, [old, new]: [&str; 2]) -> bool {
    let is_bare_host = !new.contains(['.', '$']) && !new.contains("localhost");
    let (old, new) = (parse_addresses(old, namespace), parse_addresses(new, namespace));
    let Some(from) =
        old.iter().rfind(|it| states[0].get(SERVICES, it.namespace, it.name).is_some())
    else {
        return false;
    };
    // The scheme or the user of a URL may be a Service's name too, so only the words that change count.
    let mut added = new.iter().filter(|it| !old.contains(it));
    !new.contains(from)
        && added.clone().all(|it| states[1].get(SERVICES, it.namespace, it.name).is_none())
        && added.any(|it| {
            it.is_qualified
                || is_bare_host
                || (it.name == from.name
                    && states[1].get("//namespaces/", "", it.namespace).is_some())
                || (it.namespace == from.namespace
                    && closest(it.name, [from.name].into_iter()).is_some())
        })
}

/// Whether the container is a server that took the value into its volume, rather than a client of one.
fn is_stored(
    name: &str,
    pod: &Value,
    container: &Value,
    values: &Values,
    is_stateful: bool,
) -> bool {
    let (image, upper) = (image_name(container), name.to_ascii_uppercase());
    let is_client = values
        .keys()
        .any(|it| it.ends_with("HOST") && it.split('_').next() == name.split('_').next());
    has_any(&upper, STORED)
        && !upper.ends_with("_FILE")
        && writes_claim(pod, container)
        && (has_any(image, DATABASES)
            || (is_stateful
                && !is_client
                && !has_any(image, "redis|valkey")
                && !has_any(&upper, "REDIS|SMTP")))
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    for new in after.active() {
        let old = before.workloads.get(&new.path);
        let (old_pod, new_pod) =
            (old.map(|it| before.admitted(it)).unwrap_or_default(), after.admitted(new));
        let is_alone = json::list(new_pod, "spec.containers").len() == 1
            && containers(new_pod).all(|it| it["restartPolicy"].is_null())
            && !json::is_true(new_pod, "spec.hostNetwork");
        for later in containers(new_pod) {
            let same = |field: &str| containers(old_pod).find(|it| it[field] == later[field]);
            let earlier = same("name").or_else(|| same("image")).unwrap_or_default();
            let container = json::text(later, "name");
            let sentence = |problem: &str| format!("In container {container}, {problem}.");
            let from = values(before, old.map(|it| &it.pod).unwrap_or_default(), earlier);
            let to = values(after, &new.pod, later);
            let receiver = Receiver { values: &to, is_alone };
            for (name, (origin, text)) in &to {
                let was = from.get(name).map_or("", |it| it.1.as_str());
                let upper = name.to_ascii_uppercase();
                if was == text {
                    continue;
                }
                let leaves_port = |port: &i64| {
                    let number = port.to_string();
                    declared_ports(old_pod).contains(port)
                        && has_word(was, &number)
                        && !to.values().any(|it| has_word(&it.1, &number))
                        && (is_any(&upper, "PORT|SERVER_PORT|HTTP_PORT|APP_PORT")
                            || has_any(&upper, "LISTEN|BIND")
                            || has_any(text, "listen|--port|--bind|0.0.0.0:|server.port"))
                };
                let about = |problem: &str| sentence(&format!("{name}{origin} {problem}"));
                if let Some(slip) = describe_slip(name, [was, text], &receiver) {
                    report.add(&new.path, slip.finding(about(slip.text)));
                } else if was.is_empty() {
                    continue;
                } else if is_stored(name, &new.pod, later, &to, new.kind() == "StatefulSet") {
                    let problem = "changes, but the data on its volume was set up with the old value, and a restart \
                                   does not change that";
                    report.note(SUSPICIOUS_VALUE, &new.path, about(problem));
                } else if has_any(&upper, "ENCRYPTION_KEY|FERNET_KEY") && !text.contains(was) {
                    let problem = "changes, so what the old key encrypted cannot be read";
                    report.note(SUSPICIOUS_VALUE, &new.path, about(problem));
                } else if let Some(port) = declared_ports(new_pod).into_iter().find(leaves_port) {
                    let problem =
                        format!("no longer sets the port {port}, which the pod still declares");
                    // A file or a command line may have the number for another reason.
                    let confidence = if was.trim() == port.to_string() {
                        Confidence::Likely
                    } else {
                        Confidence::Note
                    };
                    report.add(&new.path, Finding::new(BROKEN_VALUE, confidence, about(&problem)));
                }
                if has_any(&upper, ADDRESSES)
                    && loses_service([before, after], new.namespace(), [was, text])
                    && !report.has(&new.path, &[UNKNOWN_ADDRESS])
                {
                    report.likely(
                        UNKNOWN_ADDRESS,
                        &new.path,
                        about("named a Service, and now names none that exists"),
                    );
                }
            }
            if let (Some(setting), Some(limit)) =
                (oversized(later, &to).first(), limit(later, "memory"))
                && oversized(earlier, &from).is_empty()
            {
                let problem =
                    format!("the size that {setting} sets now reaches the memory limit {limit}");
                report.note(RISKY_SETTING, &new.path, sentence(&problem));
            }
        }
    }
}
