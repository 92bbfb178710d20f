//! Names every path, field and method that a plugin could reach in the releases 328a32d7 and 6c6b7c95.
//!
//! This file only has to compile. Never remove a name from it.

#![allow(deprecated, unused_imports)]

#[path = "released_names/shapes.rs"]
mod shapes;

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use kactor_scheduler::framework::{
    Before, Bind, Change, Hint, Permit, PostFilter, PreBind, Prepared, QueueSort, Reserve, Scored,
    Seeker,
};
use kactor_scheduler::trial::{Attempt, Preemption, Room};
use kactor_scheduler::{self as scheduler, Columns, Fault, Filter, Plugin, Score, Verdict};
use kactor_view as view;
use serde_json::{Value, json};

/// `module { items }` or `enum { variants }`
macro_rules! paths {
    ($($($segment:ident)::+ { $($name:ident)* })*) => {
        $(const _: () = { use $($segment)::+::{$($name),*}; };)*
    };
}

/// `type { fields } [methods]`
macro_rules! members {
    ($($owner:ty { $($field:ident)* } [$($method:ident)*])*) => {
        $(const _: fn(&$owner) = |_it| {
            $(let _ = &_it.$field;)*
            $(let _ = <$owner>::$method;)*
        };)*
    };
}

/// `type, field: type of the field;`
macro_rules! field_types {
    ($($owner:ty, $field:ident: $field_type:ty;)*) => {
        $(const _: fn(&$owner) = |it| {
            let _: &$field_type = &it.$field;
        };)*
    };
}

