//! Decides which Events the objects that ask for a certificate get.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use crate::acme::certificate_requests::{CertificateRequest, CertificateRequests};

/// Events expire after an hour, so a lasting problem is reported again. This also bounds the effect of a clock change.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(30 * 60);

#[derive(Default)]
pub(super) struct Reporter {
    events: Vec<ObjectEvent>,
    /// For each Secret, its last warning, the objects that got it, and when.
    warnings: BTreeMap<Key, (String, BTreeSet<Key>, Timestamp)>,
}

impl Reporter {
    pub fn take_events(&mut self) -> Vec<ObjectEvent> {
        std::mem::take(&mut self.events)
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
            let event = |it| ObjectEvent::new(it, EventSeverity::Warning, reason, &message);
            self.events.extend(request.objects.iter().map(event));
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
        let event = |it| ObjectEvent::new(it, EventSeverity::Normal, reason, message);
        self.events.extend(request.objects.iter().map(event));
    }
}
