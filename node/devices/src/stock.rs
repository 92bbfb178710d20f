//! Device plugins of this node: they register, list what they have, and say what containers need to use it.
//!
//! Follows the kubelet's devicemanager. Plugins wait for its socket to be made anew, and register again then. What a pod has is
//! its own until it is taken back, also over a restart of this node; a plugin is asked once for each container.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kactor_plugins::book::Book;
use kactor_plugins::{Answered, CallError, Code, Plugin, listen_anew, serve};
use kactor_runtime::env::{Env, Lane, TaskHandle};
use kactor_runtime::watch;
use prost::Message;

use crate::Times;
use crate::equipment::Equipment;
use crate::ledger::{Given, Ledger, Need};
use crate::messages::{
    AllocateRequest, AllocateResponse, ContainerPreferredAllocationRequest, DeviceIds,
    DevicePluginOptions, Empty, ListAndWatchResponse, PreferredAllocationRequest,
    PreferredAllocationResponse, RegisterRequest,
};
use crate::shelf::{Counts, Offer, Shelf};

const SOCKET: &str = "kubelet.sock";
const VERSION: &str = "v1beta1";
/// How long a plugin that has registered may take to listen, and how often it is tried.
const LISTENS_WITHIN: Duration = Duration::from_secs(10);
const AGAIN: Duration = Duration::from_millis(500);
/// Wait before the folder is tried again.
const FOLDER_AGAIN: Duration = Duration::from_secs(60);

/// A plugin, and which registration of its resource it came by.
#[derive(Clone)]
struct Known {
    plugin: Plugin,
    options: DevicePluginOptions,
    nth: u64,
}

#[derive(Default)]
struct Shop {
    plugins: BTreeMap<String, Known>,
    shelves: BTreeMap<String, Shelf>,
    /// By resource, whoever follows its plugin.
    followers: BTreeMap<String, TaskHandle>,
    n_registered: u64,
    /// Pods that have devices still and use them no more.
    ended: BTreeSet<String>,
}

pub struct Stock {
    env: Env,
    folder: PathBuf,
    times: Times,
    book: Book<Ledger>,
    shop: Mutex<Shop>,
    shown: watch::Sender<Counts>,
}

impl Stock {
    pub(crate) fn start(
        env: &Env,
        folder: &Path,
        ledger: &Path,
        times: Times,
    ) -> io::Result<Arc<Self>> {
        let book: Book<Ledger> = Book::open(env.clone(), ledger.to_owned())?;
        let stock = Arc::new(Self {
            env: env.clone(),
            folder: folder.to_owned(),
            times,
            book,
            shop: Mutex::default(),
            shown: watch::Sender::new(Counts::new()),
        });
        stock.show();
        env.spawn(Lane::Node, stock.clone().take_registrations());
        Ok(stock)
    }

    /// What the node has, now and from now on. A resource stays there with nothing when its plugin is gone.
    pub fn shown(&self) -> watch::Receiver<Counts> {
        self.shown.subscribe()
    }

    /// The uids of pods that have devices.
    pub fn pods(&self) -> BTreeSet<String> {
        self.book.look(Ledger::pods)
    }

    /// The resource and id of each device of a container.
    pub(crate) fn of(&self, pod: &str, container: &str) -> Vec<(String, String)> {
        self.book.look(|ledger| {
            let given = ledger.of(pod, container);
            given.flat_map(|it| it.ids.iter().map(|id| (it.resource.clone(), id.clone()))).collect()
        })
    }

    /// The resource and id of each device that is well, whoever has it.
    pub(crate) fn healthy(&self) -> Vec<(String, String)> {
        let shop = self.shop();
        let shelves = shop.shelves.iter();
        shelves.flat_map(|(name, it)| it.healthy().map(|id| (name.clone(), id.clone()))).collect()
    }