paths! {
    scheduler { Choice Columns ConfigFieldError Configuration EvaluationState Evaluations ExtensionPoint Fault
        Filter NodeInfoCache Plugin PluginConfig PluginRegistry PluginSet Point Profile ProfileError Registry
        ScheduleResult SchedulerConfiguration Score Verdict dry_run herds looks profile refusal trial }
    scheduler::arguments { ConfigFieldError Fault read }
    scheduler::columns { ALLOCATION_RESOURCE Columns Placed }
    scheduler::config { API_VERSION Configuration KIND ReadFile SchedulerConfiguration }
    scheduler::cycle { Choice EvaluationState Evaluations NoFeasibleNode ScheduleResult choose filter_node
        schedule_pod verdict_on }
    scheduler::devices { DeviceCache DeviceInventory Devices Offered Offers SliceDevice search terms }
    scheduler::devices::allocator { ClaimAllocation DeviceAllocator Found Wishes }
    scheduler::devices::matching { DeviceSelectors Selectors attribute_of is_plain is_supported seen to_cel
        tolerates }
    scheduler::devices::search { Found Wishes }
    scheduler::devices::terms { Selectors attribute_of is_plain seen tolerates }
    scheduler::extender { Extender PodsByNode Residents }
    scheduler::fit_error { FitError NodeRejection Refusal Refusals }
    scheduler::framework { Ask Before Bind Change Filter HighestScore Hint Most NodeFilterFn PendingPod
        PerClassFilter PerClassScore PerNodeFilter PerNodeScore Permit Plugin PostFilter PreBind PreBindFailed
        PreBindPatch PreBindPending PreBindStatus PreFilterResult PreScoreResult Prepared QueueSort QueueingHint
        RejectAllNodes Reserve SCORE_MAX Score Scored Seeker Verdict normalise_by_largest normalize_by_max }
    scheduler::framework::dry_run { Attempt CandidateFound NoCandidate NodeDryRun Preemption PreemptionCandidate
        PreemptionContext PreemptionResult Room Trial }
    scheduler::framework::profile { DEFAULT_SCHEDULER ExtensionPoint PluginConfig PluginRegistry PluginSet Point
        Profile ProfileError Registry is_default }
    scheduler::herds { Herd Herds Places }
    scheduler::looks { Crowd Looks }
    scheduler::node_cache { ALLOCATION_RESOURCE Columns NodeInfoCache Placed PlacedPod }
    scheduler::node_classes { Crowd Looks NodeClass NodeClasses }
    scheduler::nominated { Nominated NominatedPods }
    scheduler::plugins { DefaultBinder PrioritySort }
    scheduler::plugins::affinity { InterPodAffinity }
    scheduler::plugins::dynamic_resources { DynamicResources }
    scheduler::plugins::images { ImageLocality }
    scheduler::plugins::node { NodeAffinity NodeDeclaredFeatures NodePorts NodeUnschedulable TaintToleration }
    scheduler::plugins::preemption { DefaultPreemption explain_preemption prospects }
    scheduler::plugins::resources { NodeResourcesBalancedAllocation NodeResourcesFit }
    scheduler::plugins::spread { PodTopologySpread }
    scheduler::plugins::volume_limits { NodeVolumeLimits }
    scheduler::plugins::volumes { VolumeBinding VolumeRestrictions VolumeZone }
    scheduler::pod_groups { DomainCounts Herd Herds Places PodGroup PodGroups }
    scheduler::profile { DEFAULT_SCHEDULER PluginConfig PluginSet Point Profile ProfileError Registry is_default }
    scheduler::queue { BackOff }
    scheduler::refusal { Refusal Refusals }
    scheduler::storage { Capacities CapacityIndex Storage StorageCache }
    scheduler::trial { Attempt Preemption Room Trial }
    scheduler::framework::profile::ExtensionPoint { Bind Filter Permit PostFilter PreBind QueueSort Reserve Score }
    scheduler::framework::HighestScore { Best Worst }
    scheduler::framework::PreBindStatus { Never Ready Waits }
    scheduler::framework::PreFilterResult { Alike Ask Nowhere Skip }
    scheduler::framework::PreScoreResult { Alike Ask Skip }
    scheduler::framework::dry_run::PreemptionResult { NotEligible Nowhere Room }
    scheduler::framework::profile::ProfileError { NoBinder QueueSort Silent UnknownPlugin }
    scheduler::framework::QueueingHint { NodeAdded NodeChanged PodLeft PodPlaced StorageChanged }
    scheduler::cycle::ScheduleResult { Node Nowhere }
    scheduler::framework::Verdict { Fits Refused }
    view { ApiService CertificateRequest Changed ClusterCache ClusterRole ClusterView Condition ConfigMap
        ControllerRevision CronJob CsiNode Current CurrentValue DaemonSet Definition Deployment DeviceClass
        DisruptionBudget EndpointSlice Endpoints FlowSchema HorizontalPodAutoscaler Job Key Labels LeaderEpoch Lease
        Meta Namespace NetworkPolicy Node Object ObjectChange OwnerRef PersistentVolume PersistentVolumeClaim Phase
        Pod PodChange PodSpec PodTemplate Projected Reign ReplicaSet ReplicationController ResourceClaim
        ResourceClaimTemplate ResourceQuota ResourceSlice Resources Revision Selector Service ServiceCidr
        ServicePort StatefulSet StorageCapacity StorageClass StorageDriver Table Taint TaintEffect Timestamp Uid
        VolumeAttachment ending quantity }
    view::api_services { ApiService ServerPlace ServiceReference }
    view::autoscalers { HorizontalPodAutoscaler }
    view::certificate_requests { CertificateRequest }
    view::container_requests { ContainerRequests }
    view::controller_revisions { ControllerRevision }
    view::cron_jobs { ActiveJob Concurrency CronJob CronJobStatus }
    view::daemon_sets { DaemonSet DaemonSetStatus DaemonUpdate add_tolerations }
    view::definitions { CrdNames Definition Names key_of }
    view::devices { CLAIM_FINALIZER DeviceAvailability DeviceClaim DeviceClass DeviceId POD_CLAIM_NAME Reach
        ResourceClaim ResourceClaimTemplate ResourceSlice tolerates }
    view::disks { Disk InlineDisk }
    view::ending { Ending Exit }
    view::fixture { ClusterFixture World format_key key_of parse short }
    view::flow_schemas { FlowSchema }
    view::jobs { FailureAction FailureCause FailureRule Job JobStatus SuccessRule TRACKING_FINALIZER }
    view::json { canonical extend_fingerprint find fingerprint fingerprint_on int is_true list opt_text text
        text_map texts time }
    view::kinds { by_kind by_resource group_of version_of }
    view::meta { Condition Labels Meta OwnerRef }
    view::namespaces { ConfigMap Lease Namespace }
    view::network_policies { AddressGroup AddressGroups Group Groups NamespaceScope Namespaces NetworkPolicy }
    view::nodes { Node Taint TaintEffect }
    view::persistent_volume_claims { BIND_COMPLETED BOUND_BY_CONTROLLER PersistentVolumeClaim PodClaim SELECTED_NODE
        }
    view::persistent_volumes { ClaimRef CsiVolumeSource DrivenBy Holder ISCSI_ATTACHER PROVISIONED_BY
        PersistentVolume Place Reclaim ReclaimPolicy VolumeTopology find_match }
    view::pods { ContainerPort Phase Pod PodSpec }
    view::policies { ClusterRole DisruptionBudget DisruptionBudgetStatus }
    view::quantity { Resources parse }
    view::resource_quotas { ResourceQuota }
    view::scheduling { HOSTNAME HostPort NodeTerm PodSpec PodTerm SpreadConstraint Toleration Unsatisfiable
        UnsatisfiableAction ZONE }
    view::selector { Requirement Selector }
    view::service_cidrs { ServiceCidr }
    view::services { EndpointSlice Endpoints Service ServicePort TargetPort }
    view::stateful_sets { ClaimTemplate Retention StatefulSet StatefulSetStatus StatefulUpdate }
    view::storage_classes { StorageClass default_class }
    view::storage_drivers { CsiNode StorageCapacity StorageDriver VolumeAttachment }
    view::table { Projected Table }
    view::termination { ContainerExitCode Ending Exit PodTermination }
    view::workloads { Deployment DeploymentStatus DeploymentStrategy IntOrPercent POD_TEMPLATE_HASH PodTemplate
        ReplicaSet ReplicaSetStatus ReplicationController Strategy }
    view::network_policies::AddressGroup { Pods Port }
    view::cron_jobs::Concurrency { Allow Forbid Replace }
    view::daemon_sets::DaemonUpdate { OnDelete RollingUpdate }
    view::workloads::DeploymentStrategy { Recreate RollingUpdate }
    view::devices::DeviceAvailability { Everywhere Node Nodes Nowhere }
    view::jobs::FailureAction { Count FailIndex FailJob Ignore }
    view::jobs::FailureCause { Conditions Exit }
    view::workloads::IntOrPercent { Int Percent }
    view::network_policies::NamespaceScope { Only With }
    view::Object { ApiService CertificateRequest ClusterRole ConfigMap ControllerRevision CronJob CsiNode DaemonSet
        Definition Deployment DeviceClass DisruptionBudget EndpointSlice Endpoints FlowSchema
        HorizontalPodAutoscaler Job Lease Namespace NetworkPolicy Node Other PersistentVolume PersistentVolumeClaim
        Pod ReplicaSet ReplicationController ResourceClaim ResourceClaimTemplate ResourceQuota ResourceSlice Service
        ServiceCidr StatefulSet StorageCapacity StorageClass StorageDriver VolumeAttachment }
    view::pods::Phase { Failed Pending Running Succeeded Unknown }
    view::persistent_volumes::ReclaimPolicy { Delete Recycle Retain }
    view::stateful_sets::Retention { Delete Retain }
    view::stateful_sets::StatefulUpdate { OnDelete RollingUpdate }
    view::nodes::TaintEffect { NoExecute NoSchedule PreferNoSchedule }
    view::services::TargetPort { Name Number }
    view::scheduling::UnsatisfiableAction { DoNotSchedule ScheduleAnyway }
    view::persistent_volumes::VolumeTopology { Anywhere Node Undecided }
}

