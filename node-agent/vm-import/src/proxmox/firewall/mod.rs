//! The firewall file in the backup of a Proxmox VM or container, as pve-firewall(8) describes it.
//!
//! Invariant: a rule that was in force and has no translation is blocking.

mod rule;
mod services;
#[cfg(test)]
mod tests;

use proto_types::documents::{FirewallAction, FirewallDirection, FirewallRule, VmFirewallDocument};
use proto_types::{Level, Name, document};

use self::rule::File;
use crate::draft::{self, Draft};
use crate::text;

/// As many as a document can have.
const RULES_MAX: usize = 1000;

/// Call it after the configuration is read. `key` is the file's name.
pub(crate) fn read(draft: &mut Draft<'_>, key: &str, source: &str, level: Level) {
    if source.trim().is_empty() || draft.dropped(key, "") {
        return;
    }
    if level.is_first_release() {
        return draft.ignore(key, "", "firewall rules need feature level 1");
    }
    let file = File::parse(source);
    if file.rules.len() > RULES_MAX {
        return draft.block(key, "", &format!("a VM can have at most {RULES_MAX} firewall rules"));
    }
    let nics = Nics::of(draft);
    let is_on =
        file.options.get("enable").is_some_and(|it| text::is_true(it)) && !nics.filtered.is_empty();
    let mut rules = VmFirewallDocument::default();
    if is_on {
        rules.default_in = policy(draft, &file, "policy_in", "DROP");
        rules.default_out = policy(draft, &file, "policy_out", "ACCEPT");
        rules.rules = nics.exemptions(draft);
    }
    for (index, line) in file.rules.iter().enumerate() {
        let is_active = is_on && !line.starts_with('|');
        let line = line.trim_start_matches('|');
        let key = format!("firewall.rule{index}");
        rules.rules.extend(translated(draft, &file, &nics, &key, line, is_active));
    }
    report_rest(draft, &file);
    if let Err(error) = document::check(&rules) {
        return draft.block(key, "", &error.to_string());
    }
    let detail = match is_on {
        true => "the VM's firewall; the rules of the Proxmox cluster are not imported",
        false => "the firewall was off for the VM or its NICs, so the rules are kept as disabled",
    };
    draft.mapped(key, "", detail);
    draft.firewall = Some(rules).filter(|rules| *rules != VmFirewallDocument::default());
}

fn policy(
    draft: &mut Draft<'_>,
    file: &File<'_>,
    name: &str,
    default: &str,
) -> Option<FirewallAction> {
    let (key, value) = (format!("firewall.{name}"), file.options.get(name).copied());
    let value = value.unwrap_or(default);
    if draft.dropped(&key, value) {
        return None;
    }
    let action = rule::action(value);
    match &action {
        Ok(action) => {
            let own = name.replace("policy", "default");
            draft.mapped(&key, value, &format!("{own} = {}", action.word()));
        }
        Err(cause) => draft.block(&key, value, cause),
    }
    action.ok()
}

fn translated(
    draft: &mut Draft<'_>,
    file: &File<'_>,
    nics: &Nics,
    key: &str,
    line: &str,
    is_active: bool,
) -> Vec<FirewallRule> {
    if draft.dropped(key, line) {
        return Vec::new();
    }
    let translate = || -> Result<(Vec<FirewallRule>, String), String> {
        let found = file.translate(line)?;
        let network = found.nic.map(|nic| nics.network_of(nic)).transpose()?;
        let finish = |rule| FirewallRule { network: network.clone(), disabled: !is_active, ..rule };
        let rules = found.rules.into_iter().map(finish).collect();
        let alone = VmFirewallDocument { rules, ..VmFirewallDocument::default() };
        document::check(&alone).map_err(|error| error.to_string())?;
        Ok((alone.rules, found.note))
    };
    match translate() {
        Ok((rules, note)) => {
            let kind = if is_active { "a" } else { "a disabled" };
            draft.mapped(key, line, &format!("{kind} firewall rule{note}"));
            return rules;
        }
        Err(cause) if is_active => {
            let remedy = "add a replacement with `clusterctl firewall add` before the VM starts";
            draft.block(key, line, &format!("{cause}: {remedy}"));
        }
        Err(cause) => draft.ignore(key, line, &format!("{cause}; the rule was not in force")),
    }
    Vec::new()
}

fn report_rest(draft: &mut Draft<'_>, file: &File<'_>) {
    const INLINE: &str = "the rules that name it get its addresses";
    const SPOOFING: &str = "a guest's source addresses are checked only on an overlay network";
    for (name, value) in &file.options {
        let detail = match *name {
            "enable" | "policy_in" | "policy_out" => continue,
            "dhcp" | "ndp" => "the VM's DHCP and neighbor discovery always pass",
            "macfilter" | "ipfilter" | "radv" => SPOOFING,
            "log_level_in" | "log_level_out" => "packets are not logged",
            _ => draft::NOT_IMPORTED,
        };
        draft.ignore(&format!("firewall.{name}"), value, detail);
    }
    for (name, address) in &file.aliases {
        draft.mapped(&format!("firewall.alias.{name}"), address, INLINE);
    }
    for (name, entries) in &file.sets {
        let (key, value) = (format!("firewall.ipset.{name}"), entries.join(" "));
        match name.starts_with("ipfilter-") {
            true => draft.ignore(&key, &value, SPOOFING),
            false => draft.mapped(&key, &value, INLINE),
        }
    }
    for (number, line) in &file.others {
        draft.ignore(&format!("firewall.line{number}"), line, draft::NOT_IMPORTED);
    }
}

/// The keys and networks of the NICs with and without `firewall=1`. Holdfast's rules tell NICs apart
/// only by their networks.
#[derive(Debug)]
struct Nics {
    filtered: Vec<(String, Name)>,
    open: Vec<(String, Name)>,
}

impl Nics {
    fn of(draft: &mut Draft<'_>) -> Self {
        let all = draft.nic_networks().into_iter();
        let (filtered, open) = all.partition(|(key, _)| draft.filtered_nics.contains(key));
        Self { filtered, open }
    }

    fn network_of(&self, nic: &str) -> Result<Name, String> {
        let mut all = self.filtered.iter().chain(&self.open);
        let found = all.find(|(key, _)| key == nic);
        let (_, network) = found.ok_or_else(|| format!("the VM has no NIC `{nic}`"))?;
        if self.filtered.iter().any(|(key, other)| key != nic && other == network) {
            return Err(format!("a rule cannot tell {nic} from another NIC on network {network}"));
        }
        Ok(network.clone())
    }

    /// The rules that keep the NICs without `firewall=1` unfiltered.
    fn exemptions(&self, draft: &mut Draft<'_>) -> Vec<FirewallRule> {
        let mut rules = Vec::new();
        for (nic, _) in &self.open {
            let key = format!("firewall.{nic}");
            if draft.dropped(&key, "off") {
                continue;
            }
            match self.network_of(nic) {
                Ok(network) => {
                    draft.mapped(&key, "off", &format!("rules that accept all on {network}"));
                    let directions = [FirewallDirection::In, FirewallDirection::Out];
                    rules.extend(directions.map(|direction| FirewallRule {
                        direction: Some(direction),
                        action: Some(FirewallAction::Accept),
                        network: Some(network.clone()),
                        comment: format!("{nic} had no firewall in Proxmox"),
                        ..FirewallRule::default()
                    }));
                }
                Err(cause) => {
                    draft.block(&key, "off", &format!("{cause}, so it would be filtered"))
                }
            }
        }
        rules
    }
}