    fn shop(&self) -> MutexGuard<'_, Shop> {
        self.shop.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn show(&self) {
        let now = self.env.monotonic();
        let known = self.book.look(|it| it.resources.clone());
        let counts: Counts = {
            let shop = self.shop();
            let count =
                |it: &String| shop.shelves.get(it).map(|it| it.count(now, self.times.gone_after));
            let counted = known.into_iter().map(|it| {
                let count = count(&it).unwrap_or_default();
                (it, count)
            });
            counted.collect()
        };
        self.shown.send_if_modified(|it| {
            let is_news = *it != counts;
            *it = counts;
            is_news
        });
    }

    async fn take_registrations(self: Arc<Self>) {
        let mut told = String::new();
        loop {
            match listen_anew(&self.folder, SOCKET).await {
                Ok(listener) => {
                    let stock = self.clone();
                    let answer = move |method: &str, request| match method {
                        "/v1beta1.Registration/Register" => {
                            Answered::with(request, |it| stock.register(it).map(|()| Empty {}))
                        }
                        other => Answered::unknown(other),
                    };
                    serve(self.env.clone(), listener, answer).await;
                }
                Err(error) => {
                    let (folder, why) = (self.folder.display(), error.to_string());
                    if told != why {
                        tracing::warn!(%folder, why, "device plugins cannot register; tried again");
                    }
                    told = why;
                }
            }
            self.env.sleep(FOLDER_AGAIN).await;
        }
    }

    fn register(self: &Arc<Self>, request: RegisterRequest) -> Result<(), (Code, String)> {
        check(&request).map_err(|why| (Code::UNKNOWN, why))?;
        let socket = self.folder.join(request.endpoint.trim_start_matches('/'));
        let known = {
            let mut shop = self.shop();
            shop.n_registered += 1;
            let known = Known {
                plugin: Plugin::new(self.env.clone(), socket),
                options: request.options.unwrap_or_default(),
                nth: shop.n_registered,
            };
            shop.plugins.insert(request.resource_name.clone(), known.clone());
            known
        };
        tracing::info!(resource = request.resource_name, "a device plugin is there");
        let resource = request.resource_name;
        let follower = self.env.spawn(Lane::Node, self.clone().follow(resource.clone(), known));
        let before = self.shop().followers.insert(resource, follower);
        if let Some(before) = before {
            before.abort();
        }
        Ok(())
    }

    /// Whether no other plugin has registered for the resource since.
    fn is_latest(&self, resource: &str, nth: u64) -> bool {
        self.shop().plugins.get(resource).is_some_and(|it| it.nth == nth)
    }

    /// Keeps the plugin's list until it goes. It registers again when it is back.
    async fn follow(self: Arc<Self>, resource: String, known: Known) {
        let is_new = self.book.look(|it| !it.resources.contains(&resource));
        let written = match is_new {
            true => self.book.change(|it| it.resources.insert(resource.clone())).await.map(|_| ()),
            false => Ok(()),
        };
        if let Err(error) = written {
            tracing::warn!(resource, %error, "a resource may be forgotten with the next start");
        }
        let until = self.env.monotonic() + LISTENS_WITHIN;
        let end = loop {
            let listed = |it: ListAndWatchResponse| self.listed(&resource, known.nth, it);
            let end =
                known.plugin.watch("/v1beta1.DevicePlugin/ListAndWatch", &Empty {}, listed).await;
            let is_early = matches!(end, Err(CallError::Unreached { .. }));
            if !is_early || self.env.monotonic() >= until {
                break end;
            }
            self.env.sleep(AGAIN).await;
        };
        if !self.is_latest(&resource, known.nth) {
            return;
        }
        let why = end.err().map(|it| it.to_string()).unwrap_or_default();
        tracing::warn!(resource, why, "a device plugin went; nobody gets its devices");
        let now = self.env.monotonic();
        self.shop().shelves.entry(resource).or_default().lose(now);
        self.show();
        self.env.sleep(self.times.gone_after).await;
        self.show();
    }

