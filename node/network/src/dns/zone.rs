//! What the cluster's names mean: services, endpoints, pods, and back from addresses.
//!
//! Pure. Schema: kubernetes/dns specification 1.1.0, as CoreDNS's kubernetes plugin serves it. A name that exists
//! without the asked type is "no data", never "no such name": resolvers would stop looking for its other types.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use crate::cidr::Cidr;
use crate::ipam::Protocol;
use crate::view::{Endpoint, ObjectName, Service, View};

/// Where the cluster's nameserver stands in the network of services, as in other distributions.
pub const DNS_INDEX: u32 = 10;
/// As CoreDNS's default: short, because endpoints come and go.
const TTL_SECONDS: u32 = 5;
/// External names that lead to one another, in one answer.
const ALIASES_MAX: usize = 8;

/// The cluster's domain.
#[derive(Debug, Clone)]
pub struct Zone {
    domain: Name,
    /// Lower case, from the front.
    labels: Vec<String>,
    service_cidr: Cidr,
    service_cidr6: Option<Cidr>,
}

/// What is to be said.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    Records {
        answers: Vec<Record>,
        additionals: Vec<Record>,
    },
    NoData,
    NoSuchName,
    /// Not a name of this cluster.
    Elsewhere,
    /// The name leads to another, which is not of this cluster: who asks wants that one's records in the same answer.
    Alias {
        answers: Vec<Record>,
        target: Name,
    },
}

/// An endpoint's own name under its service, and where it is.
struct Member<'a> {
    label: String,
    endpoint: &'a Endpoint,
}

impl Zone {
    /// `Err` says what is wrong with the domain.
    pub fn new(domain: &str, service_cidr: Cidr) -> Result<Self, String> {
        let mut domain = Name::from_ascii(domain).map_err(|it| it.to_string())?.to_lowercase();
        domain.set_fqdn(true);
        let labels = labels_of(&domain);
        if labels.is_empty() {
            return Err("the cluster's domain may not be the root".to_owned());
        }
        Ok(Self { domain, labels, service_cidr, service_cidr6: None })
    }

    /// The same where services have this network of IPv6 as well, if any.
    pub fn with_ipv6(self, service_cidr6: Option<Cidr>) -> Self {
        Self { service_cidr6, ..self }
    }

    /// Follows external names through the zone: stub resolvers do not ask again (RFC 1034, 4.3.2, step 3a).
    pub fn answer(&self, view: &View, name: &Name, kind: RecordType) -> Answer {
        let (mut aliases, mut at) = (Vec::new(), name.clone());
        while aliases.len() < ALIASES_MAX {
            match self.answer_once(view, &at, kind) {
                Answer::Alias { answers, target } => {
                    aliases.extend(answers);
                    if matches!(kind, RecordType::CNAME | RecordType::ANY) {
                        break;
                    }
                    at = target;
                }
                only if aliases.is_empty() => return only,
                Answer::Records { answers, additionals } => {
                    return Answer::Records { answers: [aliases, answers].concat(), additionals };
                }
                Answer::Elsewhere => return Answer::Alias { answers: aliases, target: at },
                Answer::NoData | Answer::NoSuchName => break,
            }
        }
        records(aliases)
    }

    fn answer_once(&self, view: &View, name: &Name, kind: RecordType) -> Answer {
        let labels = labels_of(name);
        if let Some(inner) = labels.strip_suffix(self.labels.as_slice()) {
            let inner: Vec<&str> = inner.iter().map(String::as_str).collect();
            return self.inside(view, name, (&inner, kind));
        }
        match address_of(&labels) {
            Some(address) => self.reverse(view, name, (address, kind)),
            None => Answer::Elsewhere,
        }
    }

    /// Says who is the authority, with how long "no" may be remembered.
    pub fn authority(&self) -> Record {
        let at = |label: &str| self.name(&[label]);
        let (server, contact) = (self.name(&["ns", "dns"]), at("hostmaster"));
        let seconds = i32::try_from(TTL_SECONDS).expect("a small literal");
        let soa = SOA::new(server, contact, 1, 7200, 1800, 86400, seconds.unsigned_abs());
        Record::from_rdata(self.domain.clone(), TTL_SECONDS, RData::SOA(soa))
    }

