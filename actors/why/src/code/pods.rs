//! The codes of findings about pods and their containers.

crate::codes! { POD_CODES:
    EVICTED "evicted" "A pod was evicted"
}
