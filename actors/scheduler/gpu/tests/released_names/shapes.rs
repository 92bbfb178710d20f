//! Matches every released enum, and every released struct without a private field, with an exhaustive pattern.
//!
//! The lists are those of 6c6b7c95. Never edit them: if this file fails to compile, so do plugins. The README of
//! kactor-cache says where a new field or kind goes.

use kactor_scheduler as scheduler;
use kactor_view as view;

/// `struct { fields }`
macro_rules! structs {
    ($($($segment:ident)::+ { $($field:ident)* })*) => {
        $(const _: fn() = || {
            let _ = |$($segment)::+ { $($field: _),* }| ();
        };)*
    };
}

/// `enum { Unit Tuple(_, _) Struct { fields } }`
macro_rules! enums {
    ($($($segment:ident)::+ { $($variant:ident $(($($item:tt)*))? $({ $($field:ident)* })?)+ })*) => {
        $(const _: fn() = || {
            use $($segment)::+ as Released;
            let _ = |it| match it {
                $(Released::$variant $(($($item)*))? $({ $($field: _),* })? => (),)+
            };
        };)*
    };
}

structs! {
    scheduler::ConfigFieldError { at why }
    scheduler::PluginConfig { at everywhere }
    scheduler::PluginSet { disabled enabled }
    scheduler::SchedulerConfiguration { back_off extenders notes profiles }
    scheduler::devices::SliceDevice { device id reach slice }
    scheduler::devices::allocator::ClaimAllocation { allocation devices }
    scheduler::extender::Extender { bind ca_bundle filter is_ignorable knows_nodes preempt prioritize resources
        timeout url weight }
    scheduler::fit_error::FitError { by_node of_pod plugins preemption }
    scheduler::fit_error::NodeRejection { node plugin reasons }
    scheduler::framework::PendingPod { created key kin labels spec uid }
    scheduler::framework::PreBindPatch { key patch promises subresource takes }
    scheduler::framework::dry_run::PreemptionCandidate { n_budgets_broken node victims }
    scheduler::framework::dry_run::PreemptionContext { nodes pod profile refusals view }
    scheduler::node_cache::PlacedPod { is_terminating key labels spec }
    scheduler::queue::BackOff { max min }
    view::ApiService { conditions meta server spec }
    view::CertificateRequest { certificate conditions meta spec }
    view::ClusterRole { gathers meta rules }
    view::Condition { kind last_heartbeat last_transition last_update message observed_generation reason status }
    view::ConfigMap { content meta }
    view::ControllerRevision { meta number template }
    view::CronJob { concurrency failed_kept is_suspended job_template meta schedule starting_deadline_seconds status
        successful_kept time_zone }
    view::CsiNode { meta volumes_max }
    view::CurrentValue { body modified uid }
    view::DaemonSet { meta min_ready_seconds node_name pod revision_history_limit selector status template update }
    view::Definition { accepted conditions group is_namespaced meta names served }
    view::Deployment { is_paused meta min_ready_seconds progress_deadline_seconds replicas revision_history_limit
        selector selector_json status strategy template }
    view::DeviceClass { meta spec }
    view::DisruptionBudget { max_unavailable meta min_available selector status }
    view::EndpointSlice { address_type endpoints meta ports }
    view::Endpoints { meta subsets }
    view::FlowSchema { conditions level meta }
    view::HorizontalPodAutoscaler { behavior max_replicas meta metrics min_replicas status target }
    view::Job { active_deadline_seconds backoff_limit backoff_limit_per_index completions failure_rules is_indexed
        is_managed_elsewhere is_suspended max_failed_indexes meta parallelism restarts_on_failure selector status
        success_rules template ttl_seconds_after_finished waits_for_the_end }
    view::Lease { holder meta renewed }
    view::Meta { annotations api_version created deleting finalizers generate_name generation key kind labels owners
        revision uid }
    view::Namespace { conditions meta phase spec_finalizers }
    view::NetworkPolicy { groups meta pods policy }
    view::Node { addresses allocatable conditions features images is_unschedulable meta pod_cidr pod_cidr6 taints
        volumes_attached volumes_in_use }
    view::ObjectChange { after before key revision }
    view::OwnerRef { api_version blocks_deletion is_controller kind name uid }
    view::PersistentVolumeClaim { access_modes attributes_class has_source held_attributes_classes held_modes
        is_block meta phase requested requested_bytes selector storage_class volume }
    view::Pod { claim_templates conditions container_requests ending hostname ips made_claims meta node nominated
        own_requests phase ports restarts spec started subdomain }
    view::PodChange { key previous_uid revision }
    view::PodSpec { claims demands_affinity device_claims disks features fingerprint has_gates host_ports images
        is_host_network never_preempts node_selector preferred_affinity preferred_anti_affinity preferred_nodes
        priority requests required_affinity required_anti_affinity required_nodes scheduler_name scored
        service_account spread tolerations }
    view::PodTemplate { json labels }
    view::ReplicaSet { meta min_ready_seconds replicas selector status template }
    view::ResourceClaimTemplate { body meta }
    view::ResourceQuota { bounds enforced meta used }
    view::ResourceSlice { devices driver generation meta n_slices pool selector }
    view::Service { cluster_ip external_ips ingress ip_families is_external_local kind load_balancer_class
        load_balancer_ip meta ports publishes_not_ready selector traffic_distribution }
    view::ServicePort { app_protocol name port protocol target }
    view::StatefulSet { claim_templates first_ordinal is_parallel meta min_ready_seconds replicas
        revision_history_limit selector service_name status template update when_deleted when_scaled }
    view::StorageCapacity { class meta topology volume_bytes_max }
    view::StorageDriver { is_attached meta tells_capacity }
    view::Taint { added effect key value }
    view::VolumeAttachment { is_attached meta node volume }
    view::api_services::ServiceReference { name namespace port }
    view::container_requests::ContainerRequests { name requests }
    view::cron_jobs::ActiveJob { name revision uid }
    view::cron_jobs::CronJobStatus { active last_scheduled last_successful }
    view::daemon_sets::DaemonSetStatus { available collision_count conditions current desired misscheduled
        observed_generation ready unavailable updated }
    view::definitions::CrdNames { categories kind list_kind plural short_names singular }
    view::devices::DeviceClaim { alias name template }
    view::devices::DeviceId { driver name pool }
    view::jobs::FailureRule { action cause }
    view::jobs::JobStatus { active completed completed_indexes conditions failed failed_indexes ready started
        succeeded terminating uncounted_failed uncounted_succeeded }
    view::jobs::SuccessRule { count indexes }
    view::kinds::KindMapping { group kind namespaced resource version }
    view::persistent_volume_claims::PodClaim { is_ephemeral name }
    view::persistent_volumes::ClaimRef { name namespace uid }
    view::persistent_volumes::CsiVolumeSource { driver handle }
    view::pods::ContainerPort { name port protocol }
    view::policies::DisruptionBudgetStatus { allowed conditions desired_healthy expected healthy
        observed_generation }
    view::scheduling::HostPort { ip port protocol }
    view::scheduling::SpreadConstraint { honors_affinity honors_taints max_skew min_domains selector topology_key
        when_unsatisfiable }
    view::scheduling::Toleration { effect is_exists key seconds value }
    view::selector::Requirement { key operator values }
    view::stateful_sets::ClaimTemplate { body name }
    view::stateful_sets::StatefulSetStatus { available collision_count current current_revision observed_generation
        ready replicas update_revision updated }
    view::termination::ContainerExitCode { code container }
    view::termination::PodTermination { at exits restarts }
    view::workloads::DeploymentStatus { available collision_count conditions observed_generation ready replicas
        terminating unavailable updated }
    view::workloads::ReplicaSetStatus { available conditions fully_labeled observed_generation ready replicas
        terminating }
}

