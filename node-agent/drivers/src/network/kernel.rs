//! Makes the kernel match a [`View`]: tables first, so that no interface exists without its rules.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use super::firewall::{self, Documents};
use super::handle::{Part, Problem};
use super::nft::{TableName, Tables};
use super::overlay::Links;
use super::view::{Overlay, View};
use super::{NetworkError, gateway, limits, sysctl};
use crate::storage::replicated::link;

/// The firewall's tables, and what they were generated from.
#[derive(Debug)]
struct Generated {
    view: Arc<View>,
    documents: Arc<Documents>,
    tables: [(TableName, Option<String>); 3],
}

impl Generated {
    fn has_vm_rules(&self) -> bool {
        let [_, (_, vm_rules), _] = &self.tables;
        vm_rules.is_some()
    }
}

/// What this agent has put into the kernel. Its methods block.
#[derive(Debug)]
pub struct Kernel {
    /// Exists while the kernel may hold tables or interfaces, so that a later agent removes them.
    marker: PathBuf,
    is_marked: bool,
    /// Interfaces of overlays may exist.
    has_links: bool,
    underlay: Option<IpAddr>,
    tables: Tables,
    generated: Option<Generated>,
}

impl Kernel {
    pub fn new(marker: PathBuf) -> Self {
        let is_marked = marker.exists();
        let tables = Tables::new(is_marked);
        Self { marker, is_marked, has_links: is_marked, underlay: None, tables, generated: None }
    }

    /// Whether there is anything to check or to remove.
    pub fn is_in_use(&self) -> bool {
        self.is_marked
    }

    pub fn underlay(&self) -> Option<IpAddr> {
        self.underlay.filter(|_| self.has_links)
    }

    /// Returns true if another program may have changed a table. The next [`Self::apply`] restores it.
    pub fn find_drift(&mut self) -> bool {
        let drifted = self.tables.find_drift();
        for name in &drifted {
            tracing::info!("another program has changed nftables: writing table `{name}` again");
        }
        !drifted.is_empty()
    }

    /// Must be called on a blocking thread of the agent's runtime.
    pub fn apply(&mut self, view: &Arc<View>, documents: &Arc<Documents>) -> Vec<Problem> {
        let is_wanted = !view.overlays.is_empty() || !documents.is_empty();
        if is_wanted && !self.is_marked {
            self.is_marked = true;
            if let Err(error) = std::fs::write(&self.marker, "") {
                tracing::warn!("cannot create {}: {error}", self.marker.display());
            }
        }
        let mut problems = self.apply_firewall(view, documents);
        self.has_links |= !view.overlays.is_empty();
        if self.has_links {
            let applied = tokio::runtime::Handle::current().block_on(self.apply_overlays(view));
            match applied {
                Ok(found) => problems.extend(found),
                Err(message) => {
                    tracing::debug!("cannot apply the overlays: {message}");
                    problems.extend(view.overlays.iter().map(|it| problem(it, message.clone())));
                }
            }
        }
        let has_vm_rules = self.generated.as_ref().is_some_and(Generated::has_vm_rules);
        let tracks_bridges = has_vm_rules && problems.iter().all(|it| it.part != Part::VmRules);
        problems.extend(self.apply_limits(view, tracks_bridges));
        if self.is_marked && !is_wanted && !self.has_links && self.tables.is_empty() {
            self.is_marked = false;
            drop(std::fs::remove_file(&self.marker));
        }
        problems
    }

    fn apply_firewall(&mut self, view: &Arc<View>, documents: &Arc<Documents>) -> Vec<Problem> {
        let current = self.generated.take();
        let current =
            current.filter(|it| it.view == *view && Arc::ptr_eq(&it.documents, documents));
        let generated = current.unwrap_or_else(|| Generated {
            view: Arc::clone(view),
            documents: Arc::clone(documents),
            tables: firewall::tables(view, documents),
        });
        let mut problems = Vec::new();
        let parts = [Part::Guards, Part::VmRules, Part::NodeRules];
        for ((name, text), part) in generated.tables.clone().into_iter().zip(parts) {
            if let Err(mut message) = self.tables.set(name, text) {
                // How the kernel refuses `ct` in a bridge table if it cannot track connections there.
                if part == Part::VmRules && message.contains("Protocol error") {
                    message = "the kernel module `nf_conntrack_bridge` cannot be loaded on this \
                               node: install the package linux-image-amd64 and boot that kernel"
                        .to_owned();
                }
                problems.push(Problem { part, message });
            }
        }
        self.generated = Some(generated);
        problems
    }

    fn apply_limits(&mut self, view: &View, tracks_bridges: bool) -> Vec<Problem> {
        let size = sysctl::connection_table_size().unwrap_or_default();
        let results = [
            self.tables.set(limits::CONNECTIONS, limits::connections_table(view, size)),
            self.tables
                .set(limits::BRIDGED, tracks_bridges.then(|| limits::bridged_table(view, size))),
            self.tables.set(limits::REQUESTS, limits::requests_table(view)),
        ];
        let needs = "they need the kernel modules `nft_limit` and `nft_connlimit`";
        let errors = results.into_iter().filter_map(Result::err);
        errors.map(|it| Problem { part: Part::Limits, message: format!("{it}; {needs}") }).collect()
    }

    /// An error concerns all overlays.
    async fn apply_overlays(&mut self, view: &View) -> Result<Vec<Problem>, String> {
        let links = Links::read().await.map_err(|error| error.to_string())?;
        links.remove_others(view).await.map_err(|error| error.to_string())?;
        let underlay = *self.underlay.insert(links.underlay(view));
        self.tables.set(gateway::OVERLAY, gateway::overlay_table(view))?;
        let mut closed = Vec::new();
        for (version, is_ipv6) in [("ipv4", false), ("ipv6", true)] {
            let mut gateways =
                view.overlays.iter().filter(|it| is_routed(it)).flat_map(Overlay::gateways);
            let is_needed = gateways.any(|(address, _)| address.is_ipv6() == is_ipv6);
            let claim = self.marker.with_extension(version);
            if sysctl::claim_forwarding(&claim, is_ipv6, is_needed).map_err(|it| it.to_string())? {
                closed.extend(links.exits(view).into_iter().map(|index| (version, index)));
            }
        }
        self.tables.set(gateway::GATEWAY, gateway::gateway_table(view, underlay, &closed))?;
        self.has_links = !view.overlays.is_empty();
        let mut problems = Vec::new();
        for overlay in &view.overlays {
            let ensured = links.ensure(view, overlay).await;
            let error = ensured.and(enable_forwarding(overlay)).err().map(|it| it.to_string());
            let error = error.or_else(|| link::tunnel_problem().filter(|_| overlay.encrypt));
            problems.extend(error.map(|message| problem(overlay, message)));
        }
        Ok(problems)
    }
}

fn problem(overlay: &Overlay, message: String) -> Problem {
    Problem { part: Part::Overlay(overlay.name.clone()), message }
}

fn is_routed(overlay: &Overlay) -> bool {
    overlay.nat || !overlay.forwards.is_empty()
}

fn enable_forwarding(overlay: &Overlay) -> Result<(), NetworkError> {
    if !is_routed(overlay) {
        return Ok(());
    }
    if overlay.gateway4.is_some() {
        sysctl::forward_ipv4(&overlay.bridge)?;
    }
    if overlay.gateway6.is_some() {
        sysctl::forward_ipv6()?;
    }
    Ok(())
}