    fn inside(&self, view: &View, name: &Name, (inner, kind): (&[&str], RecordType)) -> Answer {
        match inner {
            [] if kind == RecordType::SOA => records(vec![self.authority()]),
            [] if kind == RecordType::NS => {
                let server = RData::NS(NS(self.name(&["ns", "dns"])));
                records(vec![Record::from_rdata(name.clone(), TTL_SECONDS, server)])
            }
            [] | ["svc"] | ["pod"] | ["dns"] => Answer::NoData,
            ["ns", "dns"] => addresses(name, kind, self.service_cidr.address_at(DNS_INDEX)),
            ["dns-version"] if kind == RecordType::TXT => {
                let text = TXT::new(vec!["1.1.0".to_owned()]);
                records(vec![Record::from_rdata(name.clone(), TTL_SECONDS, RData::TXT(text))])
            }
            ["dns-version"] => Answer::NoData,
            [namespace, "svc"] => {
                let known = view.services_in(namespace).next().is_some();
                if known { Answer::NoData } else { Answer::NoSuchName }
            }
            [pod, _, "pod"] => {
                match dashed(pod).filter(|it| it.is_ipv4() || self.service_cidr6.is_some()) {
                    Some(address) => addresses(name, kind, [address]),
                    None => Answer::NoSuchName,
                }
            }
            [front @ .., service, namespace, "svc"] => {
                let at = ((*namespace).to_owned(), (*service).to_owned());
                match view.service(&at.0, &at.1) {
                    Some(found) => self.service(view, name, (front, kind), (&at, found)),
                    None => Answer::NoSuchName,
                }
            }
            _ => Answer::NoSuchName,
        }
    }

    fn service(
        &self,
        view: &View,
        name: &Name,
        (front, kind): (&[&str], RecordType),
        (at, service): (&ObjectName, &Service),
    ) -> Answer {
        if let Some(target) = &service.external_name {
            // An address is no name: a CNAME to it leads nowhere.
            let is_name = !target.is_empty() && target.parse::<IpAddr>().is_err();
            return match (front, Name::from_ascii(target)) {
                ([], Ok(mut target)) if is_name => {
                    target.set_fqdn(true);
                    let alias = RData::CNAME(CNAME(target.clone()));
                    let answers = vec![Record::from_rdata(name.clone(), TTL_SECONDS, alias)];
                    Answer::Alias { answers, target }
                }
                _ => Answer::NoSuchName,
            };
        }
        let members = || members(view, at, service);
        match (front, service.cluster_ips.first()) {
            // Beyond the specification, but how members of StatefulSets find each other.
            ([], _) if kind == RecordType::SRV => {
                match self.ports(view, name, (&|_: &str, _: Protocol| true, kind), (at, service)) {
                    Answer::NoSuchName if !service.is_headless() || !members().is_empty() => {
                        Answer::NoData
                    }
                    answer => answer,
                }
            }
            ([], Some(_)) => addresses(name, kind, service.cluster_ips.iter().copied()),
            ([], None) => {
                let all = members();
                if all.is_empty() {
                    return Answer::NoSuchName; // As CoreDNS: a headless service is its endpoints.
                }
                addresses(name, kind, all.iter().map(|it| it.endpoint.address))
            }
            ([port, protocol], _) if port.starts_with('_') && protocol.starts_with('_') => {
                let fits = |of: &str, it: Protocol| {
                    !of.is_empty() && of == &port[1..] && it.name() == &protocol[1..]
                };
                self.ports(view, name, (&fits, kind), (at, service))
            }
            ([label], _) => {
                let all = members();
                let found = all.iter().filter(|it| it.label == *label);
                let found: Vec<IpAddr> = found.map(|it| it.endpoint.address).collect();
                if found.is_empty() {
                    return Answer::NoSuchName;
                }
                addresses(name, kind, found)
            }
            _ => Answer::NoSuchName,
        }
    }

    /// Where the ports are whose name and protocol fit, and on which number.
    fn ports(
        &self,
        view: &View,
        name: &Name,
        (fits, kind): (&impl Fn(&str, Protocol) -> bool, RecordType),
        (at, service): (&ObjectName, &Service),
    ) -> Answer {
        // The target's label under the service (empty for itself), its address, its port.
        let mut targets: BTreeSet<(String, IpAddr, u16)> = BTreeSet::new();
        for &address in &service.cluster_ips {
            let ports = service.ports.iter().filter(|it| fits(&it.name, it.protocol));
            targets.extend(ports.map(|it| (String::new(), address, it.port)));
        }
        if service.cluster_ips.is_empty() {
            for slice in view.slices_of(at) {
                for port in slice.ports.iter().filter(|it| fits(&it.name, it.protocol)) {
                    let served = slice.endpoints.iter().filter(|it| is_served(it, service));
                    targets.extend(served.map(|it| (label_of(it), it.address, port.port)));
                }
            }
        }
        if targets.is_empty() {
            return Answer::NoSuchName;
        }
        if kind != RecordType::SRV && kind != RecordType::ANY {
            return Answer::NoData;
        }
        // A name may have several addresses, and several ports.
        let ports: BTreeSet<_> = targets.iter().map(|(label, _, port)| (label, *port)).collect();
        let places: BTreeSet<_> =
            targets.iter().map(|(label, address, _)| (label, *address)).collect();
        let target = |label: &str| {
            let under = [label, at.1.as_str(), at.0.as_str(), "svc"];
            self.name(&under[usize::from(label.is_empty())..])
        };
        let weight = (100 / u16::try_from(ports.len()).unwrap_or(u16::MAX)).max(1);
        let answers = ports.iter().map(|(label, port)| {
            let srv = RData::SRV(SRV::new(0, weight, *port, target(label)));
            Record::from_rdata(name.clone(), TTL_SECONDS, srv)
        });
        let additionals = places.iter().map(|(label, it)| address_record(target(label), *it));
        Answer::Records { answers: answers.collect(), additionals: additionals.collect() }
    }