members! {
    scheduler::queue::BackOff { max min } []
    scheduler::storage::CapacityIndex {} [apply has_capacity suffice]
    scheduler::devices::allocator::ClaimAllocation { allocation devices } []
    scheduler::arguments::ConfigFieldError { at why } [within]
    scheduler::devices::allocator::DeviceAllocator<'_> {} [allocate for_claims read search]
    scheduler::devices::DeviceCache {} [allocated_devices apply assume claim class concerns domains forget
        generated_claim inventory is_assumed is_promised is_relevant made_for offers promise take_back taken]
    scheduler::devices::DeviceInventory<'_> {} [available_on reached_from]
    scheduler::devices::matching::DeviceSelectors {} [add select]
    scheduler::cycle::EvaluationState { n_found n_reused } [n_evaluated]
    scheduler::extender::Extender { bind ca_bundle filter is_ignorable knows_nodes preempt prioritize resources
        timeout url weight } [build_args build_preemption_args concerns evaluates_nodes is_interested
        is_node_cache_capable judges needs_node_objects parse_preemption_response question room_question rooms_in
        wants_nodes]
    scheduler::framework::profile::ExtensionPoint {} [is_implemented_by is_of]
    scheduler::fit_error::FitError { by_node of_pod plugins preemption } [by_plugin describe_by_node
        pod_level_reason told]
    scheduler::node_classes::NodeClass {} [circle is_empty iter_from len one representative]
    scheduler::node_classes::NodeClasses {} [classes crowds is_empty len]
    scheduler::framework::dry_run::NodeDryRun<'_> {} [begin has_guests has_nominated_pods put_back refusal rejection
        remove_pod restore_pod take_off verdict]
    scheduler::node_cache::NodeInfoCache { allocatable features herds images is_unschedulable keeps_folders labels
        looks nominated pods requested scored storage taints } [allocation apply assume current_node_classes forget
        fresh_looks index_of n_nodes n_with_image name namespace node_classes node_of nodes nodes_below
        nodes_with_lower_priority_pods number place_of pod_groups supports_local_volumes width]
    scheduler::fit_error::NodeRejection { node plugin reasons } []
    scheduler::nominated::NominatedPods {} [apply is_empty node_of on put remove]
    scheduler::framework::PendingPod { created key kin labels spec uid } [default_spread_selectors new
        topology_labels]
    scheduler::node_cache::PlacedPod { is_terminating key labels spec } []
    scheduler::framework::profile::PluginConfig { at everywhere } []
    scheduler::framework::profile::PluginRegistry {} [find register]
    scheduler::framework::profile::PluginSet { disabled enabled } []
    scheduler::pod_groups::PodGroup { one } [domains nodes places representative]
    scheduler::pod_groups::PodGroups {} [add choosy follow iter remove track with_affinity_terms]
    scheduler::framework::PreBindPatch { key patch promises subresource takes } [allocated_devices bound_claim new]
    scheduler::framework::dry_run::PreemptionCandidate { n_budgets_broken node victims } [n_pdb_violations]
    scheduler::framework::dry_run::PreemptionContext<'_> { nodes pod profile refusals view } [candidate dry_run
        fit_error room trial]
    scheduler::framework::profile::Profile { nodes_percent scheduler_name } [apply_defaults binders compare complete
        default_scheduler filters new permits post_filters pre_binds queue_sort reserves scores]
    scheduler::config::SchedulerConfiguration { back_off extenders notes profiles } [read]
    scheduler::devices::SliceDevice<'_> { device id reach slice } [availability]
    scheduler::storage::StorageCache { capacities devices } [apply assume attached claim class concerns forget
        is_relevant limits may_help promise revision take_back volume volumes_for]
    scheduler::framework::Verdict {} [fits_if]
    view::cron_jobs::ActiveJob { name revision uid } []
    view::api_services::ApiService { conditions meta server spec } [is_backed_by is_behind parse]
    view::certificate_requests::CertificateRequest { certificate conditions meta spec } [has_condition is parse
        signer]
    view::persistent_volumes::ClaimRef { name namespace uid } []
    view::stateful_sets::ClaimTemplate { body name } []
    view::ClusterCache {} [advance api_services apply autoscalers by_uid certificate_requests clear_pod_changes
        cluster_roles config_maps contents controller_revisions cron_jobs csi_nodes daemon_sets definitions
        dependents deployments device_classes disruption_budgets endpoint_slices endpoints flow_schemas jobs leases
        meta namespaces network_policies node_zones_revision nodes object objects of_resource owner_key
        persistent_volume_claims persistent_volumes pod_changes_after pods replica_sets replication_controllers
        resource_claim_templates resource_claims resource_quotas resource_slices revision service_cidrs services
        stateful_sets storage_capacities storage_classes storage_drivers version_of volume_attachments]
    view::fixture::ClusterFixture {} [apply_line body cache delete line put subject view]
    view::policies::ClusterRole { gathers meta rules } [aggregation_selectors parse]
    view::meta::Condition { kind last_heartbeat last_transition last_update message observed_generation reason
        status } [find is_true parse_all]
    view::namespaces::ConfigMap { content meta } [parse]
    view::termination::ContainerExitCode { code container } []
    view::pods::ContainerPort { name port protocol } []
    view::container_requests::ContainerRequests { name requests } [parse_all]
    view::controller_revisions::ControllerRevision { meta number template } [age_order parse]
    view::definitions::CrdNames { categories kind list_kind plural short_names singular } []
    view::cron_jobs::CronJob { concurrency failed_kept is_suspended job_template meta schedule
        starting_deadline_seconds status successful_kept time_zone } [failed_jobs_history_limit parse
        successful_jobs_history_limit]
    view::cron_jobs::CronJobStatus { active last_scheduled last_successful } []
    view::storage_drivers::CsiNode { meta volumes_max } [parse]
    view::persistent_volumes::CsiVolumeSource { driver handle } []
    view::CurrentValue<'_> { body modified uid } []
    view::daemon_sets::DaemonSet { meta min_ready_seconds node_name pod revision_history_limit selector status
        template update } [parse]
    view::daemon_sets::DaemonSetStatus { available collision_count conditions current desired misscheduled
        observed_generation ready unavailable updated } []
    view::definitions::Definition { accepted conditions group is_namespaced meta names served } [parse]
    view::workloads::Deployment { is_paused meta min_ready_seconds progress_deadline_seconds replicas
        revision_history_limit selector selector_json status strategy template } [parse]
    view::workloads::DeploymentStatus { available collision_count conditions observed_generation ready replicas
        terminating unavailable updated } []
    view::devices::DeviceAvailability {} [has includes_node]
    view::devices::DeviceClaim { alias name template } []
    view::devices::DeviceClass { meta spec } [parse]
    view::devices::DeviceId { driver name pool } []
    view::policies::DisruptionBudget { max_unavailable meta min_available selector status } [parse]
    view::policies::DisruptionBudgetStatus { allowed conditions desired_healthy expected healthy observed_generation
        } []
    view::services::EndpointSlice { address_type endpoints meta ports } [parse service]
    view::services::Endpoints { meta subsets } [parse]
    view::jobs::FailureRule { action cause } []
    view::flow_schemas::FlowSchema { conditions level meta } [parse]
    view::autoscalers::HorizontalPodAutoscaler { behavior max_replicas meta metrics min_replicas status target }
        [parse]
    view::scheduling::HostPort { ip port protocol } [conflicts]
    view::disks::InlineDisk {} [conflicts_with excludes]
    view::workloads::IntOrPercent {} [parse round_down round_up]
    view::jobs::Job { active_deadline_seconds backoff_limit backoff_limit_per_index completions failure_rules
        is_indexed is_managed_elsewhere is_suspended max_failed_indexes meta parallelism restarts_on_failure
        selector status success_rules template ttl_seconds_after_finished waits_for_the_end } [condition finished
        parse replaces_only_failed_pods]
    view::jobs::JobStatus { active completed completed_indexes conditions failed failed_indexes ready started
        succeeded terminating uncounted_failed uncounted_succeeded } []
    view::namespaces::Lease { holder meta renewed } [parse]
    view::meta::Meta { annotations api_version created deleting finalizers generate_name generation key kind labels
        owners revision uid } [annotation controller has_finalizer is_controlled_by is_terminating name namespace
        parse]
    view::namespaces::Namespace { conditions meta phase spec_finalizers } [parse]
    view::network_policies::NetworkPolicy { groups meta pods policy } [parse]
    view::nodes::Node { addresses allocatable conditions features images is_unschedulable meta pod_cidr pod_cidr6
        taints volumes_attached volumes_in_use } [keeps_folders name parse ready supports_local_volumes]
    view::scheduling::NodeTerm { weight } [depends_on_node_name matches named_node parse reads_names]
    view::Object {} [as_pod has_projection meta parse]
    view::ObjectChange { after before key revision } [added appeared object sides states]
    view::meta::OwnerRef { api_version blocks_deletion is_controller kind name uid } []
    view::persistent_volumes::PersistentVolume { access_modes attributes_class capacity capacity_bytes driven holder
        is_block meta phase reclaim storage_class } [claim_ref csi_source is_accessible_from is_bound_to is_held_by
        is_reached_from mismatch name parse provisioner]
    view::persistent_volume_claims::PersistentVolumeClaim { access_modes attributes_class has_source
        held_attributes_classes held_modes is_block meta phase requested requested_bytes selector storage_class
        volume } [bound_access_modes class is_bound parse selected_node status_attributes_classes]
    view::pods::Pod { claim_templates conditions container_requests ending hostname ips made_claims meta node
        nominated own_requests phase ports restarts spec started subdomain } [available_at condition is_active
        is_available is_ready is_terminal name parse pod_level_requests ready_since resource_claim_statuses
        termination]
    view::PodChange { key previous_uid revision } []
    view::persistent_volume_claims::PodClaim { is_ephemeral name } []
    view::scheduling::PodSpec { claims demands_affinity device_claims disks features fingerprint has_gates
        host_ports images is_host_network never_preempts node_selector preferred_affinity preferred_anti_affinity
        preferred_nodes priority requests required_affinity required_anti_affinity required_nodes scheduler_name
        scored service_account spread tolerations } [accepts_node depends_on_node_name has_required_node_affinity
        named_node parse pod_terms reads_names tolerates]
    view::workloads::PodTemplate { json labels } [parse to_value]
    view::scheduling::PodTerm { topology_key weight } [matches]
    view::termination::PodTermination { at exits restarts } [parse]
    view::workloads::ReplicaSet { meta min_ready_seconds replicas selector status template } [age_order parse]
    view::workloads::ReplicaSetStatus { available conditions fully_labeled observed_generation ready replicas
        terminating } []
    view::selector::Requirement { key operator values } [accepts from_json key new only_value parse]
    view::devices::ResourceClaim { allocation meta reserved wishes } [device_spec devices is_allocated
        is_available_on is_reached_from is_reserved_for parse]
    view::devices::ResourceClaimTemplate { body meta } [parse]
    view::resource_quotas::ResourceQuota { bounds enforced meta used } [is_counted is_status_current parse]
    view::devices::ResourceSlice { devices driver generation meta n_slices pool selector } [parse]
    view::quantity::Resources {} [add at_least get is_empty iter max_with parse set subtract]
    view::selector::Selector {} [and and_equal equalities from_map is_everything is_nothing matches nothing parse]
    view::services::Service { cluster_ip external_ips ingress ip_families is_external_local kind load_balancer_class
        load_balancer_ip meta ports publishes_not_ready selector traffic_distribution } [is_headless parse]
    view::service_cidrs::ServiceCidr { conditions meta } [contains parse]
    view::services::ServicePort { app_protocol name port protocol target } []
    view::api_services::ServiceReference { name namespace port } []
    view::scheduling::SpreadConstraint { honors_affinity honors_taints max_skew min_domains selector topology_key
        when_unsatisfiable } []
    view::stateful_sets::StatefulSet { claim_templates first_ordinal is_parallel meta min_ready_seconds replicas
        revision_history_limit selector service_name status template update when_deleted when_scaled } [claim_name
        names_claim ordinal_of ordinals owns_claim_name parse pod_name]
    view::stateful_sets::StatefulSetStatus { available collision_count current current_revision observed_generation
        ready replicas update_revision updated } []
    view::storage_drivers::StorageCapacity { class meta topology volume_bytes_max } [parse]
    view::storage_classes::StorageClass { is_delayed meta mount_options parameters provisioner reclaim } [is_default
        parse provisions_for waits_for_first_consumer]
    view::storage_drivers::StorageDriver { is_attached meta tells_capacity } [parse reports_capacity
        requires_attach]
    view::jobs::SuccessRule { count indexes } []
    view::table::Table<view::Service> {} [bound_nodes ended get in_namespace insert is_empty iter len on_node
        owned_by referring_to remove selected selecting terminal using]
    view::nodes::Taint { added effect key value } [parse]
    view::nodes::TaintEffect {} [as_str parse]
    view::scheduling::Toleration { effect is_exists key seconds value } [parse tolerates]
    view::storage_drivers::VolumeAttachment { is_attached meta node volume } [parse]
}

