//! Handles a change of a container's image: discards what was pulled for the old one, and briefly delays the restart.
//!
//! A client that changes the images of several containers, or a pod and then its status, needs several requests and
//! expects the pod to be unchanged in between. The kubelet reports such a restart only at its next runtime relist,
//! which happens once per second.

use std::time::Duration;

use kactor_protocol::time::Timestamp;

use crate::spec::Pod;
use crate::state_machine::{ActionBackoff, ActionTarget, AttemptState, ObservedPod, SetupState};

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Notes which image a pull that starts now is for.
pub fn record_pull(observed: &mut ObservedPod, pod: &Pod, container: &str) {
    let image = pod.spec.find_container(container).map(|it| it.image.clone());
    observed.containers.get_or_insert_default(container).requested_image = image;
}

/// Forgets the result of each pull for an image that the spec no longer names. The new image must not wait for the old
/// one's backoff, nor start without its own check that the pod may use it.
pub fn discard_outdated_pulls(observed: &mut ObservedPod, pod: &Pod) {
    for container in pod.spec.all_containers() {
        if let Some(state) = observed.containers.get_mut(&container.name)
            && state.requested_image.as_ref().is_some_and(|it| *it != container.image)
            && !observed
                .actions_in_flight
                .contains(&ActionTarget::Container(container.name.clone()))
        {
            (state.image, state.image_failure_reason) = (SetupState::Absent, None);
            (state.requested_image, state.create_failure) = (None, None);
        }
    }
}

/// Delays the next action on each container whose image changes in `new`. A deleted pod is not delayed.
pub fn delay_image_restarts(observed: &mut ObservedPod, old: &Pod, new: &Pod, now: Timestamp) {
    if new.metadata.deletion_timestamp.is_some() {
        // Drop the image restart delays (which have zero attempts), but keep the backoffs that were caused by failures.
        observed.backoffs.retain(|_, it| it.attempts > 0);
        return;
    }
    for (before, after) in old.spec.containers.iter().zip(&new.spec.containers) {
        let attempt = observed.containers.get(&after.name).map(|it| &it.attempt);
        if before.image != after.image && matches!(attempt, Some(AttemptState::Running { .. })) {
            let target = ActionTarget::Container(after.name.clone());
            observed
                .backoffs
                .insert(target, ActionBackoff { attempts: 0, until: now.plus(RESTART_DELAY) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::ObservedContainer;

    fn pod(image: &str) -> Pod {
        let text = r#"{"metadata":{"name":"web","uid":"u"},"spec":{"containers":[{"name":"a","image":"IMAGE"}]}}"#;
        crate::spec::parse(text.replace("IMAGE", image).as_bytes()).unwrap()
    }

    #[test]
    fn pull_counts_only_for_the_image_that_it_was_for() {
        let failed =
            SetupState::Failed { message: String::new(), retry_at: Timestamp(9), attempts: 5 };
        for result in [SetupState::Ready, failed] {
            for (image, expected) in [("i", result.clone()), ("j", SetupState::Absent)] {
                let mut observed = ObservedPod::default();
                record_pull(&mut observed, &pod("i"), "a");
                observed.containers.get_mut("a").unwrap().image = result.clone();
                discard_outdated_pulls(&mut observed, &pod(image));
                assert_eq!(observed.containers["a"].image, expected, "{image}");
            }
        }
    }

    #[test]
    fn delays_only_running_containers_with_new_image_until_deletion() {
        let running = AttemptState::Running { id: "1".to_owned(), started: Timestamp(5) };
        let delay = Some(ActionBackoff { attempts: 0, until: Timestamp(2000) });
        for (image, attempt, expected) in [
            ("i", running.clone(), None),
            ("j", running, delay),
            ("j", AttemptState::NotStarted, None),
        ] {
            let target = ActionTarget::Container("a".to_owned());
            let mut observed = ObservedPod::default();
            observed
                .containers
                .insert("a".to_owned(), ObservedContainer { attempt, ..Default::default() });
            let mut new = pod(image);
            delay_image_restarts(&mut observed, &pod("i"), &new, Timestamp(1000));
            assert_eq!(observed.backoffs.get(&target).copied(), expected, "{image}");
            new.metadata.deletion_timestamp = Some("2027-01-15T08:00:00Z".to_owned());
            delay_image_restarts(&mut observed, &new, &new, Timestamp(1001));
            assert_eq!(observed.backoffs.get(&target), None);
        }
    }
}
