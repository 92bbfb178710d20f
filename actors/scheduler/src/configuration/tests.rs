//! Tests of parsing and validating scheduler configuration files.

use kactor_cache::{ObjectChange, fixture};
use serde_json::json;

use super::*;
use crate::scheduler::{Scheduler, SchedulingOutcome};

fn parse_config(config_file: &Value) -> Result<SchedulerConfiguration, ConfigFieldError> {
    let read_file = |name: &str| match name {
        "/ca.pem" => Ok("PEM".to_owned()),
        _ => Err(format!("{name}: no such file")),
    };
    SchedulerConfiguration::read(config_file, &PluginRegistry::default(), &read_file)
}

#[test]
fn accepts_kube_scheduler_config_unchanged() {
    let config = parse_config(&json!({
        "apiVersion": API_VERSION,
        "kind": KIND,
        "leaderElection": {"leaderElect": true},
        "clientConnection": null,
        "parallelism": 16,
        "percentageOfNodesToScore": 30,
        "podInitialBackoffSeconds": 2,
        "podMaxBackoffSeconds": null,
        "profiles": [
            {"schedulerName": "default-scheduler", "plugins": null},
            {
                "schedulerName": "packed",
                "percentageOfNodesToScore": 70,
                "plugins": {
                    "preFilter": {"enabled": [{"name": "NodeResourcesFit"}]},
                    "filter": {"enabled": [{"name": "NodeResourcesFit"}], "disabled": [{"name": "*"}]},
                    "reserve": {"enabled": [{"name": "VolumeBinding"}]},
                    "multiPoint": {"disabled": [{"name": "ImageLocality"}, {"name": "GangScheduling"}]},
                    "preScore": {"disabled": [{"name": "*"}]},
                    "score": {"enabled": [{"name": "NodeResourcesFit", "weight": 5}]},
                },
                "pluginConfig": [
                    {"name": "NodeResourcesFit", "args": {
                        "apiVersion": API_VERSION, "kind": "NodeResourcesFitArgs",
                        "scoringStrategy": {"type": "MostAllocated"},
                    }},
                ],
            },
        ],
    }))
    .unwrap();
    let [default, packed] = &config.profiles[..] else { panic!("expected two profiles") };
    assert_eq!([default.nodes_percent, packed.nodes_percent], [30, 70]);
    assert_eq!(
        config.back_off,
        BackOff { min: Duration::from_secs(2), max: Duration::from_secs(10) }
    );
    assert_eq!(packed.filters().map(|it| it.0).collect::<Vec<_>>(), ["NodeResourcesFit"]);
    assert_eq!(packed.scores().map(|it| it.1).collect::<Vec<_>>(), [5]);
    assert_eq!(
        config.notes,
        [
            "leaderElection is ignored",
            "parallelism is ignored",
            "profiles[1]: GangScheduling is not a plugin in kactor and cannot be configured or disabled",
        ]
    );
    let minimal = parse_config(&json!({})).unwrap();
    assert_eq!(minimal.profiles[0].scheduler_name, DEFAULT_SCHEDULER);
    assert_eq!((minimal.back_off, minimal.notes.len()), (BackOff::default(), 0));
}