    fn reverse(&self, view: &View, name: &Name, (address, kind): (IpAddr, RecordType)) -> Answer {
        let under = |at: &ObjectName, label: Option<String>| {
            let tail = [at.1.clone(), at.0.clone(), "svc".to_owned()];
            label.into_iter().chain(tail).collect::<Vec<_>>()
        };
        let mut names: BTreeSet<Vec<String>> = BTreeSet::new();
        for (at, service) in view.services_with(address) {
            if service.cluster_ips.contains(&address) {
                names.insert(under(at, None));
            }
            let endpoints = view.slices_of(at).flat_map(|it| &it.endpoints);
            let served = endpoints.filter(|it| it.address == address && is_served(it, service));
            names.extend(served.map(|it| under(at, Some(label_of(it)))));
        }
        if names.is_empty() {
            let ours = self.service_cidr.contains(address)
                || self.service_cidr6.is_some_and(|it| it.contains(address));
            return if ours { Answer::NoSuchName } else { Answer::Elsewhere };
        }
        if kind != RecordType::PTR && kind != RecordType::ANY {
            return Answer::NoData;
        }
        let pointer = |labels: &Vec<String>| {
            let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
            let target = RData::PTR(PTR(self.name(&labels)));
            Record::from_rdata(name.clone(), TTL_SECONDS, target)
        };
        records(names.iter().map(pointer).collect())
    }

    /// A name in the zone. Labels come from object names, which are valid in DNS; what is too long is cut off.
    fn name(&self, labels: &[&str]) -> Name {
        let local = Name::from_labels(labels.iter().map(|it| it.as_bytes()));
        let whole = local.and_then(|it| it.append_domain(&self.domain));
        whole.unwrap_or_else(|_| self.domain.clone())
    }
}

fn labels_of(name: &Name) -> Vec<String> {
    name.iter().map(|it| String::from_utf8_lossy(it).to_ascii_lowercase()).collect()
}

fn records(answers: Vec<Record>) -> Answer {
    Answer::Records { answers, additionals: Vec::new() }
}

fn addresses(name: &Name, kind: RecordType, addresses: impl IntoIterator<Item = IpAddr>) -> Answer {
    let is_asked = |it: &IpAddr| {
        kind == RecordType::ANY
            || kind == if it.is_ipv4() { RecordType::A } else { RecordType::AAAA }
    };
    let unique: BTreeSet<IpAddr> = addresses.into_iter().filter(is_asked).collect();
    if unique.is_empty() {
        return Answer::NoData;
    }
    records(unique.into_iter().map(|it| address_record(name.clone(), it)).collect())
}

fn address_record(name: Name, address: IpAddr) -> Record {
    let data = match address {
        IpAddr::V4(it) => RData::A(A(it)),
        IpAddr::V6(it) => RData::AAAA(AAAA(it)),
    };
    Record::from_rdata(name, TTL_SECONDS, data)
}

fn is_served(endpoint: &Endpoint, service: &Service) -> bool {
    endpoint.ready || service.publish_not_ready
}

fn members<'a>(view: &'a View, at: &'a ObjectName, service: &Service) -> Vec<Member<'a>> {
    let endpoints = view.slices_of(at).flat_map(|it| &it.endpoints);
    let served = endpoints.filter(|it| is_served(it, service));
    served.map(|endpoint| Member { label: label_of(endpoint), endpoint }).collect()
}

/// An endpoint's hostname, or its address with dashes.
fn label_of(endpoint: &Endpoint) -> String {
    let dashed = || {
        let label = endpoint.address.to_string().replace(['.', ':'], "-");
        if label.ends_with('-') { label + "0" } else { label } // No label ends with a dash.
    };
    endpoint.hostname.clone().unwrap_or_else(dashed)
}

/// `10-244-0-2` or `fd00-244--2`.
fn dashed(label: &str) -> Option<IpAddr> {
    [".", ":"].into_iter().find_map(|it| label.replace('-', it).parse().ok())
}

/// `7.0.96.10.in-addr.arpa`, or all 32 hexadecimal digits and `ip6.arpa` (RFC 3596, 2.5).
fn address_of(labels: &[String]) -> Option<IpAddr> {
    let forward: Vec<&str> = labels.iter().rev().map(String::as_str).collect();
    match forward.as_slice() {
        ["arpa", "in-addr", digits @ ..] => digits.join(".").parse().ok().map(IpAddr::V4),
        ["arpa", "ip6", digits @ ..]
            if digits.len() == 32 && digits.iter().all(|it| it.len() == 1) =>
        {
            let groups: Vec<String> = digits.chunks(4).map(<[&str]>::concat).collect();
            groups.join(":").parse().ok().map(IpAddr::V6)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
