//! Metrics about what the API server depends on: aggregated API servers and the cluster's CA.

use kactor_api::Api;
use kactor_metrics::{MetricType, MetricsPage};
use x509_parser::pem::Pem;

pub(crate) fn render(api: &Api, ca_pem: &str, page: &mut MetricsPage) {
    let help = "1 if the APIService is unavailable, otherwise 0.";
    let mut family = page.family("aggregator_unavailable_apiservice", MetricType::Gauge, help);
    let services = api.api_services();
    let built_in = api.built_in_versions().into_iter();
    for (group, version) in
        built_in.filter(|(group, version)| services.find(group, version).is_none())
    {
        family.sample(&[("name", &format!("{version}.{group}"))], 0.0, None);
    }
    for it in services.iter() {
        let name = format!("{}.{}", it.version, it.group);
        family.sample(&[("name", &name)], f64::from(!it.is_available), None);
    }
    let help = "Number of times that the APIService became unavailable.";
    let mut family =
        page.family("aggregator_unavailable_apiservice_total", MetricType::Counter, help);
    for it in services.iter() {
        let name = format!("{}.{}", it.version, it.group);
        for (reason, n) in services.outages(it).into_iter().flatten() {
            family.sample(&[("name", &name), ("reason", reason)], *n as f64, None);
        }
    }
    let expiries = Pem::iter_from_buffer(ca_pem.as_bytes())
        .map_while(Result::ok)
        .filter_map(|it| it.parse_x509().ok().map(|it| it.validity().not_after.timestamp()));
    if let Some(expiry) = expiries.min() {
        let name = "kactor_ca_certificate_expiration_timestamp_seconds";
        let help = "When the cluster's CA certificate expires, in seconds since the Unix epoch.";
        page.add_unlabeled(name, MetricType::Gauge, help, expiry as f64);
    }
}