#[test]
fn validates_built_in_plugin_args() {
    let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
        {"matchExpressions": [{"key": "a", "operator": "Exists"}]}]}});
    let spread =
        json!({"topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"});
    for (name, good, bad, expected) in [
        (
            "NodeAffinity",
            json!({"addedAffinity": affinity}),
            json!({"addedAffinity": {"required": {}}}),
            "addedAffinity.required: unknown field",
        ),
        (
            "PodTopologySpread",
            json!({"defaultingType": "List", "defaultConstraints": [spread]}),
            json!({"defaultConstraints": [spread]}),
            "defaultingType: must be List",
        ),
        (
            "InterPodAffinity",
            json!({"hardPodAffinityWeight": 0}),
            json!({"hardPodAffinityWeight": 101}),
            "hardPodAffinityWeight: 101 is not in valid range [0, 100]",
        ),
        (
            "DefaultPreemption",
            json!({"minCandidateNodesPercentage": 0}),
            json!({"minCandidateNodesPercentage": 0, "minCandidateNodesAbsolute": 0}),
            "minCandidateNodesPercentage: cannot be zero",
        ),
        (
            "VolumeBinding",
            json!({"bindTimeoutSeconds": 60}),
            json!({"bindTimeoutSeconds": -1}),
            "bindTimeoutSeconds: invalid value",
        ),
        (
            "NodeResourcesFit",
            json!({"ignoredResourceGroups": ["a.com"]}),
            json!({"scoringStrategy": {"type": "Best"}}),
            "scoringStrategy.type: \"Best\"",
        ),
        (
            "NodeResourcesBalancedAllocation",
            json!({"resources": [{"name": "a.com/gpu", "weight": 1}]}),
            json!({"resources": [{"name": "cpu", "weight": 2}]}),
            "resources[0].weight: must be 1",
        ),
    ] {
        let parse_with_args = |args: &Value| {
            parse_config(&json!({"profiles": [{"pluginConfig": [{"name": name, "args": args}]}]}))
        };
        assert_eq!(parse_with_args(&good).err(), None, "{name}");
        let error = parse_with_args(&bad).err().map(|it| it.to_string()).unwrap_or_default();
        let expected = format!("profiles[0].pluginConfig[0].args.{expected}");
        assert!(error.starts_with(&expected), "{error}");
    }
}