    fn listed(&self, resource: &str, nth: u64, list: ListAndWatchResponse) {
        if !self.is_latest(resource, nth) {
            return;
        }
        let devices = list.devices.into_iter().map(|it| (it.id, it.health == "Healthy"));
        self.shop().shelves.entry(resource.to_owned()).or_default().list(devices.collect());
        self.show();
    }

    /// Gives a pod's containers their devices, in the order in which they begin. What they have already they keep. A pod that is
    /// refused has none.
    pub async fn allocate(&self, pod: &str, needs: &[Need]) -> Result<(), String> {
        let mut shared: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for need in needs {
            for (resource, count) in need.resources.iter().filter(|it| *it.1 > 0) {
                // Others are not plugins'; somebody wrote them into the node's status.
                if !self.book.look(|it| it.resources.contains(resource)) {
                    continue;
                }
                let shared = shared.entry(resource.as_str()).or_default();
                let given = self.give(pod, (need, resource.as_str()), *count, shared).await;
                match given {
                    Ok(ids) if need.makes_room => shared.extend(ids),
                    Ok(ids) => shared.retain(|it| !ids.contains(it)),
                    Err(why) => {
                        self.take_back(pod).await.map_err(|it| it.to_string())?;
                        return Err(why);
                    }
                }
            }
        }
        Ok(())
    }

