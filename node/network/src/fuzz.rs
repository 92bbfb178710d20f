//! Fuzz entry points for DNS queries and resolv.conf, shared by the property tests and cargo-fuzz (`fuzz/`).

use hickory_proto::op::Message;

use crate::cache::NetworkCache;
use crate::dns::zone::DnsZone;
use crate::host_resolver;

/// Checks that looking up the queries of any datagram does not panic.
pub fn dns(data: &[u8]) {
    let Ok(message) = Message::from_vec(data) else { return };
    let services = "10.96.0.0/16".parse().expect("valid CIDR");
    let zone = DnsZone::new("cluster.local", services).expect("valid domain");
    for query in &message.queries {
        zone.lookup(&NetworkCache::default(), query.name(), query.query_type());
    }
}

/// Checks that parsing any text as resolv.conf does not panic.
pub fn resolv_conf(text: &str) {
    host_resolver::parse(text);
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Message, MessageType, OpCode, Query};
    use hickory_proto::rr::{Name, RecordType};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn lookup_never_panics(
            name in "((_?[a-c0-9-]{1,4}|svc|pod|10|in-addr|arpa|cluster|local)\\.){1,7}",
            kind in any::<u16>(),
            at in 0_usize..200,
            byte in any::<u8>(),
        ) {
            let mut message = Message::new(7, MessageType::Query, OpCode::Query);
            if let Ok(name) = Name::from_ascii(&name) {
                message.add_query(Query::query(name, RecordType::from(kind)));
            }
            let mut bytes = message.to_vec().expect("a short query encodes");
            super::dns(&bytes);
            let at = at % bytes.len();
            bytes[at] = byte;
            super::dns(&bytes);
        }

        #[test]
        fn resolv_conf_parser_never_panics(words in "((nameserver|search|options|[#;.]|\\PC{0,5})[ \n]){0,12}") {
            super::resolv_conf(&words);
        }
    }
}