field_types! {
    scheduler::devices::allocator::ClaimAllocation, allocation: Value;
    scheduler::framework::PreBindPatch, patch: Value;
    scheduler::devices::SliceDevice<'_>, device: &Value;
    view::api_services::ApiService, spec: Value;
    view::certificate_requests::CertificateRequest, spec: Value;
    view::stateful_sets::ClaimTemplate, body: Value;
    view::policies::ClusterRole, rules: Vec<Value>;
    view::cron_jobs::CronJob, job_template: Value;
    view::CurrentValue<'_>, body: &Value;
    view::workloads::Deployment, selector_json: Value;
    view::devices::DeviceClass, spec: Value;
    view::services::EndpointSlice, endpoints: Vec<Value>;
    view::services::EndpointSlice, ports: Value;
    view::services::Endpoints, subsets: Value;
    view::autoscalers::HorizontalPodAutoscaler, metrics: Vec<Value>;
    view::autoscalers::HorizontalPodAutoscaler, behavior: Value;
    view::autoscalers::HorizontalPodAutoscaler, status: Value;
    view::pods::Pod, made_claims: Vec<Value>;
    view::devices::ResourceClaim, wishes: Value;
    view::devices::ResourceClaim, allocation: Value;
    view::devices::ResourceClaim, reserved: Vec<Value>;
    view::devices::ResourceClaimTemplate, body: Value;
    view::devices::ResourceSlice, selector: Value;
    view::devices::ResourceSlice, devices: Vec<(view::devices::Reach, Value)>;
    view::services::Service, ingress: Vec<Value>;
}