enums! {
    scheduler::ExtensionPoint { Bind Filter Permit PostFilter PreBind QueueSort Reserve Score }
    scheduler::ProfileError { NoBinder { profile } QueueSort { profile count } Silent { profile plugin point }
        UnknownPlugin { profile plugin known } }
    scheduler::ScheduleResult { Node { node score best } Nowhere(_) }
    scheduler::Verdict { Fits Refused(_) }
    scheduler::framework::HighestScore { Best Worst }
    scheduler::framework::PreBindStatus { Never Ready Waits(_) }
    scheduler::framework::PreFilterResult { Alike(_) Ask(_) Nowhere(_) Skip }
    scheduler::framework::PreScoreResult { Alike(_) Ask(_) Skip }
    scheduler::framework::QueueingHint { NodeAdded NodeChanged PodLeft PodPlaced StorageChanged }
    scheduler::framework::dry_run::PreemptionResult { NotEligible(_) Nowhere(_) Room { node victims } }
    view::Object { ApiService(_) CertificateRequest(_) ClusterRole(_) ConfigMap(_) ControllerRevision(_) CronJob(_)
        CsiNode(_) DaemonSet(_) Definition(_) Deployment(_) DeviceClass(_) DisruptionBudget(_) EndpointSlice(_)
        Endpoints(_) FlowSchema(_) HorizontalPodAutoscaler(_) Job(_) Lease(_) Namespace(_) NetworkPolicy(_) Node(_)
        Other(_) PersistentVolume(_) PersistentVolumeClaim(_) Pod(_) ReplicaSet(_) ReplicationController(_)
        ResourceClaim(_) ResourceClaimTemplate(_) ResourceQuota(_) ResourceSlice(_) Service(_) ServiceCidr(_)
        StatefulSet(_) StorageCapacity(_) StorageClass(_) StorageDriver(_) VolumeAttachment(_) }
    view::Phase { Failed Pending Running Succeeded Unknown }
    view::TaintEffect { NoExecute NoSchedule PreferNoSchedule }
    view::cron_jobs::Concurrency { Allow Forbid Replace }
    view::daemon_sets::DaemonUpdate { OnDelete RollingUpdate { max_surge max_unavailable } }
    view::devices::DeviceAvailability { Everywhere Node(_) Nodes(_) Nowhere }
    view::jobs::FailureAction { Count FailIndex FailJob Ignore }
    view::jobs::FailureCause { Conditions(_) Exit { container is_listed codes } }
    view::network_policies::AddressGroup { Pods { namespaces pods } Port { protocol name } }
    view::network_policies::NamespaceScope { Only(_) With(_) }
    view::persistent_volumes::ReclaimPolicy { Delete Recycle Retain }
    view::persistent_volumes::VolumeTopology { Anywhere Node(_, _) Undecided }
    view::scheduling::UnsatisfiableAction { DoNotSchedule ScheduleAnyway }
    view::services::TargetPort { Name(_) Number(_) }
    view::stateful_sets::Retention { Delete Retain }
    view::stateful_sets::StatefulUpdate { OnDelete RollingUpdate { partition max_unavailable } }
    view::workloads::DeploymentStrategy { Recreate RollingUpdate { max_surge max_unavailable } }
    view::workloads::IntOrPercent { Int(_) Percent(_) }
}

// Unit and tuple structs.
const _: fn() = || {
    let _ = scheduler::plugins::DefaultBinder;
    let _ = scheduler::plugins::PrioritySort;
    let _ = scheduler::plugins::dynamic_resources::DynamicResources;
    let _ = scheduler::plugins::images::ImageLocality;
    let _ = scheduler::plugins::node::NodeDeclaredFeatures;
    let _ = scheduler::plugins::node::NodePorts;
    let _ = scheduler::plugins::node::NodeUnschedulable;
    let _ = scheduler::plugins::node::TaintToleration;
    let _ = scheduler::plugins::volume_limits::NodeVolumeLimits;
    let _ = scheduler::plugins::volumes::VolumeRestrictions;
    let _ = scheduler::plugins::volumes::VolumeZone;
    let _ = view::LeaderEpoch(0);
    let _ = view::Revision(0);
    let _ = view::Timestamp(0);
    let _ = view::Uid("".into());
};
