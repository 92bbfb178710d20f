//! The codes of findings about RBAC, NetworkPolicies, Gateways and Jobs.

crate::codes! { ACCESS_CODES:
    POLICY_BLOCKS_TRAFFIC "policy-blocks-traffic" "A NetworkPolicy blocks traffic"
}