/// Implements every method of every extension point.
struct Complete;

impl Plugin for Complete {
    fn name(&self) -> &'static str {
        "Complete"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, Fault> {
        let _: Vec<String> = scheduler::arguments::read(args)?;
        let _ = view::Selector::parse(view::json::find(args, "/selector"));
        Err(Fault::new("field", "reason"))
    }

    fn complete(&self, pod: &mut Seeker) {
        pod.kin.clear();
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }

    fn queue_sort(&self) -> Option<&dyn QueueSort> {
        Some(self)
    }

    fn post_filter(&self) -> Option<&dyn PostFilter> {
        Some(self)
    }

    fn reserve(&self) -> Option<&dyn Reserve> {
        Some(self)
    }

    fn permit(&self) -> Option<&dyn Permit> {
        Some(self)
    }

    fn pre_bind(&self) -> Option<&dyn PreBind> {
        Some(self)
    }

    fn bind(&self) -> Option<&dyn Bind> {
        Some(self)
    }
}

impl QueueSort for Complete {
    fn compare(&self, _: &Seeker, _: &Seeker) -> Ordering {
        Ordering::Equal
    }

    fn has_fixed_order(&self) -> bool {
        true
    }
}

impl Filter for Complete {
    fn prepare<'a>(&self, _: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        let _ = (nodes.crowd("", |_| true), nodes.count_matching_pods("", |_| true));
        let _ = |it: &view::selector::Requirement| it.matches(&view::Labels::new());
        let _ = (nodes.herds.kin("", |_| true), nodes.herds.matching("", |_| true));
        Prepared::Ask(Box::new(|_| Verdict::refused("reason")))
    }

    fn hints(&self) -> &'static [Hint] {
        &[]
    }
}

