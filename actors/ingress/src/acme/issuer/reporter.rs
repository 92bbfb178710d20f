//! Decides what is reported about each certificate, in Events and in `kactor decisions`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use kactor_protocol::work::{DecisionSummary, object_name};
use kactor_runtime::work::{DecisionFacts, clip};
use serde::{Deserialize, Serialize};

use crate::acme::certificate_requests::{CertificateRequest, CertificateRequests};

/// Events expire after an hour, so a lasting problem is reported again. This also bounds the effect of a clock change.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// One piece of news about a certificate.
#[derive(Serialize, Deserialize)]
pub(in crate::acme) struct CertificateReport {
    /// One for each object that asks for the certificate.
    #[serde(skip)]
    pub events: Vec<ObjectEvent>,
    first_object: Option<Key>,
    names: String,
    result: String,
}

impl CertificateReport {
    fn new(
        request: &CertificateRequest,
        severity: EventSeverity,
        reason: &'static str,
        message: &str,
    ) -> Self {
        let names: Vec<&str> = request.names.iter().map(String::as_str).collect();
        let event = |it| ObjectEvent::new(it, severity, reason, message);
        Self {
            events: request.objects.iter().map(event).collect(),
            first_object: request.objects.first().cloned(),
            names: clip(&names.join(", ")).to_owned(),
            result: format!("{reason}: {}", clip(message)),
        }
    }
}

impl DecisionFacts for CertificateReport {
    fn describe(self) -> DecisionSummary {
        let object = self.first_object.map(|it| object_name(it.as_str())).unwrap_or_default();
        DecisionSummary {
            trigger: format!("{object} asks for a certificate"),
            plan: vec![format!("keep a valid certificate for {}", self.names)],
            result: self.result,
            ..DecisionSummary::default()
        }
    }
}

#[derive(Default)]
pub(super) struct Reporter {
    reports: Vec<(Key, CertificateReport)>,
    /// For each Secret, its last warning, the objects that got it, and when.
    warnings: BTreeMap<Key, (String, BTreeSet<Key>, Timestamp)>,
}

impl Reporter {
    pub fn take_reports(&mut self) -> Vec<(Key, CertificateReport)> {
        std::mem::take(&mut self.reports)
    }

    pub fn retain(&mut self, requests: &CertificateRequests) {
        self.warnings.retain(|key, _| requests.contains_key(key));
    }

    pub fn has_warned(&self, secret: &Key) -> bool {
        self.warnings.contains_key(secret)
    }

    pub fn warn(
        &mut self,
        (secret, request): (&Key, &CertificateRequest),
        reason: &'static str,
        message: String,
        now: Timestamp,
    ) {
        let is_known = self.warnings.get(secret).is_some_and(|(text, objects, at)| {
            *text == message && *objects == request.objects && now.since(*at) < REPORT_INTERVAL / 2
        });
        if !is_known {
            let report = CertificateReport::new(request, EventSeverity::Warning, reason, &message);
            self.reports.push((secret.clone(), report));
            self.warnings.insert(secret.clone(), (message, request.objects.clone(), now));
        }
    }

    /// `kactor why` reads this Event as the end of the Secret's last problem.
    pub fn inform(
        &mut self,
        (secret, request): (&Key, &CertificateRequest),
        reason: &'static str,
        message: &str,
    ) {
        self.warnings.remove(secret);
        let report = CertificateReport::new(request, EventSeverity::Normal, reason, message);
        self.reports.push((secret.clone(), report));
    }
}
