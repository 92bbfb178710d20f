//! The kernel option that each type of link needs.

use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};

use crate::kernel_features::{KernelFeature, Purpose};

/// Returns the feature that creating this link needs.
pub(super) fn feature_of(link: &LinkMessage) -> Option<KernelFeature> {
    let infos = link.attributes.iter().filter_map(|it| match it {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    infos.flatten().find_map(|it| match it {
        LinkInfo::Kind(InfoKind::Bridge) => Some(feature("bridge", "CONFIG_BRIDGE", Purpose::Pods)),
        LinkInfo::Kind(InfoKind::Veth) => Some(feature("veth", "CONFIG_VETH", Purpose::Pods)),
        LinkInfo::Kind(InfoKind::Vxlan) => {
            Some(feature("VXLAN", "CONFIG_VXLAN", Purpose::OtherSubnets))
        }
        _ => None,
    })
}

pub(super) fn feature(kind: &str, options: &'static str, purpose: Purpose) -> KernelFeature {
    KernelFeature { name: format!("{kind} links"), options, purpose }
}