impl Score for Complete {
    fn prepare<'a>(&self, _: &'a Seeker, _: &'a Columns, _: &'a [usize]) -> Scored<'a> {
        Scored::Ask(Box::new(|_| 0))
    }

    fn normalise(&self, _: &mut [i64]) {}

    fn is_absolute(&self) -> bool {
        true
    }
}

impl PostFilter for Complete {
    fn preempt(&self, _: &mut Attempt<'_>) -> Preemption {
        Preemption::Room { node: 0, victims: Vec::new() }
    }

    fn rooms(&self, _: &mut Attempt<'_>) -> Result<Vec<Room>, Preemption> {
        Ok(vec![Room { node: "a".into(), victims: Vec::new(), n_budgets_broken: 0 }])
    }

    fn rank(&self, _: &mut [Room], _: &view::ClusterView) {}
}

impl Reserve for Complete {
    fn reserve(&self, _: &Seeker, _: &str) -> Verdict {
        Verdict::rejected("reason")
    }

    fn unreserve(&self, _: &Seeker, _: &str) {}
}

impl Permit for Complete {
    fn permit(&self, _: &Seeker, _: &str) -> Verdict {
        Verdict::Refused(Vec::new())
    }
}

impl PreBind for Complete {
    fn before(&self, pod: &Seeker, _: &Columns, _: usize) -> Before {
        let (key, patch) = (pod.key.clone(), json!({}));
        Before::Waits(vec![Change {
            key,
            patch,
            subresource: None,
            promises: None,
            takes: Vec::new(),
        }])
    }

    fn wait_max(&self) -> Duration {
        Duration::ZERO
    }
}

impl Bind for Complete {
    fn bind(&self, _: &Seeker, _: &str) -> Option<Value> {
        None
    }

    fn post_bind(&self, _: &Seeker, _: &str) {}
}

#[test]
fn plugin_with_every_extension_point_registers() {
    let mut registry = scheduler::Registry::default();
    registry.register(Arc::new(Complete));
    assert!(registry.find("Complete").is_some());
}
