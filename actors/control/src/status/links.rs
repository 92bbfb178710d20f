//! Which hosts are disconnected, and when the certificates of the connected ones expire.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_protocol::{HostId, Timestamp};
use kactor_text::format::format_duration;
use kactor_transport::{HostLinks, LinkError, LinkErrorKind, Priority};

/// Maximum number of hosts listed with their connection error.
const DISCONNECTED_HOSTS_MAX: usize = 8;

/// Lists the disconnected hosts with their connection errors (for example, that a host no longer recognizes this one).
/// The result is a suffix for another message, and is empty if all hosts are connected.
pub fn describe_disconnected(connections: &dyn HostLinks) -> String {
    let errors = Vec::from_iter(disconnected_hosts(connections).take(DISCONNECTED_HOSTS_MAX));
    list_with_advice(&errors, connections.status().iter().all(|it| !it.is_live))
}

/// Whether every host that this one dials refuses it as no member. Their error then says all that helps.
pub fn is_refused_by_all(connections: &dyn HostLinks) -> bool {
    let errors = Vec::from_iter(disconnected_hosts(connections));
    connections.connected().is_empty() && are_all(&errors, LinkErrorKind::NotAMember)
}

fn are_all(errors: &[(HostId, LinkError)], kind: LinkErrorKind) -> bool {
    !errors.is_empty() && errors.iter().all(|(_, it)| it.kind == kind)
}

/// Returns each host whose connection has ended or failed, with the error.
pub fn disconnected_hosts(
    connections: &dyn HostLinks,
) -> impl Iterator<Item = (HostId, LinkError)> {
    let status = connections.status().into_iter();
    status
        .filter(|it| !it.is_live && it.priority == Priority::Latency)
        .filter_map(|it| Some((it.host, it.last_error?)))
}

fn list_with_advice(errors: &[(HostId, LinkError)], is_alone: bool) -> String {
    if errors.is_empty() {
        return String::new();
    }
    let descriptions =
        Vec::from_iter(errors.iter().map(|(host, error)| format!("{host} ({error})")));
    if is_alone && are_all(errors, LinkErrorKind::NotAMember) {
        return format!("; refused by every host, such as {}", descriptions[0]);
    }
    let advice = match is_alone {
        _ if errors.iter().any(|(_, it)| it.kind == LinkErrorKind::ExpiredCertificate) => {
            "; compare `date` on the hosts, because a clock that is far ahead takes valid certificates for expired"
        }
        true if are_all(errors, LinkErrorKind::UntrustedCertificate) => {
            "; the certificate there is not from this cluster's CA, so another cluster may have that address now, as \
             after a reinstall; to join that one, run `kactor down && kactor recover --join-again`, which keeps this \
             host's volumes, and then its join command"
        }
        true => {
            "; if all hosts have new addresses, stop kactor on this host and start it with `kactor up \
                 --peer HOST:PORT`, giving the new address of another host"
        }
        false => "",
    };
    format!("; not connected to: {}{advice}", descriptions.join(", "))
}

/// The expiry times of this host's certificate and those of connected hosts.
#[derive(Clone)]
pub struct CertificateExpiry {
    pub now: Timestamp,
    /// The lifetime of a newly issued certificate.
    pub lifetime: Duration,
    pub not_after: BTreeMap<HostId, Timestamp>,
}

impl CertificateExpiry {
    pub fn time_left(&self, host: &HostId) -> Option<Duration> {
        let not_after = self.not_after.get(host)?;
        Some(Duration::from_millis(not_after.0.saturating_sub(self.now.0)))
    }

    /// Renewal starts when a third of the lifetime is left, so less than a quarter means that it is failing.
    pub fn problem(&self) -> Option<String> {
        let overdue = |host: &HostId| self.time_left(host).filter(|it| *it < self.lifetime / 4);
        let (host, time_left) = self
            .not_after
            .keys()
            .filter_map(|host| Some((host, overdue(host)?)))
            .min_by_key(|(_, time_left)| *time_left)?;
        let when = match time_left.is_zero() {
            true => "has expired".to_owned(),
            false => format!("expires in {}", format_duration(time_left.as_secs())),
        };
        Some(format!(
            "the certificate of host {host} {when} and its renewal is overdue; `kactor inspect \
                 host-certificate --host {host}` shows the last error; if there is none, correct that host's clock"
        ))
    }
}

/// The certificate expiry times of this host and the connected hosts. `lifetime` is that of a new certificate.
pub fn certificate_expiry(
    connections: &dyn HostLinks,
    now: Timestamp,
    lifetime: Duration,
) -> CertificateExpiry {
    let live_connections = connections.status().into_iter().filter(|it| it.is_live);
    // While a host's connections are switching to a new certificate, use the earlier expiry.
    let mut not_after: BTreeMap<HostId, Timestamp> = BTreeMap::new();
    for (host, expiry) in live_connections.filter_map(|it| Some((it.host, it.certificate_expiry?)))
    {
        not_after.entry(host).and_modify(|it| *it = expiry.min(*it)).or_insert(expiry);
    }
    not_after.insert(connections.host().clone(), connections.certificate_validity().1);
    CertificateExpiry { now, lifetime, not_after }
}

#[cfg(test)]
mod tests {
    use super::LinkErrorKind::*;
    use super::*;

    #[test]
    fn advice_follows_the_kinds_of_the_errors() {
        let advice = ["refused by every host", "--peer", "another cluster", "clock"];
        for (kinds, is_alone, expected) in [
            (&[NotAMember, NotAMember][..], true, Some("refused by every host")),
            (&[NotAMember, Other], true, Some("--peer")),
            (&[UntrustedCertificate], true, Some("another cluster")),
            (&[ExpiredCertificate, Other], false, Some("clock")),
            (&[Other], true, Some("--peer")),
            (&[NotAMember], false, None),
        ] {
            let error =
                |&kind| (HostId::new("n1").unwrap(), LinkError { kind, message: "no".into() });
            let text = list_with_advice(&Vec::from_iter(kinds.iter().map(error)), is_alone);
            assert!(text.contains("n1 (no)"), "{text}");
            let given = Vec::from_iter(advice.into_iter().filter(|it| text.contains(it)));
            assert_eq!(given, Vec::from_iter(expected), "{text}");
        }
    }
}