/// Schedules the one pending pod with these plugin arguments, and returns its node or the failure message.
fn schedule_with_args(plugin: &str, args: &Value, fixture_text: &str) -> String {
    let config =
        parse_config(&json!({"profiles": [{"pluginConfig": [{"name": plugin, "args": args}]}]}));
    let mut scheduler = Scheduler::configured(config.unwrap(), 1);
    let fixture = fixture::parse(fixture_text);
    let changes: Vec<ObjectChange> =
        fixture.cache().objects().cloned().map(ObjectChange::added).collect();
    scheduler.apply_changes(&changes, fixture.cache());
    let step = scheduler.step(fixture.cache(), Duration::from_secs(1));
    match (&step.binds[..], &step.outcomes[..]) {
        ([bind], []) => bind.node.to_string(),
        ([], [SchedulingOutcome::Unschedulable { fit_error, .. }]) => fit_error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn plugin_args_affect_placement() {
    let only_ssd = json!({"addedAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
        "nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]}}});
    let spread = json!({"defaultingType": "List", "defaultConstraints": [
        {"topologyKey": "topology.kubernetes.io/zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}]});
    let half_full = "node/a\nnode/b\npod/x cpu=2 memory=4Gi node=a\npod/p cpu=1 memory=2Gi";
    let two_zones =
        "svc/web\nnode/a zone=x\nnode/b zone=y unschedulable\npod/w app=web node=a\npod/p app=web";
    let gpu = r#"pod/p .spec.containers.0.resources={"requests":{"a.com/gpu":"1"}}"#;
    for (plugin, args, fixture_text, expected) in [
        ("NodeAffinity", &only_ssd, "node/a\nnode/b label=disk:ssd\npod/p", "b"),
        (
            "NodeAffinity",
            &only_ssd,
            "node/a\npod/p",
            "0/1 nodes are available: 1 node(s) didn't match scheduler-enforced node affinity.",
        ),
        ("NodeResourcesFit", &json!({}), half_full, "b"),
        (
            "NodeResourcesFit",
            &json!({"scoringStrategy": {"type": "MostAllocated"}}),
            half_full,
            "a",
        ),
        (
            "NodeResourcesFit",
            &json!({"ignoredResources": ["a.com/gpu"]}),
            format!("node/a\n{gpu}").as_str(),
            "a",
        ),
        ("PodTopologySpread", &json!({}), two_zones, "a"),
        (
            "PodTopologySpread",
            &spread,
            two_zones,
            "0/2 nodes are available: 1 node(s) didn't match pod topology spread constraints, \
             1 node(s) were unschedulable.",
        ),
    ] {
        let actual = schedule_with_args(plugin, args, fixture_text);
        assert!(actual.starts_with(expected), "{plugin} {args}: {actual}");
    }
}

#[test]
fn rejects_invalid_config_with_field_path() {
    let profile = |value: Value| json!({"profiles": [value]});
    let two_profiles = |second: Value| json!({"profiles": [{"schedulerName": "a"}, second]});
    let extender = |value: Value| json!({"extenders": [value]});
    for (config_file, expected) in [
        (json!({"profile": []}), "profile: unknown field `profile`"),
        (
            profile(json!({"plugins": {"scores": {}}})),
            "profiles[0].plugins.scores: unknown extension point",
        ),
        (
            profile(json!({"plugins": {"score": {"enabled": [{"nam": "x"}]}}})),
            "profiles[0].plugins.score.enabled[0].nam: unknown field",
        ),
        (
            profile(json!({"plugins": {"filter": {"enabled": [{"name": "Nope"}]}}})),
            "profiles[0].plugins: profile default-scheduler: no plugin is registered as \"Nope\"",
        ),
        (
            profile(json!({"pluginConfig": [{"name": "Nope", "args": {}}]})),
            "profiles[0].pluginConfig[0]: no plugin is registered as \"Nope\"",
        ),
        (
            profile(json!({"pluginConfig": [{"name": "NodePorts", "args": {"a": 1}}]})),
            "profiles[0].pluginConfig[0].args: NodePorts takes no arguments",
        ),
        (
            profile(json!({"pluginConfig": [{"name": "NodePorts", "args": {"kind": "X"}}]})),
            "profiles[0].pluginConfig[0].args.kind: must be \"NodePortsArgs\", but is \"X\"",
        ),
        (two_profiles(json!({})), "profiles[1].schedulerName: Required value"),
        (
            two_profiles(json!({"schedulerName": "a"})),
            "profiles[1].schedulerName: Duplicate value: \"a\"",
        ),
        (json!({"percentageOfNodesToScore": 101}), "percentageOfNodesToScore: 101 is not in"),
        (json!({"podInitialBackoffSeconds": 0}), "podInitialBackoffSeconds: must be greater"),
        (json!({"podMaxBackoffSeconds": 0}), "podMaxBackoffSeconds: must be greater than or"),
        (extender(json!({"urlPrefix": "x:1"})), "extenders[0].urlPrefix: \"x:1\" does not start"),
        (
            extender(json!({"urlPrefix": "http://x", "prioritizeVerb": "p"})),
            "extenders[0].weight: must have a positive weight",
        ),
        (
            extender(json!({"urlPrefix": "http://x", "managedResources": [{"name": "cpu"}]})),
            "extenders[0].managedResources[0].name: \"cpu\" is an invalid",
        ),
        (
            extender(json!({"urlPrefix": "https://x", "tlsConfig": {"caFile": "/none"}})),
            "extenders[0].tlsConfig.caFile: /none: no such file",
        ),
        (
            extender(json!({"urlPrefix": "https://x", "tlsConfig": {"insecure": true}})),
            "extenders[0].tlsConfig.insecure: is not supported",
        ),
    ] {
        let error = parse_config(&config_file).err().map(|it| it.to_string()).unwrap_or_default();
        assert!(error.starts_with(expected), "{config_file}: {error}");
    }
}

#[test]
fn parses_extender_resources_and_ca_bundle() {
    let config = parse_config(&json!({"extenders": [{
        "urlPrefix": "https://gpu.example:9/scheduler/",
        "filterVerb": "filter",
        "preemptVerb": "preempt",
        "enableHTTPS": true,
        "tlsConfig": {"caFile": "/ca.pem"},
        "httpTimeout": "200ms",
        "nodeCacheCapable": true,
        "managedResources": [{"name": "a.com/gpu", "ignoredByScheduler": true}],
        "ignorable": true,
    }]}))
    .unwrap();
    let expected = Extender {
        url: "https://gpu.example:9/scheduler".to_owned(),
        filter: "filter".to_owned(),
        prioritize: String::new(),
        preempt: "preempt".to_owned(),
        bind: String::new(),
        weight: 0,
        timeout: Duration::from_millis(200),
        // The plugin API's name for `nodeCacheCapable`.
        knows_nodes: true,
        is_ignorable: true,
        resources: vec!["a.com/gpu".to_owned()],
        ca_bundle: b"PEM".to_vec(),
    };
    assert_eq!(config.extenders, [Arc::new(expected)]);
    assert_eq!(config.notes, [""; 0]);
}
