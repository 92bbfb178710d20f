//! Tests of the DynamicResources plugin and of the allocator behind it.

use kactor_cache::ObjectChange;
use kactor_cache::devices::POD_CLAIM_NAME;
use kactor_cache::fixture::{self, ClusterFixture};

use super::*;

/// Two devices on `a`, one on `b`, and one that is available on all nodes.
const DEVICES: &str = r#"
node/a
node/b
deviceclass/gpu .spec={"selectors":[{"cel":{"expression":"device.driver == 'x.y'"}}],"config":[{"opaque":{"driver":"x.y","parameters":{}}}]}
deviceclass/net .spec={"selectors":[{"cel":{"expression":"device.driver == 'net.y'"}}]}
devices/a .spec={"driver":"x.y","nodeName":"a","pool":{"name":"a","generation":2,"resourceSliceCount":1},"devices":[{"name":"small","attributes":{"rack":{"int":1},"version":{"version":"1.2.0"}},"capacity":{"memory":{"value":"10Gi"}}},{"name":"big","attributes":{"rack":{"int":2},"version":{"version":"2.0.0"}},"capacity":{"memory":{"value":"40Gi"}}}]}
devices/old .spec={"driver":"x.y","nodeName":"b","pool":{"name":"a","generation":1,"resourceSliceCount":1},"devices":[{"name":"stale"},{"name":"stale2"}]}
devices/b .spec={"driver":"x.y","nodeName":"b","pool":{"name":"b","generation":1,"resourceSliceCount":1},"devices":[{"name":"only","attributes":{"rack":{"int":1}},"taints":[{"key":"hot","effect":"NoSchedule"}]}]}
devices/net .spec={"driver":"net.y","allNodes":true,"pool":{"name":"n","generation":1,"resourceSliceCount":1},"devices":[{"name":"port"}]}
"#;

fn build_node_cache(fixture: &ClusterFixture) -> NodeInfoCache {
    let mut nodes = NodeInfoCache::default();
    for object in fixture.cache().objects() {
        let change = ObjectChange::added(object.clone());
        nodes.apply(&change);
        nodes.storage.devices.copy_side_tables(&change, fixture.cache());
    }
    nodes
}

fn pending_pod(fixture: &ClusterFixture) -> PendingPod {
    let pod = fixture.cache().pods().get(fixture.subject()).unwrap();
    PendingPod::new(pod, Vec::new())
}

/// `requests` is JSON; `extra_lines` are additional fixture lines.
fn cluster_with_claim(requests: &str, extra_lines: &str) -> ClusterFixture {
    fixture::parse(&format!(
        "{DEVICES}{extra_lines}\nclaim/c .spec={{\"devices\":{{\"requests\":{requests}}}}}\n\
         pod/p .spec.resourceClaims=[{{\"name\":\"g\",\"resourceClaimName\":\"c\"}}] <- subject"
    ))
}

