//! The codes of findings about workloads, Services, Ingresses, volumes, nodes and any other object.

crate::codes! { OBJECT_CODES:
    HEALTHY "healthy" "Healthy"
    UNEXPLAINED "unexplained" "The cause is unknown"
    UNREADABLE "unreadable" "Something could not be read"
}