    async fn give(
        &self,
        pod: &str,
        (need, resource): (&Need, &str),
        count: usize,
        shared: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, String> {
        let container = &need.container;
        let has = self.book.look(|it| it.find(pod, container, resource).cloned());
        let ids = match has {
            Some(Given { ids, equipment: Some(_), .. }) => return Ok(ids),
            Some(it) => it.ids,
            None => self.reserve(pod, (need, resource), count, shared).await?,
        };
        let container_requests = vec![DeviceIds { ids: ids.iter().cloned().collect() }];
        let answer: AllocateResponse =
            self.call(resource, "Allocate", &AllocateRequest { container_requests }).await?;
        let said = answer.container_responses.into_iter().next();
        let said = said
            .ok_or_else(|| format!("no containers return in allocation response for {resource}"))?;
        let given = Given {
            pod: pod.to_owned(),
            container: container.clone(),
            resource: resource.to_owned(),
            ids: ids.clone(),
            equipment: Some(said.into()),
        };
        self.book.change(|it| it.give(given)).await.map_err(|it| it.to_string())?;
        Ok(ids)
    }

    /// Nobody else gets these devices from now on.
    async fn reserve(
        &self,
        pod: &str,
        (need, resource): (&Need, &str),
        count: usize,
        shared: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, String> {
        let offer = |ledger: &Ledger| {
            let shop = self.shop();
            let shelf = shop.shelves.get(resource).cloned().unwrap_or_default();
            shelf.offer(resource, count, &ledger.taken(resource, &shop.ended), shared)
        };
        let first = self.book.look(offer)?;
        let options = self.shop().plugins.get(resource).map(|it| it.options);
        let has_wishes = options.is_some_and(|it| it.get_preferred_allocation_available);
        let preferred = match has_wishes && first.again.len() < count {
            true => self.preferred(resource, first).await,
            false => Vec::new(),
        };
        let reserved = self.book.change(|it| -> Result<BTreeSet<String>, String> {
            // Others may have been quicker while the plugin thought.
            let ids = offer(it)?.choose(&preferred);
            it.give(Given {
                pod: pod.to_owned(),
                container: need.container.clone(),
                resource: resource.to_owned(),
                ids: ids.clone(),
                equipment: None,
            });
            Ok(ids)
        });
        reserved.await.map_err(|it| it.to_string())?
    }

    /// A plugin that does not say gets no say.
    async fn preferred(&self, resource: &str, offer: Offer) -> Vec<String> {
        let request = ContainerPreferredAllocationRequest {
            available: offer.again.iter().chain(&offer.free).cloned().collect(),
            must_include: offer.again.into_iter().collect(),
            size: i32::try_from(offer.count).unwrap_or(i32::MAX),
        };
        let request = PreferredAllocationRequest { container_requests: vec![request] };
        let answer: Result<PreferredAllocationResponse, String> =
            self.call(resource, "GetPreferredAllocation", &request).await;
        match answer {
            Ok(it) => it.container_responses.into_iter().flat_map(|it| it.ids).collect(),
            Err(why) => {
                tracing::warn!(
                    resource,
                    why,
                    "a device plugin does not say which devices it prefers"
                );
                Vec::new()
            }
        }
    }

    async fn call<A: Message + Default>(
        &self,
        resource: &str,
        method: &str,
        request: &impl Message,
    ) -> Result<A, String> {
        let plugin = self.shop().plugins.get(resource).map(|it| it.plugin.clone());
        let plugin =
            plugin.ok_or_else(|| format!("cannot allocate unregistered device {resource}"))?;
        let method = format!("/v1beta1.DevicePlugin/{method}");
        plugin.call(&method, request, self.times.call_max).await.map_err(|it| it.to_string())
    }

    /// What the container gets. Plugins that asked for it are told first that it begins.
    pub async fn equip(&self, pod: &str, container: &str) -> Result<Equipment, String> {
        let given: Vec<Given> = self.book.look(|it| it.of(pod, container).cloned().collect());
        let mut equipment = Equipment::default();
        for it in given {
            let options = self.shop().plugins.get(&it.resource).map(|it| it.options);
            if options.is_some_and(|it| it.pre_start_required) {
                let request = DeviceIds { ids: it.ids.into_iter().collect() };
                self.call::<Empty>(&it.resource, "PreStartContainer", &request).await?;
            }
            equipment.add(it.equipment.unwrap_or_default());
        }
        Ok(equipment)
    }

    /// Nothing of the pod runs any more, and nothing will: others may have its devices before it has given them back.
    pub fn let_go(&self, pod: &str) {
        if self.book.look(|it| it.pods().contains(pod)) {
            self.shop().ended.insert(pod.to_owned());
        }
    }

    /// The pod's devices are others' from now on. Doing it again does nothing.
    pub async fn take_back(&self, pod: &str) -> io::Result<()> {
        if self.book.look(|it| it.pods().contains(pod)) {
            self.book.change(|it| it.take_back(pod)).await?;
        }
        self.shop().ended.remove(pod);
        Ok(())
    }
}

fn check(request: &RegisterRequest) -> Result<(), String> {
    let (version, name) = (&request.version, &request.resource_name);
    if version != VERSION {
        return Err(format!(
            "requested API version {version:?} is not supported by kubelet. Supported versions are [{VERSION:?}]"
        ));
    }
    let is_extended = name.split_once('/').is_some_and(|(domain, name)| {
        let is_native = domain == "kubernetes.io" || domain.ends_with(".kubernetes.io");
        !domain.is_empty() && !name.is_empty() && !is_native && !domain.starts_with("requests.")
    });
    if !is_extended {
        return Err(format!("the ResourceName {name:?} is invalid"));
    }
    if request.endpoint.is_empty() {
        return Err("it names no endpoint".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_offer_resources_of_their_own() {
        for (version, name, expected) in [
            ("v1beta1", "example.com/gpu", None),
            ("v1alpha", "example.com/gpu", Some("API version")),
            ("v1beta1", "gpu", Some("\"gpu\" is invalid")),
            ("v1beta1", "kubernetes.io/gpu", Some("is invalid")),
            ("v1beta1", "requests.example.com/gpu", Some("is invalid")),
        ] {
            let request = RegisterRequest {
                version: version.to_owned(),
                endpoint: "gpu.sock".to_owned(),
                resource_name: name.to_owned(),
                options: None,
            };
            let why = check(&request).err();
            assert_eq!(why.is_some(), expected.is_some(), "{name}");
            assert!(why.unwrap_or_default().contains(expected.unwrap_or_default()), "{name}");
        }
    }
}
