//! Creates one link of each type that kactor uses. The links stay, so this needs a network namespace that is thrown away.

use rtnetlink::packet_route::link::LinkMessage;
use rtnetlink::{LinkBridge, LinkVeth, LinkVxlan};

use super::link_types::{feature, feature_of};
use super::route_socket::RouteSocket;
use crate::kernel_features::{Purpose, TrialResult};

pub(crate) fn run_all() -> Vec<TrialResult> {
    let links = [
        LinkBridge::new("bridge").build(),
        LinkVeth::new("veth", "peer").build(),
        LinkVxlan::new("vxlan", 1).build(),
    ];
    let run = |link: LinkMessage| {
        let (feature, action) = (feature_of(&link)?, "create a link".to_owned());
        let outcome = RouteSocket::open().and_then(|mut it| it.create_link(link, action));
        Some(TrialResult::new(feature, outcome))
    };
    let tun = feature("TUN", "CONFIG_TUN, /dev/net/tun", Purpose::Encryption);
    let tun = TrialResult::new(tun, kactor_tunnel::create_device("tun"));
    links.into_iter().filter_map(run).chain([tun]).collect()
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo};

    use super::*;
    use crate::links::tests::in_test_namespace;

    #[test]
    fn an_unknown_link_type_names_its_option() {
        in_test_namespace(&[], &[], || {
            // The kernel reads the last kind, and answers as it does without the module.
            let mut link = LinkBridge::new("a").build();
            let unknown = LinkInfo::Kind(InfoKind::Other("unknown".to_owned()));
            link.attributes.push(LinkAttribute::LinkInfo(vec![unknown]));
            let error = RouteSocket::open().unwrap().create_link(link, "create a".to_owned());
            let expected = "failed to create a: this kernel lacks bridge links (CONFIG_BRIDGE)";
            assert_eq!(error.unwrap_err().to_string(), expected);
        });
    }
}