fn gpu_request(extra_fields: &str) -> String {
    format!(r#"[{{"name":"g","exactly":{{"deviceClassName":"gpu"{extra_fields}}}}}]"#)
}

/// Returns the devices allocated on `a` and `b`, or the reason why the pod is unschedulable.
fn allocated_devices(fixture: &ClusterFixture) -> String {
    let (nodes, pod) = (build_node_cache(fixture), pending_pod(fixture));
    let allocated_on =
        |node: &str| match DynamicResources.before(&pod, &nodes, nodes.index_of(node).unwrap()) {
            PreBindPending(changes) => {
                let names =
                    changes.iter().flat_map(|it| it.allocated_devices()).map(|it| it.name.as_str());
                names.collect::<Vec<_>>().join("+")
            }
            _ => "-".to_owned(),
        };
    match Filter::prepare(&DynamicResources, &pod, &nodes) {
        RejectAllNodes(reason) => reason,
        PerNodeFilter(filter) => {
            for node in ["a", "b"] {
                let fits = filter(nodes.index_of(node).unwrap()) == Verdict::Fits;
                assert_eq!(
                    fits,
                    allocated_on(node) != "-",
                    "Filter and PreBind must agree on {node}"
                );
            }
            format!("{} {}", allocated_on("a"), allocated_on("b"))
        }
        _ => "skipped".to_owned(),
    }
}

#[test]
fn allocates_matching_devices() {
    let cel =
        |text: &str| gpu_request(&format!(r#","selectors":[{{"cel":{{"expression":"{text}"}}}}]"#));
    // The fixture format needs a single line.
    let alternatives =
        r#"[{"name":"g","firstAvailable":[{"name":"many","deviceClassName":"gpu","count":5},
        {"name":"one","deviceClassName":"gpu"}]},{"name":"n","exactly":{"deviceClassName":"net"}}]"#
            .replace('\n', "");
    let tolerates_hot = r#","tolerations":[{"key":"hot","operator":"Exists"}]"#;
    for (requests, expected) in [
        (gpu_request(""), "small -"),
        (gpu_request(tolerates_hot), "small only"),
        (gpu_request(r#","count":2"#), "small+big -"),
        (gpu_request(r#","count":3"#), "- -"),
        (gpu_request(r#","allocationMode":"All""#), "small+big -"),
        (cel("device.attributes['x.y'].rack == 2"), "big -"),
        (cel("device.capacity['x.y'].memory.compareTo(quantity('20Gi')) > 0"), "big -"),
        (cel("device.attributes['x.y'].version.isGreaterThan(semver('1.9.9'))"), "big -"),
        (cel("'z' in device.attributes['net.y']"), "- -"),
        (cel("!has(device.attributes['unknown.y'].z)"), "small -"),
        (cel("!('net.y' in device.attributes) && 'x.y' in device.capacity"), "small -"),
        (alternatives, "small+port -"),
    ] {
        assert_eq!(allocated_devices(&cluster_with_claim(&requests, "")), expected, "{requests}");
    }
    let no_class = gpu_request("").replace("\"gpu\"", "\"none\"");
    assert_eq!(
        allocated_devices(&cluster_with_claim(&no_class, "")),
        "request g: device class none does not exist"
    );
    assert!(
        allocated_devices(&cluster_with_claim(&cel("device.foo("), ""))
            .contains("CEL compile error")
    );
}

#[test]
fn search_is_bounded() {
    const N_REQUESTS: usize = 20;
    let alternative = |rack: usize| {
        json!({"name": "w", "deviceClassName": "gpu", "allocationMode": "All",
            "selectors": [{"cel": {"expression": format!("device.attributes['x.y'].rack == {rack}")}}]})
    };
    let racks = 10..10 + N_REQUESTS;
    let device =
        |rack: usize| json!({"name": format!("d{rack}"), "attributes": {"rack": {"int": rack}}});
    let devices: Vec<Value> = racks.clone().map(device).collect();
    let slice_spec = json!({"driver": "x.y", "nodeName": "a", "devices": devices,
        "pool": {"name": "more", "generation": 1, "resourceSliceCount": 1}});
    // Each request has eight alternatives, and the last one needs the device of the first.
    let request = |rack: usize| json!({"name": format!("r{rack}"), "firstAvailable": vec![alternative(rack); 8]});
    let requests: Vec<Value> = racks.chain([10]).map(request).collect();
    let fixture = cluster_with_claim(
        &json!(requests).to_string(),
        &format!("devices/more .spec={slice_spec}"),
    );
    assert_eq!(allocated_devices(&fixture), "- -");
}

#[test]
fn skips_allocated_devices_and_honors_constraints() {
    let other = r#"claim/d .status={"allocation":{"devices":{"results":[{"request":"g","driver":"x.y","pool":"a","device":"small"}]}}}"#;
    assert_eq!(allocated_devices(&cluster_with_claim(&gpu_request(""), other)), "big -");
    let two_gpus = gpu_request(r#","count":2"#);
    for (constraint, expected) in [("matchAttribute", "- -"), ("distinctAttribute", "small+big -")]
    {
        let requests = format!(r#"{two_gpus},"constraints":[{{"{constraint}":"x.y/rack"}}]"#);
        assert_eq!(allocated_devices(&cluster_with_claim(&requests, "")), expected, "{constraint}");
    }
}

#[test]
fn adds_finalizer_then_allocates_and_reserves() {
    let mut fixture = cluster_with_claim(&gpu_request(""), "");
    let (nodes, pod) = (build_node_cache(&fixture), pending_pod(&fixture));
    let a = nodes.index_of("a").unwrap();
    let PreBindPending(changes) = DynamicResources.before(&pod, &nodes, a) else {
        panic!("expected patches that allocate the devices")
    };
    let [finalizer_patch, allocation_patch] = &changes[..] else { panic!("{changes:?}") };
    assert_eq!(finalizer_patch.patch["metadata"]["finalizers"], json!([CLAIM_FINALIZER]));
    assert_eq!(allocation_patch.subresource, Some("status"));
    let status = &allocation_patch.patch["status"];
    assert_eq!(status["reservedFor"][0]["uid"], "uid-pod-p");
    let devices = &status["allocation"]["devices"];
    let result = json!({"request": "g", "driver": "x.y", "pool": "a", "device": "small"});
    assert_eq!(devices["results"], json!([result]));
    assert_eq!(devices["config"][0]["source"], "FromClass");
    let term = &status["allocation"]["nodeSelector"]["nodeSelectorTerms"][0];
    assert_eq!(term["matchFields"][0]["values"], json!(["a"]));

    let mut claim = fixture.body(&fixture::key_of("claim/c")).unwrap().clone();
    claim["status"] = status.clone();
    fixture.put(&fixture::key_of("claim/c"), claim);
    let nodes = build_node_cache(&fixture);
    assert_eq!(DynamicResources.before(&pod, &nodes, a), PreBindStatus::Ready);
    let b = nodes.index_of("b").unwrap();
    assert_eq!(DynamicResources.before(&pod, &nodes, b), PreBindFailed);
}

#[test]
fn waits_for_claim_generated_from_template() {
    let fixture_text = format!(
        r#"{DEVICES}
pod/p .spec.resourceClaims=[{{"name":"g","resourceClaimTemplateName":"t"}}] <- subject"#
    );
    let mut fixture = fixture::parse(&fixture_text);
    assert_eq!(allocated_devices(&fixture), "pod \"default/p\": ResourceClaim not created yet");
    let requests = gpu_request("");
    fixture.apply_line(&format!(
        r#"claim/p-g-x owner=pod/p .metadata.annotations={{"{POD_CLAIM_NAME}":"g"}} .spec={{"devices":{{"requests":{requests}}}}}"#
    ));
    assert_eq!(allocated_devices(&fixture), "small -");
}

/// One slice of the pool `p`, which has `n_slices`, on node `b`. The slice's other fields are in `fields`.
fn slice_on_b(name: &str, n_slices: i64, mut fields: Value) -> String {
    fields["driver"] = json!("x.y");
    fields["nodeName"] = json!("b");
    fields["pool"] = json!({"name": "p", "generation": 1, "resourceSliceCount": n_slices});
    format!("devices/{name} .spec={fields}\n")
}

/// Another claim, which has these devices of the pool `p`.
fn other_claim(mut results: Vec<Value>) -> String {
    for it in &mut results {
        it["driver"] = json!("x.y");
        it["pool"] = json!("p");
    }
    format!("claim/other .status={}\n", json!({"allocation": {"devices": {"results": results}}}))
}

/// The devices that the requests get on node `b`.
fn allocated_on_b(requests: &[Value], lines: &str) -> String {
    let request = |(index, fields): (usize, &Value)| {
        let mut exactly = fields.clone();
        exactly["deviceClassName"] = json!("gpu");
        json!({"name": format!("r{index}"), "exactly": exactly})
    };
    let requests: Value = requests.iter().enumerate().map(request).collect();
    let on_both = allocated_devices(&cluster_with_claim(&requests.to_string(), lines));
    on_both.split_once(' ').unwrap().1.to_owned()
}

#[test]
fn search_limits_count_comparisons_and_candidates() {
    let slice = |n_devices: usize| {
        let device =
            |it: usize| json!({"name": format!("d{it}"), "attributes": {"rack": {"int": 1}}});
        slice_on_b("many", 1, json!({"devices": (0..n_devices).map(device).collect::<Value>()}))
    };
    let names: Vec<String> = (0..32).map(|it| format!("r{it}")).collect();
    let constraint = json!({"matchAttribute": "x.y/rack", "requests": names});
    let alternative = json!({"name": "s", "deviceClassName": "gpu"});
    for (n_devices, n_alternatives, n_constraints, fits) in
        [(32, 8, 1, true), (32, 1, 160, false), (1000, 1, 0, true), (1000, 8, 0, false)]
    {
        let alternatives = vec![&alternative; n_alternatives];
        let request = |name: &String| json!({"name": name, "firstAvailable": alternatives});
        let requests: Value = names.iter().map(request).collect();
        let constraints = json!(vec![&constraint; n_constraints]);
        // The constraints follow the requests in the claim's `devices`.
        let fields = format!("{requests},\"constraints\":{constraints}");
        let actual = allocated_devices(&cluster_with_claim(&fields, &slice(n_devices)));
        assert_eq!(actual != "- -", fits, "{n_devices} {n_alternatives} {n_constraints}");
    }
}

#[test]
fn shares_never_exceed_capacity() {
    let policy = json!({"default": "2", "validRange": {"min": "2", "step": "2"}});
    let device = json!({"name": "s", "allowMultipleAllocations": true,
        "capacity": {"cores": {"value": "8", "requestPolicy": policy}}});
    let slice = slice_on_b("s", 1, json!({"devices": [device]}));
    let cores = |amount: &str| json!({"capacity": {"requests": {"cores": amount}}});
    let share = |amount: &str| json!({"device": "s", "shareID": "1", "consumedCapacity": {"cores": amount}});
    for (requests, existing, expected) in [
        (vec![cores("8")], vec![], "s"),
        (vec![cores("9")], vec![], "-"),
        (vec![cores("-2")], vec![], "-"),
        (vec![cores("4"), cores("4")], vec![], "s+s"),
        (vec![cores("5"), cores("3")], vec![], "-"),
        (vec![json!({})], vec![share("6")], "s"),
        (vec![json!({})], vec![share("4"), share("4")], "-"),
        (vec![json!({})], vec![json!({"device": "s"})], "-"),
        (vec![json!({"count": 2})], vec![], "-"),
        (vec![json!({"capacity": {"requests": {"unknown": "1"}}})], vec![], "-"),
    ] {
        let lines = format!("{slice}{}", other_claim(existing));
        assert_eq!(allocated_on_b(&requests, &lines), expected, "{requests:?}\n{lines}");
    }
}

#[test]
fn partitions_never_exceed_counters() {
    let counters = |amount: &str| json!({"memory": {"value": amount}});
    let partition = |name: &str, amount: &str| json!({"name": name, "consumesCounters": [{"counterSet": "g", "counters": counters(amount)}]});
    let mut shared = partition("h2", "4");
    shared["allowMultipleAllocations"] = json!(true);
    let devices = slice_on_b(
        "d",
        2,
        json!({"devices": [partition("whole", "8"), partition("h1", "4"), shared]}),
    );
    let set = |name: &str| {
        slice_on_b("c", 2, json!({"sharedCounters": [{"name": name, "counters": counters("8")}]}))
    };
    let (one, share) = (json!({}), json!({"device": "h2", "shareID": "1"}));
    for (requests, counter_slice, existing, expected) in [
        (vec![one.clone()], set("g"), vec![], "whole"),
        (vec![json!({"count": 2})], set("g"), vec![], "h1+h2"),
        (vec![json!({"count": 3})], set("g"), vec![], "-"),
        (vec![one.clone(); 3], set("g"), vec![], "h1+h2+h2"),
        (vec![one.clone()], set("g"), vec![json!({"device": "whole"})], "-"),
        (vec![one.clone()], set("g"), vec![json!({"device": "h1"})], "h2"),
        (vec![one.clone()], set("g"), vec![json!({"device": "h1"}), share], "h2"),
        (vec![one.clone()], set("misnamed"), vec![], "-"),
        (vec![one], String::new(), vec![], "-"),
    ] {
        let lines = format!("{devices}{counter_slice}{}", other_claim(existing));
        assert_eq!(allocated_on_b(&requests, &lines), expected, "{requests:?}\n{lines}");
    }
}

#[test]
fn taint_rules_apply_to_the_devices_that_they_select() {
    let tolerates = r#","tolerations":[{"key":"k","operator":"Exists"}]"#;
    for (selector, effect, fields, expected) in [
        (json!({"device": "small"}), "NoSchedule", "", "big -"),
        (json!({"pool": "a"}), "NoExecute", "", "- -"),
        (json!({"pool": "a"}), "NoExecute", tolerates, "small -"),
        (json!({"device": "small"}), "NoSchedule", r#","allocationMode":"All""#, "- -"),
        (json!({}), "None", "", "small -"),
        (Value::Null, "NoSchedule", "", "small -"),
    ] {
        let rule = json!({"deviceSelector": selector, "taint": {"key": "k", "effect": effect}});
        let fixture =
            cluster_with_claim(&gpu_request(fields), &format!("taintrule/r .spec={rule}"));
        assert_eq!(allocated_devices(&fixture), expected, "{rule} {fields}");
    }
}

#[test]
fn binding_conditions_decide_pre_bind() {
    let condition = |kind: &str, status: &str| json!({"type": kind, "status": status});
    for (conditions, seconds, expected) in [
        (vec![], 599, PreBindPending(Vec::new())),
        (vec![condition("Attached", "False")], 0, PreBindPending(Vec::new())),
        (vec![], 600, PreBindFailed),
        (vec![condition("Attached", "True")], 600, PreBindStatus::Ready),
        (vec![condition("Attached", "True"), condition("Broken", "True")], 0, PreBindFailed),
    ] {
        let result = json!({"device": "d", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]});
        let status = json!({
            "allocation": {"allocationTimestamp": "1970-01-01T00:00:00Z", "devices": {"results": [result]}},
            "reservedFor": [{"uid": "uid-pod-p"}],
            "devices": [{"device": "d", "conditions": conditions}],
        });
        let mut fixture = cluster_with_claim("[]", "");
        fixture.apply_line(&format!("claim/c .status={status}"));
        let (mut nodes, pod) = (build_node_cache(&fixture), pending_pod(&fixture));
        nodes.storage.devices.now = Some(kactor_protocol::Timestamp::from_seconds(seconds));
        assert_eq!(DynamicResources.before(&pod, &nodes, 0), expected, "{status} at {seconds}");
    }
}

#[test]
fn init_containers_reuse_the_devices_of_extended_resources() {
    const GPU: &str = "deviceclass.resource.kubernetes.io/gpu";
    let container = |name: &str, count: &str| json!({"name": name, "resources": {"requests": {"cpu": "1", GPU: count}}});
    let (init, main) = (json!([container("i", "2")]), json!([container("m", "1")]));
    let mut fixture = fixture::parse(&format!(
        "{DEVICES}pod/p .spec.initContainers={init} .spec.containers={main} <- subject"
    ));
    assert_eq!(allocated_devices(&fixture), "- -", "the node does not declare the feature");
    fixture.apply_line(r#"node/a .status.declaredFeatures=["DRAExtendedResource"]"#);
    assert_eq!(allocated_devices(&fixture), "small+big -");
    let (nodes, pod) = (build_node_cache(&fixture), pending_pod(&fixture));
    let a = nodes.index_of("a").unwrap();
    let PreBindPending(patches) = DynamicResources.before(&pod, &nodes, a) else {
        panic!("expected patches that create the claim")
    };
    let [create, _, pod_status] = &patches[..] else { panic!("{patches:?}") };
    assert!(create.is_create());
    let mapping = |container: &str, request: &str| json!({"containerName": container, "resourceName": GPU, "requestName": request});
    let expected = json!({"resourceClaimName": create.key.name(), "requestMappings": [
        mapping("m", "container-1-request-1"),
        mapping("i", "container-1-request-1"),
        mapping("i", "container-0-request-1"),
    ]});
    assert_eq!(pod_status.patch["status"]["extendedResourceClaimStatus"], expected);

    // A node that offers the resource itself needs no claim.
    fixture.apply_line(&format!("node/a .status.allocatable={}", json!({GPU: "2"})));
    assert_eq!(DynamicResources.before(&pod, &build_node_cache(&fixture), a), PreBindStatus::Ready);
}

#[test]
fn validates_arguments() {
    for (args, expected) in [
        (json!({}), Ok(600)),
        (json!({"bindingTimeout": "1m", "filterTimeout": "10s"}), Ok(60)),
        (json!({"bindingTimeout": "1ms"}), Err("bindingTimeout".to_owned())),
        (json!({"filterTimeout": "-1s"}), Err("filterTimeout".to_owned())),
    ] {
        let plugin = DynamicResources.configured(&args).map_err(|it| it.at);
        let timeout = plugin.map(|it| it.pre_bind().unwrap().wait_max().as_secs());
        assert_eq!(timeout, expected, "{args}");
    }
}
