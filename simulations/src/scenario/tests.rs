//! Tests of scenario parsing and its error messages.
//!
//! In scenario YAML, `hosts: 3+2` means three control hosts and two workers, `lasts` is the minimum duration of the
//! run, and `programs` sets the behavior of containers.

use super::*;

fn no_files(path: &Path) -> Result<String, String> {
    Err(format!("{} does not exist", path.display()))
}

fn parse(text: &str) -> Result<Scenario, String> {
    Scenario::parse("a.yaml", text, &no_files).map_err(|it| it.to_string())
}

#[test]
fn user_actions_round_trip_through_text() {
    for text in [
        "at 1m drain w1",
        "at 1m delete deployment/web",
        "at 1m scale deployment/shop/web to 3",
        "at 1m restart statefulset/db",
        "at 1m write 2500 objects of 8kB",
        "at 1m write 1 objects of 1500B",
    ] {
        let Ok(ScenarioStep::Action(action)) = ScenarioStep::parse(text, &no_files) else {
            panic!("{text}")
        };
        assert_eq!(action.to_string(), text);
    }
}

#[test]
fn expectations_round_trip_through_text() {
    for text in [
        "deployment/web is Available within 5m",
        "deploy/shop/web is Available within 5m",
        "pod/a is gone within 10s",
        "never fewer than 2 ready of deployment/web",
        "pod/large stays Pending",
        "job/shop/import may stay Pending",
    ] {
        assert_eq!(Expectation::parse(text).map(|it| it.to_string()), Ok(text.to_owned()));
    }
}

#[test]
fn invalid_scenarios_give_helpful_errors() {
    for (text, expected) in [
        ("faults: [unknown c1]", "a fault is one of"),
        ("faults: [kill c9]", "unknown host c9; the hosts are c1, w1, w2"),
        ("faults: [at soon kill c1]", "invalid duration \"soon\""),
        ("faults: [delete deployment/web for 2s]", "has no duration"),
        ("faults: [apply web.yaml]", "web.yaml does not exist"),
        ("faults: [partition c1]", "invalid groups"),
        ("faults: [restart job/a]", "jobs cannot be restarted"),
        ("faults: [drain c1]", "unknown worker c1"),
        ("faults: [restore snapshot on c1]", "no snapshot was saved"),
        ("faults: [crash w1 at write 2]", "only to control hosts"),
        ("faults: [write many objects of 8kB]", "invalid number of objects \"many\""),
        ("faults: [write 5 objects of 8]", "invalid size \"8\""),
        ("faults: [write 5 objects of 3MB]", "at most 1MB"),
        (
            "faults: [save snapshot, at 1m restore snapshot on w1]",
            "cannot restore a snapshot on a worker",
        ),
        ("expect: [everything works]", "an expectation is one of"),
        ("expect: [unknown/a is Ready within 1s]", "unknown resource type \"unknown\""),
        ("hosts: 0+2", "at least one control host"),
        ("hosts: [1]", "expected a value like \"3+2\""),
        ("manifests: [web.yaml]", "web.yaml does not exist"),
        ("objects: [{kind: Pod}]", "lacks apiVersion"),
        ("objects: [{apiVersion: v1, kind: Pod}]", "lacks metadata.name"),
        ("objects: [{apiVersion: v9, kind: Pod}]", "is not served"),
        ("objects: [{apiVersion: v1, kind: Pod, metadata: {name: a b}}]", "metadata.name must not"),
        ("expect: [cart/a stays Pending]", "unknown resource type \"cart\""),
        ("faults: [delete cart/a]", "unknown resource type \"cart\""),
        ("workers: {memory: much}", "workers: memory must be"),
        ("fautls: []", "fautls"),
        ("chaos: unknown", "chaos: unknown fault profile"),
        ("programs: [{image: a, pul: 1s}]", "pul"),
        ("lasts: long", "invalid duration"),
        ("{chaos: all, lasts: 169h}", "169h is too long; the maximum with chaos is 168h"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.starts_with("a.yaml: ") && error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn host_override_replaces_file_value() {
    let scenario = parse("hosts: 3+2").unwrap().with_hosts("1+10").unwrap();
    assert_eq!((scenario.n_control, scenario.n_workers), (1, 10));
    let result = parse("hosts: 3+2\nfaults: [kill c3]").unwrap().with_hosts("1+10");
    assert!(result.unwrap_err().to_string().contains("unknown host c3"));
}

#[test]
fn chaos_is_limited_to_one_week() {
    let (week, year) = (Duration::from_secs(604_800), Duration::from_secs(31_536_000));
    let without_chaos = parse("lasts: 8760h").unwrap();
    assert_eq!(without_chaos.duration, year);
    let error = without_chaos.clone().with_chaos(Some(FaultProfile::All), None).unwrap_err();
    assert!(error.to_string().contains("the maximum with chaos is 168h"), "{error}");
    assert_eq!(
        without_chaos.with_chaos(Some(FaultProfile::All), Some(week)).unwrap().duration,
        week
    );
}

#[test]
fn all_built_in_scenarios_parse() {
    for (name, _) in BUILT_IN {
        let scenario = Scenario::built_in(name).unwrap();
        assert_eq!(scenario.name, *name);
        assert!(!scenario.expectations.is_empty() || scenario.has_api_clients, "{name}");
    }
}

#[test]
fn generated_faults_round_trip_through_yaml() {
    let text = "{hosts: 3+2, workers: {cpu: 2, zones: [a]}, chaos: all, faults: [at 1m scale deployment/web to 3, at 2m crash c1 at any write], lasts: 3m}";
    let generated = parse(text).unwrap().with_generated_faults(7);
    assert!(generated.faults.faults.len() > 10, "{}", generated.faults);
    let reparsed = parse(&generated.to_yaml()).unwrap();
    assert_eq!(reparsed, generated);
    assert_eq!(reparsed.with_generated_faults(8), generated, "no randomness remains");
}
