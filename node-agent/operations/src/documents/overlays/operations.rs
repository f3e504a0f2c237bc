//! Shows and changes one network: its settings, its NICs and its port forwards.

use cluster::Consistency;
use proto::documents::{ForwardProtocol, NetworksDocument};
use proto::{Name, Reason, VmId, VmSpec, format_mac, keys, parse_mac, v1};
use toml_edit::{Array, Item, TableLike, value};

use super::forwards;
use crate::access::Caller;
use crate::documents::definitions::{network_entry, network_message};
use crate::documents::entry::{Change, Edit};
use crate::documents::{Documents, Wanted};
use crate::failure::Failure;

/// A VM's NICs as the API shows them. Without `vm_id`, a derived MAC address is left empty.
pub(crate) fn nic_messages(spec: &VmSpec, vm_id: Option<VmId>) -> Vec<v1::NetworkNic> {
    let numbered = (0_u32..).zip(spec.nics.iter().enumerate());
    let messages = numbered.map(|(number, (index, nic))| {
        let mac = nic.mac.as_deref().and_then(parse_mac).or(vm_id.map(|id| id.mac(index)));
        v1::NetworkNic {
            vm: spec.name.to_string(),
            nic: number,
            network: nic.network.to_string(),
            mac: mac.map(format_mac).unwrap_or_default(),
            ip: nic.ip.map(|ip| ip.to_string()).unwrap_or_default(),
            ip6: nic.ip6.map(|ip| ip.to_string()).unwrap_or_default(),
        }
    });
    messages.collect()
}

/// A network as it is stored; this node's own copy if there is no quorum.
pub async fn find(documents: &Documents, name: &Name) -> Result<v1::Network, Failure> {
    let read = |at| documents.store.entries::<NetworksDocument>(keys::NETWORKS_DOCUMENT, at);
    let read = match read(Consistency::Linearizable).await {
        Ok(read) => read,
        Err(_) => read(Consistency::Stale).await?,
    };
    let spec = read.value.networks.get(name).ok_or_else(|| {
        Failure::new(Reason::NetworkNotFound, format!("no network `{name}` in this cluster"))
            .with_remedy("see `clusterctl network list`")
    })?;
    Ok(network_message(name, spec))
}

pub async fn show(documents: &Documents, name: &Name) -> Result<v1::NetworkDetails, Failure> {
    let network = find(documents, name).await?;
    let snapshot = documents.store.observe_at(documents.timing, Consistency::Stale).await?;
    let nics = documents.store.with_specs(Consistency::Stale, |specs| {
        let mut nics = Vec::new();
        for (vm, spec) in specs {
            if spec.nics.iter().any(|nic| nic.network == *name) {
                let vm_id = snapshot.state.vms.get(vm).map(|view| view.placement.vm_id);
                nics.extend(nic_messages(spec.get(), vm_id));
            }
        }
        nics.retain(|nic| nic.network == name.as_str());
        nics
    });
    let nics = nics.await?;
    Ok(v1::NetworkDetails { network: Some(network), nics })
}

pub async fn update(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
    request: &v1::UpdateNetworkRequest,
) -> Result<v1::Network, Failure> {
    let apply = |network: &mut dyn TableLike| -> Result<(), Failure> {
        let text = |text: &Option<String>| {
            text.as_deref().map(|text| (!text.is_empty()).then(|| value(text)))
        };
        let list = |text: &str| {
            (!text.is_empty()).then(|| value(text.split(',').map(str::trim).collect::<Array>()))
        };
        // The outer `None` keeps a key, and the inner one removes it.
        let settings = [
            ("subnet", text(&request.subnet)),
            ("subnet6", text(&request.subnet6)),
            ("domain", text(&request.domain)),
            ("nat", request.nat.map(|nat| Some(value(nat)))),
            ("encrypt", request.encrypt.map(|encrypt| encrypt.then(|| value(true)))),
            ("reach_storage", request.reach_storage.map(|reach| reach.then(|| value(true)))),
            ("grant_tags", request.grant_tags.as_deref().map(list)),
            ("mtu", request.mtu.map(|mtu| (mtu != 0).then(|| value(i64::from(mtu))))),
        ];
        for (key, setting) in settings {
            let Some(setting) = setting else { continue };
            match setting {
                Some(item) => network.insert(key, item),
                None => network.remove(key),
            };
        }
        Ok(())
    };
    edit(documents, caller, name, &apply).await
}

pub async fn add_forward(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
    forward: &v1::PortForward,
) -> Result<v1::Network, Failure> {
    protocol(&forward.protocol)?;
    let vm = forward.vm.parse::<Name>();
    let vm = vm.map_err(|error| Failure::new(Reason::InvalidArgument, error))?;
    find(documents, name).await?;
    let is_attached = documents.store.with_specs(Consistency::Stale, |specs| {
        specs.get(&vm).map(|spec| spec.nics.iter().any(|nic| nic.network == *name))
    });
    if !is_attached.await?.ok_or_else(|| Failure::vm_not_found(&vm))? {
        let cause = format!("VM `{vm}` has no NIC on network `{name}`");
        let remedy = format!("see `clusterctl network show {name}`");
        return Err(Failure::new(Reason::InvalidArgument, cause).with_remedy(remedy));
    }
    let add = |network: &mut dyn TableLike| -> Result<(), Failure> {
        forwards::add(network, forward);
        Ok(())
    };
    edit(documents, caller, name, &add).await
}

pub async fn remove_forward(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
    request: &v1::RemoveForwardRequest,
) -> Result<v1::Network, Failure> {
    let (protocol, port) = (protocol(&request.protocol)?.word(), request.port);
    let matches = |forward: &dyn TableLike| {
        forward.get("protocol").and_then(Item::as_str).unwrap_or("tcp") == protocol
            && forward.get("port").and_then(Item::as_integer) == Some(i64::from(port))
    };
    let remove = |network: &mut dyn TableLike| -> Result<(), Failure> {
        if forwards::remove(network, &matches) {
            return Ok(());
        }
        let cause = format!("network `{name}` does not forward port {port}/{protocol}");
        let remedy = format!("see `clusterctl network show {name}`");
        Err(Failure::new(Reason::NotFound, cause).with_remedy(remedy))
    };
    edit(documents, caller, name, &remove).await
}

fn protocol(word: &str) -> Result<ForwardProtocol, Failure> {
    ForwardProtocol::from_word(if word.is_empty() { "tcp" } else { word })
        .ok_or_else(|| Failure::new(Reason::InvalidArgument, "the protocol must be tcp or udp"))
}

async fn edit(
    documents: &Documents,
    caller: &Caller,
    name: &Name,
    edit: Edit<'_>,
) -> Result<v1::Network, Failure> {
    network_entry(name).change(documents, caller, &Change::Edit(edit), &Wanted::default()).await?;
    find(documents, name).await
}
