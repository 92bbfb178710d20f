//! Tests of APIService registration and availability.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::fixture::{self, key_of as fixture_key};
use kactor_protocol::Timestamp;

use super::*;
use crate::plan::{Observations, RequestFailure};
use crate::testing::FakeCluster;

fn controller() -> ApiServiceController {
    ApiServiceController { built_in: vec![("apps".to_owned(), "v1".to_owned())] }
}

const SERVER: &str = r#"apiservice/v1.example.com .spec.service={"namespace":"default","name":"server","port":443} <- subject"#;

/// Returns the condition written for the APIService in `SERVER`, or the query that is planned first.
fn availability(extra_objects: &str, response: Option<Result<(), &str>>) -> String {
    let fixture = fixture::parse(&format!("{SERVER}\n{extra_objects}"));
    let mut observations = Observations::default();
    if let Some(response) = response {
        let failure = |message: &str| RequestFailure {
            code: 503,
            reason: "ServiceUnavailable".to_owned(),
            message: message.to_owned(),
        };
        let response = response.map(|()| Arc::new(Value::Null)).map_err(failure);
        observations.query_results =
            BTreeMap::from([(PlanQuery::discovery("example.com", "v1"), response)]);
    }
    let now = Timestamp::from_seconds(100);
    let ctx = ReconcileContext {
        cache: fixture.cache(),
        key: fixture.subject(),
        observations: &observations,
        now,
    };
    let plan = controller().reconcile(&ctx, &mut ());
    let Some(request) = plan.requests.first() else { return String::new() };
    let crate::plan::PlanOperation::Patch { patch, .. } = &request.operation else {
        return request.to_string();
    };
    let condition = &patch["status"]["conditions"][0];
    let text = |field: &str| condition[field].as_str().unwrap_or_default().to_owned();
    format!("{} {}: {}", text("status"), text("reason"), text("message"))
}

#[test]
fn server_is_available_after_discovery_succeeds() {
    let service = r#"svc/server .spec.ports=[{"name":"https","port":443}]"#;
    let slice = |ready: bool| {
        let label = r#".metadata.labels={"kubernetes.io/service-name":"server"}"#;
        let ports = r#".ports=[{"name":"https","port":8443}]"#;
        let endpoints = format!(r#".endpoints=[{{"conditions":{{"ready":{ready}}}}}]"#);
        format!("{service}\nslice/server-1 {label} {ports} {endpoints}")
    };
    let (ready_slice, unready_slice) = (slice(true), slice(false));
    for (extra_objects, response, expected) in [
        ("", None, r#"False ServiceNotFound: service/server in "default" is not present"#),
        (
            "svc/server",
            None,
            r#"False ServicePortError: service/server in "default" is not listening on port 443"#,
        ),
        (
            service,
            None,
            r#"False EndpointsNotFound: cannot find endpointslices for service/server in "default""#,
        ),
        (
            &*unready_slice,
            None,
            r#"False MissingEndpoints: endpointslices for service/server in "default" have no addresses with port name "https""#,
        ),
        (&*ready_slice, None, "query discovery of example.com/v1"),
        (&*ready_slice, Some(Err("no response")), "False FailedDiscoveryCheck: no response"),
        (&*ready_slice, Some(Ok(())), "True Passed: all checks passed"),
    ] {
        assert_eq!(availability(extra_objects, response), expected, "{extra_objects}");
    }
}

#[test]
fn registers_locally_served_versions() {
    let mut fake = FakeCluster::new("crd/widgets.example.com\ncrd/gadgets.example.com");
    let (custom, apps) =
        (fixture_key("apiservice/v1.example.com"), fixture_key("apiservice/v1.apps"));
    fake.settle(&controller());
    assert_eq!(fake.fixture.body(&custom).unwrap()["spec"]["groupPriorityMinimum"], 1000);

    let mut spec = fake.fixture.body(&custom).unwrap()["spec"].clone();
    spec["service"] = json!({"namespace": "a", "name": "b", "port": 443});
    fake.set_field(&custom, "/spec", spec);
    fake.settle(&controller());
    assert!(
        fake.fixture.body(&custom).unwrap()["spec"]["service"].is_null(),
        "the manual change is reverted"
    );

    fake.fixture.delete(&fixture_key("crd/widgets.example.com"));
    fake.settle(&controller());
    assert!(fake.fixture.body(&custom).is_some(), "another CRD of the group remains");
    let deletion = fake.fixture.delete(&fixture_key("crd/gadgets.example.com"));
    assert_eq!(
        crate::testing::affected_keys(&controller(), &deletion, fake.fixture.cache()),
        std::slice::from_ref(&custom)
    );
    fake.settle(&controller());
    assert!(fake.fixture.body(&custom).is_none());

    fake.reconcile(&controller(), &apps);
    assert!(fake.fixture.body(&apps).is_some(), "built-in APIServices are recreated");
}
